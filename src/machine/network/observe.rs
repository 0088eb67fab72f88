//! Reads the kernel's interfaces, addresses, routes and rules (rtnetlink(7)).

use std::net::IpAddr;

use config::network::links::{Route, Rule};
use config::network::observed::{Observed, ObservedInterface};
use ipnet::IpNet;
use netlink_packet_core::DefaultNla;
use netlink_packet_route::RouteNetlinkMessage::{GetLink, GetRoute, GetRule};
use netlink_packet_route::link::{LinkAttribute, LinkExtMask, LinkMessage};
use nix::libc;
use pxe::netlink::Address;

use super::generic::{find, read};
use super::netlink::{NetlinkError, dump};

/// Attributes that the C library does not name (linux/if_link.h, linux/fib_rules.h).
const IFLA_BOND_SLAVE_PERM_HWADDR: u16 = 4;
const FRA_SRC: u16 = 2;
const FRA_TABLE: u16 = 15;
/// The bytes at the end of an InfiniBand address that identify the port. The others change with the mode and the subnet.
const GUID: usize = 8;
/// Attempts to read the network. The kernel reports a dump as interrupted if another program adds an interface meanwhile.
const ATTEMPTS: u32 = 10;

/// Returns the network of this machine.
pub(super) fn observe() -> Result<Observed, NetlinkError> {
    for _ in 1..ATTEMPTS {
        if let Ok(observed) = try_to_observe() {
            return Ok(observed);
        }
    }
    try_to_observe()
}

fn try_to_observe() -> Result<Observed, NetlinkError> {
    let mut observed = Observed::default();
    let mut links = LinkMessage::default();
    // Without a mask, the kernel sizes its answer for an ordinary interface.
    links.attributes.push(LinkAttribute::ExtMask(LinkExtMask::SkipStats));
    dump(GetLink(links), |message| observed.interfaces.extend(interface(message)))?;
    for Address { index, address, is_tentative } in pxe::netlink::addresses()? {
        let Some(seen) = observed.interfaces.iter_mut().find(|seen| seen.index == index) else { continue };
        seen.addresses.insert(address);
        seen.is_ready &= !is_tentative;
    }
    dump(GetRoute(Default::default()), |message| {
        let Some((index, route)) = route(message) else { return };
        let Some(seen) = observed.interfaces.iter_mut().find(|seen| seen.index == index) else { return };
        seen.routes.push(route);
    })?;
    dump(GetRule(Default::default()), |message| observed.rules.extend(rule(message)))?;
    Ok(observed)
}

/// Decodes `ifinfomsg` and its attributes.
fn interface(message: &[u8]) -> Option<ObservedInterface> {
    let (&[_, _, _, _, i0, i1, i2, i3, f0, f1, f2, f3, _, _, _, _], rest) = message.split_first_chunk()?;
    let flags = i32::from_ne_bytes([f0, f1, f2, f3]);
    let attributes = read(rest).ok()?;
    let master = number(&attributes, libc::IFLA_MASTER);
    let is_in_vrf = text(&inner(&attributes, libc::IFLA_LINKINFO), libc::IFLA_INFO_SLAVE_KIND)
        .is_some_and(|kind| kind == "vrf");
    Some(ObservedInterface {
        index: u32::from_ne_bytes([i0, i1, i2, i3]),
        name: text(&attributes, libc::IFLA_IFNAME)?,
        nic: nic(&attributes),
        is_up: flags & libc::IFF_UP != 0,
        has_link: flags & libc::IFF_LOWER_UP != 0,
        is_ready: flags & libc::IFF_RUNNING != 0,
        mtu: number(&attributes, libc::IFLA_MTU)?,
        master: master.filter(|_| !is_in_vrf),
        vrf: master.filter(|_| is_in_vrf),
        ..ObservedInterface::default()
    })
}

