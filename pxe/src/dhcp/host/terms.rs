//! Parses the *terms* of an OFFER or ACK (address, routes, name servers and so on) and the times of its lease.
//!
//! Anybody can send a reply, so each value is checked and bounded.

use std::net::Ipv4Addr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::dhcp::packet::{OptionCode, Packet};
use crate::dhcp::probe::marked_fabric;

/// Most routes, servers of one kind and search domains that are read: more than sites use.
const MAX_ROUTES: usize = 64;
const MAX_SERVERS: usize = 8;
const MAX_DOMAINS: usize = 32;
/// Smallest MTU that is taken. Below it, Linux removes the IPv6 addresses of an interface.
const MIN_MTU: u16 = 1280;
/// Longest domain name (RFC 1035 §2.3.4).
const MAX_NAME: usize = 253;
/// The lease time if a server names none.
const DEFAULT_LEASE: Duration = Duration::from_secs(3600);
/// Shortest lease, whatever a server says: with a shorter one the client would renew constantly.
const MIN_LEASE: Duration = Duration::from_secs(10);
/// Shortest pause between two attempts to extend a lease (RFC 2131 §4.4.5).
const MIN_RETRY: Duration = Duration::from_secs(60);

/// The network that a server gives a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// The client's address.
    pub address: Ipv4Addr,
    /// The length of the client's netmask.
    pub prefix: u8,
    /// The client's routes, the default one included.
    pub routes: Vec<Route>,
    /// The client's name servers.
    pub name_servers: Vec<Ipv4Addr>,
    /// The client's search domains.
    pub search: Vec<String>,
    /// The client's host name.
    pub name: Option<String>,
    /// The DHCP server.
    pub server: Ipv4Addr,
    /// The boot server that the DHCP server names.
    pub boot_server: Option<Ipv4Addr>,
    /// Whether the server is a node of a fabric.
    pub is_from_node: bool,
    /// The MTU of the client's link.
    #[serde(default)]
    pub mtu: Option<u16>,
    /// The client's NTP servers.
    #[serde(default)]
    pub time_servers: Vec<Ipv4Addr>,
}

/// A route of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// The first address of the destination.
    pub network: Ipv4Addr,
    /// The destination's prefix length; 0 for the default route.
    pub prefix: u8,
    /// The router; `None` if the destination is on the link.
    pub via: Option<Ipv4Addr>,
}

/// Terms that a server has granted, and their times.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// What the lease grants.
    pub terms: Terms,
    /// When the client asked for the lease.
    pub began_at: Duration,
    /// When the client asks the server to extend the lease (T1).
    pub renew_at: Duration,
    /// When the client asks any server (T2).
    pub rebind_at: Duration,
    /// When the lease ends.
    pub ends_at: Duration,
}

impl Lease {
    /// Reads the ACK to a request that was sent at `began_at`.
    pub(super) fn of(ack: &Packet, began_at: Duration) -> Option<Self> {
        let time = |code| ack.u32_option(code).map(|seconds| Duration::from_secs(seconds.into()));
        let whole = time(OptionCode::AddressLeaseTime).unwrap_or(DEFAULT_LEASE).max(MIN_LEASE);
        let within = |code, end| time(code).filter(|time| (MIN_LEASE / 2..end).contains(time));
        let rebind = within(OptionCode::Rebinding, whole).unwrap_or(whole - whole / 8);
        let renew = within(OptionCode::Renewal, rebind).unwrap_or(rebind.min(whole / 2));
        Some(Self {
            terms: Terms::of(ack)?,
            began_at,
            renew_at: began_at + renew,
            rebind_at: began_at + rebind,
            ends_at: began_at + whole,
        })
    }

    /// Returns how long it lasts.
    #[must_use]
    pub fn length(&self) -> Duration {
        self.ends_at.saturating_sub(self.began_at)
    }

    /// Returns when to repeat a request: after half of the time to `limit`, and at `limit` at the latest.
    pub(super) fn retry_at(&self, now: Duration, limit: Duration) -> Duration {
        // With the RFC's minute, a lease of a few minutes would end after two lost packets.
        let least = MIN_RETRY.min(self.length() / 10);
        limit.min(now + least.max(limit.saturating_sub(now) / 2))
    }
}

