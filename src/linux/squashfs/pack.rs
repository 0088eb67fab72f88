//! Writes a squashfs, and compresses only the blocks that an earlier one lacks.
//!
//! The bytes depend on the files, their order, the level and the version of zstd. They do not depend on the number of
//! threads or on the earlier squashfs. Each block is compressed by itself and small files are not packed together (no
//! fragments), so what two versions of a root share has the same bytes in both.
//!
//! | module | owns |
//! |---|---|
//! | `content` | the blocks of files, their holes, and storing equal files once |
//! | `workers` | the threads that compress |
//! | `earlier` | finding blocks in an earlier squashfs |
//! | `names` | the tree of files |
//! | `inodes` | the tables of inodes and directories |
//! | `ids`, `attributes` | the tables of owners and of extended attributes |
//! | `table` | blocks of metadata |
//!
//! Memory grows with the number of files and blocks, never with their content.

mod attributes;
mod content;
mod earlier;
mod ids;
mod inodes;
mod names;
mod table;
mod workers;

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;

use super::inode::NOTHING;
use super::metadata::PLAIN;
use super::{DEFAULT_LEVEL, HAS_OPTIONS, MAGIC, MAX_TABLES, NONE, SUPERBLOCK, ZSTD};
use attributes::Attributes;
use content::Content;
pub use earlier::Earlier;
use ids::Ids;
use names::{Body, Names, Node};
use table::Record;

/// Bytes of a block of content.
const BLOCK: usize = 128 << 10;
/// The file is a multiple of this size, because a loop device ignores a partial sector.
const SECTOR: u64 = 4096;
/// Flags of the superblock: there are no fragments, and equal files are stored once.
const NO_FRAGMENTS: u16 = 1 << 4;
const NO_DUPLICATES: u16 = 1 << 6;
/// Longest target of a symbolic link (symlink(2)).
const MAX_TARGET: usize = 4095;
/// Highest major and minor number of a device (linux/kdev_t.h).
const MAX_MAJOR: u64 = 0xfff;
const MAX_MINOR: u64 = 0xf_ffff;

/// Why a squashfs cannot be written.
#[derive(Debug, thiserror::Error)]
pub enum PackError {
    /// Writing failed.
    #[error("cannot write the squashfs")]
    Write(#[from] io::Error),
    /// A file that Linux or the format does not allow.
    #[error("`/{}` {why}: change or remove it", String::from_utf8_lossy(path).escape_debug())]
    Refused {
        /// The path of the file.
        path: Vec<u8>,
        /// What is wrong with the file.
        why: &'static str,
    },
    /// The tables are larger than a reader accepts.
    #[error("the names and attributes of all files need more than {} MiB: remove files", MAX_TABLES >> 20)]
    TooManyFiles,
}

/// Why a file is refused, as the end of a sentence that begins with its path.
type Refusal = &'static str;

/// The kind of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind<'a> {
    /// A directory.
    Directory,
    /// A regular file.
    File,
    /// A symbolic link with its target.
    Symlink(&'a [u8]),
    /// A block device with its major and minor number.
    Block(u64, u64),
    /// A character device with its major and minor number.
    Character(u64, u64),
    /// A named pipe.
    Fifo,
}

/// A file to add, without its content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry<'a> {
    /// The path of the file, without a leading `/`.
    pub path: &'a [u8],
    /// The file type.
    pub kind: Kind<'a>,
    /// Permissions, with the setuid, setgid and sticky bits.
    pub mode: u16,
    /// The id of its owner.
    pub owner: u32,
    /// The id of its group.
    pub group: u32,
    /// Seconds since 1970.
    pub modified: u32,
    /// Extended attributes of the classes `user`, `trusted` and `security`, by name.
    pub attributes: std::collections::BTreeMap<Vec<u8>, Vec<u8>>,
}

/// How many bytes of content were packed in which way. Holes count as neither.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Packed {
    /// Bytes whose blocks come from the earlier squashfs.
    pub reused: u64,
    /// Bytes that were compressed.
    pub compressed: u64,
}

/// A squashfs being written. Bytes written to it are the content of the last regular file that was added.
pub struct Packer {
    level: i32,
    date: u32,
    content: Content,
    names: Names,
    ids: Ids,
    attributes: Attributes,
}

impl Packer {
    /// Starts a squashfs in the empty file `out`, with the zstd `level`.
    ///
    /// `date`, in seconds since 1970, is that of the filesystem and of the directories that are not added.
    ///
    /// # Errors
    /// If writing fails, a thread cannot start, or `earlier` has another level.
    pub fn new(out: File, level: i32, date: u32, earlier: Option<Earlier>) -> io::Result<Self> {
        if earlier.as_ref().is_some_and(|earlier| earlier.level != level) {
            return Err(io::Error::other("the earlier squashfs has another level"));
        }
        let mut head = vec![0; SUPERBLOCK as usize];
        if level != DEFAULT_LEVEL {
            head.extend(Record::default().u16(PLAIN | 4).u32(level.cast_unsigned()).into_bytes());
        }
        let content = Content::new(out, &head, level, earlier)?;
        Ok(Self {
            level,
            date,
            content,
            names: Names::new(date),
            ids: Ids::new(),
            attributes: Attributes::default(),
        })
    }

