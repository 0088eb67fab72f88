//! Decodes a client's DHCPv6 message, with the relays that it has passed, and translates it to DHCPv4 for the DHCP core.
//!
//! A client is identified by its MAC address, as with IPv4. Its DUID changes between firmware and iPXE, and may be the
//! same on many machines.

use std::net::{Ipv6Addr, SocketAddrV6};
use std::time::Duration;

use dhcproto::v6::OptionCode;

use super::message::{Association, Options, items};
use super::{DUID_MAC, DUID_TIME_AND_MAC, DUID_UUID, MessageType, SERVER_PORT, USER_CLASS};
use crate::dhcp::packet::{self as v4, Packet};
use crate::ipv6::packet::{Target, address_at, mac_in};

/// Longest message that is decoded. That of firmware has 200 bytes, and each relay adds about 100.
pub const MAX_MESSAGE: usize = 4096;
/// Most relays that a message may have passed (RFC 8415 §7.6, `HOP_COUNT_LIMIT`).
const MAX_RELAYS: usize = 8;
/// Longest DUID (RFC 8415 §11.1).
const MAX_DUID: usize = 130;
/// Longest class, list of architectures and interface id. Requests wait in memory, and replies must fit one frame.
const MAX_VALUE: usize = 255;
/// Length of the header of a relay's message: type, hop count and two addresses.
const RELAY_HEADER: usize = 34;
/// The hardware type of Ethernet in DUIDs and in option 79.
const ETHERNET: [u8; 2] = [0, 1];

/// Why bytes are not the message of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The message ends before its header does, or a relay has left it out.
    #[error("the message is cut off")]
    Short,
    /// The message, or one of its options, exceeds a bound.
    #[error("the message or one of its options is too long")]
    Long,
    /// The message has passed more than eight relays.
    #[error("the message has passed too many relays")]
    Relays,
    /// The message has no DUID.
    #[error("the client identifier (option 1) is missing")]
    NoClient,
}

/// Where a message has come from, and where its reply goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::dhcp) enum Sender {
    Client(Target),
    Relay(SocketAddrV6),
}

/// What one relay has added to a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Relay {
    pub(super) hops: u8,
    /// The relay's address on the client's link.
    pub(super) link: Ipv6Addr,
    /// The client, or the relay before it.
    pub(super) peer: Ipv6Addr,
    pub(super) interface_id: Option<Vec<u8>>,
    /// The relay's option 135, by which the relay asks for the reply at its source port (RFC 8357).
    pub(super) source_port: Option<[u8; 2]>,
    /// The client's Ethernet address (RFC 6939).
    mac: Option<[u8; 6]>,
}

/// The message of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The message type.
    pub kind: MessageType,
    pub(super) transaction: [u8; 3],
    pub(super) client_id: Vec<u8>,
    pub(in crate::dhcp) server_id: Option<Vec<u8>>,
    pub(super) association: Option<Association>,
    /// How long the client has been repeating it.
    pub(in crate::dhcp) elapsed: Duration,
    /// The enterprise number, and the first class.
    pub(super) vendor_class: Option<([u8; 4], Vec<u8>)>,
    user_class: Vec<u8>,
    architectures: Vec<u8>,
    /// The relays that the message has passed, the one next to the client first.
    pub(super) relays: Vec<Relay>,
}

impl Request {
    /// Decodes the content of a datagram to port 547. Options that are malformed count as missing.
    ///
    /// # Errors
    /// [`RequestError`] if it cannot be answered.
    pub fn parse(mut bytes: &[u8]) -> Result<Self, RequestError> {
        if bytes.len() > MAX_MESSAGE {
            return Err(RequestError::Long);
        }
        let mut relays = Vec::new();
        while is_relayed(bytes) {
            if relays.len() == MAX_RELAYS {
                return Err(RequestError::Relays);
            }
            let (relay, inner) = Relay::parse(bytes)?;
            relays.insert(0, relay);
            bytes = inner;
        }
        let (&[kind, a, b, c], options) = bytes.split_first_chunk().ok_or(RequestError::Short)?;
        let options = Options(options);
        let elapsed = options.get(OptionCode::ElapsedTime).and_then(<[u8]>::first_chunk::<2>);
        let hundredths = elapsed.copied().map_or(0, u16::from_be_bytes);
        let vendor_class = bounded(options, OptionCode::VendorClass, MAX_VALUE)?.and_then(|value| {
            let (enterprise, classes) = value.split_first_chunk::<4>()?;
            Some((*enterprise, items(classes).next()?.to_vec()))
        });
        let user_classes = bounded(options, OptionCode::UserClass, MAX_VALUE)?.unwrap_or_default();
        Ok(Self {
            kind: kind.into(),
            transaction: [a, b, c],
            client_id: bounded(options, OptionCode::ClientId, MAX_DUID)?.ok_or(RequestError::NoClient)?,
            server_id: bounded(options, OptionCode::ServerId, MAX_DUID)?,
            association: options.association(),
            elapsed: Duration::from_millis(10) * hundredths.into(),
            vendor_class,
            user_class: items(&user_classes).next().unwrap_or_default().to_vec(),
            architectures: bounded(options, OptionCode::ClientArchType, MAX_VALUE)?.unwrap_or_default(),
            relays,
        })
    }

