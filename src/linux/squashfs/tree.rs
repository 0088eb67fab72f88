//! Reads the tables of a squashfs into a list of its files, and a list of its blocks of content, sorted by offset.
//!
//! A *piece* is one stored block. A *part* is the range of a piece that belongs to one file.

use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use super::inode::{Content, Inode, Kind, block_length};
use super::metadata::{Cursor, Metadata, Reference, Tables};
use super::xattr::{self, Attributes, Xattrs};
use super::{SquashfsError, Superblock};

/// Maximum number of names; a root has tens or hundreds of thousands.
const MAX_NAMES: usize = 16 << 20;
/// Longest path (linux/limits.h, `PATH_MAX`).
pub(super) const MAX_PATH: usize = 4096;
/// Excess in the stored length of a directory's entries: the length counts `.` and `..`, which are not stored.
pub(super) const DOTS: u32 = 3;
/// Bytes of an entry of the table of fragments.
const FRAGMENT: u64 = 16;
/// Memory limit for the result: a fixed part, and a part for each byte of the tables. A Debian root needs about four
/// bytes per table byte.
const ROOM: usize = 64 << 20;
const ROOM_PER_BYTE: usize = 32;

/// A squashfs, except for its content.
#[derive(Debug, Default)]
pub struct Tree {
    /// Parents first, beginning with the top, whose path is empty.
    pub(super) directories: Vec<Entry>,
    /// All other files.
    pub(super) entries: Vec<Entry>,
    /// Hard links: further names, each with the index of its entry.
    pub(super) links: Vec<(PathBuf, usize)>,
    /// Blocks of content in the order of the squashfs.
    pub(super) pieces: Vec<Piece>,
    /// Largest size of an uncompressed piece.
    pub(super) block_size: u32,
    bytes: u64,
}

/// A file of any kind, with its first name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) path: PathBuf,
    pub(super) mode: u16,
    pub(super) owner: u32,
    pub(super) group: u32,
    /// Seconds since 1970.
    pub(super) modified: u32,
    pub(super) attributes: Attributes,
    pub(super) node: Node,
}

/// The kind of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Node {
    Directory,
    File {
        size: u64,
        /// Number of its pieces of content.
        pieces: u32,
    },
    Symlink(PathBuf),
    Block(u64),
    Character(u64),
    Fifo,
    Socket,
}

/// A block of content, which is decompressed as a unit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Piece {
    /// The offset of the block in the squashfs.
    pub(super) start: u64,
    pub(super) length: u32,
    /// Whether the block is stored compressed.
    pub(super) packed: bool,
    /// The files that it belongs to: equal files share it.
    pub(super) parts: Vec<Part>,
}

/// The content of one file in a piece.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Part {
    /// Index of the file.
    pub(super) entry: usize,
    /// The offset of this part in the file.
    pub(super) at: u64,
    /// The offset of this part in the piece.
    pub(super) from: u32,
    pub(super) length: u32,
}

impl Part {
    /// Returns its bytes in the decompressed `piece`.
    pub(super) fn bytes_in<'a>(&self, piece: &'a [u8]) -> std::io::Result<&'a [u8]> {
        let bytes = piece.get(self.from as usize..).and_then(|rest| rest.get(..self.length as usize));
        bytes.ok_or_else(|| std::io::Error::other(SquashfsError::Damaged("a short block")))
    }
}

impl Tree {
    /// Gives all files to root, drops their attributes and makes devices empty files, so that root of a user namespace can
    /// unpack the tree.
    pub fn drop_privileges(&mut self) {
        for entry in self.directories.iter_mut().chain(&mut self.entries) {
            entry.owner = 0;
            entry.group = 0;
            entry.attributes = Attributes::default();
            if matches!(entry.node, Node::Block(_) | Node::Character(_)) {
                entry.node = Node::File { size: 0, pieces: 0 };
            }
        }
    }

    /// Reads a squashfs from `tables`, the bytes of [`Superblock::tables`].
    ///
    /// # Errors
    /// [`SquashfsError`].
    pub fn read(superblock: &Superblock, tables: &[u8]) -> Result<Self, SquashfsError> {
        let room = ROOM.saturating_add(tables.len().saturating_mul(ROOM_PER_BYTE));
        Self::read_within(superblock, tables, room)
    }

