//! The journal of a partial blob lists the runs of chunks that were written, in eight bytes each (first, count,
//! little-endian).
//!
//! It is only a hint, because the listed chunks are hashed again when the store is opened after a boot. So it needs no
//! checksums and no flushing, and a damaged journal does no harm.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::dir::Dir;
use super::error::StoreError;
use crate::bitfield::{Bitfield, Run};
use crate::content::MAX_CHUNKS;

const RECORD: u64 = 8;

/// The longest journal that is read (bytes): one record for each chunk of the largest blob.
const MAX_JOURNAL: u64 = RECORD * MAX_CHUNKS as u64;

pub(super) struct Journal {
    file: File,
    /// The offset of the next record, which overwrites any partly written one.
    end: u64,
}

impl Journal {
    /// Writes a new journal of the chunks `have` that replaces the one at `path`.
    pub(super) fn replace(dir: &Dir, path: &Path, have: &Bitfield) -> Result<Self, StoreError> {
        let bytes: Vec<u8> = have.runs().flat_map(|run| record(&run.into())).collect();
        dir.write_whole(path, &bytes)?;
        let file = File::options().write(true).open(path).map_err(|error| dir.error("open", path, error))?;
        Ok(Self { file, end: bytes.len() as u64 })
    }

    pub(super) fn append(&mut self, run: Run) -> io::Result<()> {
        self.file.write_all_at(&record(&run), self.end)?;
        self.end += RECORD;
        Ok(())
    }

    /// Reads which of a blob's `chunks` the journal at `path` lists; none if there is no journal.
    pub(super) fn read(dir: &Dir, path: &Path, chunks: u32) -> Result<Bitfield, StoreError> {
        let mut bytes = Vec::new();
        let read = File::open(path).and_then(|file| file.take(MAX_JOURNAL).read_to_end(&mut bytes));
        dir.if_exists("read", path, read)?;
        Ok(parse(&bytes, chunks))
    }
}

fn record(run: &Run) -> [u8; RECORD as usize] {
    (u64::from(run.count) << 32 | u64::from(run.first)).to_le_bytes()
}

/// Returns the chunks that the complete records in `bytes` list, ignoring numbers from `chunks` on.
fn parse(bytes: &[u8], chunks: u32) -> Bitfield {
    let mut listed = Bitfield::empty(chunks);
    for &[a, b, c, d, count @ ..] in bytes.as_chunks::<8>().0 {
        let first = u32::from_le_bytes([a, b, c, d]);
        listed.insert_all(first..first.saturating_add(u32::from_le_bytes(count)));
    }
    listed
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::store::StoreOptions;

    #[test]
    fn damage_at_the_end_does_not_affect_earlier_records() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("have");
        let store = Dir::open(&dir.path().join("store"), StoreOptions::default()).unwrap();
        let mut have = Bitfield::empty(10);
        have.insert_all(5..7);
        let mut journal = Journal::replace(&store, &path, &have).unwrap();
        journal.append(Run { first: 0, count: 1 }).unwrap();
        journal.file.write_all_at(&[1, 2, 3], journal.end).unwrap();
        have.insert(0);
        assert_eq!(Journal::read(&store, &path, 10).unwrap(), have);
        assert_eq!(Journal::read(&store, &dir.path().join("none"), 10).unwrap().count(), 0);
    }

    proptest! {
        #[test]
        fn parsing_keeps_the_set(runs in vec((0u32..40, prop_oneof![0u32..9, Just(u32::MAX)]), 0..20), chunks in 0u32..30) {
            let runs: Vec<_> = runs.into_iter().map(|(first, count)| Run { first, count }).collect();
            let set = |runs: &[Run]| {
                let ends = |run: &Run| run.first..run.first.saturating_add(run.count).min(chunks);
                runs.iter().flat_map(ends).collect::<BTreeSet<_>>()
            };
            let bytes: Vec<u8> = runs.iter().flat_map(record).collect();
            prop_assert_eq!(parse(&bytes, chunks).iter().collect::<BTreeSet<_>>(), set(&runs));
        }
    }
}
