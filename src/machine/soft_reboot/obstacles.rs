//! Finds the obstacles to a soft reboot, such as changes that take effect only when the kernel restarts.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use fabric::content::BlobRef;
use fabric::store::Store;
use fabric::trust::Release;
use linux::squashfs::compare::first_difference;
use linux::squashfs::excerpt::Excerpt;
use model::kernel_cmdline::installed::is_of_loader;
use model::kernel_cmdline::words;

use crate::first_stage::each_entry;
use crate::microcode;

/// Exists in a root with systemd 254 or later.
const TARGET: &str = "usr/lib/systemd/system/soft-reboot.target";
/// The directories of a root whose files go into the kernel: modules, their options, firmware, and security policies.
const FOR_KERNEL: [&str; 8] = [
    "usr/lib/modules",
    "usr/lib/firmware",
    "etc/modprobe.d",
    "usr/lib/modprobe.d",
    "etc/apparmor.d",
    "etc/selinux",
    "etc/ima",
    "etc/ipe",
];

/// Checks that this machine's system can make a soft reboot.
///
/// # Errors
/// With the obstacle.
pub fn check_system() -> anyhow::Result<()> {
    let has_target = Path::new("/").join(TARGET).exists();
    ensure!(linux::kexec::has_systemd() && has_target, "the running system has no systemd 254 or later");
    // The first stage is not made to run under a policy, and none can be unloaded.
    let has_policy = std::fs::read_dir("/sys/fs/selinux/class").is_ok_and(|mut all| all.next().is_some());
    ensure!(!has_policy, "an SELinux policy is loaded");
    Ok(())
}

/// Checks that two kernel command lines differ only in arguments that the first stage reads.
///
/// # Errors
/// With the first argument that differs.
pub fn check_lines(old: &str, new: &str) -> anyhow::Result<()> {
    let is_for_kernel = |word: &&str| !word.starts_with("bootfabric.") && !is_of_loader(word);
    let [old, new] = [old, new].map(|line| Vec::from_iter(words(line).filter(is_for_kernel)));
    match old.iter().chain(&new).find(|word| old.contains(word) != new.contains(word)) {
        Some(word) => bail!("the kernel argument `{word}` differs"),
        None if old != new => bail!("the order of the kernel arguments differs"),
        None => Ok(()),
    }
}

/// Checks that two releases have the same kernel and arguments. It needs no blob.
///
/// # Errors
/// With the difference.
pub fn check_releases(old: &Release, new: &Release) -> anyhow::Result<()> {
    ensure!(old.kernel.blob == new.kernel.blob, "the kernel differs");
    check_lines(&old.cmdline, &new.cmdline)
}

/// The first stages and the roots of two releases.
#[derive(Debug)]
pub struct Blobs {
    first_stages: [PathBuf; 2],
    roots: [PathBuf; 2],
}

impl Blobs {
    /// Finds the blobs of both releases in `store`.
    ///
    /// # Errors
    /// If one is not complete there.
    pub fn find(store: &Store, old: &Release, new: &Release) -> anyhow::Result<Self> {
        let path = |release: &Release, reference: &BlobRef| {
            let blob = store.blob(&reference.blob).filter(|blob| blob.is_complete());
            let why =
                || format!("it does not hold all of version {}, to compare the drivers", release.version);
            blob.map(|blob| blob.path()).with_context(why)
        };
        Ok(Self {
            first_stages: [path(old, &old.first_stage)?, path(new, &new.first_stage)?],
            roots: [path(old, &old.root)?, path(new, &new.root)?],
        })
    }

    /// Checks that both releases have the same modules, firmware and policies, and the old one can make a soft reboot.
    ///
    /// # Errors
    /// With the first difference.
    pub fn check(&self) -> anyhow::Result<()> {
        let [old, new] = self.roots.each_ref().map(|root| Excerpt::open(root, Path::new("")));
        check_roots(&old?, &new?)?;
        let [old, new] = self.first_stages.each_ref().map(|first_stage| drivers(first_stage));
        let old = old?;
        let new = new?;
        // A driver that only the new first stage has can still be loaded.
        let changed = old.iter().find(|(name, hash)| new.get(*name).is_some_and(|new| new != *hash));
        changed.map_or(Ok(()), |(name, _)| bail!("/{} of the first stage differs", name.display()))
    }
}

pub(super) fn check_roots(old: &Excerpt, new: &Excerpt) -> anyhow::Result<()> {
    ensure!(old.has(TARGET), "the old version has no systemd 254 or later");
    for directory in FOR_KERNEL {
        if let Some(path) = first_difference(old, new, directory)? {
            bail!("/{} differs", path.display());
        }
    }
    Ok(())
}

/// Returns the hashes of the modules, the firmware and the microcode in a first stage.
fn drivers(first_stage: &Path) -> anyhow::Result<BTreeMap<PathBuf, blake3::Hash>> {
    let mut hashes = BTreeMap::new();
    // Hash the microcode even if it is empty: unlike a new driver, new microcode is not loaded later.
    hashes.insert(microcode::DIRECTORY.into(), blake3::hash(&microcode::read(first_stage)?));
    each_entry(first_stage, |name, _, content| {
        let is_module = name.starts_with("lib/modules") && name.extension().is_some_and(|end| end == "ko");
        if is_module || name.starts_with("lib/firmware") {
            hashes.insert(name.to_owned(), blake3::Hasher::new().update_reader(content)?.finalize());
        }
        Ok(())
    })
    .context("cannot read the first stage")?;
    Ok(hashes)
}
