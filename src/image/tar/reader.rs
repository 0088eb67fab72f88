//! Goes through a tar member by member.

use std::io::{self, Read, Write};

use super::BLOCK;
use super::member::{FLAG, Kind, Member};
use super::pax::Extended;
use super::sparse::Map;

/// Most bytes of extended headers before a member: long names and attributes.
const MAX_EXTENDED: u64 = 1 << 20;

/// Longest name, in bytes: `PATH_MAX` of Linux.
const MAX_NAME: usize = 4096;

/// Stands for the member before the first in errors.
const BEGINNING: &str = "its beginning";

/// Why a tar is refused.
#[derive(Debug, thiserror::Error)]
pub(in crate::image) enum TarError {
    /// Not a tar at all.
    #[error("not a tar archive (plain, or compressed with gzip, xz or zstd)")]
    NotATar,
    /// It ends too early.
    #[error("the archive is cut off after `{after}`: download or copy it again")]
    Truncated {
        /// The last member that began.
        after: String,
    },
    /// A malformed header.
    #[error("the archive is damaged after `{after}`: {what}")]
    Damaged {
        /// The last member that was whole.
        after: String,
        /// What is wrong.
        what: &'static str,
    },
    /// A name that leads out of the root by `..`.
    #[error("the archive is refused: its member `{member}` leads out of the root")]
    Outside {
        /// The member, with its target if it is a hard link.
        member: String,
    },
    /// A member that cannot be part of a root.
    #[error("the archive is refused: its member `{member}` {why}")]
    Refused {
        /// The member.
        member: String,
        /// What is wrong with it.
        why: String,
    },
    /// Reading failed.
    #[error("cannot read the archive")]
    Io(#[from] io::Error),
}

impl TarError {
    pub(in crate::image) fn refused(member: &[u8], why: &str) -> Self {
        Self::Refused { member: String::from_utf8_lossy(member).into_owned(), why: why.to_owned() }
    }
}

/// An archive being read.
pub(in crate::image) struct TarReader<R> {
    input: R,
    /// Stored bytes of the current member that were not read yet, and the padding after them.
    left: u64,
    padding: u64,
    /// Where these bytes belong, if the member is a sparse file.
    map: Option<Map>,
    /// Name of the last member, for errors.
    after: String,
}

impl<R: Read> TarReader<R> {
    pub(in crate::image) fn new(input: R) -> Self {
        Self { input, left: 0, padding: 0, map: None, after: BEGINNING.into() }
    }

    /// Goes to the next member and skips the rest of the current one; `None` at the end of the archive.
    pub(in crate::image) fn next(&mut self) -> Result<Option<Member>, TarError> {
        self.map = None;
        self.copy(&mut io::sink())?;
        let (mut extended, mut room) = (Extended::default(), MAX_EXTENDED);
        loop {
            // A member that was announced must come.
            let announced = room < MAX_EXTENDED;
            let block = match self.read_block()? {
                None if announced => return Err(self.truncated()),
                None => return Ok(None),
                Some(block) if block.iter().all(|&byte| byte == 0) => return Ok(None),
                Some(block) => block,
            };
            if !checksum_holds(&block) {
                return Err(match self.after.as_str() {
                    BEGINNING if !announced => TarError::NotATar,
                    _ => self.damaged("the checksum of a header is wrong"),
                });
            }
            let size = number(block.get(124..136).unwrap_or_default());
            let size = size.and_then(|size| u64::try_from(size).ok());
            let size = size.ok_or_else(|| self.damaged("a size is malformed"))?;
            match flag(&block) {
                b'x' => {
                    let data = self.read_extended(size, &mut room)?;
                    extended.read(&data).ok_or_else(|| self.damaged("an extended header is malformed"))?;
                }
                b'L' => extended.path = Some(until_nul(&self.read_extended(size, &mut room)?).to_vec()),
                b'K' => extended.link = Some(until_nul(&self.read_extended(size, &mut room)?).to_vec()),
                // Global headers and GNU's volume labels say nothing about a root.
                b'g' | b'V' => drop(self.read_extended(size, &mut room)?),
                _ => return self.member(&block, size, extended).map(Some),
            }
        }
    }

    /// Reads the first bytes of the current member, at most `length`; [`copy`](Self::copy) copies the rest.
    /// Reads nothing of a sparse file.
    pub(in crate::image) fn head(&mut self, length: u64) -> Result<Vec<u8>, TarError> {
        let length = if self.map.is_some() { 0 } else { length };
        let mut head = Vec::new();
        let read = self.input.by_ref().take(length.min(self.left)).read_to_end(&mut head)?;
        self.left -= read as u64;
        Ok(head)
    }

