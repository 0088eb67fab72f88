//! Lists the machines that ask to be admitted, for an operator.
//!
//! The list is bounded in total and per address, so that one machine with many keys does not hide the others. A
//! machine that has not asked for [`HOLD`] is removed. Only the key and the IP address of an entry are proven.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::id::NodeId;
use crate::swarm::fair::{counted_as, eviction_victim};
use crate::swarm::member::MAX_NAME;

/// Most machines listed, 200 bytes each: those of a large switch that is powered on at once.
const MAX_WAITING: usize = 1024;
/// Most keys listed for one address: a restarted machine may have a new one.
const MAX_PER_ADDRESS: usize = 4;
/// How long a machine stays listed: it asks every ten seconds, and may be busy with booting.
const HOLD: Duration = Duration::from_secs(90);

/// How a machine without a membership describes itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Applicant {
    pub(crate) name: String,
    pub(crate) mac: Option<[u8; 6]>,
    /// The port of its swarm.
    pub(crate) swarm_port: u16,
}

/// A machine that asks to be admitted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Waiting {
    /// The machine's node id, proven by its key.
    pub node: NodeId,
    /// The machine's name (not verified).
    pub name: String,
    /// The machine's MAC address (not verified).
    pub mac: Option<[u8; 6]>,
    /// The machine's IP address, and the port of its swarm (the port is not verified).
    pub address: SocketAddr,
}

impl Applicant {
    /// Converts the applicant to a list entry; `None` if its name is too long or contains a control character.
    pub(crate) fn at(self, node: NodeId, remote: IpAddr) -> Option<Waiting> {
        let fits = self.name.len() <= MAX_NAME && !self.name.chars().any(char::is_control);
        let Self { name, mac, swarm_port } = self;
        fits.then(|| Waiting { node, name, mac, address: (remote, swarm_port).into() })
    }
}

/// The machines that wait, and when they last asked.
#[derive(Debug, Default)]
pub(crate) struct WaitingList(HashMap<NodeId, (Waiting, Instant)>);

impl WaitingList {
    /// Adds or renews a machine; true if it is new.
    /// If the list is full, a machine at an address with more entries is removed.
    pub(crate) fn add(&mut self, waiting: Waiting, now: Instant) -> bool {
        self.expire(now);
        let known = self.0.contains_key(&waiting.node);
        let owner = |waiting: &Waiting| counted_as(waiting.address.ip());
        let of_address = self.0.values().filter(|(other, _)| owner(other) == owner(&waiting)).count();
        if !known && of_address >= MAX_PER_ADDRESS {
            return false;
        }
        if !known && self.0.len() >= MAX_WAITING {
            let entries = self.0.values().map(|(other, asked)| (owner(other), (*asked, other.node)));
            let Some((_, node)) = eviction_victim(entries, &owner(&waiting)) else { return false };
            self.0.remove(&node);
        }
        self.0.insert(waiting.node, (waiting, now));
        !known
    }

    /// Removes a machine from the list.
    pub(crate) fn remove(&mut self, node: NodeId) -> Option<Waiting> {
        self.0.remove(&node).map(|(waiting, _)| waiting)
    }

    /// Lists the machines that wait now, by name.
    pub(crate) fn list(&mut self, now: Instant) -> Vec<Waiting> {
        self.expire(now);
        let mut list: Vec<Waiting> = self.0.values().map(|(waiting, _)| waiting.clone()).collect();
        list.sort_by(|one, other| (&one.name, one.node).cmp(&(&other.name, other.node)));
        list
    }

    fn expire(&mut self, now: Instant) {
        self.0.retain(|_, (_, asked)| now.duration_since(*asked) < HOLD);
    }
}

/// Returns the IP address of the other end; an IPv4-mapped IPv6 address is converted to IPv4.
pub(crate) fn remote_ip(remote: Option<SocketAddr>) -> IpAddr {
    remote.map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |remote| remote.ip().to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Hash;

    fn waiting(n: u32, ip: u32) -> Waiting {
        Waiting {
            node: NodeId(Hash::of(&n.to_be_bytes())),
            name: format!("n{n}"),
            mac: None,
            address: (Ipv4Addr::from_bits(ip), 7744).into(),
        }
    }

    #[test]
    fn a_machine_is_listed_once_and_removed_when_it_stops_asking() {
        let now = Instant::now();
        let mut list = WaitingList::default();
        assert!(list.add(waiting(1, 1), now) && !list.add(waiting(1, 1), now));
        assert!(list.add(waiting(2, 2), now));
        list.add(waiting(1, 1), now + HOLD / 2);
        assert_eq!(list.list(now + HOLD), [waiting(1, 1)]);
        assert_eq!(list.remove(waiting(1, 1).node), Some(waiting(1, 1)));
        assert!(list.list(now).is_empty());
    }

    #[test]
    fn one_address_does_not_fill_the_list_and_the_list_does_not_fill_memory() {
        let now = Instant::now();
        let mut list = WaitingList::default();
        for n in 0..100 {
            list.add(waiting(n, 1), now);
        }
        assert_eq!(list.list(now).len(), MAX_PER_ADDRESS);
        for n in 0..1200 {
            list.add(waiting(n, n), now);
        }
        assert_eq!(list.list(now).len(), MAX_WAITING);
    }

    #[test]
    fn a_full_list_still_takes_a_machine_at_a_new_address() {
        let now = Instant::now();
        let mut list = WaitingList::default();
        for n in 0..1024 {
            assert!(list.add(waiting(n, n / 4), now));
        }
        assert_eq!(list.list(now).len(), MAX_WAITING);
        assert!(list.add(waiting(9999, 9999), now));
        assert_eq!(list.list(now).len(), MAX_WAITING);
    }

    #[test]
    fn names_that_could_control_a_terminal_are_refused() {
        let applicant = |name: &str| Applicant { name: name.into(), mac: None, swarm_port: 1 };
        let at = |name: &str| applicant(name).at(NodeId(Hash::of(b"n")), [10, 0, 0, 1].into());
        assert_eq!(at("n1").unwrap().address, ([10, 0, 0, 1], 1).into());
        assert!(at("a\x1b[2J").is_none() && at(&"n".repeat(65)).is_none());
    }
}
