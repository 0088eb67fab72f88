//! Damaged chunks: those that this node has found in its store, and those that a neighbour has sent.
//!
//! If a neighbour sends a wrong chunk, this node requests the chunk again, and the neighbour must verify it first.
//! If the bytes are wrong again, the neighbour lies and is banned at once. Otherwise this node pauses its requests while the
//! neighbour checks its copy, and bans the neighbour only if it keeps sending damaged chunks.

use std::time::Duration;

use super::fetch::RequestId;
use super::peer::NeighbourId;
use super::time::Time;
use super::{Core, Output};
use crate::bitfield::Bitfield;
use crate::exchange::ban::{BadChunk, Ban};
use crate::exchange::event::ExchangeEvent;
use crate::exchange::message::Message;
use crate::id::BlobId;

/// Pause after a neighbour's first damaged answer. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
/// Pauses before the ban. They add up to a minute, in which a node hashes a blob of several gigabytes.
pub(super) const MAX_PAUSES: u32 = 8;

impl Core {
    /// Stops offering the `damaged` chunks of a blob, and tells the neighbours. A running fetch requests them again.
    pub fn lose(&mut self, now: Time, id: BlobId, damaged: &Bitfield) {
        let Some(blob) = self.blobs.get_mut(&id) else { return };
        if damaged.len() != blob.grid.chunks() || !damaged.iter().any(|chunk| blob.have.has(chunk)) {
            return;
        }
        for chunks in damaged.runs() {
            blob.lose(chunks.clone());
            let cells = blob.grid.cells_of(chunks);
            if let Some(imports) = &mut blob.imports {
                imports.reconsider(cells.clone());
            }
            // The next review decides what a share needs.
            if blob.share.is_none()
                && let Some(fetch) = &mut blob.fetch
            {
                fetch.missing.insert_all(cells);
            }
        }
        blob.ask_all_again();
        let governed = blob.governor.stop();
        self.send_bitfields(id);
        // Super-seeding needs the whole blob, so tell the neighbours that it has ended.
        for peer in governed.iter().filter_map(|neighbour| self.peers.get(neighbour)) {
            self.outputs.push_back(Output::Send { to: peer.key, message: Message::Open { blob: id } });
        }
        self.spread(now, id);
        self.schedule(now);
    }

    /// Reports a wrong chunk of `neighbour`. Returns why its request has failed.
    pub(super) fn report_bad_chunk(&mut self, neighbour: NeighbourId, proof: BadChunk) -> String {
        let BadChunk { blob, chunk, expected, got } = proof;
        if let Some(peer) = self.peers.get(&neighbour).map(|peer| peer.key) {
            self.event(ExchangeEvent::BadChunk { blob, peer, chunk, expected, got });
        }
        format!("chunk {chunk} had the wrong hash")
    }

    /// Bans `neighbour` for a wrong chunk.
    pub(super) fn ban_liar(&mut self, now: Time, neighbour: NeighbourId, proof: BadChunk) {
        let why = format!("chunk {} of blob {} had the wrong hash", proof.chunk, proof.blob);
        self.ban(now, neighbour, Ban { why, proof: Some(proof) });
    }

    /// Gives `neighbour`, which has answered request `id` with a damaged chunk, time to check its copy.
    pub(super) fn pause_damaged(
        &mut self,
        now: Time,
        id: RequestId,
        neighbour: NeighbourId,
        proof: BadChunk,
    ) {
        let Some(peer) = self.peers.get_mut(&neighbour) else { return };
        // All requests that were under way at once count as one.
        if id.0 < peer.paused_at {
            return;
        }
        if peer.pauses == MAX_PAUSES {
            return self.ban_liar(now, neighbour, proof);
        }
        let pause = FIRST_PAUSE * (1 << peer.pauses);
        peer.pauses += 1;
        peer.paused_at = self.next_id;
        self.back_off(now, neighbour, Some(pause));
    }
}
