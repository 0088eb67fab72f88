//! Decides which nodes to ask for a root, and in which order.

use fabric::id::NodeId;
use fabric::swarm::MemberInfo;

use crate::transfer::copies::{Copies, rank_hash};

/// Most nodes that one download asks.
pub(crate) const MAX_SOURCES: usize = 32;
/// Most nodes that a download asks if none has the whole root. Each becomes a peer.
const MAX_PARTIAL_SOURCES: usize = 8;

impl<'a> Copies<'a> {
    /// Returns the nodes that the node `me` asks for the root or for the other blobs of its releases, best first.
    ///
    /// Holders in its `rack` come first. Each node orders equally near holders differently, which spreads the load.
    pub(crate) fn sources(self, me: NodeId, rack: &str) -> Vec<&'a MemberInfo> {
        let mut sources: Vec<_> = self.holders().collect();
        sources.sort_by_cached_key(|node| (node.hint_from(rack).far, rank_hash(me.0, node)));
        sources.retain(|node| node.node != me && node.http_port > 0);
        sources.truncate(MAX_SOURCES);
        sources
    }

    /// Returns nodes that may have parts of the root: two copies that are damaged in different places make a whole one.
    pub(crate) fn partial_sources(self, me: NodeId) -> Vec<&'a MemberInfo> {
        let had_it = |node: &MemberInfo| self.reports.get(self.root.id(), node.node) == Some(false);
        let mut sources: Vec<_> =
            self.nodes.iter().filter(|node| had_it(node) || self.root.is_run_by(node)).collect();
        sources.retain(|node| node.node != me && !self.is_holder(node));
        sources.sort_by_cached_key(|node| (!had_it(node), rank_hash(me.0, node)));
        sources.truncate(MAX_PARTIAL_SOURCES);
        sources
    }
}
