//! Super-seeding: when many nodes (the *crowd*) fetch a blob at once, the seeder offers each of them different cells
//! until it has sent one whole copy. The code calls this *governing*.
//!
//! A *cell* is a run of chunks. The *pace* is the number of new cells per second that reach the crowd.
//!
//! While the crowd wants more than the seeder can send, each byte that is sent twice delays the last node. So the seeder
//! offers each cell to one neighbour, which then serves it to the others. When every cell has been announced by the
//! crowd, all neighbours may request any cell again.
//!
//! If only the first neighbour still holds a cell when others should have fetched it, the cell is stuck and the seeder
//! offers it to another neighbour too, but only after all cells that have not left yet: the neighbour may just be slow.
//! A neighbour with several stuck cells gets no more offers until one of its cells reaches somebody: it may lie, and the
//! seeder, which never fetches from it, cannot check. A neighbour that ignores several offers in a row gets no more either.
//!
//! This only pays while the crowd passes its cells on. If no neighbour is left that may get offers, governing ends: all
//! may request any cell.
//!
//! An offer is a stripe of adjacent cells, whose length follows the pace. The offers under way cover the time until the
//! seeder learns that they were fetched: with fewer its uplink would idle.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use super::grid::Grid;
use super::peer::NeighbourId;
use super::rank::rank;
use super::rng::Rng;
use super::tempo::{self, Tempo};
use super::time::{Time, divide, rate_of};
use super::view::View;
use crate::bitfield::Bitfield;

/// Fewest blocks of a large blob. A *block* is up to `LONGEST_BLOCK` adjacent cells, which shuffling keeps together.
const BLOCKS: u32 = 64;
const LONGEST_BLOCK: u32 = 32;
/// Time between two measurements of the pace.
const SAMPLE: Duration = Duration::from_millis(30);
/// Fewest stripes under way, in all and for each neighbour that counts as a partner.
/// With fewer the uplink idles until the first are fetched and announced; with two for each of 32 neighbours on slow
/// links the last ones wait longer than [`MIN_TIMEOUT`], and a third of a copy is sent twice (measured).
const MIN_OFFERS: u32 = 12;
const MIN_PER_PEER: u32 = 1;
/// Most stripes under way for each neighbour, on average.
const MAX_PER_PEER: u32 = 8;
/// Most stripes under way for any single neighbour.
/// Each rack gets the same part of the blob, so the few neighbours in other racks take nearly all offers.
/// What they cannot take goes to the seeder's own rack, whose uplink must then carry it to all others.
const MAX_FOR_ONE: u32 = 3 * MAX_PER_PEER;
/// Shortest time after which an offer that was not taken is made to another neighbour. Governing ends when there has
/// been nobody to make an offer to for this time.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);
/// Shortest time after which a cell that only one neighbour holds is stuck. It is stretched on slow links.
const MIN_HOP: Duration = Duration::from_millis(500);
/// Number of stuck stripes or ignored offers after which a neighbour gets no more offers.
const MAX_FAULTS: u32 = 4;
/// The timeouts of offers and of stuck cells are also at least this multiple of the average delay.
const TIMEOUT_FACTOR: u32 = 6;

/// A neighbour in the crowd: its cells and its rack.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Fetcher<'a> {
    pub(crate) view: &'a View,
    pub(crate) rack: u64,
}

/// The offers for one blob. Does nothing before [`Governor::start`].
#[derive(Debug, Default)]
pub(crate) struct Governor {
    active: Option<Active>,
    /// Whether governing is over until the next crowd: the present crowd holds enough, or no neighbour may get offers.
    done: bool,
}

