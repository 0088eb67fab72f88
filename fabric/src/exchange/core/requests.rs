//! Handles the results, failures and timeouts of requests under way (*flights*).
//!
//! A request covers *cells*, which are runs of chunks. Near the end of a fetch, a late request may be *raced*: this node
//! requests the same cells from a second peer, and cancels the slower request.

use std::collections::BTreeSet;
use std::time::Duration;

use super::blob::Blob;
use super::fetch::{FetchState, InFlightRequest, RequestId};
use super::peer::{NeighbourId, Peer};
use super::schedule::STARVING;
use super::time::Time;
use super::{Core, Output};
use crate::bitfield::Run;
use crate::exchange::ban::BadChunk;
use crate::exchange::event::ExchangeEvent;
use crate::id::BlobId;

/// Why a request failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// The peer does not hold the run: our view of it was outdated.
    NotHeld,
    /// The peer is busy.
    Refused {
        /// When to ask it again.
        retry_after: Duration,
    },
    /// There is no connection, or it broke or stalled. Contains the reason.
    Transport(String),
    /// The peer broke the transport's protocol. Contains the reason.
    Protocol(String),
    /// A chunk of the run has the wrong hash, also after the peer was asked to verify it.
    BadChunk(BadChunk),
    /// This node failed, not the peer, for example because its disk is full. Contains the reason.
    Local(String),
    /// A chunk of the run has the wrong hash, and the peer did not send it wrong again: its copy may be damaged.
    Damaged(BadChunk),
}

impl Core {
    /// Records that the store has verified and kept the chunks `run` of blob `id`. Returns how many bytes were new.
    pub fn stored(&mut self, now: Time, id: BlobId, run: Run) -> u64 {
        let Some(blob) = self.blobs.get_mut(&id).filter(|blob| blob.grid.contains(run)) else { return 0 };
        let before = blob.held;
        blob.keep(now, run.chunks(), self.rate.per_second());
        let new = blob.held - before;
        if let Some(fetch) = &mut blob.fetch {
            fetch.progress = now;
        }
        self.spread(now, id);
        new
    }

    /// Records that the store has got the chunks `run` of blob `id` without a request.
    pub fn imported(&mut self, now: Time, id: BlobId, run: Run) {
        self.stored(now, id, run);
        self.end_fetches(now);
        self.schedule(now);
    }

    /// Records the end of request `id`. Its chunks have been reported with [`Core::stored`] before.
    pub fn finished(&mut self, now: Time, id: RequestId, result: Result<(), Failure>) {
        let at_budget = self.at_budget(id);
        let Some(flight) = self.remove_flight(id) else {
            self.end_fetches(now);
            return self.schedule(now);
        };
        let whole = result.is_ok();
        match result {
            Ok(()) => self.delivered(now, &flight),
            Err(failure) => self.failed(now, id, &flight, failure),
        }
        let lacks = |fetch: &FetchState| flight.cells.clone().any(|cell| fetch.missing.has(cell));
        // Whether some cells of the request are still missing, and must be requested again.
        let mut again = false;
        if let Some(blob) =
            self.blobs.get_mut(&flight.blob).filter(|blob| blob.fetch.as_ref().is_some_and(lacks))
        {
            again = true;
            blob.ask_all_again();
        }
        let raced = self.cancel_losers(&flight);
        let ended = self.end_fetches(now);
        if whole && !at_budget && !again && !raced && !ended {
            self.schedule_one(now, flight.blob, flight.neighbour);
        } else {
            self.schedule(now);
        }
    }

    /// Whether the bytes under way, including those of request `id`, have reached the budget.
    fn at_budget(&self, id: RequestId) -> bool {
        let blob = self.flights.get(&id).and_then(|flight| self.blobs.get(&flight.blob));
        blob.is_none_or(|blob| self.in_flight >= self.budget(blob))
    }

