//! Finds the root's own init, and checks that this machine can run it.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use linux::elf;
use linux::root_dir::{RootDir, real_path};

/// Paths that are searched for an init, in order.
const CANDIDATES: [&str; 4] = ["/sbin/init", "/usr/lib/systemd/systemd", "/lib/systemd/systemd", "/init"];

/// The init of a root.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Init {
    /// The init's path in the root.
    pub(crate) path: PathBuf,
    /// Whether the init is systemd.
    pub(crate) is_systemd: bool,
}

/// Finds the init of the root at `root`: `named` if the kernel command line names one, else the first of [`CANDIDATES`].
pub(crate) fn find(root: &Path, named: Option<&Path>) -> anyhow::Result<Init> {
    let usual = CANDIDATES.map(Path::new);
    let candidates = named.as_ref().map_or(usual.as_slice(), std::slice::from_ref);
    let opened = RootDir::open(root).with_context(|| format!("cannot read {}", root.display()))?;
    for path in candidates {
        let Ok(file) = opened.file(path) else { continue };
        let context = || format!("cannot read {}", path.display());
        if file.metadata().with_context(context)?.mode() & 0o111 == 0 {
            continue;
        }
        let is_systemd =
            real_path(root, path).is_ok_and(|real| real.file_name().is_some_and(|name| name == "systemd"));
        check(path, file)?;
        return Ok(Init { path: path.to_path_buf(), is_systemd });
    }
    let tried: Vec<_> = candidates.iter().map(|path| path.display().to_string()).collect();
    bail!("the root has no init; tried {}", tried.join(", "))
}

/// Checks that the kernel can execute a file: a script, or an ELF program for this machine.
fn check(path: &Path, file: File) -> anyhow::Result<()> {
    let context = || format!("cannot read {}", path.display());
    let head = head_of(file).with_context(context)?;
    let Some(theirs) = elf::machine(&head) else {
        ensure!(
            head.starts_with(b"#!"),
            "{} of the root is not a program: neither ELF nor a script",
            path.display()
        );
        return Ok(());
    };
    let own = File::open("/proc/self/exe").and_then(head_of).with_context(context)?;
    match elf::machine(&own) {
        Some(ours) if !elf::runs(ours, theirs) => {
            let theirs = elf::machine_name(theirs);
            let ours = elf::machine_name(ours);
            bail!("{} of the root is a program for {theirs}, and this machine is {ours}", path.display())
        }
        _ => Ok(()),
    }
}

/// Reads the first bytes of a file.
fn head_of(file: File) -> std::io::Result<Vec<u8>> {
    let mut head = Vec::new();
    file.take(elf::MACHINE_HEAD as u64).read_to_end(&mut head)?;
    Ok(head)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    fn root_with(files: &[(&str, &[u8], u32)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (path, content, mode) in files {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(&path, content).unwrap();
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(*mode)).unwrap();
        }
        root
    }

    fn elf(machine: u16) -> Vec<u8> {
        let mut bytes = b"\x7fELF\x02\x01\x01".to_vec();
        bytes.resize(18, 0);
        bytes.extend(machine.to_le_bytes());
        bytes.extend([0; 44]);
        bytes
    }

    #[test]
    fn an_absolute_link_leads_into_the_root() {
        let own = std::fs::read("/proc/self/exe").unwrap();
        let root = root_with(&[("usr/lib/systemd/systemd", &own, 0o755), ("sbin/other", b"", 0o644)]);
        symlink("/usr/lib/systemd/systemd", root.path().join("sbin/init")).unwrap();
        let init = find(root.path(), None).unwrap();
        assert_eq!(init, Init { path: "/sbin/init".into(), is_systemd: true });
    }

    #[test]
    fn a_missing_named_init_is_an_error() {
        let root = root_with(&[("sbin/init", b"#!/bin/sh\n", 0o755), ("opt/first", b"#!/bin/sh\n", 0o755)]);
        assert_eq!(find(root.path(), Some(Path::new("/opt/first"))).unwrap().path, Path::new("/opt/first"));
        let error = find(root.path(), Some(Path::new("/opt/absent"))).unwrap_err();
        assert_eq!(error.to_string(), "the root has no init; tried /opt/absent");
    }

    #[test]
    fn an_init_that_cannot_run_is_refused() {
        let root = root_with(&[("sbin/init", b"#!/bin/sh\n", 0o644)]);
        let error = find(root.path(), None).unwrap_err().to_string();
        assert!(error.contains("/sbin/init, /usr/lib/systemd/systemd"), "{error}");
        let root = root_with(&[("init", b"MZ", 0o755)]);
        assert!(find(root.path(), None).unwrap_err().to_string().contains("is not a program"));
        let root = root_with(&[("init", &elf(8), 0o755)]);
        assert!(find(root.path(), None).unwrap_err().to_string().contains("is a program for MIPS,"));
    }
}
