//! Decodes DHCP packets: header fields and the raw bytes of each option. Also encodes probes and requests.
//!
//! Header, message types and option codes are those of `dhcproto`. Its typed options are not used for requests: they
//! stop at the first malformed value and keep one architecture of option 93, while real firmware sends malformed
//! options and several architectures. Decoding allocates twice, because each node reads every packet of the link.

use std::net::Ipv4Addr;

use dhcproto::v4::borrowed::Message;
use dhcproto::v4::{self, Encodable, MAGIC, MIN_PACKET_SIZE};
pub use dhcproto::v4::{Architecture, MessageType, OptionCode};

use super::client::{ClientKey, ETHERNET, MAX_MAC_ADDRESS};

/// Longest packet that is decoded: an Ethernet jumbo frame. The sockets' buffers have this size.
pub const MAX_PACKET: usize = 9000;
/// Length of the header with the magic cookie (RFC 2131 §2).
pub const HEADER: usize = 240;
/// Option 175: iPXE's encapsulated options. It has no name in the registry.
pub const IPXE_OPTIONS: OptionCode = OptionCode::Unknown(175);
/// Longest vendor class, client id, machine id and relay information: replies echo them, and must fit one frame.
pub const MAX_ECHOED_OPTION: usize = 255;

/// Ports of DHCP clients and servers (RFC 2131 §4.1).
pub(super) const CLIENT_PORT: u16 = 68;
/// The first unprivileged port. From such a source port, any user of a machine could pose as another machine's firmware.
pub(super) const FIRST_USER_PORT: u16 = 1024;
pub(super) const SERVER_PORT: u16 = 67;

/// Offset of the end of the `sname` field (RFC 2131 §2).
const SNAME_END: usize = 108;
/// Length of the [mark](super::probe::mark) at the end of that field.
pub(super) const NAME_END: usize = 18;

/// `op` of packets from clients (RFC 2131 §2).
pub const BOOT_REQUEST: u8 = 1;
/// `op` of packets from servers.
pub const BOOT_REPLY: u8 = 2;

/// Why bytes are not a DHCP packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PacketError {
    /// Shorter than the fixed header.
    #[error("{0} bytes are too short for a DHCP packet, whose header alone has 240")]
    Short(usize),
    /// Longer than any frame.
    #[error("{0} bytes are too long for a DHCP packet")]
    Long(usize),
    /// The magic cookie is missing: BOOTP, or another protocol.
    #[error("the magic cookie of DHCP is missing")]
    NoCookie,
    /// `hlen` is above 16.
    #[error("the MAC address claims {0} bytes; the field holds 16")]
    MacAddress(u8),
    /// Option 53 is missing or empty: BOOTP.
    #[error("the message type (option 53) is missing")]
    NoMessageType,
    /// An option that replies echo is longer than [`MAX_ECHOED_OPTION`].
    #[error("option {0} is longer than 255 bytes")]
    LongOption(u8),
}

/// One DHCP packet, either direction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Packet {
    /// 1 from clients, 2 from servers.
    pub op: u8,
    /// ARP hardware type.
    pub hardware_type: u8,
    /// Transaction id.
    pub xid: u32,
    /// Flag bits; the top one asks for broadcast replies.
    pub flags: u16,
    /// The address that the client already has.
    pub ciaddr: Ipv4Addr,
    /// The address that the server gives.
    pub yiaddr: Ipv4Addr,
    /// The server of the next boot stage.
    pub siaddr: Ipv4Addr,
    /// The relay agent.
    pub giaddr: Ipv4Addr,
    /// The `file` field up to its first NUL, unless it carries options.
    pub file: Vec<u8>,
    /// Option 53.
    pub message_type: MessageType,
    /// The last bytes of the `sname` field.
    pub(super) name_end: [u8; NAME_END],
    hardware_length: u8,
    mac_address: [u8; MAX_MAC_ADDRESS],
    options: Options,
}