    /// Ends the fetches that have no missing cells; true if there was one.
    fn end_fetches(&mut self, now: Time) -> bool {
        let done = |fetch: &FetchState| fetch.missing.count() == 0;
        let whole = |id: &&BlobId| self.blobs.get(id).and_then(|blob| blob.fetch.as_ref()).is_none_or(done);
        let complete: Vec<BlobId> = self.fetches.values().filter(whole).copied().collect();
        for &id in &complete {
            self.end_fetch(id);
            if self.complete(&id) {
                self.event(ExchangeEvent::BlobComplete { blob: id });
            }
            self.spread(now, id);
        }
        !complete.is_empty()
    }

    fn delivered(&mut self, now: Time, flight: &InFlightRequest) {
        self.rate.received(now, flight.bytes);
        let Some(peer) = self.peers.get_mut(&flight.neighbour) else { return };
        peer.delivered(now, flight.bytes);
        if let Some(blob) = self.blobs.get_mut(&flight.blob) {
            blob.update_view(flight.neighbour, |view| view.failing = false);
        }
        self.note_crawling(now, flight);
    }

    fn failed(&mut self, now: Time, id: RequestId, flight: &InFlightRequest, failure: Failure) {
        let Some(peer) = self.peers.get_mut(&flight.neighbour) else { return };
        let key = peer.key;
        let neighbour = flight.neighbour;
        let blob = flight.blob;
        let why = match failure {
            Failure::NotHeld => {
                // A peer that drops a blob denies all requests under way for it: one offence, not many.
                let first = id.0 >= peer.denied;
                if first {
                    peer.denied = self.next_id;
                }
                if let Some(blob) = self.blobs.get_mut(&blob) {
                    blob.remove(neighbour, flight.run.chunks());
                    blob.update_view(neighbour, |view| view.denied = true);
                }
                if first {
                    self.offence(now, neighbour, "it did not have chunks that it had announced");
                }
                "it does not have the requested chunks".to_owned()
            }
            Failure::Refused { retry_after } => {
                self.back_off(now, neighbour, Some(retry_after));
                "it is busy".to_owned()
            }
            Failure::Transport(why) => {
                self.back_off(now, neighbour, None);
                why
            }
            Failure::Protocol(why) => {
                self.back_off(now, neighbour, None);
                self.offence(now, neighbour, &why);
                why
            }
            Failure::BadChunk(proof) => {
                let why = self.report_bad_chunk(neighbour, proof);
                self.ban_liar(now, neighbour, proof);
                why
            }
            Failure::Damaged(proof) => {
                let why = self.report_bad_chunk(neighbour, proof);
                self.pause_damaged(now, id, neighbour, proof);
                why
            }
            Failure::Local(why) => why,
        };
        self.event(ExchangeEvent::RequestFailed { blob, peer: key, why });
    }

    /// Stops asking `neighbour`, which has failed, for a while.
    pub(super) fn back_off(&mut self, now: Time, neighbour: NeighbourId, backoff: Option<Duration>) {
        let Some(peer) = self.peers.get_mut(&neighbour) else { return };
        peer.failed(now, backoff);
        self.backoff_until = self.backoff_until.max(peer.backoff_until);
        // Other nodes of its rack must not wait for the cells that it announced.
        self.blobs.values_mut().for_each(|blob| blob.update_view(neighbour, |view| view.failing = true));
    }

    /// Removes a request from all counts.
    fn remove_flight(&mut self, id: RequestId) -> Option<InFlightRequest> {
        let flight = self.flights.remove(&id)?;
        self.expiries.remove(&(flight.deadline, id));
        self.in_flight = self.in_flight.saturating_sub(flight.bytes);
        if let Some(peer) = self.peers.get_mut(&flight.neighbour) {
            peer.over(flight.bytes);
        }
        if let Some(blob) = self.blobs.get_mut(&flight.blob) {
            if let Some(fetch) = &mut blob.fetch {
                fetch.over(flight.cells.clone());
            }
            blob.import_over(flight.neighbour, flight.cells.clone());
        }
        Some(flight)
    }

