//! Reads a tar member by member.

use std::io::{self, Read, Write};

use tar::{GnuExtSparseHeader, Header};

use super::BLOCK;
use super::member::{Kind, Member};
use super::pax::Extended;
use super::sparse::Map;

/// Maximum size of a member's extended headers (long names and attributes), in bytes.
const MAX_EXTENDED: u64 = 1 << 20;

/// Maximum size of a member, in bytes. It keeps sums of sizes from overflowing.
const MAX_SIZE: u64 = 1 << 40;

/// Longest name, in bytes: `PATH_MAX` of Linux.
const MAX_NAME: usize = 4096;

/// Replaces the name of the last member in errors that occur before the first one.
const BEGINNING: &str = "its beginning";

/// Why a tar is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TarError {
    /// Not a tar at all.
    #[error("not a tar archive (plain, or compressed with gzip, xz or zstd)")]
    NotATar,
    /// The archive ends too early.
    #[error("the archive is cut off after `{after}`: download or copy it again")]
    Truncated {
        /// The last member that began.
        after: String,
    },
    /// More than zeros follows its end mark.
    #[error(
        "the archive has an end mark after `{after}`, and more data behind that: copy it again, or join archives with \
         `tar --concatenate` and not with `cat`"
    )]
    Continued {
        /// The last member.
        after: String,
    },
    /// A malformed header.
    #[error("the archive is damaged after `{after}`: {what}")]
    Damaged {
        /// The last complete member.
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
    pub(crate) fn refused(member: &[u8], why: &str) -> Self {
        Self::Refused { member: String::from_utf8_lossy(member).into_owned(), why: why.to_owned() }
    }
}

/// An archive being read.
pub(crate) struct TarReader<R> {
    input: R,
    /// Stored bytes of the current member that were not read yet, and the padding after them.
    left: u64,
    padding: u64,
    /// The offsets of the stored bytes in the file, if the member is a sparse file.
    map: Option<Map>,
    /// Name of the last member, for errors.
    after: String,
    /// The test for paths whose content the caller does not need.
    is_ignored: fn(&[u8]) -> bool,
    has_end_mark: bool,
}

impl<R: Read> TarReader<R> {
    pub(crate) fn new(input: R) -> Self {
        Self {
            input,
            left: 0,
            padding: 0,
            map: None,
            after: BEGINNING.into(),
            is_ignored: |_| false,
            has_end_mark: false,
        }
    }

    /// Accepts sparse files of any size at paths for which `is_ignored` holds. Their holes are not filled with zeros.
    pub(crate) fn ignoring(self, is_ignored: fn(&[u8]) -> bool) -> Self {
        Self { is_ignored, ..self }
    }

    /// Moves to the next member and skips the rest of the current one; `None` at the end of the archive.
    pub(crate) fn next(&mut self) -> Result<Option<Member>, TarError> {
        self.map = None;
        self.copy(&mut io::sink())?;
        let mut extended = Extended::default();
        let mut room = MAX_EXTENDED;
        loop {
            // A member must follow its extended headers.
            let announced = room < MAX_EXTENDED;
            let mut block = match self.read_block()? {
                None if announced => return Err(self.truncated()),
                None => return Ok(None),
                Some(block) if is_zero(&block) => {
                    self.has_end_mark = true;
                    return Ok(None);
                }
                Some(block) => block,
            };
            if !has_valid_checksum(Header::from_byte_slice(&block)) {
                return Err(match self.after.as_str() {
                    BEGINNING if !announced => TarError::NotATar,
                    _ => self.damaged("the checksum of a header is wrong"),
                });
            }
            // `Header` ignores the prefix of the name unless the version is 00, which some tools leave blank.
            if let Some(magic @ [b'u', b's', b't', b'a', b'r', 0, _, _]) = block.get_mut(257..265) {
                magic.copy_from_slice(b"ustar\x0000");
            }
            let header = Header::from_byte_slice(&block);
            let size = self.field(&header.as_old().size, header.entry_size())?;
            match header.entry_type().as_byte() {
                b'x' => {
                    let data = self.read_extended(size, &mut room)?;
                    extended.read(&data).ok_or_else(|| self.damaged("an extended header is malformed"))?;
                }
                b'L' => extended.path = Some(until_nul(&self.read_extended(size, &mut room)?).to_vec()),
                b'K' => extended.link = Some(until_nul(&self.read_extended(size, &mut room)?).to_vec()),
                // Global headers and GNU's volume labels do not affect a root.
                b'g' | b'V' => {
                    self.read_extended(size, &mut room)?;
                }
                _ => return self.member(header, size, extended).map(Some),
            }
        }
    }

