//! DHCP for booting machines, served by many equal nodes.
//!
//! | question | file |
//! |---|---|
//! | What kind of client sent this packet? | [`class`], [`client`] |
//! | Does this node answer it? | [`rank`], `core/standing.rs`, `core/responders.rs`, `core/standby.rs` |
//! | With an address, or with a boot file only? | `core/authority.rs`, `core/site.rs` |
//! | With which address? | `core/decide.rs`, `core/choose.rs`, `core/room.rs`, [`pool`], [`table`] |
//! | With which options and boot file? | `reply.rs`, [`loader`] |
//! | How does a machine get and keep its own address? | [`host`] |
//! | And over IPv6? | [`v6`], `core/ipv6.rs`, `core/routers.rs` |
//!
//! [`core::Core`] is a pure state machine. Its input is packets, lease records of other nodes, the live members and the
//! time; its output is replies, records to replicate, events and the next deadline. [`driver`] owns sockets, timer and
//! task.
//!
//! All nodes act as one server: the hash of a client orders the live nodes and selects a slice of the pool, and leases
//! are replicated and merged by logical counters ([`lease`]). Nodes with the same members and leases therefore decide
//! alike, and only the first in rank answers at once. The caller transports the records between the nodes.

pub mod arp;
mod bpdu;
pub mod class;
pub mod client;
pub mod config;
mod config_error;
pub mod core;
pub mod driver;
pub mod event;
pub mod find_server;
#[cfg(test)]
mod fixtures;
pub mod host;
mod identity;
pub mod interface;
pub mod lease;
pub mod loader;
pub mod observation;
pub mod packet;
mod packet_socket;
pub mod pool;
pub mod probe;
pub mod rank;
mod reply;
mod reservation;
mod subnet;
pub mod table;
pub mod time;
pub mod v6;

pub use self::core::Standing;
pub use client::ClientKey;
pub use config::{Authority, Config, Mode, Network, Subnet};
pub use event::{BootEvent, Stage};
pub use lease::{LeaseRecord, LeaseState};
pub use rank::MemberId;
