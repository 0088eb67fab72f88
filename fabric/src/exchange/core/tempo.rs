//! Derives the delays of a transfer and the length of its requests from the measured rate.
//!
//! A *cell* is a run of chunks. A *stripe* is a group of adjacent cells that are requested together. *Partners* are the
//! neighbours with which a node exchanges announcements. A constant that ends in `_PART` is a divisor: 25 means 1/25.
//!
//! A delay is a part of the time that the whole blob takes, so it costs the same per cent on every link. The upper
//! limits apply to large blobs, the lower ones are what timers and round trips allow.

use std::time::Duration;

use super::grid::{Grid, MAX_CELL};
use super::time::{amount_in, divide, micros, time_for};

/// The delay of a rare cell's announcement is the sending time of a hundredth of the blob.
const RARE_PART: u64 = 100;
/// At both ends of a transfer links idle while they wait for announcements. There the delay is the sending time of an
/// eighth of what is done or left, down to [`LEAST_PART`] of the blob.
const EDGE_PART: u64 = 8;
const LEAST_PART: u64 = 3000;
/// Minimum and maximum delay of a rare cell's announcement. Timers have a resolution of 1 ms.
const RARE_WAIT: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(100));
/// A common cell waits this many times as long as a rare one.
const COMMON_FACTOR: u32 = 3;
/// A cell that no other node of our rack holds waits this many times less: the rack waits for it, and such cells arrive
/// one by one anyway.
const SOLE_DIVISOR: u64 = 10;
/// The bytes under way are this part of the blob, within [`HORIZON`] of sending time. Earlier requests would only wait
/// in queues, and cells that wait cannot be served to others.
const HORIZON_PART: u64 = 25;
const HORIZON: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(400));
/// Limits of the grace for a late answer. A busy machine may not run a process for as long as the lower one.
const RACE_GRACE: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(100));
/// Sending time of a stripe. Each request costs about 0.3 ms of CPU time, whatever its length.
const STRIPE_TIME: Duration = Duration::from_millis(20);
/// Below this many bytes per second, 50 Mbit/s, times are [stretched](stretch), at most by [`MAX_STRETCH`].
const SLOW_LINK: u64 = 6_250_000;
const MAX_STRETCH: u32 = 5;
/// Fewest stripes for each partner, in the blob and in what is left of it. A node sends its stripe to all partners
/// in turn, so at the end the last one waits for a stripe of each.
const STRIPES: u64 = 32;
const STRIPES_LEFT: u64 = 4;
/// Minimum and maximum number of partners that the length of a stripe allows for.
/// There is a minimum because more partners may come. A node in a rack has about the maximum.
const FAN_OUT: (u64, u64) = (8, 64);
/// Partners that a node chooses on a slow link. With fewer, a link often waits because no partner has anything new.
const PARTNERS: u64 = 12;
/// A node chooses one more partner for each multiple of this rate (100 Mbit/s). On a fast link messages cost little.
const RATE_PER_PARTNER: u64 = 12_500_000;

/// Returns how many [partners](super::partners) a node chooses that receives `rate` bytes per second.
pub(crate) fn partners(rate: Option<u64>) -> usize {
    usize::try_from(PARTNERS + rate.unwrap_or(0) / RATE_PER_PARTNER).unwrap_or(usize::MAX)
}

/// Returns how many nodes pass a stripe on before it reaches the last of a swarm of `members`: 1 for up to 144, 2 for up
/// to 1,728. They share the delay that one may cause, so stripes and announcements are shorter in a large swarm.
pub(crate) fn relays(members: usize) -> u64 {
    let others = (members as u64).saturating_sub(1);
    u64::from(others.checked_ilog(PARTNERS).unwrap_or(0)).max(1)
}

/// Returns to how many of its `neighbours` a node passes a stripe on. Among racks all are its partners.
pub(crate) fn fan_out(rate: Option<u64>, neighbours: usize, has_racks: bool) -> usize {
    if has_racks { neighbours } else { neighbours.min(partners(rate)) }
}

