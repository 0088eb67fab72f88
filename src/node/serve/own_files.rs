//! The operator's own files (`up --files DIR`), read-only.
//!
//! The kernel resolves names below the directory only (`openat2(2)`, `RESOLVE_BENEATH`): `..`, absolute paths, links
//! that lead out and links of `/proc` are refused. Links within the directory work. Only regular files are served,
//! and none that belongs to version control.

pub(crate) mod survey;

use std::fs::{File, Metadata};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use model::secrets::is_history;
use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, open, openat2};
use nix::sys::stat::Mode;
use pxe::files::{DiskBody, FileError, ServedFile};

/// Most entries of a directory that a case-insensitive lookup compares.
const MAX_COMPARED: usize = 10_000;

/// A served directory.
#[derive(Debug, Clone)]
pub(crate) struct OwnFiles(Arc<OwnedFd>);

impl OwnFiles {
    /// Opens `directory`. Its files stay reachable even if it is later renamed or replaced.
    ///
    /// # Errors
    /// If it is not a directory, or may not be read.
    pub(crate) fn below(directory: &Path) -> anyhow::Result<Self> {
        let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        let opened = open(directory, flags, Mode::empty());
        let fd = opened.with_context(|| format!("cannot serve the files of {}", directory.display()))?;
        Ok(Self(Arc::new(fd)))
    }

    /// Opens the file `name`; `None` if there is none.
    pub(crate) async fn open(&self, name: &str) -> Result<Option<ServedFile>, FileError> {
        let directory = Arc::clone(&self.0);
        let name = name.to_owned();
        // The directory may be on a sleeping disk or on another machine.
        let served = tokio::task::spawn_blocking(move || served(&directory, &name));
        served.await.map_err(|error| FileError::Io(error.to_string()))?
    }
}

fn served(directory: &OwnedFd, name: &str) -> Result<Option<ServedFile>, FileError> {
    let mut found = open_regular(directory, name)?;
    if found.is_none()
        && let Some(name) = in_other_case(directory, name)
    {
        found = open_regular(directory, &name)?;
    }
    let Some((file, meta)) = found else { return Ok(None) };
    let etag = format!("{:x}-{:x}-{:x}.{:x}", meta.ino(), meta.len(), meta.mtime(), meta.mtime_nsec());
    let body = DiskBody::new(Arc::new(file))?;
    Ok(Some(ServedFile { content_type: None, etag: Some(etag), body: Arc::new(body) }))
}

/// Looks `name` up without regard to case; `None` if it is missing or ambiguous. A copy of an ISO image may have capitals.
fn in_other_case(directory: &OwnedFd, name: &str) -> Option<String> {
    let mut path = String::from(".");
    for part in name.split('/') {
        let entries = std::fs::read_dir(format!("/proc/self/fd/{}/{path}", directory.as_raw_fd())).ok()?;
        let names =
            entries.flatten().take(MAX_COMPARED).filter_map(|entry| entry.file_name().into_string().ok());
        let alike: Vec<String> = names.filter(|known| known.eq_ignore_ascii_case(part)).collect();
        let part = match alike.as_slice() {
            [only] => only,
            several => several.iter().find(|known| *known == part)?,
        };
        path = format!("{path}/{part}");
    }
    Some(path)
}

