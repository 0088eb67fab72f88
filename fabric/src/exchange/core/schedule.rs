//! Chooses which neighbour to ask for which cells.
//!
//! For each fetch, the highest priority first, every neighbour with room gets a request for the rarest cell (run of chunks)
//! that it holds. Peers with the fewest chunks are asked first: other nodes ask them least. So the seeder is asked last.
//!
//! When many nodes (the *crowd*) fetch at once, the seeder *governs* them (super-seeding): they request only the cells that it
//! offers. When it has stopped (`opened`), they *spare* it, that is, they prefer each other: the crowd has each cell, and the
//! seeder's link may be needed for machines that boot.
//!
//! To *race* a late request is to send it to a second peer too. To *import* a cell is to fetch it from another rack.

use std::collections::BTreeSet;
use std::time::Duration;

use super::blob::Blob;
use super::choice::RequestContext;
use super::fetch::{InFlightRequest, RequestId, span, timeout};
use super::peer::{NeighbourId, Workload};
use super::time::{Time, divide};
use super::view::View;
use super::{Core, Output};
use crate::bitfield::Run;
use crate::id::BlobId;

/// Most bytes under way, over all peers and blobs: bounds the buffers. It is two of the longest requests for each of
/// 32 neighbours, which only a link of several Gbit/s reaches.
const MAX_IN_FLIGHT: u64 = 64 * 1024 * 1024;
/// Fewest cells under way, so that a fetch can find out how fast it is.
const MIN_CELLS: u64 = 16;
/// After this time without bytes a governing seeder is also asked for cells that it did not offer.
pub(super) const STARVING: Duration = Duration::from_secs(1);
/// Most cells with several requests at the end of a fetch.
const MAX_RACES: usize = 4;
/// A seeder that has sent its first copy is spared while the rest of the fetch takes less than 1/N of the time so far.
const SPARE_PART: u64 = 2;
/// A node that is behind its neighbours by more than 1/N of the blob makes more requests.
const BEHIND_PART: u64 = 50;

/// Neighbours are sorted by the part of the blob that they hold, in eighths.
/// Of those with the same part the one with the fewest bytes under way is asked first.
const PARTS: u64 = 8;

/// A neighbour that may be asked. Their order is the one in which they are asked.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    /// Whether it offers no cells. Offers come first: the swarm waits for cells that only this node was offered.
    offers_nothing: bool,
    /// False if it is in another rack and has cells that our rack waits for.
    imports_nothing: bool,
    far: bool,
    part: u64,
    load: u64,
    neighbour: NeighbourId,
}

impl Candidate {
    /// Whether other nodes wait for the answer. Such a request may exceed the budget of bytes under way.
    fn urgent(&self) -> bool {
        !self.offers_nothing || !self.imports_nothing
    }
}

impl Core {
    /// Makes all requests that can be made.
    pub(super) fn schedule(&mut self, now: Time) {
        self.seen = self.seen.max(now);
        let fetches: Vec<BlobId> = self.fetches.values().copied().collect();
        let mut fetches = fetches.into_iter().peekable();
        let mut reserved = BTreeSet::new();
        while let Some(id) = fetches.next() {
            self.update_eligible(now, id);
            self.fill(now, id, &reserved);
            self.race(now, id);
            if fetches.peek().is_some() {
                self.reserve(id, &mut reserved);
            }
        }
    }

    /// Makes the requests that a change at one neighbour allows: `neighbour` has more chunks of blob `id`, or has answered a
    /// request.
    ///
    /// Does the same as [`Core::schedule`] in this case, without examining every neighbour.
    pub(super) fn schedule_one(&mut self, now: Time, id: BlobId, neighbour: NeighbourId) {
        let Some(blob) = self.blobs.get(&id) else { return };
        let shifted = blob.fetch.as_ref().is_some_and(|fetch| fetch.behind != behind(blob));
        if self.fetches.len() != 1 || shifted || self.starving(now, id) || blob.imports_need_update(now) {
            return self.schedule(now);
        }
        self.seen = self.seen.max(now);
        let Some(fetch) = &blob.fetch else { return };
        let work = self.work(blob, fetch.suppliers.unwrap_or_else(|| self.suppliers(now, blob)));
        // Whether a seeder is spared depends on the requests to all others.
        let spared = blob.views.iter().filter(|(_, view)| view.opened).map(|(&neighbour, _)| neighbour);
        let candidates = spared
            .chain([neighbour])
            .filter_map(|neighbour| self.candidate(now, blob, neighbour, &work))
            .collect();
        self.ask_in_order(now, id, &work, candidates);
        self.race(now, id);
    }

