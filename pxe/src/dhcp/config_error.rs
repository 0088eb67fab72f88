//! Errors in a configuration.

use std::net::Ipv4Addr;

use super::identity::ClientMatch;

/// A configuration that cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The prefix is too short or too long.
    #[error("a prefix of {0} bits cannot be served: use 8 to 30")]
    Prefix(u8),
    /// There is no subnet.
    #[error("no subnet is configured: configure at least the interface's subnet")]
    NoSubnet,
    /// The server's address is outside of the link's subnet.
    #[error(
        "the server address {server} lies outside of {address}/{prefix}, the link's subnet: change one of them"
    )]
    ServerOutside {
        /// The server's address.
        server: Ipv4Addr,
        /// The network.
        address: Ipv4Addr,
        /// The network's prefix length.
        prefix: u8,
    },
    /// Two subnets overlap.
    #[error("the subnets {0} and {1} overlap")]
    Overlap(Ipv4Addr, Ipv4Addr),
    /// A subnet's ranges contain no host address.
    #[error("the pool of {0} is empty: widen its ranges")]
    EmptyPool(Ipv4Addr),
    /// A reservation cannot be used.
    #[error("the address {address} reserved for {client} {why}")]
    Reservation {
        /// The client.
        client: ClientMatch,
        /// The reserved address.
        address: Ipv4Addr,
        /// The reason.
        why: &'static str,
    },
}
