//! Generic netlink: commands with attributes, to a family of the kernel that is known by its name.

use netlink_packet_core::{
    DecodeError, DefaultNla, EmitWriter, Emitable, EncodeError, NLA_F_NESTED, NetlinkDeserializable,
    NetlinkHeader, NetlinkMessagePayload, Nla, Parseable, append_bytes,
};
use nix::libc::NETLINK_GENERIC;

use super::netlink::{NetlinkError, ask};

/// The controller family, which resolves family IDs (linux/genetlink.h).
const CONTROL: u16 = 0x10;
const GET_FAMILY: u8 = 3;
const FAMILY_ID: u16 = 1;
const FAMILY_NAME: u16 = 2;
/// The version of each family that this program uses.
const VERSION: u8 = 1;

/// A message of generic netlink.
#[derive(Debug)]
struct Generic {
    family: u16,
    command: u8,
    attributes: Vec<DefaultNla>,
}

impl NetlinkMessagePayload for Generic {
    fn message_type(&self) -> u16 {
        self.family
    }
}

impl Emitable for Generic {
    fn emit_value(&self, out: &mut EmitWriter<'_>) -> Result<(), EncodeError> {
        append_bytes(out, &[self.command, VERSION, 0, 0]);
        self.attributes.emit_nested(out)
    }
}

impl NetlinkDeserializable for Generic {
    fn deserialize(header: &NetlinkHeader, payload: &[u8]) -> Result<Self, DecodeError> {
        let (command, attributes) =
            payload.split_first_chunk::<4>().map_or((0, payload), |(head, rest)| (head[0], rest));
        Ok(Self { family: header.message_type, command, attributes: read(attributes)? })
    }
}

pub(crate) fn read(bytes: &[u8]) -> Result<Vec<DefaultNla>, DecodeError> {
    Vec::parse(bytes)
}

pub(crate) fn nested(kind: u16, inner: &[DefaultNla]) -> Result<DefaultNla, EncodeError> {
    let mut value = Vec::new();
    inner.emit(&mut value)?;
    Ok(DefaultNla::new(kind | NLA_F_NESTED, value))
}

pub(crate) fn number(kind: u16, number: u32) -> DefaultNla {
    DefaultNla::new(kind, number.to_ne_bytes().to_vec())
}

pub(crate) fn text(kind: u16, text: &str) -> DefaultNla {
    DefaultNla::new(kind, [text.as_bytes(), &[0]].concat())
}

/// Returns the value of the attribute `kind`.
pub(crate) fn find(attributes: &[DefaultNla], kind: u16) -> Option<Vec<u8>> {
    let found = attributes.iter().find(|attribute| attribute.kind_bare() == kind)?;
    Some(found.value().to_vec())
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
    Ok(answer.map_or_default(|answer| answer.attributes))
}
