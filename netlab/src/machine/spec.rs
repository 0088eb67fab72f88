//! The description of a machine.

use std::path::{Path, PathBuf};

use crate::Mac;

/// Default memory: enough for a kernel, a first stage and a small Debian in RAM.
const DEFAULT_MEMORY_MIB: u32 = 512;

/// Texts on the console that mean a failed boot.
const DEFAULT_FAILURES: [&str; 1] = ["Kernel panic - not syncing"];

/// Firmware of a machine.
#[derive(Clone, Debug)]
pub enum Firmware {
    /// SeaBIOS, which finds the iPXE option ROM of the NIC.
    Bios,
    /// OVMF with its own network drivers.
    Uefi(Uefi),
    /// None: QEMU loads a kernel.
    Kernel(DirectKernel),
}

impl Firmware {
    /// Returns Debian's OVMF, set up for PXE over IPv4.
    #[must_use]
    pub fn uefi() -> Firmware {
        Firmware::Uefi(Uefi::default())
    }

    /// Returns a name for messages.
    #[must_use]
    pub fn label(&self) -> &'static str {
        match self {
            Firmware::Bios => "bios",
            Firmware::Uefi(_) => "uefi",
            Firmware::Kernel(_) => "kernel",
        }
    }
}

/// An OVMF build and its boot order.
#[derive(Clone, Debug)]
pub struct Uefi {
    /// The file with OVMF's code.
    pub code: PathBuf,
    /// The file with OVMF's variables, which is copied for each machine.
    pub variables: PathBuf,
    /// Where the firmware boots from. Each failed attempt takes more than a minute.
    pub boot: UefiBoot,
}

impl Default for Uefi {
    fn default() -> Uefi {
        Uefi {
            code: "/usr/share/OVMF/OVMF_CODE_4M.fd".into(),
            variables: "/usr/share/OVMF/OVMF_VARS_4M.fd".into(),
            boot: UefiBoot::PxeV4,
        }
    }
}

impl Uefi {
    /// Returns the build of Debian's OVMF that supports Secure Boot. It has no keys, so it is in setup mode.
    #[must_use]
    pub fn secure_boot() -> Uefi {
        Uefi { code: "/usr/share/OVMF/OVMF_CODE_4M.secboot.fd".into(), ..Uefi::default() }
    }

    /// Returns [`Uefi::secure_boot`] as a server comes from the factory: Secure Boot is on, with Microsoft's keys.
    #[must_use]
    pub fn factory_keys() -> Uefi {
        Uefi { variables: "/usr/share/OVMF/OVMF_VARS_4M.ms.fd".into(), ..Uefi::secure_boot() }
    }

    /// Returns Debian's firmware for arm64 machines.
    #[must_use]
    pub fn arm64() -> Uefi {
        Uefi {
            code: "/usr/share/AAVMF/AAVMF_CODE.fd".into(),
            variables: "/usr/share/AAVMF/AAVMF_VARS.fd".into(),
            ..Uefi::default()
        }
    }

    /// Whether its code protects the variables in the processor's System Management Mode, as its file name says.
    pub(super) fn needs_smm(&self) -> bool {
        self.code.file_name().is_some_and(|name| name.to_string_lossy().contains(".secboot."))
    }
}

/// How OVMF boots from the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UefiBoot {
    /// PXE over IPv4 first; no PXE over IPv6.
    PxeV4,
    /// HTTP boot over IPv4 first; no PXE.
    HttpV4,
    /// PXE over IPv6 first; no IPv4. A loader with its own network stack, such as iPXE, may still use IPv4.
    PxeV6,
    /// HTTP boot over IPv6; no PXE and no IPv4. The firmware first waits three seconds.
    HttpV6,
}

/// A kernel that QEMU loads.
#[derive(Clone, Debug)]
pub struct DirectKernel {
    /// The bzImage.
    pub kernel: PathBuf,
    /// The initramfs, if any.
    pub initrd: Option<PathBuf>,
    /// The kernel's command line.
    pub command_line: String,
}

