//! The chunks that one neighbour holds of one blob, according to its messages.
//!
//! A *cell* is a run of chunks, and the unit of requests. A seeder *governs* (super-seeds) when many nodes fetch at once: it
//! offers each of them different cells. To *import* a cell is to fetch it from another rack.

use std::collections::VecDeque;
use std::ops::Range;

use super::grid::Grid;
use crate::bitfield::Bitfield;

/// Most offers kept for one seeder. It offers only what it can send in a fraction of a second.
const MAX_OFFERS: usize = 4096;

/// Where a neighbour's cells count: see [`imports`](super::imports).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    /// In our rack.
    Near,
    /// In another rack.
    Far,
    /// The neighbour does not count as a holder: see `View::side`.
    Nowhere,
}

/// A neighbour's part of a blob. Changes go through [`Blob`](super::blob::Blob), which counts holders.
///
/// | flag | set by | cleared by |
/// |---|---|---|
/// | `interested` | message `Interested` | message `NotInterested` |
/// | `quiet` | message `Quiet` | messages `Interested` and `NotInterested` |
/// | `sharing` | message `Sharing` with the rule of this version | message `Dropped` |
/// | `governed` | message `Offer` | message `Open` |
/// | `opened` | message `Open` after an `Offer` | never |
/// | `exhausted` | `schedule.rs`, when there is nothing to ask of the neighbour | see below |
/// | `far` | the neighbour's [`PeerHint`](super::PeerHint) | its next hint |
/// | `failing` | a request to the neighbour that failed | a request to the neighbour that succeeded |
/// | `crawls` | `crawl.rs`, when the neighbour is slow and so is the fetch | a faster answer |
/// | `denied` | a request for chunks that the neighbour did not hold | `seek.rs`, which asks for its bitfield |
///
/// `exhausted` is cleared by new chunks or offers of the neighbour; a request for the blob that failed or was cancelled;
/// cells that may now be imported; starvation.
#[derive(Debug)]
pub(crate) struct View {
    /// Chunks that the neighbour holds.
    pub(crate) have: Bitfield,
    /// Cells all of whose chunks the neighbour holds.
    pub(crate) cells: Bitfield,
    /// Number of chunks in `cells`.
    whole: u32,
    /// The neighbour wants to know which chunks we hold.
    pub(crate) interested: bool,
    /// The neighbour has enough other suppliers: see [`partners`](super::partners).
    pub(crate) quiet: bool,
    /// The neighbour keeps a share of the blob, by the same rule as this node.
    pub(crate) sharing: bool,
    /// The neighbour wants requests only for the cells that it offers.
    pub(crate) governed: bool,
    /// The neighbour has stopped governing, because one full copy was out or nobody took its offers.
    pub(crate) opened: bool,
    /// Cells that the neighbour offered, in its order.
    pub(crate) offers: VecDeque<u32>,
    /// There is nothing to ask of the neighbour until something changes.
    pub(crate) exhausted: bool,
    /// The neighbour is in another rack.
    pub(crate) far: bool,
    /// The last request to the neighbour failed.
    pub(crate) failing: bool,
    /// The neighbour is in our rack, but so slow that the rack does not wait for it.
    pub(crate) crawls: bool,
    /// The neighbour may hold more than `have`: a whole run was removed because the neighbour lacked some chunk of that run.
    pub(crate) denied: bool,
    /// Where the neighbour's cells have been counted.
    pub(crate) counted: Side,
}

impl View {
    pub(crate) fn new(grid: &Grid, far: bool) -> Self {
        Self {
            have: Bitfield::empty(grid.chunks()),
            cells: Bitfield::empty(grid.cells()),
            whole: 0,
            interested: false,
            quiet: false,
            sharing: false,
            governed: false,
            opened: false,
            offers: VecDeque::new(),
            exhausted: false,
            far,
            failing: false,
            crawls: false,
            denied: false,
            counted: if far { Side::Far } else { Side::Near },
        }
    }

    /// Returns whether the neighbour counts as a holder in our rack, in another rack, or not at all.
    ///
    /// A seeder that governs does not count as a holder. One that has governed counts only for other racks, which must
    /// import what it alone holds. If it counted in its own rack, that rack would wait for the seeder's uplink, although
    /// the other nodes together hold the same cells.
    pub(crate) fn side(&self) -> Side {
        match (self.failing || self.governed, self.far) {
            (true, _) => Side::Nowhere,
            (false, true) => Side::Far,
            (false, false) if self.opened || self.crawls => Side::Nowhere,
            (false, false) => Side::Near,
        }
    }

    /// Whether the neighbour fetches the whole blob.
    pub(crate) fn fetching(&self) -> bool {
        self.interested && !self.complete() && !self.sharing
    }

    /// Whether the neighbour holds the whole blob.
    pub(crate) fn complete(&self) -> bool {
        self.have.is_full()
    }

    /// Whether the neighbour holds chunks of cells that it does not hold whole.
    pub(crate) fn has_partial_cells(&self) -> bool {
        self.have.count() > self.whole
    }

    /// Adds `chunks`; calls `gained` for each cell that this completes.
    pub(crate) fn add(&mut self, grid: &Grid, chunks: Range<u32>, mut gained: impl FnMut(u32)) {
        if self.have.insert_all(chunks.clone()) == 0 {
            return;
        }
        self.exhausted = false;
        for cell in grid.cells_of(chunks) {
            let chunks = grid.chunks_of(cell..cell + 1);
            if !self.cells.has(cell) && self.have.has_all(chunks.clone()) {
                self.cells.insert(cell);
                self.whole += chunks.end - chunks.start;
                gained(cell);
            }
        }
    }

    /// Removes `chunks`; calls `lost` for each cell that was complete and is not any more.
    pub(crate) fn remove(&mut self, grid: &Grid, chunks: Range<u32>, mut lost: impl FnMut(u32)) {
        self.have.remove_all(chunks.clone());
        for cell in grid.cells_of(chunks) {
            if self.cells.remove(cell) {
                let chunks = grid.chunks_of(cell..cell + 1);
                self.whole -= chunks.end - chunks.start;
                lost(cell);
            }
        }
    }

    /// Adds `cells` to its offers.
    pub(crate) fn offer(&mut self, cells: Range<u32>) {
        let room = MAX_OFFERS.saturating_sub(self.offers.len());
        self.offers.extend(cells.take(room));
        self.exhausted = false;
    }
}