    /// Whether no request is under way and the fetch of `id` has received nothing for a while.
    pub(super) fn starving(&self, now: Time, id: BlobId) -> bool {
        let fetch = self.blobs.get(&id).and_then(|blob| blob.fetch.as_ref());
        self.in_flight == 0 && fetch.is_some_and(|fetch| now - fetch.progress >= STARVING)
    }

    /// Reserves the neighbours that hold more cells for this fetch: requests for less urgent blobs would fill their
    /// short queues.
    fn reserve(&self, id: BlobId, reserved: &mut BTreeSet<NeighbourId>) {
        let Some(blob) = self.blobs.get(&id) else { return };
        let more = |view: &View| !view.exhausted && !view.governed && view.have.count() > 0;
        reserved.extend(blob.views.iter().filter(|(_, view)| more(view)).map(|(&neighbour, _)| neighbour));
    }

    /// Makes requests for blob `id` until every neighbour has enough or holds nothing more.
    fn fill(&mut self, now: Time, id: BlobId, reserved: &BTreeSet<NeighbourId>) {
        let starving = self.starving(now, id);
        let Some(blob) = self.blobs.get_mut(&id) else { return };
        if starving {
            blob.ask_all_again();
        }
        let behind = behind(blob);
        if let Some(fetch) = &mut blob.fetch {
            fetch.suppliers = None;
            fetch.behind = behind;
        }
        let Some(blob) = self.blobs.get(&id) else { return };
        let offered = |view: &View| view.governed && !view.offers.is_empty();
        let urgent = blob.imports_urgent() || blob.views.values().any(offered);
        if !urgent && self.busy(self.budget(blob)) {
            return;
        }
        let work = self.work(blob, self.suppliers(now, blob));
        let free = blob.views.keys().filter(|neighbour| !reserved.contains(neighbour));
        let candidates = free.filter_map(|&neighbour| self.candidate(now, blob, neighbour, &work)).collect();
        self.ask_in_order(now, id, &work, candidates);
        if let Some(fetch) = self.blobs.get_mut(&id).and_then(|blob| blob.fetch.as_mut()) {
            fetch.suppliers = Some(work.suppliers);
        }
    }

    /// Counts the neighbours that hold chunks of `blob`, are not in backoff, and announce their new cells.
    fn suppliers(&self, now: Time, blob: &Blob) -> u32 {
        let is_ready =
            |neighbour: &NeighbourId| self.peers.get(neighbour).is_some_and(|peer| peer.ready(now));
        let usable = |neighbour: &NeighbourId| is_ready(neighbour) && !blob.is_quiet(*neighbour);
        let suppliers =
            blob.views.iter().filter(|(neighbour, view)| view.have.count() > 0 && usable(neighbour)).count();
        u32::try_from(suppliers).unwrap_or(u32::MAX)
    }

    fn work(&self, blob: &Blob, suppliers: u32) -> Workload {
        let cell = blob.grid.cell_bytes();
        Workload {
            cell,
            stripe: cell * u64::from(blob.tempo(self.rate.per_second()).stripe()),
            budget: self.budget(blob),
            missing: blob.missing_bytes(),
            rate: self.rate.per_second().unwrap_or(0),
            suppliers,
            behind: blob.fetch.as_ref().is_some_and(|fetch| fetch.behind),
        }
    }

