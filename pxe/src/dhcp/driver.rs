//! Runs the DHCP core on one interface.
//!
//! One task owns the core and all sockets; nothing is shared or locked. Channels: commands in (`COMMANDS`); lease
//! records out (`REPLICATION`; while it is full, changes wait in the core, one per holder); events and observations out
//! (`EVENTS`, `OBSERVATIONS`; a slow reader loses the oldest). The task ends when its handle is stopped or dropped. A
//! client in the middle of an exchange then retries, and another node answers. Aborting the task loses only leases that
//! were not replicated yet.
//!
//! The *site's server* is a DHCP server outside of the fabric. A node that *yields* to it serves only boot files.

mod port;
mod relay_port;
mod sockets;
mod task;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use tokio::sync::{broadcast, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::client::ClientKey;
use super::config::{Config, ConfigError, Mode};
use super::core::{AddressConflict, Core, LeasedClient, Node, SiteState, Standing};
use super::event::{BootEvent, ServiceState};
use super::find_server::ServerOffer;
use super::interface::{Interface, InterfaceError};
use super::lease::LeaseRecord;
use super::loader::MissingFiles;
use super::observation::Observation;
use super::rank::MemberId;
use super::time::Time;
use crate::bind::PortOwner;
use crate::other_nics::OtherNics;

pub(super) use sockets::Endpoints;
pub use sockets::Sockets;

/// Most commands that wait. Members and records arrive in batches, a few per second.
const COMMANDS: usize = 64;
/// Most batches of records that wait to be sent to other nodes.
const REPLICATION: usize = 64;
/// Most events that a reader may lag behind: several thousand machines that boot at once.
const EVENTS: usize = 4096;
/// Most observations that a reader may lag behind. Each is repeated with the client's next attempt.
const OBSERVATIONS: usize = 256;

/// Why DHCP cannot run.
#[derive(Debug, thiserror::Error)]
pub enum DriverError {
    /// The interface cannot be used.
    #[error(transparent)]
    Interface(#[from] InterfaceError),
    /// The configuration contradicts itself.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Another process uses the port.
    #[error(
        "UDP port {port} is in use by {}: stop it, or limit it to other interfaces. NetworkManager runs a dnsmasq for \
         a shared connection: share the internet as in docs/04-networking/01-basics.md instead. With --dhcp off the node \
         starts, but boots no machine",
        owner.as_ref().map_or_else(|| "another process".to_owned(), ToString::to_string)
    )]
    PortInUse {
        /// The port.
        port: u16,
        /// The process that uses the port, if it is visible.
        owner: Option<PortOwner>,
    },
    /// This process lacks a permission.
    #[error("no permission to {what}: run as root, or with {capability}")]
    Permission {
        /// The refused operation.
        what: &'static str,
        /// The capability that permits it.
        capability: &'static str,
    },
    /// A socket failed.
    #[error("cannot {what} on {interface}")]
    Socket {
        /// The failed operation.
        what: &'static str,
        /// The interface.
        interface: String,
        /// The cause.
        #[source]
        source: io::Error,
    },
}

/// The service has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the DHCP service has ended")]
pub struct Stopped;

/// A closure that the task calls with the core and the current time.
type Command = Box<dyn FnOnce(&mut Core, Time) + Send>;

/// The running service. Dropping it stops the task without waiting.
#[derive(Debug)]
pub struct DhcpHandle {
    commands: mpsc::Sender<Command>,
    observations: broadcast::Sender<Observation>,
    sockets: Option<Sockets>,
    task: JoinHandle<()>,
}

/// Records for all other nodes, to be sent at once.
pub type Replication = mpsc::Receiver<Vec<LeaseRecord>>;

/// The events of the service since its start.
pub type BootEvents = broadcast::Receiver<BootEvent>;

