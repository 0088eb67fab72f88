//! The versions of all nodes' programs, as a part of the status.
//!
//! Other crates build [`Status`] by literal, so it cannot get new fields: these exist in its JSON only.

use std::collections::HashMap;

use fabric::id::NodeId;
use model::version::Version;
use serde::Deserialize;
use serde_json::Value;

use super::Status;
use crate::subjects::Member;

/// The versions in a status.
#[derive(Debug, Deserialize)]
pub struct Versions {
    /// The node that answered.
    #[serde(flatten)]
    pub own: NodeVersion,
    /// The peers of the node that answered, in the order of the status.
    pub peers: Vec<NodeVersion>,
}

/// A node and the version of its program.
#[derive(Debug, Deserialize)]
pub struct NodeVersion {
    /// The name of the node.
    pub name: String,
    /// The version that it announces.
    #[serde(flatten)]
    pub version: Version,
}

impl Versions {
    /// Returns all nodes.
    pub fn all(&self) -> impl Iterator<Item = &NodeVersion> {
        std::iter::once(&self.own).chain(&self.peers)
    }
}

/// Returns the status as the node sends it: with `version`, `commit` and `edition` of itself and of each peer.
pub(super) fn with_versions(status: &Status, members: &[Member]) -> Value {
    let announced: HashMap<NodeId, Version> = members
        .iter()
        .map(|member| (member.info.node, Version::from_announced(&member.info.version)))
        .collect();
    let mut json = serde_json::to_value(status).unwrap_or_default();
    add(&mut json, &Version::own());
    let peers = json.get_mut("peers").and_then(Value::as_array_mut).into_iter().flatten();
    for (json, peer) in peers.zip(&status.peers) {
        if let Some(version) = announced.get(&peer.node) {
            add(json, version);
        }
    }
    json
}

fn add(node: &mut Value, version: &Version) {
    if let (Value::Object(node), Ok(Value::Object(fields))) = (node, serde_json::to_value(version)) {
        node.extend(fields);
    }
}
