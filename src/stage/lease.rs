//! Gets an address by DHCP, for a machine that has started a signed image: no boot script has named one.
//! One that starts from its disk asks briefly.
//!
//! If the firmware has not named the card either, it asks on all cards at once.

mod choice;
mod granted;

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use anyhow::Context;
use config::network::links::Route;
use ipnet::Ipv4Net;
use linux::interface::SLOWEST_LINK;
use machine::network::netlink;
use pxe::dhcp::host::{Client, Identity};
use socket2::{Domain, Socket, Type};

use self::choice::Merits;
pub(crate) use self::granted::Lease;
use crate::boot::Boot;
use crate::nic::{Nic, candidates, nics};
use crate::phase::{Host, PhaseError};

/// Time without any lease after which the phase fails.
const TIMEOUT: Duration = Duration::from_secs(19);
/// The same for a start from the disk: two DISCOVERs, and the last standby of the second.
const SHORT_TIMEOUT: Duration = Duration::from_millis(2500);
/// How often PID 1 looks for packets and for cards.
const POLL: Duration = Duration::from_millis(20);
const CARDS_POLL: Duration = Duration::from_millis(500);
/// How long a node may take to accept a connection, and how many servers of one lease are tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_SERVERS: usize = 4;
/// Most packets that are read from one card at a time.
const MAX_PACKETS: usize = 64;
const UUID_FILE: &str = "/sys/class/dmi/id/product_uuid";

/// A card with a link, on which the machine asks.
struct Asking {
    nic: Nic,
    socket: UdpSocket,
    client: Client,
    lease: Option<(Lease, Merits)>,
}

/// Asks on each card that the machine may boot over, and returns the best one with its lease.
/// `failed` has a network once for each time that the agent has found no node there.
pub(crate) fn get(boot: &mut Boot, failed: &[Ipv4Net]) -> Result<(Nic, Lease), PhaseError> {
    let began = boot.now();
    let mut first_lease = None;
    let mut list_at = Duration::ZERO;
    let mut cards = Vec::new();
    let mut asking = Vec::<Asking>::new();
    // The right card may be one that has no link yet.
    let timeout =
        |cards: &[Nic]| if cards.iter().all(|nic| nic.carrier) { TIMEOUT } else { TIMEOUT + SLOWEST_LINK };
    let mut end = began + TIMEOUT;
    while first_lease.is_some() || boot.now() < end {
        if boot.now() >= list_at {
            list_at = boot.now() + CARDS_POLL;
            cards = cards_up(boot)?;
            end = end.max(began + timeout(&cards));
        }
        for nic in cards.iter().filter(|nic| nic.carrier) {
            if asking.iter().all(|it| it.nic.index != nic.index) {
                asking.push(Asking::new(nic, boot.now(), None)?);
            }
        }
        for card in asking.iter_mut().filter(|card| card.lease.is_none()) {
            let Some(lease) = card.poll(boot.now()) else { continue };
            let merits = Merits {
                failures: failed.iter().filter(|network| **network == lease.address.trunc()).count(),
                reaches_node: cards.len() > 1 && reaches_node(boot, &card.nic, &lease),
                is_named: lease.name.is_some(),
            };
            card.lease = Some((lease, merits));
            first_lease.get_or_insert(boot.now());
        }
        let leased = |nic: &Nic| asking.iter().find(|it| it.nic.index == nic.index)?.lease.as_ref();
        let leases: Vec<_> = cards.iter().map(leased).collect();
        let merits: Vec<_> = leases.iter().map(|lease| lease.map(|(_, merits)| *merits)).collect();
        let best = first_lease.and_then(|first| choice::choose(&merits, boot.now() - first));
        if let Some((nic, (lease, _))) = best.and_then(|best| cards.get(best).zip(*leases.get(best)?)) {
            return Ok((nic.clone(), lease.clone()));
        }
        // The card with the lease may have been unplugged.
        first_lease = first_lease.filter(|_| leases.iter().any(Option::is_some));
        boot.show_waiting("address", boot.now() - began, "a DHCP server");
        boot.turn(POLL);
    }
    let names: Vec<_> = asking.iter().map(|it| format!("{} ({})", it.nic.name, it.nic.mac)).collect();
    if names.is_empty() {
        return Err(
            PhaseError::message("the link is gone").with_remedy("check the cable and the switch port")
        );
    }
    Err(PhaseError::message(format!("no DHCP server gave an address to {}", names.join(" or ")))
        .with_remedy("check that a node runs on this switch, and that its pool has a free address"))
}