    /// Adds a file. Missing parent directories are created with root as their owner, and can be added properly later.
    ///
    /// # Errors
    /// [`PackError`]; the squashfs is then useless.
    pub fn add(&mut self, entry: &Entry<'_>) -> Result<(), PackError> {
        self.content.end_file()?;
        self.add_node(entry).map_err(|why| PackError::Refused { path: entry.path.to_vec(), why })
    }

    /// Adds `path` as a hard link to the file `target`.
    ///
    /// # Errors
    /// As [`Packer::add`].
    pub fn link(&mut self, path: &[u8], target: &[u8]) -> Result<(), PackError> {
        self.names.link(path, target).map_err(|why| PackError::Refused { path: path.to_vec(), why })
    }

    fn add_node(&mut self, entry: &Entry<'_>) -> Result<(), Refusal> {
        let body = match entry.kind {
            Kind::Directory => Body::Directory(names::Children::new()),
            Kind::File => Body::File(self.content.begin_file()),
            Kind::Symlink([]) => return Err("is a symbolic link without a target"),
            Kind::Symlink(target) if target.len() > MAX_TARGET => {
                return Err("is a symbolic link whose target has more than 4095 bytes");
            }
            Kind::Symlink(target) => Body::Symlink(target.into()),
            Kind::Block(major, minor) => Body::Block(device(major, minor)?),
            Kind::Character(major, minor) => Body::Character(device(major, minor)?),
            Kind::Fifo => Body::Fifo,
        };
        let is_symlink = matches!(body, Body::Symlink(_));
        let node = Node {
            // Linux ignores the permissions of a link, and some archives have others.
            mode: if is_symlink { 0o777 } else { entry.mode & 0o7777 },
            owner: self.ids.index(entry.owner)?,
            group: self.ids.index(entry.group)?,
            modified: entry.modified,
            attributes: self.attributes.index(&entry.attributes)?.unwrap_or(NOTHING),
            links: 1,
            body,
        };
        self.names.add(entry.path, node)
    }

    /// Writes the tables and the superblock.
    ///
    /// # Errors
    /// [`PackError`].
    pub fn finish(self) -> Result<Packed, PackError> {
        let content = self.content.finish()?;
        let inodes = inodes::encode(&self.names, &content.files, self.level)?;
        let inode_table = content.end;
        let directory_table = inode_table + inodes.inodes.len() as u64;
        // Readers expect the empty table of fragments directly before the next one.
        let fragment_table = directory_table + inodes.directories.len() as u64;
        let mut tables = [inodes.inodes, inodes.directories].concat();
        let id_table = self.ids.append_to(&mut tables, inode_table, self.level)?;
        let xattr_table = self.attributes.append_to(&mut tables, inode_table, self.level)?;
        if tables.len() as u64 > MAX_TABLES {
            return Err(PackError::TooManyFiles);
        }
        let used = inode_table + tables.len() as u64;
        let options = if self.level == DEFAULT_LEVEL { 0 } else { HAS_OPTIONS };
        let superblock = Record::default()
            .u32(MAGIC)
            .u32(inodes.count)
            .u32(self.date)
            .u32(BLOCK as u32)
            .u32(0)
            .u16(ZSTD)
            .u16(BLOCK.ilog2() as u16)
            .u16(NO_FRAGMENTS | NO_DUPLICATES | options)
            .u16(self.ids.count())
            .u16(4)
            .u16(0)
            .u64(inodes.root.into())
            .u64(used)
            .u64(id_table)
            .u64(xattr_table.unwrap_or(NONE))
            .u64(inode_table)
            .u64(directory_table)
            .u64(fragment_table)
            .u64(NONE);
        let label = earlier::label(self.level);
        let length = (used + label.len() as u64).next_multiple_of(SECTOR);
        let file = content.file;
        // The last file may have been a duplicate, whose blocks are still there.
        file.set_len(inode_table)?;
        file.write_all_at(&tables, inode_table)?;
        file.write_all_at(label.as_bytes(), length - label.len() as u64)?;
        file.write_all_at(&superblock.into_bytes(), 0)?;
        Ok(content.packed)
    }
}

impl Write for Packer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.content.append(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Encodes the number of a device (linux/kdev_t.h, `new_encode_dev`).
fn device(major: u64, minor: u64) -> Result<u32, Refusal> {
    if major > MAX_MAJOR || minor > MAX_MINOR {
        return Err("is a device whose number is too high for Linux");
    }
    Ok(((minor & 0xff) | (major << 8) | ((minor & !0xff) << 12)) as u32)
}

#[cfg(test)]
mod tests;
