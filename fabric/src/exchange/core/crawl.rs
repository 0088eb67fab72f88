//! Neighbours that crawl. They answer in the time that is expected of them, so no timeout protects a fetch.
//!
//! One may keep the last cells for long, and one in this rack may keep the rack from importing.

use std::time::Duration;

use super::Core;
use super::fetch::Flight;
use super::peer::{Peer, UNKNOWN_RATE};
use super::time::Time;

/// A request crawls if it takes this many times as long as all requests under way together should.
const OVERDUE_FACTOR: u32 = 8;
/// And at least this long: a lost packet must not cause a race.
const LEAST_OVERDUE: Duration = Duration::from_secs(1);
/// Bytes per second below which other racks are worth asking. Any uplink of a rack gives a node more.
const CRAWL: u64 = 500_000;
/// How long a fetch runs before its rate counts: a crowd needs time to start.
const WARM_UP: Duration = Duration::from_secs(2);
/// How many times as fast as a slow neighbour another rack must be. A busy node finds all its neighbours slow, and
/// gains nothing if it imports what its rack holds.
const FASTER: u64 = 6;
/// How long the speed of a neighbour in another rack counts. After that, only an import shows it.
const REMEMBERED: Duration = Duration::from_secs(60);

impl Core {
    /// Returns the time after which any request is late, however slow its neighbour is known to be.
    pub(super) fn overdue_after(&self) -> Duration {
        let blobs = self.fetches.values().filter_map(|id| self.blobs.get(id));
        let budget = blobs.map(|blob| self.budget(blob)).max().unwrap_or(0);
        self.rate.time_for(budget, UNKNOWN_RATE).saturating_mul(OVERDUE_FACTOR).max(LEAST_OVERDUE)
    }

    /// Records whether the neighbour of this rack that has answered `flight` crawls.
    ///
    /// A slow neighbour starts to crawl if the whole fetch is slow. It stops when it is faster, or other racks are slow too.
    pub(super) fn note_crawling(&mut self, now: Time, flight: &Flight) {
        let Some(peer) = self.peers.get(&flight.neighbour).filter(|peer| !peer.hint.far) else { return };
        let far_rate = self.far_rate(now);
        let Some(blob) = self.blobs.get_mut(&flight.blob) else { return };
        let is_low = |rate: Option<u64>| rate.is_some_and(|rate| rate < CRAWL);
        let is_warm = blob.fetch.as_ref().is_some_and(|fetch| now - fetch.began >= WARM_UP);
        let holds_back = is_warm && is_low(self.rate.per_second());
        let rate = peer.rate.per_second();
        let keeps_up = rate.zip(far_rate).is_some_and(|(rate, far)| rate.saturating_mul(FASTER) > far);
        let is_slow = is_low(rate) && !keeps_up;
        blob.update_view(flight.neighbour, |view| view.crawls = is_slow && (view.crawls || holds_back));
    }

    /// Returns the bytes per second of the fastest neighbour in another rack that has answered lately.
    fn far_rate(&self, now: Time) -> Option<u64> {
        let counts = |peer: &&Peer| peer.hint.far && now - peer.answered < REMEMBERED;
        self.peers.values().filter(counts).filter_map(|peer| peer.rate.per_second()).max()
    }
}
