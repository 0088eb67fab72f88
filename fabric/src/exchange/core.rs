//! The exchange's core: a pure state machine that decides which peer to ask for which chunks.
//!
//! Tracks the neighbours' chunks, the missing chunks, the requests under way and the pending announcements. Never
//! touches a socket, a clock, a runtime or a byte of content: inputs are method calls that carry `now`, outputs are
//! drained with [`Core::poll`] after each input until it returns `None`; then [`Core::deadline`] says when to call
//! [`Core::tick`]. A core with the same seed and inputs gives the same outputs.
//!
//! A *neighbour* is a connected peer. A *seeder* is a node with the whole blob. A *crowd* is many nodes that fetch one blob
//! at once. A *cell* is a run of consecutive chunks, about 1/2048 of the blob.
//!
//! The core trusts no message: lengths and numbers are checked against the blob's index, each neighbour's messages have a
//! bounded share of the CPU time, and an invalid message counts as an offence. A neighbour that repeats a bad chunk or
//! commits too many offences is removed and reported to be banned.
//!
//! | file | concept |
//! |---|---|
//! | [`grid`] | cells: the unit in which chunks are requested and counted |
//! | `view`, `blob` | the chunks of one neighbour; the chunks of this node and of all neighbours |
//! | `peer`, `rate` | the speed of a neighbour, and whether it may be asked |
//! | `tempo` | delays and the length of requests, from the measured rate |
//! | `picker`, `choice` | the rarest cell; the cells of one request |
//! | `fetch`, `schedule` | the requests under way; the choice of a neighbour |
//! | `imports`, `importing` | which cells must come from other racks, and which node of this rack fetches them |
//! | `lag` | how late the claims of a busy rack arrive |
//! | `rank` | rendezvous hashing |
//! | `governor`, `announce` | how a seeder serves a flash crowd; when to announce new cells |
//! | `partners` | the neighbours with which a fetch exchanges announcements |
//! | `share`, `review` | the part of a blob that a node keeps if it need not hold all of it |
//! | `crawl` | neighbours that answer very slowly |
//! | `damage` | damaged chunks of this node and of its neighbours |
//! | `seek` | when more neighbours are needed |
//! | `report` | the state of blobs and neighbours, for the status page and metrics |

mod announce;
mod blob;
mod choice;
mod crawl;
mod damage;
mod fetch;
mod governor;
pub mod grid;
mod importing;
mod imports;
mod incoming;
mod lag;
mod partners;
mod peer;
mod picker;
pub(super) mod rank;
mod rate;
mod report;
mod requests;
mod review;
pub(crate) mod rng;
mod schedule;
mod seek;
mod share;
mod spread;
mod tempo;
pub(crate) mod time;
mod view;

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use super::ban::Ban;
use super::event::ExchangeEvent;
use super::message::Message;
use crate::bitfield::{Bitfield, Run};
use crate::id::{BlobId, NodeId};
use blob::Blob;
pub use fetch::RequestId;
use fetch::{FetchState, InFlightRequest};
use grid::Grid;
use peer::{NeighbourId, Peer};
use rate::Rate;
pub use report::{BlobReport, PeerHolding};
pub use requests::Failure;
pub use review::{Review, ShareReport};
use rng::Rng;
pub use time::Time;

/// The location of a neighbour.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PeerHint {
    /// Whether the neighbour is in another rack. We then request only chunks that no node of our rack holds or fetches.
    pub far: bool,
    /// Identifies the neighbour's rack. A seeder sends each rack an equal part of the first copy of a blob, so that no
    /// rack has to forward more to the other racks than its uplinks carry.
    pub rack: u64,
}

/// The priority of a fetch. Requests for the highest are made first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Priority {
    /// Content for later, such as the release of a coming rollout.
    Prefetch,
    /// The root filesystem of a node that boots.
    Root,
    /// What the next machine needs to boot: kernel, first stage, loaders.
    Boot,
}

/// An action for the driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Fetch these bytes from the peer, then report with [`Core::stored`] and [`Core::finished`].
    Request {
        /// The request's id.
        id: RequestId,
        /// The peer to ask.
        peer: NodeId,
        /// The blob.
        blob: BlobId,
        /// The chunks.
        run: Run,
        /// The byte range of these chunks in the blob.
        bytes: Range<u64>,
    },
    /// Cancel the request. Chunks that it has stored may still be reported, nothing else.
    Cancel(RequestId),
    /// Send a message.
    Send {
        /// The receiver.
        to: NodeId,
        /// The message.
        message: Message,
    },
    /// Close the connection of this peer and refuse new ones. The core has removed it already.
    Ban(NodeId, Ban),
    /// Publish an event.
    Event(ExchangeEvent),
}

