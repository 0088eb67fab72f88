//! Builds the kernel command line of an image that is signed for Secure Boot, and stores what a machine adds to that line.
//!
//! The signed ("sealed") line is the same for all machines. Its "seal" is a hash that identifies the image's release.
//!
//! The first stage completes the line and stores it in the state directory: first with the address from DHCP, then
//! with the arguments from the fabric's signed data. Some arguments take effect only when a kernel starts, and so need a kexec.

use std::fs;
use std::path::Path;

use anyhow::Context;
use fabric::heads::Heads;
use fabric::id::Hash;
use fabric::trust::{Release, Settings};
use linux::initrd::RETAIN;
use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Serialize};

use super::{ALWAYS, HTTP_PORT, Parameter, Parsed, SWARM_PORT, appendable, parameters, values};
use crate::identity::KeepIdentity;
use crate::paths::replace_file;
use crate::secure_boot::seal;

/// The file in the state directory with the completed line.
const COMPLETED: &str = "kernel-line";
/// Exists in the state directory if the kernel was started with another line than the signed one.
const REPLACED: &str = "kernel-line.replaced";
/// Keys that open a shell or write to disks. Anybody can give any signed image to any machine, for ever.
const NEVER_SEALED: [&str; 5] = ["shell", "break", "disk", "disk-wipe", "installed-root"];
/// Keys that nothing reads before the agent has its release.
const READ_LATE: [&str; 9] = [
    "name",
    "rack",
    "upload-limit",
    "max-connections",
    "max-downloads",
    "seed",
    "hash",
    "lazy",
    "root-cache",
];

fn own_key(parameter: &Parameter) -> Option<String> {
    Some(parameter.key.strip_prefix("bootfabric.")?.replace('_', "-"))
}

/// Checks that the arguments of an image may be signed.
///
/// # Errors
/// With the first that may not.
pub fn check(arguments: &str) -> anyhow::Result<()> {
    let is_on_disk = Parsed::read(arguments).line.disk.root.is_some();
    let mut keys = parameters(arguments).filter_map(|parameter| own_key(&parameter));
    let refused = keys.find(|key| NEVER_SEALED.contains(&key.as_str()));
    let Some(key) = refused.or_else(|| is_on_disk.then(|| "root=disk".into())) else { return Ok(()) };
    anyhow::bail!(
        "`bootfabric.{key}` cannot be in a signed image, because anybody could use it on any machine: put it into \
         `kernel-args` of the configuration"
    )
}

/// Returns the line of the signed image of `release`. Its epoch keeps a machine from acting on heads older than `heads`.
#[must_use]
pub fn line(release: &Release, settings: &Settings, heads: &Heads) -> String {
    let arguments = appendable(&release.cmdline);
    let epoch = heads.epoch();
    let mut line =
        format!("{ALWAYS} {RETAIN} {arguments} bootfabric.epoch={epoch} bootfabric.sealed={}", seal(release));
    // A machine needs this setting before it is admitted and can read the heads.
    if KeepIdentity::of(heads) != KeepIdentity::default() {
        line.push_str(&format!(" {}", KeepIdentity::of(heads).argument()));
    }
    for (key, port, usual) in
        [("http", settings.http_port, HTTP_PORT), ("swarm", settings.swarm_port, SWARM_PORT)]
    {
        if port != usual {
            line.push_str(&format!(" bootfabric.{key}-port={port}"));
        }
    }
    line
}

/// Returns the seal of a machine that has started a signed image, and does not know its release yet.
#[must_use]
pub fn unchecked(line: &str) -> Option<Hash> {
    let seal = values(line, "bootfabric.sealed").last()?.parse().ok();
    seal.filter(|_| Parsed::read(line).line.release.is_none())
}

/// Whether some of a machine's `arguments` take effect only on the line of a new kernel.
#[must_use]
pub fn needs_kexec(arguments: &str) -> bool {
    parameters(arguments)
        .any(|parameter| own_key(&parameter).is_none_or(|key| !READ_LATE.contains(&key.as_str())))
}

/// Returns the kernel command line of this boot: the completed one, else the kernel's own. `state` is the state directory.
///
/// # Errors
/// If neither can be read.
pub fn booted(state: &Path) -> anyhow::Result<String> {
    let line = fs::read_to_string(state.join(COMPLETED)).or_else(|_| fs::read_to_string("/proc/cmdline"));
    line.context("cannot read the kernel line")
}

/// Stores the completed line for [`booted`].
///
/// # Errors
/// If it cannot be written.
pub fn save_line(state: &Path, line: &str) -> anyhow::Result<()> {
    replace_file(&state.join(COMPLETED), line.as_bytes())
}

