//! Chooses the *partners* of a fetch: the neighbours with which this node exchanges announcements.
//!
//! A few partners are enough to saturate the link. Each further one costs messages, and delays the others, because a node
//! sends each stripe (adjacent *cells*, which are runs of chunks) to its partners one after the other.
//! So a node sends [`Message::Quiet`] to the other neighbours that fetch the blob. A link between two nodes is
//! *quiet* when both of its ends have sent that: neither announces new cells, and they exchange bitfields when it ends.
//!
//! Both ends rank a link by the same number, so most links that a node chooses are chosen by the other end too.
//!
//! Links to seeders, and to nodes that store only a share of the blob, are never quiet. No link is quiet while nothing arrives, or among
//! racks, whose [imports](super::imports) need every announcement.

use std::collections::BTreeSet;
use std::time::Duration;

use super::blob::Blob;
use super::peer::NeighbourId;
use super::rank::{name, rank};
use super::tempo;
use super::time::Time;
use super::{Core, Output};
use crate::exchange::message::Message;
use crate::id::BlobId;

/// Time between two choices. The end of a quiet link costs two bitfields, for which a neighbour has a limited budget.
const INTERVAL: Duration = Duration::from_secs(1);

/// The choice for one blob.
#[derive(Debug, Default)]
pub(crate) struct Partners {
    /// The neighbours to which this node has sent [`Message::Quiet`].
    pub(crate) others: BTreeSet<NeighbourId>,
    chosen_at: Time,
}

impl Blob {
    /// Whether neither this node nor `neighbour` wants the other's announcements.
    pub(crate) fn is_quiet(&self, neighbour: NeighbourId) -> bool {
        self.partners.others.contains(&neighbour) && self.views.get(&neighbour).is_some_and(|view| view.quiet)
    }
}

impl Core {
    /// Chooses the partners for blob `id` if that is due, and tells the neighbours what has changed.
    pub(super) fn choose_partners(&mut self, now: Time, id: BlobId) {
        let Some(blob) = self.blobs.get(&id) else { return };
        let others = match &blob.fetch {
            Some(_) if self.starving(now, id) => BTreeSet::new(),
            Some(fetch) if now - blob.partners.chosen_at.max(fetch.began) < INTERVAL => return,
            Some(_) => self.unneeded(blob),
            None => BTreeSet::new(),
        };
        let mut messages = Vec::new();
        for &neighbour in others.difference(&blob.partners.others) {
            messages.push((neighbour, Message::Quiet { blob: id }));
        }
        for &neighbour in blob.partners.others.difference(&others) {
            if blob.interested {
                messages.push((neighbour, Message::Interested { blob: id }));
            }
            if blob.is_quiet(neighbour) {
                messages.push((neighbour, Message::Bitfield { blob: id, have: blob.have.clone() }));
            }
        }
        for (neighbour, message) in messages {
            if let Some(peer) = self.peers.get(&neighbour) {
                self.outputs.push_back(Output::Send { to: peer.key, message });
            }
        }
        if let Some(blob) = self.blobs.get_mut(&id) {
            blob.partners = Partners { others, chosen_at: now };
        }
    }

    /// Returns the neighbours that fetch `blob` too, and whose announcements this node does not need.
    fn unneeded(&self, blob: &Blob) -> BTreeSet<NeighbourId> {
        if blob.share.is_some() || blob.imports.is_some() {
            return BTreeSet::new();
        }
        let mut ranked = Vec::new();
        for (&neighbour, view) in &blob.views {
            let Some(peer) = self.peers.get(&neighbour) else { continue };
            // A neighbour that has finished keeps its rank, so that partners do not change as downloads complete.
            let supplies = view.fetching() || view.complete();
            if supplies && !view.failing {
                // The sum of the two names is the same at both ends of the link.
                ranked.push((rank(self.name.wrapping_add(name(peer.key)), 0), neighbour, view.fetching()));
            }
        }
        ranked.sort_unstable();
        let wanted = tempo::partners(self.rate.per_second());
        let rest = ranked.into_iter().skip(wanted);
        rest.filter(|(.., is_fetching)| *is_fetching).map(|(_, neighbour, _)| neighbour).collect()
    }
}
