//! Decides which cells of a blob a rack must still import, and which of its nodes fetches each.
//!
//! To *import* a cell (a run of chunks) is to fetch it from another rack. A *claim* is the message with which a node tells
//! its rack that it imports a cell.
//!
//! Racks share their uplinks, so each cell should enter a rack about once. A node asks a neighbour in another rack only
//! for cells that no neighbour in its own rack holds or is importing already. When a cell becomes available in another
//! rack, the nodes of this rack take turns, in an order that all of them compute from the cell's number and their keys:
//! the first may import the cell at once, each further one a step later, and the node that begins tells the rack. If
//! two nodes begin before their messages arrive, one of them cancels. A node that has enough to import skips its turns.
//!
//! Among busy nodes claims arrive late. Turns and claims then last longer by a multiple of that [`Lag`], and each node
//! begins with the cells for which it has the first turn.
//!
//! No message has a lasting effect: a claim ends after [`CLAIM`], or 15 s at the highest lag, and a neighbour that fails
//! does not count as a holder until it delivers again. Memory is bounded by the number of cells, whatever neighbours send.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::lag::Lag;
use super::peer::NeighbourId;
use super::time::Time;
use super::view::Side;
use crate::bitfield::Bitfield;

/// Length of a turn without lag. A claim takes longer if switch ports queue; of two nodes that both began, one then cancels
/// ([`Core::cancel_crossed_imports`](super::Core::cancel_crossed_imports)). Waiting for the claims instead, 30 ms for
/// each turn, still imports a tenth of the cells twice, and the last node finishes 4 per cent later.
///
/// The length is independent of the rate, because a claim is no faster on a fast link. The first node does not wait.
const STEP: Duration = Duration::from_millis(5);
/// Turns after which every node may import: most nodes see only some of the other racks, perhaps not those with the
/// first turns.
const MAX_TURNS: u32 = 10;
/// Time after which a claim ends if the cell has not arrived, without lag.
const CLAIM: Duration = Duration::from_secs(3);
/// A turn grows by this multiple of the lag: the cell's announcement must reach the preceding node, and its claim must return.
const LAGS_IN_STEP: u32 = 3;
/// A claim lasts longer by this multiple of the lag: the request, the answer and the cell's announcement are delayed too.
const LAGS_IN_CLAIM: u32 = 4;
/// Longest wait for a turn, however many nodes come before and whatever the lag.
const LONGEST_WAIT: Duration = Duration::from_secs(10);

/// The imports of one blob. Exists only if a neighbour is in another rack.
#[derive(Debug)]
pub(crate) struct Imports {
    /// For each cell, how many neighbours in our rack and in others hold it.
    near: Vec<u16>,
    far: Vec<u16>,
    /// Cells that may be imported now.
    eligible: Bitfield,
    /// Cells for which this node has the first turn.
    ours: Bitfield,
    /// Cells that wait for this node's turn, indexed by time and by cell.
    due: BTreeSet<(Time, u32)>,
    waiting: BTreeMap<u32, Time>,
    /// Cells that neighbours in our rack are importing: which neighbour, and until when the claim counts.
    claims: BTreeMap<u32, (NeighbourId, Time)>,
    /// The expiry times of these claims, sorted.
    ends: BTreeSet<(Time, u32)>,
    /// Cells that did not arrive before their claim ended.
    /// Claims for them do not count any more, or a neighbour could keep the rack from importing.
    failed: Bitfield,
    /// Cells to examine again.
    changed: Bitfield,
    /// Requests under way to other racks.
    pub(crate) under_way: u32,
    /// How late the claims of our rack arrive.
    pub(crate) lag: Lag,
}

impl Imports {
    pub(crate) fn new(cells: u32) -> Self {
        Self {
            near: vec![0; cells as usize],
            far: vec![0; cells as usize],
            eligible: Bitfield::empty(cells),
            ours: Bitfield::empty(cells),
            due: BTreeSet::new(),
            waiting: BTreeMap::new(),
            claims: BTreeMap::new(),
            ends: BTreeSet::new(),
            failed: Bitfield::empty(cells),
            changed: Bitfield::empty(cells),
            under_way: 0,
            lag: Lag::default(),
        }
    }

