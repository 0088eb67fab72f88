//! Adapts this node's share of a blob when the set of sharing nodes changes: which chunks to drop, which to fetch.
//!
//! [`share`](super::share) describes the rule. It decides about whole *parts* of a blob, which consist of *cells* (runs of
//! chunks).

use std::collections::BTreeMap;
use std::ops::Range;

use super::blob::Blob;
use super::fetch::FetchState;
use super::peer::{NeighbourId, Peer};
use super::share::{PartDecision, RULE, Share, Sharer};
use super::time::Time;
use super::{Core, Output, Priority};
use crate::bitfield::{Bitfield, Run};
use crate::exchange::message::Message;
use crate::id::BlobId;

/// The state of a share.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ShareReport {
    /// Nodes that share the blob, this one included, as far as it knows.
    pub sharers: u32,
    /// How many of them must hold each chunk.
    pub copies: u8,
    /// Verified bytes held.
    pub held: u64,
    /// Bytes that the sharing rule assigns to this node.
    pub wanted: u64,
    /// Bytes of `wanted` that this node lacks.
    pub lacking: u64,
    /// Bytes of `lacking` that this node does not fetch because there is no room.
    pub no_room: u64,
}

/// The result of [`Core::review`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Review {
    /// Chunks to free now. The neighbours know that they are gone.
    pub free: Vec<Run>,
    /// The state of the share.
    pub report: ShareReport,
}

impl Core {
    /// Begins to keep a share of a blob that this node holds, such that `copies` nodes hold each chunk.
    /// Fetching the whole blob ends it.
    pub fn share(&mut self, now: Time, id: BlobId, copies: u8) {
        let Some(blob) = self.blobs.get_mut(&id) else { return };
        blob.share = Some(Box::new(Share::new(self.me, copies.max(1), &blob.grid)));
        for (neighbour, _) in blob.views.iter().filter(|(_, view)| view.interested) {
            if let Some(peer) = self.peers.get(neighbour) {
                let message = Message::Sharing { blob: id, rule: RULE };
                self.outputs.push_back(Output::Send { to: peer.key, message });
            }
        }
        self.send_bitfields(id);
        self.spread(now, id);
    }

    /// Adapts the share of a blob to the neighbours that share it now; `None` if this node keeps no share of it.
    ///
    /// Announces that the chunks which other nodes keep are gone, and fetches those that this node must keep, as far as
    /// they fit into `room` bytes. To be called every few seconds.
    pub fn review(&mut self, now: Time, id: BlobId, room: u64) -> Option<Review> {
        let Self { blobs, peers, .. } = self;
        let blob = blobs.get_mut(&id)?;
        let mut share = blob.share.take()?;
        share.absent.retain(|_, until| *until > now);
        let verdicts = share.verdicts(id, sharers(&share, blob, peers));
        blob.keep_wanted(now, &mut share, &verdicts);
        let drops = !blob.governor.governing() && blob.drop_spare(now, &mut share, &verdicts);
        let free = share.due(now, &blob.have);
        let mut report = ShareReport {
            sharers: u32::try_from(1 + sharers(&share, blob, peers).len()).unwrap_or(u32::MAX),
            copies: share.copies,
            ..ShareReport::default()
        };
        let missing = blob.lacks(&share, &verdicts, room, &mut report);
        report.held = blob.held;
        blob.share = Some(share);
        if drops {
            self.send_bitfields(id);
        }
        self.fetch_only(now, id, missing);
        Some(Review { free, report })
    }

    /// Tells the interested neighbours which chunks this node holds.
    pub(super) fn send_bitfields(&mut self, id: BlobId) {
        let Some(blob) = self.blobs.get(&id) else { return };
        let keys = blob
            .views
            .iter()
            .filter(|(_, view)| view.interested)
            .filter_map(|(neighbour, _)| self.peers.get(neighbour));
        let have = &blob.have;
        let messages = keys.map(|peer| Output::Send {
            to: peer.key,
            message: Message::Bitfield { blob: id, have: have.clone() },
        });
        self.outputs.extend(messages);
    }

    /// Fetches the cells `missing` of a blob and no others.
    fn fetch_only(&mut self, now: Time, id: BlobId, missing: Bitfield) {
        let Some(blob) = self.blobs.get_mut(&id) else { return };
        if missing.count() == 0 {
            if blob.fetch.is_some() {
                self.end_fetch(id);
            }
        } else if let Some(fetch) = &mut blob.fetch {
            fetch.missing = missing;
        } else {
            let mut fetch = FetchState::new(now, &blob.cells);
            fetch.missing = missing;
            blob.fetch = Some(fetch);
            blob.ask_all_again();
            self.next_id += 1;
            self.fetches.insert((std::cmp::Reverse(Priority::Prefetch), self.next_id), id);
        }
        self.spread(now, id);
        self.schedule(now);
    }
}

/// Returns the neighbours that share.
fn sharers<'a>(share: &Share, blob: &'a Blob, peers: &BTreeMap<NeighbourId, Peer>) -> Vec<Sharer<'a>> {
    let here = blob.views.iter().filter(|(_, view)| view.sharing);
    let here = here.filter_map(|(neighbour, view)| {
        Some(Sharer { key: peers.get(neighbour)?.key, cells: Some(&view.cells) })
    });
    here.chain(share.absent.keys().map(|&key| Sharer { key, cells: None })).collect()
}

impl Blob {
    /// Keeps chunks that were to be freed and are wanted again.
    fn keep_wanted(&mut self, now: Time, share: &mut Share, verdicts: &[PartDecision]) {
        let Share { parts, leaving, .. } = share;
        for (cells, _) in parts.iter().zip(verdicts).filter(|(_, verdict)| **verdict == PartDecision::Wanted)
        {
            let chunks = self.grid.chunks_of(cells.clone());
            let back: Vec<_> = leaving.extract_if(.., |(_, left)| chunks.contains(&left.start)).collect();
            for (_, chunks) in back {
                self.keep(now, chunks, None);
            }
        }
    }

    /// Drops the parts that enough other nodes hold; true if there were any chunks of them. They are freed later.
    fn drop_spare(&mut self, now: Time, share: &mut Share, verdicts: &[PartDecision]) -> bool {
        let spare = share.parts.iter().zip(verdicts).filter(|(_, verdict)| **verdict == PartDecision::Spare);
        let spare: Vec<Range<u32>> =
            spare.flat_map(|(cells, _)| self.have.runs_in(self.grid.chunks_of(cells.clone()))).collect();
        for chunks in &spare {
            self.lose(chunks.clone());
            share.leaving.push((now, chunks.clone()));
        }
        !spare.is_empty()
    }

    /// Returns the cells to fetch, and counts wanted and lacking bytes in `report`.
    fn lacks(
        &self,
        share: &Share,
        verdicts: &[PartDecision],
        room: u64,
        report: &mut ShareReport,
    ) -> Bitfield {
        let mut missing = Bitfield::empty(self.grid.cells());
        for (cells, _) in
            share.parts.iter().zip(verdicts).filter(|(_, verdict)| **verdict == PartDecision::Wanted)
        {
            for cell in cells.clone() {
                let size = self.grid.length_of(self.grid.chunks_of(cell..cell + 1));
                report.wanted += size;
                if self.cells.has(cell) {
                    continue;
                }
                report.lacking += size;
                if report.lacking - report.no_room <= room {
                    missing.insert(cell);
                } else {
                    report.no_room += size;
                }
            }
        }
        missing
    }
}
