//! The field `light`: machines without an emulator.

use std::collections::BTreeSet;

use config::configuration::Configuration;
use fabric::trust::Settings;
use model::foreign::LOCAL_DISK;
use toml::Spanned;

use super::arch::ArchName;
use super::check::Mistakes;
use super::secure_boot::SecureBoot;
use super::{MachineSection, Topology};

/// The name of the default image in a lab that names none.
const MINIMAL_IMAGE: &str = "minimal";

/// The environment variable that a lab with light machines sets on its hosts: [`ALL`], or `some`.
pub const LIGHT_MACHINES: &str = "BOOTFABRIC_LIGHT_MACHINES";
/// The value of [`LIGHT_MACHINES`] in a lab without emulated machines.
pub const ALL: &str = "all";

impl Topology {
    /// Returns the value of [`LIGHT_MACHINES`]; `None` if no machine is light.
    pub(crate) fn light_machines(&self) -> Option<&'static str> {
        let has_light = self.machine.values().any(|machine| self.is_light(machine));
        has_light.then(|| if self.has_emulated() { "some" } else { ALL })
    }

    /// Whether a machine runs without an emulator.
    #[must_use]
    pub fn is_light(&self, machine: &MachineSection) -> bool {
        machine.light.or(self.defaults.light).unwrap_or(self.is_twin())
    }

    /// Whether any machine needs an emulator.
    #[must_use]
    pub fn has_emulated(&self) -> bool {
        self.machine.values().any(|machine| !self.is_light(machine))
    }

    /// Whether the lab makes a minimal image, because the file names none and no machine would start its kernel.
    #[must_use]
    pub fn needs_minimal_image(&self) -> bool {
        self.fabric.is_none() && self.image.is_empty() && !self.machine.is_empty() && !self.has_emulated()
    }

    /// Returns the images that the minimal one stands in for, each as `NAME` or `NAME@VERSION`. The default one is first.
    ///
    /// # Errors
    /// If the configuration cannot be read with these `settings`.
    pub fn minimal_images(&self, settings: &Settings) -> anyhow::Result<Vec<String>> {
        let configuration = Configuration::read(&self.configuration_for(settings)?, settings)?;
        let default = configuration.image_of(None).unwrap_or(MINIMAL_IMAGE);
        let of_machines = configuration.names().filter_map(|name| configuration.image_of(Some(name)));
        let others: BTreeSet<&str> =
            of_machines.chain(configuration.group_images()).filter(|image| *image != default).collect();
        let all = std::iter::once(default).chain(others);
        Ok(all.filter(|image| *image != LOCAL_DISK).map(str::to_owned).collect())
    }

    /// Reports hardware fields of light machines as mistakes, and overrides the hardware of `[defaults]`.
    pub(super) fn simplify_light_machines(&mut self, mistakes: &mut Mistakes) {
        let mut machines = std::mem::take(&mut self.machine);
        for (name, machine) in machines.iter_mut().filter(|(_, machine)| self.is_light(machine)) {
            for field in hardware_of(machine) {
                let why = "a light machine has no such hardware: remove this field, or set `light = false`";
                mistakes.add(name.span(), &format!("machine.{}.{field}", name.get_ref()), why.to_owned());
            }
            machine.arch = Some(ArchName::OWN);
            machine.tpm = Some(false);
            machine.secure_boot = Some(SecureBoot::Off);
            machine.disks = Some(Spanned::new(name.span(), Vec::new()));
        }
        self.machine = machines;
    }
}

/// Returns the names of the fields that `machine` sets and that only an emulated machine supports.
fn hardware_of(machine: &MachineSection) -> impl Iterator<Item = &'static str> {
    let fields = [
        ("arch", machine.arch.is_some()),
        ("firmware", machine.firmware.is_some()),
        ("cpus", machine.cpus != 1),
        ("cards", machine.cards != 1),
        ("card", machine.card.is_some()),
        ("display", machine.display),
        ("serial", !machine.serial),
        ("tpm", machine.tpm.is_some()),
        ("secure-boot", machine.secure_boot.is_some()),
        ("link-delay", machine.link_delay.is_some()),
        ("uuid", machine.uuid.is_some()),
        ("disk", machine.disk.is_some()),
        ("disks", machine.disks.is_some()),
        ("clock", machine.clock.is_some()),
    ];
    fields.into_iter().filter_map(|(field, is_set)| is_set.then_some(field))
}
