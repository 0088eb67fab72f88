//! Computes the erase code of a disk with data: a hash of the places that change when somebody uses it.
//!
//! An operator lists the code in `erase` to allow erasing the disk with exactly this content.
//!
//! Configurations hold codes, so what is hashed must stay the same. The *short* code covers the first 3 MiB and the last
//! 512 KiB. It is the disk's code if every partition begins there, and every signature is there. Otherwise the code also
//! covers both ends of every partition, and the short one, which release 0.1.4 shows for any disk, allows nothing.

use std::fs::File;
use std::io;

use config::configuration::layer::scratch::CODE_DIGITS;

use super::label::SECTOR;
use crate::disk::layout::Extent;
use crate::disk::probe::{self, ENDS, MARK_AT, read};
use crate::disk::signature::{Confidence, Ends};
use crate::disk::tables;

/// Bytes at the start and at the end that the short code covers.
const SHORT_HEAD: u64 = 3 * ENDS;
const SHORT_TAIL: u64 = ENDS / 2;

/// The permission to erase a disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Code {
    /// The code that `erase` must list.
    pub(super) valid: String,
    /// Codes that stand for a part of the content. An entry that lists one gets a message why it has no effect.
    pub(super) partial: Vec<String>,
}

impl From<String> for Code {
    fn from(valid: String) -> Self {
        Self { valid, partial: Vec::new() }
    }
}

/// What is known about a disk besides its content.
#[derive(Debug, Clone, Copy)]
pub(super) struct Shape<'a> {
    pub(super) serial: &'a str,
    /// The disk's size and its block size in bytes.
    pub(super) size: u64,
    pub(super) block: u64,
    /// The partitions that the kernel knows. They count if the table is neither GPT nor MBR.
    pub(super) partitions: &'a [Extent],
}

/// Returns a short hash of `parts`.
pub(super) fn digest(parts: &[&[u8]]) -> String {
    let mut hasher = blake3::Hasher::new();
    for part in parts {
        hasher.update(&(part.len() as u64).to_le_bytes()).update(part);
    }
    hasher.finalize().to_hex().chars().take(CODE_DIGITS).collect()
}

/// Returns the code of all that is on a disk. A label that an interrupted attempt has added does not change it.
pub(super) fn of_data(disk: &File, shape: Shape<'_>) -> io::Result<Code> {
    let Shape { serial, size, block, .. } = shape;
    let part = |start: u64, end: u64| read(disk, start, (end - start) as usize);
    let short = digest(&[
        serial.as_bytes(),
        &size.to_le_bytes(),
        &part(0, MARK_AT)?,
        &part(MARK_AT + SECTOR as u64, ENDS)?,
        &part(ENDS, SHORT_HEAD)?,
        &part(size.saturating_sub(SHORT_TAIL), size)?,
    ]);
    let listed = tables::extents(disk, size, block)?;
    let partitions = if listed.is_empty() { shape.partitions } else { &listed };
    let is_covered = |at: u64| at < SHORT_HEAD || at >= size.saturating_sub(SHORT_TAIL);
    let mut long = short.clone();
    let mut is_short_enough = true;
    for place in [&Extent { start: 0, length: size }].into_iter().chain(partitions) {
        let ends = without_label(probe::ends(disk, *place)?, *place);
        is_short_enough &= place.start + ENDS <= SHORT_HEAD
            && ends.signatures().iter().all(|signature| {
                signature.confidence == Confidence::Hint || is_covered(place.start + signature.at)
            });
        long = digest(&[long.as_bytes(), &place.start.to_le_bytes(), &ends.head, &ends.tail]);
    }
    Ok(if is_short_enough { short.into() } else { Code { valid: long, partial: vec![short] } })
}

/// Replaces the sector of the label with zeros, in the `ends` of `place`.
fn without_label(mut ends: Ends, place: Extent) -> Ends {
    let tail_at = place.start + place.length - ends.tail.len() as u64;
    for (start, bytes) in [(place.start, &mut ends.head), (tail_at, &mut ends.tail)] {
        let at = MARK_AT.checked_sub(start).map(|at| at as usize);
        at.and_then(|at| bytes.get_mut(at..at + SECTOR)).unwrap_or_default().fill(0);
    }
    ends
}