    /// Copies the current member's content.
    pub(in crate::image) fn copy(&mut self, out: &mut impl Write) -> Result<(), TarError> {
        if let Some(map) = self.map.take() {
            let mut at = 0;
            for (offset, length) in map.pieces {
                io::copy(&mut io::repeat(0).take(offset - at), out)?;
                self.copy_stored(length, out)?;
                at = offset + length;
            }
            io::copy(&mut io::repeat(0).take(map.size - at), out)?;
        }
        self.copy_stored(self.left, out)?;
        let skipped = io::copy(&mut self.input.by_ref().take(self.padding), &mut io::sink())?;
        if skipped != self.padding {
            return Err(self.truncated());
        }
        self.padding = 0;
        Ok(())
    }

    fn copy_stored(&mut self, length: u64, out: &mut impl Write) -> Result<(), TarError> {
        if io::copy(&mut self.input.by_ref().take(length), out)? != length {
            return Err(self.truncated());
        }
        self.left -= length;
        Ok(())
    }

    /// Returns what the archive is read from.
    pub(in crate::image) fn into_inner(self) -> R {
        self.input
    }

    fn member(&mut self, block: &[u8; BLOCK], size: u64, mut extended: Extended) -> Result<Member, TarError> {
        let raw = extended.sparse_name.take().or(extended.path.take()).unwrap_or_else(|| header_name(block));
        let name = String::from_utf8_lossy(&raw).into_owned();
        let kind = match flag(block) {
            b'0' | 0 if raw.ends_with(b"/") => Kind::Directory,
            b'0' | b'7' | b'S' | 0 => Kind::File,
            b'1' => Kind::HardLink,
            b'2' => Kind::Symlink,
            b'3' => Kind::Character,
            b'4' => Kind::Block,
            // `D`: a directory with a list of its files, as GNU tar's incremental archives have it.
            b'5' | b'D' => Kind::Directory,
            b'6' => Kind::Fifo,
            other => {
                return Err(TarError::refused(
                    &raw,
                    &format!("has the unknown type `{}`", char::from(other)),
                ));
            }
        };
        let path = inside(&raw).ok_or_else(|| TarError::Outside { member: name.clone() })?;
        let link = extended.link.take();
        let mut link = link.unwrap_or_else(|| until_nul(block.get(157..257).unwrap_or_default()).to_vec());
        match kind {
            Kind::HardLink => {
                link = inside(&link).ok_or_else(|| TarError::Outside {
                    member: format!("{name} -> {}", String::from_utf8_lossy(&link)),
                })?;
            }
            Kind::Symlink => {}
            _ => link.clear(),
        }
        // Nothing follows the header of other kinds, whatever size some tools write into it.
        let stored =
            if kind == Kind::File || flag(block) == b'D' { extended.size.unwrap_or(size) } else { 0 };
        (self.left, self.padding) = (stored, stored.wrapping_neg() % BLOCK as u64);
        self.after = name;
        if kind == Kind::File {
            self.map = self.sparse_map(block, &extended)?;
        } else {
            self.copy(&mut io::sink())?;
        }
        let field = |range| number(block.get(range).unwrap_or_default()).unwrap_or(0);
        let unsigned = |range| u32::try_from(field(range) & 0xffff_ffff).unwrap_or(0);
        // Headers of the first format end before the numbers of devices.
        let has_device = block.get(257..262) == Some(b"ustar");
        let device = |range| if has_device { unsigned(range).into() } else { 0 };
        Ok(Member {
            path,
            kind,
            link,
            size: self.map.as_ref().map_or(self.left, |map| map.size),
            mtime: extended.mtime.unwrap_or_else(|| field(136..148)),
            mode: unsigned(100..108) & 0o7777,
            uid: unsigned(108..116),
            gid: unsigned(116..124),
            device: (device(329..337), device(337..345)),
            records: extended.records,
        })
    }

    /// Returns where the pieces of the current member belong, if it is a sparse file.
    fn sparse_map(&mut self, header: &[u8; BLOCK], extended: &Extended) -> Result<Option<Map>, TarError> {
        let map = if flag(header) == b'S' {
            let mut blocks = header.to_vec();
            // Blocks with the rest of the map follow the header.
            let mut more = header.get(482) == Some(&1);
            while more {
                let block = self.read_block()?.ok_or_else(|| self.truncated())?;
                blocks.extend_from_slice(&block);
                more = block.get(504) == Some(&1) && blocks.len() as u64 <= MAX_EXTENDED;
            }
            Map::from_header(&blocks)
        } else if extended.sparse_size.is_some() {
            let found = Map::from_extended(extended, &mut self.input.by_ref().take(self.left));
            found.map(|(map, taken)| {
                self.left -= taken;
                map
            })
        } else {
            return Ok(None);
        };
        let map = map.filter(|map| map.holds(self.left));
        map.map(Some).ok_or_else(|| {
            self.damaged("the map of a sparse file is wrong, or the file is larger than 64 GiB")
        })
    }