/// Lengthens `time` on a link of `rate` bytes per second, so that as many bytes arrive in it as at 50 Mbit/s. Otherwise
/// each byte would cost more requests and messages on a slow link. A rate of 0 is unknown.
pub(crate) fn stretch(time: Duration, rate: u64) -> Duration {
    let stretched = (micros(time) * SLOW_LINK).checked_div(rate).map_or(time, Duration::from_micros);
    stretched.clamp(time, time * MAX_STRETCH)
}

/// The state of a transfer, as far as its tempo depends on it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Tempo {
    /// Bytes per second; 0 before the first measurement.
    rate: u64,
    /// Bytes of the blob, of a mean cell, and those still to be transferred.
    size: u64,
    cell: u64,
    left: u64,
    partners: u64,
    /// See [`relays`].
    relays: u64,
}

impl Tempo {
    pub(crate) fn new(grid: &Grid, rate: Option<u64>, left: u64, partners: usize) -> Self {
        let partners = (partners as u64).clamp(FAN_OUT.0, FAN_OUT.1);
        Self {
            rate: rate.unwrap_or(0),
            size: grid.size(),
            cell: grid.cell_bytes(),
            left,
            partners,
            relays: 1,
        }
    }

    /// Returns the tempo for a swarm in which `relays` nodes pass a stripe on.
    pub(crate) fn with_relays(self, relays: u64) -> Self {
        Self { relays, ..self }
    }

    /// Returns how long the announcement of a rare cell may wait for further cells.
    pub(crate) fn rare_wait(&self) -> Duration {
        let edge = self.left.min(self.size.saturating_sub(self.left));
        let bytes = (edge / EDGE_PART).clamp(self.size / LEAST_PART, self.size / RARE_PART);
        self.time_for(bytes, (RARE_WAIT.0, divide(stretch(RARE_WAIT.1, self.rate), self.relays)))
    }

    /// Returns how long the announcement of a cell that many nodes hold may wait.
    pub(crate) fn common_wait(&self) -> Duration {
        self.rare_wait() * COMMON_FACTOR
    }

    /// Returns how long the announcement of a cell that no other node of our rack holds may wait.
    pub(crate) fn sole_wait(&self) -> Duration {
        divide(self.rare_wait(), SOLE_DIVISOR).max(RARE_WAIT.0)
    }

    /// Returns how many bytes should be under way, over all neighbours.
    pub(crate) fn horizon(&self) -> u64 {
        (self.size / HORIZON_PART)
            .clamp(self.bytes_in(HORIZON.0), self.bytes_in(stretch(HORIZON.1, self.rate)))
    }

    /// Returns how many bytes a seeder offers in advance, including those that were fetched and are not announced yet.
    ///
    /// The limits are twice those of the horizon, so that the seeder's pace can grow. They are not stretched, because
    /// offers expire. Among racks, cells take longer to be announced.
    pub(crate) fn offered(&self, has_racks: bool) -> u64 {
        let part = self.size / HORIZON_PART;
        let bytes = if has_racks { 2 * part } else { part };
        bytes.clamp(2 * self.bytes_in(HORIZON.0), 2 * self.bytes_in(HORIZON.1))
    }

    /// Returns how much later than expected an answer must be before its cells are requested from another peer too.
    pub(crate) fn race_grace(&self) -> Duration {
        self.time_for(self.size / RARE_PART, RACE_GRACE)
    }

    /// Returns the cells of a stripe: adjacent cells that are offered and requested together.
    pub(crate) fn stripe(&self) -> u32 {
        let most = (self.size / STRIPES / self.relays).min(self.left / STRIPES_LEFT) / self.partners;
        let bytes = self.bytes_in(stretch(STRIPE_TIME, self.rate)).min(most).min(MAX_CELL);
        u32::try_from((bytes + self.cell / 2) / self.cell).unwrap_or(u32::MAX).max(1)
    }

