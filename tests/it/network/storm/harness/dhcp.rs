//! The DHCP client of a machine's iPXE. It takes the first offer of an address.
//!
//! If that names no boot file, it takes the file of a ProxyDHCP server.

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;
use ipnet::Ipv4Net;
use netlab::pcap::{DhcpKind, DhcpMessage};
use netlab::{Host, Mac};

use crate::support::dhcp_lab::{Farm, packet};

/// The options of iPXE on a BIOS: vendor class, user class, architecture, and the options that it wants.
const IPXE: &[u8] =
    b"\x3c\x20PXEClient:Arch:00000:UNDI:002001\x4d\x04iPXE\x5d\x02\0\0\x37\x06\x01\x03\x2b\x3c\x42\x43";
/// Seconds that the client waits for an answer before it repeats a message.
pub(super) const TIMEOUTS: [u64; 4] = [1, 2, 4, 8];
/// Numbers of options (RFC 2132).
const MASK: u8 = 1;
const ROUTER: u8 = 3;
const BOOT_FILE: u8 = 67;

pub(super) static NEXT_TRANSACTION: AtomicU32 = AtomicU32::new(1);

/// A lease of either family. One of DHCPv6 has the numbers in its addresses.
#[derive(Debug, Clone)]
pub(crate) struct Lease {
    pub(crate) address: Ipv4Net,
    pub(crate) server: Ipv4Addr,
    pub(crate) router: Option<Ipv4Addr>,
    pub(crate) file: String,
}

struct Client {
    farm: Farm,
    mac: Mac,
    transaction: u32,
}

/// Gets a lease and configures the interface. Returns `None` if no server gives one in time.
pub(crate) fn lease(host: &Host, mac: Mac) -> anyhow::Result<Option<Lease>> {
    host.namespace().ip(&["-4", "address", "flush", "dev", host.interface()])?;
    let transaction = NEXT_TRANSACTION.fetch_add(1, Ordering::Relaxed);
    let client = Client { farm: Farm::new(host)?, mac, transaction };
    let gives_address = |it: &DhcpMessage, kind| it.kind == kind && !it.yiaddr.is_unspecified();
    let is_proxy = |it: &DhcpMessage| it.yiaddr.is_unspecified() && !file_in(it).is_empty();
    let offers = client.ask(DhcpKind::Discover, &[], |answers| {
        let offer = answers.iter().find(|it| gives_address(it, DhcpKind::Offer))?;
        let boot = if file_in(offer).is_empty() { answers.iter().find(|it| is_proxy(it))? } else { offer };
        Some((offer.clone(), file_in(boot)))
    })?;
    let Some((offer, offered_file)) = offers else { return Ok(None) };
    let server = offer.server_id().context("an offer names no server")?;
    let chosen = [&[54, 4][..], &server.octets(), &[50, 4], &offer.yiaddr.octets()].concat();
    let find_ack =
        |answers: &[DhcpMessage]| answers.iter().find(|it| gives_address(it, DhcpKind::Ack)).cloned();
    let Some(ack) = client.ask(DhcpKind::Request, &chosen, find_ack)? else { return Ok(None) };

    let mask = address_in(&ack, MASK).context("a lease has no subnet mask")?;
    let file = if file_in(&offer).is_empty() { offered_file } else { file_in(&ack) };
    let address = Ipv4Net::with_netmask(ack.yiaddr, mask)?;
    let router = address_in(&ack, ROUTER);
    host.add_address(address.into())?;
    if let Some(router) = router {
        host.namespace().ip(&["route", "add", "default", "via", &router.to_string()])?;
    }
    Ok(Some(Lease { address, server, router, file }))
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
        let mut message = packet(0, kind.into(), Ipv4Addr::UNSPECIFIED, &[options, IPXE].concat());
        message[4..8].copy_from_slice(&self.transaction.to_be_bytes());
        message[28..34].copy_from_slice(&self.mac.0);
        let began = Instant::now();
        for timeout in TIMEOUTS {
            message[8..10].copy_from_slice(&u16::try_from(began.elapsed().as_secs())?.to_be_bytes());
            self.farm.socket.send_to(&message, "255.255.255.255:67")?;
            for answer in self.farm.within(Duration::from_secs(timeout)) {
                answers.extend((answer.xid == self.transaction).then_some(answer));
                if let Some(found) = find(&answers) {
                    return Ok(Some(found));
                }
            }
        }
        Ok(None)
    }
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