/// Returns the permanent address of an interface, unless it is stacked on another and so has the same.
fn nic(attributes: &[DefaultNla]) -> Option<String> {
    let info = inner(attributes, libc::IFLA_LINKINFO);
    let is_nic = match text(&info, libc::IFLA_INFO_KIND).as_deref() {
        None | Some("veth") => true,
        Some("ipoib") => find(attributes, libc::IFLA_LINK).is_none(),
        Some(_) => false,
    };
    // Before Linux 5.6 only a bond tells the permanent address.
    let in_bond = || {
        text(&info, libc::IFLA_INFO_SLAVE_KIND).filter(|kind| kind == "bond")?;
        find(&inner(&info, libc::IFLA_INFO_SLAVE_DATA), IFLA_BOND_SLAVE_PERM_HWADDR)
    };
    let permanent = find(attributes, libc::IFLA_PERM_ADDRESS).or_else(in_bond);
    let address = permanent.or_else(|| find(attributes, libc::IFLA_ADDRESS)).filter(|_| is_nic)?;
    let bytes = address.iter().skip(address.len().saturating_sub(GUID));
    Some(bytes.map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(":"))
}

/// Decodes `rtmsg`. Returns the interface and the route. Of a route with several paths, only the first counts.
fn route(message: &[u8]) -> Option<(u32, Route)> {
    let (&[family, prefix, _, _, table, _, _, _, _, _, _, _], rest) = message.split_first_chunk()?;
    let any = match i32::from(family) {
        libc::AF_INET => IpAddr::from([0; 4]),
        libc::AF_INET6 => IpAddr::from([0_u8; 16]),
        _ => return None,
    };
    let attributes = read(rest).ok()?;
    let (index, via) = match find(&attributes, libc::RTA_MULTIPATH) {
        Some(paths) => first_path(&paths)?,
        None => (number(&attributes, libc::RTA_OIF)?, ip(&attributes, libc::RTA_GATEWAY)),
    };
    let route = Route {
        to: IpNet::new(ip(&attributes, libc::RTA_DST).unwrap_or(any), prefix).ok()?,
        via,
        table: Some(number(&attributes, libc::RTA_TABLE).unwrap_or(table.into())),
        metric: number(&attributes, libc::RTA_PRIORITY),
    };
    Some((index, route))
}

/// Decodes the first `rtnexthop`. Returns its interface and its router.
fn first_path(paths: &[u8]) -> Option<(u32, Option<IpAddr>)> {
    let &[l0, l1, _, _, i0, i1, i2, i3] = paths.first_chunk()?;
    let attributes = read(paths.get(8..u16::from_ne_bytes([l0, l1]).into())?).ok()?;
    Some((u32::from_ne_bytes([i0, i1, i2, i3]), ip(&attributes, libc::RTA_GATEWAY)))
}

/// Decodes `fib_rule_hdr`.
fn rule(message: &[u8]) -> Option<Rule> {
    let (&[_, _, prefix, _, _, _, _, _, _, _, _, _], rest) = message.split_first_chunk()?;
    let attributes = read(rest).ok()?;
    let from = ip(&attributes, FRA_SRC).filter(|from| IpNet::from(*from).prefix_len() == prefix)?;
    Some(Rule { from, table: number(&attributes, FRA_TABLE)? })
}

fn inner(attributes: &[DefaultNla], kind: u16) -> Vec<DefaultNla> {
    find(attributes, kind).and_then(|bytes| read(&bytes).ok()).unwrap_or_default()
}

fn number(attributes: &[DefaultNla], kind: u16) -> Option<u32> {
    Some(u32::from_ne_bytes(*find(attributes, kind)?.first_chunk()?))
}

fn text(attributes: &[DefaultNla], kind: u16) -> Option<String> {
    Some(String::from_utf8_lossy(&find(attributes, kind)?).trim_end_matches('\0').to_owned())
}

fn ip(attributes: &[DefaultNla], kind: u16) -> Option<IpAddr> {
    let bytes = find(attributes, kind)?;
    let ipv4 = <[u8; 4]>::try_from(bytes.as_slice()).map(IpAddr::from);
    ipv4.or_else(|_| <[u8; 16]>::try_from(bytes.as_slice()).map(IpAddr::from)).ok()
}
