//! Cuts a blob into chunks: before zstd frames, and elsewhere by FastCDC (Xia et al., USENIX ATC 2016; the crate's
//! `v2020` variant, normalization level 1).
//!
//! A cut depends only on the bytes around it, so two versions of a blob share all unchanged chunks, even if they have
//! moved. In a compressed root filesystem each block of a file is a separate frame (RFC 8878 section 3.1.1) and changes
//! as a whole, so cuts between frames separate changed from unchanged bytes. Four bytes that only look like the
//! beginning of a frame do no harm.
//!
//! The sizes are part of the content format: other sizes give the same bytes a different index, which shares few chunks
//! with this one. `docs/internals/benchmarks.md` has the measurements behind them.

use fastcdc::v2020::FastCDC;
use memchr::memmem;

/// Shortest chunk of FastCDC in bytes, except for the last of a blob.
pub const MIN_CHUNK: usize = 8 * 1024;

/// Target size of FastCDC in bytes; measured means are about a quarter above it.
/// With smaller chunks versions share more, but each chunk costs 36 bytes of index.
pub const AVERAGE_CHUNK: usize = 32 * 1024;

/// Longest chunk in bytes: the most traffic that one bad chunk can waste.
pub const MAX_CHUNK: usize = 128 * 1024;

/// Shortest chunk before a frame in bytes: smaller frames stay together.
/// A third of the files of a root filesystem are smaller and would double its index.
pub const MIN_FRAME_CHUNK: usize = 1024;

/// A cutting rule: [`CutRule::FORMAT`], or another one to compare it with. All sizes are even numbers of bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CutRule {
    /// The shortest chunk that FastCDC cuts.
    pub min: usize,
    /// The target size.
    pub average: usize,
    /// The longest chunk.
    pub max: usize,
    /// The shortest chunk before a frame; `None` to ignore frames.
    pub min_frame: Option<usize>,
}

/// The first bytes of a zstd frame.
const FRAME: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// Cuts `bytes`, which begin at a cut, and appends the lengths of the chunks to `lengths`.
///
/// Returns how many bytes were cut. With `end` false, up to [`MAX_CHUNK`] - 1 bytes remain, because their cut depends
/// on the next bytes: pass them again together with those. With `end` true, all bytes are cut.
pub fn cut(bytes: &[u8], end: bool, lengths: &mut Vec<u32>) -> usize {
    CutRule::FORMAT.cut(bytes, end, lengths)
}

impl CutRule {
    /// The rule of the content format.
    pub const FORMAT: Self =
        Self { min: MIN_CHUNK, average: AVERAGE_CHUNK, max: MAX_CHUNK, min_frame: Some(MIN_FRAME_CHUNK) };

