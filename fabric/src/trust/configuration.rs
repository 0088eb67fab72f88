//! The configuration: an operator's files in one object, which the signed [`Settings`](super::Settings) name by hash.
//!
//! The program interprets them; this module only wraps them, after a first line that identifies the object.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::error::TrustError;
use crate::codec;

const WHAT: &str = "configuration";
/// First line of the object.
const HEAD: &[u8] = b"bootfabric configuration 2\n";
/// First line of format 1: one text without a name.
const HEAD_1: &[u8] = b"bootfabric machines 1\n";
/// The name of that text.
const NAME_1: &str = "machines.toml";

/// Longest object (bytes): about ten thousand machines with every setting.
pub const MAX_CONFIGURATION: usize = 4 * 1024 * 1024;
/// Maximum number of files.
const MAX_FILES: usize = 1024;
/// Longest name of a file (bytes).
const MAX_FILE_NAME: usize = 200;

/// Files by name. A name is a relative path, such as `nodes.toml` or `slurm/slurm.conf`.
pub type ConfigurationFiles = BTreeMap<String, Vec<u8>>;

/// Wraps `files` in an object.
///
/// # Errors
/// [`TrustError::TooLong`], [`TrustError::Invalid`] for an invalid file name or too many files.
pub fn encode_configuration(files: &ConfigurationFiles) -> Result<Bytes, TrustError> {
    check(files)?;
    let files = codec::encode(WHAT, files).map_err(|_| TrustError::Malformed { what: WHAT })?;
    check_length(files.len())?;
    Ok([HEAD, &files].concat().into())
}

/// Returns the files in `object`.
///
/// # Errors
/// [`TrustError::Malformed`] if the object is something else, [`TrustError::TooLong`], [`TrustError::Invalid`].
pub fn decode_configuration(object: &[u8]) -> Result<ConfigurationFiles, TrustError> {
    check_length(object.len().saturating_sub(HEAD.len()))?;
    if let Some(text) = object.strip_prefix(HEAD_1) {
        return Ok(BTreeMap::from([(NAME_1.to_owned(), text.to_vec())]));
    }
    let malformed = TrustError::Malformed { what: WHAT };
    let Some(files) = object.strip_prefix(HEAD) else { return Err(malformed) };
    let files = codec::decode(WHAT, files).map_err(|_| malformed)?;
    check(&files)?;
    Ok(files)
}

fn check_length(len: usize) -> Result<(), TrustError> {
    if len > MAX_CONFIGURATION {
        return Err(TrustError::TooLong { what: WHAT, len, max: MAX_CONFIGURATION });
    }
    Ok(())
}

fn check(files: &ConfigurationFiles) -> Result<(), TrustError> {
    let invalid = |why| Err(TrustError::Invalid { what: WHAT, why });
    if files.len() > MAX_FILES {
        return invalid(format!("it has {} files, at most {MAX_FILES} are allowed", files.len()));
    }
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._@+-".contains(&byte);
    let is_part = |part: &str| !part.is_empty() && !part.starts_with('.') && part.bytes().all(is_plain);
    match files.keys().find(|name| name.len() > MAX_FILE_NAME || !name.split('/').all(is_part)) {
        Some(name) => invalid(format!(
            "`{}` is not a valid file name: use letters, digits and `.` `_` `-` `+` `@`, at most \
             {MAX_FILE_NAME} in total",
            name.escape_default()
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn files(names: &[&str]) -> ConfigurationFiles {
        names.iter().map(|name| ((*name).to_owned(), b"\xfftext".to_vec())).collect()
    }

    #[test]
    fn configurations_round_trip_without_references_and_other_bytes_are_refused() {
        for files in [files(&[]), files(&["cluster.toml", "slurm/slurm.conf"])] {
            let object = encode_configuration(&files).unwrap();
            assert_eq!(decode_configuration(&object).unwrap(), files);
            assert_eq!(crate::trust::references(&object).unwrap(), []);
            assert!(decode_configuration(&object[1..]).is_err());
            assert!(decode_configuration(&[&object, &b"x"[..]].concat()).is_err());
        }
        assert!(decode_configuration(b"").is_err());
    }

    #[test]
    fn the_old_text_format_decodes_as_one_file() {
        let object = [HEAD_1, b"strangers = false\n"].concat();
        let files = decode_configuration(&object).unwrap();
        assert_eq!(files, BTreeMap::from([("machines.toml".to_owned(), b"strangers = false\n".to_vec())]));
    }

    #[test]
    fn oversized_configurations_and_unsafe_paths_are_refused() {
        for name in ["", "/etc/passwd", "../x", "a//b", "a/../b", ".hidden", "a b", "ä", &"x".repeat(201)] {
            assert!(encode_configuration(&files(&[name])).is_err(), "{name}");
            let forged = [HEAD, &codec::encode(WHAT, &files(&[name])).unwrap()].concat();
            assert!(decode_configuration(&forged).is_err(), "{name}");
        }
        let large = BTreeMap::from([("a".to_owned(), vec![0; MAX_CONFIGURATION])]);
        assert_matches!(encode_configuration(&large), Err(TrustError::TooLong { .. }));
        let names: Vec<_> = (0..=MAX_FILES).map(|n| n.to_string()).collect();
        assert!(encode_configuration(&files(&names.iter().map(String::as_str).collect::<Vec<_>>())).is_err());
    }
}
