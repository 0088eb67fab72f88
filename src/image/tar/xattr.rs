//! Extended attributes as pax records, in the forms of GNU tar, Go and libarchive (tar(5) of libarchive).

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;

use super::pax::{Record, record};

/// Prefix of a key whose value is stored as it is.
const PLAIN: &[u8] = b"SCHILY.xattr.";
/// Prefix of a key whose value is stored in base 64.
const ENCODED: &[u8] = b"LIBARCHIVE.xattr.";

/// Returns the record of an extended attribute for [`Member::records`](super::Member::records).
pub(crate) fn attribute(name: &[u8], value: &[u8]) -> Vec<u8> {
    let mut key = PLAIN.to_vec();
    for &byte in name {
        match byte {
            b'%' => key.extend(b"%25"),
            b'=' => key.extend(b"%3D"),
            _ => key.push(byte),
        }
    }
    record(&key, value)
}

/// Returns the names and values of the extended attributes in the well-formed `records`.
pub(crate) fn attributes(mut records: &[u8]) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut found = BTreeMap::new();
    while let Some(Record { key, value, .. }) = Record::take(&mut records) {
        if let Some(name) = key.strip_prefix(PLAIN) {
            found.insert(unescaped(name), value.to_vec());
        } else if let Some(name) = key.strip_prefix(ENCODED)
            && let Some(value) = decoded(value)
        {
            found.insert(unescaped(name), value);
        }
    }
    found
}

/// Decodes base 64 with or without its padding.
fn decoded(mut value: &[u8]) -> Option<Vec<u8>> {
    while let Some(shorter) = value.strip_suffix(b"=") {
        value = shorter;
    }
    STANDARD_NO_PAD.decode(value).ok()
}

/// Replaces each `%XX` by its byte.
fn unescaped(mut name: &[u8]) -> Vec<u8> {
    let mut plain = Vec::new();
    while let Some((&first, rest)) = name.split_first() {
        name = rest;
        if first == b'%'
            && let Some((digits, after)) = rest.split_at_checked(2)
            && let Ok(byte) = hex::decode(digits)
        {
            plain.extend(byte);
            name = after;
        } else {
            plain.push(first);
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn both_forms_of_libarchive_give_one_attribute() {
        let encoded = record(b"LIBARCHIVE.xattr.user.a%20b", b"AP8");
        let plain = record(b"SCHILY.xattr.user.a%20b", b"\0\xff");
        let padded = record(b"LIBARCHIVE.xattr.user.a%20b", b"AP8=");
        let expected = BTreeMap::from([(b"user.a b".to_vec(), vec![0, 0xff])]);
        for records in [[encoded.as_slice(), &plain].concat(), encoded, padded] {
            assert_eq!(attributes(&records), expected);
        }
    }

    #[test]
    fn a_percent_sign_that_escapes_nothing_stays() {
        let found = attributes(&record(b"SCHILY.xattr.user.%x1%", b""));
        assert_eq!(found, BTreeMap::from([(b"user.%x1%".to_vec(), Vec::new())]));
    }

    proptest! {
        #[test]
        fn attributes_round_trip(name in "[a-f0-9%= \n]{1,12}", value in prop::collection::vec(any::<u8>(), 0..40)) {
            let found = attributes(&attribute(name.as_bytes(), &value));
            prop_assert_eq!(found, BTreeMap::from([(name.into_bytes(), value)]));
        }
    }
}
