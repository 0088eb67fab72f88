//! Decides which peers a boot script names, and how long the machine waits for them.
//!
//! A boot script is the iPXE script with which a machine (the client) fetches its kernel. It tries its peers one after another,
//! and one pass over all of them is a round. A rack mate is a peer in the client's rack.

use std::cmp::Reverse;
use std::net::Ipv4Addr;
use std::time::Duration;

use fabric::id::{Hash, NodeId};
use pxe::http::LONGEST_WAIT;

/// Peers in a script: enough to survive several failures, few enough for a kernel command line of 2048 bytes.
pub const MAX_SCRIPT_PEERS: usize = 5;
/// The first round in which the client waits at a busy peer. After this round the client requests a new script.
pub const WAITING_ROUND: u32 = 1;
/// The wait in [`WAITING_ROUND`]: twice the time in which a peer finds that it can serve more machines at once.
const SHORT_WAIT: Duration = Duration::from_secs(2);
/// The wait in [`WAITING_ROUND`] at a rack mate, before the client turns to other racks: a few kernels on a slow link.
pub const RACK_WAIT: Duration = Duration::from_secs(10);

/// Returns the peers of the script of `client` in a fabric with racks, and how many of them are its rack mates.
///
/// Rack mates come first. One place is kept for a server elsewhere, in case none of them has the client's image.
/// The `bool` in `first` and `servers` is true for a rack mate. `first` heads its group: the rack mates, or the other peers.
pub fn choose_by_rack<P: Copy + PartialEq>(
    first: Option<(P, bool)>,
    servers: &[(NodeId, P, bool)],
    client: Ipv4Addr,
) -> (Vec<P>, usize) {
    let [mut peers, others] = [true, false].map(|side| {
        let servers = servers
            .iter()
            .copied()
            .filter(|(.., is_mate)| *is_mate == side)
            .map(|(node, peer, _)| (node, peer));
        choose_peers(first.filter(|(_, is_mate)| *is_mate == side).map(|(peer, _)| peer), servers, client)
    });
    peers.truncate(MAX_SCRIPT_PEERS - others.len().min(1));
    let mates = peers.len();
    peers.extend(others.into_iter().take(MAX_SCRIPT_PEERS - mates));
    (peers, mates)
}

/// Returns the peers of the script of `client`: `first`, then some of the `servers`.
///
/// Their order differs between clients but is the same on all nodes, so the load is spread and all scripts name the same
/// alternatives.
pub fn choose_peers<P: Copy + PartialEq>(
    first: Option<P>,
    servers: impl Iterator<Item = (NodeId, P)>,
    client: Ipv4Addr,
) -> Vec<P> {
    let mut others: Vec<_> = servers.filter(|(_, peer)| Some(*peer) != first).collect();
    others.sort_by_key(|(node, _)| {
        Reverse(Hash::of(&[node.0.as_bytes().as_slice(), &client.octets()].concat()))
    });
    first.into_iter().chain(others.into_iter().map(|(_, peer)| peer)).take(MAX_SCRIPT_PEERS).collect()
}

/// Returns how long the client waits for its kernel at a busy peer. In [`WAITING_ROUND`], one peer `is_chosen` for that.
#[must_use]
pub fn wait_at(round: u32, is_chosen: bool) -> Duration {
    match round {
        WAITING_ROUND if is_chosen => SHORT_WAIT,
        ..=WAITING_ROUND => Duration::ZERO,
        _ => LONGEST_WAIT,
    }
}

/// Returns the seconds of the pause after `round`, in the script with this random `draw`.
///
/// The pauses differ between all scripts, even those of one client. Machines that retry in step would leave a new server idle.
#[must_use]
pub fn pause_after(round: u32, draw: usize) -> Option<u32> {
    let least = 1 << round.checked_sub(1)?;
    let [draw, ..] = *Hash::of(&[&(draw as u64).to_be_bytes()[..], &round.to_be_bytes()].concat()).as_bytes();
    Some(least + u32::from(draw) % (least + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rack_mates_come_first_and_leave_a_place_for_the_author() {
        for (mates, named) in [(0, 0), (2, 2), (9, MAX_SCRIPT_PEERS - 1)] {
            let servers = (0..20).map(|n: u8| (NodeId(Hash::of(&[n])), n, n < mates)).collect::<Vec<_>>();
            let (peers, count) = choose_by_rack(Some((99, false)), &servers, Ipv4Addr::new(10, 77, 1, 1));
            assert_eq!((count, peers[count], peers.len()), (named, 99, MAX_SCRIPT_PEERS));
            assert!(peers[..count].iter().all(|peer| *peer < mates));
        }
    }

    #[test]
    fn a_script_names_its_author_first_and_only_once() {
        let servers = |count| (0..count).map(|n: u8| (NodeId(Hash::of(&[n])), n));
        for (count, named) in [(0, 1), (3, 3), (20, MAX_SCRIPT_PEERS)] {
            let peers = choose_peers(Some(2), servers(count), Ipv4Addr::new(10, 77, 1, 1));
            assert_eq!((peers.iter().rposition(|&peer| peer == 2), peers.len()), (Some(0), named));
        }
    }
}
