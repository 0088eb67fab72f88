//! Finds a distribution's signed shim and GRUB, and checks that the shim accepts GRUB and the kernel.
//!
//! A shim is a small UEFI loader that Microsoft has signed, so firmware starts it with the Secure Boot keys from the factory.
//! The shim then starts the programs that its distribution has signed.

mod chain;
pub(crate) mod trust;

use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use fabric::trust::Arch;
use linux::root_dir::{RootDir, real_path};
use linux::tool::SBVERIFY;
use memchr::memmem;
use model::secure_boot::{GRUB, SHIM};

pub use self::chain::read_chain;
use crate::loaders::{self, LoaderFile};

/// The packages of Debian and Ubuntu.
pub(crate) const PACKAGES: [&str; 2] = ["shim-signed", "grub-efi-amd64-signed"];

/// Where Ubuntu, Debian and Enterprise Linux have a shim. `*` stands for any name.
const SHIMS: [&str; 5] = [
    "usr/lib/shim/shimx64.efi.signed.latest",
    "usr/lib/shim/shimx64.efi.signed",
    "boot/efi/EFI/*/shimx64.efi",
    "usr/lib/bootupd/updates/EFI/*/shimx64.efi",
    "usr/lib/efi/shim/*/EFI/*/shimx64.efi",
];
/// Where these distributions have a GRUB that can use the network.
const GRUBS: [&str; 4] = [
    "usr/lib/grub/x86_64-efi-signed/grubnetx64.efi.signed",
    "boot/efi/EFI/*/grubx64.efi",
    "usr/lib/bootupd/updates/EFI/*/grubx64.efi",
    "usr/lib/efi/grub2/*/EFI/*/grubx64.efi",
];

/// What the operator must know about every such image.
const LIMIT: &str = "Secure Boot with the factory's keys stops no attacker, because nothing verifies the first stage: see \
                     docs/07-security/06-factory-keys.md.";

/// The warning about a loader `shim` that has no GRUB.
const ALONE: &str = "Warning: machines get the loader `shim` only if `loaders` in the configuration names it. To boot through \
                     it, add --shim, or --loader grub=PATH.";

/// Whether an image takes shim and GRUB from its distribution.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum ShimSource {
    /// The image takes neither.
    #[default]
    None,
    /// From this directory laid out like `/`, if there is one, else from the root, else from beside the kernel.
    Distribution(Option<PathBuf>),
}

/// Whether the file `path` of a root may be a shim or a GRUB.
pub(crate) fn is_part(path: &str) -> bool {
    SHIMS.iter().chain(&GRUBS).any(|pattern| {
        let is_alike = |(wanted, name)| wanted == "*" || wanted == name;
        pattern.split('/').count() == path.split('/').count()
            && pattern.split('/').zip(path.split('/')).all(is_alike)
    })
}

/// Checks what can be checked before the root is read.
///
/// # Errors
/// If an image for `arch` with these `named` loaders cannot have a shim, or a program is missing.
pub fn check(source: &ShimSource, named: &[LoaderFile], arch: Arch) -> anyhow::Result<()> {
    let count = named.iter().filter(|loader| [SHIM, GRUB].contains(&loader.name.as_str())).count();
    // One of them alone is an ordinary loader.
    if *source == ShimSource::None && count < 2 {
        return Ok(());
    }
    crate::cross::only_x86(arch, "booting through a shim", "leave out --shim, and switch Secure Boot off")?;
    Ok(SBVERIFY.check()?)
}

