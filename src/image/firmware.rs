//! Finds the firmware files for the first stage.
//!
//! A module names the files that it may request for any of its devices (`firmware=` in its section `.modinfo`; Linux,
//! `MODULE_FIRMWARE`). They are stored unpacked, as not every kernel unpacks firmware.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::Context;
use linux::{archive, elf, root_dir};
use serde::Serialize;

/// Most bytes of firmware in a first stage, unpacked: it is held in memory twice while the machine starts.
const MAX_FIRMWARE: u64 = 32 << 20;

/// Longest name of a firmware file.
const MAX_NAME: usize = 255;

/// Where roots keep firmware, and where a directory with firmware alone has it.
const DIRECTORIES: [&str; 3] = ["usr/lib/firmware/", "lib/firmware/", ""];

/// Suffixes of the files, in the kernel's order: none, or that of a compression (Linux, `CONFIG_FW_LOADER_COMPRESS`).
pub(crate) const ENDINGS: [&str; 3] = ["", ".zst", ".xz"];

/// Where to take firmware from.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum FirmwareSource {
    /// The root.
    #[default]
    Root,
    /// A directory laid out like `/`, or one with firmware alone; the rest comes from the root.
    Directory(PathBuf),
    /// Nowhere: the first stage has none.
    None,
}

impl FirmwareSource {
    /// Returns the places to search, if the root's files are in `root`.
    pub(crate) fn places<'a>(&'a self, root: &'a Path) -> Vec<&'a Path> {
        match self {
            Self::Root => vec![root],
            Self::Directory(path) => vec![path, root],
            Self::None => Vec::new(),
        }
    }
}

/// Firmware files that are not in the first stage.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct FirmwareReport {
    /// Files that were not found.
    pub missing: Vec<String>,
    /// Files that would exceed the size limit.
    pub too_large: Vec<String>,
}

/// Returns the files that a module with the content `module` may request, without invalid names.
pub(crate) fn wanted_by(module: &[u8]) -> impl Iterator<Item = String> + '_ {
    let info = elf::section(module, b".modinfo").unwrap_or_default();
    let names = info.split(|byte| *byte == 0).filter_map(|entry| entry.strip_prefix(b"firmware="));
    names.filter_map(|name| std::str::from_utf8(name).ok()).filter(|name| is_plain(name)).map(str::to_owned)
}

fn is_plain(name: &str) -> bool {
    name.len() <= MAX_NAME
        && name.split('/').all(|part| !matches!(part, "" | "." | ".."))
        && !name.contains(char::is_control)
}

/// Reads the files `wanted` for kernel `version`, each from the first of `places` that has it: directories laid out like `/`, or with
/// firmware alone. If they exceed [`MAX_FIRMWARE`] together, the largest are left out.
///
/// # Errors
/// If a file exists and cannot be read.
pub(crate) fn find(
    wanted: &BTreeSet<String>,
    places: &[&Path],
    version: &str,
) -> anyhow::Result<(BTreeMap<String, Vec<u8>>, FirmwareReport)> {
    let mut found = Vec::new();
    let mut report = FirmwareReport::default();
    for name in wanted {
        match places.iter().find_map(|place| locate(place, name, version)) {
            Some(path) => found.push((name.clone(), unpacked(&path)?)),
            None => report.missing.push(name.clone()),
        }
    }
    found.sort_by_key(|(_, bytes)| bytes.len());
    let mut files = BTreeMap::new();
    let mut total = 0;
    for (name, bytes) in found {
        total += bytes.len() as u64;
        if total > MAX_FIRMWARE {
            report.too_large.push(name);
        } else {
            files.insert(name, bytes);
        }
    }
    report.too_large.sort();
    Ok((files, report))
}

/// Returns the directories that kernel `version` searches, in its order (Linux, `fw_path` in the firmware loader).
/// Each is empty or ends with a slash.
pub(crate) fn directories(version: &str) -> Vec<String> {
    let mut all = Vec::new();
    for below in [format!("updates/{version}/"), "updates/".to_owned(), format!("{version}/"), String::new()]
    {
        all.extend(DIRECTORIES.map(|directory| format!("{directory}{below}")));
    }
    all
}

/// Returns the paths at which kernel `version` looks for the file `name`. It tries all directories before the next suffix.
pub(crate) fn candidates(name: &str, version: &str) -> Vec<String> {
    let mut all = Vec::new();
    for ending in ENDINGS {
        all.extend(directories(version).iter().map(|directory| format!("{directory}{name}{ending}")));
    }
    all
}

/// Finds the file `name` in `place`. Links are followed inside `place`.
pub(crate) fn locate(place: &Path, name: &str, version: &str) -> Option<PathBuf> {
    let paths = candidates(name, version).into_iter();
    paths.filter_map(|path| root_dir::real_path(place, path).ok()).find(|path| path.is_file())
}