#[derive(Debug)]
struct Active {
    /// Cells to offer, in random order; lost cells come first.
    to_offer: VecDeque<u32>,
    /// The seed of that order, and the number of adjacent cells that it keeps together.
    order: u64,
    block: u32,
    /// Cells offered and not announced yet: to which neighbour and when.
    pending: BTreeMap<u32, (NeighbourId, Time)>,
    /// When each neighbour last got an offer. They take turns, so that all uplinks carry the same.
    last_offer_at: BTreeMap<NeighbourId, Time>,
    /// Offered cells under way for each neighbour that knows it is governed.
    load: BTreeMap<NeighbourId, u32>,
    /// Cells that the crowd holds.
    out: Bitfield,
    /// Cells that only one neighbour holds: that neighbour, and since when.
    single: BTreeMap<u32, (NeighbourId, Time)>,
    /// Cells that only one neighbour has held for too long, and that were not offered again yet: that neighbour, and
    /// since when. They do not count as held by the crowd.
    stuck: BTreeMap<u32, (NeighbourId, Time)>,
    /// Cells offered to each rack so far.
    racks: BTreeMap<u64, u32>,
    /// Neighbours with stuck cells or ignored offers.
    faults: BTreeMap<NeighbourId, Faults>,
    /// Since when there are cells to offer and nobody to offer them to.
    blocked: Option<Time>,
    /// Time from the first holder of a cell to the second, smoothed.
    hop_time: Duration,
    now: Time,
    /// Cells per second that reach the crowd, smoothed.
    pace: u64,
    /// Time from an offer to its first holder, smoothed.
    delay: Duration,
    /// When the current measurement of the pace began, and the cells that have reached the crowd since.
    sample: (Time, u32),
    /// The highest pace so far, in bytes per second. It shows a slow link, whereas the pace also falls with slow neighbours.
    best_rate: u64,
}

/// The failures of one neighbour.
#[derive(Debug, Default)]
struct Faults {
    /// Consecutive stripes that no other node fetched from it in time.
    stuck: u32,
    /// Consecutive offers that it ignored.
    ignored: u32,
}

impl Governor {
    pub(crate) fn governing(&self) -> bool {
        self.active.is_some()
    }

    pub(crate) fn done(&self) -> bool {
        self.done
    }

    /// Begins to govern unless the crowd, which holds the cells `out`, has half a copy.
    /// Such a crowd needs no help, and a node that has just finished must not slow down the last ones.
    pub(crate) fn start(&mut self, now: Time, out: Bitfield, rng: &mut Rng) {
        if out.count() >= out.len() / 2 {
            self.done = true;
            return;
        }
        self.active = Some(Active {
            to_offer: out.complement().iter().collect(),
            order: rng.next(),
            block: 0,
            pending: BTreeMap::new(),
            last_offer_at: BTreeMap::new(),
            load: BTreeMap::new(),
            out,
            single: BTreeMap::new(),
            stuck: BTreeMap::new(),
            racks: BTreeMap::new(),
            faults: BTreeMap::new(),
            blocked: None,
            hop_time: Duration::ZERO,
            now,
            pace: 0,
            delay: Duration::ZERO,
            sample: (now, 0),
            best_rate: 0,
        });
    }

    /// Records that there is no crowd: the next one will be governed again.
    pub(crate) fn rest(&mut self) {
        self.done = false;
    }

    /// Ends governing and returns the neighbours that were governed.
    pub(crate) fn stop(&mut self) -> Vec<NeighbourId> {
        self.active.take().map_or_default(|active| active.load.into_keys().collect())
    }

    /// Records that `neighbour` in the crowd holds `cell`.
    pub(crate) fn seen(&mut self, neighbour: NeighbourId, cell: u32) {
        let Some(active) = &mut self.active else { return };
        if let Some(first) = active.stuck.remove(&cell) {
            active.out.insert(cell);
            active.single.insert(cell, first);
        }
        if active.out.insert(cell) {
            active.sample.1 += 1;
            active.single.insert(cell, (neighbour, active.now));
        } else if let Some(&(first, since)) = active.single.get(&cell)
            && first != neighbour
        {
            active.single.remove(&cell);
            active.faults.entry(first).or_default().stuck = 0;
            active.hop_time = smooth(active.hop_time, active.now - since);
        }
        self.done |= active.out.is_full();
    }

    /// Offers the cells of `neighbour`, which is gone, to others.
    pub(crate) fn lost(&mut self, neighbour: NeighbourId) {
        let Some(active) = &mut self.active else { return };
        active.last_offer_at.remove(&neighbour);
        active.load.remove(&neighbour);
        active.faults.remove(&neighbour);
        for (cell, _) in active.stuck.extract_if(.., |_, (holder, _)| *holder == neighbour) {
            active.to_offer.push_front(cell);
        }
        let back: Vec<u32> =
            active.pending.iter().filter(|(_, offer)| offer.0 == neighbour).map(|(&cell, _)| cell).collect();
        for cell in back {
            active.pending.remove(&cell);
            active.to_offer.push_front(cell);
        }
    }

