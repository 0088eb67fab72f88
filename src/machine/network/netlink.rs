//! Requests to the kernel about network interfaces: links, addresses, routes and rules (rtnetlink(7)).
//!
//! Each function sends one request and waits for its acknowledgement.

use std::io;
use std::net::IpAddr;

use config::configuration::modes::{BondMode, BondOptions, HashPolicy, InfinibandMode, LacpRate};
use config::network::links::{Kind, Route, Rule};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use linux::mac::Mac;
use netlink_packet_core::{
    Emitable, NLM_F_ACK, NLM_F_APPEND, NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REPLACE, NLM_F_REQUEST,
    NetlinkDeserializable, NetlinkHeader, NetlinkMessage, NetlinkMessagePayload, NetlinkPayload,
};
use netlink_packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use netlink_packet_route::link::{
    BondLacpRate, BondMode as KernelMode, BondXmitHashPolicy, InfoBond, InfoData, InfoIpoib, InfoKind,
    InfoVlan, IpoibMode, LinkAttribute, LinkFlags, LinkInfo, LinkMessage, Prop,
};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use netlink_sys::{Socket, SocketAddr};
use nix::errno::Errno;
use nix::libc::NETLINK_ROUTE;

/// Index of a network interface, from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkIndex(pub u32);

impl LinkIndex {
    /// Finds an interface by its name.
    pub fn of(name: &str) -> Result<Self, NetlinkError> {
        let found = nix::net::if_::if_nametoindex(name);
        found.map(Self).map_err(|error| NetlinkError::Missing(name.to_owned(), error))
    }
}

