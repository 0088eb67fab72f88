//! Imitates iPXE's DHCP client for a light machine. The client accepts the first offer of an address.
//!
//! If that offer names no boot file, it takes the file of a ProxyDHCP server.

use std::net::{Ipv4Addr, UdpSocket};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;
use ipnet::Ipv4Net;
use netlab::pcap::{DhcpKind, DhcpMessage};
use netlab::{Host, Mac};
use nix::sys::socket::{setsockopt, sockopt};

/// The options of iPXE on a BIOS: vendor class, user class, architecture, and the options that it wants.
const IPXE: &[u8] =
    b"\x3c\x20PXEClient:Arch:00000:UNDI:002001\x4d\x04iPXE\x5d\x02\0\0\x37\x06\x01\x03\x2b\x3c\x42\x43";
/// How long the client waits for an answer before it repeats a message.
pub(super) const TIMEOUTS: [Duration; 4] =
    [Duration::from_secs(1), Duration::from_secs(2), Duration::from_secs(4), Duration::from_secs(8)];
/// Numbers of options (RFC 2132).
const MASK: u8 = 1;
const ROUTER: u8 = 3;
const REQUESTED_ADDRESS: u8 = 50;
const MESSAGE_TYPE: u8 = 53;
const SERVER_ID: u8 = 54;
const BOOT_FILE: u8 = 67;
const END: u8 = 255;
/// The length of the fixed fields, the cookie after them, and the least length of a message (RFC 1542).
const FIXED_BYTES: usize = 236;
const COOKIE: [u8; 4] = [99, 130, 83, 99];
const LEAST_BYTES: usize = 300;

pub(super) static NEXT_TRANSACTION: AtomicU32 = AtomicU32::new(1);

/// A lease from DHCP or DHCPv6.
///
/// For DHCPv6, `address` and `server` are the IPv4 addresses from which the IPv6 addresses are made, without a netmask.
#[derive(Debug, Clone)]
pub struct Lease {
    /// The machine's address.
    pub address: Ipv4Net,
    /// The server that has given it.
    pub server: Ipv4Addr,
    /// The default router.
    pub router: Option<Ipv4Addr>,
    /// The boot file.
    pub file: String,
    /// Whether DHCPv6 has given it.
    pub is_ipv6: bool,
}

struct Client {
    socket: UdpSocket,
    mac: Mac,
    transaction: u32,
}

/// Gets a lease and configures the interface. Returns `None` if no server gives one in time.
///
/// # Errors
/// If the host is gone, or an answer lacks what every server sends.
pub fn lease(host: &Host) -> anyhow::Result<Option<Lease>> {
    host.namespace().ip(&["-4", "address", "flush", "dev", host.interface()])?;
    let socket = host.run_in(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 68)))??;
    setsockopt(&socket, sockopt::BindToDevice, &host.interface().into())?;
    socket.set_broadcast(true)?;
    let transaction = NEXT_TRANSACTION.fetch_add(1, Ordering::Relaxed);
    let client = Client { socket, mac: host.mac(), transaction };

    let Some((offer, offered_file)) = client.ask(DhcpKind::Discover, &[], choose_offer)? else {
        return Ok(None);
    };
    let server = offer.server_id().context("an offer names no server")?;
    let find_ack = |answers: &[DhcpMessage]| with_address(answers, DhcpKind::Ack).cloned();
    let Some(ack) = client.ask(DhcpKind::Request, &choice(server, offer.yiaddr), find_ack)? else {
        return Ok(None);
    };

    let mask = address_in(&ack, MASK).context("a lease has no subnet mask")?;
    let file = if file_in(&offer).is_empty() { offered_file } else { file_in(&ack) };
    let address = Ipv4Net::with_netmask(ack.yiaddr, mask)?;
    let router = address_in(&ack, ROUTER);
    host.add_address(address.into())?;
    if let Some(router) = router {
        host.namespace().ip(&["route", "add", "default", "via", &router.to_string()])?;
    }
    Ok(Some(Lease { address, server, router, file, is_ipv6: false }))
}