    /// Cancels other requests for the same cells if these are complete; true if there may be such requests.
    fn cancel_losers(&mut self, won: &InFlightRequest) -> bool {
        let fetch = self.blobs.get(&won.blob).and_then(|blob| blob.fetch.as_ref());
        let Some(fetch) = fetch.filter(|fetch| won.cells.clone().any(|cell| fetch.busy.has(cell))) else {
            return false;
        };
        let settled = |flight: &InFlightRequest| {
            flight.blob == won.blob
                && flight.cells.start < won.cells.end
                && won.cells.start < flight.cells.end
                && !flight.cells.clone().any(|cell| fetch.missing.has(cell))
        };
        let losers: Vec<RequestId> =
            self.flights.iter().filter(|(_, flight)| settled(flight)).map(|(&id, _)| id).collect();
        for lost in losers.iter().filter_map(|id| self.flights.get(id)).filter(|lost| lost.asked < won.asked)
        {
            if let Some(peer) = self.peers.get_mut(&lost.neighbour) {
                peer.is_outrun = true;
            }
        }
        self.cancel(losers);
        true
    }

    /// Cancels all requests to `neighbour`.
    pub(super) fn drop_flights_of(&mut self, neighbour: NeighbourId) {
        let ids = self
            .flights
            .iter()
            .filter(|(_, flight)| flight.neighbour == neighbour)
            .map(|(&id, _)| id)
            .collect();
        self.cancel(ids);
    }

    /// Cancels all requests for `blob`.
    pub(super) fn drop_flights_for(&mut self, blob: BlobId) {
        let ids = self.flights.iter().filter(|(_, flight)| flight.blob == blob).map(|(&id, _)| id).collect();
        self.cancel(ids);
    }

    pub(super) fn cancel(&mut self, ids: Vec<RequestId>) {
        for id in ids {
            if let Some(flight) = self.remove_flight(id) {
                self.outputs.push_back(Output::Cancel(id));
                if let Some(blob) = self.blobs.get_mut(&flight.blob) {
                    blob.ask_all_again();
                }
            }
        }
    }

    /// Cancels expired requests; their peers get a backoff.
    pub(super) fn expire(&mut self, now: Time) {
        let late: BTreeSet<RequestId> =
            self.expiries.iter().take_while(|(deadline, _)| *deadline <= now).map(|&(_, id)| id).collect();
        for id in late {
            let Some(flight) = self.flights.get(&id) else { continue };
            let blob = flight.blob;
            let neighbour = flight.neighbour;
            self.back_off(now, neighbour, None);
            if let Some(peer) = self.peers.get(&neighbour) {
                let peer = peer.key;
                let why = "no answer within the expected time".to_owned();
                self.event(ExchangeEvent::RequestFailed { blob, peer, why });
            }
            self.cancel(vec![id]);
        }
    }

    /// Returns when the next request expires or may be raced, a backoff ends, or a fetch starves.
    pub(super) fn request_deadline(&self) -> Option<Time> {
        let flights = self.expiries.first().map(|&(deadline, _)| deadline);
        // A late answer matters at the end of a fetch, and also while this node avoids a seeder that has stopped
        // super-seeding (`opened`): it then asks that seeder again.
        let minds_delays = |blob: &Blob| {
            blob.fetch.as_ref().is_some_and(FetchState::all_asked)
                || blob.views.values().any(|view| view.opened)
        };
        let races = self
            .fetches
            .values()
            .filter_map(|id| self.blobs.get(id))
            .any(minds_delays)
            .then(|| {
                let overdue_after = self.overdue_after();
                let times =
                    self.flights.values().flat_map(|flight| [flight.late_at(overdue_after), flight.expected]);
                times.filter(|&at| at > self.seen).min()
            })
            .flatten();
        let backoff = |peer: &Peer| Some(peer.backoff_until).filter(|&until| until > self.seen);
        let any_backoff = self.backoff_until > self.seen;
        let backoffs = any_backoff.then(|| self.peers.values().filter_map(backoff).min()).flatten();
        let starving = self
            .fetches
            .values()
            .filter_map(|id| self.blobs.get(id)?.fetch.as_ref())
            .map(|fetch| fetch.progress + STARVING)
            .filter(|&at| at > self.seen);
        [flights, races, backoffs, starving.min()].into_iter().flatten().min()
    }
}
