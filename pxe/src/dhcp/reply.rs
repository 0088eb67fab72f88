//! Encodes replies: decides which fields and options each class of client gets.
//!
//! Owns the order of fields and options, sizes and padding. Does not decide whether to reply, nor with which address.

use std::borrow::Cow;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::time::Duration;

use dhcproto::v4::MAGIC;

use super::class::{Client, ClientClass};
use super::config::{ProxyStyle, Settings, Subnet};
use super::loader::Loader;
use super::packet::{BOOT_REPLY, IPXE_OPTIONS, MessageType, NAME_END, OptionCode, Packet};
use super::probe;

/// Shortest reply: BOOTP clients and old ROMs drop shorter ones (RFC 951 §3, RFC 1542 §2.1).
const MIN_REPLY: usize = 300;
/// Longest reply to a client that names no limit: a datagram of 576 bytes without IP and UDP headers (RFC 2131 §2).
const DEFAULT_LIMIT: usize = 576 - IP_UDP_HEADERS;
/// Longest reply to any client: one Ethernet frame, although EDK2 announces a limit of 65280 bytes.
const MAX_LIMIT: usize = 1500 - IP_UDP_HEADERS;
const IP_UDP_HEADERS: usize = 28;
/// Marks the end of the options.
const END: u8 = 255;
/// Longest value that fits an option's length byte.
const MAX_PART: usize = 255;
/// The `file` field holds 128 bytes with its NUL (RFC 2131 §2).
const MAX_FILE_FIELD: usize = 127;

/// PXE discovery control with bit 3 set: "take the boot file from this offer" (PXE 2.1 §2.2.3, option 43 sub-option 6).
const BYPASS_DISCOVERY: &[u8] = &[6, 1, 8, 255];
/// The boot menu in option 43 that a Raspberry Pi's ROM expects; it accepts no other bytes.
const RASPBERRY_PI_MENU: &[u8] = b"\x06\x01\x03\x0a\x04\x00PXE\x09\x14\x00\x00\x11Raspberry Pi Boot\xff";
/// iPXE sub-option 176: "do not wait for ProxyDHCP". Saves 3 s.
const IPXE_NO_PROXY: &[u8] = &[176, 1, 1];