    /// Returns the cells that may be imported now.
    pub(crate) fn eligible(&self) -> &Bitfield {
        &self.eligible
    }

    /// Returns the cells to import before others, if claims lag: all nodes would choose the same rare ones.
    pub(crate) fn preferred(&self) -> Option<&Bitfield> {
        (!self.lag.excess().is_zero()).then_some(&self.ours)
    }

    /// Returns how many neighbours in our rack hold `cell`.
    pub(crate) fn near(&self, cell: u32) -> u16 {
        self.near.get(cell as usize).copied().unwrap_or(0)
    }

    /// Returns for each cell how many neighbours in our rack hold it.
    pub(crate) fn all_near(&self) -> &[u16] {
        &self.near
    }

    pub(crate) fn is_near(&self, cell: u32) -> bool {
        self.near(cell) > 0
    }

    /// Counts a neighbour on `side` that now holds `cell`.
    pub(crate) fn gained(&mut self, cell: u32, side: Side) {
        if add(self.count(side), cell, 1) != Some(1) {
            return;
        }
        match side {
            Side::Near => self.settled(cell),
            Side::Far => self.reconsider(cell..cell + 1),
            Side::Nowhere => {}
        }
    }

    /// Counts a neighbour on `side` that no longer holds `cell`.
    pub(crate) fn lost(&mut self, cell: u32, side: Side) {
        if add(self.count(side), cell, -1) != Some(0) {
            return;
        }
        match side {
            Side::Near => self.reconsider(cell..cell + 1),
            Side::Far => self.make_ineligible(cell),
            Side::Nowhere => {}
        }
    }

    fn count(&mut self, side: Side) -> &mut [u16] {
        match side {
            Side::Near => &mut self.near,
            Side::Far => &mut self.far,
            Side::Nowhere => &mut [],
        }
    }

    /// Records that `cell` cannot or need not be imported now.
    fn make_ineligible(&mut self, cell: u32) {
        self.eligible.remove(cell);
        if let Some(due) = self.waiting.remove(&cell) {
            self.due.remove(&(due, cell));
        }
    }

    /// Records that `neighbour` in our rack imports `cell`. Further claims do not extend the first.
    pub(crate) fn claim(&mut self, now: Time, neighbour: NeighbourId, cell: u32) {
        if self.failed.has(cell) {
            return;
        }
        self.make_ineligible(cell);
        let lasts = CLAIM + LAGS_IN_CLAIM * self.lag.excess();
        let until = self.claims.get(&cell).map_or(now + lasts, |&(_, until)| until);
        self.claims.insert(cell, (neighbour, until));
        self.ends.insert((until, cell));
    }

    /// Ends the claims of `neighbour`: other nodes must import its cells.
    pub(crate) fn unclaim(&mut self, neighbour: NeighbourId) {
        let claimed = self.claims.iter().filter(|(_, claim)| claim.0 == neighbour);
        let claimed: Vec<u32> = claimed.map(|(&cell, _)| cell).collect();
        for cell in claimed {
            self.end_claim(cell);
            self.changed.insert(cell);
        }
    }

    fn end_claim(&mut self, cell: u32) {
        if let Some((_, until)) = self.claims.remove(&cell) {
            self.ends.remove(&(until, cell));
        }
    }

    /// Records that `cell` need not be imported: a node of our rack holds it or this node fetches it.
    pub(crate) fn settled(&mut self, cell: u32) {
        self.make_ineligible(cell);
        self.end_claim(cell);
    }

    /// Marks `cells` to be examined again by the next call of [`Imports::update_eligible`].
    pub(crate) fn reconsider(&mut self, cells: impl IntoIterator<Item = u32>) {
        for cell in cells {
            self.changed.insert(cell);
        }
    }

    /// Whether [`Imports::update_eligible`] has something to do at `now`.
    pub(crate) fn needs_update(&self, now: Time) -> bool {
        self.changed.count() > 0 || self.deadline().is_some_and(|at| at <= now)
    }