impl Terms {
    /// Reads an OFFER or an ACK; `None` if it has no usable address.
    pub(super) fn of(reply: &Packet) -> Option<Self> {
        let address = reply.yiaddr;
        let named = reply.address_option(OptionCode::SubnetMask);
        let mask = named.map_or(mask_of(class_prefix(address)), Ipv4Addr::to_bits);
        let prefix = u8::try_from(mask.leading_ones()).ok()?;
        if mask != mask_of(prefix) || !is_usable(address, address, prefix) {
            return None;
        }
        let routers: Vec<_> = addresses(reply, OptionCode::Router).collect();
        let classless = reply.option(OptionCode::ClasslessStaticRoute);
        let mut routes = routes(address, prefix, &routers, classless);
        let is_from_node = marked_fabric(reply).is_some();
        // `routes` must give the same result for a node's lease as for the configuration.
        if classless.is_none() && !is_from_node {
            routes.extend(static_routes(reply, address, prefix));
        }
        Some(Self {
            address,
            prefix,
            routes,
            name_servers: servers(reply, OptionCode::DomainNameServer),
            search: search(reply),
            name: text(reply, OptionCode::Hostname).and_then(domain),
            server: reply.address_option(OptionCode::ServerIdentifier)?,
            boot_server: Some(reply.siaddr).filter(|server| !server.is_unspecified()),
            is_from_node,
            mtu: reply.u16_option(OptionCode::InterfaceMtu).filter(|mtu| *mtu >= MIN_MTU),
            time_servers: servers(reply, OptionCode::NtpServers),
        })
    }

    /// Returns the default router.
    #[must_use]
    pub fn router(&self) -> Option<Ipv4Addr> {
        self.routes.iter().find(|route| route.prefix == 0)?.via
    }
}

fn mask_of(prefix: u8) -> u32 {
    !u32::MAX.checked_shr(prefix.into()).unwrap_or(0)
}

/// Returns the prefix length that an address has if nothing names one: that of its class (RFC 791 §2.3).
fn class_prefix(address: Ipv4Addr) -> u8 {
    match address.octets() {
        [..128, ..] => 8,
        [128..192, ..] => 16,
        _ => 24,
    }
}

/// Whether a host or a router in the network of `own` can have `address`.
fn is_usable(address: Ipv4Addr, own: Ipv4Addr, prefix: u8) -> bool {
    is_host(address) && !is_edge(address, own, prefix)
}

fn is_host(address: Ipv4Addr) -> bool {
    !matches!(address.octets(), [0 | 127 | 224.., ..])
}

/// Whether `address` is the network or broadcast address of `own`'s network. A /31 or /32 has neither (RFC 3021).
fn is_edge(address: Ipv4Addr, own: Ipv4Addr, prefix: u8) -> bool {
    let first = own.to_bits() & mask_of(prefix);
    prefix < 31 && [first, first | !mask_of(prefix)].contains(&address.to_bits())
}

fn addresses(reply: &Packet, code: OptionCode) -> impl Iterator<Item = Ipv4Addr> {
    let (addresses, _) = reply.option(code).unwrap_or_default().as_chunks::<4>();
    addresses.iter().copied().map(Ipv4Addr::from)
}

fn servers(reply: &Packet, code: OptionCode) -> Vec<Ipv4Addr> {
    addresses(reply, code).filter(|server| !server.is_unspecified()).take(MAX_SERVERS).collect()
}

/// Returns the option `static-routes` (RFC 2132 §5.8). Each destination is the network of a class, or else one host.
fn static_routes(reply: &Packet, own: Ipv4Addr, own_prefix: u8) -> Vec<Route> {
    let all: Vec<_> = addresses(reply, OptionCode::StaticRoutingTable).take(2 * MAX_ROUTES).collect();
    let mut routes = Vec::new();
    for &[network, router] in all.as_chunks::<2>().0 {
        if is_host(network) && is_usable(router, own, own_prefix) && router != own {
            let class = class_prefix(network);
            let prefix = if network.to_bits() & !mask_of(class) == 0 { class } else { 32 };
            routes.push(Route { network, prefix, via: Some(router) });
        }
    }
    routes
}

