//! The addresses of a subnet, and the order in which they are tried for a client.
//!
//! A client's hash selects its *bucket*, and the *leader* of a bucket is the node that answers its clients first.
//!
//! The pool is divided into one slice per bucket. The search for a client starts in the slice of its bucket, at an
//! offset given by its hash, wraps around that slice and then visits the others. It visits each address once, so it
//! fails only when no address is free. The lease table knows which addresses are taken.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use super::client::ClientKey;
use super::rank::{Bucket, Buckets, Ranking, client_hash};
use super::subnet::Subnet;

/// Addresses for clients: ascending ranges that do not overlap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pool {
    ranges: Vec<Range>,
    size: u32,
    buckets: Buckets,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Range {
    first: u32,
    length: u32,
    /// Number of addresses in the earlier ranges.
    before: u32,
}

impl Pool {
    /// Makes the pool of a subnet from its ranges, without network and broadcast address. The addresses of routers and
    /// servers stay in it, so that all nodes compute the same buckets; the search skips them.
    #[must_use]
    pub fn new(subnet: &Subnet) -> Self {
        let (low, high) = subnet.network.hosts();
        let mut spans: Vec<(u32, u32)> = subnet
            .ranges
            .iter()
            .map(|&(first, last)| (u32::from(first).max(low.into()), u32::from(last).min(high.into())))
            .filter(|(first, last)| first <= last)
            .collect();
        spans.sort_unstable();
        let mut merged: Vec<(u32, u32)> = Vec::new();
        for (first, last) in spans {
            match merged.last_mut() {
                Some((_, end)) if first <= end.saturating_add(1) => *end = last.max(*end),
                _ => merged.push((first, last)),
            }
        }
        let mut size = 0_u32;
        let mut ranges = Vec::new();
        for (first, last) in merged {
            let length = (last - first).saturating_add(1);
            ranges.push(Range { first, length, before: size });
            size = size.saturating_add(length);
        }
        Self { ranges, size, buckets: Buckets::for_pool(size) }
    }

    /// Returns the number of addresses.
    #[must_use]
    pub fn size(&self) -> u32 {
        self.size
    }

    /// Returns the buckets of its clients.
    #[must_use]
    pub fn buckets(&self) -> Buckets {
        self.buckets
    }

    /// Whether an address is in the pool.
    #[must_use]
    pub fn contains(&self, address: Ipv4Addr) -> bool {
        let address = u32::from(address);
        self.ranges.iter().any(|range| address >= range.first && address - range.first < range.length)
    }

    /// Returns all addresses in the order in which they are tried for `key`: the slice of its bucket, then the slices
    /// of other buckets with the same leader, then the rest. Two members that give addresses at the same moment choose
    /// the same one only if one of them has used up the slices that it leads.
    pub fn probe<'a>(
        &'a self,
        key: &ClientKey,
        ranking: &'a Ranking,
    ) -> impl Iterator<Item = Ipv4Addr> + use<'a> {
        let place = client_hash(key) >> 32;
        let own = self.buckets.of(key);
        let leader = ranking.leader(own);
        let same = self.buckets_from(own).filter(move |&bucket| ranking.leader(bucket) == leader);
        let rest = self.buckets_from(own).filter(move |&bucket| ranking.leader(bucket) != leader);
        same.chain(rest).flat_map(move |bucket| self.slice_from(bucket, place))
    }

    /// Returns all buckets, `own` first.
    fn buckets_from(&self, own: Bucket) -> impl Iterator<Item = Bucket> + use<> {
        let count = self.buckets.count();
        let own = own.index();
        (own..count).chain(0..own).map(Bucket::new)
    }

    /// Returns all addresses of a bucket's slice, starting at `place`.
    fn slice_from(&self, bucket: Bucket, place: u64) -> impl Iterator<Item = Ipv4Addr> + use<'_> {
        let (start, length) = self.slice(bucket.index().into());
        let offset = u32::try_from(place % u64::from(length.max(1))).unwrap_or_default();
        (0..length).filter_map(move |index| self.nth(start + (offset + index) % length))
    }

    /// First index and length of a bucket's slice.
    fn slice(&self, bucket: u32) -> (u32, u32) {
        let count = u64::from(self.buckets.count());
        let cut = |bucket: u64| u32::try_from(u64::from(self.size) * bucket / count).unwrap_or(self.size);
        let start = cut(u64::from(bucket));
        (start, cut(u64::from(bucket) + 1) - start)
    }

    /// Returns the bucket whose slice has the address with this index.
    pub(super) fn bucket_of(&self, index: u32) -> Bucket {
        let count = u64::from(self.buckets.count());
        let bucket = ((u64::from(index) + 1) * count - 1) / u64::from(self.size.max(1));
        Bucket::new(u16::try_from(bucket).unwrap_or_default())
    }

    /// Returns the address with this index.
    pub(super) fn nth(&self, index: u32) -> Option<Ipv4Addr> {
        let range = self.ranges.iter().rev().find(|range| range.before <= index)?;
        Some(Ipv4Addr::from(range.first + (index - range.before)))
    }
}