/// Starts DHCP on an interface of the calling thread's network namespace. Needs a tokio runtime. `sockets` are those of
/// a predecessor process, or `None` to bind new ones. The service ends when `cancel` is cancelled.
///
/// The caller must read the returned [`Replication`] and send its records to all other nodes. A reader that lags more
/// than `EVENTS` behind loses the oldest events.
///
/// # Errors
/// [`DriverError`] if the interface, the configuration or a socket cannot be used.
pub fn start(
    interface: &str,
    config: Config,
    me: MemberId,
    sockets: Option<Sockets>,
    cancel: &CancellationToken,
) -> Result<(DhcpHandle, Replication, BootEvents), DriverError> {
    start_with_standing(interface, config, me, Standing::Serving, sockets, cancel)
}

/// Like [`start`], for a node that has this `standing` from its first packet on.
///
/// # Errors
/// As [`start`].
pub fn start_with_standing(
    interface: &str,
    config: Config,
    me: MemberId,
    standing: Standing,
    sockets: Option<Sockets>,
    cancel: &CancellationToken,
) -> Result<(DhcpHandle, Replication, BootEvents), DriverError> {
    start_on_nics(interface, OtherNics::Ignored, config, me, standing, sockets, cancel)
}

/// Like [`start_with_standing`], but also answers the requests for this node's address that arrive on other `nics`.
///
/// # Errors
/// As [`start`].
pub fn start_on_nics(
    interface: &str,
    nics: OtherNics,
    config: Config,
    me: MemberId,
    standing: Standing,
    sockets: Option<Sockets>,
    cancel: &CancellationToken,
) -> Result<(DhcpHandle, Replication, BootEvents), DriverError> {
    let interface = Interface::find(interface)?;
    let mode = config.mode;
    let families = config.families;
    let mut core = Core::new(config, me)?;
    core.set_standing(Time::ZERO, standing);
    let sockets = match (mode, sockets) {
        (Mode::Off, _) => None,
        (_, Some(sockets)) => Some(sockets),
        (_, None) => Some(Sockets::bind(&interface)?),
    };
    let mut endpoints = sockets::Endpoints::open(&interface, sockets.as_ref(), mode)?;
    let cannot_watch = |error| sockets::socket_error("watch the link", &interface, error);
    endpoints.listen_on(nics).map_err(cannot_watch)?;
    if mode != Mode::Off {
        endpoints.use_families(&interface, families)?;
    }
    // Only frames of IPv4 show that a port forwards.
    let watches_port = matches!(mode, Mode::Full | Mode::Auto) && families.has_ipv4();
    let port = watches_port.then(|| port::PortWatch::start(&interface, &mut core));
    let port = port.transpose().map_err(cannot_watch)?;

    let (commands, command_receiver) = mpsc::channel(COMMANDS);
    let (records, replication) = mpsc::channel(REPLICATION);
    let (events, boot_events) = broadcast::channel(EVENTS);
    let observations = broadcast::Sender::new(OBSERVATIONS);
    let outputs = task::Outputs { records, events, observations: observations.clone() };
    let task = task::Task::new(core, interface, endpoints, port, command_receiver, outputs);
    let task = tokio::spawn(task.run(cancel.clone()));
    Ok((DhcpHandle { commands, observations, sockets, task }, replication, boot_events))
}

impl DhcpHandle {
    /// Waits until the service has ended, and has closed its sockets on other interfaces.
    pub async fn stopped(&self) {
        self.commands.closed().await;
    }

    /// Sets the live members; this node is always included.
    ///
    /// # Errors
    /// [`Stopped`].
    pub async fn set_members(&self, members: Vec<MemberId>) -> Result<(), Stopped> {
        self.send(|core, now| core.set_members(now, members)).await
    }

    /// Sets the live nodes, which may be in any subnet; this node is always included.
    ///
    /// # Errors
    /// [`Stopped`].
    pub async fn set_nodes(&self, nodes: Vec<Node>) -> Result<(), Stopped> {
        self.send(|core, now| core.set_nodes(now, nodes)).await
    }

