//! Reads inodes: the attributes of a file and the location of its content.

use super::metadata::Cursor;
use super::{NONE, SquashfsError};

/// Marks a missing fragment or attribute.
pub(super) const NOTHING: u32 = u32::MAX;
/// Marks an uncompressed block of content; the rest of the number is its length.
pub(super) const PLAIN: u32 = 1 << 24;
/// Longest target of a symbolic link (linux/limits.h, `PATH_MAX`).
const MAX_TARGET: u32 = 4096;
/// Maximum number of a file's blocks for which memory is preallocated.
const MAX_RESERVED: usize = 1 << 16;

/// A file of any kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Inode {
    /// Permissions, with the setuid, setgid and sticky bits.
    pub(super) mode: u16,
    /// Indexes of its owner and group in the table of ids.
    pub(super) owner: (u16, u16),
    /// Seconds since 1970.
    pub(super) modified: u32,
    /// Index of its extended attributes.
    pub(super) attributes: Option<u32>,
    pub(super) kind: Kind,
}

/// The kind of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Kind {
    Directory {
        /// Location of its entries in the directory table.
        block: u32,
        offset: u16,
        /// Length of the entries in bytes.
        length: u32,
    },
    File(Content),
    Symlink(Vec<u8>),
    Block(u32),
    Character(u32),
    Fifo,
    Socket,
}

/// The location of a file's content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Content {
    pub(super) size: u64,
    /// Offset of its first block; the others follow.
    pub(super) start: u64,
    /// Stored length of each block, for [`block_length`].
    pub(super) blocks: Vec<u32>,
    /// Index of the fragment that contains the file's tail, and the offset in it.
    pub(super) fragment: Option<(u32, u32)>,
}

/// Returns the stored length of a block and whether it is compressed.
pub(super) fn block_length(word: u32) -> (u32, bool) {
    (word & (PLAIN - 1), word & PLAIN == 0)
}

impl Inode {
    /// Reads an inode.
    pub(super) fn read(at: &mut Cursor<'_>, block_size: u32) -> Result<Self, SquashfsError> {
        let number = at.u16()?;
        let mode = at.u16()?;
        let owner = (at.u16()?, at.u16()?);
        let modified = at.u32()?;
        at.skip(4)?;
        let mut attributes = NOTHING;
        // `number` is the inode type. Types 1 to 7 are basic; 8 to 14 are their extended forms, which have an xattr index.
        let kind = match number {
            1 => {
                let block = at.u32()?;
                at.skip(4)?;
                let length = u32::from(at.u16()?);
                Kind::Directory { block, offset: at.u16()?, length }
            }
            8 => {
                at.skip(4)?;
                let length = at.u32()?;
                let block = at.u32()?;
                at.skip(6)?;
                let offset = at.u16()?;
                attributes = at.u32()?;
                Kind::Directory { block, offset, length }
            }
            2 => {
                let start = u64::from(at.u32()?);
                let fragment = (at.u32()?, at.u32()?);
                let size = u64::from(at.u32()?);
                Kind::File(Content::read(at, block_size, size, start, fragment)?)
            }
            9 => {
                let start = at.u64()?;
                let size = at.u64()?;
                at.skip(12)?;
                let fragment = (at.u32()?, at.u32()?);
                attributes = at.u32()?;
                Kind::File(Content::read(at, block_size, size, start, fragment)?)
            }
            3 | 10 => {
                at.skip(4)?;
                let length = at.u32()?;
                if length > MAX_TARGET {
                    return Err(SquashfsError::Damaged("the target of a symbolic link"));
                }
                let target = at.bytes(length as usize)?.to_vec();
                if number == 10 {
                    attributes = at.u32()?;
                }
                Kind::Symlink(target)
            }
            4 | 5 | 11 | 12 => {
                at.skip(4)?;
                let device = at.u32()?;
                if number > 10 {
                    attributes = at.u32()?;
                }
                if number == 4 || number == 11 { Kind::Block(device) } else { Kind::Character(device) }
            }
            6 | 7 | 13 | 14 => {
                at.skip(4)?;
                if number > 10 {
                    attributes = at.u32()?;
                }
                if number == 6 || number == 13 { Kind::Fifo } else { Kind::Socket }
            }
            _ => return Err(SquashfsError::Damaged("unknown kind of file")),
        };
        let attributes = (attributes != NOTHING).then_some(attributes);
        Ok(Self { mode: mode & 0o7777, owner, modified, attributes, kind })
    }
}

impl Content {
    fn read(
        at: &mut Cursor<'_>,
        block_size: u32,
        size: u64,
        start: u64,
        (fragment, offset): (u32, u32),
    ) -> Result<Self, SquashfsError> {
        let block_size = u64::from(block_size);
        let fragment = (fragment != NOTHING).then_some((fragment, offset));
        let count = if fragment.is_some() { size / block_size } else { size.div_ceil(block_size) };
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        let mut blocks = Vec::with_capacity(count.min(MAX_RESERVED));
        for _ in 0..count {
            blocks.push(at.u32()?);
        }
        if start == NONE || size > i64::MAX as u64 {
            return Err(SquashfsError::Damaged("the size of a file"));
        }
        Ok(Self { size, start, blocks, fragment })
    }
}
