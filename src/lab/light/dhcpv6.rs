//! Imitates iPXE's DHCPv6 client for a light machine.
//!
//! The client accepts the first offer. The kernel learns the router from advertisements.

use std::net::{Ipv6Addr, SocketAddrV6, UdpSocket};
use std::sync::atomic::Ordering;
use std::time::Instant;

use anyhow::Context;
use ipnet::Ipv6Net;
use model::families::{Prefix, number_in};
use netlab::{Host, Mac};
use nix::net::if_::if_nametoindex;

use super::dhcp::{Lease, NEXT_TRANSACTION, TIMEOUTS, receive};
use super::http;

/// The options of iPXE on a BIOS: vendor class, user class and architecture.
const IPXE: &[u8] =
    b"\0\x10\0\x26\0\0\x01\x57\0\x20PXEClient:Arch:00000:UNDI:002001\0\x0f\0\x06\0\x04iPXE\0\x3d\0\x02\0\0";
/// The types of a message and of its answer (RFC 8415 §7.3).
const SOLICIT: (u8, u8) = (1, 2);
const REQUEST: (u8, u8) = (3, 7);
/// Numbers of options (RFC 8415 §21, RFC 5970).
const CLIENT_ID: u16 = 1;
const SERVER_ID: u16 = 2;
const ASSOCIATION: u16 = 3;
const ADDRESS: u16 = 5;
const ELAPSED: u16 = 8;
const BOOT_URL: u16 = 59;
/// The bytes of an identity association (`IA_NA`) before its options.
const ASSOCIATION_HEADER: usize = 12;

struct Client {
    socket: UdpSocket,
    servers: SocketAddrV6,
    mac: Mac,
}

/// Gets a lease and configures the interface. Returns `None` if no server gives one in time.
pub(super) fn lease(host: &Host) -> anyhow::Result<Option<Lease>> {
    host.namespace().ip(&["-6", "address", "flush", "dev", host.interface(), "scope", "global"])?;
    let interface = host.run_in(|| if_nametoindex(host.interface()))??;
    let socket = host.run_in(|| UdpSocket::bind("[::]:546"))??;
    let servers = SocketAddrV6::new(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 1, 2), 547, 0, interface);
    let client = Client { socket, servers, mac: host.mac() };

    let Some(offer) = client.ask(SOLICIT, &encode(ASSOCIATION, &[0; ASSOCIATION_HEADER]))? else {
        return Ok(None);
    };
    let mut chosen = Vec::new();
    for code in [SERVER_ID, ASSOCIATION] {
        chosen.extend(encode(code, find(&offer, code).context("an offer lacks an option")?));
    }
    let Some(reply) = client.ask(REQUEST, &chosen)? else { return Ok(None) };
    let Some(address) = address_in(&reply) else { return Ok(None) };

    let file = str::from_utf8(find(&reply, BOOT_URL).context("a lease has no URL")?)?.to_owned();
    let server = number_in(http::split(&file)?.0.ip());
    let number = number_in(address.into());
    set_address(host, Prefix::of(address).on_link(number))?;
    Ok(Some(Lease { address: number.into(), server, router: None, file, is_ipv6: true }))
}

/// Adds an address unless the host has it. It works at once, without duplicate detection.
pub(super) fn set_address(host: &Host, address: Ipv6Net) -> netlab::Result<()> {
    host.namespace()
        .ip(&["address", "replace", &address.to_string(), "dev", host.interface(), "nodad"])
        .map(drop)
}

impl Client {
    /// Repeats a message until it is answered, and returns the options of the answer.
    fn ask(&self, (kind, answer): (u8, u8), options: &[u8]) -> anyhow::Result<Option<Vec<u8>>> {
        let [_, a, b, c] = NEXT_TRANSACTION.fetch_add(1, Ordering::Relaxed).to_be_bytes();
        let id = encode(CLIENT_ID, &[&[0, 3, 0, 1][..], &self.mac.0].concat());
        let began = Instant::now();
        let mut buffer = [0; 1500];
        for timeout in TIMEOUTS {
            let hundredths = u16::try_from(began.elapsed().as_millis() / 10).unwrap_or(u16::MAX);
            let elapsed = encode(ELAPSED, &hundredths.to_be_bytes());
            let message = [&[kind, a, b, c][..], &id, &elapsed, options, IPXE].concat();
            // This fails until the link-local address has passed duplicate detection.
            let _ = self.socket.send_to(&message, self.servers);
            let end = Instant::now() + timeout;
            while let Some(datagram) = receive(&self.socket, &mut buffer, end)? {
                if let Some(options) = datagram.strip_prefix(&[answer, a, b, c]) {
                    return Ok(Some(options.to_vec()));
                }
            }
        }
        Ok(None)
    }
}

fn encode(code: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(value.len()).unwrap_or(u16::MAX);
    [&code.to_be_bytes()[..], &length.to_be_bytes(), value].concat()
}

fn find(mut options: &[u8], code: u16) -> Option<&[u8]> {
    loop {
        let (&[a, b, c, d], rest) = options.split_first_chunk()?;
        let (value, rest) = rest.split_at_checked(usize::from(u16::from_be_bytes([c, d])))?;
        if u16::from_be_bytes([a, b]) == code {
            return Some(value);
        }
        options = rest;
    }
}

fn address_in(options: &[u8]) -> Option<Ipv6Addr> {
    let inner = find(options, ASSOCIATION)?.get(ASSOCIATION_HEADER..)?;
    Some(Ipv6Addr::from(*find(inner, ADDRESS)?.first_chunk::<16>()?))
}
