//! Decides which node answers a client, by rendezvous hashing over the live members.
//!
//! The hash of the client selects a bucket, and the bucket orders the members. Rank 0 answers, the others stand by in
//! that order. When a member joins or leaves, only the buckets that it leads get another leader.
//! Each bucket also has a *slice*: the part of the address pool in which the search for its clients' addresses starts.

use std::cmp::Reverse;
use std::fmt;
use std::sync::LazyLock;

use blake3::Hasher;
use blake3::hazmat::{ContextKey, HasherExt, hash_derive_key_context};
use serde::{Deserialize, Serialize};

use super::client::ClientKey;

/// Contexts of the two hashes, so that they are independent.
static BUCKET_CONTEXT: LazyLock<ContextKey> =
    LazyLock::new(|| hash_derive_key_context("bootfabric 2026 dhcp client bucket"));
static RANK_CONTEXT: LazyLock<ContextKey> =
    LazyLock::new(|| hash_derive_key_context("bootfabric 2026 dhcp responder rank"));

/// Most buckets. They balance the load of some hundred nodes, and each slice of a /16 still has 256 addresses.
pub const MAX_BUCKETS: u16 = 256;
/// Fewest addresses in a slice: with fewer, the second client of a bucket would need another slice.
pub const MIN_SLICE: u32 = 4;

/// Identifies a node by 32 bytes, such as the hash of its public key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MemberId([u8; 32]);

