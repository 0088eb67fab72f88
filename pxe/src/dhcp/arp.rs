//! Finds out whether an address is in use on the link: by ARP (RFC 5227), or without IPv4 by neighbour discovery.
//!
//! A node that chooses its own address waits for the answer ([`probe`]). Offers do not wait: the node probes the
//! addresses of the pool in the background (`send_probe`).
//!
//! A device with proxy ARP answers for any address. It is recognised by its answers for sample addresses, and then ignored.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use tokio::time::{Instant, interval_at, sleep_until};

use super::client::ClientKey;
use super::config::Network;
use super::interface::Interface;
use super::packet_socket::{Frames, PacketSocket};
use crate::ipv6::{Families, neighbour};

/// Probes per address (RFC 5227 §1.1, `PROBE_NUM`).
pub const PROBES: u32 = 3;
/// Total time of [`probe`]. On one switch an answer takes less than a millisecond.
pub const PROBE_TIME: Duration = Duration::from_millis(600);

/// Number of [`samples`].
const SAMPLES: u32 = 8;
/// A device that answers for this many samples answers for any address. It may leave out those that other hosts use.
pub(super) const CONVINCING_SAMPLES: usize = 6;

/// Length of an ARP packet for IPv4 over Ethernet (RFC 826).
const LENGTH: usize = 28;
const REQUEST: u16 = 1;
const BROADCAST_MAC: [u8; 6] = [0xff; 6];

/// Sends [`PROBES`] ARP probes for `address` within the time `within`.
/// Returns true if another host uses the address, or probes for it at the same time (RFC 5227 §2.1.1).
///
/// # Errors
/// If the packet socket cannot be opened or used: `CAP_NET_RAW` is needed, and an interface that is up.
pub async fn probe(interface: &Interface, address: Ipv4Addr, within: Duration) -> io::Result<bool> {
    probe_in(Families::Ipv4, interface, address, within).await
}

/// Like [`probe`], for the machine with this `number` on a link with these `families`.
///
/// # Errors
/// As [`probe`].
pub async fn probe_in(
    families: Families,
    interface: &Interface,
    number: Ipv4Addr,
    within: Duration,
) -> io::Result<bool> {
    ask(interface, families, &[number].into(), within, |_, _| true).await
}

/// Probes addresses like [`probe`], but disregards a device that answers for any address.
#[derive(Debug)]
pub struct Prober<'a> {
    interface: &'a Interface,
    families: Families,
    proxy: Option<[u8; 6]>,
}

impl<'a> Prober<'a> {
    /// Returns a prober that has not found a device with proxy ARP yet.
    #[must_use]
    pub fn new(interface: &'a Interface) -> Self {
        Self { interface, families: Families::Ipv4, proxy: None }
    }

    /// Sets the address families of the link. Without IPv4, the prober uses neighbour discovery.
    pub fn set_families(&mut self, families: Families) {
        self.families = families;
    }

    /// Returns the device that answers for any address, if one was found.
    #[must_use]
    pub fn proxy(&self) -> Option<ClientKey> {
        self.proxy.map(ClientKey::ethernet)
    }

    /// Whether another host uses `address` of `network`.
    ///
    /// # Errors
    /// As [`probe`].
    pub async fn is_used(&mut self, address: Ipv4Addr, network: Network) -> io::Result<bool> {
        let Some(user) = self.user_of(address).await? else { return Ok(false) };
        if self.proxy.is_some() || !self.answers_for_all(user, network).await? {
            return Ok(true);
        }
        self.proxy = Some(user);
        Ok(self.user_of(address).await?.is_some())
    }

    /// Returns the MAC address of a host that claims `address`, other than the known proxy ARP device.
    async fn user_of(&self, address: Ipv4Addr) -> io::Result<Option<[u8; 6]>> {
        let mut user = None;
        let is_user = |_, by| {
            user = Some(by).filter(|by| Some(*by) != self.proxy);
            user.is_some()
        };
        ask(self.interface, self.families, &[address].into(), PROBE_TIME, is_user).await?;
        Ok(user)
    }

