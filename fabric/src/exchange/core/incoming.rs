//! Checks the messages of neighbours against the blob's index, and applies them to the *views*: this node's records of which
//! chunks each neighbour holds. A *cell* is a run of chunks, and the unit of requests.

use super::peer::NeighbourId;
use super::share::RULE;
use super::time::Time;
use super::{Core, Output};
use crate::bitfield::{Bitfield, Run};
use crate::exchange::ban::Ban;
use crate::exchange::message::Message;
use crate::id::{BlobId, NodeId};

/// Base cost of handling a message, in cells: see [`Peer::charge`](super::peer::Peer::charge).
const MESSAGE: u64 = 16;

impl Core {
    /// Handles a message from `key`. Ignores unknown peers and unknown blobs, but remembers interest in the latter.
    pub fn message(&mut self, now: Time, key: NodeId, message: &Message) {
        let Some(&neighbour) = self.neighbours.get(&key) else { return };
        let id = message.blob();
        if let Err(why) = self.check(now, neighbour, message) {
            return self.offence(now, neighbour, why);
        }
        let had_chunks = self.has_chunks(neighbour, id);
        match message {
            Message::Interested { .. } => self.interest(neighbour, id, true),
            Message::NotInterested { .. } => self.interest(neighbour, id, false),
            _ => self.apply(now, neighbour, message),
        }
        self.spread(now, id);
        if had_chunks && self.has_chunks(neighbour, id) {
            self.schedule_one(now, id, neighbour);
        } else {
            self.schedule(now);
        }
    }

    /// Checks that a message fits the blob, and that its sender causes no more work than an honest one.
    fn check(&mut self, now: Time, neighbour: NeighbourId, message: &Message) -> Result<(), &'static str> {
        let Some(grid) = self.blobs.get(&message.blob()).map(|blob| &blob.grid) else { return Ok(()) };
        if runs(message).iter().any(|&run| !grid.contains(run)) {
            return Err("a run outside the blob");
        }
        let cells: u64 = match message {
            Message::Bitfield { have, .. } if have.len() != grid.chunks() => {
                return Err("a bitfield of the wrong length");
            }
            // All cells are counted again.
            Message::Bitfield { .. }
            | Message::Interested { .. }
            | Message::Dropped { .. }
            | Message::Open { .. } => grid.cells().into(),
            _ => runs(message).iter().map(|run| grid.cells_of(run.chunks()).len() as u64).sum(),
        };
        let honest = self.peers.get_mut(&neighbour).is_none_or(|peer| peer.charge(now, MESSAGE + cells));
        honest.then_some(()).ok_or("too many changes in a short time")
    }

    /// Updates the view of `neighbour` according to a message that was checked.
    fn apply(&mut self, now: Time, neighbour: NeighbourId, message: &Message) {
        let id = message.blob();
        let runs = runs(message);
        if let Message::Fetching { .. } = message
            && let Some(blob) = self.blobs.get(&id)
        {
            let mut claimed = Bitfield::empty(blob.grid.cells());
            for run in runs {
                claimed.insert_all(blob.grid.cells_of(run.chunks()));
            }
            self.cancel_crossed_imports(now, id, neighbour, &claimed);
        }
        let Some(blob) = self.blobs.get_mut(&id) else { return };
        let Some(peer) = self.peers.get(&neighbour) else { return };
        match message {
            Message::Bitfield { have, .. } => blob.replace(neighbour, have),
            Message::Have { .. } => runs.iter().for_each(|run| blob.add(neighbour, run.chunks(), true)),
            Message::Dropped { .. } => {
                blob.view(neighbour).sharing = false;
                blob.remove(neighbour, 0..blob.grid.chunks());
            }
            Message::Fetching { .. } => {
                for run in runs {
                    blob.claimed(now, neighbour, blob.grid.cells_of(run.chunks()));
                }
            }
            Message::Offer { .. } => {
                blob.view(neighbour);
                blob.update_view(neighbour, |view| view.governed = true);
                for run in runs {
                    let cells = blob.grid.cells_of(run.chunks());
                    blob.view(neighbour).offer(cells);
                }
            }
            Message::Open { .. } => blob.update_view(neighbour, |view| {
                view.opened |= std::mem::take(&mut view.governed);
                view.offers.clear();
                view.exhausted = false;
            }),
            Message::Sharing { rule, .. } => {
                blob.view(neighbour).sharing = *rule == RULE;
                if let Some(share) = &mut blob.share {
                    share.found(peer.key);
                }
            }
            Message::Quiet { .. } => blob.view(neighbour).quiet = true,
            Message::Interested { .. } | Message::NotInterested { .. } => {}
        }
    }

    /// Whether `neighbour` holds chunks of `id`.
    fn has_chunks(&self, neighbour: NeighbourId, id: BlobId) -> bool {
        self.blobs
            .get(&id)
            .and_then(|blob| blob.views.get(&neighbour))
            .is_some_and(|view| view.have.count() > 0)
    }

    /// Counts an offence, such as an invalid message or the denial of an announced chunk. Too many lead to a ban.
    pub(super) fn offence(&mut self, now: Time, neighbour: NeighbourId, why: &str) {
        if self.peers.get_mut(&neighbour).is_some_and(super::peer::Peer::offended) {
            self.ban(now, neighbour, Ban { why: format!("too many offences, the last: {why}"), proof: None });
        }
    }

    /// Removes `neighbour` and tells the driver to ban it.
    pub(super) fn ban(&mut self, now: Time, neighbour: NeighbourId, ban: Ban) {
        let Some(peer) = self.peers.get(&neighbour).map(|peer| peer.key) else { return };
        self.remove_peer(now, neighbour);
        self.outputs.push_back(Output::Ban(peer, ban));
    }
}

/// Returns the runs that a message names.
fn runs(message: &Message) -> &[Run] {
    match message {
        Message::Have { runs, .. } | Message::Offer { runs, .. } | Message::Fetching { runs, .. } => runs,
        _ => &[],
    }
}