/// Chooses an address for a node that has none: the first of its own probe sequence that is not in `taken`. The caller
/// checks the address with [`super::arp::probe`] and, if it is in use, adds it to `taken`.
#[must_use]
pub fn pick_own_address(subnet: &Subnet, own: &ClientKey, taken: &BTreeSet<Ipv4Addr>) -> Option<Ipv4Addr> {
    Pool::new(subnet)
        .probe(own, &Ranking::none())
        .find(|address| !taken.contains(address) && !subnet.is_infrastructure(*address))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dhcp::rank::MemberId;
    use crate::dhcp::subnet::Network;
    use proptest::prelude::*;

    fn subnet(prefix: u8, ranges: &[(u32, u32)]) -> Subnet {
        let network = Network::new(Ipv4Addr::new(10, 7, 0, 0), prefix).unwrap();
        let base = u32::from(network.address());
        let ranges = ranges.iter().map(|&(a, b)| ((base + a).into(), (base + b).into())).collect();
        Subnet { ranges, ..Subnet::whole(network) }
    }

    #[test]
    fn adjacent_ranges_are_merged() {
        let pool = Pool::new(&subnet(24, &[(10, 19), (20, 29), (15, 22), (100, 100), (250, 999)]));
        assert_eq!(pool.size(), 20 + 1 + 5);
        assert!(pool.contains(Ipv4Addr::new(10, 7, 0, 254)));
        assert!(!pool.contains(Ipv4Addr::new(10, 7, 0, 255)));
        assert!(!pool.contains(Ipv4Addr::new(10, 7, 0, 30)));
    }

    #[test]
    fn a_node_takes_no_address_in_use() {
        let subnet = subnet(29, &[(1, 6)]);
        let own = ClientKey::ethernet([2, 0, 0, 0, 0, 1]);
        let mut taken = BTreeSet::new();
        while let Some(address) = pick_own_address(&subnet, &own, &taken) {
            assert!(taken.insert(address));
        }
        assert_eq!(taken.len(), 6);
    }

    proptest! {
        #[test]
        fn the_search_visits_every_address_once(
            mac: [u8; 6],
            members in 0_u8..5,
            ranges in proptest::collection::vec((0_u32..600, 0_u32..200), 0..5),
        ) {
            let ranges: Vec<_> = ranges.into_iter().map(|(first, length)| (first, first + length)).collect();
            let pool = Pool::new(&subnet(22, &ranges));
            // The oracle: all host addresses inside any range.
            let base = u32::from(Ipv4Addr::new(10, 7, 0, 0));
            let expected: BTreeSet<_> = (1..1023_u32)
                .filter(|host| ranges.iter().any(|(first, last)| (first..=last).contains(&host)))
                .map(|host| Ipv4Addr::from(base + host))
                .collect();
            let members: Vec<_> = (0..members).map(|n| MemberId::new([n; 32])).collect();
            let ranking = Ranking::new(pool.buckets(), &members);
            let visited: Vec<_> = pool.probe(&ClientKey::ethernet(mac), &ranking).collect();
            prop_assert_eq!(visited.len(), expected.len());
            prop_assert_eq!(pool.size() as usize, expected.len());
            prop_assert_eq!(visited.into_iter().collect::<BTreeSet<_>>(), expected);
        }

        #[test]
        fn the_search_starts_in_the_slice_of_the_bucket(mac: [u8; 6]) {
            let pool = Pool::new(&subnet(24, &[(1, 254)]));
            let key = ClientKey::ethernet(mac);
            let bucket = u32::from(pool.buckets().of(&key).index());
            let (start, length) = pool.slice(bucket);
            let slice: BTreeSet<_> = (start..start + length).filter_map(|index| pool.nth(index)).collect();
            let first: BTreeSet<_> = pool.probe(&key, &Ranking::none()).take(length as usize).collect();
            prop_assert_eq!(first, slice);
            prop_assert!((start..start + length).all(|index| u32::from(pool.bucket_of(index).index()) == bucket));
        }
    }
}
