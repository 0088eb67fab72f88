//! The programs and files that only some labs need.

use std::ffi::OsString;

use config::configuration::bmc::Protocol;
use netlab::{Missing, Uefi, missing, missing_file};

use super::Topology;
use super::secure_boot::SecureBoot;
use super::twin::DHCP_SERVER;

/// Something that a lab may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// Machines with a TPM.
    Tpm,
    /// Firmware with Secure Boot.
    SecureBoot,
    /// Making keys for Secure Boot, and signing images.
    Signing,
    /// BMCs of either protocol.
    Bmc,
    /// BMCs with Redfish.
    Redfish,
    /// `lab ssh`.
    Ssh,
    /// The section `[router]`.
    Router,
    /// The section `[site]`.
    Site,
    /// arm64 machines.
    Arm64,
}

impl Feature {
    /// All of them.
    pub const ALL: [Self; 9] = [
        Self::Tpm,
        Self::SecureBoot,
        Self::Signing,
        Self::Bmc,
        Self::Redfish,
        Self::Ssh,
        Self::Router,
        Self::Site,
        Self::Arm64,
    ];

    /// Returns what this computer lacks for it. `stub` is the path of the UEFI stub of signed images.
    #[must_use]
    pub fn missing(self, stub: &str) -> Vec<Missing> {
        const SIGNING: &str = "images for Secure Boot";
        match self {
            Self::Tpm => missing(&[("swtpm", "machines with a TPM", "swtpm")]),
            Self::SecureBoot => {
                let firmware = Uefi::secure_boot().code;
                missing_file(&[&firmware.to_string_lossy()], "machines with Secure Boot", "ovmf")
                    .into_iter()
                    .collect()
            }
            Self::Signing => {
                let mut all = missing(&[
                    ("openssl", SIGNING, "openssl"),
                    ("sbsign", SIGNING, "sbsigntool"),
                    ("sbverify", SIGNING, "sbsigntool"),
                    ("sign-efi-sig-list", SIGNING, "efitools"),
                ]);
                all.extend(missing_file(&[stub], SIGNING, "systemd-boot-efi"));
                all
            }
            Self::Bmc => missing(&[("ipmi_sim", "a BMC", "openipmi"), ("ipmitool", "a BMC", "ipmitool")]),
            Self::Redfish => {
                let mut all = missing(&[("openssl", "Redfish", "openssl"), ("curl", "Redfish", "curl")]);
                let sushy = missing(&[("sushy-emulator", "Redfish (pipx install sushy-tools)", "")]);
                all.extend(sushy.into_iter().map(|sushy| Missing { package: None, ..sushy }));
                all
            }
            Self::Router => {
                missing_in_lab(&[("dnsmasq", "a router", "dnsmasq-base"), ("sysctl", "a router", "procps")])
            }
            Self::Site => missing_in_lab(&[
                ("dnsmasq", "a site", "dnsmasq-base"),
                ("sysctl", "a site", "procps"),
                ("nft", "a site", "nftables"),
            ]),
            Self::Arm64 => {
                let mut all = missing(&[("qemu-system-aarch64", "arm64 machines", "qemu-system-arm")]);
                all.extend(missing_file(
                    &[&Uefi::arm64().code.to_string_lossy()],
                    "arm64 machines",
                    "qemu-efi-aarch64",
                ));
                all
            }
            Self::Ssh => missing(&[("ssh", "`lab ssh`", "openssh-client")]),
        }
    }
}

/// Returns the search path for programs. A user's own may lack the directories of `tc` and `tcpdump`.
pub fn search_path() -> OsString {
    linux::command::path_with("/usr/sbin:/sbin")
}

/// Like [`missing`], for programs that run inside a lab, whose search path also has the directories of root's programs.
fn missing_in_lab(programs: &[(&str, &str, &str)]) -> Vec<Missing> {
    let path = search_path();
    let mut programs = programs.to_vec();
    programs.retain(|(name, ..)| linux::command::find_in(&path, name).is_none());
    missing(&programs)
}

/// Checks that this computer has all that `features` need. `stub` is the path of the UEFI stub of signed images.
///
/// # Errors
/// Everything that is missing.
pub fn require(features: &[Feature], stub: &str) -> anyhow::Result<()> {
    let missing = features.iter().flat_map(|feature| feature.missing(stub));
    let missing: String = missing.map(|missing| format!("\n  {missing}")).collect();
    anyhow::ensure!(missing.is_empty(), "this computer lacks prerequisites for this lab:{missing}");
    Ok(())
}

impl Topology {
    /// Returns what this lab needs to start.
    #[must_use]
    pub fn features(&self) -> Vec<Feature> {
        let machines = || self.machine.values();
        let is_used = |feature: &Feature| match feature {
            Feature::Tpm => machines().any(|machine| machine.tpm.or(self.defaults.tpm) == Some(true)),
            Feature::SecureBoot => machines().any(|machine| self.secure_boot_of(machine) != SecureBoot::Off),
            // The images of an operator's fabric are signed already.
            Feature::Signing => self.needs_secure_boot() && self.fabric.is_none() && !self.image.is_empty(),
            Feature::Bmc => machines().any(|machine| self.bmc_of(machine).is_some()),
            Feature::Redfish => machines().any(|machine| self.bmc_of(machine) == Some(Protocol::Redfish)),
            Feature::Router => self.router.is_some(),
            Feature::Site => self.site.is_some() || self.is_twin() && self.host.contains_key(DHCP_SERVER),
            Feature::Arm64 => self.has_arm64(),
            Feature::Ssh => false,
        };
        Feature::ALL.into_iter().filter(is_used).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn a_lab_needs_only_what_its_machines_use() {
        for (fields, expected) in [
            ("", &[][..]),
            ("tpm = true", &[Feature::Tpm]),
            ("secure-boot = 'factory'", &[Feature::SecureBoot]),
            ("secure-boot = true", &[Feature::SecureBoot, Feature::Signing]),
            ("bmc = 'redfish'", &[Feature::Bmc, Feature::Redfish]),
        ] {
            let text = format!(
                "image.x.source = 'x'\n[switch.s]\n[host.h]\nswitch = 's'\nnode = true\n[machine.a]\nswitch = 's'\n{fields}"
            );
            assert_eq!(Topology::parse("lab.toml", &text, Path::new("/")).unwrap().features(), expected);
        }
    }

    #[test]
    fn a_missing_stub_is_named_with_its_package() {
        let why = require(&[Feature::Signing], "/no/stub").unwrap_err().to_string();
        assert!(why.contains("/no/stub") && why.contains("systemd-boot-efi"), "{why}");
    }
}