/// The content of a reply.
#[derive(Debug, Clone, Copy)]
pub(super) enum Answer<'a> {
    /// An OFFER or ACK with an address; `shared` if other DHCP servers answer on this link.
    Lease { kind: MessageType, address: Ipv4Addr, lifetime: Duration, subnet: &'a Subnet, shared: bool },
    /// An ACK to an INFORM: options without address or lease time (RFC 2131 §4.3.5).
    Inform { subnet: &'a Subnet },
    /// A NAK with a reason.
    Nak { why: &'a str },
    /// An OFFER, or on port 4011 an ACK, with a boot file and no address.
    Proxy { kind: MessageType },
    /// An OFFER or ACK with a dummy address, which ends iPXE's wait for DHCPv4 in a fabric without IPv4.
    /// It has no netmask, because that would end up on the kernel command line.
    Placeholder { kind: MessageType, address: Ipv4Addr },
}

/// Encodes the reply to `packet`, padded to [`MIN_REPLY`] and within the client's size limit.
pub(super) fn write(settings: &Settings, packet: &Packet, client: &Client, answer: Answer<'_>) -> Vec<u8> {
    let boot_file = match answer {
        Answer::Nak { .. } | Answer::Placeholder { .. } => None,
        Answer::Lease { shared: false, .. } => {
            boot_file(settings, client).or_else(|| notice(settings, client))
        }
        _ => boot_file(settings, client),
    };
    let mut bytes = Vec::with_capacity(DEFAULT_LIMIT);
    header(&mut bytes, settings, packet, client, answer, boot_file.as_deref());
    let mut options = Options { bytes: &mut bytes, optional: Vec::new() };
    push_all(&mut options, settings, packet, client, answer, boot_file.as_deref());
    // RFC 3046 §2.2: the relay's option is returned unchanged, as the last one.
    let mut last = Vec::new();
    if let Some(relay) = packet.option(OptionCode::RelayAgentInformation) {
        write_option(&mut last, OptionCode::RelayAgentInformation.into(), relay);
    }
    let limit = size_limit(packet) - size_of_val(&END);
    while options.bytes.len() + last.len() > limit && options.drop_optional() {}
    bytes.extend_from_slice(&last);
    bytes.push(END);
    bytes.resize(bytes.len().max(MIN_REPLY), 0);
    bytes
}

/// Returns the boot file of a client.
pub(super) fn boot_file(settings: &Settings, client: &Client) -> Option<String> {
    loader(settings, client)?.boot_file(file_server(settings, client)?, settings.config.http_port)
}

/// Returns the boot URL of a DHCPv6 client. Without a loader, the URL has a file name that states the reason.
pub(super) fn boot_url(settings: &Settings, client: &Client) -> Option<String> {
    let file = loader(settings, client).or(settings.config.loaders.notice(client.class))?;
    file.ipv6_url(settings.ipv6_of(file_server(settings, client)?)?, settings.config.http_port)
}

/// Returns the notice for a client without a loader: a boot file name that states why the client cannot boot.
fn notice(settings: &Settings, client: &Client) -> Option<String> {
    let file = settings.config.loaders.notice(client.class).filter(|_| loader(settings, client).is_none())?;
    file.boot_file(settings.config.server, settings.config.http_port)
}

/// Returns the node that has the boot file of a client; `None` if no node has it.
fn file_server(settings: &Settings, client: &Client) -> Option<Ipv4Addr> {
    let own = Some(settings.config.server);
    if settings.missing_files.is_empty() {
        return own;
    }
    let file = loader(settings, client).and_then(Loader::file);
    file.and_then(|file| settings.missing_files.get(file).copied()).unwrap_or(own)
}

/// Returns the server that a reply names for files, as an address and as text.
fn next_server<'a>(settings: &'a Settings, client: &Client) -> (Ipv4Addr, Cow<'a, str>) {
    match file_server(settings, client) {
        Some(other) if other != settings.config.server => (other, other.to_string().into()),
        _ => (settings.config.server, settings.server_name.as_str().into()),
    }
}

/// Returns the loader of a client: the one in its reservation, else the default of its class.
fn loader<'a>(settings: &'a Settings, client: &Client) -> Option<&'a Loader> {
    let own = settings.reservation(&client.identity());
    let own = own.and_then(|reservation| reservation.overrides.loaders.get(client.class));
    own.or_else(|| settings.config.loaders.get(client.class))
}

fn size_limit(packet: &Packet) -> usize {
    let named = packet.u16_option(OptionCode::MaxMessageSize).map_or(0, usize::from);
    named.saturating_sub(IP_UDP_HEADERS).clamp(DEFAULT_LIMIT, MAX_LIMIT)
}