/// Adds a missing shim or GRUB to `loaders`, and checks that the shim accepts GRUB and the `kernel`.
///
/// `places` are the directories to search. If it is empty, nothing is added.
/// Returns a note for the operator; `None` if the image has no shim.
pub(crate) fn complete(
    loaders: &mut Vec<(String, Vec<u8>)>,
    places: &[&Path],
    kernel: &[u8],
) -> anyhow::Result<Option<String>> {
    let is_named = loaders.iter().any(|(name, _)| name == SHIM);
    let has_grub = loaders.iter().any(|(name, _)| name == GRUB);
    if places.is_empty() && !(is_named && has_grub) {
        return Ok(is_named.then(|| ALONE.to_owned()));
    }
    let shim = take(loaders, SHIM, &SHIMS, places)?;
    let grub = take(loaders, GRUB, &GRUBS, places)?;
    let certificates =
        trust::certificates(&shim).context("the loader `shim` is no shim: it has no certificates")?;
    ensure!(
        memmem::find(&grub, b"tftp").is_some(),
        "the loader `grub` is no GRUB for the network: take grubnetx64.efi.signed, or Enterprise Linux's grubx64.efi"
    );
    ensure!(
        !trust::has_revoked(&shim, &grub),
        "the shim would refuse GRUB, because it has revoked so old a version: take the current one of its distribution"
    );
    let mut unsigned = Vec::new();
    if !trust::names_microsoft(&shim) {
        unsigned.push("Microsoft has not signed the shim".to_owned());
    }
    for (what, program) in [("GRUB", grub.as_slice()), ("the kernel", kernel)] {
        if !trust::is_signed_by(&certificates, program)? {
            unsigned.push(format!("the shim's distribution has not signed {what}"));
        }
    }
    let needs = format!("Firmware must trust {} to start the shim.", trust::needed_authority(&shim));
    if unsigned.is_empty() {
        return Ok(Some(format!("{needs} {LIMIT}")));
    }
    let refusal = format!("with the factory's keys would refuse this image: {}", unsigned.join(", and "));
    ensure!(
        is_named,
        "machines {refusal}. Take the signed shim, GRUB and kernel of one distribution. If the machines trust your own \
         key, name the shim with --loader {SHIM}=PATH"
    );
    Ok(Some(format!("Warning: machines {refusal}. {needs}")))
}

/// Returns the loader `name`. If `loaders` lack that loader, adds it from the first of the `places` that has it.
fn take(
    loaders: &mut Vec<(String, Vec<u8>)>,
    name: &str,
    patterns: &[&str],
    places: &[&Path],
) -> anyhow::Result<Vec<u8>> {
    if let Some((_, bytes)) = loaders.iter().find(|(other, _)| other == name) {
        return Ok(bytes.clone());
    }
    let found = places.iter().find_map(|place| patterns.iter().find_map(|pattern| locate(place, pattern)));
    let Some(path) = found else {
        bail!(
            "the root has no signed {name}: install {} (Enterprise Linux: shim-x64 and grub2-efi-x64) in it, or name \
             the file with --loader {name}=PATH",
            PACKAGES.join(" and ")
        );
    };
    let bytes = loaders::content(&path)?;
    loaders.push((name.to_owned(), bytes.clone()));
    Ok(bytes)
}

/// Returns the last file by name that matches `pattern` in `place`.
fn locate(place: &Path, pattern: &str) -> Option<PathBuf> {
    let Some((directory, rest)) = pattern.split_once("/*/") else {
        return real_path(place, pattern).ok().filter(|path| path.is_file());
    };
    let mut names = RootDir::open(place).and_then(|root| root.names(directory)).ok()?;
    names.sort();
    let mut names = names.iter().rev().filter_map(|name| name.to_str()).filter(|name| *name != "*");
    names.find_map(|name| locate(place, &format!("{directory}/{name}/{rest}")))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_files_are_found_at_the_places_of_each_distribution() {
        for (shim, grub) in [
            ("usr/lib/shim/shimx64.efi.signed", GRUBS[0]),
            ("usr/lib/shim/shimx64.efi.signed.latest", GRUBS[0]),
            ("boot/efi/EFI/rocky/shimx64.efi", "boot/efi/EFI/rocky/grubx64.efi"),
            ("usr/lib/efi/shim/16.1-5/EFI/a/shimx64.efi", "usr/lib/efi/grub2/1:2.12/EFI/a/grubx64.efi"),
        ] {
            let root = tempfile::tempdir().unwrap();
            fs::create_dir_all(root.path().join("boot/efi/EFI/zzz")).unwrap();
            for (name, path, patterns) in [(SHIM, shim, SHIMS.as_slice()), (GRUB, grub, &GRUBS)] {
                let take = || take(&mut Vec::new(), name, patterns, &[root.path()]);
                assert!(take().unwrap_err().to_string().contains(&format!("--loader {name}=PATH")));
                assert!(is_part(path), "{path}");
                let file = root.path().join(path);
                fs::create_dir_all(file.parent().unwrap()).unwrap();
                fs::write(file, name).unwrap();
                assert_eq!(take().unwrap(), name.as_bytes());
            }
        }
        assert!(!is_part("boot/efi/EFI/shimx64.efi"));
    }
}