    /// Repeatedly asks the first candidate until none is left or enough bytes are under way.
    fn ask_in_order(&mut self, now: Time, id: BlobId, work: &Workload, mut candidates: BTreeSet<Candidate>) {
        while self.in_flight < MAX_IN_FLIGHT {
            if candidates.first().is_none_or(|candidate| !candidate.urgent()) && self.busy(work.budget) {
                break;
            }
            let Some(Candidate { neighbour, .. }) = candidates.pop_first() else { break };
            if self.ask(now, id, neighbour, work)
                && let Some(blob) = self.blobs.get(&id)
            {
                candidates.extend(self.candidate(now, blob, neighbour, work));
            }
        }
    }

    /// Returns how many bytes may be under way now.
    pub(super) fn budget(&self, blob: &Blob) -> u64 {
        let horizon = blob.tempo(self.rate.per_second()).horizon();
        horizon.max(blob.grid.cell_bytes().saturating_mul(MIN_CELLS)).min(MAX_IN_FLIGHT)
    }

    /// Whether `budget` bytes are under way.
    /// Those of one neighbour count for a quarter at most, so that one that has become slow does not delay the others.
    fn busy(&self, budget: u64) -> bool {
        self.in_flight >= budget
            && self.peers.values().map(|peer| peer.bytes.min(budget / 4)).sum::<u64>() >= budget
    }

    /// Returns `neighbour` as a candidate; `None` if it must not be asked now or holds nothing that is needed.
    fn candidate(
        &self,
        now: Time,
        blob: &Blob,
        neighbour: NeighbourId,
        work: &Workload,
    ) -> Option<Candidate> {
        let view = blob.views.get(&neighbour).filter(|view| !view.exhausted && view.have.count() > 0)?;
        let offers = view.governed && !view.offers.is_empty();
        let peer = self.peers.get(&neighbour).filter(|peer| peer.takes_more(now, work, offers))?;
        let imports = view.far && blob.imports_urgent();
        if view.far
            && !offers
            && !imports
            && !self.starving(now, blob.grid.blob())
            && !blob.imports_eligible()
        {
            return None;
        }
        Some(Candidate {
            offers_nothing: !offers,
            imports_nothing: !imports,
            far: view.far,
            part: u64::from(view.have.count()) * PARTS / u64::from(blob.grid.chunks().max(1)),
            load: peer.bytes,
            neighbour,
        })
    }

    /// Makes one request to `neighbour`; false if there is nothing to ask of it.
    fn ask(&mut self, now: Time, id: BlobId, neighbour: NeighbourId, work: &Workload) -> bool {
        let random = self.rng.below(u32::MAX);
        let starving = self.starving(now, id);
        let Some(blob) = self.blobs.get(&id) else { return false };
        let Some(peer) = self.peers.get(&neighbour) else { return false };
        let Some(view) = blob.views.get(&neighbour) else { return false };
        if !peer.takes_more(now, work, view.governed && !view.offers.is_empty()) {
            return false;
        }
        let is_last_resort =
            view.opened && !view.far && self.ends_soon(now, blob) && self.crowd_delivers(now, blob);
        let context = RequestContext { random, limit: peer.request_size(work), starving, is_last_resort };
        let Some(blob) = self.blobs.get_mut(&id) else { return false };
        let Some((cells, view)) = blob.choose(neighbour, context).zip(blob.views.get(&neighbour)) else {
            return false;
        };
        let Some(run) = span(&blob.grid, &blob.have, view, cells) else { return false };
        // The run may cover fewer cells.
        let cells = blob.grid.cells_of(run.chunks());
        self.request(now, id, neighbour, cells, run);
        true
    }

    /// Whether the fetch of `blob` is near its end. If the crowd is much slower than its seeder, it is not.
    fn ends_soon(&self, now: Time, blob: &Blob) -> bool {
        let left = blob.tempo(self.rate.per_second()).time_left();
        left.zip(blob.fetch.as_ref())
            .is_some_and(|(left, fetch)| left < divide(now - fetch.began, SPARE_PART))
    }

    /// Whether requests for `blob` are under way to others than its seeders, and none of them is late.
    fn crowd_delivers(&self, now: Time, blob: &Blob) -> bool {
        let is_of_crowd = |flight: &&InFlightRequest| {
            flight.blob == blob.grid.blob()
                && blob.views.get(&flight.neighbour).is_some_and(|view| !view.opened)
        };
        let first_due = self.flights.values().filter(is_of_crowd).map(|flight| flight.expected).min();
        first_due.is_some_and(|due| due > now)
    }