    /// Offers cells again that no neighbour holds any more.
    pub(crate) fn recount(&mut self, views: &BTreeMap<NeighbourId, View>, grid: &Grid) {
        let Some(active) = &mut self.active else { return };
        let out = crowd_has(views, grid);
        let lost: Vec<u32> = active.out.iter().filter(|&cell| !out.has(cell)).collect();
        for cell in lost {
            active.out.remove(cell);
            active.to_offer.push_front(cell);
        }
    }

    /// Makes the next offers follow a new set of early cells.
    pub(crate) fn reorder(&mut self) {
        if let Some(active) = &mut self.active {
            // No block has this length, so `arrange` sorts again.
            active.block = 0;
        }
    }

    /// Returns the offers to make now: the cells for each neighbour. The `early` ones, which machines wait for, go first.
    /// A neighbour that is new to the crowd gets at least an empty offer.
    pub(crate) fn offers(
        &mut self,
        now: Time,
        crowd: &BTreeMap<NeighbourId, Fetcher<'_>>,
        grid: &Grid,
        early: Option<&Bitfield>,
    ) -> BTreeMap<NeighbourId, Vec<u32>> {
        let mut offers = BTreeMap::new();
        let Some(active) = &mut self.active else { return offers };
        active.settle(now);
        let bytes = |cells: u64| cells.saturating_mul(grid.cell_bytes());
        active.best_rate = active.best_rate.max(bytes(active.pace));
        let rate = Some(bytes(active.pace));
        let has_racks = active.racks.len() > 1;
        let partners = tempo::fan_out(rate, crowd.len(), has_racks);
        let tempo = Tempo::new(grid, rate, bytes(active.to_offer.len() as u64), partners);
        active.unstick(now, early, tempo::stretch(MIN_HOP, active.best_rate));
        for &neighbour in crowd.keys() {
            if let std::collections::btree_map::Entry::Vacant(entry) = active.load.entry(neighbour) {
                entry.insert(0);
                offers.insert(neighbour, Vec::new());
            }
        }
        let trusted = crowd.keys().filter(|&&neighbour| active.max_stripes(neighbour) > 0).count();
        let ahead = u32::try_from(tempo.offered(has_racks) / grid.cell_bytes()).unwrap_or(u32::MAX);
        let stripe = tempo.stripe();
        let limit = limit(trusted.min(partners), stripe, ahead);
        active.arrange(stripe, early);
        let lacks =
            |neighbour, cell| crowd.get(&neighbour).is_some_and(|fetcher| !fetcher.view.cells.has(cell));
        while active.pending.len() < limit as usize {
            let Some(cell) = active.next_to_offer() else { break };
            let willing = active.load.iter().filter(|&(&neighbour, &load)| {
                load < active.max_stripes(neighbour) * stripe && lacks(neighbour, cell)
            });
            let rack = |neighbour| crowd.get(&neighbour).map_or(0, |fetcher| fetcher.rack);
            let offered_to_rack = |neighbour| active.racks.get(&rack(neighbour)).copied().unwrap_or(0);
            let next = willing.min_by_key(|&(&neighbour, &load)| {
                (offered_to_rack(neighbour), load, active.last_offer_at.get(&neighbour))
            });
            let Some(neighbour) = next.map(|(&neighbour, _)| neighbour) else {
                active.to_offer.push_front(cell);
                let since = *active.blocked.get_or_insert(now);
                self.done = active.pending.is_empty() || now - since >= MIN_TIMEOUT;
                return offers;
            };
            let cells = active.give(now, neighbour, cell..cell + stripe, |cell| lacks(neighbour, cell));
            *active.racks.entry(rack(neighbour)).or_default() += cells.end - cells.start;
            offers.entry(neighbour).or_default().extend(cells);
        }
        active.blocked = None;
        offers
    }

    /// Returns when the oldest offer expires, or governing ends because no neighbour may get offers.
    pub(crate) fn deadline(&self) -> Option<Time> {
        let active = self.active.as_ref()?;
        let oldest = active.pending.values().map(|offer| offer.1 + active.offer_timeout()).min();
        oldest.into_iter().chain(active.blocked.map(|since| since + MIN_TIMEOUT)).min()
    }
}

