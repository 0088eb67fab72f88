//! A blob that is being fetched: the missing cells, and those requested.
//!
//! A cell is a run of consecutive chunks, and the unit of requests.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use super::grid::Grid;
use super::peer::NeighbourId;
use super::time::Time;
use super::view::View;
use crate::bitfield::{Bitfield, Run};
use crate::id::BlobId;

/// Identifies a request; its answer carries the same id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// The state of one fetch. The requests themselves are [`InFlightRequest`]s, kept for all blobs together.
#[derive(Debug)]
pub(crate) struct FetchState {
    /// Cells that are not complete.
    pub(crate) missing: Bitfield,
    /// Marks the cells for which a request is under way.
    pub(crate) busy: Bitfield,
    /// Counts the requests beyond the first, for each cell that has several under way.
    racing: BTreeMap<u32, u32>,
    /// When the fetch began, and when bytes last arrived.
    pub(crate) began: Time,
    pub(crate) progress: Time,
    /// When more neighbours were last requested: see [`seek`](super::seek).
    pub(crate) sought: Time,
    /// How many neighbours hold chunks and may be asked; `None` if they must be counted again.
    pub(crate) suppliers: Option<u32>,
    /// Whether the other nodes that fetch the blob held more of it at the last full scheduling pass.
    pub(crate) behind: bool,
}

impl FetchState {
    /// Starts to fetch all cells but `held`.
    pub(crate) fn new(now: Time, held: &Bitfield) -> Self {
        Self {
            missing: held.complement(),
            busy: Bitfield::empty(held.len()),
            racing: BTreeMap::new(),
            began: now,
            progress: now,
            sought: now,
            suppliers: None,
            behind: false,
        }
    }

    /// Whether every missing cell has been requested.
    pub(crate) fn all_asked(&self) -> bool {
        self.missing.words().iter().zip(self.busy.words()).all(|(missing, busy)| missing & !busy == 0)
    }

    /// Records a request for `cells`.
    pub(crate) fn asked(&mut self, cells: Range<u32>) {
        for cell in cells {
            if !self.busy.insert(cell) {
                *self.racing.entry(cell).or_default() += 1;
            }
        }
    }

    /// Records the end of a request for `cells`.
    pub(crate) fn over(&mut self, cells: Range<u32>) {
        for cell in cells {
            match self.racing.get_mut(&cell) {
                Some(more) if *more > 1 => *more -= 1,
                Some(_) => {
                    self.racing.remove(&cell);
                }
                None => {
                    self.busy.remove(cell);
                }
            }
        }
    }

    /// Returns the number of cells with several requests.
    pub(crate) fn races(&self) -> usize {
        self.racing.len()
    }

    /// Whether one of `cells` has several requests.
    pub(crate) fn raced(&self, mut cells: Range<u32>) -> bool {
        cells.any(|cell| self.racing.contains_key(&cell))
    }
}

/// A request under way.
#[derive(Debug, Clone)]
pub(crate) struct InFlightRequest {
    pub(crate) neighbour: NeighbourId,
    pub(crate) blob: BlobId,
    pub(crate) cells: Range<u32>,
    pub(crate) run: Run,
    pub(crate) bytes: u64,
    pub(crate) asked: Time,
    /// When the answer should be complete. After that the same cells may be requested from another peer.
    pub(crate) expected: Time,
    /// When the request expires.
    pub(crate) deadline: Time,
}

impl InFlightRequest {
    /// Returns when its cells may be requested from another peer, if no request may take longer than `overdue_after`.
    pub(crate) fn late_at(&self, overdue_after: Duration) -> Time {
        self.expected.min(self.asked + overdue_after)
    }
}

/// Returns the timeout of a request: several times the expected time, and longer than a slow start or a busy queue
/// takes.
pub(crate) fn timeout(expected: Duration) -> Duration {
    Duration::from_secs(2).saturating_add(expected.saturating_mul(4))
}

/// Returns the first run of chunks in `cells` that this node lacks and the peer holds.
pub(crate) fn span(grid: &Grid, have: &Bitfield, view: &View, cells: Range<u32>) -> Option<Run> {
    let chunks = grid.chunks_of(cells);
    let wanted = |chunk: &u32| !have.has(*chunk) && view.have.has(*chunk);
    let first = chunks.clone().find(wanted)?;
    let end = (first..chunks.end).find(|chunk| !wanted(chunk)).unwrap_or(chunks.end);
    Some((first..end).into())
}