    /// Reads a squashfs into at most `room` bytes of memory.
    pub(super) fn read_within(
        superblock: &Superblock,
        tables: &[u8],
        room: usize,
    ) -> Result<Self, SquashfsError> {
        let mut reader = Reader::new(superblock, &Tables::new(superblock, tables), room)?;
        let top = reader.inode(superblock.root.into())?;
        if !matches!(top.kind, Kind::Directory { .. }) {
            return Err(SquashfsError::Damaged("its root is not a directory"));
        }
        reader.add(PathBuf::new(), superblock.root.into(), top)?;
        let mut next = 0;
        while let Some(&(block, offset, length)) = reader.listings.get(next) {
            let path = reader.tree.directories.get(next).map_or_default(|entry| entry.path.clone());
            reader.list(&path, Reference { block: block.into(), offset }, length)?;
            next += 1;
        }
        let mut tree = reader.tree;
        tree.pieces.sort_by_key(|piece| piece.start);
        Ok(tree)
    }

    /// Reads the complete squashfs `file`.
    ///
    /// # Errors
    /// [`SquashfsError`].
    pub fn of_file(file: &std::fs::File) -> Result<Self, SquashfsError> {
        let superblock = Superblock::read(file)?;
        let mut tables = vec![0; superblock.tables().count()];
        super::Source::read(file, &mut tables, superblock.tables().start)?;
        Self::read(&superblock, &tables)
    }

    /// Returns the size of all files in whole pages, uncompressed and without holes.
    pub fn bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.holes())
    }

    /// Returns the number of its files of all kinds. Hard links do not count.
    pub fn inodes(&self) -> u64 {
        (self.directories.len() + self.entries.len()) as u64
    }

    /// Returns the number of its directories.
    pub fn directory_count(&self) -> u64 {
        self.directories.len() as u64
    }

    /// Returns each file with the lengths of the names and values of its extended attributes.
    pub fn attribute_lengths(&self) -> impl Iterator<Item = (&Path, Vec<(usize, usize)>)> {
        self.directories.iter().chain(&self.entries).map(|entry| {
            let lengths = entry.attributes.iter().map(|(name, value)| (name.len(), value.len()));
            (entry.path.as_path(), lengths.collect())
        })
    }

    /// Returns the first name of each regular file that has several, with each of the others.
    pub fn hard_links(&self) -> impl Iterator<Item = (&Path, &Path)> {
        self.links.iter().filter_map(|(other, index)| {
            let first = self.entries.get(*index).filter(|entry| matches!(entry.node, Node::File { .. }))?;
            Some((first.path.as_path(), other.as_path()))
        })
    }

    /// Returns the bytes of all holes, which take no space in the unpacked tree.
    pub fn holes(&self) -> u64 {
        let mut sizes: u64 = 0;
        for entry in &self.entries {
            if let Node::File { size, .. } = entry.node {
                sizes = sizes.saturating_add(size);
            }
        }
        sizes.saturating_sub(self.content())
    }

    /// Returns the number of files of all kinds.
    pub fn count(&self) -> usize {
        self.directories.len() + self.entries.len()
    }

    /// Returns the bytes to write when it is unpacked.
    pub fn content(&self) -> u64 {
        self.pieces.iter().flat_map(|piece| &piece.parts).map(|part| u64::from(part.length)).sum()
    }
}

/// Reads a tree.
struct Reader {
    block_size: u32,
    content: std::ops::Range<u64>,
    inodes: Metadata,
    names: Metadata,
    ids: Vec<u8>,
    fragments: Vec<u8>,
    xattrs: Xattrs,
    tree: Tree,
    /// Location and length of the entries of each directory.
    listings: Vec<(u32, u16, u32)>,
    /// The inodes of the directories read so far. A second reference to one is an error.
    directories: HashSet<Reference>,
    /// The index in `Tree::entries` of each other inode read so far. A second reference to one is a hard link.
    files: HashMap<Reference, usize>,
    /// Pieces by offset and stored length.
    pieces: HashMap<(u64, u32), usize>,
    /// Memory that is left, in bytes.
    room: usize,
}