impl DirectKernel {
    /// Makes a kernel with an initramfs.
    #[must_use]
    pub fn new(kernel: &Path, initrd: &Path, command_line: &str) -> DirectKernel {
        DirectKernel { kernel: kernel.into(), initrd: Some(initrd.into()), command_line: command_line.into() }
    }
}

/// A machine without a display, with a virtio NIC and two serial ports.
#[derive(Clone, Debug)]
pub struct MachineSpec {
    /// The machine's name in the lab.
    pub name: String,
    /// The machine's firmware.
    pub firmware: Firmware,
    /// The machine's memory.
    pub memory_mib: u32,
    /// The number of processors.
    pub cpus: u8,
    /// The number of NICs, all on one switch. The machine boots over the first; the others are at the PCI addresses
    /// `0000:00:11.0` and so on.
    pub nics: u8,
    /// The machine's MAC address; the lab chooses one if `None`.
    pub mac: Option<Mac>,
    /// The UUID of the mainboard. Without one DHCP option 97 is all zeros, the same for every machine.
    pub uuid: Option<String>,
    /// Whether the guest can reboot. Otherwise a reboot powers it off, which ends failed boots early.
    pub reboots: bool,
    /// Texts that mean a failure. When the console prints one, waits for this machine's console and events fail.
    pub failures: Vec<String>,
    /// Image files of its virtio disks. Firmware tries them before the network.
    pub disks: Vec<PathBuf>,
    /// The time of its clock when it is powered on, such as `2020-01-01T00:00:00`; the current time if `None`.
    pub clock: Option<String>,
    /// Whether taps connect its NICs. If not, or without access to `/dev/net/tun`, vhost-user does.
    pub taps: bool,
}

impl MachineSpec {
    /// Makes a machine with 512 MiB and one processor.
    #[must_use]
    pub fn new(name: &str, firmware: Firmware) -> MachineSpec {
        MachineSpec {
            name: name.into(),
            firmware,
            memory_mib: DEFAULT_MEMORY_MIB,
            cpus: 1,
            nics: 1,
            mac: None,
            uuid: None,
            reboots: false,
            failures: DEFAULT_FAILURES.map(str::to_owned).to_vec(),
            disks: Vec::new(),
            clock: None,
            taps: true,
        }
    }

    /// Sets its memory.
    #[must_use]
    pub fn memory_mib(self, memory_mib: u32) -> MachineSpec {
        MachineSpec { memory_mib, ..self }
    }

    /// Sets the number of processors.
    #[must_use]
    pub fn cpus(self, cpus: u8) -> MachineSpec {
        MachineSpec { cpus, ..self }
    }

    /// Sets the number of its NICs.
    #[must_use]
    pub fn nics(self, nics: u8) -> MachineSpec {
        MachineSpec { nics, ..self }
    }

    /// Sets its MAC address.
    #[must_use]
    pub fn mac(self, mac: Mac) -> MachineSpec {
        MachineSpec { mac: Some(mac), ..self }
    }

    /// Sets the UUID of its mainboard.
    #[must_use]
    pub fn uuid(self, uuid: &str) -> MachineSpec {
        MachineSpec { uuid: Some(uuid.into()), ..self }
    }

    /// Connects its NICs without taps.
    #[must_use]
    pub fn without_taps(self) -> MachineSpec {
        MachineSpec { taps: false, ..self }
    }

    /// Lets the guest reboot.
    #[must_use]
    pub fn reboots(self) -> MachineSpec {
        MachineSpec { reboots: true, ..self }
    }

    /// Adds a text on the console that means a failure.
    #[must_use]
    pub fn failure(mut self, text: &str) -> MachineSpec {
        self.failures.push(text.into());
        self
    }

    /// Adds a disk, a raw image file. Its serial number is the beginning of the file's name.
    #[must_use]
    pub fn disk(mut self, path: &Path) -> MachineSpec {
        self.disks.push(path.into());
        self
    }
}
