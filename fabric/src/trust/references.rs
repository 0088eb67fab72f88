//! Lists the blobs that signed statements name, for garbage collection.
//!
//! The payload of every kind from 5 on, and of every new format of an older kind, begins with this list, a
//! `Vec<BlobRef>`. So a program can collect garbage even in a store with statements of later versions.

use super::error::TrustError;
use super::release::SignedRelease;
use super::signed::parts;
use crate::codec;
use crate::content::BlobRef;

/// Lists the blobs that `object` names. Signatures are not verified again. Objects that no operator signed name none.
///
/// # Errors
/// [`TrustError`] if a signed statement is malformed.
pub fn references(object: &[u8]) -> Result<Vec<BlobRef>, TrustError> {
    let Some((kind, format, payload)) = parts(object) else { return Ok(Vec::new()) };
    match (kind, format) {
        // A release in format 1.
        (1, 1) => Ok(SignedRelease::decode(object)?.unverified()?.blobs().copied().collect()),
        // Settings, the memberships of earlier versions, and heads.
        (2, ..=4) | (3 | 4, 1) => Ok(Vec::new()),
        _ => {
            let what = "list of blobs in a statement of a later version";
            codec::decode_prefix(what, payload).map_err(|_| TrustError::Malformed { what })
        }
    }
}
