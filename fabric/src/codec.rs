//! The crate's encoding: postcard, made strict where that matters.
//!
//! Postcard accepts over-long integers and ignores bytes after a value. So everything hashed or signed is hashed and
//! signed as received and never encoded again, and [`decode`] refuses trailing bytes. Messages between nodes use
//! [`decode_prefix`], so that later versions can add fields.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Why a value cannot be encoded or decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The bytes do not encode the expected value.
    #[error("malformed {what}")]
    Malformed {
        /// The expected value.
        what: &'static str,
    },
    /// Bytes follow the value.
    #[error("{extra} bytes follow the {what}")]
    Trailing {
        /// The expected value.
        what: &'static str,
        /// Number of additional bytes.
        extra: usize,
    },
    /// The value cannot be encoded.
    #[error("cannot encode {what}")]
    Encode {
        /// The value.
        what: &'static str,
    },
}

/// Encodes `value`; `what` names it in errors.
///
/// # Errors
/// [`CodecError::Encode`] for values that postcard cannot represent (sequences of unknown length).
pub fn encode<T: Serialize>(what: &'static str, value: &T) -> Result<Vec<u8>, CodecError> {
    postcard::to_vec(value).map_err(|_| CodecError::Encode { what })
}

/// Decodes a value that must fill `bytes` exactly; `what` names it in errors.
///
/// # Errors
/// [`CodecError::Malformed`] or [`CodecError::Trailing`].
pub fn decode<T: DeserializeOwned>(what: &'static str, bytes: &[u8]) -> Result<T, CodecError> {
    let (value, rest) = postcard::take_from_bytes(bytes).map_err(|_| CodecError::Malformed { what })?;
    if rest.is_empty() { Ok(value) } else { Err(CodecError::Trailing { what, extra: rest.len() }) }
}

/// Decodes a value at the start of `bytes` and ignores what follows: fields that a later version of the program added.
///
/// # Errors
/// [`CodecError::Malformed`].
pub fn decode_prefix<T: DeserializeOwned>(what: &'static str, bytes: &[u8]) -> Result<T, CodecError> {
    postcard::from_bytes(bytes).map_err(|_| CodecError::Malformed { what })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trailing_bytes_are_refused_or_ignored() {
        let mut bytes = encode("pair", &(7u32, "x")).unwrap();
        assert_eq!(decode::<(u32, String)>("pair", &bytes), Ok((7, "x".into())));
        bytes.push(0);
        assert_eq!(
            decode::<(u32, String)>("pair", &bytes),
            Err(CodecError::Trailing { what: "pair", extra: 1 })
        );
        assert_eq!(decode_prefix::<(u32, String)>("pair", &bytes), Ok((7, "x".into())));
        assert_eq!(decode::<(u32, String)>("pair", &[7]), Err(CodecError::Malformed { what: "pair" }));
    }
}
