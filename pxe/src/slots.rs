//! Decides which client loses a slot when all slots of a service are in use.
//!
//! Each service has a limited number of *slots*, such as HTTP connections or TFTP transfers. One machine could take all of
//! them and lock the others out, so a newcomer takes over a slot from the machine that has the most.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

/// A slot that is in use.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Slot<K> {
    /// Identifies the slot; the oldest slot has the lowest key.
    pub(crate) key: K,
    pub(crate) client: IpAddr,
    /// The client is idle, or has not yet proved that the address is its own. Evicting it costs little.
    pub(crate) idle: bool,
}

/// Picks the slot that `newcomer` takes over; `None` if no slot can be evicted.
///
/// Prefers idle slots, then those of the client with the most slots, then the oldest. A busy slot is evicted only if
/// its client keeps at least as many slots as the newcomer then has.
pub(crate) fn select_victim<K: Copy + Ord>(
    taken: impl Iterator<Item = Slot<K>> + Clone,
    newcomer: IpAddr,
) -> Option<K> {
    let mut counts: HashMap<IpAddr, usize> = HashMap::new();
    for slot in taken.clone() {
        *counts.entry(slot.client).or_default() += 1;
    }
    let count = |client: IpAddr| counts.get(&client).copied().unwrap_or(0);
    let wanted = count(newcomer) + 1;
    taken
        .filter(|slot| count(slot.client) >= wanted + usize::from(!slot.idle))
        .min_by_key(|slot| (!slot.idle, Reverse(count(slot.client)), slot.key))
        .map(|slot| slot.key)
}

/// Counts the slots that each client uses, up to a quota that is the same for all.
#[derive(Debug)]
pub(crate) struct Quota {
    max: usize,
    used: Mutex<HashMap<IpAddr, usize>>,
}

impl Quota {
    pub(crate) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { max, used: Mutex::default() })
    }

    /// Takes one unit of the quota of `client`; `None` if the quota is used up.
    pub(crate) fn take(self: &Arc<Self>, client: IpAddr) -> Option<QuotaGuard> {
        let mut used = self.used.lock();
        let count = used.entry(client).or_default();
        (*count < self.max).then(|| {
            *count += 1;
            QuotaGuard { quota: Arc::clone(self), client, before: *count - 1 }
        })
    }
}

/// One unit of a client's quota. Released when dropped.
#[derive(Debug)]
pub(crate) struct QuotaGuard {
    quota: Arc<Quota>,
    client: IpAddr,
    /// How many units the client had taken before this one.
    pub(crate) before: usize,
}

impl Drop for QuotaGuard {
    fn drop(&mut self) {
        let mut used = self.quota.used.lock();
        if let Some(count) = used.get_mut(&self.client) {
            *count -= 1;
            if *count == 0 {
                used.remove(&self.client);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn slots(taken: &[(u8, bool)]) -> Vec<Slot<usize>> {
        let slot = |(key, &(client, idle)): (usize, &(u8, bool))| Slot {
            key,
            client: [10, 0, 0, client].into(),
            idle,
        };
        taken.iter().enumerate().map(slot).collect()
    }

    fn displaced(taken: &[(u8, bool)], newcomer: u8) -> Option<usize> {
        select_victim(slots(taken).into_iter(), [10, 0, 0, newcomer].into())
    }

    #[test]
    fn the_client_with_the_most_places_gives_one_to_a_newcomer() {
        let greedy = [(2, false), (1, false), (1, false), (1, false)];
        assert_eq!(displaced(&greedy, 3), Some(1));
        assert_eq!(displaced(&greedy, 1), None, "it has the most itself");
        assert_eq!(displaced(&greedy, 2), Some(1));
        assert_eq!(displaced(&[(1, false), (2, false)], 3), None, "everybody has one");
    }

    #[test]
    fn idle_places_go_first_and_the_oldest_of_them() {
        assert_eq!(displaced(&[(1, false), (1, false), (2, true), (3, true)], 4), Some(2));
        assert_eq!(displaced(&[(1, true), (2, true)], 1), None, "a client gains nothing by asking again");
    }

    #[test]
    fn a_share_is_given_back_when_dropped() {
        let quota = Quota::new(1);
        let [one, other] = [1, 2].map(|host| IpAddr::from([10, 0, 0, host]));
        let share = quota.take(one).unwrap();
        assert!(quota.take(one).is_none() && quota.take(other).is_some());
        drop(share);
        assert!(quota.used.lock().is_empty() && quota.take(one).is_some());
    }

    proptest! {
        /// However many slots one client asks for, the others get theirs.
        #[test]
        fn shares_become_even(busy in any::<bool>(), clients in 2_u8..8) {
            let mut taken = vec![(1, !busy); 16];
            for _ in 0..100 {
                for client in 1..=clients {
                    if let Some(at) = displaced(&taken, client) {
                        taken.remove(at);
                        taken.push((client, !busy));
                    }
                }
            }
            let count = |client| taken.iter().filter(|slot| slot.0 == client).count();
            let counts: Vec<_> = (1..=clients).map(count).collect();
            prop_assert!(counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1, "{counts:?}");
        }
    }
}