    /// Returns the time that the rest takes at the present rate; `None` if that is not known.
    pub(crate) fn time_left(&self) -> Option<Duration> {
        time_for(self.left, self.rate)
    }

    /// Returns the sending time of `bytes` within limits; the lower one if the rate is not known.
    fn time_for(&self, bytes: u64, (least, most): (Duration, Duration)) -> Duration {
        time_for(bytes, self.rate).unwrap_or_default().clamp(least, most)
    }

    fn bytes_in(&self, time: Duration) -> u64 {
        amount_in(time, self.rate)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const MIB: u64 = 1 << 20;
    const MBIT: u64 = 125_000;

    fn halfway(size: u64, cell: u64, rate: u64) -> Tempo {
        Tempo { rate, size, cell, left: size / 2, partners: 12, relays: 1 }
    }

    #[test]
    fn a_faster_link_has_shorter_delays_and_longer_stripes() {
        let of = |rate| halfway(512 * MIB, MIB / 4, rate);
        let slow = of(50 * MBIT);
        let fast = of(10_000 * MBIT);
        let faster = of(20_000 * MBIT);
        assert_eq!((slow.rare_wait(), slow.common_wait(), slow.stripe()), (100 * MS, 300 * MS, 1));
        assert_eq!((fast.rare_wait().as_millis(), faster.rare_wait().as_millis(), fast.stripe()), (4, 2, 4));
        assert!(fast.horizon() > 8 * slow.horizon());
    }

    #[test]
    fn the_last_cells_are_announced_and_requested_one_by_one() {
        let middle = halfway(64 * MIB, 32 * 1024, 50 * MBIT);
        let end = Tempo { left: MIB / 8, ..middle };
        assert_eq!((middle.stripe(), end.stripe()), (4, 1));
        assert!(end.rare_wait() * 20 < middle.rare_wait());
    }

    #[test]
    fn a_slow_link_has_the_same_stripes_and_as_many_bytes_between_announcements() {
        let of = |mbit| halfway(64 * MIB, 32 * 1024, mbit * MBIT);
        for mbit in [50, 25, 10] {
            assert_eq!(of(mbit).stripe(), 4);
            assert_eq!(of(mbit).rare_wait() * mbit as u32, 50 * 100 * MS);
            assert_eq!(of(mbit).horizon(), of(50).horizon());
        }
        assert_eq!(of(1).rare_wait(), of(10).rare_wait());
    }

    #[test]
    fn a_faster_link_has_more_partners() {
        assert_eq!(partners(None), 12);
        assert_eq!(partners(Some(50 * MBIT)), 12);
        assert_eq!(partners(Some(2000 * MBIT)), 32);
    }

    #[test]
    fn only_a_large_swarm_has_shorter_stripes_and_delays() {
        assert_eq!([0, 1, 144, 145, 1728, 10_000].map(relays), [1, 1, 1, 2, 2, 3]);
        let small = halfway(64 * MIB, 32 * 1024, 50 * MBIT);
        let large = small.with_relays(2);
        assert_eq!((small.stripe(), large.stripe()), (4, 3));
        assert_eq!(small.rare_wait(), 2 * large.rare_wait());
    }

    proptest! {
        #[test]
        fn results_stay_within_their_limits(members: usize, rate: u64, size in 0..=crate::content::MAX_BLOB, left: u64, cell in 1..=MAX_CELL) {
            let tempo = Tempo { rate, size, cell, left, partners: 8, relays: relays(members) };
            prop_assert!((MS..=500 * MS).contains(&tempo.rare_wait()));
            prop_assert!(u64::from(tempo.stripe()) * cell <= MAX_CELL + cell / 2);
            prop_assert!(tempo.horizon() / 2 <= rate);
        }
    }
}
