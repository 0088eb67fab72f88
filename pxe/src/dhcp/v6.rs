//! DHCPv6 (RFC 8415): the server side of a node, and the client that a booted machine runs.
//!
//! The server side translates requests to DHCPv4, so that one state machine, the [core](super::core), answers both.
//!
//! | module | owns |
//! |---|---|
//! | `message` | the format of messages and options |
//! | [`request`] | what a client asks, who it is, and the DHCPv4 packet that means the same |
//! | `reply` | the answers of a node |
//! | [`grant`] | what a node tells a machine besides its address |
//! | [`client`], [`socket`] | how a machine gets and keeps its address |
//!
//! All nodes are one server with one DUID, so a client's REQUEST reaches whichever is first in rank by then.

pub mod client;
pub mod grant;
mod message;
pub(super) mod reply;
pub mod request;
pub mod socket;
#[cfg(test)]
pub(super) mod tests;

use std::net::{Ipv6Addr, SocketAddrV6};

pub use dhcproto::v6::MessageType;

use super::probe::FabricId;
use crate::ipv6::Frame;
use crate::ipv6::packet::Target;

/// Ports of clients, and of servers and relays (RFC 8415 §7.2).
pub(super) const CLIENT_PORT: u16 = 546;
pub(super) const SERVER_PORT: u16 = 547;
/// The servers and relays of a link, and the servers of a site (RFC 8415 §7.1).
pub(super) const LINK_SERVERS: Target = Target::group(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 1, 2));
pub(super) const SITE_SERVERS: Ipv6Addr = Ipv6Addr::new(0xff05, 0, 0, 0, 0, 0, 1, 3);

/// The user class of a machine's own client. A vendor class would need an enterprise number.
const USER_CLASS: &[u8] = b"bootfabric";

/// The types of DUIDs (RFC 8415 §11).
const DUID_TIME_AND_MAC: u8 = 1;
const DUID_MAC: u8 = 3;
const DUID_UUID: u8 = 4;

/// Returns the DUID that all nodes of a fabric share.
pub(super) fn server_id(fabric: FabricId) -> Vec<u8> {
    let hash = blake3::derive_key("bootfabric 2027 dhcpv6 server", &fabric);
    [0, DUID_UUID].into_iter().chain(hash.into_iter().take(16)).collect()
}

/// An IPv6 packet that the core wants sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outgoing {
    /// A frame for the link.
    Link(Frame),
    /// A message for a relay, from port 547.
    Relay {
        /// The message's bytes.
        message: Vec<u8>,
        /// The relay.
        to: SocketAddrV6,
    },
}
