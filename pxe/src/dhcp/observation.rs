//! Findings of the DHCP service that may explain why a client does not boot.

use std::net::Ipv4Addr;

use super::client::ClientKey;

/// Something about a client that this node has answered. The observation follows the events of that answer.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Observation {
    /// The client's firmware is U-Boot.
    UBoot {
        /// The client's MAC address.
        client: ClientKey,
    },
    /// The client has a proxy's offer from this node, and requests its address from another server.
    AddressElsewhere {
        /// The client's MAC address.
        client: ClientKey,
        /// The address.
        address: Ipv4Addr,
    },
    /// A server outside of the fabric gives the client a boot file that no node serves.
    OtherBootFile {
        /// The client's MAC address.
        client: ClientKey,
        /// The server that named the file.
        server: Ipv4Addr,
        /// The name as the server sent it; empty for a PXE boot menu.
        file: String,
    },
    /// A server outside of the fabric sends the client to a node for a boot file, which the node may lack.
    FileAtNode {
        /// The client's MAC address.
        client: ClientKey,
        /// The server that named the file.
        server: Ipv4Addr,
        /// The name as the server sent it.
        file: String,
    },
}
