//! The architectures of a lab's machines and images.

use fabric::trust::Arch;
use serde::Deserialize;

use super::secure_boot::SecureBoot;
use super::{FirmwareKind, ImageSource, MachineSection, Topology};

/// A value of `arch`.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct ArchName(Arch);

impl ArchName {
    /// The architecture of this computer.
    pub(super) const OWN: Self = Self(model::arch::OWN);
}

impl TryFrom<String> for ArchName {
    type Error = String;

    fn try_from(name: String) -> Result<Self, String> {
        model::arch::parse(&name).map(Self)
    }
}

impl ImageSource {
    /// Returns the options of `image build`, once for each architecture.
    #[must_use]
    pub fn builds(&self) -> Vec<Vec<String>> {
        let for_arch = |ArchName(arch): &ArchName| [&self.options[..], &[format!("--arch={arch}")]].concat();
        let named = self.arch.as_ref().filter(|names| !names.0.is_empty());
        named.map_or_else(|| vec![self.options.clone()], |names| names.0.iter().map(for_arch).collect())
    }
}

impl Topology {
    /// Whether a machine is an arm64 one. By default it is like this computer, as images are.
    pub(crate) fn is_arm64(&self, machine: &MachineSection) -> bool {
        machine.arch.or(self.defaults.arch).map_or(model::arch::OWN, |name| name.0) == Arch::Aarch64
    }

    /// Returns a machine that boots `image`, but whose architecture is not among those `built`.
    /// Finds none if `config` is set, because that configuration then selects the images.
    #[must_use]
    pub fn machine_without(&self, image: &str, built: &[Arch]) -> Option<&str> {
        let is_left = |machine: &MachineSection| {
            let own = machine.image.as_ref().map(toml::Spanned::get_ref).or(self.image.keys().next());
            let arch = if self.is_arm64(machine) { Arch::Aarch64 } else { Arch::X86_64 };
            self.config.is_none()
                && own.is_some_and(|own| model::names::split(own).0 == image)
                && !built.contains(&arch)
        };
        self.machine.iter().find(|(_, machine)| is_left(machine)).map(|(name, _)| name.get_ref().as_str())
    }

    pub(super) fn has_arm64(&self) -> bool {
        self.machine.values().any(|machine| self.is_arm64(machine))
    }

    /// Returns why a machine cannot have its architecture.
    pub(super) fn arch_problem(&self, machine: &MachineSection) -> Option<&'static str> {
        let card = machine.card.or(self.defaults.card).unwrap_or_default();
        match () {
            () if !self.is_arm64(machine) => None,
            () if machine.firmware == Some(FirmwareKind::Bios) => {
                Some("arm64 has no BIOS: remove `firmware`")
            }
            () if self.secure_boot_of(machine) != SecureBoot::Off => {
                Some("Secure Boot is not supported on arm64")
            }
            () if card.0 != netlab::Nic::Virtio => {
                Some("the firmware for arm64 can boot only from a virtio NIC")
            }
            () => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(machine: &str) -> Result<Topology, String> {
        let text = format!(
            "image.a = {{source = 'a.toml', arch = ['amd64', 'arm64']}}\nhost.h = {{switch = 's', node = true}}\n\
             [switch.s]\n[machine.m]\nswitch = 's'\n{machine}"
        );
        Topology::parse("lab.toml", &text, "".as_ref()).map_err(|error| error.to_string())
    }

    #[test]
    fn an_arm64_machine_has_uefi_and_nothing_that_its_firmware_lacks() {
        let lab = parse("arch = 'arm64'").unwrap();
        assert_eq!(lab.firmware_of(lab.machines()[0].text), FirmwareKind::Uefi);
        assert_eq!(lab.image["a"].builds(), [["--arch=x86_64"], ["--arch=aarch64"]]);
        assert_eq!(model::arch::ALL.map(|arch| lab.machine_without("a", &[arch])), [Some("m"), None]);
        for (more, why) in [
            ("firmware = 'bios'", "no BIOS"),
            ("secure-boot = true", "Secure Boot"),
            ("card = 'e1000e'", "virtio"),
        ] {
            assert!(parse(&format!("arch = 'arm64'\n{more}")).unwrap_err().contains(why), "{more}");
        }
        assert!(parse("arch = 'arm'").unwrap_err().contains("aarch64 (or arm64)"));
    }
}