/// Returns the first offer of an address, and its boot file or that of a ProxyDHCP server.
fn choose_offer(answers: &[DhcpMessage]) -> Option<(DhcpMessage, String)> {
    let offer = with_address(answers, DhcpKind::Offer)?;
    let proxies = answers.iter().filter(|answer| answer.yiaddr.is_unspecified());
    let file = std::iter::once(offer).chain(proxies).map(file_in).find(|file| !file.is_empty())?;
    Some((offer.clone(), file))
}

fn with_address(answers: &[DhcpMessage], kind: DhcpKind) -> Option<&DhcpMessage> {
    answers.iter().find(|answer| answer.kind == kind && !answer.yiaddr.is_unspecified())
}

impl Client {
    /// Repeats a message until `find` finds something in the answers.
    fn ask<T>(
        &self,
        kind: DhcpKind,
        options: &[u8],
        find: impl Fn(&[DhcpMessage]) -> Option<T>,
    ) -> anyhow::Result<Option<T>> {
        let mut answers = Vec::new();
        let mut buffer = [0; 1500];
        let began = Instant::now();
        for timeout in TIMEOUTS {
            let seconds = u16::try_from(began.elapsed().as_secs()).unwrap_or(u16::MAX);
            let message = message(self.mac, self.transaction, seconds, kind, &[options, IPXE].concat());
            // Sending fails while an injected fault drops the packet.
            let _ = self.socket.send_to(&message, (Ipv4Addr::BROADCAST, 67));
            let end = Instant::now() + timeout;
            while let Some(datagram) = receive(&self.socket, &mut buffer, end)? {
                let answer = DhcpMessage::parse(datagram);
                answers.extend(
                    answer.filter(|answer| answer.xid == self.transaction && answer.chaddr == self.mac),
                );
                if let Some(found) = find(&answers) {
                    return Ok(Some(found));
                }
            }
        }
        Ok(None)
    }
}

/// Returns the next datagram; `None` at the time `end`.
pub(crate) fn receive<'a>(
    socket: &UdpSocket,
    buffer: &'a mut [u8],
    end: Instant,
) -> std::io::Result<Option<&'a [u8]>> {
    while let Some(left) = end.checked_duration_since(Instant::now()).filter(|left| !left.is_zero()) {
        socket.set_read_timeout(Some(left))?;
        if let Ok(length) = socket.recv(buffer) {
            return Ok(buffer.get(..length));
        }
    }
    Ok(None)
}

/// Returns a client's message that asks for an answer by broadcast (RFC 2131 §2).
pub(crate) fn message(mac: Mac, transaction: u32, seconds: u16, kind: DhcpKind, options: &[u8]) -> Vec<u8> {
    let request_on_ethernet = [1, 1, 6, 0];
    let flags = [0x80, 0];
    let addresses = [0; 16];
    let mut bytes = [
        &request_on_ethernet[..],
        &transaction.to_be_bytes(),
        &seconds.to_be_bytes(),
        &flags,
        &addresses,
        &mac.0,
    ]
    .concat();
    bytes.resize(FIXED_BYTES, 0);
    bytes.extend([&COOKIE[..], &[MESSAGE_TYPE, 1, kind.into()], options, &[END]].concat());
    bytes.resize(bytes.len().max(LEAST_BYTES), 0);
    bytes
}

/// Returns the options with which a REQUEST takes the `address` that a `server` has offered.
pub(crate) fn choice(server: Ipv4Addr, address: Ipv4Addr) -> Vec<u8> {
    [&[SERVER_ID, 4][..], &server.octets(), &[REQUESTED_ADDRESS, 4], &address.octets()].concat()
}

fn file_in(message: &DhcpMessage) -> String {
    match message.options.get(&BOOT_FILE) {
        Some(name) => String::from_utf8_lossy(name).trim_end_matches('\0').to_owned(),
        None => message.file.clone(),
    }
}

fn address_in(message: &DhcpMessage, option: u8) -> Option<Ipv4Addr> {
    Some(Ipv4Addr::from(*message.options.get(&option)?.first_chunk::<4>()?))
}
