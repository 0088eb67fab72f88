//! Decides what a booting machine downloads first, depending on how many others still wait for a kernel.
//!
//! The choice is between the root and the boot blobs. A node with the boot blobs is a "server": it can boot other machines.

use std::time::Duration;

/// The minimum number of nodes that boot machines: two remain if one fails.
const ENOUGH_SERVERS: usize = 3;
/// If the boot blobs take longer than this, link speed limits how fast machines get their kernels.
const SLOW_LINK: Duration = Duration::from_secs(2);
/// The root's download starts if no machine has got its first stage for this long.
const NO_PROGRESS: Duration = Duration::from_secs(10);
/// The root's download starts after this time in any case. PID 1 reports a failure after 60 s.
const LONGEST_YIELD: Duration = Duration::from_secs(40);
/// How often a machine that has put off a download counts the machines that wait for a kernel.
pub const DEMAND_CHECK: Duration = Duration::from_millis(500);

/// Whether `servers` nodes are too few for `waiting` machines.
/// In the time that a node needs to become a server, each of the others finishes one machine and begins the next.
#[must_use]
pub fn needs_a_server(servers: usize, waiting: usize) -> bool {
    servers < ENOUGH_SERVERS || waiting > 2 * servers
}

/// Delays the root's download while many machines load their kernels and first stages over slow links.
///
/// Exchanging the root's chunks would use most of each server's link, and so slow down the kernels. An early start gains
/// nothing: the last machine must still download a whole root after its kernel.
#[derive(Debug)]
pub struct RootDelay {
    /// The fewest machines without a first stage so far, and since when.
    fewest: (usize, Duration),
}

impl RootDelay {
    /// Starts a delay if that helps the machines that are still `loading`. `took` is the time for the node's own boot blobs.
    #[must_use]
    pub fn begin(took: Duration, servers: usize, loading: usize) -> Option<Self> {
        (took > SLOW_LINK && loading > servers.max(1)).then_some(Self { fewest: (loading, Duration::ZERO) })
    }

    /// Whether the root's download is still delayed, `elapsed` after the delay began.
    pub fn continues(&mut self, elapsed: Duration, loading: usize) -> bool {
        if loading < self.fewest.0 {
            self.fewest = (loading, elapsed);
        }
        loading > 0 && elapsed < LONGEST_YIELD.min(self.fewest.1 + NO_PROGRESS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_needed_while_there_are_few_or_machines_queue_for_them() {
        assert!(needs_a_server(2, 0) && !needs_a_server(3, 0));
        assert!(needs_a_server(5, 11) && !needs_a_server(5, 10));
    }

    #[test]
    fn the_root_yields_on_slow_links_while_the_queue_shrinks_and_not_for_ever() {
        let slow = 2 * SLOW_LINK;
        assert!(RootDelay::begin(SLOW_LINK, 3, 100).is_none() && RootDelay::begin(slow, 3, 3).is_none());
        let ends = |waiting: fn(usize) -> usize| {
            let mut held = RootDelay::begin(slow, 3, waiting(0)).unwrap();
            (0..100).find(|&second| !held.continues(Duration::from_secs(second as u64), waiting(second)))
        };
        assert_eq!(
            [ends(|second| 15 - second), ends(|_| 15), ends(|second| 99 - second)],
            [15, 10, 40].map(Some)
        );
    }
}
