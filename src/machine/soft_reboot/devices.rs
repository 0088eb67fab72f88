//! Keeps what `/run` says about the device-mapper volumes and RAID arrays that stay active in a soft reboot.
//!
//! The new udev gets no event of their activation, and its rules rely on the database instead: without an entry, a
//! volume is not ready (`10-dm.rules` of LVM), and an array is not scanned for volume groups (`69-dm-lvm.rules`). An
//! initrd passes on the same entries, by udev's option `db_persist`. This module ignores that flag, because some
//! distributions set it only in their initrd.
//!
//! The rest of `/run` must go. With `/run/lvm`, LVM would not activate the volumes that the shutdown has deactivated.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::ensure;

/// Has an entry `MAJOR:MINOR` for each block device.
const DEVICES: &str = "sys/dev/block";
/// udev's database. The entry of a block device is `bMAJOR:MINOR`.
const DATABASE: &str = "run/udev/data";
/// The names of the assembled arrays, from which udev makes the links in `/dev/md`.
const ARRAY_NAMES: &str = "run/mdadm/map";

/// The files of the previous system that the next one needs.
#[derive(Debug, Default)]
pub struct Records(Vec<(PathBuf, Vec<u8>)>);

impl Records {
    /// Reads the records from the system at `root`, whose processes have ended.
    pub fn read(root: &Path) -> Self {
        let mut paths = vec![root.join(ARRAY_NAMES)];
        for device in active(root) {
            paths.push(root.join(DATABASE).join(format!("b{device}")));
        }
        // A system without udev or without mdadm has no such files.
        Self(paths.into_iter().filter_map(|path| fs::read(&path).ok().map(|text| (path, text))).collect())
    }

    /// Writes the records into the new `/run`.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn write(&self) -> io::Result<()> {
        for (path, content) in &self.0 {
            fs::create_dir_all(path.parent().unwrap_or(path))?;
            fs::write(path, content)?;
        }
        Ok(())
    }
}

/// Checks that the active devices of the system at `root` will work after a soft reboot.
pub(super) fn check(root: &Path) -> anyhow::Result<()> {
    for device in active(root) {
        // Writes to such an array wait for `mdmon`, which the first stage kills (mdmon(8)).
        let format = fs::read_to_string(root.join(DEVICES).join(device).join("md/metadata_version"));
        let needs_monitor = format.is_ok_and(|format| format.starts_with("external:"));
        ensure!(!needs_monitor, "a RAID array has external metadata");
    }
    Ok(())
}

/// Returns `MAJOR:MINOR` of each volume and array.
fn active(root: &Path) -> Vec<String> {
    let mut active = Vec::new();
    for device in fs::read_dir(root.join(DEVICES)).into_iter().flatten().flatten() {
        if device.path().join("dm").exists() || device.path().join("md").exists() {
            active.push(device.file_name().to_string_lossy().into_owned());
        }
    }
    active
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(root: &Path, path: &str, text: &str) {
        let path = root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    #[test]
    fn only_the_records_of_active_volumes_and_arrays_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        for device in ["254:0/dm/name", "254:2/dm/name", "9:127/md/level", "8:0/size"] {
            put(root, &format!("{DEVICES}/{device}"), "");
        }
        let kept = ["run/udev/data/b254:0", "run/udev/data/b9:127", "run/mdadm/map"];
        let dropped = ["run/udev/data/b254:1", "run/udev/data/b8:0", "run/udev/data/c254:0", "run/lvm/hints"];
        for path in kept.iter().chain(&dropped) {
            put(root, path, path);
        }
        let records = Records::read(root);
        fs::remove_dir_all(root.join("run")).unwrap();
        records.write().unwrap();
        assert_eq!(kept.map(|path| fs::read_to_string(root.join(path)).unwrap()), kept);
        assert_eq!(dropped.map(|path| root.join(path).exists()), [false; 4]);
    }

    #[test]
    fn devices_that_would_not_work_need_a_full_reboot() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        put(root, "sys/dev/block/8:0/size", "");
        assert!(check(root).is_ok());
        put(root, "sys/dev/block/9:127/md/metadata_version", "1.2\n");
        assert!(check(root).is_ok());
        put(root, "sys/dev/block/9:126/md/metadata_version", "external:imsm\n");
        assert!(check(root).unwrap_err().to_string().contains("external metadata"));
    }
}
