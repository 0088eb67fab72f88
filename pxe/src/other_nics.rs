//! Receives the requests for a service's address that arrive on another NIC.
//!
//! Linux answers ARP for an address on every NIC of the same switch, and a client keeps one of the answers. A socket that
//! is bound to one NIC misses what the client then sends to another. So the service gets one more socket on each such
//! NIC. It is bound to the service's address, so it receives no broadcasts and nothing for the NIC's own address.

use std::collections::{BTreeMap, BTreeSet};
use std::future::{pending, poll_fn};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::task::{Context, Poll};
use std::time::Duration;

use ipnet::Ipv4Net;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;
use socket2::SockRef;
use tokio::net::UdpSocket;
use tokio::time::{Instant, sleep_until};

use crate::bind;
use crate::dhcp::interface::ipv4_of;
use crate::link_changes::{LinkChanges, rest_for};
use crate::netlink::{self, Address};

/// Most further sockets for one port. A server has up to eight NICs, but may have hundreds of interfaces of containers.
const MAX_SOCKETS: usize = 16;

/// The further NICs on which a service receives the requests for its address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum OtherNics {
    /// No other NICs.
    #[default]
    Ignored,
    /// The NICs with an address in the same subnet.
    SameSubnet,
    /// The NICs with an address in the same subnet, and those without an address.
    /// No other program can then serve the same port on all addresses of such a NIC.
    SameSubnetOrUnused,
}

/// A NIC's name, and the address that is served on it.
type Place = (String, Ipv4Addr);

/// The further sockets for one port. They are opened and closed as the NICs and their addresses change.
#[derive(Debug, Default)]
pub(crate) struct NicSockets {
    nics: OtherNics,
    interface: String,
    port: u16,
    changes: Option<LinkChanges>,
    /// The time from a change to the next update, and when that is due.
    rest: Duration,
    update_at: Option<Instant>,
    /// `None` where the port cannot be bound.
    sockets: BTreeMap<Place, Option<UdpSocket>>,
}

impl NicSockets {
    /// Opens the sockets that complement `main`. There are none unless that is bound to a NIC.
    pub(crate) fn beside(main: &UdpSocket, nics: OtherNics) -> io::Result<Self> {
        let Some(device) = SockRef::from(main).device()?.filter(|_| nics != OtherNics::Ignored) else {
            return Ok(Self::default());
        };
        let mut sockets = Self {
            nics,
            interface: String::from_utf8_lossy(&device).into_owned(),
            port: main.local_addr()?.port(),
            changes: Some(LinkChanges::open()?),
            ..Self::default()
        };
        sockets.update();
        Ok(sockets)
    }

    /// Returns the sockets.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &UdpSocket> {
        self.sockets.values().flatten()
    }

    /// Waits until one of the sockets may have a datagram. Cancel safe.
    pub(crate) async fn readable(&mut self) {
        loop {
            let Some(changes) = &self.changes else { return pending().await };
            tokio::select! {
                () = poll_fn(|context| self.poll_readable(context)) => return,
                _ = changes.next(), if self.update_at.is_none() => {}
                () = sleep_until(self.update_at.unwrap_or_else(Instant::now)), if self.update_at.is_some() => {}
            }
            if self.update_at.is_none() && !self.rest.is_zero() {
                self.update_at = Some(Instant::now() + self.rest);
            } else {
                self.update_at = None;
                changes.skip();
                self.update();
            }
        }
    }

    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<()> {
        let is_ready = self.iter().any(|socket| socket.poll_recv_ready(context).is_ready());
        if is_ready { Poll::Ready(()) } else { Poll::Pending }
    }

    fn update(&mut self) {
        let Ok(entries) = getifaddrs() else { return };
        let Ok(addresses) = netlink::addresses() else { return };
        let entries: Vec<_> = entries.collect();
        let is_interface =
            |entry: &&InterfaceAddress| entry.address.is_some_and(|address| address.as_link_addr().is_some());
        self.rest = rest_for(entries.iter().filter(is_interface).count());
        let wanted = places(&entries, &addresses, &self.interface, self.nics);
        self.sockets.retain(|place, _| wanted.contains(place));
        for place in wanted {
            let port = self.port;
            self.sockets.entry(place).or_insert_with_key(|place| open(place, port));
        }
    }
}

fn open((nic, address): &Place, port: u16) -> Option<UdpSocket> {
    let socket = bind::udp(SocketAddrV4::new(*address, port).into(), Some(nic));
    if let Err(error) = &socket {
        tracing::warn!("if {nic} is on the same switch, requests that arrive there get no answer: {error}");
    }
    socket.ok()
}

/// Returns where requests for the addresses of `interface` may arrive too.
fn places(
    entries: &[InterfaceAddress],
    addresses: &[Address],
    interface: &str,
    nics: OtherNics,
) -> BTreeSet<Place> {
    let addresses_of = |nic: &InterfaceAddress| -> Vec<Ipv4Net> {
        let index = nic.address.and_then(|address| u32::try_from(address.as_link_addr()?.ifindex()).ok());
        index.into_iter().flat_map(|index| ipv4_of(addresses, index)).collect()
    };
    let own: Vec<Ipv4Net> =
        entries.iter().filter(|entry| entry.interface_name == interface).flat_map(addresses_of).collect();
    let mut near = Vec::new();
    let mut unused = Vec::new();
    for nic in entries.iter().filter(|entry| entry.interface_name != interface && answers_arp(entry)) {
        let others = addresses_of(nic);
        for address in &own {
            let place = (nic.interface_name.clone(), address.addr());
            if others.iter().any(|other| address.contains(&other.addr())) {
                near.push(place);
            } else if others.is_empty() && nics == OtherNics::SameSubnetOrUnused {
                unused.push(place);
            }
        }
    }
    near.into_iter().chain(unused).take(MAX_SOCKETS).collect()
}

/// Whether an entry stands for an interface that answers ARP by itself.
fn answers_arp(entry: &InterfaceAddress) -> bool {
    let never = InterfaceFlags::IFF_LOOPBACK | InterfaceFlags::IFF_NOARP | InterfaceFlags::IFF_SLAVE;
    entry.address.is_some_and(|address| address.as_link_addr().is_some())
        && entry.flags.contains(InterfaceFlags::IFF_RUNNING)
        && !entry.flags.intersects(never)
}
