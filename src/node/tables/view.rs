//! What the swarm knows besides records: members, signed heads, and admission.

use std::sync::Arc;

use fabric::heads::Heads;
use fabric::id::NodeId;
use fabric::swarm::{MemberInfo, SwarmHandle, Waiting};

/// Reads the state of the swarm. [`SwarmHandle`] describes the methods.
pub(crate) trait SwarmView: Send + Sync {
    fn node(&self) -> NodeId;
    fn members(&self) -> Arc<[MemberInfo]>;
    fn is_admitted(&self) -> bool;
    fn waiting(&self) -> Vec<Waiting>;
    /// Calls `read` once, with the signed heads. They are locked meanwhile.
    fn visit_heads(&self, read: &mut dyn FnMut(&Heads));
}

impl dyn SwarmView {
    /// Returns what `read` finds in the signed heads.
    pub(crate) fn heads<T: Default>(&self, mut read: impl FnMut(&Heads) -> T) -> T {
        let mut found = T::default();
        self.visit_heads(&mut |heads| found = read(heads));
        found
    }
}

impl SwarmView for SwarmHandle {
    fn node(&self) -> NodeId {
        Self::node(self)
    }

    fn members(&self) -> Arc<[MemberInfo]> {
        Self::members(self)
    }

    fn is_admitted(&self) -> bool {
        Self::is_admitted(self)
    }

    fn waiting(&self) -> Vec<Waiting> {
        Self::waiting(self)
    }

    fn visit_heads(&self, read: &mut dyn FnMut(&Heads)) {
        Self::heads(self, read);
    }
}
