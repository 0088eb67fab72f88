//! A bounded map of nodes whose entries expire. Used for bans, and for nodes that were already reported.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use crate::id::NodeId;

/// Most nodes in the list. When it is full, the oldest entry is removed.
const MAX_NODES: usize = 256;
/// How long a node stays in the list.
const HOLD: Duration = Duration::from_secs(600);

/// The nodes, each with its expiry time and value.
#[derive(Debug)]
pub(super) struct Bans<T>(HashMap<NodeId, (Instant, T)>);

impl<T> Default for Bans<T> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<T: Clone> Bans<T> {
    /// Adds a node; false, without a change, if it is in the list.
    pub(super) fn add(&mut self, node: NodeId, value: T, now: Instant) -> bool {
        if self.has(node, now) {
            return false;
        }
        if self.0.len() >= MAX_NODES
            && let Some(oldest) = self.0.iter().min_by_key(|(_, (until, _))| *until).map(|(node, _)| *node)
        {
            self.0.remove(&oldest);
        }
        self.0.insert(node, (now + HOLD, value));
        true
    }

    pub(super) fn has(&self, node: NodeId, now: Instant) -> bool {
        self.0.get(&node).is_some_and(|(until, _)| now < *until)
    }

    /// Returns the nodes in the list.
    pub(super) fn all(&self, now: Instant) -> BTreeMap<NodeId, T> {
        let current = self.0.iter().filter(|(_, (until, _))| now < *until);
        current.map(|(&node, (_, value))| (node, value.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Hash;

    #[test]
    fn a_node_is_remembered_for_a_while_and_the_oldest_is_forgotten_first() {
        let now = Instant::now();
        let mut bans = Bans::default();
        let node = |n: u32| NodeId(Hash::of(&n.to_be_bytes()));
        assert!(
            bans.add(node(0), "first", now) && !bans.add(node(0), "second", now) && bans.has(node(0), now)
        );
        assert_eq!(bans.all(now), BTreeMap::from([(node(0), "first")]));
        assert!(!bans.has(node(0), now + HOLD) && bans.all(now + HOLD).is_empty());
        for n in 0..1000 {
            bans.add(node(n), "", now + Duration::from_secs(n.into()));
        }
        assert_eq!(bans.0.len(), MAX_NODES);
        assert!(bans.0.contains_key(&node(999)) && !bans.0.contains_key(&node(0)));
    }
}