impl Active {
    /// Shuffles the cells to offer: in blocks for stripes of several cells, else one by one.
    ///
    /// Among equally rare cells a node picks the first after a random one. Where the cells under way are adjacent, most
    /// nodes pick the same, and the others spread late: 400 simulated nodes in racks take 3 per cent longer.
    fn arrange(&mut self, stripe: u32, early: Option<&Bitfield>) {
        let is_single = stripe == 1 && self.pace > 0;
        let block = if is_single { 1 } else { (self.out.len() / BLOCKS).clamp(1, LONGEST_BLOCK) };
        if std::mem::replace(&mut self.block, block) != block {
            let is_late = |cell| early.is_none_or(|early| !early.has(cell));
            let place = |&cell: &u32| (is_late(cell), rank(self.order, cell / block), cell);
            self.to_offer.make_contiguous().sort_by_cached_key(place);
        }
    }

    /// Offers the first of `cells` to `neighbour`, and returns the range that was offered.
    /// The range includes the following cells as long as they are next in `to_offer` and the neighbour `lacks` them.
    fn give(
        &mut self,
        now: Time,
        neighbour: NeighbourId,
        cells: Range<u32>,
        lacks: impl Fn(u32) -> bool,
    ) -> Range<u32> {
        let mut end = cells.start + 1;
        let joins = |next: u32, end| next == end && end < cells.end && !self.out.has(end) && lacks(end);
        while self.to_offer.pop_front_if(|next| joins(*next, end)).is_some() {
            end += 1;
        }
        self.pending.extend((cells.start..end).map(|cell| (cell, (neighbour, now))));
        *self.load.entry(neighbour).or_default() += end - cells.start;
        self.last_offer_at.insert(neighbour, now);
        cells.start..end
    }

    /// Returns how many stripes `neighbour` may have under way.
    fn max_stripes(&self, neighbour: NeighbourId) -> u32 {
        let faults = self.faults.get(&neighbour).map_or(0, |faults| faults.stuck.max(faults.ignored));
        if faults < MAX_FAULTS { MAX_FOR_ONE } else { 0 }
    }

    fn offer_timeout(&self) -> Duration {
        self.delay.saturating_mul(TIMEOUT_FACTOR).max(tempo::stretch(MIN_TIMEOUT, self.best_rate))
    }

    fn next_to_offer(&mut self) -> Option<u32> {
        loop {
            if self.to_offer.is_empty() {
                self.to_offer.extend(std::mem::take(&mut self.stuck).into_keys());
            }
            let cell = self.to_offer.pop_front()?;
            if !self.out.has(cell) {
                return Some(cell);
            }
        }
    }

    /// Finds stuck cells. Machines wait for the `early` ones, so those are offered again at once.
    fn unstick(&mut self, now: Time, early: Option<&Bitfield>, least_wait: Duration) {
        let wait = self.hop_time.saturating_mul(TIMEOUT_FACTOR).max(least_wait);
        let stuck: Vec<_> = self.single.extract_if(.., |_, (_, since)| now - *since >= wait).collect();
        // Descending, so that a stripe is offered again in one piece.
        let mut previous = None;
        for (cell, (neighbour, since)) in stuck.into_iter().rev() {
            self.out.remove(cell);
            if early.is_some_and(|early| early.has(cell)) {
                self.to_offer.push_front(cell);
            } else {
                self.stuck.insert(cell, (neighbour, since));
            }
            let is_new_stripe = previous.replace((cell, neighbour)) != Some((cell + 1, neighbour));
            self.faults.entry(neighbour).or_default().stuck += u32::from(is_new_stripe);
        }
    }

    /// Removes offers that were taken, takes back those that waited too long, and measures the pace.
    fn settle(&mut self, now: Time) {
        self.now = now;
        let timeout = self.offer_timeout();
        let out = &self.out;
        let mut settled = Vec::new();
        for (&cell, &(neighbour, at)) in &self.pending {
            if out.has(cell) {
                settled.push((cell, neighbour, Some(now - at)));
            } else if now - at >= timeout {
                settled.push((cell, neighbour, None));
            }
        }
        let mut next_of_stripe = None;
        for (cell, neighbour, delay) in settled {
            self.pending.remove(&cell);
            if let Some(load) = self.load.get_mut(&neighbour) {
                *load = load.saturating_sub(1);
            }
            let faults = self.faults.entry(neighbour).or_default();
            match delay {
                Some(delay) => {
                    faults.ignored = 0;
                    self.delay = smooth(self.delay, delay);
                }
                None => {
                    let is_new_stripe =
                        next_of_stripe.replace((cell + 1, neighbour)) != Some((cell, neighbour));
                    faults.ignored += u32::from(is_new_stripe);
                    self.to_offer.push_back(cell);
                }
            }
        }
        let (since, count) = self.sample;
        let elapsed = now - since;
        if elapsed >= SAMPLE {
            let pace = rate_of(count.into(), elapsed);
            self.pace = if self.pace == 0 { pace } else { self.pace - self.pace / 4 + pace / 4 };
            self.sample = (now, 0);
        }
    }
}

