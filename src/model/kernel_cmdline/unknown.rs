//! The kernel command line of an unknown machine, which must not install on a disk or erase one.

use super::disk::DiskRoot;
use super::{Parameter, Parsed, parameters, words};

/// Whether `line` asks for an installation on a disk.
#[must_use]
pub fn installs(line: &str) -> bool {
    parameters(line).any(|parameter| is_for_installation(&parameter))
}

/// Returns `line` without the arguments that install on a disk or erase one.
#[must_use]
pub fn without_installation(line: &str) -> String {
    let kept: Vec<&str> = words(line).filter(|word| !installs(word)).collect();
    kept.join(" ")
}

/// Returns the line that an unknown machine gets instead of `line`.
///
/// If `line` puts the root on a disk, `bootfabric.installed-root` names that disk. A machine that the fabric has installed
/// earlier then keeps its root. A first stage that lacks this key runs from memory.
#[must_use]
pub fn harmless(line: &str) -> String {
    let disk = Parsed::read(line).line.disk;
    let rest = without_installation(line);
    match (disk.root, disk.name) {
        (Some(DiskRoot::Install), Some(name)) => format!("{rest} bootfabric.installed-root={name}"),
        _ => rest,
    }
}

fn is_for_installation(parameter: &Parameter) -> bool {
    let Some(key) = parameter.key.strip_prefix("bootfabric.") else { return false };
    match key.replace('_', "-").as_str() {
        "disk" | "disk-wipe" => true,
        "root" | "ramdisk-type" => parameter.value.as_deref() == Some("disk"),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_spelling_of_an_installation_stays() {
        let existing = "bootfabric.root=disk:0f3a9c42-0001-4abc-8def-0123456789ab";
        for (line, expected) in [
            ("a=\"b  c\" bootfabric.root=zram", "a=\"b  c\" bootfabric.root=zram"),
            (existing, existing),
            ("a bootfabric.disk=/dev/vda \"bootfabric.disk_wipe=yes\" b", "a b"),
            ("bootfabric.root=disk bootfabric.disk=/dev/vda bootfabric.root=zram", "bootfabric.root=zram"),
            (
                "a bootfabric.ramdisk_type=\"disk\" bootfabric.disk=serial:S4 bootfabric.disk-wipe",
                "a bootfabric.installed-root=serial:S4",
            ),
        ] {
            assert_eq!(harmless(line), expected);
            let parsed = Parsed::read(expected);
            assert!(parsed.errors.is_empty() && parsed.unknown.is_empty(), "{expected}");
            assert!(parsed.line.disk.name.is_none() && !parsed.line.disk.wipe, "{expected}");
        }
    }
}
