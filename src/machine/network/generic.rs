//! Generic netlink: commands with attributes, to a family of the kernel that is known by its name.

use netlink_packet_core::{
    DecodeError, DefaultNla, Emitable, NLA_F_NESTED, NetlinkDeserializable, NetlinkHeader, NetlinkPayload,
    NetlinkSerializable, Nla, NlasIterator, Parseable,
};
use netlink_sys::protocols::NETLINK_GENERIC;

use super::netlink::{NetlinkError, ask};

/// The controller family, which resolves family IDs (linux/genetlink.h).
const CONTROL: u16 = 0x10;
const GET_FAMILY: u8 = 3;
const FAMILY_ID: u16 = 1;
const FAMILY_NAME: u16 = 2;

/// A message of generic netlink.
#[derive(Debug)]
struct Generic {
    family: u16,
    command: u8,
    attributes: Vec<DefaultNla>,
}

impl NetlinkSerializable for Generic {
    fn message_type(&self) -> u16 {
        self.family
    }

    fn buffer_len(&self) -> usize {
        4 + self.attributes.as_slice().buffer_len()
    }

    fn serialize(&self, buffer: &mut [u8]) {
        if let Some((head, attributes)) = buffer.split_first_chunk_mut::<4>() {
            *head = [self.command, 1, 0, 0];
            self.attributes.as_slice().emit(attributes);
        }
    }
}

impl NetlinkDeserializable for Generic {
    type Error = DecodeError;

    fn deserialize(header: &NetlinkHeader, payload: &[u8]) -> Result<Self, DecodeError> {
        let (command, attributes) =
            payload.split_first_chunk::<4>().map_or((0, payload), |(head, rest)| (head[0], rest));
        Ok(Self { family: header.message_type, command, attributes: read(attributes)? })
    }
}

impl From<Generic> for NetlinkPayload<Generic> {
    fn from(message: Generic) -> Self {
        Self::InnerMessage(message)
    }
}

pub(crate) fn read(bytes: &[u8]) -> Result<Vec<DefaultNla>, DecodeError> {
    NlasIterator::new(bytes).map(|attribute| DefaultNla::parse(&attribute?)).collect()
}

pub(crate) fn value(attribute: &DefaultNla) -> Vec<u8> {
    let mut value = vec![0; attribute.value_len()];
    attribute.emit_value(&mut value);
    value
}

pub(crate) fn nested(kind: u16, inner: &[DefaultNla]) -> DefaultNla {
    let mut value = vec![0; inner.buffer_len()];
    inner.emit(&mut value);
    DefaultNla::new(kind | NLA_F_NESTED, value)
}

pub(crate) fn number(kind: u16, number: u32) -> DefaultNla {
    DefaultNla::new(kind, number.to_ne_bytes().to_vec())
}

pub(crate) fn text(kind: u16, text: &str) -> DefaultNla {
    DefaultNla::new(kind, [text.as_bytes(), &[0]].concat())
}

/// Returns the value of the attribute `kind`.
pub(crate) fn find(attributes: &[DefaultNla], kind: u16) -> Option<Vec<u8>> {
    attributes.iter().find(|attribute| attribute.kind() & !NLA_F_NESTED == kind).map(value)
}

/// Sends a command to `family` and returns the attributes of the answer. `what` names the command in errors.
pub(crate) fn send(
    family: &str,
    what: &'static str,
    command: u8,
    attributes: Vec<DefaultNla>,
    flags: u16,
) -> Result<Vec<DefaultNla>, NetlinkError> {
    let request =
        Generic { family: CONTROL, command: GET_FAMILY, attributes: vec![text(FAMILY_NAME, family)] };
    let known = ask(NETLINK_GENERIC, what, request, 0)?;
    let family = known.and_then(|known| find(&known.attributes, FAMILY_ID));
    let family = family.and_then(|id| id.first_chunk().map(|id| u16::from_ne_bytes(*id))).unwrap_or_default();
    let answer = ask(NETLINK_GENERIC, what, Generic { family, command, attributes }, flags)?;
    Ok(answer.map(|answer| answer.attributes).unwrap_or_default())
}
