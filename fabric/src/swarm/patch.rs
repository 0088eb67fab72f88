//! Describes an object by the parts that it shares with another one. This is a core without I/O.
//!
//! The client cuts an object that it has, the *base*, into chunks, and sends their fingerprints. The server cuts the
//! wanted object by the same rule. Its *patch* refers to the chunks that the client has, and contains the others.
//! So the server needs neither the base nor a history.

use std::collections::HashMap;
use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::content::CutRule;
use crate::id::Hash;
use crate::store::MAX_OBJECT;

const WHAT: &str = "patch";
/// Smaller chunks than those of blobs: a typical change is one line of text. Both sides need the same rule to save bytes.
const RULE: CutRule = CutRule { min: 1024, average: 4096, max: 16 * 1024, min_frame: None };
/// Bytes of a fingerprint: the start of a chunk's hash. The hash of the whole object verifies the result.
pub(crate) const FINGERPRINT: usize = 16;
/// Most chunks of an object.
pub(crate) const MAX_CHUNKS: usize = MAX_OBJECT / RULE.min + 1;
/// Longest patch: a whole object, and a few bytes for each chunk.
pub(crate) const MAX_PATCH: usize = MAX_OBJECT + 8 * MAX_CHUNKS;

/// The next part of an object.
#[derive(Debug, Serialize, Deserialize)]
enum Part {
    /// The chunks of the base with these indexes.
    Known(Range<usize>),
    New(Vec<u8>),
}

/// An object that the client has.
#[derive(Debug)]
pub(crate) struct Base {
    object: Bytes,
    chunks: Vec<Range<usize>>,
    /// The fingerprints of its chunks, one after the other.
    pub(crate) fingerprints: Vec<u8>,
}

impl Base {
    /// Cuts `object` into chunks. Ignores the bytes beyond `MAX_OBJECT`.
    pub(crate) fn new(mut object: Bytes) -> Self {
        object.truncate(MAX_OBJECT);
        let mut chunks = Vec::new();
        let mut fingerprints = Vec::new();
        let mut start = 0;
        for chunk in cut(&object) {
            chunks.push(start..start + chunk.len());
            start += chunk.len();
            fingerprints.extend(fingerprint(chunk));
        }
        Self { object, chunks, fingerprints }
    }

    /// Returns the object that `patch` describes; `None` if the patch is malformed, or the object too long.
    pub(crate) fn apply(&self, mut patch: &[u8]) -> Option<Vec<u8>> {
        let mut object = Vec::new();
        while !patch.is_empty() {
            let (part, rest) = postcard::take_from_bytes(patch).ok()?;
            let bytes = match &part {
                Part::New(bytes) => bytes,
                Part::Known(indexes) => {
                    let chunks = self.chunks.get(indexes.clone())?;
                    self.object.get(chunks.first()?.start..chunks.last()?.end)?
                }
            };
            if object.len() + bytes.len() > MAX_OBJECT {
                return None;
            }
            object.extend_from_slice(bytes);
            patch = rest;
        }
        Some(object)
    }
}

/// Returns the patch that turns the base with these `fingerprints` into `object`.
pub(crate) fn make(object: &[u8], fingerprints: &[u8]) -> Option<Vec<u8>> {
    let (in_order, _) = fingerprints.as_chunks::<FINGERPRINT>();
    let indexes: HashMap<_, usize> = in_order.iter().zip(0..).collect();
    let mut parts = Vec::new();
    for chunk in cut(object) {
        let own = fingerprint(chunk);
        if let Some(Part::Known(run)) = parts.last_mut()
            && in_order.get(run.end).is_some_and(|next| *next == own)
        {
            run.end += 1;
        } else if let Some(&index) = indexes.get(&own) {
            parts.push(Part::Known(index..index + 1));
        } else {
            parts.push(Part::New(chunk.to_vec()));
        }
    }
    let mut patch = Vec::new();
    for part in &parts {
        patch.extend(codec::encode(WHAT, part).ok()?);
    }
    Some(patch)
}

fn cut(mut object: &[u8]) -> Vec<&[u8]> {
    let mut lengths = Vec::new();
    RULE.cut(object, true, &mut lengths);
    lengths.into_iter().filter_map(|length| object.split_off(..length as usize)).collect()
}

fn fingerprint(chunk: &[u8]) -> [u8; FINGERPRINT] {
    Hash::of(chunk).as_bytes().first_chunk().copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn machines(count: usize) -> String {
        (0..count).map(|n| format!("[node.n{n}]\naddress = '10.0.{}.{}'\n", n / 250, n % 250)).collect()
    }

    #[test]
    fn a_changed_line_costs_a_few_chunks_at_any_size() {
        for count in [1_000, 100_000] {
            let old = machines(count);
            let new = old.replace("[node.n500]\n", "[node.n500]\ngroup = 'gpu'\n");
            let base = Base::new(old.into());
            let patch = make(new.as_bytes(), &base.fingerprints).unwrap();
            assert!(patch.len() < 2 * RULE.max, "{} bytes for {count} machines", patch.len());
            assert_eq!(base.apply(&patch).unwrap(), new.as_bytes());
        }
    }

    #[test]
    fn the_longest_object_fits_into_a_patch_and_no_patch_makes_a_longer_one() {
        let object = vec![7; MAX_OBJECT];
        let base = Base::new(object.clone().into());
        assert!(base.fingerprints.len() <= MAX_CHUNKS * FINGERPRINT);
        assert!(make(&object, &[]).unwrap().len() <= MAX_PATCH);
        let whole = make(&object, &base.fingerprints).unwrap();
        assert!(base.apply(&whole).unwrap() == object);
        assert_eq!(base.apply(&whole.repeat(2)), None);
    }

    proptest! {
        #[test]
        fn a_patch_gives_the_object(
            old in vec(any::<u8>(), 0..30_000),
            edits in vec((any::<prop::sample::Index>(), 0..3_000usize, vec(any::<u8>(), 0..50)), 0..4),
        ) {
            let mut new = old.clone();
            for (place, removed, added) in edits {
                let start = place.index(new.len() + 1);
                new.splice(start..new.len().min(start + removed), added);
            }
            let base = Base::new(old.into());
            prop_assert_eq!(base.apply(&make(&new, &base.fingerprints).unwrap()), Some(new));
        }

        #[test]
        fn any_bytes_are_applied_or_refused(patch in vec(0..4u8, 0..12)) {
            let base = Base::new(machines(500).into());
            prop_assert!(base.apply(&patch).is_none_or(|object| object.len() <= MAX_OBJECT));
        }
    }
}
