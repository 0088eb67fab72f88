//! Sends and handles the claims with which the nodes of a rack avoid importing the same data twice.
//!
//! To *import* a cell (a run of chunks) is to fetch it from another rack. A *claim* is the message `Fetching`, with which a
//! node tells its rack that it imports a cell. The nodes of a rack get their *turn* to import a cell one after the other.
//!
//! [`imports`](super::imports) describes the rule.

use std::ops::Range;
use std::time::Duration;

use super::blob::Blob;
use super::imports::Imports;
use super::peer::NeighbourId;
use super::rank::{self, rank};
use super::time::Time;
use super::view::{Side, View};
use super::{Core, Output};
use crate::bitfield::{Bitfield, Run};
use crate::exchange::message::Message;
use crate::id::BlobId;

/// A claim that arrives so soon after our own request has crossed ours: both nodes began at once.
/// This time does not grow with the [lag](super::lag): later the answer is on its way, and a cancellation costs a connection.
const CROSSING: Duration = Duration::from_millis(150);

/// Number of requests to other racks that have priority: the rack waits for cells that only this node was to fetch.
const URGENT: u32 = 2;

impl Blob {
    /// Whether `neighbour` is in another rack.
    pub(crate) fn is_far(&self, neighbour: NeighbourId) -> bool {
        self.views.get(&neighbour).is_some_and(|view| view.far)
    }

    /// Whether cells may be imported and few requests for such cells are under way.
    pub(crate) fn imports_urgent(&self) -> bool {
        let wait = |imports: &Imports| imports.under_way < URGENT && imports.eligible().count() > 0;
        self.imports.as_deref().is_some_and(wait)
    }

    /// Whether some cell may be imported now. Also true if no neighbour is in another rack.
    pub(crate) fn imports_eligible(&self) -> bool {
        self.imports.as_deref().is_none_or(|imports| imports.eligible().count() > 0)
    }

    pub(crate) fn imports_need_update(&self, now: Time) -> bool {
        self.imports.as_deref().is_some_and(|imports| imports.needs_update(now))
    }

    /// Handles the claim of `neighbour` that it fetches `cells`.
    /// The claim counts only if the neighbour is in our rack and is reliable.
    pub(crate) fn claimed(&mut self, now: Time, neighbour: NeighbourId, cells: Range<u32>) {
        let near = self.views.get(&neighbour).is_some_and(|view| view.side() == Side::Near);
        let Some(imports) = self.imports.as_mut().filter(|_| near) else { return };
        imports.lag.claimed(now, cells.clone());
        for cell in cells {
            if !self.cells.has(cell) && !imports.is_near(cell) {
                imports.claim(now, neighbour, cell);
            }
        }
    }

    /// Handles the end of a request for `cells` to `neighbour`.
    pub(crate) fn import_over(&mut self, neighbour: NeighbourId, cells: Range<u32>) {
        let far = self.is_far(neighbour);
        if let Some(imports) = &mut self.imports {
            imports.under_way -= u32::from(far && imports.under_way > 0);
            imports.reconsider(cells.filter(|&cell| far || !self.cells.has(cell)));
        }
    }
}

impl Core {
    /// Allows requests to other racks for the cells of `id` whose turn has come.
    pub(super) fn update_eligible(&mut self, now: Time, id: BlobId) {
        let Self { blobs, peers, name, .. } = self;
        let Some(blob) = blobs.get_mut(&id).filter(|blob| blob.imports_need_update(now)) else { return };
        let Some(imports) = &mut blob.imports else { return };
        let Some(fetch) = &blob.fetch else { return };
        let fetches = |view: &View| view.side() == Side::Near && view.fetching();
        let mates = blob.views.iter().filter(|(_, view)| fetches(view));
        let mates: Vec<u64> = mates
            .filter_map(|(neighbour, _)| peers.get(neighbour))
            .map(|peer| rank::name(peer.key))
            .collect();
        let any_eligible = imports.update_eligible(now, |cell| {
            let wanted = fetch.missing.has(cell) && !fetch.busy.has(cell);
            let ours = rank(*name, cell);
            wanted.then(|| mates.iter().filter(|&&mate| rank(mate, cell) < ours).count() as u32)
        });
        if any_eligible {
            blob.views.values_mut().filter(|view| view.far).for_each(|view| view.exhausted = false);
        }
    }

    /// Tells our rack that this node fetches `run`, if `neighbour` is in another rack.
    pub(super) fn announce_import(&mut self, now: Time, id: BlobId, neighbour: NeighbourId, run: Run) {
        let Some(blob) = self.blobs.get_mut(&id).filter(|blob| blob.is_far(neighbour)) else { return };
        let cells = blob.grid.cells_of(run.chunks());
        let Some(imports) = &mut blob.imports else { return };
        imports.under_way += 1;
        imports.lag.importing(now, cells.clone());
        cells.for_each(|cell| imports.settled(cell));
        let mates = blob.views.iter().filter(|(_, view)| !view.far && view.fetching());
        for (mate, _) in mates {
            if let Some(peer) = self.peers.get(mate) {
                let message = Message::Fetching { blob: id, runs: vec![run] };
                self.outputs.push_back(Output::Send { to: peer.key, message });
            }
        }
    }

    /// Cancels imports that `neighbour` began at the same moment, if it ranks before this node.
    ///
    /// Little of the answer has arrived by then, because the neighbours' uplinks are busy.
    pub(super) fn cancel_crossed_imports(
        &mut self,
        now: Time,
        id: BlobId,
        neighbour: NeighbourId,
        claimed: &Bitfield,
    ) {
        let Some(blob) = self.blobs.get(&id) else { return };
        let Some(mate) = self.peers.get(&neighbour) else { return };
        if blob.fetch.is_none() || blob.is_far(neighbour) {
            return;
        }
        let mate = rank::name(mate.key);
        let imported = |neighbour: NeighbourId| {
            blob.views.get(&neighbour).is_some_and(|view| view.far && !view.governed)
        };
        let theirs = |cell: u32| claimed.has(cell) && rank(mate, cell) < rank(self.name, cell);
        let crossed = self.flights.iter().filter(|(_, flight)| {
            flight.blob == id
                && now - flight.asked < CROSSING
                && imported(flight.neighbour)
                && flight.cells.clone().all(theirs)
        });
        let crossed = crossed.map(|(&id, _)| id).collect();
        self.cancel(crossed);
    }

    /// Returns when the next turn comes or the next claim ends, over all fetches.
    pub(super) fn import_deadline(&self) -> Option<Time> {
        let blobs = self.fetches.values().filter_map(|id| self.blobs.get(id));
        blobs.filter_map(|blob| blob.imports.as_deref()?.deadline()).min()
    }
}