/// The state machine.
#[derive(Debug)]
pub struct Core {
    rng: Rng,
    /// The key by which the neighbours know this node.
    me: NodeId,
    /// The number that represents this node in [`rank`].
    name: u64,
    peers: BTreeMap<NeighbourId, Peer>,
    neighbours: BTreeMap<NodeId, NeighbourId>,
    next_neighbour: NeighbourId,
    blobs: BTreeMap<BlobId, Blob>,
    /// The running fetches: the highest priority first, then the oldest.
    fetches: BTreeMap<(Reverse<Priority>, u64), BlobId>,
    flights: BTreeMap<RequestId, InFlightRequest>,
    /// When each request under way expires, in order: the next deadline is needed after every input.
    expiries: BTreeSet<(Time, RequestId)>,
    /// A counter that numbers both requests and fetches, in the order of their start.
    next_id: u64,
    /// Bytes under way, over all peers, and how fast they come.
    in_flight: u64,
    rate: Rate,
    /// See [`tempo::relays`].
    relays: u64,
    /// The latest time passed in.
    seen: Time,
    /// When the last backoff of a neighbour ends.
    backoff_until: Time,
    outputs: VecDeque<Output>,
}

impl Core {
    /// Creates a core without blobs and neighbours. `me` is the key by which the neighbours know this node: nodes of
    /// one rack take turns by their keys. `seed` breaks ties.
    #[must_use]
    pub fn new(me: NodeId, seed: u64) -> Self {
        Self {
            rng: Rng::new(seed),
            me,
            name: rank::name(me),
            peers: BTreeMap::new(),
            neighbours: BTreeMap::new(),
            next_neighbour: 0,
            blobs: BTreeMap::new(),
            fetches: BTreeMap::new(),
            flights: BTreeMap::new(),
            expiries: BTreeSet::new(),
            next_id: 0,
            in_flight: 0,
            rate: Rate::default(),
            relays: 1,
            seen: Time::default(),
            backoff_until: Time::default(),
            outputs: VecDeque::new(),
        }
    }

