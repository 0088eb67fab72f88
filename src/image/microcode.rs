//! Collects the processor microcode of a root for [`machine::microcode`].

use std::collections::{BTreeMap, HashSet};
use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use fabric::trust::Arch;
use linux::root_dir::{RootDir, real_path};
use serde::{Deserialize, Serialize};

use crate::cpio::Archive;
use crate::firmware::{self, ENDINGS};

/// The directories of the makers' files, below a directory of firmware.
const INTEL: &str = "intel-ucode";
const AMD: &str = "amd-ucode";
/// Where Enterprise Linux installs Intel's files. It links them into the firmware directory only for an installed kernel.
const ENTERPRISE_LINUX: &str = "usr/share/microcode_ctl/ucode_with_caveats";
/// Where an administrator forbids one of its directories.
const OVERRIDES: &str = "etc/microcode_ctl/ucode_with_caveats";
/// The keys in the `config` of such a directory that do not restrict it to some machines or kernels (`README.caveats`).
const UNRESTRICTED: [&str; 4] = ["model", "vendor", "path", "dependency"];
/// Most bytes of one maker. All of Intel's have half as many.
const MAX_MICROCODE: usize = 64 << 20;

/// Whether the file `path` of a root may be microcode, or says which to use.
pub(crate) fn is_part(path: &str) -> bool {
    path.rsplit('/').nth(1).is_some_and(|directory| [INTEL, AMD].contains(&directory))
        || path.starts_with(ENTERPRISE_LINUX) && path.ends_with("/config")
        || path.strip_prefix(OVERRIDES).is_some_and(|name| name.starts_with("/disallow"))
}

/// Returns the archive for kernel `version` with the microcode in `places`; empty if they have none.
/// Of two files with one name, that of the earlier place counts.
pub(crate) fn archive(places: &[&Path], version: &str, arch: Arch) -> anyhow::Result<Vec<u8>> {
    if arch != Arch::X86_64 {
        return Ok(Vec::new());
    }
    let intel = joined(places, version, INTEL, is_of_intel)?;
    let amd = joined(places, version, AMD, is_of_amd)?;
    Ok(machine::microcode::archive(&intel, &amd)?)
}

/// A file of microcode, and its place in an archive.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Update {
    /// The path of the file, relative to a firmware directory.
    pub(crate) path: String,
    pub(crate) bytes: Range<usize>,
}

impl Update {
    fn locate(archive: &[u8], path: String, content: &[u8]) -> Option<Self> {
        let start = memchr::memmem::find(archive, content)?;
        Some(Self { path, bytes: start..start + content.len() })
    }
}

/// Returns the files in `archive` that come from `place`.
pub(crate) fn updates_from(place: &Path, version: &str, archive: &[u8]) -> anyhow::Result<Vec<Update>> {
    let mut updates = Vec::new();
    for (maker, is_wanted) in [(INTEL, is_of_intel as fn(&str) -> bool), (AMD, is_of_amd)] {
        for (name, path) in files(&[place], version, maker, is_wanted) {
            updates.extend(Update::locate(archive, format!("{maker}/{name}"), &firmware::unpacked(&path)?));
        }
    }
    Ok(updates)
}

/// Returns all microcode in `archive`, as one file for each maker.
pub(crate) fn all_updates(archive: &[u8]) -> Vec<Update> {
    let files = Archive::read(archive).unwrap_or_default();
    let update = |(maker, path): (&str, String)| {
        Update::locate(archive, path, files.get(&format!("{}/{maker}.bin", machine::microcode::DIRECTORY))?)
    };
    let makers =
        [("GenuineIntel", format!("{INTEL}/00-00-00")), ("AuthenticAMD", format!("{AMD}/microcode_amd.bin"))];
    makers.into_iter().filter_map(update).collect()
}

/// Returns the files of a maker by their names, without the suffix of a compression.
fn files(
    places: &[&Path],
    version: &str,
    maker: &str,
    is_wanted: fn(&str) -> bool,
) -> BTreeMap<String, PathBuf> {
    let mut files: BTreeMap<String, PathBuf> = BTreeMap::new();
    for place in places {
        let Ok(root) = RootDir::open(place) else { continue };
        for above in firmware::directories(version).into_iter().chain(of_enterprise_linux(place, &root)) {
            let directory = format!("{above}{maker}");
            let mut names = root.names(&directory).unwrap_or_default();
            names.sort();
            for name in names.iter().filter_map(|name| name.to_str()) {
                let plain = ENDINGS.iter().rev().find_map(|ending| name.strip_suffix(ending)).unwrap_or(name);
                let path = real_path(place, format!("{directory}/{name}")).ok().filter(|path| path.is_file());
                if let Some(path) = path.filter(|_| is_wanted(plain)) {
                    files.entry(plain.to_owned()).or_insert(path);
                }
            }
        }
    }
    files
}