    /// Returns when the next turn comes or the next claim ends.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.due.first().into_iter().chain(self.ends.first()).map(|&(at, _)| at).min()
    }

    /// Allows the import of cells whose turn has come; true if there are any.
    /// `turn` returns the number of turns to wait for a cell, `None` if this node does not need it.
    pub(crate) fn update_eligible(&mut self, now: Time, turn: impl Fn(u32) -> Option<u32>) -> bool {
        while let Some(&(_, cell)) = self.ends.first().filter(|&&(at, _)| at <= now) {
            self.end_claim(cell);
            self.failed.insert(cell);
            self.changed.insert(cell);
        }
        if self.changed.count() > 0 {
            let step = STEP + LAGS_IN_STEP * self.lag.excess();
            let none = Bitfield::empty(self.changed.len());
            for cell in std::mem::replace(&mut self.changed, none).iter() {
                let open = self.far.get(cell as usize).is_some_and(|&count| count > 0)
                    && !self.is_near(cell)
                    && !self.claims.contains_key(&cell)
                    && !self.eligible.has(cell)
                    && !self.waiting.contains_key(&cell);
                if let Some(turns) = open.then(|| turn(cell)).flatten() {
                    if turns == 0 {
                        self.ours.insert(cell);
                    } else {
                        self.ours.remove(cell);
                    }
                    let at = now + (turns.min(MAX_TURNS) * step).min(LONGEST_WAIT);
                    self.waiting.insert(cell, at);
                    self.due.insert((at, cell));
                }
            }
        }
        let mut any_eligible = false;
        while let Some(&(at, cell)) = self.due.first().filter(|&&(at, _)| at <= now) {
            self.due.remove(&(at, cell));
            self.waiting.remove(&cell);
            any_eligible |= self.eligible.insert(cell);
        }
        any_eligible
    }
}

/// Adds to the count of `cell` and returns it; `None` if the cell is not counted.
fn add(counts: &mut [u16], cell: u32, more: i16) -> Option<u16> {
    let count = counts.get_mut(cell as usize)?;
    *count = count.saturating_add_signed(more);
    Some(*count)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exchange::core::lag;

    #[test]
    fn a_neighbour_cannot_keep_a_cell_from_being_imported() {
        let mut imports = Imports::new(1);
        imports.gained(0, Side::Far);
        let eligible = (0..).step_by(1000).map(Time).find(|&now| {
            imports.claim(now, 1, 0);
            imports.update_eligible(now, |_| Some(0))
        });
        assert_eq!(eligible, Some(CLAIM.into()));
    }

    /// Returns the imports of two cells, after a neighbour has claimed the second as late as counts, again and again.
    fn with_highest_lag() -> Imports {
        let mut imports = Imports::new(2);
        for _ in 0..100 {
            imports.lag.importing(Time(0), 1..2);
            imports.lag.claimed(lag::LONGEST.into(), 1..2);
        }
        imports.gained(0, Side::Far);
        imports
    }

    #[test]
    fn late_claims_lengthen_a_claim_within_a_bound() {
        let mut imports = with_highest_lag();
        imports.claim(Time(0), 1, 0);
        assert!(!imports.update_eligible((2 * CLAIM).into(), |_| Some(0)));
        assert!(imports.update_eligible(Duration::from_secs(15).into(), |_| Some(0)));
    }

    #[test]
    fn late_claims_lengthen_the_turns_within_a_bound() {
        let mut imports = with_highest_lag();
        assert!(!imports.update_eligible(Time(0), |_| Some(MAX_TURNS)));
        assert_eq!(imports.deadline(), Some(LONGEST_WAIT.into()));
    }

    /// A neighbour can repeat its claims and drop its chunks as often as it likes.
    #[test]
    fn memory_is_bounded_by_the_number_of_cells() {
        let mut imports = Imports::new(4);
        for round in 0..1000 {
            for cell in 0..4 {
                imports.claim(Time(round), 1, cell);
                imports.claim(Time(round), 2, cell);
                imports.gained(cell, Side::Near);
                imports.lost(cell, Side::Near);
                imports.claim(Time(round), 2, cell);
            }
        }
        assert_eq!((imports.claims.len(), imports.ends.len(), imports.changed.count()), (4, 4, 4));
    }
}
