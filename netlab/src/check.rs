//! Checks whether this machine can run a lab, before anything is started.

use std::ffi::OsStr;
use std::fs;
use std::path::Path;

use crate::machine::QEMU;
use crate::missing::Missing;
use crate::{Error, Result};

/// Environment variable that skips the tests that need a lab when it is `1`.
const SKIP: &str = "BOOTFABRIC_SKIP_LAB";

/// capabilities(7), as bits of `CapEff`.
const CAP_NET_ADMIN: u64 = 12;
const CAP_SYS_ADMIN: u64 = 21;

/// Required programs in `PATH`: name, purpose, Debian package.
const PROGRAMS: [(&str, &str, &str); 4] = [
    ("ip", "namespaces, bridges and cables", "iproute2"),
    ("tc", "shaped links", "iproute2"),
    ("tcpdump", "packet captures", "tcpdump"),
    ("nft", "services that are blocked", "nftables"),
];

/// Required files: alternative paths, purpose, Debian package.
const FILES: [(&[&str], &str, &str); 4] = [
    (&["/usr/share/seabios/bios-256k.bin", "/usr/share/qemu/bios-256k.bin"], "machines with BIOS", "seabios"),
    (
        &["/usr/lib/ipxe/qemu/efi-virtio.rom", "/usr/share/qemu/efi-virtio.rom"],
        "network boot of the BIOS",
        "ipxe-qemu",
    ),
    (&["/usr/share/OVMF/OVMF_CODE_4M.fd"], "machines with UEFI", "ovmf"),
    (&["/usr/share/OVMF/OVMF_VARS_4M.fd"], "machines with UEFI", "ovmf"),
];

/// Checks whether a lab can run here.
///
/// # Errors
/// Everything that is missing.
pub fn check() -> std::result::Result<(), Vec<Missing>> {
    let mut missing = Vec::new();
    if !has_capabilities() {
        let what = "the rights of root (CAP_NET_ADMIN and CAP_SYS_ADMIN)".into();
        missing.push(Missing { what, needed_for: "network namespaces".into(), package: None });
    }
    missing.extend(self::missing(&PROGRAMS));
    missing.extend(missing_for_machines());
    if missing.is_empty() { Ok(()) } else { Err(missing) }
}

/// Returns the missing programs and files that only virtual machines need. [`check`] includes them.
#[must_use]
pub fn missing_for_machines() -> Vec<Missing> {
    let mut missing = missing(&[(QEMU, "machines", "qemu-system-x86")]);
    missing.extend(
        FILES.iter().filter_map(|(files, needed_for, package)| missing_file(files, needed_for, package)),
    );
    missing
}

/// Returns which of these programs are not in `PATH`. Each entry is a name, a purpose and a Debian package.
#[must_use]
pub fn missing(programs: &[(&str, &str, &str)]) -> Vec<Missing> {
    let missing = programs.iter().filter(|(program, ..)| which::which(program).is_err());
    let describe = |(program, needed_for, package): &(&str, &str, &str)| Missing {
        what: format!("the program {program}"),
        needed_for: (*needed_for).into(),
        package: Some((*package).into()),
    };
    missing.map(describe).collect()
}

/// Describes a file that is at none of its `paths`, with its purpose and its Debian package.
#[must_use]
pub fn missing_file(paths: &[&str], needed_for: &str, package: &str) -> Option<Missing> {
    (!paths.iter().any(|path| Path::new(path).exists())).then(|| Missing {
        what: format!("the file {}", paths.join(" or ")),
        needed_for: needed_for.into(),
        package: Some(package.into()),
    })
}

/// Returns whether a test that needs a lab should run: `false` only with `BOOTFABRIC_SKIP_LAB=1`.
///
/// # Errors
/// [`Error::NotReady`] with everything that is missing: a test that cannot run fails.
pub fn ready_or_skip() -> Result<bool> {
    if std::env::var_os(SKIP).as_deref() == Some(OsStr::new("1")) {
        eprintln!("skipped: {SKIP}=1");
        return Ok(false);
    }
    check().map(|()| true).map_err(Error::NotReady)
}

fn has_capabilities() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let effective = status
        .lines()
        .find_map(|line| line.strip_prefix("CapEff:"))
        .and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok())
        .unwrap_or(0);
    [CAP_NET_ADMIN, CAP_SYS_ADMIN].iter().all(|bit| effective >> bit & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_are_found_in_the_path() {
        assert!(missing(&[("sh", "dash", "a test")]).is_empty());
        assert_eq!(missing(&[("no-such-program-here", "none", "a test")]).len(), 1);
    }

    #[test]
    fn missing_things_name_their_package() {
        let missing = Missing {
            what: "the program ip".into(),
            needed_for: "bridges".into(),
            package: Some("iproute2".into()),
        };
        let text = Error::NotReady(vec![missing]).to_string();
        assert!(text.contains("the program ip, needed for bridges (Debian package iproute2)"), "{text}");
    }
}
