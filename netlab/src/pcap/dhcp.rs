//! The fields of a DHCP message that tests check (RFC 2131, options of RFC 2132).

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

pub use dhcproto::v4::MessageType as DhcpKind;
use dhcproto::v4::borrowed::Message;
use dhcproto::v4::{MAGIC, OptionCode};

use crate::Mac;

/// One message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DhcpMessage {
    /// 1 from a client, 2 from a server.
    pub op: u8,
    /// Option 53; `Unknown(0)` when there is none (plain BOOTP).
    pub kind: DhcpKind,
    /// Transaction id: an answer has that of its request.
    pub xid: u32,
    /// 0x8000: the client wants the answer by broadcast.
    pub flags: u16,
    /// The address that the client gets.
    pub yiaddr: Ipv4Addr,
    /// The next server, which has the boot files.
    pub siaddr: Ipv4Addr,
    /// The client's MAC address.
    pub chaddr: Mac,
    /// The boot file of the BOOTP header, if any.
    pub file: String,
    /// Options 1 to 254; the parts of a split one are joined (RFC 3396).
    pub options: BTreeMap<u8, Vec<u8>>,
}

impl DhcpMessage {
    /// Reads the payload of a datagram of port 67, 68 or 4011. Options after a damaged one are left out.
    #[must_use]
    pub fn parse(payload: &[u8]) -> Option<DhcpMessage> {
        let message = Message::new(payload).ok()?;
        // The fixed fields of BOOTP have 236 bytes.
        if payload.get(236..240)? != MAGIC {
            return None;
        }
        let mut options: BTreeMap<u8, Vec<u8>> = BTreeMap::new();
        for option in message.opts() {
            options.entry(option.code().into()).or_default().extend_from_slice(option.data());
        }
        let kind = options.get(&OptionCode::MessageType.into()).and_then(|value| value.first());
        Some(DhcpMessage {
            op: message.opcode().into(),
            kind: kind.copied().unwrap_or(0).into(),
            xid: message.xid(),
            flags: message.flags().into(),
            yiaddr: message.yiaddr(),
            siaddr: message.siaddr(),
            // `message.chaddr()` trusts the length that the message claims.
            chaddr: Mac(*payload.get(28..)?.first_chunk()?),
            file: String::from_utf8_lossy(message.fname()).into_owned(),
            options,
        })
    }

    /// Returns option 54: the server that answers or is addressed.
    #[must_use]
    pub fn server_id(&self) -> Option<Ipv4Addr> {
        let value = self.options.get(&OptionCode::ServerIdentifier.into())?;
        Some(Ipv4Addr::from(*value.first_chunk::<4>()?))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) fn message(kind: u8, client: Mac, options: &[u8]) -> Vec<u8> {
        let mut payload = vec![0; 236];
        payload[0] = if matches!(kind, 2 | 5 | 6) { 2 } else { 1 };
        payload[4..8].copy_from_slice(&[1, 2, 3, 4]);
        payload[10] = 0x80;
        payload[28..34].copy_from_slice(&client.0);
        payload[108..113].copy_from_slice(b"x.efi");
        payload.extend(MAGIC);
        payload.extend([53, 1, kind]);
        payload.extend_from_slice(options);
        payload.push(255);
        payload
    }

    #[test]
    fn fields_and_options() {
        let options = [54, 4, 10, 0, 0, 1, 0, 0, 67, 2, b'a', b'b', 67, 1, b'c'];
        let found = DhcpMessage::parse(&message(2, Mac::numbered(5), &options)).unwrap();
        assert_eq!((found.op, found.kind, found.xid, found.flags), (2, DhcpKind::Offer, 0x0102_0304, 0x8000));
        assert_eq!((found.chaddr, found.file.as_str()), (Mac::numbered(5), "x.efi"));
        assert_eq!(found.server_id(), Some(Ipv4Addr::new(10, 0, 0, 1)));
        assert_eq!(found.options[&67], b"abc");
    }

    #[test]
    fn truncated_or_damaged_messages_are_harmless() {
        let good =
            message(1, Mac::numbered(5), &[60, 9, b'P', b'X', b'E', b'C', b'l', b'i', b'e', b'n', b't']);
        for end in 0..good.len() {
            let found = DhcpMessage::parse(&good[..end]);
            assert_eq!(found.is_some(), end >= 240, "{end}");
        }
        let mut damaged = good;
        *damaged.get_mut(244).unwrap() = 250;
        assert_eq!(DhcpMessage::parse(&damaged).unwrap().options.len(), 1);
    }
}
