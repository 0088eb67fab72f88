//! Remembers where an operator's node has seen other nodes, so that it finds them again without multicast.
//!
//! The list is beside the content of the store, the only lasting directory that every node knows. It is only a hint,
//! and concerns one computer on one network: no backup and no copy contains it.
//!
//! A restore leaves an empty list, because its fabric may have machines that this computer has not met.

use std::collections::{BTreeSet, HashMap};
use std::io::ErrorKind;
use std::net::SocketAddrV4;
use std::path::Path;

use anyhow::Context;
use fabric::id::Hash;
use fabric::swarm::MemberInfo;
use fabric::whole_file;
use serde::{Deserialize, Serialize};

/// The file in the store's directory.
pub(super) const FILE: &str = "peers.json";
/// Maximum number of addresses. If 90% of the machines are offline, the chance that all of these are offline is 1 in 850.
const MAX_PEERS: usize = 64;

/// The swarm addresses of some other nodes, the most promising first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownPeers {
    peers: Vec<SocketAddrV4>,
}

impl KnownPeers {
    /// Reads the list in the directory of a `store`. It is empty if there is none.
    ///
    /// # Errors
    /// If the file is damaged or cannot be read.
    pub fn read(store: &Path) -> anyhow::Result<Self> {
        let path = store.join(FILE);
        let read = match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self::default()),
            read => read.and_then(|bytes| Ok(serde_json::from_slice::<Self>(&bytes)?)),
        };
        let mut known = read.with_context(|| format!("cannot read {}", path.display()))?;
        known.peers.truncate(MAX_PEERS);
        Ok(known)
    }

    /// Whether the directory of a `store` has a list, even an empty or a damaged one.
    #[must_use]
    pub fn exist_in(store: &Path) -> bool {
        store.join(FILE).exists()
    }

    /// Replaces the list in the directory of a `store`.
    ///
    /// # Errors
    /// If the file cannot be written. The old list then stays.
    pub fn write(&self, store: &Path) -> anyhow::Result<()> {
        let path = store.join(FILE);
        // The node may run as root, and the directory's owner must still be able to read the file.
        whole_file::replace_readable(&path, &serde_json::to_vec_pretty(self)?)
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Returns the addresses.
    #[must_use]
    pub fn addresses(&self) -> &[SocketAddrV4] {
        &self.peers
    }

    /// Returns the list for these `live` members; `None` if it has the same addresses as this one.
    /// Earlier addresses stay while there is room: their machines may come back.
    #[must_use]
    pub fn updated(&self, live: impl IntoIterator<Item = SocketAddrV4>) -> Option<Self> {
        let mut peers = Vec::new();
        for address in spread(live).into_iter().chain(self.peers.iter().copied()) {
            if peers.len() < MAX_PEERS && !peers.contains(&address) {
                peers.push(address);
            }
        }
        let has_new = peers.iter().any(|address| !self.peers.contains(address));
        has_new.then_some(Self { peers })
    }
}

/// Returns the address of a member's swarm, if it is known.
#[must_use]
pub fn address_of(member: &MemberInfo) -> Option<SocketAddrV4> {
    member.swarm_address().map(|at| SocketAddrV4::new(member.address, at.port()))
}

/// Orders addresses so that the first ones are far apart: neighbours often lose power together.
/// It takes one of each /24 network in turn, by hash, so the choice seldom changes with the members.
#[must_use]
pub fn spread(addresses: impl IntoIterator<Item = SocketAddrV4>) -> Vec<SocketAddrV4> {
    let by_hash: BTreeSet<_> = addresses.into_iter().map(|at| (Hash::of(&at.ip().octets()), at)).collect();
    let mut count_by_network = HashMap::<u32, usize>::new();
    let mut turns = Vec::new();
    for (_, address) in by_hash {
        let count = count_by_network.entry(address.ip().to_bits() >> 8).or_default();
        *count += 1;
        turns.push((*count, address));
    }
    turns.sort_by_key(|(turn, _)| *turn);
    turns.into_iter().map(|(_, address)| address).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rack(rack: u8, machines: u8) -> impl Iterator<Item = SocketAddrV4> {
        (1..=machines).map(move |number| SocketAddrV4::new([10, 0, rack, number].into(), 7744))
    }

    #[test]
    fn a_large_fabric_is_sampled_from_all_racks_and_seldom_changes_the_list() {
        let mut live: Vec<_> = (0..20).flat_map(|number| rack(number, 250)).chain(rack(20, 1)).collect();
        let known = KnownPeers::default().updated(live.clone()).unwrap();
        let racks: BTreeSet<u8> = known.peers.iter().map(|at| at.ip().octets()[2]).collect();
        assert_eq!((known.peers.len(), racks.len()), (MAX_PEERS, 21));
        live.reverse();
        assert_eq!(known.updated(live.clone()), None);
        live.retain(|at| known.peers.contains(at) || at.ip().octets()[3] % 2 == 0);
        assert_eq!(known.updated(live), None, "only other machines are gone");
    }

    #[test]
    fn only_live_members_displace_earlier_ones() {
        let known = KnownPeers::default().updated(rack(1, 3)).unwrap();
        assert_eq!(known.updated([]), None);
        assert_eq!(known.updated(rack(1, 1)), None);
        let more = known.updated(rack(2, 1)).unwrap();
        assert_eq!(more.peers, rack(2, 1).chain(known.peers).collect::<Vec<_>>());
        assert!(more.updated(rack(3, 99)).unwrap().peers.iter().all(|at| at.ip().octets()[2] == 3));
    }

    #[test]
    fn the_file_is_optional_and_bounded_and_damage_names_it() {
        let store = tempfile::tempdir().unwrap();
        assert_eq!(KnownPeers::read(store.path()).unwrap(), KnownPeers::default());
        KnownPeers { peers: rack(1, 200).collect() }.write(store.path()).unwrap();
        assert_eq!(KnownPeers::read(store.path()).unwrap().peers, rack(1, 64).collect::<Vec<_>>());
        std::fs::write(store.path().join(FILE), "{\"peers\": [").unwrap();
        assert!(KnownPeers::read(store.path()).unwrap_err().to_string().contains(FILE));
    }
}
