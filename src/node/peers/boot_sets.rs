//! The boot set of a root: the chunks that machines have read while they booted it.
//!
//! The set only decides the order of a download, so it needs a size limit but no trust. A machine that has read many chunks
//! outside the known set writes them into a few records. The key of each is the root's id and a number; the value lists runs of
//! chunks, each by its distance from the one before and its length. Readers take the union.

use std::ops::Range;

use fabric::bitfield::Bitfield;
use fabric::codec;
use fabric::content::BlobIndex;
use fabric::swarm::{MAX_VALUE, NewRecord, Record};

use crate::tables::Contents;
use crate::topic::{self, BOOT_SETS};

/// Name of a value in errors.
const NAME: &str = "boot set";
/// Most bytes of a boot set. Debian reads 20 MB; drivers for GPUs add to that.
const MAX_BYTES: u64 = 256 << 20;
/// Most records that one machine writes, and that are read for one root.
const MAX_OWN: u8 = 4;
const MAX_RECORDS: usize = 64;
/// Runs in one record. Each takes at most seven bytes, because a blob has fewer than 2^28 chunks and a run is short.
const RUNS: usize = MAX_VALUE / 7;
/// A machine writes only if the known set lacks more than one in this many of the chunks that it has read.
const NEW_PART: u64 = 8;

/// The records of the boot sets of all roots. They stay encoded, because decoding one needs the index of its root.
pub(crate) struct BootSets(pub(crate) Vec<Record>);

impl Contents for BootSets {
    const TOPIC: u8 = BOOT_SETS;

    fn decode(records: Vec<Record>) -> Self {
        Self(records)
    }
}

/// Returns the boot set of the blob of `index`; empty if none is known.
pub(crate) fn known(index: &BlobIndex, records: &[Record]) -> Bitfield {
    let mut set = Bitfield::empty(index.count());
    let mut bytes = 0;
    for record in of(index, records).take(MAX_RECORDS) {
        let mut end = 0_u32;
        for (gap, count) in codec::decode_prefix::<Vec<(u32, u32)>>(NAME, &record.value).unwrap_or_default() {
            let start = end.saturating_add(gap);
            end = start.saturating_add(count).min(index.count());
            for chunk in start..end {
                bytes += if set.has(chunk) { 0 } else { length(index, chunk) };
                if bytes > MAX_BYTES {
                    return set;
                }
                set.insert(chunk);
            }
        }
    }
    set
}

/// Returns what a machine adds to the `records` when it has read the chunks `reads`, oldest first.
pub(crate) fn additions(index: &BlobIndex, records: &[Record], reads: &[u32]) -> Vec<NewRecord> {
    let known = known(index, records);
    let mut new = Bitfield::empty(index.count());
    let mut all_bytes = 0;
    let mut new_bytes = 0;
    for &chunk in reads {
        let length = length(index, chunk);
        all_bytes += length;
        if all_bytes <= MAX_BYTES && !known.has(chunk) && new.insert(chunk) {
            new_bytes += length;
        }
    }
    if new_bytes <= all_bytes.min(MAX_BYTES) / NEW_PART || of(index, records).count() >= MAX_RECORDS {
        return Vec::new();
    }
    let record = |(number, runs): (u8, &[Range<u32>])| {
        let mut relative = Vec::new();
        let mut end = 0;
        for run in runs {
            relative.push((run.start - end, run.end - run.start));
            end = run.end;
        }
        let value = codec::encode(NAME, &relative).ok()?;
        let key = [index.blob().0.as_bytes().as_slice(), &[number]].concat();
        Some(topic::record(BOOT_SETS, key, value))
    };
    let runs = joined(new.runs().collect(), RUNS * usize::from(MAX_OWN));
    (0..).zip(runs.chunks(RUNS)).filter_map(record).collect()
}

fn of<'a>(index: &BlobIndex, records: &'a [Record]) -> impl Iterator<Item = &'a Record> {
    let blob = index.blob();
    records
        .iter()
        .filter(move |record| record.topic == BOOT_SETS && record.key.starts_with(blob.0.as_bytes()))
}

fn length(index: &BlobIndex, chunk: u32) -> u64 {
    index.entry(chunk).map_or(0, |chunk| chunk.len.into())
}

/// Closes the smallest gaps between ascending `runs`, until at most `most` are left.
fn joined(runs: Vec<Range<u32>>, most: usize) -> Vec<Range<u32>> {
    let mut gaps: Vec<(u32, u32)> =
        runs.iter().zip(runs.iter().skip(1)).map(|(a, b)| (b.start - a.end, b.start)).collect();
    gaps.sort();
    let widest_closed = runs.len().checked_sub(most + 1).and_then(|last| gaps.get(last).copied());
    let mut joined: Vec<Range<u32>> = Vec::new();
    for run in runs {
        match joined.last_mut() {
            Some(last) if Some((run.start - last.end, run.start)) <= widest_closed => last.end = run.end,
            _ => joined.push(run),
        }
    }
    joined
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use fabric::content::ChunkEntry;
    use fabric::id::{BlobId, ChunkId, Hash, NodeId};
    use proptest::prelude::*;

    use super::*;

    fn index(name: &str, chunks: usize) -> BlobIndex {
        let entry = ChunkEntry { id: ChunkId(Hash::of(b"chunk")), len: 32 << 10 };
        BlobIndex::new(BlobId(Hash::of(name.as_bytes())), &vec![entry; chunks]).unwrap()
    }

    fn written(records: Vec<NewRecord>) -> Vec<Record> {
        let author = NodeId(Hash::of(b"author"));
        records
            .into_iter()
            .map(|NewRecord { topic, key, value, .. }| Record {
                topic,
                key,
                author,
                value,
                age: Duration::ZERO,
            })
            .collect()
    }

    #[test]
    fn a_machine_adds_only_what_is_new_and_worth_it() {
        let root = index("root", 5000);
        let reads: Vec<u32> = (0..80).map(|n| n * 50).collect();
        let mut records = written(additions(&root, &[], &reads));
        assert_eq!(known(&root, &records).iter().collect::<Vec<_>>(), reads);
        assert_eq!(known(&index("other", 5000), &records).count(), 0);
        assert!(additions(&root, &records, &[&reads[..], &[1, 2, 3]].concat()).is_empty());
        let with_gpu: Vec<u32> = reads.iter().copied().chain(4500..4600).collect();
        let added = written(additions(&root, &records, &with_gpu));
        assert_eq!(known(&root, &added).count(), 100);
        records.extend(added);
        assert_eq!(known(&root, &records).iter().collect::<Vec<_>>(), with_gpu);
    }

    #[test]
    fn no_record_makes_the_set_larger_than_its_limit() {
        let root = index("root", 100_000);
        let mut records = written(additions(&root, &[], &[0]));
        for runs in [vec![(0, u32::MAX)], vec![(u32::MAX, u32::MAX), (5, 5)]] {
            records[0].value = codec::encode(NAME, &runs).unwrap();
            assert!(u64::from(known(&root, &records).count()) * (32 << 10) <= MAX_BYTES);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn scattered_reads_fit_a_few_records_and_none_is_lost(reads in prop::collection::vec(0_u32..8000, 1..900)) {
            let root = index("root", 8000);
            let records = written(additions(&root, &[], &reads));
            prop_assert!(records.len() <= MAX_OWN.into() && records.iter().all(|record| record.value.len() <= MAX_VALUE));
            let known = known(&root, &records);
            prop_assert!(reads.iter().all(|chunk| known.has(*chunk)));
        }
    }
}