    /// Sets the computers that get no lease: see [`Core::set_leaseless`].
    ///
    /// # Errors
    /// [`Stopped`].
    pub async fn set_leaseless(&self, computers: BTreeSet<ClientKey>) -> Result<(), Stopped> {
        self.send(|core, _| core.set_leaseless(computers)).await
    }

    /// Sets the machines on which other nodes run: see [`Core::set_machines`].
    ///
    /// # Errors
    /// [`Stopped`].
    pub async fn set_machines(&self, machines: BTreeSet<ClientKey>) -> Result<(), Stopped> {
        self.send(|core, _| core.set_machines(machines)).await
    }

    /// Sets how far this node takes part in answering clients: see [`Core::set_standing`].
    ///
    /// # Errors
    /// [`Stopped`].
    pub async fn set_standing(&self, standing: Standing) -> Result<(), Stopped> {
        self.send(move |core, now| core.set_standing(now, standing)).await
    }

    /// Returns the addresses of the nodes of other fabrics that were seen on the link in the last minutes.
    ///
    /// # Errors
    /// [`Stopped`].
    pub async fn other_fabrics(&self) -> Result<Vec<Ipv4Addr>, Stopped> {
        self.ask(|core, now| core.other_fabrics(now)).await
    }

    /// Returns a device that answers ARP for any address: see [`Core::proxy_arp`].
    ///
    /// # Errors
    /// [`Stopped`].
    pub async fn proxy_arp(&self) -> Result<Option<ClientKey>, Stopped> {
        self.ask(|core, now| core.proxy_arp(now)).await
    }

    /// Returns the offer of the server that this node has yielded to: see [`Core::site_offer`].
    ///
    /// # Errors
    /// [`Stopped`].
    pub async fn site_offer(&self) -> Result<Option<ServerOffer>, Stopped> {
        self.ask(|core, _| core.site_offer()).await
    }

    /// Returns what the node knows of the site's server.
    ///
    /// # Errors
    /// [`Stopped`].
    pub async fn site_state(&self) -> Result<SiteState, Stopped> {
        self.ask(|core, now| core.site_state(now)).await
    }

    /// Sets how often operators have asked the nodes to take over from the site's server: see [`Core::set_takeovers`].
    ///
    /// # Errors
    /// [`Stopped`].
    pub async fn set_takeovers(&self, takeovers: u64) -> Result<(), Stopped> {
        self.send(move |core, now| core.set_takeovers(now, takeovers)).await
    }

    /// Makes this node give addresses again if the site's server is gone: see [`Core::check_site_server`].
    ///
    /// # Errors
    /// [`Stopped`].
    pub async fn check_site_server(&self) -> Result<(), Stopped> {
        self.send(Core::check_site_server).await
    }

    /// Looks for the site's server as at the start: see [`Core::look_for_site_server`].
    ///
    /// # Errors
    /// [`Stopped`].
    pub async fn look_for_site_server(&self) -> Result<(), Stopped> {
        self.send(Core::look_for_site_server).await
    }

    /// Returns the observations from now on. Each is sent after the events that came before it.
    #[must_use]
    pub fn observations(&self) -> broadcast::Receiver<Observation> {
        self.observations.subscribe()
    }

    /// Sets the boot files that this node lacks: see [`Core::set_missing_files`].
    ///
    /// # Errors
    /// [`Stopped`].
    pub async fn set_missing_files(&self, files: MissingFiles) -> Result<(), Stopped> {
        self.send(|core, _| core.set_missing_files(files)).await
    }

    /// Merges lease records of other nodes.
    ///
    /// # Errors
    /// [`Stopped`].
    pub async fn merge(&self, records: Vec<LeaseRecord>) -> Result<(), Stopped> {
        self.send(move |core, now| core.merge(now, &records)).await
    }

    /// Returns all leases that have not expired.
    ///
    /// # Errors
    /// [`Stopped`].
    pub async fn leases(&self) -> Result<Vec<LeaseRecord>, Stopped> {
        self.ask(|core, now| core.leases().filter_map(|lease| lease.record(now)).collect()).await
    }

