//! Opens a path inside a root one part at a time, and decides about each link on the way.
//!
//! The kernel follows no link here and never sees `..`, so a link that appears meanwhile cannot lead anywhere.

use std::ffi::OsString;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Component, Path};

use nix::errno::Errno;
use nix::fcntl::{OFlag, openat, readlinkat};
use nix::sys::stat::{Mode, fstat};

/// Maximum number of links in a path (`path_resolution(7)`).
const MAX_LINKS: usize = 40;
/// The attribute of a file with an access control list (acl(5)).
const ACL: &str = "system.posix_acl_access";

/// The links that a walk follows. Any other one is an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Links {
    None,
    /// Links that only root can have made or moved.
    OfRoot,
    All,
}

/// What users other than root can do to the names in a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Access {
    Nothing,
    /// Other users can add names, but cannot replace those of root, as in `/tmp`.
    Add,
    /// Other users can replace any name, or the directory itself.
    Replace,
}

impl Access {
    /// Returns the access to `directory`, which is in a directory with this access.
    fn below(self, directory: &OwnedFd) -> io::Result<Self> {
        let stat = fstat(directory)?;
        Ok(if self == Self::Replace || stat.st_uid != 0 {
            Self::Replace
        } else if !is_shared(directory)? {
            Self::Nothing
        } else if Mode::from_bits_truncate(stat.st_mode).contains(Mode::S_ISVTX) {
            Self::Add
        } else {
            Self::Replace
        })
    }
}

/// Whether users other than its owner and root can write to `directory`.
pub(super) fn is_shared(directory: &OwnedFd) -> io::Result<bool> {
    let stat = fstat(directory)?;
    let mode = Mode::from_bits_truncate(stat.st_mode);
    // With an ACL, the group bits are its mask: the upper limit for the users and groups that it names.
    let has_list = || matches!(xattr::get_deref(super::link(directory.as_raw_fd()), ACL), Ok(Some(_)));
    Ok(mode.contains(Mode::S_IWOTH) || mode.contains(Mode::S_IWGRP) && (stat.st_gid != 0 || has_list()))
}

/// Opens `path` as if `top` was `/`.
pub(super) fn open(
    top: &OwnedFd,
    path: &Path,
    flags: OFlag,
    mode: Mode,
    links: Links,
) -> io::Result<OwnedFd> {
    let own = OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    // In a root that belongs to a user, such as a preview, no link can lead that user to more rights.
    let is_guarded = links == Links::OfRoot && fstat(top)?.st_uid == 0;
    let mut waiting = parts(path);
    let mut entered: Vec<(OwnedFd, Access)> = Vec::new();
    let mut followed = 0;
    while let Some(part) = waiting.pop() {
        if part == ".." {
            entered.pop();
            continue;
        }
        let (directory, access) =
            entered.last().map_or((top, Access::Nothing), |(directory, access)| (directory, *access));
        if let Ok(target) = readlinkat(directory, part.as_os_str()) {
            followed += 1;
            if links == Links::None || followed > MAX_LINKS {
                return Err(Errno::ELOOP.into());
            }
            if is_guarded && access != Access::Nothing {
                let name = part.to_string_lossy();
                let why = format!(
                    "`{}` is a link in a directory that a user can change: remove the link, or name its target instead",
                    name.escape_debug()
                );
                return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
            }
            if Path::new(&target).has_root() {
                entered.clear();
            }
            waiting.extend(parts(Path::new(&target)));
        } else if waiting.is_empty() {
            return Ok(openat(directory, part.as_os_str(), flags | own, mode)?);
        } else {
            let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | own;
            let below = openat(directory, part.as_os_str(), flags, Mode::empty())?;
            let access = access.below(&below)?;
            entered.push((below, access));
        }
    }
    let directory = entered.last().map_or(top, |(directory, _)| directory);
    Ok(openat(directory, ".", flags | own, mode)?)
}

/// Returns the names and the `..` in `path`, the last first.
fn parts(path: &Path) -> Vec<OsString> {
    let parts =
        path.components().rev().filter(|part| matches!(part, Component::Normal(_) | Component::ParentDir));
    parts.map(|part| part.as_os_str().to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use nix::fcntl::{OpenHow, ResolveFlag, openat2};

    use super::*;

    #[test]
    fn it_opens_what_the_kernel_opens() {
        let outer = tempfile::tempdir().unwrap();
        let root = outer.path().join("root");
        fs::create_dir_all(root.join("dir/dir")).unwrap();
        for file in ["file", "root/file", "root/dir/file"] {
            fs::write(outer.path().join(file), "").unwrap();
        }
        for (name, target) in
            [("up", "../.."), ("absolute", "/dir/dir"), ("circle", "circle"), ("lost", "none")]
        {
            for directory in [&root, &root.join("dir")] {
                symlink(target, directory.join(name)).unwrap();
            }
        }
        let top = OwnedFd::from(fs::File::open(&root).unwrap());
        let names = ["dir", "file", "up", "absolute", "circle", "lost", ".."];
        let longer = |paths: &[String]| -> Vec<String> {
            paths.iter().flat_map(|path| names.map(|name| format!("{path}/{name}"))).collect()
        };
        let one = longer(&[String::new()]);
        let two = longer(&one);
        let inode = |opened: nix::Result<OwnedFd>| opened.map(|file| fstat(file).unwrap().st_ino);
        for path in [vec!["/".to_owned()], one, longer(&two), two].concat() {
            for flags in [OFlag::O_PATH, OFlag::O_PATH | OFlag::O_DIRECTORY, OFlag::O_RDONLY] {
                for (links, more) in
                    [(Links::All, ResolveFlag::empty()), (Links::None, ResolveFlag::RESOLVE_NO_SYMLINKS)]
                {
                    let how = OpenHow::new().flags(flags).resolve(ResolveFlag::RESOLVE_IN_ROOT | more);
                    // The kernel gives up on `..` if anything on the machine is renamed or mounted meanwhile.
                    let mut attempts = std::iter::repeat_with(|| inode(openat2(&top, path.as_str(), how)));
                    let expected = attempts.find(|found| *found != Err(Errno::EAGAIN)).unwrap();
                    let ours = open(&top, Path::new(&path), flags, Mode::empty(), links);
                    let ours = inode(ours.map_err(|error| Errno::from_raw(error.raw_os_error().unwrap())));
                    assert_eq!(ours, expected, "{path} {flags:?} {links:?}");
                }
            }
        }
    }
}
