//! Per-bucket digests of a table, with which two replicas find their differences cheaply.

use serde::{Deserialize, Serialize};

use crate::id::Hash;

/// Number of buckets: repairing one difference costs a 64th of the table.
pub(crate) const BUCKETS: usize = 64;

/// Digests of all buckets. Equal digests mean equal tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<u64>", into = "Vec<u64>")]
pub(crate) struct Digests(pub(crate) [u64; BUCKETS]);

impl Default for Digests {
    fn default() -> Self {
        Self([0; BUCKETS])
    }
}

impl Digests {
    /// Returns the bucket of an entry.
    pub(crate) fn bucket(key: &[u8]) -> usize {
        usize::try_from(Hash::of(key).first_bits() >> 58).unwrap_or(0)
    }

    /// Adds or removes an entry by XORing its `digest` into the bucket of `key`.
    pub(crate) fn flip(&mut self, key: &(impl AsRef<[u8]> + ?Sized), digest: u64) {
        if let Some(bucket) = self.0.get_mut(Self::bucket(key.as_ref())) {
            *bucket ^= digest;
        }
    }

    /// Returns for each bucket whether it differs.
    pub(crate) fn differences(&self, theirs: &Self) -> Vec<bool> {
        self.0.iter().zip(theirs.0).map(|(ours, theirs)| *ours != theirs).collect()
    }

    /// Combines the digests into one number for the whole table.
    pub(crate) fn fold(&self) -> u64 {
        self.0.iter().zip(1u64..).fold(0, |sum, (digest, n)| sum ^ digest.wrapping_mul(2 * n + 1))
    }
}

impl TryFrom<Vec<u64>> for Digests {
    type Error = String;

    fn try_from(digests: Vec<u64>) -> Result<Self, String> {
        let count = digests.len();
        <[u64; BUCKETS]>::try_from(digests)
            .map(Self)
            .map_err(|_| format!("{count} digests instead of {BUCKETS}"))
    }
}

impl From<Digests> for Vec<u64> {
    fn from(digests: Digests) -> Self {
        digests.0.to_vec()
    }
}