/// Returns a text option. Some servers end it with a NUL.
fn text(reply: &Packet, code: OptionCode) -> Option<&str> {
    Some(std::str::from_utf8(reply.option(code)?).ok()?.trim_end_matches('\0'))
}

/// Returns the routes of a client at `own`, whose netmask has `prefix` bits.
///
/// Routes in the option `classless` replace the router (RFC 3442). Without them the first of the `routers` is the default route.
#[must_use]
pub fn routes(own: Ipv4Addr, prefix: u8, routers: &[Ipv4Addr], classless: Option<&[u8]>) -> Vec<Route> {
    let mut routes = classless.and_then(|option| classless_routes(option, own)).unwrap_or_default();
    if routes.is_empty() {
        let router = routers.iter().copied().find(|router| *router != own);
        routes.extend(router.map(|router| Route {
            network: Ipv4Addr::UNSPECIFIED,
            prefix: 0,
            via: Some(router),
        }));
    }
    routes.retain(|route| route.via.is_none_or(|router| is_usable(router, own, prefix)));
    routes
}

/// Returns `None` if the option is malformed.
fn classless_routes(mut option: &[u8], own: Ipv4Addr) -> Option<Vec<Route>> {
    let mut routes = Vec::new();
    while let [prefix, rest @ ..] = option
        && routes.len() < MAX_ROUTES
    {
        let (significant, rest) = rest.split_at_checked(usize::from(prefix.div_ceil(8)))?;
        let (router, rest) = rest.split_first_chunk::<4>()?;
        let mut octets = [0; 4];
        octets.get_mut(..significant.len())?.copy_from_slice(significant);
        let network = Ipv4Addr::from_bits(u32::from_be_bytes(octets) & mask_of(*prefix));
        let via = Some(Ipv4Addr::from(*router)).filter(|router| !router.is_unspecified() && *router != own);
        routes.push(Route { network, prefix: *prefix, via });
        option = rest;
    }
    Some(routes)
}

/// Returns the search list, or else the domain. Some sites put several domains into that option.
fn search(reply: &Packet) -> Vec<String> {
    let list = search_list(reply.option(OptionCode::DomainSearch).unwrap_or_default());
    if !list.is_empty() {
        return list;
    }
    domain_names(text(reply, OptionCode::DomainName).unwrap_or_default())
}

/// Splits the option `domain-name` into search domains. Skips names with odd characters.
#[must_use]
pub fn domain_names(option: &str) -> Vec<String> {
    option.split(' ').filter_map(domain).take(MAX_DOMAINS).collect()
}

/// Decodes the option `domain-search` (RFC 3397), up to the first malformed name. Skips names with odd characters.
#[must_use]
pub fn search_list(option: &[u8]) -> Vec<String> {
    let mut domains = Vec::new();
    let mut at = 0;
    while domains.len() < MAX_DOMAINS
        && let Some((name, end)) = read_name(option, at)
    {
        domains.extend(domain(&name));
        at = end;
    }
    domains
}

/// Reads the compressed name at `start` (RFC 1035 §4.1.4). Returns it, and where the next one begins.
fn read_name(option: &[u8], start: usize) -> Option<(String, usize)> {
    let mut name = String::new();
    let mut at = start;
    // A pointer must lead before the part that contains it, or it could form a loop.
    let mut part = start;
    let mut end = None;
    while name.len() <= MAX_NAME + 1 {
        match *option.get(at)? {
            0 => return Some((name, end.unwrap_or(at + 1))),
            high @ 0xc0.. => {
                end.get_or_insert(at + 2);
                let target = usize::from(u16::from_be_bytes([high & 0x3f, *option.get(at + 1)?]));
                part = Some(target).filter(|target| *target < part)?;
                at = part;
            }
            length => {
                let label = option.get(at + 1..=at + usize::from(length))?;
                name.push_str(&String::from_utf8_lossy(label));
                name.push('.');
                at += 1 + label.len();
            }
        }
    }
    None
}

/// Returns a domain name without its final dot, if it is safe as one word of a file.
fn domain(name: &str) -> Option<String> {
    let name = name.trim_suffix('.');
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(is_plain);
    (name.len() <= MAX_NAME && name.split('.').all(is_label)).then(|| name.to_owned())
}
