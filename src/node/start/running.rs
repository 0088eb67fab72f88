//! The running node: its main loop, its shutdown, and the handover to a successor.
//!
//! A node that has handed over stays until the successor serves. If the successor fails before that, the node starts
//! again in the same process, with the sockets, the key and the leases that it has passed on. It also starts again
//! at another address: when its interface has a new one, or when it must be [near a site's server](super::site_address).
//! It restarts too when the configuration gives it [IPv6, or takes IPv4 away](super::families), and when an open fabric is
//! closed (becomes private).

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use config::network::serving::NewAddress;
use fabric::codec;
use fabric::exchange::ExchangeHandle;
use fabric::store::Store;
use fabric::swarm::{NodeKey, SwarmHandle};
use futures::future::{OptionFuture, join_all};
use model::event::{Event, Events};
use model::families::Families;
use model::identity::policy::is_closed;
use model::node_options::NodeConfig;
use pxe::dhcp::LeaseRecord;
use pxe::http::HttpServer;
use pxe::tftp::TftpServer;
use tokio::net::UnixStream;
use tokio::sync::{OwnedRwLockWriteGuard, RwLock, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::added_address::AddedAddress;
use super::begin::{LEASES, Startup};
use super::families::{AddressChange, FamilyWatch};
use super::handover::{self, Handover};
use super::installed;
use super::signals::Signals;
use super::site_address::SiteAddress;
use super::wiring;
use crate::control::requests::Successor;
use crate::control::socket_path;
use crate::own::upgrade::SILENCE_TIMEOUT;
use crate::serve::boot::BootServices;
use crate::serve::http::HttpService;
use crate::serve::own_files::OwnFiles;
use crate::serve::sockets::{SocketRole, Sockets};
use crate::subjects::{Link, Member, Options, Phase, Reader, Revision, Role};
use crate::supervisor::Supervisor;

/// How long the running transfers may take after a handover: a root of a gigabyte at 10 Mbit/s.
/// Clients that stall are disconnected long before.
const LAST_TRANSFERS: Duration = Duration::from_mins(15);
/// How long a node serves after a failed handover before it tries the next, and the limit to which that doubles.
/// Each attempt interrupts it, and systemd restarts a failing service without end.
const PAUSES: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(60));

/// How long transfers may finish when the node restarts for other IP families or a closed fabric.
/// Firmware asks no other node for its loader.
const LAST_LOADERS: Duration = Duration::from_secs(2);
/// How long a node keeps running after its open fabric was closed, so that it can pass that change to its neighbours.
const LAST_HEADS: Duration = Duration::from_secs(2);
/// Most members at which a node with a new address asks to join again.
const MAX_FIRST_PEERS: usize = 16;

/// What the process does after the node has stopped.
#[derive(Debug)]
pub enum Ended {
    /// The process exits.
    Exit,
    /// The process executes `program`, which takes the node back from the temporary successor.
    Execute {
        /// The program.
        program: std::path::PathBuf,
        /// The node's state directory.
        state: std::path::PathBuf,
    },
}

/// Why a node stops serving.
enum Interruption {
    Signal,
    Successor(Successor),
    NewAddress(NewAddress),
    NewFamilies(AddressChange),
    /// The open fabric is closed now. No publication begins while the guard exists.
    Closed(OwnedRwLockWriteGuard<()>),
}