    /// Returns the state and the counters of the service.
    ///
    /// # Errors
    /// [`Stopped`].
    pub async fn state(&self) -> Result<ServiceState, Stopped> {
        self.ask(|core, now| core.state(now)).await
    }

    /// Applies new settings, see [`Core::configure`].
    ///
    /// # Errors
    /// [`Stopped`]; [`ConfigError`] if they contradict themselves, and nothing is changed then.
    pub async fn configure(&self, config: Config) -> Result<Result<(), ConfigError>, Stopped> {
        self.ask(|core, now| core.configure(now, config)).await
    }

    /// Finds the client that has a lease of this address.
    ///
    /// # Errors
    /// [`Stopped`].
    pub async fn client_at(&self, address: Ipv4Addr) -> Result<Option<LeasedClient>, Stopped> {
        self.ask(move |core, now| core.client_at(now, address)).await
    }

    /// Whether a client got its lease as firmware or as a boot loader: see [`Core::has_boot_lease`].
    ///
    /// # Errors
    /// [`Stopped`].
    pub async fn has_boot_lease(&self, client: ClientKey) -> Result<bool, Stopped> {
        self.ask(move |core, now| core.has_boot_lease(now, client)).await
    }

    /// Returns the clients that have booted from the network at `address`: see [`Core::pxe_clients_at`].
    ///
    /// # Errors
    /// [`Stopped`].
    pub async fn pxe_clients_at(
        &self,
        address: Ipv4Addr,
        neighbour: Option<ClientKey>,
    ) -> Result<Vec<LeasedClient>, Stopped> {
        self.ask(move |core, now| core.pxe_clients_at(now, address, neighbour)).await
    }

    /// Returns the addresses that have several holders.
    ///
    /// # Errors
    /// [`Stopped`].
    pub async fn conflicts(&self) -> Result<Vec<AddressConflict>, Stopped> {
        self.ask(|core, now| core.conflicts(now)).await
    }

    /// Returns the last unknown hosts whose firmware got no answer, the latest first, each with the time since.
    ///
    /// # Errors
    /// [`Stopped`].
    pub async fn ignored(&self) -> Result<Vec<(ClientKey, Duration)>, Stopped> {
        self.ask(|core, now| core.ignored(now)).await
    }

    /// Returns the names of those `clients` that are devices: switches, PDUs and BMCs with a reservation.
    ///
    /// # Errors
    /// [`Stopped`].
    pub async fn device_names(
        &self,
        clients: Vec<ClientKey>,
    ) -> Result<BTreeMap<ClientKey, String>, Stopped> {
        self.ask(move |core, _| {
            clients.into_iter().filter_map(|key| Some((key, core.device_name(key)?.to_owned()))).collect()
        })
        .await
    }

    /// Describes the last packets of a client: see [`Core::recent_packets`].
    ///
    /// # Errors
    /// [`Stopped`].
    pub async fn recent_packets(&self, client: ClientKey) -> Result<Vec<(Duration, String)>, Stopped> {
        self.ask(move |core, now| core.recent_packets(now, client)).await
    }

    /// Returns the sockets, for a successor process; `None` in mode off.
    #[must_use]
    pub fn sockets(&self) -> Option<&Sockets> {
        self.sockets.as_ref()
    }

    /// Stops the service and waits for its task.
    pub async fn stop(self) {
        drop(self.commands);
        // Fails only if the task panicked.
        let _ = self.task.await;
    }

    async fn send(&self, call: impl FnOnce(&mut Core, Time) + Send + 'static) -> Result<(), Stopped> {
        self.commands.send(Box::new(call)).await.map_err(|_| Stopped)
    }

    async fn ask<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut Core, Time) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        let (answer, reply) = oneshot::channel();
        // The caller may have stopped waiting for the answer.
        self.send(|core, now| drop(answer.send(call(core, now)))).await?;
        reply.await.map_err(|_| Stopped)
    }
}