/// Writes the fixed fields and the cookie (RFC 2131 §2).
fn header(
    bytes: &mut Vec<u8>,
    settings: &Settings,
    packet: &Packet,
    client: &Client,
    answer: Answer<'_>,
    boot_file: Option<&str>,
) {
    let none = Ipv4Addr::UNSPECIFIED;
    let (ciaddr, yiaddr) = match answer {
        Answer::Lease { kind: MessageType::Ack, address, .. } => (packet.ciaddr, address),
        Answer::Lease { address, .. } | Answer::Placeholder { address, .. } => (none, address),
        Answer::Inform { .. } => (packet.ciaddr, none),
        Answer::Nak { .. } | Answer::Proxy { .. } => (none, none),
    };
    // RFC 2131 §4.3.2: the relay must broadcast a NAK, because the client's address is wrong.
    let to_all = matches!(answer, Answer::Nak { .. }) && !packet.giaddr.is_unspecified();
    let flags = packet.flags | if to_all { 0x8000 } else { 0 };
    // A Raspberry Pi needs a TFTP server and no file name.
    let raspberry_pi = client.class == ClientClass::RaspberryPi && !matches!(answer, Answer::Nak { .. });
    // If option 54 names the relay (RFC 5107), only `siaddr` tells the client the address of a node.
    let serves =
        boot_file.is_some() || raspberry_pi || server_id(settings, packet, answer) != settings.config.server;
    let (siaddr, sname) = if serves { next_server(settings, client) } else { (none, "".into()) };
    let length = u8::try_from(packet.chaddr().len()).unwrap_or_default();

    bytes.extend_from_slice(&[BOOT_REPLY, packet.hardware_type, length, 0]);
    bytes.extend_from_slice(&packet.xid.to_be_bytes());
    bytes.extend_from_slice(&[0, 0]);
    bytes.extend_from_slice(&flags.to_be_bytes());
    for address in [ciaddr, yiaddr, siaddr, packet.giaddr] {
        bytes.extend_from_slice(&address.octets());
    }
    put_text::<16>(bytes, packet.chaddr());
    put_text::<{ 64 - NAME_END }>(bytes, sname.as_bytes());
    // The last bytes of `sname` mark the reply as a node's, and name its fabric.
    bytes.extend_from_slice(&probe::mark(settings.config.fabric));
    let file = boot_file.filter(|file| file.len() <= MAX_FILE_FIELD).unwrap_or_default();
    put_text::<128>(bytes, file.as_bytes());
    bytes.extend_from_slice(&MAGIC);
}

/// Appends a field of `WIDTH` bytes, padded with zeros.
fn put_text<const WIDTH: usize>(bytes: &mut Vec<u8>, text: &[u8]) {
    let mut field = [0; WIDTH];
    field.iter_mut().zip(text).for_each(|(to, from)| *to = *from);
    bytes.extend_from_slice(&field);
}

/// Appends options to a reply. Inlining saves calls of `memcpy`, which musl runs slowly for a few bytes.
struct Options<'a> {
    bytes: &'a mut Vec<u8>,
    /// The byte ranges of options that are left out if the reply gets too long.
    optional: Vec<Range<usize>>,
}

impl Options<'_> {
    #[inline]
    fn needed(&mut self, code: OptionCode, value: &[u8]) {
        write_option(self.bytes, code.into(), value);
    }

    #[inline]
    fn optional(&mut self, code: impl Into<u8>, value: &[u8]) {
        let start = self.bytes.len();
        write_option(self.bytes, code.into(), value);
        self.optional.push(start..self.bytes.len());
    }

    fn addresses(&mut self, code: OptionCode, addresses: &[Ipv4Addr]) {
        let value: Vec<u8> = addresses.iter().flat_map(Ipv4Addr::octets).collect();
        self.needed(code, &value);
    }

    /// Drops the last optional option; false if there is none.
    fn drop_optional(&mut self) -> bool {
        self.optional.pop().map(|place| self.bytes.drain(place)).is_some()
    }
}

/// Appends an option; splits values of more than 255 bytes (RFC 3396).
#[inline]
fn write_option(bytes: &mut Vec<u8>, code: u8, mut value: &[u8]) {
    while let Some((part, rest @ [_, ..])) = value.split_at_checked(MAX_PART) {
        write_part(bytes, code, part);
        value = rest;
    }
    write_part(bytes, code, value);
}

#[inline]
fn write_part(bytes: &mut Vec<u8>, code: u8, part: &[u8]) {
    bytes.extend_from_slice(&[code, u8::try_from(part.len()).unwrap_or(u8::MAX)]);
    bytes.extend_from_slice(part);
}

