//! Writes a squashfs, and reads one while it is still being downloaded.
//!
//! Owns the format, as far as images use it: version 4.0 with zstd (linux/Documentation/filesystems/squashfs.rst,
//! linux/fs/squashfs/squashfs_fs.h). All numbers are checked: one that points outside the file, or needs too much
//! memory, is an error and never a panic. Only [`pack`], [`unpack`] and [`excerpt`] write.
//!
//! | module | owns |
//! |---|---|
//! | [`compare`] | comparing the files of two complete squashfs |
//! | [`excerpt`] | copying a few files of a complete squashfs |
//! | `metadata` | blocks of metadata, and numbers in them |
//! | `holes` | the holes of a file |
//! | `inode` | the attributes of a file and the location of its content |
//! | `xattr` | extended attributes |
//! | `tree` | all names, and all blocks of content, sorted by offset |
//! | [`pack`] | writing a squashfs, with the blocks of an earlier one |
//! | [`unpack`] | unpacking on all processors while the bytes arrive |

pub mod compare;
pub mod excerpt;
mod holes;
mod inode;
mod metadata;
pub mod pack;
mod tree;
pub mod unpack;
mod xattr;

use std::io;
use std::ops::Range;

pub use tree::Tree;

/// Bytes of the superblock.
const SUPERBLOCK: u64 = 96;
/// `hsqs`.
const MAGIC: u32 = 0x7371_7368;
/// Compression ID of zstd in the superblock.
const ZSTD: u16 = 6;
/// The zstd level of a squashfs that names none.
const DEFAULT_LEVEL: i32 = 15;
/// The flag of the superblock for options of the compressor: an uncompressed block of metadata after the superblock.
const HAS_OPTIONS: u16 = 1 << 10;
/// Maximum size of the tables, in bytes as stored. A root of 10 GB has about 20 MB.
const MAX_TABLES: u64 = 128 << 20;
/// Marks a missing table.
const NONE: u64 = u64::MAX;

/// Why a squashfs cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum SquashfsError {
    /// Reading failed.
    #[error("cannot read the squashfs")]
    Read(#[from] io::Error),
    /// Not a squashfs, or of a kind that only the kernel reads.
    #[error("unsupported squashfs: {0}")]
    Unsupported(&'static str),
    /// Contradictory content.
    #[error("the squashfs is damaged: {0}")]
    Damaged(&'static str),
}

/// The bytes of a squashfs that may still be downloading.
pub trait Source: Sync {
    /// Whether all bytes of `range` have arrived.
    fn holds(&self, range: Range<u64>) -> bool;
    /// Fills `buffer` with the bytes from `offset` on, which must have arrived.
    ///
    /// # Errors
    /// If reading fails.
    fn read(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
    /// Blocks until more bytes have arrived since it last returned.
    ///
    /// # Errors
    /// If no more will arrive.
    fn wait(&self) -> io::Result<()>;
}

/// The fields of the superblock that are used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Superblock {
    block_size: u32,
    fragments: u32,
    ids: u16,
    root: u64,
    bytes: u64,
    id_table: u64,
    xattr_table: u64,
    inode_table: u64,
    directory_table: u64,
    fragment_table: u64,
    export_table: u64,
}

impl Superblock {
    /// The byte range of the superblock in the squashfs.
    pub const RANGE: Range<u64> = 0..SUPERBLOCK;

    /// Reads the superblock from `source`, where [`Superblock::RANGE`] must have arrived.
    ///
    /// # Errors
    /// [`SquashfsError`].
    pub fn read(source: &impl Source) -> Result<Self, SquashfsError> {
        let mut bytes = [0; SUPERBLOCK as usize];
        source.read(&mut bytes, 0)?;
        let mut at = metadata::Cursor::new(&bytes);
        if at.u32()? != MAGIC {
            return Err(SquashfsError::Unsupported("not a squashfs"));
        }
        at.skip(8)?;
        let block_size = at.u32()?;
        let fragments = at.u32()?;
        if at.u16()? != ZSTD {
            return Err(SquashfsError::Unsupported("not compressed with zstd"));
        }
        at.skip(4)?;
        let ids = at.u16()?;
        if (at.u16()?, at.u16()?) != (4, 0) {
            return Err(SquashfsError::Unsupported("not version 4.0"));
        }
        let root = at.u64()?;
        let bytes = at.u64()?;
        let id_table = at.u64()?;
        let xattr_table = at.u64()?;
        let inode_table = at.u64()?;
        let directory_table = at.u64()?;
        let fragment_table = at.u64()?;
        let export_table = at.u64()?;
        let this = Self {
            block_size,
            fragments,
            ids,
            root,
            bytes,
            id_table,
            xattr_table,
            inode_table,
            directory_table,
            fragment_table,
            export_table,
        };
        // The limits of linux/fs/squashfs/squashfs_fs.h.
        if !block_size.is_power_of_two() || !(4096..=1 << 20).contains(&block_size) {
            return Err(SquashfsError::Damaged("block size"));
        }
        let tables = this.tables();
        if inode_table < SUPERBLOCK || tables.is_empty() || tables.end - tables.start > MAX_TABLES {
            return Err(SquashfsError::Damaged("place of the tables"));
        }
        Ok(this)
    }

    /// Returns the byte range of the tables, which follow the content.
    pub fn tables(&self) -> Range<u64> {
        self.inode_table..self.bytes
    }
}

#[cfg(test)]
mod tests;