/// Runs a node until a signal, a failure or a successor ends it.
pub(crate) async fn run(startup: Startup, events: &Events) -> anyhow::Result<Ended> {
    let mut node = wiring::start(startup, events).await?;
    let mut signals = Signals::new(node.options.role)?;
    let mut transfers = JoinSet::new();
    let mut next_handover = Instant::now();
    let mut pause = PAUSES.0;
    loop {
        let Successor { stream, then } = match node.serve(&mut signals, next_handover).await {
            Ok(Interruption::Successor(successor)) => successor,
            Ok(Interruption::NewAddress(new)) => {
                let address = new.address;
                tracing::warn!("starting again with the address {address}");
                let startup = node.move_to(new).await;
                node =
                    resume(startup, events).await.with_context(|| format!("cannot serve from {address}"))?;
                continue;
            }
            Ok(Interruption::NewFamilies(change)) => {
                let families = change.families;
                tracing::warn!("starting again with {families}");
                let startup = node.change_families(change).await;
                node =
                    resume(startup, events).await.with_context(|| format!("cannot serve with {families}"))?;
                continue;
            }
            Ok(Interruption::Closed(_no_publication)) => {
                // PID 1 could not follow a restart within this process. So the node ends, and PID 1 has to start a new one.
                if node.phase.get() == Phase::FirstStage {
                    node.end().await;
                    anyhow::bail!("the fabric was closed during this boot");
                }
                tracing::warn!("starting again, because the fabric is closed now");
                let families = node.options.families;
                let mut startup = node.stop_for_new_addresses(families, LAST_LOADERS).await;
                startup.config.private = true;
                node = resume(startup, events).await.context("cannot serve the closed fabric")?;
                continue;
            }
            ended => {
                node.warn_if_needed();
                node.end().await;
                return ended.map(|_| Ended::Exit);
            }
        };
        let state = node.options.state.clone();
        let failed = tokio::select! {
            failed = node.hand_over(stream, &mut transfers) => failed,
            // A signal does not wait for slow clients.
            () = signals.next() => return Ok(Ended::Exit),
        };
        let Some(startup) = failed else {
            return Ok(then.map_or(Ended::Exit, |program| Ended::Execute { program, state }));
        };
        node = resume(startup, events).await.context("cannot serve again after a failed handover")?;
        next_handover = Instant::now() + pause;
        pause = (pause * 2).min(PAUSES.1);
    }
}

/// Starts the node again in this process.
async fn resume(mut startup: Startup, events: &Events) -> anyhow::Result<Node> {
    let before = startup.config.interface.clone();
    startup.find_interface()?;
    if startup.config.interface != before {
        startup.sockets.release_boot();
    }
    wiring::start(startup, events).await
}

/// Waits until the open fabric is closed, so that the node must start again as a member. Cancel safe.
/// Returns the guard that keeps new publications from beginning.
async fn closed(
    options: &Options,
    swarm: &SwarmHandle,
    heads: &Reader<Revision>,
    stop: &Stop,
) -> OwnedRwLockWriteGuard<()> {
    heads.until(|_| !options.private && !options.role.is_stand_in() && swarm.heads(is_closed)).await;
    tokio::time::sleep(LAST_HEADS).await;
    Arc::clone(&stop.restart).write_owned().await
}

/// Writes the addresses of an installed machine into its store.
fn remember(config: &NodeConfig, role: Role) {
    if role.is_installed()
        && let Err(error) = installed::remember(config)
    {
        tracing::warn!("{error:#}; a start from the disk may ask for the old address");
    }
}

/// Stops the services that the supervisor does not own.
#[derive(Default)]
pub(super) struct Stop {
    pub(super) control: CancellationToken,
    pub(super) swarm: CancellationToken,
    pub(super) http: CancellationToken,
    /// No publication of an operator's change begins while this is locked for writing.
    pub(super) restart: Arc<RwLock<()>>,
}

/// All that a node must stop or pass on at its end.
pub(super) struct Node {
    pub(super) options: Arc<Options>,
    pub(super) key: NodeKey,
    pub(super) own_files: Option<OwnFiles>,
    /// See [`Startup::unsaved_heads`].
    pub(super) unsaved_heads: Vec<Bytes>,
    pub(super) sockets: Sockets,
    pub(super) store: Store,
    pub(super) swarm: SwarmHandle,
    pub(super) exchange: ExchangeHandle,
    pub(super) events: Events,
    pub(super) link: Reader<Link>,
    pub(super) phase: Reader<Phase>,
    pub(super) new_address: Reader<Option<NewAddress>>,
    pub(super) needed_for: Reader<Vec<String>>,
    pub(super) members: Reader<Arc<[Member]>>,
    pub(super) heads: Reader<Revision>,
    pub(super) tasks: Supervisor,
    pub(super) boot: BootServices,
    /// The public service; `None` once it has stopped.
    pub(super) http: Option<HttpService>,
    /// The service for members; `None` in an open fabric.
    pub(super) bulk: Option<HttpServer>,
    pub(super) successors: mpsc::Receiver<Successor>,
    /// `None` if the node keeps its address whatever happens.
    pub(super) site_address: Option<SiteAddress>,
    pub(super) families: FamilyWatch,
    pub(super) stop: Stop,
}