/// Asks on one card for the address `last`, or for any other; `None` if no server answers soon.
pub(crate) fn get_again(boot: &mut Boot, nic: &Nic, last: Option<Ipv4Addr>) -> Option<Lease> {
    let mut asking = Asking::new(nic, boot.now(), last).ok()?;
    let end = boot.now() + SHORT_TIMEOUT;
    while boot.now() < end {
        if let Some(lease) = asking.poll(boot.now()) {
            return Some(lease);
        }
        boot.turn(POLL);
    }
    None
}

/// Returns the cards that the machine may boot over, and sets them up. Some drivers find their cards late.
fn cards_up(boot: &mut Boot) -> Result<Vec<Nic>, PhaseError> {
    if boot.line.vlan.is_some() {
        return Ok(vec![boot.nic()?.clone()]);
    }
    boot.modules()?.load_for_devices();
    let cards: Vec<Nic> = candidates(&nics(), boot.line.mac).cloned().collect();
    for nic in cards.iter().filter(|nic| !nic.carrier) {
        // A broken card gets no link, and must not stop the others.
        let _ = netlink::set_up(nic.index, true);
    }
    Ok(cards)
}

impl Asking {
    fn new(nic: &Nic, now: Duration, wanted: Option<Ipv4Addr>) -> anyhow::Result<Self> {
        let socket = open(nic).with_context(|| format!("cannot use DHCP on {}", nic.name))?;
        let machine = std::fs::read_to_string(UUID_FILE).unwrap_or_default().trim().parse().ok();
        let identity = Identity { mac: nic.mac.0, machine };
        // The kernel may not have random bytes yet, and the number only tells this machine's boots apart.
        let [_, _, card @ ..] = nic.mac.0;
        let client = Client::new(identity, now.subsec_nanos() ^ u32::from_be_bytes(card), wanted);
        Ok(Self { nic: nic.clone(), socket, client, lease: None })
    }

    /// Reads the answers, and sends what is due. Returns the lease once a server has granted one.
    fn poll(&mut self, now: Duration) -> Option<Lease> {
        let mut buffer = [0; 1500];
        for _ in 0..MAX_PACKETS {
            let Ok(length) = self.socket.recv(&mut buffer) else { break };
            if let Some(lease) = self.client.receive(now, &buffer[..length]) {
                return Lease::of(&lease.terms);
            }
        }
        if let Some(packet) = self.client.poll(now) {
            // A card that loses its link is like one that gets no answer.
            let _ = self.socket.send_to(&packet.bytes, (packet.to, 67));
        }
        None
    }
}

fn open(nic: &Nic) -> std::io::Result<UdpSocket> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
    socket.bind_device(Some(nic.name.as_bytes()))?;
    socket.set_broadcast(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&SocketAddr::from((Ipv4Addr::UNSPECIFIED, 68)).into())?;
    Ok(socket.into())
}

/// Whether a server of the lease, or a peer of the signed line, accepts a connection on the swarm's port over `nic`.
fn reaches_node(boot: &Boot, nic: &Nic, lease: &Lease) -> bool {
    let connect = |server: &Ipv4Addr| {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.bind_device(Some(nic.name.as_bytes()))?;
        socket.connect_timeout(&SocketAddr::from((*server, boot.line.swarm_port)).into(), CONNECT_TIMEOUT)
    };
    if netlink::add_address(nic.index, lease.address.into()).is_err() {
        return false;
    }
    if let Some(gateway) = lease.gateway {
        // Without the route, only the servers on the link answer.
        let _ = netlink::set_route(nic.index, &Route::default_via(gateway.into()));
    }
    let mut servers = lease.servers.iter().chain(&boot.line.peers).take(MAX_SERVERS);
    let is_reached = servers.any(|server| connect(server).is_ok());
    // The kernel removes the route with the card's last address.
    let _ = netlink::remove_address(nic.index, lease.address.into());
    is_reached
}