/// Opens the file `name`; `None` if there is none that may be served.
fn open_regular(directory: &OwnedFd, name: &str) -> Result<Option<(File, Metadata)>, FileError> {
    if name.split('/').any(is_history) {
        return Ok(None);
    }
    let how = OpenHow::new()
        // Opening a pipe without a writer must not block.
        .flags(OFlag::O_RDONLY | OFlag::O_NONBLOCK | OFlag::O_NOCTTY | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    let file = match openat2(directory, name, how) {
        Ok(fd) => File::from(fd),
        // No such file, or one that may not be served.
        Err(
            Errno::ENOENT
            | Errno::ENOTDIR
            | Errno::EXDEV
            | Errno::ELOOP
            | Errno::ENAMETOOLONG
            | Errno::ENXIO
            | Errno::EINVAL,
        ) => return Ok(None),
        Err(error) => return Err(FileError::Io(error.to_string())),
    };
    let meta = file.metadata().map_err(|error| FileError::Io(error.to_string()))?;
    Ok(meta.is_file().then_some((file, meta)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use proptest::prelude::*;

    use super::*;

    fn directory() -> (tempfile::TempDir, OwnFiles) {
        let outer = tempfile::tempdir().unwrap();
        std::fs::write(outer.path().join("secret"), "secret").unwrap();
        let dir = outer.path().join("files");
        std::fs::create_dir_all(dir.join("boot/deep")).unwrap();
        std::fs::write(dir.join("boot/grub.cfg"), "menu").unwrap();
        std::fs::create_dir(dir.join(".git")).unwrap();
        std::fs::write(dir.join(".git/config"), "token").unwrap();
        symlink("grub.cfg", dir.join("boot/link")).unwrap();
        symlink("../boot", dir.join("boot/up-and-down")).unwrap();
        symlink("../../secret", dir.join("boot/out")).unwrap();
        symlink("/etc/passwd", dir.join("absolute")).unwrap();
        symlink("/proc/self/root/etc/passwd", dir.join("magic")).unwrap();
        symlink("loop", dir.join("loop")).unwrap();
        nix::unistd::mkfifo(&dir.join("pipe"), Mode::S_IRWXU).unwrap();
        let files = OwnFiles::below(&dir).unwrap();
        (outer, files)
    }

    fn length(files: &OwnFiles, name: &str) -> Option<u64> {
        served(&files.0, name).unwrap().map(|file| file.body.len())
    }

    #[test]
    fn files_and_links_within_the_directory_are_served() {
        let (_outer, files) = directory();
        for name in [
            "boot/grub.cfg",
            "boot//grub.cfg",
            "./boot/grub.cfg",
            "BOOT/Grub.cfg",
            "boot/link",
            "boot/up-and-down/grub.cfg",
        ] {
            assert_eq!(length(&files, name), Some(4), "{name}");
        }
    }

    #[test]
    fn nothing_else_is_served() {
        let (outer, files) = directory();
        let absolute = outer.path().join("files/boot/grub.cfg").display().to_string();
        let long = "a/".repeat(3000);
        for name in [
            "",
            ".",
            "boot",
            "boot/deep",
            "none",
            "boot/grub.cfg/x",
            "boot/out",
            "absolute",
            ".git/config",
            ".GIT/config",
            "BOOT/OUT",
            "magic",
            "loop",
            "pipe",
            "..",
            "../secret",
            "boot/../../secret",
            "boot/../boot/../../secret",
            "/etc/passwd",
            &absolute,
            &long,
            "a\0b",
        ] {
            assert_eq!(length(&files, name), None, "{name}");
        }
        assert!(OwnFiles::below(&outer.path().join("secret")).is_err());
        assert!(OwnFiles::below(&outer.path().join("missing")).unwrap_err().to_string().contains("missing"));
    }

    #[test]
    fn a_changed_file_has_another_etag() {
        let (outer, files) = directory();
        let tag = || served(&files.0, "boot/grub.cfg").unwrap().unwrap().etag;
        let before = tag();
        assert_eq!(before, tag());
        std::fs::write(outer.path().join("files/boot/grub.cfg"), "another").unwrap();
        assert_ne!(before, tag());
    }

    proptest! {
        #[test]
        fn no_name_leads_out_of_the_directory(parts in proptest::collection::vec(
            prop_oneof![Just(".."), Just("boot"), Just("out"), Just("up-and-down"), Just("secret"), Just(""), Just("absolute")],
            0..8,
        )) {
            let (_outer, files) = directory();
            let name = parts.join("/");
            prop_assert_ne!(length(&files, &name), Some(6), "the secret was served as {}", name);
        }
    }
}
