//! The programs and kernel modules that scratch disks need from the image.

use std::path::Path;

use anyhow::{bail, ensure};
use config::configuration::layer::scratch::Kind;

use crate::programs::{find, output, run};

/// Returns the programs that an entry needs, each with its package. `is_kept` adds the check of an existing filesystem.
pub(crate) fn programs(kind: Kind, is_striped: bool, is_kept: bool) -> Vec<(&'static str, &'static str)> {
    let mut all = match kind {
        Kind::Ext4 => vec![("mkfs.ext4", "e2fsprogs"), ("mount", "mount or util-linux")],
        Kind::Xfs => vec![("mkfs.xfs", "xfsprogs"), ("mount", "mount or util-linux")],
        Kind::Swap => vec![("mkswap", "util-linux"), ("swapon", "mount or util-linux")],
    };
    all.extend((is_kept && kind == Kind::Ext4).then_some(("e2fsck", "e2fsprogs")));
    all.extend(is_striped.then_some(("dmsetup", "dmsetup or device-mapper")));
    all
}

/// Returns the kernel modules that an entry needs, each with the file and the word in it that show that it is loaded.
pub(crate) fn modules(
    kind: Kind,
    is_striped: bool,
) -> impl Iterator<Item = (&'static str, &'static str, &'static str)> {
    let filesystem = match kind {
        Kind::Ext4 => Some("ext4"),
        Kind::Xfs => Some("xfs"),
        Kind::Swap => None,
    };
    let filesystem = filesystem.map(|name| (name, "/proc/filesystems", name));
    filesystem.into_iter().chain(is_striped.then_some(("dm-mod", "/proc/misc", "device-mapper")))
}

/// Describes a missing program.
pub(crate) fn lacks((program, package): (&str, &str)) -> String {
    format!("there is no {program}: add the package {package} to the image")
}

/// Checks that this system can set up an entry, before anything is erased for it. Loads its modules.
pub(super) fn check(kind: Kind, is_striped: bool, is_new: bool) -> anyhow::Result<()> {
    if let Some(missing) =
        programs(kind, is_striped, !is_new).into_iter().find(|program| find(program.0).is_none())
    {
        bail!("{}", lacks(missing));
    }
    let has = |table: &str, word: &str| {
        std::fs::read_to_string(table).is_ok_and(|text| text.split_whitespace().any(|known| known == word))
    };
    for (module, table, word) in modules(kind, is_striped) {
        if !has(table, word) {
            let _ = run("modprobe", &[module]);
        }
        ensure!(has(table, word), "cannot load the kernel module {module}: add it to the image");
    }
    Ok(())
}

/// Whether systemd is starting the system, and has not reached the ordinary services.
pub(super) fn is_initializing() -> bool {
    let state = || output("systemctl", &["is-system-running"]);
    // Before its socket exists, systemd does not answer.
    linux::kexec::has_systemd()
        && state().is_ok_and(|state| {
            state.stdout.starts_with(b"initializing") || !Path::new("/run/systemd/private").exists()
        })
}
