//! Saves the log of the kernel's last crash for the node, before the root's init can erase it from the firmware.
//!
//! A machine boots whatever fails here.

use std::fs;
use std::path::Path;
use std::time::SystemTime;

use anyhow::Context;
use linux::pstore::{self, Crash};
use linux::root_dir::RootDir;
use linux::uptime::uptime;
use model::paths::{CRASH, STATE, replace_file};
use nix::mount::MsFlags;

use crate::boot::Boot;
use crate::mount_point::{is_mount_point, mount_on};
use crate::mounted::SYSROOT;

/// The links that enable the service which archives and erases the records (systemd-pstore(8)).
const ARCHIVER: [&str; 3] = [
    "/etc/systemd/system/sysinit.target.wants/systemd-pstore.service",
    "/usr/lib/systemd/system/sysinit.target.wants/systemd-pstore.service",
    "/etc/systemd/system/systemd-remount-fs.service.wants/systemd-pstore.service",
];
/// The directory in the state directory that gets the records instead.
const ARCHIVE: &str = "pstore";

/// Mounts the pstore, and saves the last crash in it. Its driver is in the kernel, or was loaded for its device.
pub(crate) fn save(boot: &mut Boot) {
    let directory = Path::new(pstore::MOUNT_POINT);
    // Only a kernel with a pstore has the directory.
    if directory.exists()
        && let Err(error) = mount_and_save(directory)
    {
        boot.console.print(&format!("Warning: cannot look for the log of a crash: {error:#}"));
    }
}

fn mount_and_save(directory: &Path) -> anyhow::Result<()> {
    if !is_mount_point(directory) {
        mount_on(
            "pstore",
            "pstore",
            directory,
            MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC,
            "",
        )?;
    }
    let started = SystemTime::now() - uptime()?;
    let Some(crash) = Crash::last(directory, started) else { return Ok(()) };
    replace_file(&Path::new(STATE).join(CRASH), &serde_json::to_vec(&crash)?)
}

/// Moves the records out of the firmware, unless the root has enabled a service for that.
///
/// The records would fill the firmware's small storage, and each later boot would find the same crash.
pub(crate) fn archive(boot: &mut Boot) {
    let archive = Path::new(STATE).join(ARCHIVE);
    if let Err(error) = move_records(pstore::MOUNT_POINT.as_ref(), SYSROOT.as_ref(), &archive) {
        boot.console.print(&format!("Warning: {error:#}"));
    }
}

fn move_records(directory: &Path, root: &Path, archive: &Path) -> anyhow::Result<()> {
    let records = pstore::files(directory);
    if records.is_empty() {
        return Ok(());
    }
    let root = RootDir::open(root)?;
    if ARCHIVER.iter().any(|path| root.file(path).is_ok()) {
        return Ok(());
    }
    fs::create_dir_all(archive)?;
    for record in records {
        replace_file(&archive.join(record.file_name().unwrap_or_default()), &fs::read(&record)?)?;
        fs::remove_file(&record).with_context(|| format!("cannot erase {}", record.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_logs_that_the_root_would_leave_are_moved() {
        let all = tempfile::tempdir().unwrap();
        let path = |name: &str| all.path().join(name);
        for name in [
            "store/dmesg-efi-1",
            "store/mce-erst-2",
            "systemd/etc/systemd/system/sysinit.target.wants/systemd-pstore.service",
            "disabled/usr/lib/systemd/systemd-pstore",
        ] {
            fs::create_dir_all(path(name).parent().unwrap()).unwrap();
            fs::write(path(name), name).unwrap();
        }
        move_records(&path("store"), &path("systemd"), &path("archive")).unwrap();
        assert!(path("store/dmesg-efi-1").exists() && !path("archive").exists());
        move_records(&path("store"), &path("disabled"), &path("archive")).unwrap();
        assert!(!path("store/dmesg-efi-1").exists() && path("store/mce-erst-2").exists());
        assert_eq!(fs::read_to_string(path("archive/dmesg-efi-1")).unwrap(), "store/dmesg-efi-1");
    }
}