impl Packet {
    /// Decodes a packet. Drops an option that is cut off and keeps those before it: real firmware sends such packets.
    ///
    /// # Errors
    /// [`PacketError`] if the bytes are not a DHCP packet, or one that cannot be answered.
    pub fn parse(bytes: &[u8]) -> Result<Self, PacketError> {
        if bytes.len() > MAX_PACKET {
            return Err(PacketError::Long(bytes.len()));
        }
        let fields: &[u8; HEADER] = bytes.first_chunk().ok_or(PacketError::Short(bytes.len()))?;
        let header = Message::new(bytes).map_err(|_| PacketError::Short(bytes.len()))?;
        if !fields.ends_with(&MAGIC) {
            return Err(PacketError::NoCookie);
        }
        // `Message::chaddr` trusts this length.
        if usize::from(header.hlen()) > MAX_MAC_ADDRESS {
            return Err(PacketError::MacAddress(header.hlen()));
        }
        let (options, overload) = read_options(bytes);
        let message_type = match options.get(OptionCode::MessageType) {
            Some(&[kind, ..]) => MessageType::from(kind),
            _ => return Err(PacketError::NoMessageType),
        };
        for code in [
            OptionCode::ClassIdentifier,
            OptionCode::ClientIdentifier,
            OptionCode::ClientMachineIdentifier,
            OptionCode::RelayAgentInformation,
        ] {
            if options.get(code).is_some_and(|value| value.len() > MAX_ECHOED_OPTION) {
                return Err(PacketError::LongOption(code.into()));
            }
        }
        let mut mac_address = [0; MAX_MAC_ADDRESS];
        mac_address.iter_mut().zip(header.chaddr()).for_each(|(to, from)| *to = *from);
        Ok(Self {
            op: fields[0],
            hardware_type: fields[1],
            xid: header.xid(),
            flags: header.flags().into(),
            ciaddr: header.ciaddr(),
            yiaddr: header.yiaddr(),
            siaddr: header.siaddr(),
            giaddr: header.giaddr(),
            file: if overload & 1 == 0 { header.fname().to_vec() } else { Vec::new() },
            message_type,
            name_end: fields[..SNAME_END].last_chunk().copied().unwrap_or_default(),
            hardware_length: header.hlen(),
            mac_address,
            options,
        })
    }

    /// Makes the message of an Ethernet client, without addresses and options.
    pub(super) fn request(message_type: MessageType, mac: [u8; 6], xid: u32) -> Self {
        let mut mac_address = [0; MAX_MAC_ADDRESS];
        mac_address[..mac.len()].copy_from_slice(&mac);
        Self {
            op: BOOT_REQUEST,
            hardware_type: ETHERNET,
            xid,
            flags: 0,
            ciaddr: Ipv4Addr::UNSPECIFIED,
            yiaddr: Ipv4Addr::UNSPECIFIED,
            siaddr: Ipv4Addr::UNSPECIFIED,
            giaddr: Ipv4Addr::UNSPECIFIED,
            file: Vec::new(),
            message_type,
            name_end: [0; NAME_END],
            hardware_length: 6,
            mac_address,
            options: Options::default(),
        }
    }

    /// Adds an option that it does not have yet, unless the value is empty.
    pub(super) fn add_option(&mut self, code: OptionCode, value: &[u8]) {
        let Options { values, spans } = &mut self.options;
        if let Ok(start) = u16::try_from(values.len())
            && let Ok(length @ 1..) = u16::try_from(value.len())
        {
            spans.push(Span { code: code.into(), start, length });
            values.extend_from_slice(value);
        }
    }

    /// Returns the client's MAC address: `hlen` bytes, 0 to 16.
    #[must_use]
    pub fn chaddr(&self) -> &[u8] {
        self.mac_address.get(..usize::from(self.hardware_length)).unwrap_or_default()
    }

    /// Returns the bytes of an option; an option sent in several parts is joined (RFC 3396).
    #[must_use]
    pub fn option(&self, code: OptionCode) -> Option<&[u8]> {
        self.options.get(code)
    }

    /// Returns an option that holds one IPv4 address; `None` if it is missing, of another length, or 0.0.0.0.
    #[must_use]
    pub fn address_option(&self, code: OptionCode) -> Option<Ipv4Addr> {
        let octets: [u8; 4] = self.option(code)?.try_into().ok()?;
        Some(Ipv4Addr::from(octets)).filter(|address| !address.is_unspecified())
    }

    /// Returns an option that holds one 16-bit number.
    #[must_use]
    pub fn u16_option(&self, code: OptionCode) -> Option<u16> {
        Some(u16::from_be_bytes(self.option(code)?.try_into().ok()?))
    }

    /// Returns an option that holds one 32-bit number.
    #[must_use]
    pub fn u32_option(&self, code: OptionCode) -> Option<u32> {
        Some(u32::from_be_bytes(self.option(code)?.try_into().ok()?))
    }

    /// Returns the subnet that a relay names for the client: link selection, sub-option 5 of option 82 (RFC 3527).
    /// Relays that serve several VLANs from one address send it.
    #[must_use]
    pub fn selected_link(&self) -> Option<Ipv4Addr> {
        self.relay_address(5)
    }

    /// Returns the address that a relay wants replies to name as their server: sub-option 11 of option 82 (RFC 5107).
    #[must_use]
    pub fn server_override(&self) -> Option<Ipv4Addr> {
        self.relay_address(11).filter(|address| !address.is_unspecified() && !self.giaddr.is_unspecified())
    }

