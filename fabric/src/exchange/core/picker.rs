//! Picks the cell (a run of chunks) to request from a peer: the rarest one that the peer holds, that this node lacks and that
//! has not been requested.
//!
//! Works on whole words of the bitfields, so one choice costs a pass over cells / 64 words and a look at each
//! candidate.

use std::ops::Range;

use crate::bitfield::Bitfield;

/// The cells to choose from. All bitfields are over cells and of equal length.
#[derive(Clone)]
pub(crate) struct Picker<'a> {
    /// Cells that are not complete.
    pub(crate) missing: &'a Bitfield,
    /// Cells that have been requested.
    pub(crate) busy: &'a Bitfield,
    /// Cells that the peer holds.
    pub(crate) held: &'a Bitfield,
    /// For each cell, how many neighbours hold it.
    pub(crate) holders: &'a [u16],
    /// A range of cells, and optionally a set: only cells in both are chosen.
    pub(crate) window: Range<u32>,
    pub(crate) only: Option<&'a Bitfield>,
    /// A second set that a chosen cell must be in, besides `only`.
    pub(crate) among: Option<&'a Bitfield>,
}

impl Picker<'_> {
    /// Returns the rarest cell. Among equally rare ones it is the first at or after `start`, cyclically: a random
    /// `start` makes nodes with the same view choose differently.
    pub(crate) fn rarest(&self, start: u32) -> Option<u32> {
        let words = self.missing.words().len();
        let first = start as usize / 64 % words.max(1);
        let bit = start % 64;
        let below = (1_u64 << bit) - 1;
        let mut best: Option<(u16, u32)> = None;
        // The first word is visited twice: its upper part at the beginning, its lower part at the end.
        for step in 0..=words {
            let index = (first + step) % words.max(1);
            let mask = if step == 0 {
                !below
            } else if step == words {
                below
            } else {
                u64::MAX
            };
            let mut candidates = self.word(index) & mask;
            while candidates != 0 {
                let cell = u32::try_from(index * 64).unwrap_or(u32::MAX) + candidates.trailing_zeros();
                candidates &= candidates - 1;
                let holders = self.holders.get(cell as usize).copied().unwrap_or(u16::MAX);
                if self.window.contains(&cell) && best.is_none_or(|(fewest, _)| holders < fewest) {
                    if holders <= 1 {
                        return Some(cell);
                    }
                    best = Some((holders, cell));
                }
            }
        }
        best.map(|(_, cell)| cell)
    }

    /// Returns `cell` and the adjacent cells that may be requested and are as rare, as far as `fits` accepts them.
    pub(crate) fn stripe_around(&self, cell: u32, fits: impl Fn(Range<u32>) -> bool) -> Range<u32> {
        let rarity = |cell: u32| self.holders.get(cell as usize);
        let joins = |other: u32| self.allows(other) && rarity(other) == rarity(cell);
        let mut cells = cell..cell + 1;
        while joins(cells.end) && fits(cells.start..cells.end + 1) {
            cells.end += 1;
        }
        while cells.start > 0 && joins(cells.start - 1) && fits(cells.start - 1..cells.end) {
            cells.start -= 1;
        }
        cells
    }

    /// Whether `cell` may be requested from the peer.
    pub(crate) fn allows(&self, cell: u32) -> bool {
        self.missing.has(cell)
            && !self.busy.has(cell)
            && self.held.has(cell)
            && [self.only, self.among].into_iter().flatten().all(|set| set.has(cell))
    }

    /// Returns word `index` of the bitfield of all cells that `allows` accepts.
    fn word(&self, index: usize) -> u64 {
        let word = |bits: &Bitfield| bits.words().get(index).copied().unwrap_or(0);
        let sets = self.only.map_or(u64::MAX, word) & self.among.map_or(u64::MAX, word);
        word(self.missing) & !word(self.busy) & word(self.held) & sets
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn bits(flags: &[bool]) -> Bitfield {
        let mut bits = Bitfield::empty(u32::try_from(flags.len()).unwrap());
        for (index, _) in flags.iter().enumerate().filter(|(_, flag)| **flag) {
            bits.insert(u32::try_from(index).unwrap());
        }
        bits
    }

    proptest! {
        /// The oracle examines every cell, one by one, beginning at `start`.
        #[test]
        fn agrees_with_the_obvious_choice(
            cells in prop::collection::vec((any::<bool>(), prop::bool::weighted(0.2), any::<bool>(), 1_u16..5, any::<bool>()), 0..300),
            restricted in any::<bool>(),
            start in 0_u32..400,
            window in (0_u32..300, 0_u32..300),
        ) {
            let field = |get: fn(&(bool, bool, bool, u16, bool)) -> bool| bits(&cells.iter().map(get).collect::<Vec<_>>());
            let missing = field(|cell| cell.0);
            let busy = field(|cell| cell.1);
            let held = field(|cell| cell.2);
            let holders: Vec<u16> = cells.iter().map(|cell| cell.3).collect();
            let only = field(|cell| cell.4);
            let only = restricted.then_some(&only);
            let window = window.0..window.1;
            let among = field(|cell| cell.3 % 3 != 0);
            let among = (start % 2 == 0).then_some(&among);
            let choice = Picker { missing: &missing, busy: &busy, held: &held, holders: &holders, window, only, among };
            let count = u32::try_from(cells.len()).unwrap();
            let words = count.div_ceil(64).max(1);
            let start = start % (words * 64);
            let obvious = (0..words * 64)
                .map(|step| (start + step) % (words * 64))
                .filter(|&cell| choice.allows(cell) && choice.window.contains(&cell))
                .min_by_key(|&cell| holders[cell as usize]);
            prop_assert_eq!(choice.rarest(start), obvious);
        }
    }
}
