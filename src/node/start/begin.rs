//! Collects a node's configuration, key and sockets for each way of starting.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use config::network::attempts::Attempts;
use fabric::codec;
use fabric::swarm::NodeKey;
use fabric::trust::Operator;
use linux::interface;
use machine::network;
use machine::node_program::ProgramFiles;
use model::node_options::{DhcpMode, NodeConfig};
use pxe::dhcp::LeaseRecord;

use super::handover;
use crate::control;
use crate::serve::own_files::OwnFiles;
use crate::serve::sockets::Sockets;
use crate::subjects::{Options, Origin, Phase, Role};

/// How a node starts.
#[derive(Debug)]
pub enum Start {
    /// By `bootfabric up`. With the operator's key the node becomes a member.
    Operator(NodeConfig, Option<Box<Operator>>),
    /// By the first stage of a bare machine, which sends commands on standard input.
    FirstStage(NodeConfig),
    /// As successor of the node with this state directory.
    Successor {
        /// The state directory.
        state: PathBuf,
        /// What the previous process executes after the handover, to take over again.
        then: Option<PathBuf>,
    },
}

/// Name of the lease records in errors.
pub(super) const LEASES: &str = "leases";

/// What a node starts with.
pub(crate) struct Startup {
    pub(crate) config: NodeConfig,
    pub(crate) role: Role,
    pub(super) phase: Phase,
    pub(super) key: NodeKey,
    pub(super) leases: Vec<LeaseRecord>,
    pub(super) sockets: Sockets,
    /// The directory of the operator's own files, once it is open.
    pub(super) own_files: Option<OwnFiles>,
    /// Signs the node's membership if it has none.
    pub(super) operator: Option<Operator>,
    /// The signed heads that the node has beside those of its store, which had no room for them.
    pub(super) unsaved_heads: Vec<Bytes>,
    /// Whether the node may change its address later, because its choice depends on whether another DHCP server answers.
    pub(super) may_move: bool,
}

impl Startup {
    fn new(config: NodeConfig, origin: Origin, key: NodeKey) -> Self {
        let role = Role::new(origin, &config);
        let phase = if role.serves_first_stage() { Phase::FirstStage } else { Phase::Running };
        let may_move = role.is_attended() && config.address.is_none() && config.dhcp == DhcpMode::Auto;
        Self {
            config,
            role,
            phase,
            key,
            leases: Vec::new(),
            sockets: Sockets::default(),
            own_files: None,
            operator: None,
            unsaved_heads: Vec::new(),
            may_move,
        }
    }

    /// Finds the interface that has the node's address: another process may have renamed it, or moved the address.
    pub(super) fn find_interface(&mut self) -> anyhow::Result<()> {
        // The saved network state takes priority over a search by MAC address, because the ports of a bond share one.
        if let Some(mut network) = network::State::read(&self.config.state) {
            let address = network.base.families.main(network.base.address.addr());
            let has_address = std::net::UdpSocket::bind((address, 0)).is_ok();
            if self.role.configures_system() && !(has_address && interface::has_link(network.interface())) {
                // The NIC may have returned while no node ran, and no node can start without the address.
                network.repair(&mut Attempts::default(), Duration::ZERO, false)?;
                network.write(&self.config.state)?;
            }
            network.interface().clone_into(&mut self.config.interface);
            if self.role.owns_machine() {
                // A lease may have changed it.
                self.config.address = Some(network.base.address);
                self.config.families = network.base.families;
            }
        } else if interface::mac_address(&self.config.interface).is_ok_and(|mac| mac == self.config.mac) {
            // The interface stays the same. A bridge or a VLAN has the same MAC address as the interface below it.
        } else if let Some(name) = interface::by_mac_address(&self.config.mac)? {
            self.config.interface = name;
        }
        Ok(())
    }
}

/// Collects what the node starts with.
pub(crate) async fn begin(start: Start) -> anyhow::Result<Startup> {
    match start {
        Start::Operator(config, operator) => Ok(Startup {
            operator: operator.map(|operator| *operator),
            ..without_predecessor(config, Origin::Operator)?
        }),
        Start::FirstStage(mut config) => {
            // An earlier agent process may have changed the network already.
            if let Some(network) = network::State::read(&config.state) {
                network.interface().clone_into(&mut config.interface);
            }
            without_predecessor(config, Origin::FirstStage)
        }
        Start::Successor { state, then } => take_over(&state, then).await,
    }
}

fn without_predecessor(config: NodeConfig, origin: Origin) -> anyhow::Result<Startup> {
    let state = &config.state;
    let key = Options::key_file(&config.state);
    if !state.is_dir() {
        // Whatever the umask is, the `ssh` of every user reads files there.
        std::fs::create_dir_all(state)
            .and_then(|()| std::fs::set_permissions(state, Permissions::from_mode(0o755)))
            .with_context(|| format!("cannot make {}", state.display()))?;
    }
    Ok(Startup::new(config, origin, NodeKey::load_or_create(&key)?))
}

/// Takes over from the running node, or continues from its files if it is gone.
async fn take_over(state: &Path, then: Option<PathBuf>) -> anyhow::Result<Startup> {
    let origin = if then.is_some() { Origin::StandIn } else { Origin::Successor };
    let mut startup = match handover::accept(&control::socket_path(state), then).await {
        Ok((handover, sockets)) => Startup {
            leases: codec::decode(LEASES, &handover.leases)?,
            sockets: Sockets::received(sockets),
            ..Startup::new(handover.config, origin, NodeKey::from_bytes(&handover.key)?)
        },
        Err(error) if origin == Origin::StandIn => return Err(error),
        Err(error) => {
            tracing::warn!("{error:#}; continuing from the files in {}", state.display());
            let config = NodeConfig::read(&Options::file(state))
                .context("there is neither a running node nor a usable configuration")?;
            Startup::new(config, origin, NodeKey::load_or_create(&Options::key_file(state))?)
        }
    };
    startup.config.release = startup.config.release.map(|release| ProgramFiles::of(state).release(release));
    startup.find_interface()?;
    Ok(startup)
}