/// An interface cannot be configured.
#[derive(Debug, thiserror::Error)]
pub enum NetlinkError {
    /// The socket fails.
    #[error("the netlink socket failed")]
    Socket(#[from] io::Error),
    /// There is no such interface.
    #[error("there is no interface {0}")]
    Missing(String, #[source] Errno),
    /// A value is too large for a request.
    #[error("the request to the kernel cannot be encoded")]
    Request(#[from] netlink_packet_core::EncodeError),
    /// The kernel's answer cannot be parsed.
    #[error("the kernel's answer cannot be read")]
    Answer(#[from] netlink_packet_core::DecodeError),
    /// The kernel refused.
    #[error("the kernel refused to {what}")]
    Refused {
        /// The refused operation.
        what: &'static str,
        /// The kernel's reason.
        #[source]
        source: io::Error,
    },
}

impl NetlinkError {
    /// Whether the object to create already exists.
    pub(super) fn already_exists(&self) -> bool {
        matches!(self, Self::Refused { source, .. } if source.kind() == io::ErrorKind::AlreadyExists)
    }

    /// Whether interfaces have changed while the kernel listed them.
    pub fn is_interrupted(&self) -> bool {
        matches!(self, Self::Socket(source) | Self::Refused { source, .. } if source.kind() == io::ErrorKind::Interrupted)
    }

    /// Whether the process lacks `CAP_NET_ADMIN`.
    pub fn is_denied(&self) -> bool {
        matches!(self, Self::Refused { source, .. } if source.raw_os_error() == Some(Errno::EPERM as i32))
    }

    /// Whether the object to remove did not exist.
    pub(super) fn is_gone(&self) -> bool {
        match self {
            Self::Missing(..) => true,
            Self::Refused { source, .. } => {
                let gone = [Errno::ENOENT, Errno::ESRCH, Errno::ENODEV, Errno::EADDRNOTAVAIL];
                source.raw_os_error().is_some_and(|error| gone.contains(&Errno::from_raw(error)))
            }
            Self::Socket(_) | Self::Request(_) | Self::Answer(_) => false,
        }
    }
}

/// The priority of routing rules, directly before the main table. Without one, a new rule would precede those of other programs.
const RULE_PRIORITY: u32 = 32_765;
/// Link monitoring interval of a bond, in milliseconds.
const BOND_CHECK_MS: u32 = 100;

/// Sets an interface up or down.
pub fn set_up(link: LinkIndex, up: bool) -> Result<(), NetlinkError> {
    let mut message = LinkMessage::default();
    message.header.index = link.0;
    message.header.flags = if up { LinkFlags::Up } else { LinkFlags::empty() };
    message.header.change_mask = LinkFlags::Up;
    let what = if up { "set the interface up" } else { "set the interface down" };
    request(what, RouteNetlinkMessage::SetLink(message), 0)
}

/// Returns how often the link of an interface has dropped or returned.
pub fn carrier_changes(link: LinkIndex) -> Result<u32, NetlinkError> {
    let mut message = LinkMessage::default();
    message.header.index = link.0;
    let answer = ask(NETLINK_ROUTE, "describe the interface", RouteNetlinkMessage::GetLink(message), 0)?;
    let Some(RouteNetlinkMessage::NewLink(described)) = answer else { return Ok(0) };
    let changes = described.attributes.into_iter().find_map(|attribute| match attribute {
        LinkAttribute::CarrierChanges(changes) => Some(changes),
        _ => None,
    });
    Ok(changes.unwrap_or(0))
}

/// Makes a bond, a bridge, a VLAN or an InfiniBand partition.
pub fn create(name: &str, kind: &Kind) -> Result<(), NetlinkError> {
    let mut message = LinkMessage::default();
    message.attributes.push(LinkAttribute::IfName(name.to_owned()));
    let own = |mac: &Option<Mac>| mac.map(|mac| LinkAttribute::Address(mac.0.to_vec()));
    let info = match kind {
        Kind::Port => return Ok(()),
        Kind::Bond { mode, mac, options } => {
            message.attributes.extend(own(mac));
            vec![LinkInfo::Kind(InfoKind::Bond), LinkInfo::Data(InfoData::Bond(bond(*mode, options)?))]
        }
        Kind::Bridge { mac } => {
            message.attributes.extend(own(mac));
            vec![LinkInfo::Kind(InfoKind::Bridge)]
        }
        Kind::Vlan { on, id } => {
            message.attributes.push(LinkAttribute::Link(LinkIndex::of(on)?.0));
            vec![LinkInfo::Kind(InfoKind::Vlan), LinkInfo::Data(InfoData::Vlan(vec![InfoVlan::Id(*id)]))]
        }
        Kind::Partition { on, key } => {
            message.attributes.push(LinkAttribute::Link(LinkIndex::of(on)?.0));
            infiniband(InfoIpoib::Pkey(*key))
        }
    };
    message.attributes.push(LinkAttribute::LinkInfo(info));
    request("create the interface", RouteNetlinkMessage::NewLink(message), NLM_F_CREATE | NLM_F_EXCL)
}

fn bond(mode: BondMode, options: &BondOptions) -> Result<Vec<InfoBond>, NetlinkError> {
    let (mode, spreads) = match mode {
        BondMode::Lacp => (KernelMode::Ieee8023Ad, true),
        BondMode::BalanceXor => (KernelMode::BalanceXor, true),
        BondMode::ActiveBackup => (KernelMode::ActiveBackup, false),
        BondMode::BalanceRr => (KernelMode::BalanceRr, false),
        BondMode::BalanceTlb => (KernelMode::BalanceTlb, false),
        BondMode::BalanceAlb => (KernelMode::BalanceAlb, false),
        BondMode::Broadcast => (KernelMode::Broadcast, false),
    };
    let mut info = vec![InfoBond::Mode(mode), InfoBond::MiiMon(BOND_CHECK_MS)];
    // Spread connections across ports; the kernel's default policy hashes only MAC addresses.
    let policy = options.hash_policy.or(spreads.then_some(HashPolicy::Layer34)).map(|policy| match policy {
        HashPolicy::Layer2 => BondXmitHashPolicy::Layer2,
        HashPolicy::Layer23 => BondXmitHashPolicy::Layer23,
        HashPolicy::Layer34 => BondXmitHashPolicy::Layer34,
        HashPolicy::Encap23 => BondXmitHashPolicy::Encap23,
        HashPolicy::Encap34 => BondXmitHashPolicy::Encap34,
    });
    info.extend(policy.map(InfoBond::XmitHashPolicy));
    info.extend(options.lacp_rate.map(|rate| match rate {
        LacpRate::Slow => InfoBond::AdLacpRate(BondLacpRate::Slow),
        LacpRate::Fast => InfoBond::AdLacpRate(BondLacpRate::Fast),
    }));
    // The kernel keeps the name until this port joins.
    let primary = options.primary.as_deref().map(LinkIndex::of).transpose()?;
    info.extend(primary.map(|port| InfoBond::Primary(port.0)));
    Ok(info)
}

fn infiniband(setting: InfoIpoib) -> Vec<LinkInfo> {
    vec![LinkInfo::Kind(InfoKind::Ipoib), LinkInfo::Data(InfoData::Ipoib(vec![setting]))]
}

/// Sets the transport mode of an InfiniBand interface.
pub(super) fn set_infiniband_mode(link: LinkIndex, mode: InfinibandMode) -> Result<(), NetlinkError> {
    let mode = match mode {
        InfinibandMode::Datagram => IpoibMode::Datagram,
        InfinibandMode::Connected => IpoibMode::Connected,
    };
    let mut message = LinkMessage::default();
    message.header.index = link.0;
    message.attributes.push(LinkAttribute::LinkInfo(infiniband(InfoIpoib::Mode(mode))));
    // Only `NewLink`, and not `SetLink`, reaches the driver's own settings.
    request("set the InfiniBand mode", RouteNetlinkMessage::NewLink(message), 0)
}

/// Deletes a virtual interface.
pub fn delete(link: LinkIndex) -> Result<(), NetlinkError> {
    let mut message = LinkMessage::default();
    message.header.index = link.0;
    request("delete the interface", RouteNetlinkMessage::DelLink(message), 0)
}

/// Adds an interface to a bond or bridge, or removes it if `master` is `None`.
pub(super) fn set_master(link: LinkIndex, master: Option<LinkIndex>) -> Result<(), NetlinkError> {
    let what = if master.is_some() {
        "add the port to the bond or bridge"
    } else {
        "remove the port from the bond or bridge"
    };
    change(what, link, LinkAttribute::Controller(master.map_or(0, |master| master.0)))
}

/// Sets the MTU of an interface in bytes.
pub(super) fn set_mtu(link: LinkIndex, mtu: u32) -> Result<(), NetlinkError> {
    change("set this MTU", link, LinkAttribute::Mtu(mtu))
}

/// Gives an interface another name. Before Linux 6.2 it must be down for that, and it stays down.
pub(super) fn rename(link: LinkIndex, name: &str) -> Result<(), NetlinkError> {
    let attempt = || change("rename the interface", link, LinkAttribute::IfName(name.to_owned()));
    let done = match attempt() {
        Err(NetlinkError::Refused { source, .. }) if source.kind() == io::ErrorKind::ResourceBusy => {
            set_up(link, false)?;
            attempt()
        }
        done => done,
    };
    match done {
        // udev may have given the NIC that name as an alternative one.
        Err(error) if error.already_exists() && LinkIndex::of(name).is_ok_and(|owner| owner == link) => {
            let mut message = LinkMessage::default();
            message.header.index = link.0;
            message.attributes.push(LinkAttribute::PropList(vec![Prop::AltIfName(name.to_owned())]));
            request("remove the alternative name", RouteNetlinkMessage::DelLinkProp(message), 0)?;
            attempt()
        }
        done => done,
    }
}

/// Sets the MAC address of an interface.
pub fn set_mac_address(link: LinkIndex, mac: Mac) -> Result<(), NetlinkError> {
    change("set the MAC address", link, LinkAttribute::Address(mac.0.to_vec()))
}

fn change(what: &'static str, link: LinkIndex, attribute: LinkAttribute) -> Result<(), NetlinkError> {
    let mut message = LinkMessage::default();
    message.header.index = link.0;
    message.attributes.push(attribute);
    request(what, RouteNetlinkMessage::SetLink(message), 0)
}

/// Adds an address to an interface, or keeps it if it is there.
pub fn add_address(link: LinkIndex, address: IpNet) -> Result<(), NetlinkError> {
    let message = RouteNetlinkMessage::NewAddress(address_message(link, address));
    request("set the address", message, NLM_F_CREATE | NLM_F_REPLACE)
}

/// Like [`add_address`], but without duplicate address detection, so that the address can be used at once.
pub(super) fn add_untested_address(link: LinkIndex, address: Ipv6Net) -> Result<(), NetlinkError> {
    let mut message = address_message(link, address.into());
    message.header.flags = AddressHeaderFlags::NoDad;
    request("set the address", RouteNetlinkMessage::NewAddress(message), NLM_F_CREATE | NLM_F_REPLACE)
}

/// Removes an address from an interface.
pub fn remove_address(link: LinkIndex, address: IpNet) -> Result<(), NetlinkError> {
    request("remove the address", RouteNetlinkMessage::DelAddress(address_message(link, address)), 0)
}

/// Removes all IPv4 addresses of an interface, also those with a label such as `eth0:1`.
pub(super) fn clear(name: &str) -> Result<(), NetlinkError> {
    let link = LinkIndex::of(name)?;
    let known = pxe::netlink::addresses()?;
    for own in known.iter().filter(|own| own.index == link.0 && own.address.addr().is_ipv4()) {
        match remove_address(link, own.address) {
            // Removing one address may remove another, or the image's network manager may remove it first.
            Err(error) if !error.is_gone() => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

fn family(address: IpAddr) -> AddressFamily {
    if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 }
}

fn address_message(link: LinkIndex, address: IpNet) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = family(address.addr());
    message.header.prefix_len = address.prefix_len();
    message.header.index = link.0;
    message.attributes.push(AddressAttribute::Local(address.addr()));
    message.attributes.push(AddressAttribute::Address(address.addr()));
    // Networks with prefix 31 or 32 have no broadcast address (RFC 3021).
    if let IpNet::V4(address) = address
        && address.prefix_len() < 31
    {
        message.attributes.push(AddressAttribute::Broadcast(address.broadcast()));
    }
    message
}

/// Sets a route over an interface, and replaces an earlier one with the same destination and metric.
///
/// The router may lie outside of the interface's own networks, as some sites require.
pub fn set_route(link: LinkIndex, route: &Route) -> Result<(), NetlinkError> {
    let message = RouteNetlinkMessage::NewRoute(route_message(link, route));
    request("set the route", message, NLM_F_CREATE | NLM_F_REPLACE)
}

/// Adds the route to the subnet of an address as the kernel does, which also removes it with the address.
pub(super) fn add_subnet_route(link: LinkIndex, address: Ipv4Net) -> Result<(), NetlinkError> {
    let route = Route { to: address.trunc().into(), via: None, table: None, metric: None };
    let mut message = route_message(link, &route);
    message.header.protocol = RouteProtocol::Kernel;
    message.attributes.push(RouteAttribute::PrefSource(RouteAddress::Inet(address.addr())));
    request("set the route", RouteNetlinkMessage::NewRoute(message), NLM_F_CREATE | NLM_F_APPEND)
}

/// Where the kernel sends a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RouteLookup {
    Through(LinkIndex),
    /// The destination is an address of this computer.
    Local,
    Nowhere,
}

/// Asks the kernel how it would route a packet, with all its rules and tables, as `ip route get` does.
pub(super) fn route_to(to: IpAddr, from: IpAddr) -> Result<RouteLookup, NetlinkError> {
    let mut message = RouteMessage::default();
    message.header.address_family = family(to);
    message.header.destination_prefix_length = IpNet::from(to).prefix_len();
    message.header.source_prefix_length = IpNet::from(from).prefix_len();
    message.attributes = vec![RouteAttribute::Destination(to.into()), RouteAttribute::Source(from.into())];
    let route = match ask(NETLINK_ROUTE, "find the route", RouteNetlinkMessage::GetRoute(message), 0) {
        Ok(Some(RouteNetlinkMessage::NewRoute(route))) => route,
        Ok(_) | Err(NetlinkError::Refused { .. }) => return Ok(RouteLookup::Nowhere),
        Err(error) => return Err(error),
    };
    if route.header.kind == RouteType::Local {
        return Ok(RouteLookup::Local);
    }
    let interface = route.attributes.into_iter().find_map(|attribute| match attribute {
        RouteAttribute::Oif(index) => Some(LinkIndex(index)),
        _ => None,
    });
    Ok(interface.map_or(RouteLookup::Nowhere, RouteLookup::Through))
}

/// Removes a route.
pub(super) fn remove_route(link: LinkIndex, route: &Route) -> Result<(), NetlinkError> {
    request("remove the route", RouteNetlinkMessage::DelRoute(route_message(link, route)), 0)
}

fn route_message(link: LinkIndex, route: &Route) -> RouteMessage {
    let address = |address: IpAddr| match address {
        IpAddr::V4(address) => RouteAddress::Inet(address),
        IpAddr::V6(address) => RouteAddress::Inet6(address),
    };
    let mut message = RouteMessage::default();
    message.header.address_family = family(route.to.addr());
    message.header.destination_prefix_length = route.to.prefix_len();
    message.header.table = RouteHeader::RT_TABLE_MAIN;
    message.header.protocol = RouteProtocol::Boot;
    message.header.kind = RouteType::Unicast;
    message.header.scope = if route.via.is_some() { RouteScope::Universe } else { RouteScope::Link };
    if route.to.prefix_len() > 0 {
        message.attributes.push(RouteAttribute::Destination(address(route.to.network())));
    }
    if let Some(via) = route.via {
        message.header.flags = RouteFlags::OnLink;
        message.attributes.push(RouteAttribute::Gateway(address(via)));
    }
    message.attributes.push(RouteAttribute::Oif(link.0));
    message.attributes.extend(route.metric.map(RouteAttribute::Priority));
    if let Some(table) = route.table {
        message.header.table = RouteHeader::RT_TABLE_UNSPEC;
        message.attributes.push(RouteAttribute::Table(table));
    }
    message
}

/// Adds a source-based routing rule.
pub(super) fn add_rule(rule: &Rule) -> Result<(), NetlinkError> {
    let mut message = rule_message(rule);
    message.attributes.push(RuleAttribute::Priority(RULE_PRIORITY));
    request("add the rule", RouteNetlinkMessage::NewRule(message), NLM_F_CREATE | NLM_F_EXCL)
}

/// Removes a source-based routing rule.
pub(super) fn remove_rule(rule: &Rule) -> Result<(), NetlinkError> {
    request("remove the rule", RouteNetlinkMessage::DelRule(rule_message(rule)), 0)
}

fn rule_message(rule: &Rule) -> RuleMessage {
    let mut message = RuleMessage::default();
    message.header.family = family(rule.from);
    message.header.src_len = if rule.from.is_ipv4() { 32 } else { 128 };
    message.header.action = RuleAction::ToTable;
    message.attributes = vec![RuleAttribute::Source(rule.from), RuleAttribute::Table(rule.table)];
    message
}

fn request(what: &'static str, message: RouteNetlinkMessage, flags: u16) -> Result<(), NetlinkError> {
    ask(NETLINK_ROUTE, what, message, flags | NLM_F_ACK).map(drop)
}

/// Sends one request and reads its answer, or the acknowledgement (RFC 3549, section 2.3.2).
pub(super) fn ask<M>(
    protocol: i32,
    what: &'static str,
    message: M,
    flags: u16,
) -> Result<Option<M>, NetlinkError>
where
    M: NetlinkMessagePayload + NetlinkDeserializable,
{
    let socket = send(protocol, message, flags)?;
    let (answer, _) = socket.recv_from_full()?;
    match NetlinkMessage::<M>::deserialize(&answer)?.payload {
        NetlinkPayload::Error(error) if !error.is_ack() => {
            Err(NetlinkError::Refused { what, source: error.to_io() })
        }
        NetlinkPayload::InnerMessage(answer) => Ok(Some(answer)),
        _ => Ok(None),
    }
}

/// Requests all objects of a kind, and calls `take` with the payload of each. Fails if they change meanwhile.
///
/// The caller decodes what it needs: a library would refuse a whole interface for one attribute of a newer kernel.
pub(super) fn dump(message: RouteNetlinkMessage, mut take: impl FnMut(&[u8])) -> Result<(), NetlinkError> {
    pxe::netlink::dump(NETLINK_ROUTE, &encode(message, NLM_F_DUMP)?, &mut take).map_err(failed_dump)
}

fn failed_dump(source: io::Error) -> NetlinkError {
    NetlinkError::Refused { what: "list the network's settings", source }
}

/// Sends a request, and returns the socket that gets the answer.
fn send(protocol: i32, message: impl NetlinkMessagePayload, flags: u16) -> Result<Socket, NetlinkError> {
    let socket = Socket::new(protocol)?;
    socket.bind_auto()?;
    socket.connect(&SocketAddr::new(0, 0))?;
    socket.send(&encode(message, flags)?, 0)?;
    Ok(socket)
}

fn encode(message: impl NetlinkMessagePayload, flags: u16) -> Result<Vec<u8>, NetlinkError> {
    let mut header = NetlinkHeader::default();
    header.flags = NLM_F_REQUEST | flags;
    let mut bytes = Vec::new();
    NetlinkMessage::new(header, NetlinkPayload::InnerMessage(message)).emit(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::ffi::OsStr;
    use std::net::{TcpListener, TcpStream};
    use std::time::Duration;

    use netlab::{Host, Lab};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    fn by(router: [u8; 4]) -> Route {
        Route::default_via(IpAddr::from(router))
    }

    fn run(host: &Host, program: impl AsRef<OsStr>, args: &[&str]) {
        let output = host.command(program).args(args).output().unwrap();
        assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    }

    #[test]
    fn a_list_that_changes_while_it_is_read_counts_as_interrupted() {
        assert!(failed_dump(io::ErrorKind::Interrupted.into()).is_interrupted());
        assert!(NetlinkError::Socket(io::ErrorKind::Interrupted.into()).is_interrupted());
        assert!(!failed_dump(Errno::EPERM.into()).is_interrupted());
    }

    #[test]
    fn a_machine_reaches_a_peer_in_another_network_through_the_gateway() {
        if !netlab::ready_or_skip().unwrap() {
            return;
        }
        let lab = Lab::new("router").unwrap();
        let switch = lab.switch("sw0").unwrap();
        let host = |name: &str, address: &str| lab.host_at(name, address.parse().unwrap(), &switch).unwrap();
        let peer = host("peer", "10.77.0.1/24");
        let router = host("router", "10.77.0.2/24");
        router.add_address("10.88.0.1/24".parse().unwrap()).unwrap();
        run(&router, "sysctl", &["-qw", "net.ipv4.ip_forward=1"]);
        run(&peer, "ip", &["route", "add", "10.88.0.0/16", "via", "10.77.0.2"]);
        let listener = peer.run_in(|| TcpListener::bind("10.77.0.1:80")).unwrap().unwrap();

        let machine = lab.host("machine", &switch).unwrap();
        let reached = machine.run_in(|| {
            let link = LinkIndex(nix::net::if_::if_nametoindex(machine.interface()).unwrap());
            set_up(link, true).unwrap();
            add_address(link, "10.88.0.9/24".parse().unwrap()).unwrap();
            for refused in [[10, 88, 0, 9], [10, 88, 0, 255]] {
                let error = set_route(link, &by(refused)).unwrap_err();
                assert_matches!(error, NetlinkError::Refused { .. });
            }
            // A phase may run again, perhaps with another gateway.
            for gateway in [[10, 88, 0, 7], [10, 88, 0, 1], [10, 88, 0, 1]] {
                set_route(link, &by(gateway)).unwrap();
            }
            TcpStream::connect_timeout(&listener.local_addr().unwrap(), TIMEOUT)
        });
        let routes = machine.namespace().ip(&["route", "show", "default"]).unwrap();
        reached.unwrap().unwrap_or_else(|error| panic!("{error}: {routes}"));
        assert_eq!(routes.lines().count(), 1, "{routes}");

        // An address with prefix 32: the gateway lies outside.
        let alone = lab.host("alone", &switch).unwrap();
        let set = alone.run_in(|| {
            let link = LinkIndex(nix::net::if_::if_nametoindex(alone.interface()).unwrap());
            set_up(link, true)?;
            add_address(link, "10.88.0.10/32".parse().unwrap())?;
            set_route(link, &by([10, 88, 0, 1]))
        });
        set.unwrap().unwrap();
    }
}