    /// Reads the first bytes of the current member, at most `length`; [`copy`](Self::copy) copies the rest.
    /// Reads nothing of a sparse file.
    pub(crate) fn head(&mut self, length: u64) -> Result<Vec<u8>, TarError> {
        let length = if self.map.is_some() { 0 } else { length };
        let mut head = Vec::new();
        let read = self.input.by_ref().take(length.min(self.left)).read_to_end(&mut head)?;
        self.left -= read as u64;
        Ok(head)
    }

    /// Copies the current member's content.
    pub(crate) fn copy(&mut self, out: &mut impl Write) -> Result<(), TarError> {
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

    /// Checks, after the last member, that the archive has its end mark and only zeros behind that.
    pub(crate) fn check_end(&mut self) -> Result<(), TarError> {
        if !self.has_end_mark {
            return Err(self.truncated());
        }
        let mut rest = vec![0; 64 << 10];
        loop {
            match self.input.read(&mut rest)? {
                0 => return Ok(()),
                length if is_zero(rest.get(..length).unwrap_or_default()) => {}
                _ => return Err(TarError::Continued { after: self.after.clone() }),
            }
        }
    }

    /// Returns the underlying reader.
    pub(crate) fn into_inner(self) -> R {
        self.input
    }

    fn member(&mut self, header: &Header, size: u64, mut extended: Extended) -> Result<Member, TarError> {
        let raw = extended.sparse_name.take().or(extended.path.take());
        let raw = raw.unwrap_or_else(|| header.path_bytes().into_owned());
        let name = String::from_utf8_lossy(&raw).into_owned();
        let flag = header.entry_type().as_byte();
        let kind = match flag {
            b'0' if raw.ends_with(b"/") => Kind::Directory,
            b'0' | b'7' | b'S' => Kind::File,
            b'1' => Kind::HardLink,
            b'2' => Kind::Symlink,
            b'3' => Kind::Character,
            b'4' => Kind::Block,
            // `D`: a directory with a list of its files, in GNU tar's incremental archives.
            b'5' | b'D' => Kind::Directory,
            b'6' => Kind::Fifo,
            other => {
                return Err(TarError::refused(
                    &raw,
                    &format!("has the unknown type `{}`", char::from(other)),
                ));
            }
        };
        let path = inside(&raw).ok_or_else(|| not_a_path(&raw, name.clone()))?;
        let link = extended.link.take();
        let mut link = link.unwrap_or_else(|| header.link_name_bytes().unwrap_or_default().into_owned());
        match kind {
            Kind::HardLink => {
                link = inside(&link).ok_or_else(|| {
                    not_a_path(&link, format!("{name} -> {}", String::from_utf8_lossy(&link)))
                })?;
            }
            Kind::Symlink => {}
            _ => link.clear(),
        }
        // Nothing follows the header of other kinds, whatever size some tools write into it.
        let stored = if kind == Kind::File || flag == b'D' { extended.size.unwrap_or(size) } else { 0 };
        if stored > MAX_SIZE {
            return Err(TarError::refused(&raw, "is larger than 1 TiB"));
        }
        self.left = stored;
        self.padding = stored.wrapping_neg() % BLOCK as u64;
        self.after = name;
        if kind == Kind::File {
            self.map = self.sparse_map(header, &extended, (self.is_ignored)(&path))?;
        } else {
            self.copy(&mut io::sink())?;
        }
        let fields = header.as_old();
        // Linux has ids of 32 bits.
        let id = |extended: Option<u64>, field: &[u8], parsed| {
            let id = extended.map_or_else(|| self.field(field, parsed), Ok)?;
            u32::try_from(id)
                .map_err(|_| TarError::refused(&raw, &format!("has an owner that Linux cannot have: {id}")))
        };
        // Go writes modes with its own type bits in base 256.
        let mode = match fields.mode {
            [0x80, _, _, _, low @ ..] => u32::from_be_bytes(low),
            _ => self.field(&fields.mode, header.mode())?,
        };
        let device = |parsed: io::Result<Option<u32>>| parsed.ok().flatten().map_or(0, u64::from);
        Ok(Member {
            path,
            kind,
            link,
            size: self.map.as_ref().map_or(self.left, |map| map.size),
            // GNU tar writes times before 1970 in two's complement.
            mtime: extended.mtime.unwrap_or_else(|| header.mtime().unwrap_or(0).cast_signed()),
            mode: mode & 0o7777,
            uid: id(extended.uid, &fields.uid, header.uid())?,
            gid: id(extended.gid, &fields.gid, header.gid())?,
            device: (
                extended.major.unwrap_or(device(header.device_major())),
                extended.minor.unwrap_or(device(header.device_minor())),
            ),
            records: extended.records,
        })
    }

    /// Returns the `parsed` number of the header field `raw`. Some tools leave fields blank, which means zero.
    fn field<T: Default>(&self, raw: &[u8], parsed: io::Result<T>) -> Result<T, TarError> {
        if raw.iter().all(|byte| matches!(byte, 0 | b' ')) {
            return Ok(T::default());
        }
        parsed.map_err(|_| self.damaged("a number in a header is malformed"))
    }

    /// Reads the map of the current member, if it is a sparse file.
    fn sparse_map(
        &mut self,
        header: &Header,
        extended: &Extended,
        is_ignored: bool,
    ) -> Result<Option<Map>, TarError> {
        let map = if header.entry_type().is_gnu_sparse() {
            // Blocks with the rest of the map follow the header.
            let mut rest = Vec::new();
            let mut more = header.as_gnu().is_some_and(tar::GnuHeader::is_extended);
            while more {
                let mut block = GnuExtSparseHeader::new();
                *block.as_mut_bytes() = self.read_block()?.ok_or_else(|| self.truncated())?;
                more = block.is_extended() && ((rest.len() * BLOCK) as u64) < MAX_EXTENDED;
                rest.push(block);
            }
            header.as_gnu().and_then(|header| Map::from_header(header, &rest))
        } else if extended.sparse_size.is_some() {
            let found = Map::from_extended(extended, &mut self.input.by_ref().take(self.left));
            found.map(|(map, taken)| {
                self.left -= taken;
                map
            })
        } else {
            return Ok(None);
        };
        if is_ignored {
            return Ok(None);
        }
        let map = map.filter(|map| map.is_valid(self.left));
        map.map(Some).ok_or_else(|| {
            self.damaged("the map of a sparse file is wrong, or the file is larger than 64 GiB")
        })
    }

    /// Reads the data of an extended header, and subtracts its size from `room`.
    fn read_extended(&mut self, size: u64, room: &mut u64) -> Result<Vec<u8>, TarError> {
        let taken = size.saturating_add(BLOCK as u64);
        *room = room.checked_sub(taken).ok_or_else(|| self.damaged("extended headers are too long"))?;
        let mut data = Vec::new();
        self.left = size;
        self.padding = size.wrapping_neg() % BLOCK as u64;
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

fn is_zero(bytes: &[u8]) -> bool {
    // Without a branch for each byte, the compiler compares many at once.
    bytes.iter().fold(0, |all, byte| all | byte) == 0
}

fn until_nul(bytes: &[u8]) -> &[u8] {
    bytes.split(|&byte| byte == 0).next().unwrap_or_default()
}

/// Whether the checksum is the sum of the header's bytes. Some old programs added them as signed numbers.
fn has_valid_checksum(header: &Header) -> bool {
    let mut blanked = header.clone();
    blanked.as_old_mut().cksum.fill(b' ');
    let mut unsigned = 0;
    let mut signed = 0;
    for byte in blanked.as_bytes() {
        unsigned += i64::from(*byte);
        signed += i64::from(byte.cast_signed());
    }
    header.cksum().is_ok_and(|stored| [unsigned, signed].contains(&stored.into()))
}

/// Returns `name` as a path in the root. Absolute names start at the root, as in container tools and GNU tar.
/// Returns `None` for a relative name that leads out by `..`, and for a name that is too long or has a NUL byte.
pub(crate) fn inside(name: &[u8]) -> Option<Vec<u8>> {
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
    is_valid_name(name).then(|| parts.join(&b'/'))
}

fn is_valid_name(name: &[u8]) -> bool {
    name.len() <= MAX_NAME && !name.contains(&0)
}

/// Returns the error for a `member` with a `name` that [`inside`] refuses.
fn not_a_path(name: &[u8], member: String) -> TarError {
    if is_valid_name(name) {
        return TarError::Outside { member };
    }
    TarError::Refused { member, why: format!("has a name of more than {MAX_NAME} bytes, or with a NUL byte") }
}

#[cfg(test)]
#[path = "reader_tests.rs"]
mod tests;