impl MemberId {
    /// Makes an id from its bytes.
    #[must_use]
    pub const fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Returns its bytes.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Display for MemberId {
    /// Writes the first four bytes in hexadecimal.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().take(4).try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A bucket of clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Bucket(u16);

impl Bucket {
    pub(super) const fn new(index: u16) -> Self {
        Self(index)
    }

    /// Returns its number, below the bucket count.
    #[must_use]
    pub const fn index(self) -> u16 {
        self.0
    }
}

/// The number of buckets of a pool. It depends only on the size of the pool, so that all nodes agree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Buckets(u16);

impl Buckets {
    /// Returns the buckets of a pool with this many addresses: at least one.
    #[must_use]
    pub fn for_pool(addresses: u32) -> Self {
        let wanted = addresses / MIN_SLICE;
        Self(u16::try_from(wanted).unwrap_or(MAX_BUCKETS).clamp(1, MAX_BUCKETS))
    }

    /// Returns the number of buckets: 1 to [`MAX_BUCKETS`].
    #[must_use]
    pub const fn count(self) -> u16 {
        self.0
    }

    /// Returns the bucket of a client.
    #[must_use]
    pub fn of(self, key: &ClientKey) -> Bucket {
        let index = client_hash(key) % u64::from(self.0);
        Bucket(u16::try_from(index).unwrap_or_default())
    }
}

/// Number of members ranked in each bucket. All further members share the last rank, and wait equally long.
pub const MAX_RANKED: usize = 13;

/// The top-ranked members of each bucket, each with its score, highest first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ranking(Vec<Vec<(u64, MemberId)>>);

impl Ranking {
    /// Returns a ranking without members.
    #[must_use]
    pub const fn none() -> Self {
        Self(Vec::new())
    }

    /// Ranks all members.
    #[must_use]
    pub fn new(buckets: Buckets, members: &[MemberId]) -> Self {
        let mut ranking = Self(vec![Vec::new(); buckets.0.into()]);
        ranking.update(&[], members);
        ranking
    }

    /// Applies a change of the members; both lists must be sorted. A member that joins costs one hash per bucket.
    /// One that leaves causes a new ranking of the few buckets in which it was ranked.
    pub fn update(&mut self, old: &[MemberId], new: &[MemberId]) {
        let without = |list: &[MemberId], other: &[MemberId]| -> Vec<MemberId> {
            list.iter().filter(|member| other.binary_search(member).is_err()).copied().collect()
        };
        let joined = without(new, old);
        let left = without(old, new);
        for (bucket, first) in (0..).map(Bucket).zip(&mut self.0) {
            let loses = first.iter().any(|(_, member)| left.binary_search(member).is_ok());
            if loses {
                first.clear();
            }
            for &member in if loses { new } else { &joined } {
                let scored = (score(bucket, member), member);
                let rank = first.partition_point(|other| *other > scored);
                if rank < MAX_RANKED {
                    first.insert(rank, scored);
                    first.truncate(MAX_RANKED);
                }
            }
        }
    }

    /// Returns the member with the first rank in a bucket.
    #[must_use]
    pub fn leader(&self, bucket: Bucket) -> Option<MemberId> {
        self.0.get(usize::from(bucket.0))?.first().map(|(_, member)| *member)
    }

    /// Returns the rank of a member in a bucket, at most [`MAX_RANKED`].
    #[must_use]
    pub fn rank_of(&self, bucket: Bucket, member: MemberId) -> usize {
        let first = self.0.get(usize::from(bucket.0)).map_or_default(Vec::as_slice);
        first.iter().position(|(_, other)| *other == member).unwrap_or(first.len())
    }
}

/// Orders `members` by their rank for a client of a pool with this many addresses.
#[must_use]
pub fn rank(members: &[MemberId], key: &ClientKey, pool_size: u32) -> Vec<MemberId> {
    let bucket = Buckets::for_pool(pool_size).of(key);
    let mut ranked = members.to_vec();
    ranked.sort_by_cached_key(|&member| Reverse((score(bucket, member), member)));
    ranked.dedup();
    ranked
}

/// Returns the hash of a client, which determines its bucket and the start of its address search.
pub(super) fn client_hash(key: &ClientKey) -> u64 {
    hash(&BUCKET_CONTEXT, &[key.hardware_type()], key.address())
}

fn score(bucket: Bucket, member: MemberId) -> u64 {
    hash(&RANK_CONTEXT, &bucket.0.to_le_bytes(), &member.0)
}

/// Returns the first bytes of `blake3::derive_key` for a context that is hashed already.
fn hash(context: &ContextKey, first: &[u8], second: &[u8]) -> u64 {
    let hash = Hasher::new_from_context_key(context).update(first).update(second).finalize();
    let [a, b, c, d, e, f, g, h, ..] = *hash.as_bytes();
    u64::from_le_bytes([a, b, c, d, e, f, g, h])
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn member(n: u8) -> MemberId {
        MemberId::new([n; 32])
    }

    #[test]
    fn the_number_of_buckets_fits_the_pool() {
        assert_eq!(Buckets::for_pool(0).count(), 1);
        assert_eq!(Buckets::for_pool(13).count(), 3);
        assert_eq!(Buckets::for_pool(65_000).count(), MAX_BUCKETS);
        assert_eq!(Buckets::for_pool(u32::MAX).count(), MAX_BUCKETS);
    }

    #[test]
    fn members_lead_similar_numbers_of_clients() {
        let members: Vec<_> = (1..=4).map(member).collect();
        let mut led = [0; 4];
        for n in 0..1000_u16 {
            let [high, low] = n.to_be_bytes();
            let first = rank(&members, &ClientKey::ethernet([2, 0, 0, 0, high, low]), 10_000)[0];
            led[usize::from(first.as_bytes()[0]) - 1] += 1;
        }
        assert!(led.iter().all(|&count| count > 120), "{led:?}");
    }

    proptest! {
        #[test]
        fn order_of_members_does_not_matter(mac: [u8; 6], mut ids in proptest::collection::vec(any::<u8>(), 1..20)) {
            let key = ClientKey::ethernet(mac);
            let members: Vec<_> = ids.iter().map(|&n| member(n)).collect();
            let one = rank(&members, &key, 200);
            ids.reverse();
            let members: Vec<_> = ids.iter().map(|&n| member(n)).collect();
            prop_assert_eq!(&one, &rank(&members, &key, 200));
            let buckets = Buckets::for_pool(200);
            let ranking = Ranking::new(buckets, &one);
            prop_assert_eq!(ranking.leader(buckets.of(&key)), Some(one[0]));
            for (index, &id) in one.iter().enumerate() {
                prop_assert_eq!(ranking.rank_of(buckets.of(&key), id), index.min(MAX_RANKED));
            }
        }

        #[test]
        fn an_updated_ranking_equals_a_new_one(lists in proptest::collection::vec(proptest::collection::btree_set(0..40_u8, 0..40), 1..6)) {
            let buckets = Buckets::for_pool(200);
            let mut ranking = Ranking::new(buckets, &[]);
            let mut known = Vec::new();
            for list in lists {
                let members: Vec<_> = list.into_iter().map(member).collect();
                ranking.update(&known, &members);
                prop_assert_eq!(&ranking, &Ranking::new(buckets, &members));
                known = members;
            }
        }

        #[test]
        fn only_the_clients_of_a_leaving_member_get_another_responder(mac: [u8; 6], gone in 0_u8..6) {
            let key = ClientKey::ethernet(mac);
            let all: Vec<_> = (0..6).map(member).collect();
            let rest: Vec<_> = all.iter().copied().filter(|&id| id != member(gone)).collect();
            let expected: Vec<_> = rank(&all, &key, 200).into_iter().filter(|&id| id != member(gone)).collect();
            prop_assert_eq!(expected, rank(&rest, &key, 200));
        }
    }

    /// Nodes of different versions must agree on the ranks.
    #[test]
    fn the_hashes_are_derived_keys() {
        let client = blake3::derive_key("bootfabric 2026 dhcp client bucket", &[1, 2, 3, 4, 5, 6, 7]);
        assert_eq!(client_hash(&ClientKey::ethernet([2, 3, 4, 5, 6, 7])).to_le_bytes(), client[..8]);
        let bytes = [&[5, 0][..], &[9; 32]].concat();
        let rank = blake3::derive_key("bootfabric 2026 dhcp responder rank", &bytes);
        assert_eq!(score(Bucket(5), MemberId([9; 32])).to_le_bytes(), rank[..8]);
    }
}