    /// Reads the data of an extended header, which takes its size from `room`.
    fn read_extended(&mut self, size: u64, room: &mut u64) -> Result<Vec<u8>, TarError> {
        let taken = size.saturating_add(BLOCK as u64);
        *room = room.checked_sub(taken).ok_or_else(|| self.damaged("extended headers are too long"))?;
        let mut data = Vec::new();
        (self.left, self.padding) = (size, size.wrapping_neg() % BLOCK as u64);
        self.copy(&mut data)?;
        Ok(data)
    }

    /// Reads the next block; `None` if the input has ended.
    fn read_block(&mut self) -> Result<Option<[u8; BLOCK]>, TarError> {
        let mut block = Vec::with_capacity(BLOCK);
        self.input.by_ref().take(BLOCK as u64).read_to_end(&mut block)?;
        match <[u8; BLOCK]>::try_from(block) {
            Ok(block) => Ok(Some(block)),
            Err(part) if part.is_empty() => Ok(None),
            Err(_) if self.after == BEGINNING => Err(TarError::NotATar),
            Err(_) => Err(self.truncated()),
        }
    }

    fn truncated(&self) -> TarError {
        TarError::Truncated { after: self.after.clone() }
    }

    fn damaged(&self, what: &'static str) -> TarError {
        TarError::Damaged { after: self.after.clone(), what }
    }
}

fn flag(block: &[u8; BLOCK]) -> u8 {
    block.get(FLAG).copied().unwrap_or(0)
}

fn header_name(block: &[u8; BLOCK]) -> Vec<u8> {
    let name = until_nul(block.get(..100).unwrap_or_default());
    // POSIX archives have a prefix; GNU's use the place for something else.
    let prefix = match block.get(257..263) {
        Some(b"ustar\0") => until_nul(block.get(345..500).unwrap_or_default()),
        _ => &[],
    };
    if prefix.is_empty() { name.to_vec() } else { [prefix, b"/", name].concat() }
}

fn until_nul(bytes: &[u8]) -> &[u8] {
    bytes.split(|&byte| byte == 0).next().unwrap_or_default()
}

/// Reads a number in a header: octal digits, or, with the first bit set, GNU's base 256.
pub(super) fn number(field: &[u8]) -> Option<i64> {
    if let Some(&first) = field.first().filter(|&&first| first & 0x80 != 0) {
        let (negative, digits) = (first & 0x40 != 0, field.get(1..)?);
        let start = if negative { i128::from(first) - 0x100 } else { i128::from(first & 0x7f) };
        let fold = |value: i128, &byte: &u8| value.checked_mul(256)?.checked_add(byte.into());
        return digits.iter().try_fold(start, fold).and_then(|value| i64::try_from(value).ok());
    }
    let text = field.split(|byte| matches!(byte, 0 | b' ')).find(|part| !part.is_empty());
    let Some(text) = text else { return Some(0) };
    i64::from_str_radix(std::str::from_utf8(text).ok()?, 8).ok().filter(|&value| value >= 0)
}

/// Whether the checksum is the sum of all bytes, with blanks in its own place. Some old programs added signed bytes.
fn checksum_holds(block: &[u8; BLOCK]) -> bool {
    let is_sum = |at: usize| (148..156).contains(&at);
    let (mut unsigned, mut signed) = (0i64, 0i64);
    for (at, &byte) in block.iter().enumerate() {
        let byte = if is_sum(at) { b' ' } else { byte };
        unsigned += i64::from(byte);
        signed += i64::from(byte.cast_signed());
    }
    let stored = number(block.get(148..156).unwrap_or_default());
    stored == Some(unsigned) || stored == Some(signed)
}

/// Returns where `name` is in the root: absolute names count from there, as all container tools and GNU tar read them.
/// `None` for a relative name that leads out by `..`.
pub(in crate::image) fn inside(name: &[u8]) -> Option<Vec<u8>> {
    let mut parts: Vec<&[u8]> = Vec::new();
    for part in name.split(|&byte| byte == b'/') {
        match part {
            b"" | b"." => {}
            b".." => {
                if parts.pop().is_none() && !name.starts_with(b"/") {
                    return None;
                }
            }
            _ => parts.push(part),
        }
    }
    (name.len() <= MAX_NAME && !name.contains(&0)).then(|| parts.join(&b'/'))
}

#[cfg(test)]
#[path = "reader_tests.rs"]
mod tests;