pub(crate) fn unpacked(path: &Path) -> anyhow::Result<Vec<u8>> {
    // The kernel does not unpack gzip: such a file is what the driver asks for.
    let suffix = path.extension().filter(|suffix| *suffix != "gz");
    // Reads one byte beyond the limit, so that the caller can detect a file that is too large.
    let read = archive::read(path, suffix, MAX_FIRMWARE + 1);
    read.with_context(|| format!("cannot read the firmware file `{}`", path.display()))
}

#[cfg(test)]
pub(crate) mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;
    use std::process::Command;

    use proptest::prelude::*;

    use super::*;

    /// Makes a module with `info` in its section `.modinfo`.
    pub(crate) fn module(info: &[u8]) -> Vec<u8> {
        let names = b"\0.modinfo\0";
        let header = 64;
        let table = 64 + names.len() + info.len();
        let mut file = vec![0; table + 3 * 64];
        file[..7].copy_from_slice(b"\x7fELF\x02\x01\x01");
        file[0x12] = 62;
        file[0x28..0x30].copy_from_slice(&(table as u64).to_le_bytes());
        file[0x3a..0x40].copy_from_slice(&[64, 0, 3, 0, 1, 0]);
        file[header..header + names.len()].copy_from_slice(names);
        file[header + names.len()..table].copy_from_slice(info);
        for (number, name, start, size) in
            [(1, 0u32, header, names.len()), (2, 1, header + names.len(), info.len())]
        {
            let at = table + number * 64;
            file[at..at + 4].copy_from_slice(&name.to_le_bytes());
            file[at + 0x18..at + 0x20].copy_from_slice(&(start as u64).to_le_bytes());
            file[at + 0x20..at + 0x28].copy_from_slice(&(size as u64).to_le_bytes());
        }
        file
    }

    fn set(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn modules_name_the_firmware_that_they_may_request() {
        let module = module(b"license=GPL\0firmware=a/b.bin\0firmware=../x\0firmware=/y\0firmware=c.fw\0");
        assert_eq!(wanted_by(&module).collect::<Vec<_>>(), ["a/b.bin", "c.fw"]);
        assert_eq!(wanted_by(b"no module").count(), 0);
    }

    #[test]
    fn compressed_and_linked_files_are_found_inside_the_place_only() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("root");
        let firmware = root.join("usr/lib/firmware");
        fs::create_dir_all(firmware.join("a")).unwrap();
        fs::write(dir.path().join("outside"), "secret").unwrap();
        fs::write(firmware.join("a/plain"), "plain").unwrap();
        fs::write(firmware.join("packed.zst"), zstd::encode_all(b"packed".as_slice(), 3).unwrap()).unwrap();
        fs::write(firmware.join("old"), "old").unwrap();
        assert!(Command::new("xz").arg(firmware.join("old")).status().unwrap().success());
        symlink("a/plain", firmware.join("link")).unwrap();
        symlink(dir.path().join("outside"), firmware.join("out")).unwrap();
        let wanted = set(&["a/plain", "packed", "old", "link", "out", "none"]);
        let (files, report) = find(&wanted, &[dir.path().join("nowhere").as_path(), &root], "6.1").unwrap();
        let files: Vec<_> = files.iter().map(|(name, bytes)| (name.as_str(), bytes.as_slice())).collect();
        let expected: [(&str, &[u8]); 4] =
            [("a/plain", b"plain"), ("link", b"plain"), ("old", b"old"), ("packed", b"packed")];
        assert_eq!(files, expected);
        assert_eq!(report.missing, ["none", "out"]);
        // A directory of firmware itself serves as well.
        assert_eq!(find(&set(&["a/plain"]), &[&firmware], "6.1").unwrap().0.len(), 1);
    }

    #[test]
    fn files_are_searched_in_the_order_of_the_kernel() {
        let root = tempfile::tempdir().unwrap();
        for path in
            ["updates/6.1/ice.pkg.zst", "ice.pkg", "6.1/ice.pkg", "updates/ice.pkg", "updates/6.1/ice.pkg"]
        {
            let file = root.path().join("lib/firmware").join(path);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(&file, "").unwrap();
            assert_eq!(locate(root.path(), "ice.pkg", "6.1"), Some(file));
        }
    }

    #[test]
    fn files_without_room_are_left_out() {
        let dir = tempfile::tempdir().unwrap();
        let big = fs::File::create(dir.path().join("big")).unwrap();
        big.set_len(MAX_FIRMWARE).unwrap();
        fs::write(dir.path().join("small"), "small").unwrap();
        let (files, report) = find(&set(&["big", "small"]), &[dir.path()], "6.1").unwrap();
        assert_eq!(files.into_keys().collect::<Vec<_>>(), ["small"]);
        assert_eq!(report.too_large, ["big"]);
    }

    proptest! {
        #[test]
        fn damage_never_panics(at in 0usize..300, value: u8, cut in 0usize..300) {
            let mut file = module(b"firmware=a\0");
            if let Some(byte) = file.get_mut(at) { *byte = value; }
            file.truncate(cut.max(at));
            let _ = wanted_by(&file).count();
        }
    }
}
