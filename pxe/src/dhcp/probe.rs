//! Encodes the probes by which nodes detect other DHCP servers on a link, and the answers to them.
//!
//! A probe is a DISCOVER for the node's own interface, with the vendor class `VENDOR_CLASS` and the fabric in the
//! vendor options. The site's server offers an address as to any client; a node of another fabric answers without an
//! address. A node of the same fabric answers only in proxy mode, and names the site's DHCP server (`SiteServerNotice`).
//! A node in mode auto *yields* when it finds that server: it stops assigning addresses, and changes to proxy mode.
//!
//! All other replies of a node carry a mark of its fabric.

use std::net::Ipv4Addr;
use std::sync::LazyLock;

use blake3::hazmat::{ContextKey, HasherExt, hash_derive_key_context};
use dhcproto::v4::{DhcpOption, Flags, Message, Opcode, UnknownOption};

use super::find_server::ServerOffer;
use super::packet::{MessageType, NAME_END, OptionCode, Packet, encode_padded};
use super::rank::MemberId;

/// Tells fabrics apart: the first bytes of the hash of the trust root.
pub type FabricId = [u8; 8];

/// The vendor class of probes and their answers.
const VENDOR_CLASS: &[u8] = b"bootfabric";

/// What a probe means to the other nodes of its fabric. Encoded as the user class (RFC 3004).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProbeKind {
    /// The sender probes only for itself.
    Own,
    /// The sender probes for all nodes of the link, and tells them if it changes to proxy mode.
    Shared,
    /// The sender has changed to proxy mode, because a server answered its shared probe.
    Yielded,
}

impl ProbeKind {
    pub(super) fn of(probe: &Packet) -> Self {
        let is_named = |kind: &Self| kind.user_class() == probe.option(OptionCode::UserClass);
        [Self::Shared, Self::Yielded].into_iter().find(is_named).unwrap_or(Self::Own)
    }

    /// Returns the value of the user class option, which begins with its length.
    fn user_class(self) -> Option<&'static [u8]> {
        match self {
            Self::Own => None,
            Self::Shared => Some(b"\x06shared"),
            Self::Yielded => Some(b"\x07yielded"),
        }
    }
}

/// Returns the transaction id of all shared probes from this MAC address.
/// The id lets a node recognise an answer even if it has missed the probe.
pub(super) fn shared_transaction(fabric: FabricId, mac: &[u8]) -> u32 {
    static CONTEXT: LazyLock<ContextKey> =
        LazyLock::new(|| hash_derive_key_context("bootfabric 2026 dhcp shared probe transaction"));
    let hash = blake3::Hasher::new_from_context_key(&CONTEXT).update(&fabric).update(mac).finalize();
    let [a, b, c, d, ..] = *hash.as_bytes();
    u32::from_be_bytes([a, b, c, d])
}

/// Derives a transaction id that differs between nodes and probes.
pub(super) fn transaction(me: MemberId, counter: u64) -> u32 {
    let mut hasher = blake3::Hasher::new_derive_key("bootfabric 2026 dhcp probe transaction");
    hasher.update(me.as_bytes()).update(&counter.to_le_bytes());
    let [a, b, c, d, ..] = *hasher.finalize().as_bytes();
    u32::from_be_bytes([a, b, c, d])
}

/// Encodes the probe of the node at `server` with this MAC address. It asks for broadcast answers.
pub(super) fn discover(mac: [u8; 6], xid: u32, fabric: FabricId, server: Ipv4Addr) -> Vec<u8> {
    discover_as(ProbeKind::Own, mac, xid, fabric, server)
}

/// Encodes a probe of any kind.
pub(super) fn discover_as(
    kind: ProbeKind,
    mac: [u8; 6],
    xid: u32,
    fabric: FabricId,
    server: Ipv4Addr,
) -> Vec<u8> {
    let class = kind.user_class().map(|class| DhcpOption::UserClass(class.to_vec()));
    let wanted = DhcpOption::ParameterRequestList(vec![OptionCode::SubnetMask, OptionCode::Router]);
    encode(
        Opcode::BootRequest,
        MessageType::Discover,
        &mac,
        xid,
        (fabric, server),
        class.into_iter().chain([wanted]),
    )
}

/// Encodes the answer of the node at `server` to a probe of another fabric.
pub(super) fn answer(probe: &Packet, server: Ipv4Addr, fabric: FabricId) -> Vec<u8> {
    let id = DhcpOption::ServerIdentifier(server);
    encode(Opcode::BootReply, MessageType::Offer, probe.chaddr(), probe.xid, (fabric, server), [id])
}

