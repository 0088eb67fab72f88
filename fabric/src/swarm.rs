//! Peers, messages, members, signed heads and small replicated records, over libp2p.
//!
//! A node joins the fabric through the address of any other node. It learns the other members, stays connected to about
//! 32 of them (in a fabric of up to 33 nodes: to all), and all nodes learn of a death within half a minute. It trusts none of
//! them: it verifies objects by hash and members' descriptions by signature, and drops peers that violate the protocol.
//! A peer that sends something unknown may have a later version and is not dropped.
//!
//! [`Swarm::start`] returns a [`SwarmHandle`] and a channel of [`SwarmEvent`]s, **which must be read promptly**:
//! everything else waits for it, and a node that does not read for seconds loses its peers.
//!
//! | part | owns |
//! |---|---|
//! | `protocol`, `member`, `frame` | messages and their checks |
//! | `membership`, `members`, `dial`, `places`, `watch`, `health`, `records`, `replicate`, `outbox`, `pace` | cores: state machines without I/O, clock or randomness |
//! | `shared_heads` | the table of signed heads, for driver, admission and handles |
//! | `twins` | core: other running nodes with this node's key |
//! | `bans` | core: banned nodes |
//! | `fair` | core: shares of addresses in bounded tables |
//! | `admission` | admission of members |
//! | `behaviour`, `limits`, `small_frames`, `streams`, `address` | the libp2p swarm, its limits, streams and addresses |
//! | `mdns` | the thread that finds nodes by multicast |
//! | `session` | the task of one peer's channel |
//! | `objects`, `bulk` | requests for objects and for parts of blobs |
//! | `patch` | core: an object as its differences from another one |
//! | `driver` | the task that owns the swarm and the cores |
//! | `handle`, `bulk_source` | the interface |
//! | [`sim`] | the cores of many nodes in virtual time |
//!
//! # Tasks and channels
//! The driver task owns everything. It spawns one task for each session (at most one per connection) and one for each
//! request (at most `objects::MAX_REQUESTS`). Commands, frames and events go through bounded channels. When the given
//! token is cancelled, the driver says goodbye to all peers, waits at most a second, aborts the remaining tasks and
//! ends; then [`SwarmHandle::stopped`] returns.
//!
//! # Fairness
//! Every bounded table and queue that others can fill gives each IP address a quota (`fair`), so that one machine with
//! many keys does not keep the others out. The table of replicated records gives each author a quota instead.
//!
//! # Cost
//! `tests/it/swarm_rest.rs` bounds the traffic and the memory of fifty nodes at rest. `docs/internals/benchmarks.md` has figures.
//!
//! Never owns: blobs and their transfer (the exchange does), the meaning of records.

mod address;
mod admission;
mod bans;
mod behaviour;
mod bulk;
mod bulk_source;
pub(crate) mod dial;
mod driver;
mod fair;
mod frame;
#[doc(hidden)]
pub mod fuzz;
mod handle;
mod health;
#[cfg(test)]
mod hostile_tests;
mod key;
mod limits;
mod mdns;
mod member;
mod members;
mod membership;
mod objects;
mod outbox;
mod pace;
mod patch;
mod places;
mod protocol;
mod records;
mod replicate;
mod session;
mod shared_heads;
pub mod sim;
mod small_frames;
mod streams;
mod twins;
mod watch;

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

pub use admission::{AdmissionEvent, BulkAccess, BulkToken, NotAToken, Refusal, Waiting};
pub use behaviour::BuildError;
pub use bulk::{BulkReader, NotHeld};
pub use bulk_source::BulkSource;
pub use handle::{MemberCheck, PeerInfo, SendError, SwarmHandle};
pub use key::{KeyError, MalformedKey, NodeKey, NodePublicKey};
pub use member::{
    MAX_NAME, MAX_RACK, MAX_VERSION, MemberError, MemberInfo, MemberIpv6, OwnRoot, RetentionInfo, is_rack,
};
pub use objects::{ObjectError, ObjectSource};
pub use protocol::{FabricTag, ProtocolRange};
pub use records::{MAX_AGE, MAX_KEY, MAX_RECORDS, MAX_VALUE, NewRecord, Record, RecordError, Succession};
pub use session::Channel;
pub use twins::Twin;

