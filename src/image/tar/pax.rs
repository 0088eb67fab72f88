//! pax extended headers: records of the form `LENGTH KEY=VALUE\n` (POSIX.1-2017, pax, "pax Extended Header").

/// The values in a member's extended headers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Extended {
    pub(super) path: Option<Vec<u8>>,
    pub(super) link: Option<Vec<u8>>,
    pub(super) size: Option<u64>,
    /// Whole seconds since 1970; negative before.
    pub(super) mtime: Option<i64>,
    pub(super) uid: Option<u64>,
    pub(super) gid: Option<u64>,
    /// Major and minor number of a device.
    pub(super) major: Option<u64>,
    pub(super) minor: Option<u64>,
    /// Name of a sparse file, whose `path` is only a placeholder.
    pub(super) sparse_name: Option<Vec<u8>>,
    /// Length of a sparse file.
    pub(super) sparse_size: Option<u64>,
    /// Offset and length of each of its pieces.
    pub(super) sparse_numbers: Vec<u64>,
    /// Whether the offsets and lengths are at the beginning of the member's data, and not in `sparse_numbers`.
    pub(super) sparse_map_in_data: bool,
    /// The records that have no field here, such as extended attributes.
    pub(super) records: Vec<u8>,
}

impl Extended {
    /// Reads the records in `data`, which override earlier ones. Returns `None` if they are malformed.
    pub(super) fn read(&mut self, mut data: &[u8]) -> Option<()> {
        while !data.is_empty() {
            let Record { whole, key, value } = Record::take(&mut data)?;
            match key {
                b"path" => self.path = Some(value.to_vec()),
                b"linkpath" => self.link = Some(value.to_vec()),
                b"size" => self.size = Some(number(value)?),
                b"GNU.sparse.name" => self.sparse_name = Some(value.to_vec()),
                b"GNU.sparse.size" | b"GNU.sparse.realsize" => self.sparse_size = Some(number(value)?),
                b"GNU.sparse.offset" | b"GNU.sparse.numbytes" => self.sparse_numbers.push(number(value)?),
                b"GNU.sparse.map" => {
                    let numbers = value.split(|&byte| byte == b',').filter(|text| !text.is_empty());
                    self.sparse_numbers = numbers.map(number).collect::<Option<_>>()?;
                }
                b"GNU.sparse.major" => self.sparse_map_in_data = value == b"1",
                _ if key.starts_with(b"GNU.sparse.") => {}
                b"uid" => self.uid = Some(number(value)?),
                b"gid" => self.gid = Some(number(value)?),
                b"SCHILY.devmajor" => self.major = Some(number(value)?),
                b"SCHILY.devminor" => self.minor = Some(number(value)?),
                b"mtime" => {
                    let seconds = std::str::from_utf8(value).ok()?.split('.').next()?;
                    self.mtime = Some(seconds.parse().ok()?);
                }
                // An image has none of these, and they would take memory for each file.
                b"atime" | b"ctime" | b"uname" | b"gname" => {}
                _ => self.records.extend_from_slice(whole),
            }
        }
        Some(())
    }
}

/// Returns the well-formed records `data` without those that have one of `keys`.
pub(crate) fn without_records(mut data: &[u8], keys: &[&[u8]]) -> Vec<u8> {
    let mut kept = Vec::new();
    while let Some(Record { whole, key, .. }) = Record::take(&mut data) {
        if !keys.contains(&key) {
            kept.extend_from_slice(whole);
        }
    }
    kept
}

/// Returns the value of the first record with `key` in the well-formed records `data`.
pub(crate) fn record_value<'a>(mut data: &'a [u8], key: &[u8]) -> Option<&'a [u8]> {
    std::iter::from_fn(|| Record::take(&mut data)).find(|record| record.key == key).map(|record| record.value)
}

pub(super) struct Record<'a> {
    whole: &'a [u8],
    pub(super) key: &'a [u8],
    pub(super) value: &'a [u8],
}

impl<'a> Record<'a> {
    /// Removes the first record from `data`. Returns `None` if there is none, or it is malformed.
    pub(super) fn take(data: &mut &'a [u8]) -> Option<Self> {
        let digits = data.iter().position(|&byte| byte == b' ')?;
        let length: usize = number(data.get(..digits)?)?.try_into().ok()?;
        let (whole, rest) = data.split_at_checked(length)?;
        let text = whole.get(digits + 1..)?.strip_suffix(b"\n")?;
        let equals = text.iter().position(|&byte| byte == b'=')?;
        *data = rest;
        Some(Self { whole, key: text.get(..equals)?, value: text.get(equals + 1..)? })
    }
}

/// Writes one record, its length included.
pub(super) fn record(key: &[u8], value: &[u8]) -> Vec<u8> {
    let rest = key.len() + value.len() + 3;
    let mut length = rest;
    // The length counts its own digits.
    while length != rest + length.to_string().len() {
        length = rest + length.to_string().len();
    }
    [length.to_string().as_bytes(), b" ", key, b"=", value, b"\n"].concat()
}

fn number(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn records_round_trip() {
        let time = record(b"mtime", b"-3.5");
        let attribute = record(b"SCHILY.xattr.user.x", b"two\nlines");
        let stored = [record(b"path", &[b'x'; 95]), record(b"size", b"7")].concat();
        let mut extended = Extended::default();
        extended.read(&[attribute.as_slice(), &stored, &time].concat()).unwrap();
        let expected = Extended {
            path: Some(vec![b'x'; 95]),
            size: Some(7),
            mtime: Some(-3),
            records: attribute,
            ..Extended::default()
        };
        assert_eq!(extended, expected);
    }

    #[test]
    fn malformed_records_are_refused() {
        for bad in ["5", "5 a=", "99 a=b\n", "0 a=b\n", "6 ab\n\n", "9 size=x\n", "-1 a=b\n"] {
            assert_eq!(Extended::default().read(bad.as_bytes()), None, "{bad:?}");
        }
    }

    proptest! {
        #[test]
        fn lengths_are_right(value in prop::collection::vec(any::<u8>(), 0..1200)) {
            let mut extended = Extended::default();
            prop_assert_eq!(extended.read(&record(b"path", &value)), Some(()));
            prop_assert_eq!(extended.path, Some(value));
        }

        #[test]
        fn garbage_never_panics(bytes in "[0-9]{0,20} \\PC{0,20}=?\\PC{0,9}\n?") {
            let _ = Extended::default().read(bytes.as_bytes());
        }
    }
}
