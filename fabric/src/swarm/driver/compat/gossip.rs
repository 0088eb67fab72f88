//! Gossip, by which nodes of release 0.1.4 and earlier learn descriptions. Also the settings of gossipsub.
//!
//! Members sign their descriptions, so gossipsub's own signatures are off. Every message is decoded and checked before it
//! is forwarded.

use std::time::Duration;

use libp2p::gossipsub::{
    Behaviour, ConfigBuilder, IdentTopic, Message, MessageAuthenticity, MessageId, ValidationMode,
};

use crate::codec::{self, CodecError};
use crate::id::Hash;
use crate::swarm::member::SignedMember;
use crate::swarm::protocol::Names;

/// Longest message (bytes): a signed description has less than 700.
const MAX_MESSAGE: usize = 2048;
/// Peers that get each message at once.
const MESH: usize = 6;
/// How long a message counts as seen: longer than it can travel, and short enough to save memory.
const SEEN: Duration = Duration::from_secs(120);
/// Interval of mesh maintenance, which wakes two threads. A node whose peers have no room in their meshes waits for it.
/// Gossipsub keeps a message for five of them, which must be less than [`SEEN`].
const HEARTBEAT: Duration = Duration::from_secs(20);
/// Most messages that wait for one peer.
const QUEUE: usize = 256;

/// Encodes a member's description of itself.
pub(crate) fn encode(member: &SignedMember) -> Result<Vec<u8>, CodecError> {
    codec::encode("gossip", member)
}

/// Decodes a member's description of itself.
pub(crate) fn decode(bytes: &[u8]) -> Result<SignedMember, CodecError> {
    codec::decode_prefix("gossip", bytes)
}

fn id(message: &Message) -> MessageId {
    MessageId::from(Hash::of(&message.data).as_bytes().get(..16).unwrap_or_default())
}

pub(crate) fn behaviour(names: &Names) -> Result<Behaviour, String> {
    let config = ConfigBuilder::default()
        .protocol_id_prefix(names.gossip.clone())
        .max_transmit_size(MAX_MESSAGE)
        .mesh_n(MESH)
        .mesh_n_low(MESH - 2)
        .mesh_n_high(MESH * 2)
        .gossip_lazy(2)
        .gossip_factor(0.1)
        .heartbeat_interval(HEARTBEAT)
        .heartbeat_initial_delay(Duration::from_millis(300))
        .duplicate_cache_time(SEEN)
        .connection_handler_queue_len(QUEUE)
        .flood_publish(true)
        .validate_messages()
        .validation_mode(ValidationMode::Anonymous)
        .message_id_fn(id)
        .build()
        .map_err(|error| error.to_string())?;
    let mut behaviour = Behaviour::new(MessageAuthenticity::Anonymous, config)?;
    behaviour.subscribe(&topic(names)).map_err(|error| error.to_string())?;
    Ok(behaviour)
}

pub(crate) fn topic(names: &Names) -> IdentTopic {
    IdentTopic::new(names.topic.clone())
}
