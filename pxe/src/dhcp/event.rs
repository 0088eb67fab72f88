//! Events, counters and state of the DHCP service.
//!
//! The names of the stages are an interface: other programs read them.

use std::net::Ipv4Addr;

use serde::Serialize;

use super::class::ClientClass;
use super::config::Mode;
use super::lease::Holder;

/// The reason of [`Stage::OtherServer`] if the configuration leaves the addresses to that server.
pub const EXPECTED_SERVER: &str = "the site's DHCP server gives the addresses on this link";

/// The reason of [`Stage::OtherFabric`] if the node leaves unknown clients to that fabric.
pub const DEFERS_TO_FABRIC: &str = "another fabric is on this link, so this node boots only the machines that the \
                                    configuration lists: list yours, use another switch, or set `strangers = \"yes\"`";

/// The reason of [`Stage::Unanswered`] if the pool has no address for the client.
pub const FULL_POOL: &str = "every address of the pool is held";

/// The kind of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    /// A client looks for servers, and this node answers it.
    Discover,
    /// This node offered an address.
    Offer,
    /// A client requests an address from this node. If the event has an address, a device requests it from another server.
    Request,
    /// This node gave the address.
    Ack,
    /// This node refused the address.
    Nak,
    /// A client found that another host uses its address.
    Decline,
    /// A client released its address.
    Release,
    /// A client that has an address asked for options.
    Inform,
    /// This node offered a boot file; another server provides the address.
    ProxyOffer,
    /// This node named a boot file on port 4011.
    ProxyAck,
    /// This node did not answer a client that it is responsible for.
    Unanswered,
    /// Every address of the pool is held. Reported once a minute at most.
    PoolFull,
    /// Two clients have one address; this one is refused when it renews.
    Conflict,
    /// Another host has a stronger claim to this node's own address.
    OwnAddressLost,
    /// A DHCP server outside of this fabric answers on the link.
    OtherServer,
    /// Another fabric is on the link.
    OtherFabric,
    /// Another DHCP server was found, and this node serves only boot files.
    Yielded,
    /// An unknown host uses an address of the pool.
    Foreign,
    /// This node had left the addresses to another server, and assigns them again.
    Resumed,
}

/// Explains [`Stage::Yielded`].
#[must_use]
pub fn yielded_reason(server: Ipv4Addr) -> String {
    format!("the DHCP server {server} assigns the addresses; this node serves only boot files")
}

/// One stage of one client's boot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BootEvent {
    /// The kind.
    pub stage: Stage,
    /// The client's MAC address.
    pub client: Holder,
    /// The client's class, if a packet of the client caused this event.
    pub class: Option<ClientClass>,
    /// The address concerned.
    pub address: Option<Ipv4Addr>,
    /// The cause, and what to do about it.
    pub reason: Option<String>,
}

impl BootEvent {
    /// Returns an event without class, address and reason.
    #[must_use]
    pub fn new(stage: Stage, client: Holder) -> Self {
        Self { stage, client, class: None, address: None, reason: None }
    }
}

/// Counts since the start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counters {
    /// DISCOVERs received.
    pub discovers: u64,
    /// REQUESTs received.
    pub requests: u64,
    /// DECLINEs received.
    pub declines: u64,
    /// RELEASEs received.
    pub releases: u64,
    /// INFORMs received.
    pub informs: u64,
    /// OFFERs sent, proxy offers included.
    pub offers: u64,
    /// ACKs sent, proxy ACKs included.
    pub acks: u64,
    /// NAKs sent.
    pub naks: u64,
    /// Answers as a standby, after the nodes before this one were silent.
    pub standby_answers: u64,
    /// Packets that are not DHCP, or malformed.
    pub malformed: u64,
    /// Packets of unknown clients that another fabric answers.
    pub ignored_unknown: u64,
    /// Requests that this node was responsible for and did not answer.
    pub unanswered: u64,
    /// Requests without an answer because every address of the pool was held.
    pub pool_full: u64,
    /// Unanswered offers withdrawn for another client because the pool was full.
    pub reclaimed_offers: u64,
    /// Clients that have another client's address.
    pub conflicts: u64,
    /// Requests dropped because too many waited for this node's turn.
    pub dropped_standbys: u64,
}

/// The state of the service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ServiceState {
    /// The effective mode: full, proxy or off.
    pub acting: Mode,
    /// The DHCP server that made this node, in mode auto, switch to proxy.
    pub yielded_to: Option<Ipv4Addr>,
    /// Addresses in the pool of the link's subnet.
    pub pool_size: u32,
    /// Addresses in that pool that are offered, leased, or in use by unknown hosts.
    pub pool_held: u32,
    /// Counts since the start.
    pub counters: Counters,
}