    async fn answers_for_all(&self, device: [u8; 6], network: Network) -> io::Result<bool> {
        let mut answered = BTreeSet::new();
        let is_convincing = |address, by| {
            answered.extend((by == device).then_some(address));
            answered.len() >= CONVINCING_SAMPLES
        };
        ask(self.interface, self.families, &samples(network), PROBE_TIME, is_convincing).await
    }
}

/// Returns addresses from all over a network, so many that no ordinary host has them all.
pub(super) fn samples(network: Network) -> BTreeSet<Ipv4Addr> {
    let (first, last) = network.hosts();
    let step = u32::from(last).saturating_sub(first.into()).div_ceil(SAMPLES + 1);
    let all = (1..=SAMPLES).map(|number| Ipv4Addr::from(u32::from(first).saturating_add(number * step)));
    all.filter(|address| *address <= last).collect()
}

/// Describes a device that answers for any address, and what to do about it.
#[must_use]
pub fn proxy_warning(device: ClientKey) -> String {
    format!(
        "{device} answers ARP for every address (proxy ARP). Nodes ignore its answers, but it can divert the traffic \
         of machines: turn that off for this subnet"
    )
}

/// Probes `addresses`, and calls `is_enough` with each claimed address and the claimant's MAC address.
/// Returns true as soon as `is_enough` returns true, and false after the time `within`.
async fn ask(
    interface: &Interface,
    families: Families,
    addresses: &BTreeSet<Ipv4Addr>,
    within: Duration,
    mut is_enough: impl FnMut(Ipv4Addr, [u8; 6]) -> bool,
) -> io::Result<bool> {
    let frames = if families.has_ipv4() { Frames::Arp } else { Frames::Ipv6ForServers };
    let socket = PacketSocket::open(interface, frames)?;
    let start = Instant::now();
    let deadline = start + within;
    let mut next = interval_at(start, (within / PROBES).max(Duration::from_millis(1)));
    let mut sent = 0;
    let mut buffer = [0; 256];
    loop {
        tokio::select! {
            biased;
            ready = socket.readable() => {
                ready?;
                match socket.try_receive(&mut buffer) {
                    Ok(frame) => {
                        let packet = buffer.get(..frame.length).unwrap_or_default();
                        let claim = match families {
                            Families::Ipv6(prefix) => {
                                let number = neighbour::advertised(packet).and_then(|advertised| prefix.number_of(advertised));
                                number.filter(|number| addresses.contains(number)).map(|number| (number, frame.source))
                            }
                            Families::Ipv4 | Families::Both(_) => claim_in(packet, addresses, interface.mac),
                        };
                        if let Some((address, by)) = claim
                            && is_enough(address, by)
                        {
                            return Ok(true);
                        }
                    }
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    Err(error) => return Err(error),
                }
            }
            _ = next.tick(), if sent < PROBES => {
                for &address in addresses {
                    send_probe(&socket, interface.mac, families, address)?;
                }
                sent += 1;
            }
            () = sleep_until(deadline) => return Ok(false),
        }
    }
}

/// Returns which of `addresses` an ARP packet claims, and the sender's MAC address.
fn claim_in(packet: &[u8], addresses: &BTreeSet<Ipv4Addr>, own: [u8; 6]) -> Option<(Ipv4Addr, [u8; 6])> {
    let arp = Arp::parse(packet)?;
    Some((*addresses.iter().find(|address| arp.claims(**address, own))?, arp.sender_mac))
}

/// Sends one probe for `number`. `socket` must be an ARP socket if `families` has IPv4, else an IPv6 socket.
pub(super) fn send_probe(
    socket: &PacketSocket,
    own: [u8; 6],
    families: Families,
    number: Ipv4Addr,
) -> io::Result<()> {
    match families {
        Families::Ipv6(prefix) => {
            let frame = neighbour::solicit(own, prefix.address(number));
            socket.send(frame.to, &frame.packet)
        }
        Families::Ipv4 | Families::Both(_) => socket.send(BROADCAST_MAC, &Arp::probe(own, number)),
    }
}

