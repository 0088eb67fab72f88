//! Sends the neighbours announcements of new cells (runs of chunks), interest in blobs, and a seeder's offers.
//!
//! A node that is *interested* in a blob receives announcements about it. When many nodes (the *crowd*) fetch a blob at once,
//! its seeder *governs* them: it offers each of them different cells (super-seeding).

use std::collections::BTreeMap;

use super::governor::{Fetcher, crowd_has};
use super::grid::Grid;
use super::peer::NeighbourId;
use super::share::RULE;
use super::time::Time;
use super::view::View;
use super::{Core, Output};
use crate::bitfield::Run;
use crate::exchange::event::ExchangeEvent;
use crate::exchange::message::Message;
use crate::id::BlobId;

/// Most runs in one message: with its framing about 20 KiB, well below the limit of a message.
const MAX_RUNS: usize = 4096;

/// Minimum number of fetching neighbours per seeder that counts as a crowd. A single one may request any chunk.
const CROWD: usize = 2;

impl Core {
    /// Sends the messages about `id` that are due.
    pub(super) fn spread(&mut self, now: Time, id: BlobId) {
        self.announce(now, id);
        self.govern(now, id);
        self.update_interest(id);
        self.choose_partners(now, id);
    }

    fn announce(&mut self, now: Time, id: BlobId) {
        let Some(blob) = self.blobs.get_mut(&id) else { return };
        let Some(mut cells) = blob.announcer.take(now, blob.complete()) else { return };
        cells.retain(|&cell| blob.cells.has(cell));
        for (&neighbour, view) in &blob.views {
            if !view.interested || blob.is_quiet(neighbour) {
                continue;
            }
            let Some(peer) = self.peers.get(&neighbour) else { continue };
            // An interested neighbour with all chunks watches its copy spread; one that shares relies on our chunks.
            let listens = view.complete() || view.sharing && blob.share.is_some();
            let new_to_it = |cell: &u32| listens || !view.cells.has(*cell);
            let news = runs_of(&blob.grid, cells.iter().copied().filter(new_to_it));
            for runs in news.chunks(MAX_RUNS) {
                let message = Message::Have { blob: id, runs: runs.to_vec() };
                self.outputs.push_back(Output::Send { to: peer.key, message });
            }
        }
    }

    /// Governs the crowd if this node is a seeder: see [`governor`](super::governor).
    fn govern(&mut self, now: Time, id: BlobId) {
        let Some(blob) = self.blobs.get_mut(&id).filter(|blob| blob.complete() && !blob.views.is_empty())
        else {
            return;
        };
        let fetchers = blob.views.iter().filter(|(_, view)| view.fetching());
        let crowd: BTreeMap<NeighbourId, Fetcher<'_>> = fetchers
            .filter_map(|(&neighbour, view)| {
                Some((neighbour, Fetcher { view, rack: self.peers.get(&neighbour)?.hint.rack }))
            })
            .collect();
        if crowd.is_empty() {
            blob.governor.rest();
        }
        let seeders = 1 + blob.views.values().filter(|view| view.complete()).count();
        let wanted = !blob.governor.done() && crowd.len() >= CROWD * seeders;
        if wanted && !blob.governor.governing() {
            let out = crowd_has(&blob.views, &blob.grid);
            blob.governor.start(now, out, &mut self.rng);
        }
        if wanted && blob.governor.governing() {
            let offers = blob.governor.offers(now, &crowd, &blob.grid, blob.early.as_ref());
            for (neighbour, mut cells) in offers {
                let Some(peer) = self.peers.get(&neighbour) else { continue };
                cells.sort_unstable();
                let runs = runs_of(&blob.grid, cells.into_iter());
                let message = Message::Offer { blob: id, runs };
                self.outputs.push_back(Output::Send { to: peer.key, message });
            }
        }
        if blob.governor.governing() && (!wanted || blob.governor.done()) {
            for neighbour in blob.governor.stop() {
                if let Some(peer) = self.peers.get(&neighbour) {
                    let message = Message::Open { blob: id };
                    self.outputs.push_back(Output::Send { to: peer.key, message });
                }
            }
        }
    }

    /// Tells the neighbours whether this node is interested: while it fetches the blob, keeps a share of it, or watches
    /// its first copy spread.
    fn update_interest(&mut self, id: BlobId) {
        let Some(blob) = self.blobs.get_mut(&id) else { return };
        // Whether the neighbours together hold a full copy.
        let out = blob.unheld == 0;
        let watching =
            blob.complete() && (!out || blob.governor.governing()) && blob.views.values().any(View::fetching);
        let wanted = blob.fetch.is_some() || blob.share.is_some() || watching;
        if blob.complete() && out && blob.interested && !std::mem::replace(&mut blob.copied, true) {
            self.outputs.push_back(Output::Event(ExchangeEvent::FirstCopyOut { blob: id }));
        }
        if wanted == blob.interested {
            return;
        }
        blob.interested = wanted;
        for peer in self.peers.values() {
            let message =
                if wanted { Message::Interested { blob: id } } else { Message::NotInterested { blob: id } };
            self.outputs.push_back(Output::Send { to: peer.key, message });
        }
    }

    /// Records whether `neighbour` is interested in `id`, and tells it which chunks this node holds.
    pub(super) fn interest(&mut self, neighbour: NeighbourId, id: BlobId, wanted: bool) {
        let Some(peer) = self.peers.get_mut(&neighbour) else { return };
        let Some(blob) = self.blobs.get_mut(&id) else {
            if wanted {
                peer.remember(id);
            } else {
                peer.interests.remove(&id);
            }
            return;
        };
        let view = blob.view(neighbour);
        view.interested = wanted;
        view.quiet = false;
        if wanted {
            if blob.share.is_some() {
                let message = Message::Sharing { blob: id, rule: RULE };
                self.outputs.push_back(Output::Send { to: peer.key, message });
            }
            let message = Message::Bitfield { blob: id, have: blob.have.clone() };
            self.outputs.push_back(Output::Send { to: peer.key, message });
        }
    }
}

/// Returns the chunks of ascending `cells` as runs; adjacent cells are joined.
fn runs_of(grid: &Grid, cells: impl Iterator<Item = u32>) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    for cell in cells {
        let next = Run::from(grid.chunks_of(cell..cell + 1));
        match runs.last_mut() {
            Some(last) if last.first + last.count == next.first => last.count += next.count,
            _ => runs.push(next),
        }
    }
    runs
}