impl Node {
    /// Serves until something interrupts it. A successor has to wait until `next_handover`.
    async fn serve(&mut self, signals: &mut Signals, next_handover: Instant) -> anyhow::Result<Interruption> {
        loop {
            tokio::select! {
                () = signals.next() => return Ok(Interruption::Signal),
                new = self.new_address.known() => return Ok(Interruption::NewAddress(new)),
                Some(address) = OptionFuture::from(self.site_address.as_mut().map(SiteAddress::better)) => {
                    return Ok(Interruption::NewAddress(NewAddress { address, is_added: false }));
                }
                change = self.families.next(&self.boot.services) => return Ok(Interruption::NewFamilies(change)),
                guard = closed(&self.options, &self.swarm, &self.heads, &self.stop) => return Ok(Interruption::Closed(guard)),
                error = self.tasks.fatal() => return Err(error),
                () = self.boot.due() => self.boot.start(&mut self.sockets, &mut self.tasks).await?,
                Some(()) = OptionFuture::from(self.http.as_ref().map(HttpService::due)) => self.follow_port().await,
                Some(successor) = async {
                    sleep_until(next_handover).await;
                    self.successors.recv().await
                } => return Ok(Interruption::Successor(successor)),
            }
        }
    }

    async fn follow_port(&mut self) {
        if let Some(http) = &mut self.http {
            http.advance(&mut self.sockets).await;
            self.boot.announce_http(http).await;
        }
    }

    /// Stops everything that accepts new work or changes the machine. Returns the leases.
    async fn stop_work(&mut self) -> Vec<LeaseRecord> {
        self.stop.control.cancel();
        self.tasks.begin_shutdown().await;
        self.boot.stop_dhcp().await
    }

    /// Leaves the swarm, which notifies the peers.
    async fn leave_swarm(&self) {
        self.stop.swarm.cancel();
        self.swarm.stopped().await;
        self.exchange.shutdown().await;
    }

    /// Stops accepting requests for files. Returns the servers, which finish their transfers.
    fn stop_files(&mut self) -> (Vec<HttpServer>, Option<TftpServer>) {
        self.stop.http.cancel();
        let mut servers = self.http.take().map_or_default(HttpService::into_servers);
        servers.extend(self.bulk.take());
        (servers, self.boot.stop_tftp())
    }

    fn warn_if_needed(&self) {
        let reasons = self.needed_for.get();
        if !reasons.is_empty() {
            tracing::warn!(
                "the cluster still needs this node: {}. Machines that wait for it continue when you run \
                 `bootfabric up` again",
                reasons.join("; ")
            );
        }
    }

    /// Shuts down in order.
    async fn end(&mut self) {
        self.stop_work().await;
        self.leave_swarm().await;
        let (http, tftp) = self.stop_files();
        if let Some(tftp) = tftp {
            tftp.stopped().await;
        }
        for http in http {
            http.stopped().await;
        }
        // A stand-in serves only during `node upgrade`. It leaves the added address, which the upgraded process still uses.
        if !self.options.role.is_stand_in() {
            drop(AddedAddress::of(&self.options.config(&self.link.get().name)));
        }
    }

    /// Hands everything over to a successor, and returns `None` when the last `transfers` have ended.
    ///
    /// If the successor fails, returns at once what the node starts with again. The transfers go on.
    async fn hand_over(mut self, successor: UnixStream, transfers: &mut JoinSet<()>) -> Option<Startup> {
        let leases = self.stop_work().await;
        // The file servers stop before the swarm: new clients then wait in the sockets' queues for the successor.
        let (http, tftp) = self.stop_files();
        for http in http {
            transfers.spawn(http.stopped_within(LAST_TRANSFERS));
        }
        if let Some(tftp) = tftp {
            transfers.spawn(tftp.stopped_within(LAST_TRANSFERS));
        }
        self.leave_swarm().await;
        self.store.unlock();
        let mut sockets = std::mem::take(&mut self.sockets).into_handover();
        let Err(error) = self.pass_on(successor, &leases, &mut sockets).await else {
            drop(sockets);
            while transfers.join_next().await.is_some() {}
            return None;
        };
        tracing::error!("the handover failed, so this process serves again: {error:#}");
        self.events.emit(Event::HandoverFailed { error: format!("{error:#}") });
        // The successor may have put another socket at its path, so the node binds a new one.
        sockets.retain(|(role, _)| *role != SocketRole::Control);
        Some(self.into_startup(leases, sockets))
    }

