//! Turns a directory with a root into tar members, sorted by name, and notices if it changes afterwards.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::ensure;
use linux::file_head;

use super::pack::Stream;
use super::{acl, cannot_read, changed, rules};
use crate::progress::Progress;
use crate::tar::{Kind, Member, attribute};

/// The longest tick of the clock that dates files. Two changes within one tick get the same time.
const TICK: Duration = Duration::from_millis(20);

/// What a walk has found below a directory.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Listing {
    /// All that goes into an image, parents first, sorted by name.
    pub(super) found: Vec<Member>,
    /// The files with content that the rules leave out.
    pub(super) dropped: Vec<Vec<u8>>,
    /// The names that a directory lists, and that lead to nothing, such as the whiteouts of an image in an overlay.
    pub(super) hidden: Vec<Vec<u8>>,
}

/// The state of a file, as far as it shows without its content.
#[derive(Debug, PartialEq, Eq)]
struct Stamp {
    member: Member,
    inode: u64,
    /// The time of the inode's last change, which no program can set.
    changed: Duration,
}

/// The metadata of all files below a directory, to detect changes.
/// If a later snapshot is equal, all files were in this state at the same moment.
#[derive(Debug)]
pub(crate) struct Snapshot {
    root: PathBuf,
    skip: PathBuf,
    stamps: Vec<Stamp>,
}

impl Snapshot {
    /// Takes a snapshot of `directory`.
    pub(crate) fn of(directory: &Path) -> anyhow::Result<Self> {
        Ok(walk(directory, Path::new(""))?.1)
    }

    /// Fails if the directory has changed.
    pub(crate) fn check_unchanged(&self) -> anyhow::Result<()> {
        let (_, now) = walk(&self.root, &self.skip)?;
        let same = self.stamps.iter().zip(&now.stamps).take_while(|(old, new)| old == new).count();
        let paths = [&self.stamps, &now.stamps].map(|all| Some(&all.get(same)?.member.path));
        match paths.into_iter().flatten().min() {
            Some(path) => Err(changed(&below(&self.root, path))),
            None => Ok(()),
        }
    }
}

/// Lists everything below `root`, without the directory `skip`.
pub(super) fn walk(root: &Path, skip: &Path) -> anyhow::Result<(Listing, Snapshot)> {
    let mut walk = Walk {
        root,
        device: fs::metadata(root).map_err(|source| cannot_read(root, source))?.dev(),
        skip: fs::metadata(skip).ok().map(|metadata| (metadata.dev(), metadata.ino())),
        listing: Listing::default(),
        stamps: Vec::new(),
        linked: HashMap::new(),
    };
    walk.directory(b"")?;
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    // Waits out the current clock tick, so that any later change gets a different ctime.
    if walk.stamps.iter().any(|stamp| stamp.changed + TICK > now) {
        std::thread::sleep(TICK);
    }
    Ok((walk.listing, Snapshot { root: root.to_owned(), skip: skip.to_owned(), stamps: walk.stamps }))
}

struct Walk<'a> {
    root: &'a Path,
    device: u64,
    skip: Option<(u64, u64)>,
    listing: Listing,
    stamps: Vec<Stamp>,
    /// Files with several names: the name that was found first, by device and inode.
    linked: HashMap<(u64, u64), Vec<u8>>,
}

impl Walk<'_> {
    fn directory(&mut self, path: &[u8]) -> anyhow::Result<()> {
        let absolute = below(self.root, path);
        let names = fs::read_dir(&absolute).and_then(|entries| {
            entries.map(|entry| Ok(entry?.file_name().into_vec())).collect::<io::Result<Vec<_>>>()
        });
        let mut names = names.map_err(|source| cannot_read(&absolute, source))?;
        names.sort();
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
            self.listing.dropped.push(path);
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
        let metadata = match fs::symlink_metadata(&absolute) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.listing.hidden.push(path.to_vec());
                return Ok(());
            }
            metadata => metadata.map_err(read)?,
        };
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
        if member.kind != Kind::HardLink {
            member.records = attributes(&absolute).map_err(read)?;
        }
        self.stamps.push(Stamp::of(member.clone(), &metadata));
        self.listing.found.push(member);
        if kind == Kind::Directory { self.directory(path) } else { Ok(()) }
    }
}

impl Stamp {
    /// The times of a directory do not count: they also change with the files that are left out.
    fn of(member: Member, metadata: &Metadata) -> Self {
        let inode = metadata.ino();
        if member.kind == Kind::Directory {
            // An overlay gives a directory a new inode number when the kernel has dropped it from its cache.
            return Self { member: Member { mtime: 0, ..member }, inode: 0, changed: Duration::ZERO };
        }
        let seconds = metadata.ctime().try_into().unwrap_or(0);
        Self { member, inode, changed: Duration::new(seconds, metadata.ctime_nsec().try_into().unwrap_or(0)) }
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
        stream.begin(member)?;
        if member.kind == Kind::File {
            copy_exactly(&below(root, &member.path), member.size, stream)?;
        }
        progress.advance(member.size);
    }
    Ok(())
}

/// Copies a file that must have `size` bytes.
pub(super) fn copy_exactly(path: &Path, size: u64, out: &mut impl io::Write) -> anyhow::Result<()> {
    let error = |source| cannot_read(path, source);
    let file = File::open(path).map_err(error)?;
    let copied = io::copy(&mut (&file).take(size), out).map_err(error)?;
    let length = file.metadata().map_err(error)?.len();
    ensure!(copied == size && length == size, changed(path));
    Ok(())
}

/// Reads a file's extended attributes as pax records. Returns only those that an image keeps or whose loss is reported.
fn attributes(path: &Path) -> io::Result<Vec<u8>> {
    let matters = |name: &[u8]| {
        rules::keeps_attribute(name) || acl::ATTRIBUTES.contains(&name) || name == rules::OPAQUE
    };
    let mut names: Vec<_> = match xattr::list(path) {
        Ok(names) => names.filter(|name| matters(name.as_bytes())).collect(),
        // A filesystem without them.
        Err(error) if error.kind() == io::ErrorKind::Unsupported => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    names.sort();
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