/// Names the site's DHCP server to a node of the same fabric, which may have started while that server was offline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SiteServerNotice {
    pub(super) offer: ServerOffer,
    /// How often operators had asked the nodes to take over when the site's server was last known to exist.
    pub(super) takeovers: u64,
    /// Whether the nodes gave the addresses before that server appeared. Nodes of 0.6.0 neither send nor read this byte.
    pub(super) is_newcomer: bool,
}

impl SiteServerNotice {
    /// An option for private use (RFC 3942).
    const OPTION: u8 = 224;

    /// Reads the answer to a probe; `None` if it has no notice.
    pub(super) fn of(answer: &Packet) -> Option<Self> {
        let (server, rest) = answer.option(Self::OPTION.into())?.split_first_chunk::<4>()?;
        let (address, rest) = rest.split_first_chunk::<4>()?;
        let offer = ServerOffer { server: (*server).into(), address: (*address).into() };
        let (takeovers, rest) = rest.split_first_chunk()?;
        Some(Self { offer, takeovers: u64::from_be_bytes(*takeovers), is_newcomer: rest.first() == Some(&1) })
    }

    /// Encodes the notice as the answer of the node at `server` to a `probe`.
    pub(super) fn answer(self, probe: &Packet, server: Ipv4Addr, fabric: FabricId) -> Vec<u8> {
        let Self { offer, takeovers, is_newcomer } = self;
        let mut value =
            [&offer.server.octets()[..], &offer.address.octets(), &takeovers.to_be_bytes()].concat();
        value.push(is_newcomer.into());
        let options = [
            DhcpOption::ServerIdentifier(server),
            DhcpOption::Unknown(UnknownOption::new(Self::OPTION.into(), value)),
        ];
        encode(Opcode::BootReply, MessageType::Offer, probe.chaddr(), probe.xid, (fabric, server), options)
    }
}

fn encode(
    opcode: Opcode,
    kind: MessageType,
    mac: &[u8],
    xid: u32,
    (fabric, server): (FabricId, Ipv4Addr),
    options: impl IntoIterator<Item = DhcpOption>,
) -> Vec<u8> {
    let none = Ipv4Addr::UNSPECIFIED;
    let mut message = Message::new_with_id(xid, none, none, none, none, mac);
    message.set_opcode(opcode).set_flags(Flags::default().set_broadcast());
    let sender = [&fabric[..], &server.octets()].concat();
    let common = [
        DhcpOption::MessageType(kind),
        DhcpOption::ClassIdentifier(VENDOR_CLASS.to_vec()),
        DhcpOption::VendorExtensions(sender),
    ];
    for option in common.into_iter().chain(options) {
        message.opts_mut().insert(option);
    }
    encode_padded(&message)
}

/// Returns the fabric and the address of the node that sent a probe or an answer to one; `None` for other packets.
pub(super) fn sender(packet: &Packet) -> Option<(FabricId, Ipv4Addr)> {
    if packet.option(OptionCode::ClassIdentifier) != Some(VENDOR_CLASS) {
        return None;
    }
    let (fabric, server) = packet.option(OptionCode::VendorExtensions)?.split_first_chunk()?;
    let server: [u8; 4] = server.try_into().ok()?;
    Some((*fabric, server.into()))
}

/// Returns the bytes that end the `sname` field of a node's replies: [`VENDOR_CLASS`] and the fabric.
///
/// That field ends at its first NUL for clients (RFC 2131 §2), and a node's name is an address of at most 15 bytes.
/// Unlike an option, the mark takes no room, and cannot collide with an option of the operator.
pub(super) fn mark(fabric: FabricId) -> [u8; NAME_END] {
    let mut mark = [0; NAME_END];
    mark.iter_mut().zip(VENDOR_CLASS.iter().chain(&fabric)).for_each(|(to, from)| *to = *from);
    mark
}

/// Returns the fabric of the node that sent a reply; `None` if the reply has no [`mark`].
pub(super) fn marked_fabric(reply: &Packet) -> Option<FabricId> {
    reply.name_end.strip_prefix(VENDOR_CLASS)?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_and_answers_name_their_sender() {
        let mac = [2, 0, 0, 0, 0, 1];
        let server = Ipv4Addr::new(10, 0, 0, 1);
        let probe = Packet::parse(&discover(mac, 7, [1; 8], server)).unwrap();
        assert_eq!((sender(&probe), probe.chaddr()), (Some(([1; 8], server)), &mac[..]));
        assert!(probe.wants_broadcast());
        let other = Ipv4Addr::new(10, 0, 0, 2);
        let answer = Packet::parse(&answer(&probe, other, [2; 8])).unwrap();
        assert_eq!((answer.xid, sender(&answer)), (7, Some(([2; 8], other))));
        assert!(answer.yiaddr.is_unspecified());
    }
}
