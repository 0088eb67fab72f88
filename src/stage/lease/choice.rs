//! Chooses the NIC to boot over, if several have a lease and the firmware has named none.
//!
//! Another cabled NIC may belong to a storage network with its own DHCP server, or to the same switch. In the second
//! case the configuration knows the machine by one NIC, and a node gives only that NIC a name.

use std::cmp::Reverse;
use std::time::Duration;

/// How long after the first lease a better one may still come: links come up at different times.
const GRACE: Duration = Duration::from_secs(5);
/// The grace period if the agent has found no node in the best lease's network. Spanning tree blocks a port for 30 s.
const LONG_GRACE: Duration = Duration::from_secs(45);

/// The criteria by which the NICs that have a lease are ranked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct LeaseScore {
    /// How often the agent has found no node in this NIC's network.
    pub(super) failures: usize,
    /// Whether a server of the lease accepts a connection on the swarm's port.
    pub(super) reaches_node: bool,
    /// Whether the lease has a host name.
    pub(super) is_named: bool,
}

/// Returns the position of the best NIC, once no better one is expected. A NIC without a lease is `None`.
/// `waited` is the time since the first lease.
pub(super) fn choose(nics: &[Option<LeaseScore>], waited: Duration) -> Option<usize> {
    let leased = nics.iter().enumerate().filter_map(|(position, score)| Some((position, (*score)?)));
    let (position, best) = leased
        .min_by_key(|(_, score)| (score.failures, Reverse(score.reaches_node), Reverse(score.is_named)))?;
    let is_ideal = best == LeaseScore { failures: 0, reaches_node: true, is_named: true };
    let grace = if best.failures == 0 { GRACE } else { LONG_GRACE };
    (is_ideal || waited >= grace || nics.iter().all(Option::is_some)).then_some(position)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOREIGN: LeaseScore = LeaseScore { failures: 0, reaches_node: false, is_named: true };
    const UNLISTED: LeaseScore = LeaseScore { failures: 0, reaches_node: true, is_named: false };
    const KNOWN: LeaseScore = LeaseScore { failures: 0, reaches_node: true, is_named: true };
    const NOW: Duration = Duration::ZERO;

    #[test]
    fn a_card_that_reaches_a_node_wins_and_among_those_the_one_with_a_name() {
        assert_eq!(choose(&[Some(FOREIGN), Some(UNLISTED)], NOW), Some(1));
        assert_eq!(choose(&[Some(UNLISTED), Some(KNOWN), None], NOW), Some(1));
        assert_eq!(choose(&[Some(UNLISTED), Some(UNLISTED)], NOW), Some(0));
    }

    #[test]
    fn a_doubtful_lease_waits_for_the_other_cards() {
        for first in [FOREIGN, UNLISTED] {
            assert_eq!([NOW, GRACE].map(|waited| choose(&[Some(first), None], waited)), [None, Some(0)]);
            assert_eq!(choose(&[Some(first)], NOW), Some(0), "there is no other NIC");
        }
        assert_eq!(choose(&[None, None], GRACE), None);
    }

    #[test]
    fn a_network_without_a_node_does_not_win_again_while_a_port_may_be_blocked() {
        let nics = [Some(LeaseScore { failures: 1, ..FOREIGN }), None];
        assert_eq!(choose(&nics, Duration::from_secs(35)), None);
        assert_eq!(choose(&nics, LONG_GRACE), Some(0));
    }

    #[test]
    fn cards_take_turns_while_the_agent_finds_no_node() {
        let failed = |score, failures| Some(LeaseScore { failures, ..score });
        assert_eq!(choose(&[failed(KNOWN, 1), Some(FOREIGN)], NOW), Some(1));
        assert_eq!(choose(&[failed(KNOWN, 1), failed(FOREIGN, 1)], NOW), Some(0));
    }
}
