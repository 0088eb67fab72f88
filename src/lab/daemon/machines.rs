//! Powers on the virtual machines of a topology, with their firmware, NICs, TPMs and disks.

use std::fs::File;
use std::path::PathBuf;

use anyhow::Context;
use netlab::{Firmware, Hardware, MachineSpec, Uefi, UefiBoot};

use super::cables::shape;
use super::{Daemon, Node};
use crate::machine::Machine;
use crate::topology::devices::serials;
use crate::topology::families::BootOver;
use crate::topology::secure_boot::{EXPORTED, SecureBoot};
use crate::topology::{FirmwareKind, MachineInstance};
use crate::units::Mebibytes;

/// The end of the first line that a first stage prints on the console. It loads the drivers after that line.
const FIRST_STAGE: &str = ": first stage";

impl Daemon {
    pub(super) fn start_machine(&self, name: &str, node: &Node) -> anyhow::Result<Machine> {
        let machines = self.topology.machines();
        let machine =
            machines.iter().find(|machine| machine.name == name).context("there is no such machine")?;
        if self.topology.is_light(machine.text) {
            return self.start_light(machine).map(Machine::Light);
        }
        self.start_emulated(machine, node).map(Machine::Emulated)
    }

    fn start_emulated(&self, machine: &MachineInstance<'_>, node: &Node) -> anyhow::Result<netlab::Machine> {
        let name = machine.name.as_str();
        let text = machine.text;
        let uefi = |over_ipv4: UefiBoot, over_ipv6: UefiBoot| {
            let family = self.topology.boot_over(text, self.configuration().as_deref());
            let boot = match family.with_context(|| format!("machine {name}"))? {
                BootOver::Ipv4 => over_ipv4,
                BootOver::Ipv6 => over_ipv6,
            };
            let new = match self.topology.secure_boot_of(text) {
                SecureBoot::Off if self.topology.is_arm64(text) => Uefi::arm64(),
                SecureBoot::Off => Uefi::default(),
                SecureBoot::Setup => Uefi::secure_boot(),
                SecureBoot::Factory => Uefi::factory_keys(),
                SecureBoot::On => Uefi::with_keys(
                    &self.home.join(EXPORTED),
                    &self.lab.directory().join(format!("{name}.keys.fd")),
                )?,
            };
            let variables = node.variables.clone().unwrap_or(new.variables);
            anyhow::Ok(Firmware::Uefi(Uefi { boot, variables, ..new }))
        };
        let firmware = match self.topology.firmware_of(text) {
            FirmwareKind::Bios => Firmware::Bios,
            FirmwareKind::Uefi => uefi(UefiBoot::PxeV4, UefiBoot::PxeV6)?,
            FirmwareKind::UefiHttp => uefi(UefiBoot::HttpV4, UefiBoot::HttpV6)?,
        };
        let mut spec = MachineSpec::new(name, firmware)
            .memory_mib(self.topology.memory_of(text))
            .cpus(text.cpus)
            .nics(text.cards)
            .mac(machine.mac)
            .reboots();
        // Do not treat console messages as failures: a rollout may recover the machine, and `wait` shows its console.
        spec.failures.clear();
        spec.uuid = text.uuid.as_ref().map(|uuid| uuid.get_ref().clone());
        spec.clock.clone_from(&text.clock);
        if let Some(size) = text.disk {
            spec = spec.disk(&self.disk_file(name, size)?);
        }
        let card = text.card.or(self.topology.defaults.card).unwrap_or_default();
        let mut hardware = Hardware::default().nic(card.0);
        if self.topology.is_arm64(text) {
            hardware = hardware.arm64();
        }
        if text.display {
            hardware = hardware.display();
        }
        if !text.serial {
            hardware = hardware.without_serial_console();
        }
        // The firmware must retry: iPXE gives up before the site's spanning tree lets the port forward.
        if self.topology.is_in_site(text.switch.get_ref()) {
            hardware = hardware.retry_boot();
        }
        if text.tpm.or(self.topology.defaults.tpm) == Some(true) {
            hardware = hardware.tpm(&self.lab.directory().join(format!("{name}.tpm")));
        }
        let disks = self.topology.disks_of(text);
        for (disk, serial) in disks.iter().zip(serials(disks)) {
            hardware =
                hardware.disk(disk.bus, &self.disk_file(&format!("{name}.{serial}"), disk.size)?, &serial);
        }
        let switch = self.switch(text.switch.get_ref())?;
        let on = self.lab.machine_with(&spec, &hardware, switch)?;
        let connect = || {
            if let Some(rate) = self.topology.rate_of(name) {
                on.port().shape(shape(rate))?;
            }
            if let Some(delay) = text.link_delay.or(self.topology.defaults.link_delay) {
                on.delay_link(FIRST_STAGE, delay.0)?;
            }
            self.connect_machine(machine, on.port())?;
            if self.cable(name).is_down {
                on.set_all_carriers(false)?;
            }
            anyhow::Ok(())
        };
        // Delete the machine after a failure, or its name would remain in use.
        connect().inspect_err(|_| drop(on.delete()))?;
        Ok(on)
    }

    /// Returns the file of the disk `name`. It is empty at first, and keeps its content across power cycles.
    fn disk_file(&self, name: &str, size: Mebibytes) -> anyhow::Result<PathBuf> {
        let path = self.lab.directory().join(format!("{name}.disk"));
        let create = || -> std::io::Result<()> {
            let file = File::options().create(true).truncate(false).write(true).open(&path)?;
            if file.metadata()?.len() == 0 { file.set_len(u64::from(size.0) << 20) } else { Ok(()) }
        };
        create().with_context(|| format!("cannot create the disk {}", path.display()))?;
        Ok(path)
    }
}