    /// Takes the next output.
    pub fn poll(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Sets the number of nodes in the whole swarm, neighbours or not. In a large one, each node passes chunks on sooner.
    pub fn set_members(&mut self, members: usize) {
        let relays = tempo::relays(members);
        if relays != self.relays {
            self.relays = relays;
            for blob in self.blobs.values_mut() {
                blob.relays = relays;
            }
        }
    }

    /// Adds a neighbour, or changes the hint of a known one. The swarm bounds their number.
    pub fn peer_up(&mut self, now: Time, key: NodeId, hint: PeerHint) {
        let neighbour = match self.neighbours.get(&key) {
            Some(&neighbour) => {
                if let Some(peer) = self.peers.get_mut(&neighbour) {
                    peer.hint = hint;
                    peer.backoff_until = Time::default();
                }
                neighbour
            }
            None => {
                let neighbour = self.next_neighbour;
                self.next_neighbour += 1;
                self.neighbours.insert(key, neighbour);
                self.peers.insert(neighbour, Peer::new(now, key, hint));
                neighbour
            }
        };
        self.blobs.values_mut().for_each(|blob| blob.set_far(neighbour, hint.far));
        let interesting = self.blobs.iter().filter(|(_, blob)| blob.interested);
        let messages =
            interesting.map(|(&blob, _)| Output::Send { to: key, message: Message::Interested { blob } });
        self.outputs.extend(messages);
        self.schedule(now);
    }

    /// Removes a neighbour. Its pending requests go to other neighbours.
    pub fn peer_down(&mut self, now: Time, key: NodeId) {
        let Some(&neighbour) = self.neighbours.get(&key) else { return };
        self.remove_peer(now, neighbour);
        let ids: Vec<BlobId> = self.blobs.keys().copied().collect();
        for blob in ids {
            self.spread(now, blob);
        }
        self.schedule(now);
    }

    fn remove_peer(&mut self, now: Time, neighbour: NeighbourId) {
        let Some(peer) = self.peers.get(&neighbour) else { return };
        let key = peer.key;
        self.drop_flights_of(neighbour);
        for blob in self.blobs.values_mut() {
            let shares = blob.views.get(&neighbour).is_some_and(|view| view.sharing);
            if let Some(share) = blob.share.as_mut().filter(|_| shares) {
                share.lost(now, key);
            }
            blob.forget(neighbour);
        }
        self.peers.remove(&neighbour);
        self.neighbours.remove(&key);
    }

    /// Serves the chunks `have` of a blob, in addition to any that it serves already. A running fetch continues.
    pub fn seed(&mut self, now: Time, grid: &Arc<Grid>, have: &Bitfield) {
        if have.len() != grid.chunks() {
            return;
        }
        let id = grid.blob();
        if let Some(blob) = self.blobs.get_mut(&id) {
            for run in have.runs() {
                blob.keep(now, run, self.rate.per_second());
            }
            self.spread(now, id);
            return self.schedule(now);
        }
        let mut blob = Blob::new(Arc::clone(grid), have.clone());
        blob.relays = self.relays;
        self.peers.iter().for_each(|(&neighbour, peer)| blob.set_far(neighbour, peer.hint.far));
        self.blobs.insert(id, blob);
        let remembered =
            |(&neighbour, peer): (&NeighbourId, &mut Peer)| peer.interests.remove(&id).then_some(neighbour);
        let waiting: Vec<NeighbourId> = self.peers.iter_mut().filter_map(remembered).collect();
        for neighbour in waiting {
            self.interest(neighbour, id, true);
        }
        self.spread(now, id);
    }

    /// Fetches the chunks of a blob that are not in `have`. A running fetch takes on the new priority.
    pub fn fetch(&mut self, now: Time, grid: &Arc<Grid>, have: &Bitfield, priority: Priority) {
        self.seed(now, grid, have);
        let id = grid.blob();
        let Some(blob) = self.blobs.get_mut(&id) else { return };
        if blob.complete() {
            self.outputs.push_back(Output::Event(ExchangeEvent::BlobComplete { blob: id }));
            return;
        }
        blob.share = None;
        blob.fetch = Some(FetchState::new(now, &blob.cells));
        self.drop_flights_for(id);
        self.fetches.retain(|_, other| *other != id);
        self.next_id += 1;
        self.fetches.insert((Reverse(priority), self.next_id), id);
        self.spread(now, id);
        self.schedule(now);
    }

    /// Fetches these chunks of a blob before its others. A later call replaces them.
    pub fn first(&mut self, now: Time, id: BlobId, run: Run) {
        if let Some(blob) = self.blobs.get_mut(&id) {
            blob.first = blob.grid.cells_of(run.chunks());
            self.schedule(now);
        }
    }

    /// Gives `chunks` the second priority within their blob, after the chunks of [`Core::first`].
    /// A seeder offers them to a crowd before all other chunks. A later call replaces them.
    pub fn early(&mut self, now: Time, id: BlobId, chunks: &Bitfield) {
        let Some(blob) = self.blobs.get_mut(&id) else { return };
        let mut cells = Bitfield::empty(blob.grid.cells());
        for run in chunks.runs() {
            cells.insert_all(blob.grid.cells_of(run));
        }
        if blob.early.as_ref() != Some(&cells) {
            blob.early = Some(cells);
            blob.governor.reorder();
            self.schedule(now);
        }
    }

    /// Stops fetching a blob. The chunks held are still served.
    pub fn stop(&mut self, now: Time, id: BlobId) {
        self.end_fetch(id);
        self.spread(now, id);
        self.schedule(now);
    }

    /// Stops serving and fetching a blob, and tells the neighbours.
    pub fn forget(&mut self, now: Time, id: BlobId) {
        self.end_fetch(id);
        if let Some(blob) = self.blobs.remove(&id) {
            for (neighbour, view) in &blob.views {
                if let Some(peer) = self.peers.get_mut(neighbour) {
                    if view.interested {
                        peer.remember(id);
                    }
                    let message = Message::Dropped { blob: id };
                    self.outputs.push_back(Output::Send { to: peer.key, message });
                }
            }
        }
        self.schedule(now);
    }

    /// Does what is due by `now`: expires requests, sends announcements, makes requests.
    pub fn tick(&mut self, now: Time) {
        self.expire(now);
        self.seek(now);
        let ids: Vec<BlobId> = self.blobs.keys().copied().collect();
        for id in ids {
            self.spread(now, id);
        }
        self.schedule(now);
    }

    /// Returns when [`Core::tick`] is due; `None` if no timer is pending.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        let blobs =
            self.blobs.values().flat_map(|blob| [blob.announcer.deadline(), blob.governor.deadline()]);
        let fetches = self.request_deadline().into_iter().chain(self.seek_deadline());
        blobs.flatten().chain(fetches).chain(self.import_deadline()).min()
    }

    /// Whether this node holds the whole blob.
    #[must_use]
    pub fn complete(&self, blob: &BlobId) -> bool {
        self.blobs.get(blob).is_some_and(Blob::complete)
    }

    /// Ends the fetch of a blob and cancels its requests.
    fn end_fetch(&mut self, id: BlobId) {
        self.drop_flights_for(id);
        self.fetches.retain(|_, other| *other != id);
        if let Some(blob) = self.blobs.get_mut(&id) {
            blob.fetch = None;
        }
    }

    fn event(&mut self, event: ExchangeEvent) {
        self.outputs.push_back(Output::Event(event));
    }
}
