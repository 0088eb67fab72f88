//! The node keys that an operator has revoked.
//!
//! A withdrawn membership has only a name, and a machine can report any name. So a head `revoked-node/ID` records
//! the key, until an operator admits that key again. Nodes ignore the records of such a key.

use config::list;
use fabric::heads::Heads;
use fabric::id::NodeId;
use fabric::trust::Head;

const PREFIX: &str = Head::REVOKED_NODE;

/// Whether an operator has revoked the key of `node`, and not admitted it again.
pub fn is_revoked(heads: &Heads, node: NodeId) -> bool {
    heads.is_node_revoked(node)
}

/// Whether any key may be revoked. That saves asking for each of many nodes.
pub fn is_any(heads: &Heads) -> bool {
    heads.below(PREFIX).next().is_some()
}

/// Returns the head that records whether `node` is `revoked`, unless that is recorded already.
pub fn record(heads: &Heads, node: NodeId, revoked: bool) -> Option<Head> {
    if is_revoked(heads, node) == revoked {
        return None;
    }
    let name = format!("{PREFIX}{node}");
    let generation = heads.next_generation(&name);
    Some(Head { name, generation, target: revoked.then_some(node.0) })
}

/// Says why `member admit --waiting` must not admit the waiting `node` as `name`; `None` if it may.
/// `reported` is the name that it reports, if the configuration gives it another one.
pub fn objection(heads: &Heads, node: NodeId, name: &str, reported: Option<&str>) -> Option<String> {
    if is_revoked(heads, node) {
        return Some("its key was revoked".to_owned());
    }
    if list::is_revoked(heads, name) {
        return Some(format!("{name} was revoked"));
    }
    // The reported name counts only while no operator has decided about the configured one.
    if let Some(reported) = reported
        && heads.get(&Head::member(name)).is_none()
        && list::is_revoked(heads, reported)
    {
        return Some(format!("{reported} was revoked"));
    }
    None
}
