//! The libp2p swarm: its transport, its behaviours and their settings.
//!
//! The transport is TCP, Noise and Yamux, in a private fabric with [`admission`](super::admission) before Yamux. The
//! behaviours are identify (tells fabrics and versions apart), our own streams, and limits on connections. There is no
//! Kademlia, which would connect all nodes to all others, and no libp2p ping: [`watch`](super::watch) costs less.
//! The *channel* is the long-lived stream on which two peers exchange their messages.

#![expect(unreachable_code, reason = "libp2p derives a conversion for `limits`, which has no events")]

use std::sync::Arc;
use std::time::Duration;

use libp2p::core::muxing::StreamMuxerBox;
use libp2p::core::upgrade::Version;
use libp2p::core::{ConnectedPoint, Transport};
use libp2p::swarm::{self, NetworkBehaviour};
use libp2p::{PeerId, identify, noise, tcp, yamux};
use nix::sys::socket::{setsockopt, sockopt};

use super::address::socket_addr;
use super::admission::AdmissionControl;
use super::admission::upgrade::{self, AdmissionUpgrade};
use super::key::NodeKey;
use super::limits;
use super::protocol::Names;
use super::small_frames::Multiplexer;
use super::streams;

/// Most streams on one connection: the channel, identify, and requests.
const MAX_STREAMS: usize = 64;
/// Most inbound streams that are negotiated at once on one connection.
const MAX_NEGOTIATING: usize = 16;
/// How long a connection without streams stays open. A peer's connection always has one: the channel.
const IDLE: Duration = Duration::from_secs(10);
/// Timeout of a connection's handshake, on a machine that is busy booting.
pub(super) const HANDSHAKE: Duration = Duration::from_secs(10);
/// TCP user timeout (RFC 5482): the kernel closes a connection whose bytes stay unacknowledged, as when a machine loses
/// power.
pub(super) const USER_TIMEOUT: Duration = Duration::from_secs(6);

/// All behaviours of a node.
#[derive(NetworkBehaviour)]
pub(crate) struct Behaviour {
    limits: limits::Behaviour,
    identify: identify::Behaviour,
    pub(crate) streams: streams::Behaviour,
}

/// Why the swarm cannot be built.
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    /// A library rejects a setting: a bug in this program.
    #[error("cannot set up the swarm: {0}")]
    Setup(String),
    /// The Noise handshake cannot be prepared from the key.
    #[error("cannot set up Noise with the node's key")]
    Noise(#[from] noise::Error),
}

/// Builds the swarm; `admission` is `Some` in a private fabric.
pub(crate) fn build(
    key: &NodeKey,
    names: &Names,
    admission: Option<Arc<AdmissionControl>>,
) -> Result<swarm::Swarm<Behaviour>, BuildError> {
    let local = key.keypair().public().to_peer_id();
    let identity = identify::Config::new(names.identity.clone(), key.keypair().public())
        .with_agent_version(concat!("bootfabric/", env!("CARGO_PKG_VERSION")).to_owned())
        .with_interval(Duration::from_hours(24))
        .with_cache_size(0);
    let behaviour = Behaviour {
        limits: limits::Behaviour::new(),
        identify: identify::Behaviour::new(identity),
        streams: streams::Behaviour::new([
            names.channel.clone(),
            names.object.clone(),
            names.patch.clone(),
            names.bulk.clone(),
        ]),
    };
    let config = swarm::Config::with_tokio_executor()
        .with_idle_connection_timeout(IDLE)
        .with_max_negotiating_inbound_streams(MAX_NEGOTIATING);
    Ok(swarm::Swarm::new(transport(key, names, admission)?, behaviour, local, config))
}

fn transport(
    key: &NodeKey,
    names: &Names,
    admission: Option<Arc<AdmissionControl>>,
) -> Result<libp2p::core::transport::Boxed<(PeerId, StreamMuxerBox)>, BuildError> {
    let mut streams = yamux::Config::default();
    streams.set_max_num_streams(MAX_STREAMS);
    let streams = Multiplexer(streams);
    let authenticated = tcp::tokio::Transport::new(tcp::Config::new())
        .map(|stream, _| {
            let millis = u32::try_from(USER_TIMEOUT.as_millis()).unwrap_or(u32::MAX);
            if let Err(error) = setsockopt(&stream.0, sockopt::TcpUserTimeout, &millis) {
                tracing::debug!(%error, "cannot set the TCP user timeout: dead peers are noticed later");
            }
            stream
        })
        .upgrade(Version::V1Lazy)
        .authenticate(noise::Config::new(key.keypair())?);
    let Some(control) = admission else {
        return Ok(authenticated.multiplex(streams).timeout(HANDSHAKE).boxed());
    };
    let protocol = names.admission.clone();
    let upgrade = move |peer: &PeerId, at: &ConnectedPoint| {
        let remote = upgrade::remote(peer, socket_addr(at.get_remote_address()));
        AdmissionUpgrade { control, protocol, streams, remote }
    };
    Ok(authenticated.multiplex_ext(upgrade).timeout(HANDSHAKE).boxed())
}