/// Returns how many cells may be on offer at once.
/// That is `ahead`, clamped to the limits for `trusted` neighbours and stripes of `stripe` cells.
fn limit(trusted: usize, stripe: u32, ahead: u32) -> u32 {
    let crowd = u32::try_from(trusted).unwrap_or(u32::MAX);
    let least = crowd.saturating_mul(MIN_PER_PEER).max(MIN_OFFERS);
    let most = crowd.saturating_mul(MAX_PER_PEER).max(least);
    ahead.clamp(least.saturating_mul(stripe), most.saturating_mul(stripe))
}

/// Returns the exponentially weighted moving average, with the weight that TCP gives a round trip (RFC 6298).
fn smooth(old: Duration, sample: Duration) -> Duration {
    if old.is_zero() { sample } else { old - divide(old, 8) + divide(sample, 8) }
}

/// Returns the cells that at least one neighbour without a whole copy holds.
pub(crate) fn crowd_has(views: &BTreeMap<NeighbourId, View>, grid: &Grid) -> Bitfield {
    let mut out = Bitfield::empty(grid.cells());
    for view in views.values().filter(|view| !view.complete()) {
        view.cells.iter().for_each(|cell| {
            out.insert(cell);
        });
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exchange::core::time::SECOND;

    /// 40 neighbours take what they are offered, and pass nothing on. Returns the cells in the order of their offers.
    fn offered_to_hoarders(early: Option<&Bitfield>) -> Vec<u32> {
        let grid =
            crate::exchange::sim::grid(crate::id::BlobId(crate::id::Hash::of(b"blob")), vec![32 << 10; 64]);
        let mut governor = Governor::default();
        let mut order = Vec::new();
        let mut views: BTreeMap<NeighbourId, View> =
            (0..40).map(|neighbour| (neighbour, View::new(&grid, false))).collect();
        governor.start(Time(0), Bitfield::empty(64), &mut Rng::new(1));
        for second in 0..8 {
            let crowd =
                views.iter().map(|(&neighbour, view)| (neighbour, Fetcher { view, rack: 0 })).collect();
            for (neighbour, cells) in governor.offers(Time(second * SECOND), &crowd, &grid, early) {
                for cell in cells {
                    views
                        .get_mut(&neighbour)
                        .unwrap()
                        .add(&grid, cell..cell + 1, |cell| governor.seen(neighbour, cell));
                    order.push((second, cell));
                }
            }
        }
        order.sort_by_key(|&(second, cell)| (second, early.is_none_or(|early| !early.has(cell))));
        order.into_iter().map(|(_, cell)| cell).collect()
    }

    #[test]
    fn no_cell_leaves_twice_before_each_has_left_once() {
        let order = offered_to_hoarders(None);
        let in_two_rounds: std::collections::BTreeSet<u32> = order[..80].iter().copied().collect();
        assert_eq!(in_two_rounds.len(), 64, "{order:?}");
    }

    #[test]
    fn early_cells_are_offered_first() {
        let mut early = Bitfield::empty(64);
        early.insert_all(20..50);
        assert!(offered_to_hoarders(Some(&early))[..30].iter().all(|cell| early.has(*cell)));
    }

    #[test]
    fn only_stripes_keep_adjacent_cells_together() {
        let mut governor = Governor::default();
        governor.start(Time(0), Bitfield::empty(2048), &mut Rng::new(1));
        let mut active = Active { pace: 200, ..governor.active.unwrap() };
        for (stripe, expected) in [(4, 1984..2048), (1, 0..20), (2, 1984..2048)] {
            active.arrange(stripe, None);
            let pairs = active.to_offer.iter().zip(active.to_offer.iter().skip(1));
            let adjacent = pairs.filter(|&(&cell, &next)| cell + 1 == next).count();
            assert!(expected.contains(&adjacent), "{adjacent} adjacent cells with stripes of {stripe}");
        }
    }
}
