//! The start of a report of obstacles, which is all that nodes before release 0.3 write and read.
//!
//! Such a node drops a list with an unknown obstacle. It stops booting machines as soon as one list names it.

use fabric::codec;
use fabric::id::NodeId;
use fleet::facts::Obstacle;

/// Most members in the list.
const MAX_LISTED: usize = 2;

/// The members that the author cannot reach.
pub(crate) type List = Vec<(NodeId, Obstacle)>;

/// Returns the list that tells such nodes of the `obstacles`.
pub(crate) fn list(mut obstacles: List) -> List {
    obstacles.truncate(MAX_LISTED);
    for (_, obstacle) in &mut obstacles {
        if let Obstacle::PortTaken(port) = *obstacle {
            *obstacle = Obstacle::Firewall { tcp: vec![port], udp: Vec::new() };
        }
    }
    obstacles
}

/// Decodes a record that has only the list. A malformed one names no member.
pub(crate) fn decode(bytes: &[u8]) -> List {
    let mut list: List = codec::decode_prefix("list of obstacles", bytes).unwrap_or_default();
    list.truncate(MAX_LISTED);
    list
}
