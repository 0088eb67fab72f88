//! Keeps the DHCP lease of this machine's address for as long as the machine runs. [`pxe::dhcp::host`] has the rules.
//!
//! The loader has got the address, so the first request only confirms it. The state directory keeps the lease for a
//! successor; after kexec or a soft reboot the new node confirms it again. The site's server is a DHCP server that is not
//! one of the fabric's nodes.
//!
//! [`LeaseClient`] reads `link`, `phase`, `settings` and `site`. It alone writes `lease` and its part of `faults`.
//! The tasks `network` and `system` apply the lease.

pub(crate) mod ipv6;
mod link;
mod policy;

use std::future::pending;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use model::event::{Event, Events};
use model::paths::replace_file;
use nix::time::{ClockId, clock_gettime};
use pxe::dhcp::arp::Prober;
use pxe::dhcp::host::socket::ClientSocket;
use pxe::dhcp::host::{Client, ClientLease, Identity, Lease, Outgoing, Policy};
use pxe::dhcp::interface::Interface;
use pxe::dhcp::{Authority, Network};
use tokio::time::sleep;

use self::link::LinkWatch;
use self::policy::Situation;
use crate::subjects::{
    ActiveSettings, Fault, FaultOutput, Link, Options, Phase, Reader, Shared, Site, Writer,
};
use crate::supervisor::{OnFailure, Stops, Task};

/// File in the state directory with the lease.
const FILE: &str = "lease.json";
/// How long a machine may ask the site's server for its first lease until that is a fault.
const FIRST_LEASE_WITHIN: Duration = Duration::from_secs(10);

/// Returns what an earlier node of this boot knew about the address of this one.
pub(crate) fn inherited(options: &Options) -> ClientLease {
    let bytes = std::fs::read(options.state.join(FILE)).unwrap_or_default();
    let client_lease: ClientLease = serde_json::from_slice(&bytes).unwrap_or_default();
    let is_own =
        client_lease.lease.as_ref().is_none_or(|lease| lease.terms.address == options.address.addr());
    if is_own { client_lease } else { ClientLease::default() }
}

/// Whether the `settings` have another netmask or other routes than the lease, which keeps its own until a reboot.
pub(crate) fn is_outdated(client_lease: &ClientLease, settings: &ActiveSettings) -> bool {
    let ActiveSettings { configuration, own_name, .. } = settings;
    let outdates = |lease: &Lease| configuration.outdates(&lease.terms, own_name.as_deref());
    configuration.is_understood() && client_lease.lease.as_ref().is_some_and(outdates)
}

pub(crate) struct LeaseClient {
    pub(crate) options: Arc<Options>,
    pub(crate) identity: Identity,
    pub(crate) events: Events,
    pub(crate) link: Reader<Link>,
    pub(crate) phase: Reader<Phase>,
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
    pub(crate) site: Reader<Site>,
    pub(crate) lease: Writer<ClientLease>,
    pub(crate) lease_fault: FaultOutput,
}

impl Task for LeaseClient {
    const NAME: &'static str = "lease";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let mut client = Client::running(self.identity, fastrand::u32(..), self.address(), self.lease.get());
        // The socket is open only while the client waits for an answer: every DHCP reply on the link would wake this task.
        let mut socket = None;
        let mut link = LinkWatch::new(self.link.clone())?;
        let mut sightings = self.site.get().sightings;
        loop {
            client.set_policy(self.policy(client.client_lease()));
            let seen = self.site.get().sightings;
            if seen != sightings {
                sightings = seen;
                client.site_server_appeared();
            }
            // PID 1 has started this node with the address, and could not follow it to another.
            if self.phase.get() != Phase::FirstStage {
                client.allow_move();
            }
            if let Some(packet) = client.poll(now()?) {
                self.send(&mut socket, &packet);
            }
            if !client.is_asking() {
                socket = None;
            }
            self.publish(&client, now()?);
            tokio::select! {
                () = sleep(client.deadline().saturating_sub(now()?)) => {}
                () = self.phase.changed() => {}
                () = self.settings.changed() => {}
                () = self.site.changed() => {}
                () = link.changed() => {
                    socket = None;
                    client.link_returned();
                }
                reply = receive(socket.as_ref()) => match reply {
                    Ok(reply) => {
                        if let Some(lease) = client.receive(now()?, &reply) {
                            self.take(&mut client, &mut socket, lease).await?;
                        }
                    }
                    // The next packet opens it again.
                    Err(_) => socket = None,
                },
            }
        }
    }
}

