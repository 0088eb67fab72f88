//! Boot loaders, which firmware loads first: by default iPXE as Debian builds it.

use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{Context, bail, ensure};
use fabric::trust::Arch;
use linux::file_head;
use memchr::memmem;
use model::arch::{ARM64_LOADER, BIOS_LOADER, UEFI_LOADER};

use crate::cross;

/// The default loaders of x86-64, for BIOS and for UEFI, and where Debian and Enterprise Linux have them.
const DEFAULTS: [(&str, [&str; 2]); 2] = [
    (BIOS_LOADER, ["/usr/lib/ipxe/undionly.kpxe", "/usr/share/ipxe/undionly.kpxe"]),
    (UEFI_LOADER, ["/usr/lib/ipxe/snponly.efi", "/usr/share/ipxe/ipxe-snponly-x86_64.efi"]),
];

/// A string that every iPXE binary contains, and the name of an option that iPXE has had since 2023.
const IPXE: &[u8] = b"ipxe.org";
const RECENT_IPXE: &[u8] = b"require-loader";

/// Where distributions have iPXE for arm64: Debian from 13 on, and Enterprise Linux.
const FOR_ARM64: [&str; 2] = ["/usr/lib/ipxe/ipxe-arm64.efi", "/usr/share/ipxe/arm64-efi/snponly.efi"];

/// Largest loader, in bytes: firmware loads it by TFTP into little memory.
const MAX_LOADER: u64 = 16 << 20;

/// A loader named by the operator as `NAME=PATH`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoaderFile {
    /// The name that firmware requests.
    pub name: String,
    /// The file.
    pub path: PathBuf,
}

impl FromStr for LoaderFile {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        match text.split_once('=') {
            Some((name, path)) if !name.is_empty() && !path.is_empty() => {
                Ok(Self { name: name.to_owned(), path: path.into() })
            }
            _ => bail!("`{text}` is not NAME=PATH, such as snponly.efi=/usr/lib/ipxe/snponly.efi"),
        }
    }
}

/// Reads the loaders of an image, by name: the default ones and `named`, which can replace them.
/// Prefers default loaders that were installed with `program` or with the running bootfabric to those of the distribution.
pub(crate) fn read(
    named: &[LoaderFile],
    arch: Arch,
    program: &Path,
) -> anyhow::Result<Vec<(String, Vec<u8>)>> {
    let mut loaders = Vec::new();
    let is_default = |name: &str| named.iter().all(|loader| loader.name != name);
    if arch == Arch::Aarch64 && is_default(ARM64_LOADER) {
        loaders.push((ARM64_LOADER.to_owned(), content(&find_for_arm64(program)?)?));
    }
    let running = std::env::current_exe().unwrap_or_default();
    for (name, of_computer) in DEFAULTS.into_iter().filter(|(name, _)| is_default(name)) {
        let brought = [program, &running].map(|program| cross::places(Arch::X86_64, program, name)).concat();
        match brought.into_iter().chain(of_computer.map(PathBuf::from)).find(|path| path.is_file()) {
            Some(path) => loaders.push((name.to_owned(), content(&path)?)),
            // An arm64 image can do without x86-64 loaders: they only let an x86-64 machine show that it has no image.
            None if arch != Arch::X86_64 => {}
            None => bail!(
                "the boot loader `{name}` is missing: install iPXE (Debian: apt install ipxe; Enterprise Linux: dnf \
                 install ipxe-bootimgs-x86), or name another with --loader {name}=PATH"
            ),
        }
    }
    for loader in named {
        let file = content(&loader.path)?;
        crate::inputs::check_loader(&loader.name, &loader.path, &file)?;
        loaders.push((loader.name.clone(), file));
    }
    Ok(loaders)
}

/// Returns a warning if the UEFI loader is an old iPXE. The BIOS loader is compressed, so it cannot be checked.
pub(crate) fn age_note(loaders: &[(String, Vec<u8>)]) -> Option<String> {
    let (_, bytes) = loaders.iter().find(|(name, _)| name == UEFI_LOADER)?;
    (memmem::find(bytes, IPXE).is_some() && memmem::find(bytes, RECENT_IPXE).is_none()).then(|| {
        format!(
            "{UEFI_LOADER} is an iPXE from before 2023. Under UEFI it drops the firmware's VLAN tag, and it may fail \
             with scripts that load an initrd. Install a package of bootfabric, which brings a later one, or use \
             --loader {UEFI_LOADER}=PATH."
        )
    })
}

fn find_for_arm64(program: &Path) -> anyhow::Result<PathBuf> {
    let own = cross::places(Arch::Aarch64, program, ARM64_LOADER);
    own.into_iter().chain(FOR_ARM64.map(PathBuf::from)).find(|path| path.is_file()).with_context(|| {
        format!(
            "the boot loader for arm64 is missing: install iPXE (Debian 13: apt install ipxe; Enterprise Linux: dnf install \
             ipxe-bootimgs-aarch64), or copy it to /usr/local/lib/bootfabric/aarch64/{ARM64_LOADER}. On Debian 12, run this in a checkout:\n  {}",
            cross::install_commands(Arch::Aarch64)
        )
    })
}

pub(crate) fn content(path: &Path) -> anyhow::Result<Vec<u8>> {
    let bytes = file_head::read(path, MAX_LOADER + 1)
        .with_context(|| format!("cannot read the boot loader `{}`", path.display()))?;
    ensure!(
        (1..=MAX_LOADER).contains(&(bytes.len() as u64)),
        "`{}` cannot be a boot loader: it is empty, or has more than {MAX_LOADER} bytes",
        path.display()
    );
    Ok(bytes)
}

/// Refuses a secret in the operator's own `loaders`, unless `allows_secrets`.
pub(crate) fn refuse_secrets(loaders: &[LoaderFile], allows_secrets: bool) -> anyhow::Result<()> {
    for LoaderFile { path, .. } in loaders {
        let file = std::fs::read(path).with_context(|| format!("cannot read `{}`", path.display()))?;
        crate::inputs::check_secrets(path, &file, allows_secrets)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn named_loaders_replace_default_ones() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("loader");
        std::fs::write(&path, "x").unwrap();
        let named: Vec<_> = ["undionly.kpxe", "snponly.efi", "ipxe.efi"]
            .iter()
            .map(|name| format!("{name}={}", path.display()).parse::<LoaderFile>().unwrap())
            .collect();
        let read = |named| read(named, Arch::X86_64, &path);
        let names: Vec<_> = read(&named).unwrap().into_iter().map(|(name, _)| name).collect();
        assert_eq!(names, ["undionly.kpxe", "snponly.efi", "ipxe.efi"]);
        std::fs::write(&path, "").unwrap();
        assert!(read(&named).unwrap_err().to_string().contains("it is empty"));
        std::fs::remove_file(&path).unwrap();
        assert!(read(&named).unwrap_err().to_string().contains("cannot read the boot loader"));
    }

    #[test]
    fn loader_arguments_are_checked() {
        for bad in ["", "x", "=x", "x="] {
            assert!(bad.parse::<LoaderFile>().unwrap_err().to_string().contains("not NAME=PATH"), "{bad}");
        }
    }
}
