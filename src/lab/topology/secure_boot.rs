//! The state of Secure Boot in the firmware of a lab's machines.

use serde::Deserialize;

use super::{FirmwareKind, MachineSection, Topology};

/// The directory of the lab's fabric into which `secure-boot export` writes the certificates for its machines.
pub const EXPORTED: &str = "lab-firmware";

/// The value of `secure-boot`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "toml::Value")]
pub(crate) enum SecureBoot {
    Off,
    /// The firmware has no keys, and accepts any.
    Setup,
    /// The firmware has the fabric's keys.
    On,
    /// The firmware has Microsoft's keys, and starts a shim.
    Factory,
}

impl TryFrom<toml::Value> for SecureBoot {
    type Error = &'static str;

    fn try_from(value: toml::Value) -> Result<Self, Self::Error> {
        match (value.as_bool(), value.as_str()) {
            (Some(false), _) | (_, Some("off")) => Ok(Self::Off),
            (Some(true), _) | (_, Some("on")) => Ok(Self::On),
            (_, Some("setup")) => Ok(Self::Setup),
            (_, Some("factory")) => Ok(Self::Factory),
            _ => Err("expected true, false, \"setup\" or \"factory\""),
        }
    }
}

impl Topology {
    /// Whether a machine needs a fabric with Secure Boot.
    #[must_use]
    pub fn needs_secure_boot(&self) -> bool {
        self.machine
            .values()
            .any(|machine| matches!(self.secure_boot_of(machine), SecureBoot::Setup | SecureBoot::On))
    }

    /// Returns the state of a machine's Secure Boot. `[defaults]` does not apply to a machine with `firmware = "bios"`.
    pub(crate) fn secure_boot_of(&self, machine: &MachineSection) -> SecureBoot {
        let default = self.defaults.secure_boot.filter(|_| machine.firmware != Some(FirmwareKind::Bios));
        machine.secure_boot.or(default).unwrap_or(SecureBoot::Off)
    }

    /// Returns the firmware of a machine. Secure Boot and arm64 imply UEFI.
    pub(crate) fn firmware_of(&self, machine: &MachineSection) -> FirmwareKind {
        match machine.firmware.or(self.defaults.firmware).unwrap_or_default() {
            FirmwareKind::Bios
                if self.is_arm64(machine) || self.secure_boot_of(machine) != SecureBoot::Off =>
            {
                FirmwareKind::Uefi
            }
            kind => kind,
        }
    }

    /// Returns why a machine cannot have Secure Boot, if it asks for that.
    pub(super) fn secure_boot_problem(&self, machine: &MachineSection) -> Option<&'static str> {
        let card = machine.card.or(self.defaults.card).unwrap_or_default();
        match self.secure_boot_of(machine) {
            SecureBoot::Off => None,
            _ if machine.firmware == Some(FirmwareKind::Bios) => {
                Some("a BIOS has no Secure Boot: remove `firmware`")
            }
            _ if card.0 != netlab::Nic::Virtio => {
                Some("the ROM of this NIC is not signed: use card = \"virtio\"")
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn parse(machine: &str) -> Result<(FirmwareKind, SecureBoot), String> {
        let text = format!("defaults.secure-boot = true\n[switch.s]\n[machine.a]\nswitch = 's'\n{machine}");
        let topology =
            Topology::parse("lab.toml", &text, Path::new("/")).map_err(|error| error.to_string())?;
        let machine = topology.machines()[0].text;
        Ok((topology.firmware_of(machine), topology.secure_boot_of(machine)))
    }

    #[test]
    fn secure_boot_implies_uefi_and_a_card_without_a_rom() {
        assert_eq!(parse(""), Ok((FirmwareKind::Uefi, SecureBoot::On)));
        assert_eq!(parse("firmware = 'bios'"), Ok((FirmwareKind::Bios, SecureBoot::Off)));
        assert_eq!(
            parse("firmware = 'uefi-http'\nsecure-boot = 'setup'"),
            Ok((FirmwareKind::UefiHttp, SecureBoot::Setup))
        );
        assert!(parse("firmware = 'bios'\nsecure-boot = true").unwrap_err().contains("a BIOS has no"));
        assert_eq!(parse("secure-boot = 'factory'"), Ok((FirmwareKind::Uefi, SecureBoot::Factory)));
        assert!(parse("card = 'e1000e'").unwrap_err().contains("not signed"));
        assert!(parse("secure-boot = 'maybe'").unwrap_err().contains("expected true, false"));
    }
}