impl Reader {
    fn new(superblock: &Superblock, tables: &Tables<'_>, room: usize) -> Result<Self, SquashfsError> {
        // The directory table ends where the next table begins.
        let mut end = tables.at(superblock.id_table)?.u64()?;
        if superblock.fragments > 0 {
            end = end.min(tables.at(superblock.fragment_table)?.u64()?);
        }
        if superblock.export_table != super::NONE {
            end = end.min(tables.at(superblock.export_table)?.u64()?);
        }
        let fragments = match superblock.fragments {
            0 => vec![],
            count => tables.listed(superblock.fragment_table, count.into(), FRAGMENT)?,
        };
        Ok(Self {
            block_size: superblock.block_size,
            content: Superblock::RANGE.end..superblock.inode_table,
            inodes: tables.metadata(superblock.inode_table, superblock.directory_table)?,
            names: tables.metadata(superblock.directory_table, end)?,
            ids: tables.listed(superblock.id_table, superblock.ids.into(), 4)?,
            fragments,
            xattrs: Xattrs::read(superblock, tables)?,
            tree: Tree { block_size: superblock.block_size, ..Tree::default() },
            listings: Vec::new(),
            directories: HashSet::new(),
            files: HashMap::new(),
            pieces: HashMap::new(),
            room,
        })
    }

    /// Counts `bytes` against the memory limit. Many files can refer to the same table bytes, so a small table can need much.
    fn reserve(&mut self, bytes: usize) -> Result<(), SquashfsError> {
        self.room =
            self.room.checked_sub(bytes).ok_or(SquashfsError::Damaged("too much content for its tables"))?;
        Ok(())
    }

    fn inode(&self, place: Reference) -> Result<Inode, SquashfsError> {
        Inode::read(&mut self.inodes.at(place)?, self.block_size)
    }

    /// Reads the entries of the directory at `path`.
    fn list(&mut self, path: &Path, place: Reference, length: u32) -> Result<(), SquashfsError> {
        let length = length.saturating_sub(DOTS) as usize;
        if length == 0 {
            return Ok(());
        }
        let listing = self.names.at(place)?.bytes(length)?.to_vec();
        let mut at = Cursor::new(&listing);
        let mut last: &[u8] = &[];
        while !at.is_empty() {
            let count = at.u32()?;
            let block = at.u32()?;
            at.skip(4)?;
            for _ in 0..=count {
                let offset = at.u16()?;
                at.skip(4)?;
                let length = usize::from(at.u16()?) + 1;
                let name = OsStr::from_bytes(at.bytes(length)?);
                // Entries are sorted, so a wrong order also shows names that occur twice.
                if name.as_bytes() <= std::mem::replace(&mut last, name.as_bytes()) {
                    return Err(SquashfsError::Damaged("the order of names"));
                }
                let path = path.join(checked(name)?);
                let place = Reference { block: block.into(), offset };
                match self.files.get(&place) {
                    Some(&first) => {
                        self.reserve(size_of::<(PathBuf, usize)>() + path.as_os_str().len())?;
                        self.tree.links.push((path, first));
                    }
                    None => self.add(path, place, self.inode(place)?)?,
                }
                if self.tree.count() + self.tree.links.len() > MAX_NAMES {
                    return Err(SquashfsError::Damaged("number of names"));
                }
            }
        }
        Ok(())
    }