/// Adds all options except the relay's.
fn push_all(
    options: &mut Options<'_>,
    settings: &Settings,
    packet: &Packet,
    client: &Client,
    answer: Answer<'_>,
    boot_file: Option<&str>,
) {
    options.needed(OptionCode::MessageType, &[message_type(answer).into()]);
    options.needed(OptionCode::ServerIdentifier, &server_id(settings, packet, answer).octets());
    match answer {
        Answer::Lease { lifetime, subnet, shared, .. } => {
            push_times(options, lifetime);
            push_subnet(options, settings, client, subnet);
            push_boot(options, settings, client, boot_file);
            push_full(options, packet, client, shared);
        }
        Answer::Inform { subnet } => {
            push_subnet(options, settings, client, subnet);
            push_boot(options, settings, client, boot_file);
        }
        Answer::Nak { why } => options.optional(OptionCode::Message, why.as_bytes()),
        Answer::Placeholder { .. } => {
            push_times(options, settings.config.times.boot);
            options.needed(IPXE_OPTIONS, IPXE_NO_PROXY);
        }
        Answer::Proxy { .. } => {
            push_boot(options, settings, client, boot_file);
            push_proxy(options, settings, client);
        }
    }
    // Echo the machine id (RFC 4578 §2.3) and the client id (RFC 6842).
    let machine = packet.option(OptionCode::ClientMachineIdentifier).filter(|_| client.class.boots());
    let client_id = packet.option(OptionCode::ClientIdentifier);
    for (code, value) in
        [(OptionCode::ClientMachineIdentifier, machine), (OptionCode::ClientIdentifier, client_id)]
    {
        if let Some(value) = value.filter(|value| !value.is_empty()) {
            options.needed(code, value);
        }
    }
}

/// Returns the server identifier (option 54): the relay's address if the relay asks for that (RFC 5107), else this node's.
/// A proxy always names itself, because firmware then asks port 4011 of that address, which no relay forwards.
fn server_id(settings: &Settings, packet: &Packet, answer: Answer<'_>) -> Ipv4Addr {
    match answer {
        Answer::Proxy { .. } => settings.config.server,
        _ => packet.server_override().unwrap_or(settings.config.server),
    }
}

fn message_type(answer: Answer<'_>) -> MessageType {
    match answer {
        Answer::Lease { kind, .. } | Answer::Proxy { kind } | Answer::Placeholder { kind, .. } => kind,
        Answer::Inform { .. } => MessageType::Ack,
        Answer::Nak { .. } => MessageType::Nak,
    }
}

/// Adds the lease time, and the times to renew and rebind at 1/2 and 7/8 of it (RFC 2131 §4.4.5).
fn push_times(options: &mut Options<'_>, lifetime: Duration) {
    let seconds = u32::try_from(lifetime.as_secs()).unwrap_or(u32::MAX);
    options.needed(OptionCode::AddressLeaseTime, &seconds.to_be_bytes());
    options.optional(OptionCode::Renewal, &(seconds / 2).to_be_bytes());
    options.optional(OptionCode::Rebinding, &(seconds - seconds / 8).to_be_bytes());
}

/// Adds the subnet's options. Options of the client's reservation replace them.
fn push_subnet(options: &mut Options<'_>, settings: &Settings, client: &Client, subnet: &Subnet) {
    let reservation = settings.reservation(&client.identity());
    let own = reservation.map(|reservation| &reservation.overrides.options);
    let is_own = |code: u8| own.is_some_and(|own| own.contains_key(&code));
    options.needed(OptionCode::SubnetMask, &subnet.network.mask().octets());
    // A router that is a client gets its default route from elsewhere.
    let is_router = reservation
        .and_then(|reservation| reservation.address)
        .is_some_and(|own| subnet.routers.contains(&own));
    if !subnet.routers.is_empty() && !is_router && !is_own(OptionCode::Router.into()) {
        options.addresses(OptionCode::Router, &subnet.routers);
    }
    if !subnet.name_servers.is_empty() && !is_own(OptionCode::DomainNameServer.into()) {
        options.addresses(OptionCode::DomainNameServer, &subnet.name_servers);
    }
    if let Some(domain) = subnet.domain.as_ref().filter(|_| !is_own(OptionCode::DomainName.into())) {
        options.optional(OptionCode::DomainName, domain.as_bytes());
    }
    let name = reservation.and_then(|reservation| reservation.name.as_ref());
    if let Some(name) = name.filter(|_| !is_own(OptionCode::Hostname.into())) {
        options.optional(OptionCode::Hostname, name.as_bytes());
    }
    // A Raspberry Pi boots with its own menu only.
    let is_menu =
        |code: u8| code == u8::from(OptionCode::VendorExtensions) && client.class == ClientClass::RaspberryPi;
    let general = subnet.options.iter().filter(|(code, _)| !is_own(**code));
    for (&code, value) in general.chain(own.into_iter().flatten()).filter(|(code, _)| !is_menu(**code)) {
        options.optional(code, value);
    }
}

