//! Turns a directory with a root into tar members, sorted by name.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::ensure;
use linux::file_head;

use super::pack::Stream;
use super::{cannot_read, rules};
use crate::progress::Progress;
use crate::tar::{Kind, Member, attribute};

/// Lists everything below `root` that goes into an image, parents first, sorted by name, without extended attributes.
/// The directory `skip` is left out. Also returns the files with content that the rules leave out.
pub(super) fn walk(root: &Path, skip: &Path) -> anyhow::Result<(Vec<Member>, Vec<Vec<u8>>)> {
    let skip = fs::metadata(skip).ok().map(|metadata| (metadata.dev(), metadata.ino()));
    let device = fs::metadata(root).map_err(|source| cannot_read(root, source))?.dev();
    let mut walk =
        Walk { root, device, skip, dropped: Vec::new(), found: Vec::new(), linked: BTreeMap::new() };
    walk.directory(b"")?;
    Ok((walk.found, walk.dropped))
}

struct Walk<'a> {
    root: &'a Path,
    device: u64,
    skip: Option<(u64, u64)>,
    dropped: Vec<Vec<u8>>,
    found: Vec<Member>,
    /// Files with several names: the name that was found first, by device and inode.
    linked: BTreeMap<(u64, u64), Vec<u8>>,
}

impl Walk<'_> {
    fn directory(&mut self, path: &[u8]) -> anyhow::Result<()> {
        let absolute = below(self.root, path);
        let names = fs::read_dir(&absolute).and_then(|entries| {
            entries.map(|entry| Ok(entry?.file_name().into_vec())).collect::<io::Result<Vec<_>>>()
        });
        let mut names = names.map_err(|source| cannot_read(&absolute, source))?;
        compact::sort(&mut names);
        for name in names {
            let path = if path.is_empty() { name } else { [path, b"/", &name].concat() };
            if !rules::is_left_out(&path) {
                self.entry(&path)?;
            } else if fs::metadata(&absolute).is_ok_and(|parent| parent.dev() == self.device) {
                self.leave_out(path);
            }
        }
        Ok(())
    }

    /// Records the readable files at and below `path`. Other filesystems, such as `/proc`, belong to a running system.
    fn leave_out(&mut self, path: Vec<u8>) {
        let absolute = below(self.root, &path);
        let Ok(found) = fs::symlink_metadata(&absolute) else { return };
        if found.is_file() && found.size() > 0 {
            self.dropped.push(path);
        } else if found.is_dir()
            && found.dev() == self.device
            && self.skip != Some((found.dev(), found.ino()))
        {
            for entry in fs::read_dir(absolute).into_iter().flatten().flatten() {
                self.leave_out([path.as_slice(), b"/", entry.file_name().as_bytes()].concat());
            }
        }
    }

    fn entry(&mut self, path: &[u8]) -> anyhow::Result<()> {
        let absolute = below(self.root, path);
        let read = |source| cannot_read(&absolute, source);
        let metadata = fs::symlink_metadata(&absolute).map_err(read)?;
        let id = (metadata.dev(), metadata.ino());
        let Some(kind) = kind(&metadata).filter(|_| self.skip != Some(id)) else { return Ok(()) };
        let device = metadata.rdev();
        let mut member = Member {
            size: if kind == Kind::File { metadata.size() } else { 0 },
            mtime: metadata.mtime(),
            uid: metadata.uid(),
            gid: metadata.gid(),
            device: (nix::sys::stat::major(device), nix::sys::stat::minor(device)),
            ..Member::new(path, kind, metadata.mode())
        };
        if kind == Kind::Symlink {
            member.link = fs::read_link(&absolute).map_err(read)?.into_os_string().into_vec();
        }
        if kind != Kind::Directory && metadata.nlink() > 1 {
            if let Some(first) = self.linked.get(&id) {
                member = Member { kind: Kind::HardLink, link: first.clone(), size: 0, ..member };
            } else {
                self.linked.insert(id, path.to_vec());
            }
        }
        self.found.push(member);
        if kind == Kind::Directory { self.directory(path) } else { Ok(()) }
    }
}

/// Returns the kind of member that a file becomes; sockets become none, as they are useless without their process.
fn kind(metadata: &Metadata) -> Option<Kind> {
    let kind = metadata.file_type();
    Some(match () {
        () if kind.is_file() => Kind::File,
        () if kind.is_dir() => Kind::Directory,
        () if kind.is_symlink() => Kind::Symlink,
        () if kind.is_char_device() => Kind::Character,
        () if kind.is_block_device() => Kind::Block,
        () if kind.is_fifo() => Kind::Fifo,
        () => return None,
    })
}

/// Reads the first bytes of the regular file `path` below `root`, at most `length`.
pub(super) fn head(root: &Path, path: &[u8], length: u64) -> anyhow::Result<Vec<u8>> {
    let path = below(root, path);
    file_head::read(&path, length).map_err(|source| cannot_read(&path, source))
}

/// Writes the members that [`walk`] found below `root`, with their contents and attributes.
pub(super) fn write(
    root: &Path,
    found: &[Member],
    stream: &mut Stream<'_>,
    progress: &dyn Progress,
) -> anyhow::Result<()> {
    for member in found {
        let path = below(root, &member.path);
        if member.kind == Kind::HardLink {
            stream.begin(member)?;
            continue;
        }
        let records = attributes(&path).map_err(|source| cannot_read(&path, source))?;
        stream.begin(&Member { records, ..member.clone() })?;
        if member.kind == Kind::File {
            copy_exactly(&path, member.size, stream)?;
        }
        progress.advance(member.size);
    }
    Ok(())
}

/// Whether one of the members that [`walk`] found below `root` has extended attributes.
pub(super) fn has_attributes(root: &Path, found: &[Member]) -> anyhow::Result<bool> {
    for path in found.iter().map(|member| below(root, &member.path)) {
        if !attributes(&path).map_err(|source| cannot_read(&path, source))?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether `path` below `root` has an access control list.
pub(super) fn has_acl(root: &Path, path: &[u8]) -> bool {
    xattr::list(below(root, path))
        .is_ok_and(|mut names| names.any(|name| name.as_bytes().starts_with(b"system.posix_acl_")))
}

/// Copies a file that must have `size` bytes.
pub(super) fn copy_exactly(path: &Path, size: u64, out: &mut impl io::Write) -> anyhow::Result<()> {
    let error = |source| cannot_read(path, source);
    let file = File::open(path).map_err(error)?;
    let copied = io::copy(&mut (&file).take(size), out).map_err(error)?;
    let length = file.metadata().map_err(error)?.len();
    ensure!(
        copied == size && length == size,
        "`{}` changed while it was read: build from a root that is not in use",
        path.display()
    );
    Ok(())
}

/// Reads the extended attributes of a file as records of a tar.
fn attributes(path: &Path) -> io::Result<Vec<u8>> {
    let mut names: Vec<_> = match xattr::list(path) {
        Ok(names) => names.filter(|name| rules::keeps_attribute(name.as_bytes())).collect(),
        // A filesystem without them.
        Err(error) if error.kind() == io::ErrorKind::Unsupported => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    compact::sort(&mut names);
    let mut records = Vec::new();
    for name in names {
        if let Some(value) = xattr::get(path, &name)? {
            records.extend(attribute(name.as_bytes(), &value));
        }
    }
    Ok(records)
}

fn below(root: &Path, path: &[u8]) -> PathBuf {
    root.join(OsStr::from_bytes(path))
}
