//! A member of an archive: its attributes, and their encoding as header blocks.

use tar::{EntryType, Header};

use super::BLOCK;
use super::pax::record;

/// The blocks that end an archive.
pub(crate) const END: [u8; 2 * BLOCK] = [0; 2 * BLOCK];

/// Returns the zeros that follow `size` stored bytes.
pub(crate) fn padding(size: u64) -> &'static [u8] {
    let length = usize::try_from(size.wrapping_neg() % BLOCK as u64).unwrap_or(0);
    END.get(..length).unwrap_or_default()
}

/// The kind of a member, with its type flag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    File = b'0' as isize,
    HardLink = b'1' as isize,
    Symlink = b'2' as isize,
    Character = b'3' as isize,
    Block = b'4' as isize,
    Directory = b'5' as isize,
    Fifo = b'6' as isize,
}

/// A member of an archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Member {
    /// Path in the root: components joined by `/`, none of them empty, `.` or `..`. Empty for the root itself.
    pub(crate) path: Vec<u8>,
    pub(crate) kind: Kind,
    /// The target of a link: for a hard link a path like [`path`](Self::path), for a symbolic one its text.
    pub(crate) link: Vec<u8>,
    /// Size of the content in bytes, holes included.
    pub(crate) size: u64,
    /// Seconds since 1970.
    pub(crate) mtime: i64,
    /// Permission bits.
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// Major and minor number of a device.
    pub(crate) device: (u64, u64),
    /// Further attributes, as pax records.
    pub(crate) records: Vec<u8>,
}

impl Member {
    /// Makes a member that belongs to root, without content, time or further attributes.
    pub(crate) fn new(path: &[u8], kind: Kind, mode: u32) -> Self {
        Self {
            path: path.to_vec(),
            kind,
            link: Vec::new(),
            size: 0,
            mtime: 0,
            mode,
            uid: 0,
            gid: 0,
            device: (0, 0),
            records: Vec::new(),
        }
    }

    /// Returns its time as a squashfs can store it: between 1970 and 2106.
    pub(crate) fn time(&self) -> u32 {
        u32::try_from(self.mtime.max(0)).unwrap_or(u32::MAX)
    }

    /// Encodes the header blocks that precede the content. Values that do not fit go into an extended header.
    pub(crate) fn header(&self) -> Vec<u8> {
        let mut records = self.records.clone();
        let slash: &[u8] = if self.kind == Kind::Directory { b"/" } else { b"" };
        let mut header = Header::new_ustar();
        header.set_entry_type(EntryType::new(self.kind as u8));
        header.set_mode(self.mode & 0o7777);
        header.set_uid(number(&mut records, b"uid", SHORT_LIMIT, self.uid));
        header.set_gid(number(&mut records, b"gid", SHORT_LIMIT, self.gid));
        header.set_size(number(&mut records, b"size", LONG_LIMIT, self.size));
        header.set_mtime(number(&mut records, b"mtime", LONG_LIMIT, self.mtime));
        if let Some(ustar) = header.as_ustar_mut() {
            ustar.name = text(&mut records, b"path", &[&self.path, slash].concat());
            ustar.linkname = text(&mut records, b"linkpath", &self.link);
            ustar.set_device_major(number(&mut records, b"SCHILY.devmajor", SHORT_LIMIT, self.device.0));
            ustar.set_device_minor(number(&mut records, b"SCHILY.devminor", SHORT_LIMIT, self.device.1));
        }
        header.set_cksum();
        if records.is_empty() {
            return header.as_bytes().to_vec();
        }
        let size = records.len() as u64;
        let mut extended = header.clone();
        extended.set_entry_type(EntryType::XHeader);
        extended.set_size(size);
        extended.set_cksum();
        [extended.as_bytes(), records.as_slice(), padding(size), header.as_bytes()].concat()
    }
}

/// The first number that does not fit into a field of 7 octal digits.
const SHORT_LIMIT: i128 = 8_i128.pow(7);
/// The first number that does not fit into a field of 11 octal digits.
const LONG_LIMIT: i128 = 8_i128.pow(11);

/// Returns `value` if it is in `0..limit`. Otherwise adds it to `records` and returns zero.
fn number<T: TryFrom<i128> + Default>(
    records: &mut Vec<u8>,
    key: &[u8],
    limit: i128,
    value: impl Into<i128>,
) -> T {
    let value = value.into();
    T::try_from(value).ok().filter(|_| (0..limit).contains(&value)).unwrap_or_else(|| {
        records.extend(record(key, value.to_string().as_bytes()));
        T::default()
    })
}

/// Returns `value` as a field of 100 bytes. A longer value is also added to `records`.
fn text(records: &mut Vec<u8>, key: &[u8], value: &[u8]) -> [u8; 100] {
    if value.len() > 100 {
        records.extend(record(key, value));
    }
    std::array::from_fn(|at| value.get(at).copied().unwrap_or(0))
}