use crate::heads::Heads;
use crate::id::NodeId;
use crate::trust::Head;

/// Most events that wait for the reader: some seconds of a busy fabric. When the channel is full, the driver waits.
const EVENTS: usize = 1024;

/// Configuration of a swarm.
pub struct SwarmConfig {
    /// The node's key.
    pub key: NodeKey,
    /// The fabric; see [`FabricTag::of`].
    pub fabric: FabricTag,
    /// The signed heads that this node knows.
    pub heads: Heads,
    /// The addresses to listen on; port 0 for any port.
    pub listen: Vec<SocketAddr>,
    /// Addresses to dial first.
    pub first_peers: Vec<SocketAddr>,
    /// Whether to find peers by mDNS. Needs IPv4.
    pub mdns: bool,
    /// The description of this node. The swarm fills in `node` and `protocols`, and `swarm_port` if it is 0.
    pub me: MemberInfo,
    /// The objects of this node.
    pub objects: Arc<dyn ObjectSource>,
    /// Cancelled to stop the swarm.
    pub shutdown: CancellationToken,
}

/// Why a node cannot be a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Incompatibility {
    /// The node belongs to another fabric.
    OtherFabric(FabricTag),
    /// The node belongs to this fabric but supports other protocol versions.
    OtherProtocol(ProtocolRange),
}

/// An event of the swarm.
#[derive(Debug, Clone, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "events are rare, and their channel is short")]
pub enum SwarmEvent {
    /// A peer connected.
    /// The first event of that peer. Its messages for the exchange wait until [`Channel::deliver_to`].
    PeerUp(NodeId, MemberInfo, SocketAddr, Channel),
    /// The peer is gone. Messages to it may be lost.
    PeerDown(NodeId),
    /// New records.
    Records(Vec<Record>),
    /// The live members changed; including this node, sorted by id.
    Members(Arc<[MemberInfo]>),
    /// Signed heads that are new to this node. The reader should save [`SwarmHandle::heads`].
    Heads(Vec<Head>),
    /// An event of the admission.
    Admission(AdmissionEvent),
    /// A node of another fabric or version was found. Reported at most once in ten minutes for each.
    Incompatible {
        /// The node.
        peer: NodeId,
        /// The address of the node.
        address: SocketAddr,
        /// The difference.
        why: Incompatibility,
    },
}

/// Why the swarm cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A library rejects its settings.
    #[error(transparent)]
    Build(#[from] BuildError),
    /// The address cannot be listened on.
    #[error("cannot listen for peers on {address}; is another program using the port?")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The cause.
        source: std::io::Error,
    },
    /// There is no address to listen on, or listening timed out.
    #[error("there is no address to listen on")]
    NoAddress,
    /// The description of this node is not valid.
    #[error("the description of this node is not valid")]
    Me(#[from] MemberError),
    /// Too many first peers.
    #[error("too many first peers: {given}, at most {max} are allowed")]
    FirstPeers {
        /// The number given.
        given: usize,
        /// The bound.
        max: usize,
    },
}

/// Starts swarms.
#[derive(Debug)]
pub struct Swarm;

impl Swarm {
    /// Starts a swarm; it listens when this returns.
    ///
    /// # Errors
    /// [`StartError`] if the node cannot listen or the configuration is refused.
    pub async fn start(config: SwarmConfig) -> Result<(SwarmHandle, mpsc::Receiver<SwarmEvent>), StartError> {
        driver::start(config, None).await
    }

    /// Starts the swarm that only members can join: nodes with a `member/…` head or a voucher. `bulk_port` is
    /// the port on which this node serves blobs to members over TLS, 0 if it has none.
    ///
    /// # Errors
    /// [`StartError`] if the node cannot listen or the configuration is refused.
    pub async fn start_private(
        config: SwarmConfig,
        bulk_port: u16,
    ) -> Result<(SwarmHandle, mpsc::Receiver<SwarmEvent>), StartError> {
        driver::start(config, Some(bulk_port)).await
    }
}
