//! The faults that this node's tasks have found in it. The tasks share one channel, and each writes only its own slot.

use std::sync::Arc;

use super::{Fault, Writer};

/// What finds a fault. A node reports its faults in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FaultSource {
    /// The node cannot store the boot blobs of an image in use.
    Room,
    /// The node's store has or had damaged chunks.
    Damage,
    /// The node sends too slowly.
    Speed,
    /// Another node has this node's MAC address or key.
    Clones,
    /// The node's clock is far from those of most other nodes.
    Clock,
    /// A health check fails outside of a rollout.
    Health,
    /// A server has refused the lease of the node's address, or has let the lease end.
    Lease,
    /// The node's own interface, routes or firewall keep machines from reaching it.
    Network,
}

impl FaultSource {
    /// The number of sources. It names the last one.
    const COUNT: usize = Self::Network as usize + 1;
}

/// The current fault of each source.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Faults([Option<Fault>; FaultSource::COUNT]);

impl Faults {
    pub(crate) fn of(&self, source: FaultSource) -> Option<&Fault> {
        self.0[source as usize].as_ref()
    }

    /// Returns all faults, in the order of their sources.
    pub(crate) fn all(&self) -> Vec<Fault> {
        self.0.iter().flatten().cloned().collect()
    }
}

/// Writes the fault of one source. It cannot be cloned.
pub(crate) struct FaultOutput {
    faults: Arc<Writer<Faults>>,
    source: FaultSource,
}

impl FaultOutput {
    pub(crate) fn new(faults: &Arc<Writer<Faults>>, source: FaultSource) -> Self {
        Self { faults: Arc::clone(faults), source }
    }

    pub(crate) fn get(&self) -> Option<Fault> {
        self.faults.reader().read(|faults| faults.of(self.source).cloned())
    }

    /// Sets or clears the fault. If it differs, notifies the readers and returns true.
    pub(crate) fn set(&self, fault: Option<Fault>) -> bool {
        let mut differs = false;
        // `update` would copy the subject, and could undo what another source writes meanwhile.
        self.faults.modify(|Faults(all)| {
            let slot = &mut all[self.source as usize];
            differs = *slot != fault;
            *slot = fault;
            differs
        });
        differs
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_source_changes_only_its_own_fault_and_only_a_change_notifies() {
        let faults = Arc::new(Writer::<Faults>::default());
        let mut reader = faults.reader();
        let room = FaultOutput::new(&faults, FaultSource::Room);
        let lease = FaultOutput::new(&faults, FaultSource::Lease);
        let refused = Fault::LeaseRefused { server: [10, 77, 0, 9].into() };
        assert!(lease.set(Some(refused.clone())));
        assert!(room.set(Some(Fault::StoreFull)));
        assert_eq!(reader.read(Faults::all), [Fault::StoreFull, refused.clone()]);
        assert_eq!(reader.changed().now_or_never(), Some(()));

        assert!(!room.set(Some(Fault::StoreFull)));
        assert_eq!(reader.changed().now_or_never(), None);

        assert!(room.set(None));
        assert_eq!((room.get(), lease.get()), (None, Some(refused)));
    }
}
