//! Detects that this node needs more neighbours.
//!
//! Where every node holds a part of a blob, all neighbours of a node may lack the same chunks. The core then publishes
//! an event, and the node dials more peers. There is no event while chunks arrive: in a flash crowd the missing ones are on
//! their way. A stalled fetch also requests a new bitfield from each neighbour that lacked a chunk that it had announced.

use std::time::Duration;

use super::time::Time;
use super::{Core, Output};
use crate::exchange::event::ExchangeEvent;
use crate::exchange::message::Message;
use crate::id::BlobId;

/// Time without any chunk before the event is published, and between two events: new neighbours connect and announce
/// their chunks well within it.
const TIMEOUT: Duration = Duration::from_secs(2);

impl Core {
    /// Publishes an event for each stalled fetch that lacks chunks which no neighbour holds.
    pub(super) fn seek(&mut self, now: Time) {
        for id in self.fetches.values() {
            let Some(blob) = self.blobs.get_mut(id) else { continue };
            let holders = &blob.holders;
            let Some(fetch) = &mut blob.fetch else { continue };
            if now - fetch.progress < TIMEOUT || now - fetch.sought < TIMEOUT {
                continue;
            }
            if self.flights.values().any(|flight| flight.blob == *id) {
                continue;
            }
            fetch.sought = now;
            let unheld = fetch.missing.iter().filter(|&cell| holders.get(cell as usize) == Some(&0));
            let chunks = unheld.flat_map(|cell| blob.grid.chunks_of(cell..cell + 1)).count();
            if chunks > 0 {
                let chunks = u32::try_from(chunks).unwrap_or(u32::MAX);
                self.outputs.push_back(Output::Event(ExchangeEvent::Unheld { blob: *id, chunks }));
            }
            for (neighbour, view) in &mut blob.views {
                if std::mem::take(&mut view.denied)
                    && let Some(peer) = self.peers.get(neighbour)
                {
                    // The answer is its bitfield.
                    let message = Message::Interested { blob: *id };
                    self.outputs.push_back(Output::Send { to: peer.key, message });
                }
            }
        }
    }

    /// Returns when [`Core::seek`] is due.
    pub(super) fn seek_deadline(&self) -> Option<Time> {
        let due = |id: &BlobId| {
            let blob = self.blobs.get(id).filter(|blob| blob.unheld > 0)?;
            let fetch = blob.fetch.as_ref()?;
            Some(fetch.progress.max(fetch.sought) + TIMEOUT)
        };
        self.fetches.values().filter_map(due).filter(|&at| at > self.seen).min()
    }
}