    /// Returns the address that the client has or wants.
    pub(in crate::dhcp) fn address(&self) -> Option<Ipv6Addr> {
        self.association?.lease.map(|(address, _)| address)
    }

    /// Whether it asks for an address, and not only for a prefix or for options.
    pub(in crate::dhcp) fn wants_address(&self) -> bool {
        self.association.is_some()
    }

    /// Whether it comes from the first stage or the node of a machine.
    pub(in crate::dhcp) fn is_from_machine(&self) -> bool {
        self.user_class == USER_CLASS
    }

    /// Returns the address of a relay on the client's link. A switch that relays has none (RFC 6221).
    pub(in crate::dhcp) fn relay_link(&self) -> Option<Ipv6Addr> {
        let mut links = self.relays.iter().map(|relay| relay.link);
        links.find(|link| !link.is_unspecified() && !link.is_unicast_link_local())
    }

    /// Returns where the reply goes if the message has come `from` a relay, which may send from any port.
    pub(in crate::dhcp) fn relay_address(&self, mut from: SocketAddrV6) -> SocketAddrV6 {
        if self.relays.last().is_none_or(|relay| relay.source_port.is_none()) {
            from.set_port(SERVER_PORT);
        }
        from
    }

    /// Returns the client's MAC address: from the frame, the relay's option, an EUI-64 address or the DUID, in this order.
    pub(in crate::dhcp) fn mac(&self, sender: Sender) -> Option<[u8; 6]> {
        if let Sender::Client(client) = sender {
            return Some(client.mac);
        }
        let relay = self.relays.first()?;
        let in_duid = match self.client_id.as_slice() {
            [0, DUID_TIME_AND_MAC, 0, 1, _, _, _, _, mac @ ..] | [0, DUID_MAC, 0, 1, mac @ ..] => {
                <[u8; 6]>::try_from(mac).ok()
            }
            _ => None,
        };
        relay.mac.or(mac_in(relay.peer)).or(in_duid)
    }

    /// Returns a DHCPv4 message of this `kind` that describes the same client. It has no addresses yet.
    pub(in crate::dhcp) fn translated(&self, kind: v4::MessageType, mac: [u8; 6]) -> Packet {
        let [a, b, c] = self.transaction;
        let mut packet = Packet::request(kind, mac, u32::from_be_bytes([0, a, b, c]));
        if let Some((_, class)) = &self.vendor_class {
            packet.add_option(v4::OptionCode::ClassIdentifier, class);
        }
        packet.add_option(v4::OptionCode::UserClass, &self.user_class);
        packet.add_option(v4::OptionCode::ClientSystemArchitecture, &self.architectures);
        if let Some(uuid) = self.client_id.strip_prefix(&[0, DUID_UUID]) {
            packet.add_option(v4::OptionCode::ClientMachineIdentifier, &[&[0], uuid].concat());
        }
        packet
    }
}

/// Whether a message comes from a relay.
pub(in crate::dhcp) fn is_relayed(message: &[u8]) -> bool {
    message.first() == Some(&u8::from(MessageType::RelayForw))
}

impl Relay {
    /// Decodes the message of a relay. Returns it with the message inside.
    fn parse(bytes: &[u8]) -> Result<(Self, &[u8]), RequestError> {
        let (header, options) = bytes.split_first_chunk::<RELAY_HEADER>().ok_or(RequestError::Short)?;
        let options = Options(options);
        let mac =
            options.get(OptionCode::ClientLinklayerAddr).and_then(|option| option.strip_prefix(&ETHERNET));
        let relay = Self {
            hops: header[1],
            link: address_at(header, 2).ok_or(RequestError::Short)?,
            peer: address_at(header, 18).ok_or(RequestError::Short)?,
            interface_id: bounded(options, OptionCode::InterfaceId, MAX_VALUE)?,
            source_port: options.get(OptionCode::RelayPort).and_then(|value| value.try_into().ok()),
            mac: mac.and_then(|mac| mac.try_into().ok()),
        };
        Ok((relay, options.get(OptionCode::RelayMsg).ok_or(RequestError::Short)?))
    }
}

/// Returns an option of at most `limit` bytes.
fn bounded(options: Options<'_>, code: OptionCode, limit: usize) -> Result<Option<Vec<u8>>, RequestError> {
    match options.get(code) {
        Some(value) if value.len() > limit => Err(RequestError::Long),
        value => Ok(value.map(<[u8]>::to_vec)),
    }
}