/// Records that the running kernel lacks the signed arguments.
///
/// # Errors
/// If the state directory cannot be written.
pub fn note_replaced(state: &Path) -> anyhow::Result<()> {
    replace_file(&state.join(REPLACED), b"")
}

/// Whether the running kernel lacks the signed arguments, so that only a kexec can apply them.
#[must_use]
pub fn is_replaced(state: &Path) -> bool {
    state.join(REPLACED).exists()
}

/// Why an image that enrols the fabric's keys runs without Secure Boot. It is on the line, so that it survives a kexec.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum NotEnrolled {
    /// There is no variable `SetupMode`.
    #[error("this firmware has no Secure Boot")]
    Unsupported,
    /// The firmware has another platform key.
    #[error(
        "the firmware is not in setup mode: delete its platform key in its menu or by the BMC, and reboot"
    )]
    NotInSetupMode,
    /// The firmware has our platform key.
    #[error(
        "the keys are enrolled, but Secure Boot is off: switch it on in the firmware's menu or by the BMC"
    )]
    SwitchedOff,
    /// A PCI card needs a ROM that the keys do not allow.
    #[error(
        "the keys would stop the ROM of a card: add the hashes on the machine's console to --option-roms"
    )]
    OptionRom,
    /// The firmware's log does not have the hashes of the ROMs.
    #[error("the TPM has not recorded the ROMs of the cards: enable its SHA-256 bank in the firmware's menu")]
    UnknownRoms,
    /// The machine boots from a disk, or is configured to.
    #[error("the firmware would refuse this machine's disk")]
    Disk,
    /// The firmware has no room.
    #[error(
        "the firmware's variable store is full: delete old boot entries and crash dumps (/sys/fs/pstore), and reboot"
    )]
    StoreFull,
    /// Any other failure.
    #[error("the firmware refused the keys: delete all Secure Boot keys in its setup menu, and reboot")]
    Refused,
}

impl NotEnrolled {
    const KEY: &str = "bootfabric.not-enrolled";

    /// Returns its word on the kernel command line.
    #[must_use]
    pub fn argument(self) -> String {
        let value = serde_json::to_value(self).unwrap_or_default();
        format!("{}={}", Self::KEY, value.as_str().unwrap_or_default())
    }

    /// Returns the reason on `line`, if it has one.
    #[must_use]
    pub fn on(line: &str) -> Option<Self> {
        Self::deserialize(StrDeserializer::<Error>::new(&values(line, Self::KEY).last()?)).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shells_and_disks_are_not_sealed_in_any_spelling() {
        assert!(check("quiet bootfabric.root=zram bootfabric.events=/dev/ttyS1").is_ok());
        for wrong in [
            "bootfabric.shell",
            "\"bootfabric.shell=yes\"",
            "bootfabric.break=mount",
            "bootfabric.disk=/dev/vda",
            "bootfabric.disk_wipe=yes",
            "bootfabric.ramdisk_type=disk",
        ] {
            assert!(
                check(&format!("quiet {wrong}")).unwrap_err().to_string().contains("kernel-args"),
                "{wrong}"
            );
        }
    }

    #[test]
    fn only_arguments_of_the_agent_need_no_kexec() {
        assert!(!needs_kexec("") && !needs_kexec("bootfabric.rack=r1 bootfabric.upload_limit=1gbit"));
        for early in ["quiet", "bootfabric.root=zram", "bootfabric.rack=r1 stage.igb.a=1", "bootfabric.shell"]
        {
            assert!(needs_kexec(early), "{early}");
        }
    }

    #[test]
    fn a_line_is_unchecked_until_it_has_a_release() {
        let hash = Hash::of(b"seal");
        assert_eq!(unchecked(&format!("quiet bootfabric.sealed={hash}")), Some(hash));
        assert_eq!(unchecked(&format!("bootfabric.sealed={hash} bootfabric.release={hash}")), None);
        assert_eq!(unchecked("quiet"), None);
    }

    #[test]
    fn the_reason_for_missing_keys_is_read_from_the_line() {
        let line = format!("quiet {}", NotEnrolled::StoreFull.argument());
        assert_eq!(
            (line.as_str(), NotEnrolled::on(&line)),
            ("quiet bootfabric.not-enrolled=store-full", Some(NotEnrolled::StoreFull))
        );
        assert_eq!((Parsed::read(&line).unknown.len(), NotEnrolled::on("quiet")), (0, None));
    }
}
