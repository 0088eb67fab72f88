//! Where distributions keep kernels, their modules and their configuration.

use std::cmp::Ordering;
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

use linux::root_dir;

/// Largest configuration that is read, in bytes; a distribution's has 300 kB.
const MAX_CONFIG: u64 = 8 << 20;

/// Directories of modules; the first is a link to the second on most systems.
const MODULE_DIRS: [&str; 2] = ["usr/lib/modules", "lib/modules"];

/// Prefixes of the names of kernels in `/boot`. What follows is the version (Debian, Fedora), the flavour (Alpine's
/// `vmlinuz-lts`, Arch's `vmlinuz-linux`) or nothing.
const KERNEL_NAMES: [&str; 5] = ["vmlinuz", "bzImage", "Image", "kernel-", "vmlinux"];

/// The names of a kernel in the directory of its modules. openSUSE has `Image` for arm64.
pub(crate) const IN_MODULES: [&str; 6] =
    ["vmlinuz", "vmlinuz.efi", "bzImage", "Image", "Image.gz", "vmlinux"];

/// Words in the versions of kernels for special purposes, which are taken only where there is no other.
const SPECIAL: [&str; 7] = ["debug", "dbg", "rt", "realtime", "kasan", "rescue", "zfcpdump"];

/// Whether the file `path` of a root is needed to find the root's kernel.
pub(crate) fn is_part(path: &str) -> bool {
    let in_boot = |name: &str| {
        !name.contains('/') && KERNEL_NAMES.iter().chain(&["config-"]).any(|start| name.starts_with(start))
    };
    path.strip_prefix("boot/").is_some_and(in_boot)
        || MODULE_DIRS.iter().any(|dir| path.strip_prefix(dir).is_some_and(|rest| rest.starts_with('/')))
}

/// Returns the files below `root` that may be kernels.
pub(super) fn candidates(root: &Path) -> Vec<PathBuf> {
    let boot = entries(root, "boot").into_iter();
    let boot = boot.filter(|name| KERNEL_NAMES.iter().any(|start| name.starts_with(start)));
    let mut paths: Vec<_> = boot.map(|name| format!("boot/{name}")).collect();
    for dir in MODULE_DIRS {
        for version in entries(root, dir) {
            paths.extend(IN_MODULES.map(|name| format!("{dir}/{version}/{name}")));
        }
    }
    paths
        .into_iter()
        .filter_map(|path| root_dir::real_path(root, path).ok())
        .filter(|path| path.is_file())
        .collect()
}

/// Returns the Debian packages in `directory`.
pub(super) fn packages(directory: &Path) -> Vec<PathBuf> {
    let paths = entries(directory, "/").into_iter().map(|name| directory.join(name));
    paths.filter(|path| path.extension().is_some_and(|ending| ending == "deb")).collect()
}

/// Returns the modules of kernel `version` below `root`.
pub(super) fn modules_below(root: &Path, version: &str) -> Option<PathBuf> {
    let places = MODULE_DIRS.iter().map(|dir| root_dir::real_path(root, format!("{dir}/{version}")));
    places.filter_map(Result::ok).find(|dir| has_modules(dir))
}

/// Returns the modules of kernel `version` in the directory `path` that an operator named: itself, or below it.
pub(super) fn modules_of(path: &Path, version: &str) -> Option<PathBuf> {
    let own = path.file_name().is_some_and(|name| name == version).then(|| path.to_owned());
    let own = own.filter(|dir| has_modules(dir)).or_else(|| modules_below(path, version));
    own.or_else(|| Some(path.join(version)).filter(|dir| has_modules(dir)))
}

/// Reads the kernel's configuration from where packages have it: in `/boot`, beside the kernel, or with the modules.
pub(super) fn config(root: &Path, vmlinuz: &Path, modules: &Path, version: &str) -> Option<String> {
    let name = format!("config-{version}");
    let in_boot = root_dir::real_path(root, format!("boot/{name}")).ok();
    let mut places = in_boot.into_iter().chain([vmlinuz.with_file_name(name), modules.join("config")]);
    let file = places.find_map(|path| fs::File::open(path).ok())?;
    let mut text = String::new();
    file.take(MAX_CONFIG).read_to_string(&mut text).ok()?;
    Some(text)
}

fn has_modules(dir: &Path) -> bool {
    dir.join("modules.dep").exists() || dir.join("kernel").is_dir() || dir.join("modules.builtin").exists()
}

/// Returns the names in the directory `path` of `root`, sorted; none if it does not exist.
fn entries(root: &Path, path: &str) -> Vec<String> {
    let entries = root_dir::real_path(root, path).and_then(fs::read_dir).into_iter().flatten().flatten();
    let mut names: Vec<_> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.sort();
    names
}

/// Orders kernels by preference, the best last: those for special purposes first, then by version.
pub(super) fn compare(a: &str, b: &str) -> Ordering {
    let special = |version: &str| {
        version.split(|letter: char| !letter.is_ascii_alphanumeric()).any(|word| SPECIAL.contains(&word))
    };
    special(b).cmp(&special(a)).then_with(|| compare_versions(a, b))
}

/// Orders versions as people do: numbers by value, the rest by bytes.
fn compare_versions(a: &str, b: &str) -> Ordering {
    let mut a = a;
    let mut b = b;
    while !a.is_empty() && !b.is_empty() {
        let (left, a_rest) = split_number(a);
        let (right, b_rest) = split_number(b);
        let order = match (left.parse::<u64>(), right.parse::<u64>()) {
            (Ok(left), Ok(right)) => left.cmp(&right),
            _ => left.cmp(right),
        };
        if order.is_ne() {
            return order;
        }
        a = a_rest;
        b = b_rest;
    }
    a.len().cmp(&b.len())
}

/// Splits `text` after the digits that it begins with, or before its first digit.
fn split_number(text: &str) -> (&str, &str) {
    let digits = text.starts_with(|c: char| c.is_ascii_digit());
    let end = text.find(|c: char| c.is_ascii_digit() != digits).unwrap_or(text.len());
    text.split_at_checked(end).unwrap_or((text, ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_ordinary_kernel_is_preferred() {
        let mut versions = [
            "6.12.0-211.el10.x86_64",
            "6.1.0-9-amd64",
            "6.12.0-211.el10.x86_64+debug",
            "6.1.0-40-cloud-amd64",
            "6.13.0-rt-amd64",
            "5.10.0-100-amd64",
            "6.1.0-40-amd64",
        ];
        versions.sort_by(|a, b| compare(a, b));
        let expected = [
            "6.12.0-211.el10.x86_64+debug",
            "6.13.0-rt-amd64",
            "5.10.0-100-amd64",
            "6.1.0-9-amd64",
            "6.1.0-40-amd64",
            "6.1.0-40-cloud-amd64",
            "6.12.0-211.el10.x86_64",
        ];
        assert_eq!(versions, expected);
    }

    #[test]
    fn parts_of_a_kernel_are_recognized() {
        for path in [
            "boot/vmlinuz-6.1",
            "boot/vmlinuz-lts",
            "boot/vmlinuz",
            "boot/config-6.1",
            "usr/lib/modules/6.1/kernel/a.ko",
            "lib/modules/6.1/vmlinuz",
        ] {
            assert!(is_part(path), "{path}");
        }
        for path in ["boot/initrd.img-6.1", "lib/modules", "usr/lib/modules-load.d/x", "etc/passwd"] {
            assert!(!is_part(path), "{path}");
        }
    }
}