    /// Like [`cut`], but uses this rule.
    pub fn cut(&self, bytes: &[u8], end: bool, lengths: &mut Vec<u32>) -> usize {
        let gear = FastCDC::new(bytes, self.min, self.average, self.max);
        let searched = if self.min_frame.is_some() { bytes } else { &[] };
        let mut frames = memmem::find_iter(searched, &FRAME).peekable();
        let mut start = 0;
        while start < bytes.len() && (end || bytes.len() - start >= self.max) {
            let nearest = start + self.min_frame.unwrap_or(0).max(1);
            while frames.next_if(|&frame| frame < nearest).is_some() {}
            let next = match frames.peek() {
                Some(&frame) if frame + FRAME.len() <= start + self.max => frame,
                _ => gear.cut(start, bytes.len() - start).1,
            };
            lengths.push(u32::try_from(next - start).unwrap_or(u32::MAX));
            start = next;
        }
        start
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns pseudo-random bytes.
    fn noise(seed: u64, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
        bytes
    }

    /// The oracle cuts the whole blob at once.
    fn whole(bytes: &[u8]) -> Vec<u32> {
        let mut lengths = Vec::new();
        assert_eq!(cut(bytes, true, &mut lengths), bytes.len());
        lengths
    }

    #[test]
    fn an_empty_blob_has_no_chunk_and_a_short_one_has_one() {
        assert_eq!(whole(&[]), Vec::<u32>::new());
        assert_eq!(whole(&[7]), vec![1]);
        assert_eq!(whole(&vec![0; MAX_CHUNK + 1]), vec![128 * 1024, 1]);
    }

    #[test]
    fn the_cutting_rule_stays_as_it_is() {
        let lengths = whole(&noise(1, 512 * 1024));
        assert_eq!(lengths, PINNED, "changing the cut points requires a new content format");
    }

    const PINNED: &[u32] =
        &[34830, 48574, 68346, 39685, 42356, 40534, 25542, 16513, 92549, 46322, 36701, 32336];

    #[test]
    fn a_frame_begins_a_chunk_unless_the_chunk_would_be_tiny_or_too_long() {
        let mut bytes = noise(3, 2 * MAX_CHUNK);
        for at in [700, 1024, 2000, 9000, 9000 + MAX_CHUNK - 3] {
            bytes[at..at + 4].copy_from_slice(&FRAME);
        }
        // 700 and 2000 are too near to a cut, and the last frame begins one byte too late.
        let lengths = whole(&bytes);
        assert_eq!(lengths[..2], [1024, 7976]);
        let later: Vec<u32> = lengths
            .iter()
            .scan(0, |end, len| {
                *end += len;
                Some(*end)
            })
            .skip(2)
            .collect();
        let frame = (9000 + MAX_CHUNK - 3) as u32;
        assert!(later[0] < frame && later.contains(&frame), "{later:?}");
    }

    #[test]
    fn a_changed_frame_is_a_changed_chunk() {
        let frame = |seed: u64, len: usize| [FRAME.to_vec(), noise(seed, len)].concat();
        let old: Vec<Vec<u8>> =
            (0..200).map(|seed| frame(seed, 100 + (seed as usize * 7919) % 50_000)).collect();
        let mut new = old.clone();
        for changed in [3, 90, 91, 170] {
            new[changed] = frame(1000 + changed as u64, 12_345);
        }
        let index = |frames: &[Vec<u8>]| crate::content::index_bytes(&frames.concat()).unwrap();
        let difference = crate::content::Difference::of(&index(&new), [&index(&old)]);
        let neighbours = 4 * MIN_FRAME_CHUNK as u64;
        assert!((4 * 12_349..4 * 12_349 + neighbours).contains(&difference.fetched_bytes), "{difference:?}");
    }

    #[test]
    fn an_insertion_changes_few_chunks() {
        let old = noise(2, 4 << 20);
        let mut new = old.clone();
        new.splice(2_000_000..2_000_000, *b"inserted");
        let chunks = |bytes: &[u8]| {
            let mut rest = bytes;
            whole(bytes)
                .into_iter()
                .map(|len| {
                    let (chunk, after) = rest.split_at(len as usize);
                    rest = after;
                    blake3::hash(chunk)
                })
                .collect::<std::collections::HashSet<_>>()
        };
        let old = chunks(&old);
        let new = chunks(&new);
        assert!(
            new.difference(&old).count() <= 3,
            "{} of {} differ",
            new.difference(&old).count(),
            new.len()
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn a_blob_given_in_pieces_has_the_same_cuts(
            seed: u64,
            len in 0usize..900_000,
            step in 1usize..400_000,
            frames in prop::collection::vec(0usize..900_000, 0..40),
        ) {
            let mut bytes = noise(seed, len);
            for frame in frames {
                let to = bytes.iter_mut().skip(frame).zip(FRAME);
                to.for_each(|(to, byte)| *to = byte);
            }
            let mut lengths = Vec::new();
            let mut start = 0;
            for end in (step..len).step_by(step).chain([len]) {
                start += cut(&bytes[start..end], end == len, &mut lengths);
            }
            prop_assert_eq!(start, len);
            prop_assert!(lengths.iter().all(|&len| (1..=MAX_CHUNK).contains(&(len as usize))));
            prop_assert!(lengths.iter().rev().skip(1).all(|&len| len as usize >= MIN_FRAME_CHUNK));
            prop_assert_eq!(lengths, whole(&bytes));
        }
    }
}
