//! Detects neighbours that *crawl*: they are very slow, but steady. Timeouts follow a neighbour's measured speed, so
//! they do not expire for such a neighbour.
//!
//! A crawling neighbour can delay the last cells (runs of chunks) of a fetch. If it is in this rack, it can also keep the
//! rack from importing those cells, that is, from fetching them from a faster neighbour in another rack.

use std::time::Duration;

use super::Core;
use super::fetch::InFlightRequest;
use super::peer::{Peer, UNKNOWN_RATE};
use super::time::Time;

/// A request is overdue if it takes this many times as long as all requests under way together should.
const OVERDUE_FACTOR: u32 = 8;
/// Shortest time after which a request is overdue: a lost packet must not cause a duplicate request to another neighbour.
const MIN_OVERDUE: Duration = Duration::from_secs(1);
/// Bytes per second below which other racks are worth asking. Any uplink of a rack gives a node more.
const CRAWL_RATE: u64 = 500_000;
/// How long a fetch runs before its rate counts: a crowd needs time to start.
const WARM_UP: Duration = Duration::from_secs(2);
/// How many times as fast as a slow neighbour another rack must be. A busy node finds all its neighbours slow, and
/// gains nothing if it imports what its rack holds.
const FAR_RATE_FACTOR: u64 = 6;
/// How long the measured speed of a neighbour in another rack stays valid. Only a new import measures it again.
const FAR_RATE_LIFETIME: Duration = Duration::from_secs(60);

impl Core {
    /// Returns the time after which any request is late, however slow its neighbour is known to be.
    pub(super) fn overdue_after(&self) -> Duration {
        let blobs = self.fetches.values().filter_map(|id| self.blobs.get(id));
        let budget = blobs.map(|blob| self.budget(blob)).max().unwrap_or(0);
        self.rate.time_for(budget, UNKNOWN_RATE).saturating_mul(OVERDUE_FACTOR).max(MIN_OVERDUE)
    }

    /// Records whether the neighbour of this rack that has answered `flight` crawls.
    ///
    /// A slow neighbour starts to crawl if the whole fetch is slow. It stops when it is faster, or other racks are slow too.
    pub(super) fn note_crawling(&mut self, now: Time, flight: &InFlightRequest) {
        let Some(peer) = self.peers.get(&flight.neighbour).filter(|peer| !peer.hint.far) else { return };
        let far_rate = self.far_rate(now);
        let Some(blob) = self.blobs.get_mut(&flight.blob) else { return };
        let is_low = |rate: Option<u64>| rate.is_some_and(|rate| rate < CRAWL_RATE);
        let is_warm = blob.fetch.as_ref().is_some_and(|fetch| now - fetch.began >= WARM_UP);
        let holds_back = is_warm && is_low(self.rate.per_second());
        let rate = peer.rate.per_second();
        let keeps_up =
            rate.zip(far_rate).is_some_and(|(rate, far)| rate.saturating_mul(FAR_RATE_FACTOR) > far);
        let is_slow = is_low(rate) && !keeps_up;
        blob.update_view(flight.neighbour, |view| view.crawls = is_slow && (view.crawls || holds_back));
    }

    /// Returns the bytes per second of the fastest neighbour in another rack that has answered lately.
    fn far_rate(&self, now: Time) -> Option<u64> {
        let counts = |peer: &&Peer| peer.hint.far && now - peer.answered < FAR_RATE_LIFETIME;
        self.peers.values().filter(counts).filter_map(|peer| peer.rate.per_second()).max()
    }
}