fn joined(
    places: &[&Path],
    version: &str,
    maker: &str,
    is_wanted: fn(&str) -> bool,
) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut seen = HashSet::new();
    for path in files(places, version, maker, is_wanted).values() {
        let update = firmware::unpacked(path)?;
        // Intel ships an update under the name of each processor that it fits.
        if seen.insert(*blake3::hash(&update).as_bytes()) {
            bytes.extend(update);
        }
        ensure!(
            bytes.len() <= MAX_MICROCODE,
            "the files in {maker} have more than {} MiB: remove those of other processors",
            MAX_MICROCODE >> 20
        );
    }
    Ok(bytes)
}

/// Returns the directories that Enterprise Linux uses on every machine. The general one is last: for the models that
/// have their own, it has old files.
fn of_enterprise_linux(place: &Path, root: &RootDir) -> Vec<String> {
    let overrides = root.names(OVERRIDES).unwrap_or_default();
    let mut names = root.names(ENTERPRISE_LINUX).unwrap_or_default();
    names.sort();
    let mut directories = Vec::new();
    for name in names.iter().rev().filter_map(|name| name.to_str()) {
        let directory = format!("{ENTERPRISE_LINUX}/{name}/");
        let path = real_path(place, format!("{directory}config")).ok().filter(|path| path.is_file());
        let Some(config) = path.and_then(|path| std::fs::read_to_string(path).ok()) else { continue };
        let mut keys = config.lines().filter_map(|line| line.split_whitespace().next());
        let has = |file: &str| overrides.iter().any(|present| present == file);
        let is_forbidden = ["disallow", "disallow-early"]
            .iter()
            .any(|marker| has(marker) || has(&format!("{marker}-{name}")));
        if !is_forbidden && keys.all(|key| key.starts_with('#') || UNRESTRICTED.contains(&key)) {
            directories.push(directory);
        }
    }
    directories.push(format!("{ENTERPRISE_LINUX}/intel/"));
    directories
}

/// Whether `name` has Intel's form: family, model and stepping. The kernel stops its search at the first other file.
/// Debian adds the suffix `.initramfs` to updates that are safe to load only early in the boot.
fn is_of_intel(name: &str) -> bool {
    let numbers: Vec<&str> = name.trim_suffix(".initramfs").split('-').collect();
    numbers.len() == 3
        && numbers.iter().all(|number| number.len() == 2 && u8::from_str_radix(number, 16).is_ok())
}

fn is_of_amd(name: &str) -> bool {
    name.starts_with("microcode_amd") && Path::new(name).extension().is_some_and(|ending| ending == "bin")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn updates_replace_files_and_other_files_are_left_out() {
        let root = tempfile::tempdir().unwrap();
        let packed = zstd::encode_all(b"19h".as_slice(), 3).unwrap();
        for (path, content) in [
            ("usr/lib/firmware/intel-ucode/06-8f-08", b"old".as_slice()),
            ("usr/lib/firmware/updates/intel-ucode/06-8f-08", b"new"),
            ("usr/lib/firmware/intel-ucode/06-4f-01.initramfs", b"early"),
            ("usr/lib/firmware/intel-ucode/README", b"text"),
            ("usr/share/microcode_ctl/ucode_with_caveats/intel/intel-ucode/06-cf-02", b"el"),
            ("usr/lib/firmware/amd-ucode/microcode_amd_fam19h.bin.zst", &packed),
            ("usr/lib/firmware/amd-ucode/microcode_amd_fam19h.bin.asc", b"signature"),
        ] {
            assert!(is_part(path));
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        let found = archive(&[root.path()], "6.1.0", Arch::X86_64).unwrap();
        assert_eq!(found, machine::microcode::archive(b"earlynewel", b"19h").unwrap());
        assert!(archive(&[root.path()], "6.1.0", Arch::Aarch64).unwrap().is_empty());
    }
}
