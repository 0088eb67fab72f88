//! Shares bounded tables among addresses, so that one machine with many keys cannot keep the others out.
//!
//! - Short-lived slots (handshakes, requests) are [`Permits`]. An address gets one only while it holds fewer than are
//!   free. So it holds half of them at most, and other addresses always find some.
//! - Long-lived entries (peers, known addresses) are evicted: a newcomer replaces an entry of an address that
//!   [has more entries](eviction_victim) than the newcomer's address.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Returns the address whose share a peer uses.
///
/// One host can use any address of its IPv6 /64, so the whole /64 counts as one address. The exception is an address whose
/// interface id uses only the low 32 bits, as those of the fabric's machines do: it counts on its own.
/// The crate `pxe` has the same rule for clients.
pub(crate) fn counted_as(peer: IpAddr) -> IpAddr {
    match peer {
        IpAddr::V6(address) if address.segments()[4..6] != [0, 0] => {
            Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into()
        }
        _ => peer,
    }
}

/// Chooses the entry to evict from a full table for an entry of the owner `newcomer`: the highest entry of the owner
/// with the most entries. `None` if that owner would then have fewer entries than `newcomer`.
pub(crate) fn eviction_victim<O: Ord, K: Ord>(
    entries: impl Iterator<Item = (O, K)>,
    newcomer: &O,
) -> Option<K> {
    let mut owners: BTreeMap<O, Vec<K>> = BTreeMap::new();
    for (owner, key) in entries {
        owners.entry(owner).or_default().push(key);
    }
    let own = owners.get(newcomer).map_or(0, Vec::len);
    let most = owners.into_values().max_by_key(Vec::len)?;
    if most.len() > own + 1 { most.into_iter().max() } else { None }
}

/// A number of permits, each taken until its [`Permit`] is dropped. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct Permits {
    max: usize,
    shared: Arc<QuotaState>,
}

#[derive(Debug, Default)]
struct QuotaState {
    taken: Mutex<BTreeMap<IpAddr, usize>>,
    freed: Notify,
}

impl Permits {
    pub(crate) fn new(max: usize) -> Self {
        Self { max, shared: Arc::default() }
    }

    /// Takes a permit for `address`; `None` if the address already holds at least as many permits as are free.
    pub(crate) fn take(&self, address: IpAddr) -> Option<Permit> {
        let address = counted_as(address);
        let mut taken = self.shared.taken.lock();
        let free = self.max.saturating_sub(taken.values().sum());
        let own = taken.get(&address).copied().unwrap_or(0);
        if own >= free {
            return None;
        }
        taken.insert(address, own + 1);
        Some(Permit { shared: self.shared.clone(), address })
    }

    /// Waits until there is a permit for `address`. Cancel safe.
    pub(crate) async fn wait(&self, address: IpAddr) -> Permit {
        loop {
            // Created first, so that it notices every later release.
            let freed = self.shared.freed.notified();
            if let Some(permit) = self.take(address) {
                return permit;
            }
            freed.await;
        }
    }
}

/// A taken permit.
#[derive(Debug)]
pub(crate) struct Permit {
    shared: Arc<QuotaState>,
    address: IpAddr,
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut taken = self.shared.taken.lock();
        match taken.get_mut(&self.address) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                taken.remove(&self.address);
            }
        }
        drop(taken);
        self.shared.freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use proptest::prelude::*;

    use super::*;

    fn address(n: u8) -> IpAddr {
        [10, 0, 0, n].into()
    }

    #[test]
    fn one_address_gets_half_of_the_permits_and_others_still_get_one() {
        let permits = Permits::new(64);
        let mut taken: Vec<Permit> = std::iter::from_fn(|| permits.take(address(1))).collect();
        assert_eq!(taken.len(), 32);
        for n in 2..6 {
            taken.push(permits.take(address(n)).unwrap());
        }
        drop(taken);
        assert!(permits.shared.taken.lock().is_empty());
        assert!(Permits::new(0).take(address(1)).is_none());
    }

    #[test]
    fn a_waiting_request_gets_the_next_free_permit() {
        let permits = Permits::new(1);
        let first = permits.take(address(1)).unwrap();
        let mut waiting = std::pin::pin!(permits.wait(address(2)));
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(first);
        assert_eq!(waiting.now_or_never().map(|permit| permit.address), Some(address(2)));
    }

    proptest! {
        /// The evicted entry belongs to an owner with the most entries. Afterwards that owner still has at least as
        /// many entries as the owner of the new entry.
        #[test]
        fn newcomers_displace_only_owners_that_have_more(
            entries in prop::collection::vec(0..6u8, 1..40),
            newcomer in 0..8u8,
        ) {
            let count = |owner: u8| entries.iter().filter(|entry| **entry == owner).count();
            let most = (0..6).map(count).max().unwrap();
            let table = entries.iter().copied().zip(0usize..);
            match eviction_victim(table, &newcomer) {
                Some(key) => {
                    prop_assert_eq!(count(entries[key]), most);
                    prop_assert!(most > count(newcomer) + 1 && !entries[key + 1..].contains(&entries[key]));
                }
                None => prop_assert!(most <= count(newcomer) + 1),
            }
        }
    }
}
