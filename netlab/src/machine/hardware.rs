//! Emulations of real NICs and disk controllers, for machines that need more than virtio.

use std::path::{Path, PathBuf};

/// The model of a machine's NICs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Nic {
    /// virtio, the fastest.
    #[default]
    Virtio,
    /// Intel 82574L. Needs access to `/dev/net/tun`.
    E1000e,
    /// VMware's vmxnet3. Needs access to `/dev/net/tun`.
    Vmxnet3,
}

/// How a disk is attached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum DiskBus {
    /// virtio: `/dev/vda`.
    #[default]
    Virtio,
    /// An NVMe controller of its own: `/dev/nvme0n1`.
    Nvme,
    /// A port of the mainboard's AHCI controller: `/dev/sda`.
    Sata,
}

/// A disk of a machine.
#[derive(Clone, Debug)]
pub(super) struct Disk {
    pub(super) bus: DiskBus,
    pub(super) path: PathBuf,
    pub(super) serial: String,
}

/// The processor, NICs, TPM and further disks of a machine, for [`Lab::machine_with`](crate::Lab::machine_with).
#[derive(Clone, Debug, Default)]
pub struct Hardware {
    pub(super) is_arm64: bool,
    pub(super) nic: Nic,
    pub(super) disks: Vec<Disk>,
    pub(super) display: bool,
    pub(super) has_two_nodes: bool,
    pub(super) lacks_serial_console: bool,
    pub(super) retries_boot: bool,
    pub(super) tpm: Option<PathBuf>,
    pub(super) program: Option<(PathBuf, String)>,
}

impl Hardware {
    /// Maximum number of disks. Their PCI addresses must stay below that of the second NIC.
    pub const MAX_DISKS: usize = 8;
    /// Maximum number of SATA disks, which is the number of the controller's ports.
    pub const MAX_SATA_DISKS: usize = 6;
    /// Longest serial number in bytes, the same on all three buses.
    pub const MAX_SERIAL: usize = 20;

    /// Selects an arm64 machine, which is always emulated. It needs [`Uefi::arm64`](super::Uefi::arm64) or a kernel.
    /// Its console is `ttyAMA0`, and its event port is `ttyS1` as on other machines.
    #[must_use]
    pub fn arm64(self) -> Hardware {
        Hardware { is_arm64: true, ..self }
    }

    /// Splits the machine's memory and processors into two NUMA nodes. The machine needs two processors, and taps.
    #[must_use]
    pub fn two_numa_nodes(self) -> Hardware {
        Hardware { has_two_nodes: true, ..self }
    }

    /// Sets the model of all NICs.
    #[must_use]
    pub fn nic(self, nic: Nic) -> Hardware {
        Hardware { nic, ..self }
    }

    /// Adds a disk, a raw image file. Firmware tries it after the disks of the spec, and before the network.
    ///
    /// The first disk is at the PCI address `0000:00:08.0`, the second at `0000:00:09.0`, and so on. A SATA disk leaves
    /// its address empty: its controller is at `0000:00:1f.2`, on arm64 at `0000:00:1f.0`.
    #[must_use]
    pub fn disk(mut self, bus: DiskBus, path: &Path, serial: &str) -> Hardware {
        self.disks.push(Disk { bus, path: path.into(), serial: serial.into() });
        self
    }

    /// Adds a TPM 2.0, which swtpm emulates. Its state is in the directory `state`: the same directory is the same chip.
    #[must_use]
    pub fn tpm(self, state: &Path) -> Hardware {
        Hardware { tpm: Some(state.into()), ..self }
    }

    /// Adds a graphics card, whose screen is not shown. Some programs do not start without one.
    #[must_use]
    pub fn display(self) -> Hardware {
        Hardware { display: true, ..self }
    }

    /// Replaces the first serial port by a graphics card: the machine's console stays empty, and
    /// [`Machine::screen`](super::Machine::screen) shows its text. The event port stays. Not for arm64.
    #[must_use]
    pub fn without_serial_console(self) -> Hardware {
        Hardware { lacks_serial_console: true, ..self.display() }
    }

    /// Makes a BIOS reboot when nothing has booted, as that of a server does. The spec must allow reboots.
    #[must_use]
    pub fn retry_boot(self) -> Hardware {
        Hardware { retries_boot: true, ..self }
    }

    /// Lets UEFI firmware start the `program` with these load options, from a boot entry that names no NIC.
    #[must_use]
    pub fn boot_program(self, program: &Path, options: &str) -> Hardware {
        Hardware { program: Some((program.into(), options.into())), ..self }
    }

    /// Checks that a machine can have this hardware. `has_taps` tells whether taps connect its NICs.
    pub(super) fn check(&self, has_taps: bool) -> Result<(), String> {
        let sata = self.disks.iter().filter(|disk| disk.bus == DiskBus::Sata).count();
        if self.nic != Nic::Virtio && !has_taps {
            return Err("only virtio NICs work without access to /dev/net/tun".into());
        }
        if self.is_arm64 && self.lacks_serial_console {
            return Err("an arm64 machine always has a serial console".into());
        }
        if self.disks.len() > Self::MAX_DISKS || sata > Self::MAX_SATA_DISKS {
            return Err(format!(
                "it takes {} disks, of which {} on SATA",
                Self::MAX_DISKS,
                Self::MAX_SATA_DISKS
            ));
        }
        match self.disks.iter().find(|disk| !(1..=Self::MAX_SERIAL).contains(&disk.serial.len())) {
            Some(disk) => {
                Err(format!("the serial number `{}` must have 1 to {} bytes", disk.serial, Self::MAX_SERIAL))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hardware_that_cannot_be_emulated_is_refused() {
        let disks = |bus, count, serial| {
            (0..count).fold(Hardware::default(), |hardware, _| hardware.disk(bus, Path::new("d"), serial))
        };
        assert_eq!(disks(DiskBus::Nvme, 8, "s").check(false), Ok(()));
        assert!(disks(DiskBus::Nvme, 9, "s").check(true).is_err());
        assert!(disks(DiskBus::Sata, 7, "s").check(true).is_err());
        assert!(disks(DiskBus::Sata, 1, "").check(true).is_err());
        let intel = Hardware::default().nic(Nic::E1000e);
        assert!(intel.check(true).is_ok() && intel.check(false).unwrap_err().contains("/dev/net/tun"));
    }
}