    /// Stops the node without waiting for its clients. Returns what it starts with at the new address.
    async fn move_to(self, NewAddress { address, is_added }: NewAddress) -> Startup {
        let families = self.options.families;
        let mut startup = self.stop_for_new_addresses(families, Duration::ZERO).await;
        // The node's leases were granted from the old address. The other nodes send those that still hold.
        startup.leases.clear();
        let config = &mut startup.config;
        drop(AddedAddress::of(config));
        config.address = Some(address);
        config.added_address = is_added.then_some(address);
        config.added_ipv6 = None;
        remember(config, startup.role);
        startup
    }

    /// Stops the node, and returns what it starts with after this `change`.
    async fn change_families(self, change: AddressChange) -> Startup {
        let number = self.options.address;
        let mut startup = self.stop_for_new_addresses(change.families, LAST_LOADERS).await;
        // The TFTP socket was bound for the old families, so the node must bind a new one.
        drop(startup.sockets.take(SocketRole::Tftp));
        change.finish(&mut startup.config, startup.role, number);
        remember(&startup.config, startup.role);
        startup
    }

    /// Stops the node, and waits up to `drain` for its clients. Returns the `Startup` for a restart with `families`.
    async fn stop_for_new_addresses(mut self, families: Families, drain: Duration) -> Startup {
        let members = self.members.get();
        let leases = self.stop_work().await;
        let (http, tftp) = self.stop_files();
        let http = join_all(http.into_iter().map(|http| http.stopped_within(drain)));
        tokio::join!(http, OptionFuture::from(tftp.map(|tftp| tftp.stopped_within(drain))));
        self.leave_swarm().await;
        self.store.unlock();
        // The boot and control sockets are bound to no IP address, so the node keeps them. Requests wait in their queues.
        let mut sockets = std::mem::take(&mut self.sockets).into_handover();
        sockets.retain(|(role, _)| role.is_for_boot() || *role == SocketRole::Control);
        let mut startup = self.into_startup(leases, sockets);
        // The peers that this node started with may be long gone.
        let present = members.iter().filter_map(|Member { info }| match families {
            Families::Ipv6(_) => Some(info.ipv6?.address.into()),
            Families::Ipv4 | Families::Both(_) => Some(info.main_address()),
        });
        let mut peers = fastrand::choose_multiple(present, MAX_FIRST_PEERS);
        peers.extend(startup.config.peers());
        peers.truncate(MAX_FIRST_PEERS);
        startup.config.set_peers(&peers);
        startup
    }

    /// Turns the stopped node into the `Startup` with which this process restarts it.
    fn into_startup(self, leases: Vec<LeaseRecord>, sockets: Vec<(SocketRole, OwnedFd)>) -> Startup {
        let may_move = self.site_address.is_some();
        let Self { options, key, own_files, unsaved_heads, link, phase, .. } = self;
        // A machine whose service cannot start must not count as healthy in a rollout, so its node keeps waiting for it.
        let phase = if phase.get() == Phase::Running { Phase::Running } else { Phase::AwaitsService };
        let role = options.role.resumed();
        let config = options.config(&link.get().name);
        let sockets = Sockets::received(sockets);
        Startup {
            config,
            role,
            phase,
            key,
            leases,
            sockets,
            own_files,
            operator: None,
            unsaved_heads,
            may_move,
        }
    }

    /// Sends state and sockets to the successor, and waits until it serves. Closes the control socket here.
    async fn pass_on(
        &mut self,
        successor: UnixStream,
        leases: &Vec<LeaseRecord>,
        sockets: &mut Vec<(SocketRole, OwnedFd)>,
    ) -> anyhow::Result<()> {
        let handover = Handover {
            config: NodeConfig {
                http_port: Some(self.boot.http.port()),
                ..self.options.config(&self.link.get().name)
            },
            key: self.key.to_bytes().to_vec(),
            leases: codec::encode(LEASES, leases)?,
            sockets: sockets.iter().map(|(role, _)| *role).collect(),
        };
        let process = handover::Process::behind(&successor);
        handover::offer(successor, &handover, sockets.iter().map(|(_, socket)| socket)).await?;
        sockets.retain(|(role, _)| *role != SocketRole::Control);
        let path = socket_path(&self.options.state);
        handover::confirm(&path, self.boot.serves_boot(), process, SILENCE_TIMEOUT).await
    }
}
