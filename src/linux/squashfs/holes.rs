//! Finds the pages of zeros in a file's content, which can stay holes in a sparse file.

/// Smallest hole: a page of memory.
pub(super) const PAGE: usize = 4096;

/// Returns the parts of `piece` without its holes, in whole pages, with their offsets.
pub(super) fn data_runs(piece: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    let zero = |page: &&[u8]| page.iter().all(|byte| *byte == 0);
    let mut at = 0;
    std::iter::from_fn(move || {
        loop {
            let rest = piece.get(at..).filter(|rest| !rest.is_empty())?;
            let begin = at;
            let data = rest.chunks(PAGE).take_while(|page| !zero(page)).map(<[u8]>::len).sum::<usize>();
            if data > 0 {
                at += data;
                return Some((begin as u64, piece.get(begin..at)?));
            }
            at += rest.chunks(PAGE).take_while(zero).map(<[u8]>::len).sum::<usize>();
        }
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_data_runs_reconstruct_the_piece(pages in prop::collection::vec((any::<bool>(), 1_usize..3), 0..8), tail in 0_usize..4096) {
            let mut piece: Vec<u8> = pages.iter().flat_map(|(data, count)| vec![u8::from(*data); count * PAGE]).collect();
            piece.extend(vec![1; tail]);
            let mut again = vec![0; piece.len()];
            let mut end = 0;
            for (at, run) in data_runs(&piece) {
                let at = usize::try_from(at).unwrap();
                prop_assert!(at >= end && !run.is_empty());
                end = at + run.len();
                again[at..end].copy_from_slice(run);
                prop_assert!(run.chunks(PAGE).all(|page| page.iter().any(|byte| *byte != 0)));
            }
            prop_assert_eq!(again, piece);
        }
    }
}