    fn add(&mut self, path: PathBuf, place: Reference, inode: Inode) -> Result<(), SquashfsError> {
        if path.as_os_str().len() > MAX_PATH {
            return Err(SquashfsError::Damaged("the length of a path"));
        }
        self.reserve(size_of::<Entry>() + path.as_os_str().len())?;
        let attributes = inode.attributes.map_or(Ok(vec![]), |number| self.xattrs.of(number, self.room))?;
        self.reserve(attributes.iter().map(xattr::bytes).sum())?;
        let owner = self.id(inode.owner.0)?;
        let group = self.id(inode.owner.1)?;
        let number = self.tree.entries.len();
        let node = match inode.kind {
            Kind::Directory { block, offset, length } => {
                self.listings.push((block, offset, length));
                if !self.directories.insert(place) {
                    return Err(SquashfsError::Damaged("a directory with two names"));
                }
                Node::Directory
            }
            Kind::File(content) => self.content(number, &content)?,
            Kind::Symlink(target) => {
                self.reserve(target.len())?;
                Node::Symlink(std::ffi::OsString::from_vec(target).into())
            }
            Kind::Block(number) => Node::Block(device(number)),
            Kind::Character(number) => Node::Character(device(number)),
            Kind::Fifo => Node::Fifo,
            Kind::Socket => Node::Socket,
        };
        let Inode { mode, modified, .. } = inode;
        let entry = Entry { path, mode, owner, group, modified, attributes, node };
        if entry.node == Node::Directory {
            self.tree.directories.push(entry);
        } else {
            self.files.insert(place, number);
            self.tree.entries.push(entry);
        }
        Ok(())
    }

    fn id(&self, number: u16) -> Result<u32, SquashfsError> {
        let at = usize::from(number) * 4;
        Cursor::new(self.ids.get(at..).unwrap_or_default()).u32()
    }

    /// Records the pieces that make up the content of the file `entry`.
    fn content(&mut self, entry: usize, content: &Content) -> Result<Node, SquashfsError> {
        let size = content.size;
        self.tree.bytes = self.tree.bytes.saturating_add(size.next_multiple_of(crate::memory::page_size()));
        let mut start = content.start;
        let mut at = 0;
        let mut pieces = 0;
        for &word in &content.blocks {
            let length = u64::from(self.block_size).min(size.saturating_sub(at));
            let (stored, _) = block_length(word);
            if stored > 0 {
                self.part(start, word, Part { entry, at, from: 0, length: length as u32 })?;
                pieces += 1;
            }
            start += u64::from(stored);
            at += length;
        }
        if let Some((number, from)) = content.fragment {
            let place = u64::from(number).saturating_mul(FRAGMENT);
            let place = usize::try_from(place).unwrap_or(usize::MAX);
            let mut fragment = Cursor::new(self.fragments.get(place..).unwrap_or_default());
            let start = fragment.u64()?;
            let word = fragment.u32()?;
            let length = u32::try_from(size.saturating_sub(at)).unwrap_or(u32::MAX);
            if length > 0 {
                self.part(start, word, Part { entry, at, from, length })?;
                pieces += 1;
            }
        }
        Ok(Node::File { size, pieces })
    }

    /// Adds `part` to the piece at offset `start`. `word` holds the stored length of the piece, and whether it is compressed.
    fn part(&mut self, start: u64, word: u32, part: Part) -> Result<(), SquashfsError> {
        let (length, packed) = block_length(word);
        let end = start.saturating_add(length.into());
        if start < self.content.start || end > self.content.end || length > self.block_size {
            return Err(SquashfsError::Damaged("place of a file's content"));
        }
        self.reserve(size_of::<Part>())?;
        let pieces = &mut self.tree.pieces;
        let known = *self.pieces.entry((start, word)).or_insert(pieces.len());
        match pieces.get_mut(known) {
            Some(piece) => piece.parts.push(part),
            None => pieces.push(Piece { start, length, packed, parts: vec![part] }),
        }
        Ok(())
    }
}

/// Checks that a name stays in its directory.
fn checked(name: &OsStr) -> Result<&OsStr, SquashfsError> {
    let bytes = name.as_bytes();
    if matches!(bytes, b"." | b"..") || bytes.iter().any(|byte| matches!(byte, b'/' | 0)) {
        return Err(SquashfsError::Damaged("a name"));
    }
    Ok(name)
}

/// Converts the number of a device (linux/kdev_t.h, `new_decode_dev`).
fn device(number: u32) -> u64 {
    let major = (number & 0xf_ff00) >> 8;
    let minor = (number & 0xff) | ((number >> 12) & 0xf_ff00);
    nix::sys::stat::makedev(major.into(), minor.into())
}