/// Adds TFTP server and boot file. They equal the header's fields: EDK2 reads option 67, other firmware the header.
fn push_boot(options: &mut Options<'_>, settings: &Settings, client: &Client, boot_file: Option<&str>) {
    let (_, server) = next_server(settings, client);
    let server = server.as_bytes();
    let Some(file) = boot_file else {
        if client.class == ClientClass::RaspberryPi {
            options.needed(OptionCode::TFTPServerName, server);
        }
        return;
    };
    if !matches!(client.class, ClientClass::UefiHttp { .. }) {
        options.optional(OptionCode::TFTPServerName, server);
    }
    let mut file = file.as_bytes().to_vec();
    if reads_file_as_c_string(settings, client) {
        file.push(0);
    }
    options.needed(OptionCode::BootfileName, &file);
}

/// Whether option 67 must end with a NUL: some PXE ROMs read beyond it otherwise. dnsmasq sends one to all ROMs. A
/// Raspberry Pi and HTTP clients get none.
fn reads_file_as_c_string(settings: &Settings, client: &Client) -> bool {
    let firmware = matches!(client.class, ClientClass::BiosPxe | ClientClass::UefiPxe { .. });
    firmware && matches!(loader(settings, client), Some(Loader::Tftp(_)))
}

/// Adds the vendor options of a reply with an address. PXE firmware gets no vendor class here: with it and without
/// option 43, EDK2 would ask port 4011.
fn push_full(options: &mut Options<'_>, packet: &Packet, client: &Client, shared: bool) {
    match client.class {
        ClientClass::UefiHttp { .. } | ClientClass::RaspberryPi => push_required_class(options, client),
        class if class.is_ipxe() => {
            options.needed(IPXE_OPTIONS, IPXE_NO_PROXY);
            // Among the offers of several servers iPXE prefers one with its own vendor class; other ROMs reject it.
            if let Some(vendor_class) = packet.option(OptionCode::ClassIdentifier).filter(|_| shared) {
                options.needed(OptionCode::ClassIdentifier, vendor_class);
            }
        }
        _ => {}
    }
}

/// Adds the vendor options of a reply without an address.
fn push_proxy(options: &mut Options<'_>, settings: &Settings, client: &Client) {
    match client.class {
        ClientClass::UefiHttp { .. } | ClientClass::RaspberryPi => push_required_class(options, client),
        class => {
            options.needed(OptionCode::ClassIdentifier, b"PXEClient");
            // iPXE takes file and server from the offer in either style.
            if settings.config.proxy_style == ProxyStyle::Bypass || class.is_ipxe() {
                options.needed(OptionCode::VendorExtensions, BYPASS_DISCOVERY);
            }
        }
    }
}

/// Adds the vendor class without which HTTP firmware and Raspberry Pis drop a reply.
fn push_required_class(options: &mut Options<'_>, client: &Client) {
    if client.class == ClientClass::RaspberryPi {
        options.needed(OptionCode::ClassIdentifier, b"PXEClient");
        options.needed(OptionCode::VendorExtensions, RASPBERRY_PI_MENU);
    } else {
        options.needed(OptionCode::ClassIdentifier, b"HTTPClient");
    }
}