    fn request(
        &mut self,
        now: Time,
        blob: BlobId,
        neighbour: NeighbourId,
        cells: std::ops::Range<u32>,
        run: Run,
    ) {
        let Some(entry) = self.blobs.get_mut(&blob) else { return };
        let grace = entry.tempo(self.rate.per_second()).race_grace();
        let Some(peer) = self.peers.get_mut(&neighbour) else { return };
        let Some(fetch) = &mut entry.fetch else { return };
        let range = entry.grid.bytes_of(run.chunks());
        let size = range.end - range.start;
        let expected = peer.expected(size);
        let id = RequestId(self.next_id);
        self.next_id += 1;
        if self.in_flight == 0 {
            self.rate.resumed(now);
        }
        fetch.asked(cells.clone());
        peer.asked(now, size);
        self.in_flight += size;
        let flight = InFlightRequest {
            neighbour,
            blob,
            cells,
            run,
            bytes: size,
            asked: now,
            expected: now + expected.saturating_mul(2).saturating_add(grace),
            deadline: now + timeout(expected),
        };
        self.expiries.insert((flight.deadline, id));
        self.flights.insert(id, flight);
        self.outputs.push_back(Output::Request { id, peer: peer.key, blob, run, bytes: range });
        self.announce_import(now, blob, neighbour, run);
    }

    /// Requests late cells from idle peers too, at the end of a fetch.
    fn race(&mut self, now: Time, id: BlobId) {
        let Some(blob) = self.blobs.get(&id) else { return };
        let Some(fetch) = blob.fetch.as_ref().filter(|fetch| fetch.all_asked() && fetch.races() < MAX_RACES)
        else {
            return;
        };
        let overdue_after = self.overdue_after();
        let mut late: Vec<&InFlightRequest> = self
            .flights
            .values()
            .filter(|flight| {
                flight.blob == id
                    && flight.late_at(overdue_after) <= now
                    && !fetch.raced(flight.cells.clone())
            })
            .collect();
        late.sort_by_key(|flight| flight.expected);
        let mut asks: Vec<(NeighbourId, std::ops::Range<u32>, Run)> = Vec::new();
        for flight in late.into_iter().take(MAX_RACES - fetch.races()) {
            let is_crawling = blob.views.get(&flight.neighbour).is_some_and(|view| view.crawls);
            let idle = blob.views.iter().find(|(neighbour, view)| {
                **neighbour != flight.neighbour
                    && !view.governed
                    // Late cells of our own rack are not imported from another.
                    && (!view.far || blob.is_far(flight.neighbour) || is_crawling)
                    && !asks.iter().any(|(asked, ..)| asked == *neighbour)
                    && self.peers.get(neighbour).is_some_and(|peer| peer.may_race(now, flight.bytes, overdue_after))
                    && view.have.has_all(flight.run.chunks())
            });
            if let Some((&neighbour, view)) = idle
                && let Some(run) = span(&blob.grid, &blob.have, view, flight.cells.clone())
            {
                asks.push((neighbour, blob.grid.cells_of(run.chunks()), run));
            }
        }
        for (neighbour, cells, run) in asks {
            self.request(now, id, neighbour, cells, run);
        }
    }
}

/// Whether the partners that fetch `blob` too hold, on average, more than [`BEHIND_PART`] of it that this node lacks.
///
/// Their totals would mislead: they announce only cells that this node lacks.
fn behind(blob: &Blob) -> bool {
    let mut lacked = 0;
    let mut partners = 0;
    for (&neighbour, view) in &blob.views {
        if view.fetching() && !blob.is_quiet(neighbour) {
            let words = view.cells.words().iter().zip(blob.cells.words());
            lacked += words.map(|(theirs, ours)| u64::from((theirs & !ours).count_ones())).sum::<u64>();
            partners += 1;
        }
    }
    lacked * BEHIND_PART > u64::from(blob.grid.cells()) * partners
}