    fn relay_address(&self, code: u8) -> Option<Ipv4Addr> {
        let value = sub_option(self.option(OptionCode::RelayAgentInformation)?, code)?;
        <[u8; 4]>::try_from(value).ok().map(Ipv4Addr::from)
    }
}

/// Returns the client and the relay of a BOOTP request; `None` for DHCP and for other bytes.
pub(super) fn bootp_request(bytes: &[u8]) -> Option<(ClientKey, Ipv4Addr)> {
    let is_bootp = matches!(Packet::parse(bytes), Err(PacketError::NoCookie | PacketError::NoMessageType));
    if !is_bootp || !bytes.starts_with(&[BOOT_REQUEST, ETHERNET, 6]) {
        return None;
    }
    let header = Message::new(bytes).ok()?;
    Some((ClientKey::new(ETHERNET, header.chaddr())?, header.giaddr()))
}

/// Finds a sub-option in the value of an option that encapsulates several.
pub(super) fn sub_option(mut options: &[u8], code: u8) -> Option<&[u8]> {
    while let [found, length, rest @ ..] = options {
        let (value, rest) = rest.split_at_checked(usize::from(*length))?;
        if *found == code {
            return Some(value);
        }
        options = rest;
    }
    None
}

/// The options of a packet by code, with the parts of each one joined.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Options {
    values: Vec<u8>,
    spans: Vec<Span>,
}

/// The position of a value: in the packet while it is decoded, then in [`Options::values`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Span {
    code: u8,
    start: u16,
    length: u16,
}

impl Span {
    fn of<'a>(&self, bytes: &'a [u8]) -> Option<&'a [u8]> {
        let start = usize::from(self.start);
        bytes.get(start..start + usize::from(self.length))
    }
}

impl Options {
    fn get(&self, code: OptionCode) -> Option<&[u8]> {
        let code = u8::from(code);
        self.spans.iter().find(|span| span.code == code)?.of(&self.values)
    }

    /// Joins the parts of each option in the order in which they came.
    fn new(bytes: &[u8], mut parts: Vec<Span>) -> Self {
        parts.sort_by_key(|part| part.code);
        let mut values = Vec::with_capacity(parts.iter().map(|part| usize::from(part.length)).sum());
        for part in &mut parts {
            let start = u16::try_from(values.len()).unwrap_or(u16::MAX);
            values.extend_from_slice(part.of(bytes).unwrap_or_default());
            part.start = start;
        }
        parts.dedup_by(|next, first| {
            if first.code == next.code {
                first.length += next.length;
            }
            first.code == next.code
        });
        Self { values, spans: parts }
    }
}

/// Reads all options and the overload bits: the options field, then `file`, then `sname` where overloaded (RFC 2131
/// §4.1).
fn read_options(bytes: &[u8]) -> (Options, u8) {
    const OVERLOAD: u8 = 52;
    let mut parts = Vec::with_capacity(24);
    collect(bytes, HEADER, bytes.len(), &mut parts);
    let mut bits = parts.iter().filter(|part| part.code == OVERLOAD);
    let overload = match (bits.next().and_then(|part| part.of(bytes)), bits.next()) {
        (Some(&[bits]), None) => bits,
        _ => 0,
    };
    if overload & 1 != 0 {
        collect(bytes, 108, 236, &mut parts);
    }
    if overload & 2 != 0 {
        collect(bytes, 44, 108, &mut parts);
    }
    (Options::new(bytes, parts), overload)
}

/// Collects the options of a field, up to its end or to one that is cut off.
fn collect(bytes: &[u8], mut at: usize, end: usize, parts: &mut Vec<Span>) {
    let field = bytes.get(..end).unwrap_or_default();
    while let Some(&code) = field.get(at) {
        at += 1;
        match code {
            0 => {}
            255 => return,
            code => {
                let Some(&length) = field.get(at) else { return };
                at += 1;
                let length = u16::from(length);
                let Ok(start) = u16::try_from(at) else { return };
                let span = Span { code, start, length };
                if span.of(field).is_none() {
                    return;
                }
                parts.push(span);
                at += usize::from(length);
            }
        }
    }
}

/// Encodes a message, and pads it to the 300 bytes that relays expect (RFC 1542 §2.1).
pub(super) fn encode_padded(message: &v4::Message) -> Vec<u8> {
    // Encoding fails only where an option is longer than a packet.
    let mut bytes = message.to_vec().unwrap_or_default();
    bytes.resize(bytes.len().max(MIN_PACKET_SIZE), 0);
    bytes
}

#[cfg(test)]
mod tests;
