//! Passes: credentials with which a node proves its id to a server that is not its peer, and so has issued it no token.
//!
//! A pass is the client's public key and its signature of the server's id. The client sends it only over TLS to that
//! server, and no other node accepts it. So it needs neither a challenge nor a date.

use crate::id::NodeId;
use crate::swarm::{NodeKey, NodePublicKey};

/// Prefix of what a node signs here, so that none of its other signatures can be used as a pass.
const DOMAIN: &[u8] = b"bootfabric pass 1";

fn signed_bytes(server: NodeId) -> Vec<u8> {
    [DOMAIN, server.0.as_bytes().as_slice()].concat()
}

/// Returns the pass of the node with `key` for `server`, in hexadecimal digits; `None` if the key cannot sign.
#[must_use]
pub fn sign(key: &NodeKey, server: NodeId) -> Option<String> {
    let signature = key.sign(&signed_bytes(server)).ok()?;
    Some(hex::encode(key.public().as_bytes()) + hex::encode(signature).as_str())
}

/// Returns the node that signed `pass` for `server`. The caller decides whether that node may ask.
#[must_use]
pub fn holder(pass: &str, server: NodeId) -> Option<NodeId> {
    let bytes = hex::decode(pass).ok()?;
    let (key, signature) = bytes.split_first_chunk::<32>()?;
    let key = NodePublicKey::from_bytes(*key);
    key.node_id().filter(|_| key.verifies(&signed_bytes(server), signature))
}