impl LeaseClient {
    /// Returns the address of the last lease, which the node may not have moved to yet.
    fn address(&self) -> Ipv4Addr {
        self.lease.get().lease.map_or(self.options.address.addr(), |lease| lease.terms.address)
    }

    fn policy(&self, client_lease: &ClientLease) -> Policy {
        let settings = self.settings.get().filter(|settings| settings.configuration.is_understood());
        let situation = Situation {
            configuration: settings.as_ref().map(|settings| &*settings.configuration),
            listed_as: settings.as_ref().and_then(|settings| settings.own_name.as_deref()),
            provisional_name: &self.options.name,
            address: self.address(),
            client_lease,
            offer: self.site.get().offer,
        };
        situation.policy()
    }

    /// Sends a packet. One that cannot be sent counts as lost.
    fn send(&self, socket: &mut Option<ClientSocket>, packet: &Outgoing) {
        let mut attempt = || {
            let open = match socket.take() {
                Some(open) => open,
                None => ClientSocket::open(Interface::find(&self.link.get().name)?)?,
            };
            anyhow::Ok(socket.insert(open).send(packet)?)
        };
        if let Err(error) = attempt() {
            tracing::debug!("cannot send a DHCP request to {}: {error:#}", packet.to);
        }
    }

    /// Accepts a lease, unless it has a new address that another host uses (RFC 2131 §4.4.1).
    async fn take(
        &self,
        client: &mut Client,
        socket: &mut Option<ClientSocket>,
        lease: Lease,
    ) -> anyhow::Result<()> {
        let address = lease.terms.address;
        if address != self.address() {
            let interface = Interface::find(&self.link.get().name)?;
            let network = Network::new(address, lease.terms.prefix.clamp(8, 30))?;
            if Prober::new(&interface).is_used(address, network).await? {
                tracing::warn!("{} has leased {address}, which another host uses", lease.terms.server);
                self.send(socket, &client.decline(now()?, &lease));
                return Ok(());
            }
        }
        let event = Event::Leased {
            address,
            prefix: lease.terms.prefix,
            server: lease.terms.server,
            seconds: lease.length().as_secs(),
        };
        client.accept(lease);
        self.publish(client, now()?);
        self.events.emit(event);
        Ok(())
    }

    fn publish(&self, client: &Client, now: Duration) {
        let client_lease = client.client_lease();
        if self.lease.set(client_lease.clone())
            && let Err(error) = self.save(client_lease)
        {
            tracing::warn!("{error:#}; the next node of this machine confirms its lease again");
        }
        let fault =
            fault(client_lease, now).or_else(|| self.waits_for_site(client, now).then_some(Fault::NoLease));
        if self.lease_fault.set(fault.clone())
            && let Some(fault) = fault
        {
            tracing::warn!("{}", fault.symptom().detail);
        }
    }

    /// Whether the site has a server, and the machine has long asked that for its first lease.
    fn waits_for_site(&self, client: &Client, now: Duration) -> bool {
        let decided =
            self.settings.get().and_then(|settings| settings.configuration.authority_at(self.address()));
        let has_server = decided == Some(Authority::Site) || self.site.get().offer.is_some();
        has_server
            && self.policy(client.client_lease()).authority == Authority::Site
            && client.client_lease().site_lease().is_none()
            && client.waited(now) >= FIRST_LEASE_WITHIN
    }

    fn save(&self, client_lease: &ClientLease) -> anyhow::Result<()> {
        replace_file(&self.options.state.join(FILE), &serde_json::to_vec_pretty(client_lease)?)
    }
}

/// Returns what is wrong with the lease. An expired lease is a fault only if the site's server gave it, because the
/// fabric's nodes do not give away the address of a node.
fn fault(client_lease: &ClientLease, now: Duration) -> Option<Fault> {
    if let Some(server) = client_lease.refused_by {
        return Some(Fault::LeaseRefused { server });
    }
    let ended = client_lease.site_lease().filter(|lease| lease.ends_at <= now)?;
    Some(Fault::LeaseEnded { server: ended.terms.server })
}

async fn receive(socket: Option<&ClientSocket>) -> std::io::Result<Vec<u8>> {
    match socket {
        Some(socket) => socket.receive().await,
        None => pending().await,
    }
}

/// Returns the time since the kernel started, which is the same for a successor process.
fn now() -> nix::Result<Duration> {
    clock_gettime(ClockId::CLOCK_BOOTTIME).map(Duration::from)
}