/// Returns the IPv4 and Ethernet address of the sender of an ARP packet; `None` for probes, whose sender has no IPv4
/// address yet, and for this host's own packets.
pub(super) fn sender(packet: &[u8], own: [u8; 6]) -> Option<(Ipv4Addr, [u8; 6])> {
    let arp = Arp::parse(packet)?;
    (!arp.sender.is_unspecified() && arp.sender_mac != own).then_some((arp.sender, arp.sender_mac))
}

/// Whether an ARP packet is a request. Its sender's address is then its own, even if it answers for others.
pub(super) fn is_request(packet: &[u8]) -> bool {
    Arp::parse(packet).is_some_and(|arp| arp.operation == REQUEST)
}

/// The fields of an ARP packet that are used here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Arp {
    operation: u16,
    sender_mac: [u8; 6],
    sender: Ipv4Addr,
    target: Ipv4Addr,
}

impl Arp {
    fn parse(packet: &[u8]) -> Option<Self> {
        let packet: &[u8; LENGTH] = packet.first_chunk()?;
        // Ethernet, IPv4, address lengths 6 and 4.
        if packet[..6] != [0, 1, 8, 0, 6, 4] {
            return None;
        }
        let [_, _, _, _, _, _, op_high, op_low, a, b, c, d, e, f, s0, s1, s2, s3, .., t0, t1, t2, t3] =
            *packet;
        Some(Self {
            operation: u16::from_be_bytes([op_high, op_low]),
            sender_mac: [a, b, c, d, e, f],
            sender: Ipv4Addr::new(s0, s1, s2, s3),
            target: Ipv4Addr::new(t0, t1, t2, t3),
        })
    }

    /// Whether the sender uses `address` or probes for it, and is not this host, whose MAC address is `own`.
    fn claims(&self, address: Ipv4Addr, own: [u8; 6]) -> bool {
        let uses = self.sender == address;
        let probes = self.operation == REQUEST && self.sender.is_unspecified() && self.target == address;
        self.sender_mac != own && (uses || probes)
    }

    fn probe(own: [u8; 6], address: Ipv4Addr) -> Vec<u8> {
        let mut packet = vec![0, 1, 8, 0, 6, 4, 0, 1];
        packet.extend_from_slice(&own);
        packet.extend_from_slice(&[0; 10]);
        packet.extend_from_slice(&address.octets());
        packet
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 9);
    const OWN: [u8; 6] = [2, 0, 0, 0, 0, 1];

    #[test]
    fn a_probe_does_not_find_itself() {
        let probe = Arp::parse(&Arp::probe(OWN, ADDRESS)).unwrap();
        assert!(!probe.claims(ADDRESS, OWN));
        assert!(probe.claims(ADDRESS, [2, 0, 0, 0, 0, 2]), "another host probing for it counts");
    }

    #[test]
    fn a_probe_does_not_mark_an_address_as_used() {
        let mut reply = Arp::probe([2, 0, 0, 0, 0, 7], Ipv4Addr::new(10, 0, 0, 1));
        assert_eq!(sender(&reply, OWN), None);
        reply[14..18].copy_from_slice(&ADDRESS.octets());
        assert_eq!(sender(&reply, OWN), Some((ADDRESS, [2, 0, 0, 0, 0, 7])));
        assert_eq!(sender(&reply, [2, 0, 0, 0, 0, 7]), None);
    }

    #[test]
    fn answers_claim_the_address() {
        let mut reply = Arp::probe([2, 0, 0, 0, 0, 7], Ipv4Addr::new(10, 0, 0, 1));
        reply[7] = 2;
        reply[14..18].copy_from_slice(&ADDRESS.octets());
        assert!(Arp::parse(&reply).unwrap().claims(ADDRESS, OWN));
        assert!(!Arp::parse(&reply).unwrap().claims(Ipv4Addr::new(10, 0, 0, 8), OWN));
        assert_eq!(Arp::parse(&reply[..27]), None);
    }
}
