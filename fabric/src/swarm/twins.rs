//! Finds *twins*, other running nodes with this node's key, and decides which of them stays in the fabric.
//!
//! A peer keeps one connection for each key, so twins displace each other everywhere. A description with this node's key
//! and another address is only a hint, because an earlier run may have signed it. The proof is a handshake with that
//! address in which the other side shows this key. The twin with the lowest address stays. The others *withdraw*: they
//! have no peers until the proof fails.
//!
//! Never owns: sockets, clocks.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// Delay of the first dial. Within it this node answers the twin's description, so that the twin gets a hint too.
const FIRST_DIAL: Duration = Duration::from_millis(1500);
/// Time between two dials to one address.
const DIAL_EVERY: Duration = Duration::from_secs(6);
/// How long a hint or a proof lasts: two dials may fail.
const LIFETIME: Duration = Duration::from_secs(20);
/// Most addresses that are dialled. The lowest are kept, because they decide who withdraws.
const MAX_ADDRESSES: usize = 4;

/// Another running node with this node's key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Twin {
    /// The address of its swarm.
    pub address: SocketAddr,
    /// Whether the twin stays in the fabric. This node has no peers then.
    pub stays: bool,
}

#[derive(Debug)]
struct Suspect {
    dial_at: Instant,
    expires: Instant,
    is_proven: bool,
}

/// The addresses at which a twin may run.
#[derive(Debug, Default)]
pub(super) struct Twins(BTreeMap<SocketAddr, Suspect>);

impl Twins {
    /// Notes that a twin may run at an address.
    pub(super) fn hint(&mut self, at: SocketAddr, now: Instant) {
        self.0.entry(at).or_insert(Suspect {
            dial_at: now + FIRST_DIAL,
            expires: now + LIFETIME,
            is_proven: false,
        });
        if self.0.len() > MAX_ADDRESSES {
            let unproven = self.0.iter().rfind(|(_, suspect)| !suspect.is_proven).map(|(at, _)| *at);
            let highest = self.0.keys().next_back().copied();
            // A proven address is evicted only for a new address that is the lowest of all.
            let is_lowest = self.0.keys().next() == Some(&at);
            if let Some(dropped) = if is_lowest { highest } else { unproven } {
                self.0.remove(&dropped);
            }
        }
    }

    /// Notes that the node at an address has shown this node's key. It counts only after a hint.
    pub(super) fn prove(&mut self, at: SocketAddr, now: Instant) {
        if let Some(suspect) = self.0.get_mut(&at) {
            suspect.is_proven = true;
            suspect.expires = now + LIFETIME;
        }
    }

    /// Returns the addresses to dial now.
    pub(super) fn poll(&mut self, now: Instant) -> Vec<SocketAddr> {
        self.0.retain(|_, suspect| now < suspect.expires);
        let mut due = Vec::new();
        for (at, suspect) in &mut self.0 {
            if suspect.dial_at <= now {
                suspect.dial_at = now + DIAL_EVERY;
                due.push(*at);
            }
        }
        due
    }

    /// Returns when [`Self::poll`] has more to do.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.0.values().map(|suspect| suspect.dial_at.min(suspect.expires)).min()
    }

    /// Returns the proven twin with the lowest address. A node without an `own` address cannot be found, and withdraws.
    pub(super) fn twin(&self, own: Option<SocketAddr>) -> Option<Twin> {
        let (&address, _) = self.0.iter().find(|(_, suspect)| suspect.is_proven)?;
        Some(Twin { address, stays: own.is_none_or(|own| address < own) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(last: u8) -> SocketAddr {
        ([10, 0, 0, last], 7).into()
    }

    #[test]
    fn the_address_of_an_earlier_run_is_no_twin_and_is_forgotten() {
        let now = Instant::now();
        let mut twins = Twins::default();
        twins.hint(at(1), now);
        assert_eq!(twins.poll(now + FIRST_DIAL), [at(1)]);
        assert_eq!(twins.twin(Some(at(5))), None);
        assert_eq!(twins.poll(now + LIFETIME), []);
        assert_eq!(twins.next_deadline(), None);
    }

    #[test]
    fn the_lowest_of_many_twins_stays_for_as_long_as_it_proves_to_run() {
        let now = Instant::now();
        let mut twins = Twins::default();
        for last in (10..30).rev() {
            twins.hint(at(last), now);
            twins.prove(at(last), now);
        }
        assert_eq!(twins.poll(now + FIRST_DIAL).len(), MAX_ADDRESSES);
        assert_eq!(twins.twin(Some(at(9))), Some(Twin { address: at(10), stays: false }));
        assert_eq!(twins.twin(Some(at(40))), Some(Twin { address: at(10), stays: true }));
        twins.prove(at(12), now + DIAL_EVERY);
        twins.poll(now + LIFETIME);
        assert_eq!(twins.twin(Some(at(11))), Some(Twin { address: at(12), stays: false }));
        twins.poll(now + LIFETIME + DIAL_EVERY);
        assert_eq!(twins.twin(Some(at(11))), None);
    }
}
