//! The description that a node publishes of itself, and its signed form.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::key::{self, NodeKey};
use super::protocol::{FabricTag, ProtocolRange};
use crate::codec;
use crate::exchange::PeerHint;
use crate::id::{Hash, NodeId, ObjectId};
use crate::trust::Voucher;

/// Longest name of a node (bytes): a label of a host name has at most 63 (RFC 1035 section 2.3.4).
pub const MAX_NAME: usize = 64;
/// Longest name of a rack (bytes).
pub const MAX_RACK: usize = 32;
/// Longest program version (bytes).
pub const MAX_VERSION: usize = 32;
/// Longest encoded member (bytes): the fields need 360, and the rest is for later versions.
const MAX_BODY: usize = 512;

/// Whether `name` can be the name of a rack: 1 to [`MAX_RACK`] letters, digits, dots, hyphens and underscores.
#[must_use]
pub fn is_rack(name: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    (1..=MAX_RACK).contains(&name.len()) && name.bytes().all(plain)
}

/// The description that a node publishes of itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberInfo {
    /// The node's id. The swarm fills in its own.
    pub node: NodeId,
    /// A name for people, at most [`MAX_NAME`] bytes.
    pub name: String,
    /// The node's IPv4 address on the fabric's network; unspecified while it has none. Without IPv4 it only
    /// identifies the node.
    pub address: Ipv4Addr,
    /// The port where the node serves blobs and boot files over HTTP; 0 if the node does not.
    pub http_port: u16,
    /// Whether the node boots bare machines: answers their DHCP requests and serves the boot blobs.
    pub boots: bool,
    /// The port of the node's swarm. If the port is 0 the swarm fills in the port where it listens.
    pub swarm_port: u16,
    /// The MAC address of the node's interface on the fabric's network.
    pub mac: Option<[u8; 6]>,
    /// The version of the node's program, at most [`MAX_VERSION`] bytes.
    pub version: String,
    /// The protocol versions that the node supports. The swarm fills in its own.
    pub protocols: ProtocolRange,
    /// The node's rack, at most [`MAX_RACK`] bytes; empty if unknown.
    pub rack: String,
    /// The release that the node runs.
    pub release: Option<ObjectId>,
    /// Memory that the node offers for content which it does not need itself (MiB).
    pub spare_mib: u32,
    /// The content that the node keeps; `None` if its program does not report it. In the signed form this follows `Presence`.
    #[serde(skip)]
    pub keeping: Option<RetentionInfo>,
    /// The node's IPv6 address. In the signed form this field follows `keeping`.
    #[serde(skip)]
    pub ipv6: Option<MemberIpv6>,
    /// The node's voucher. The swarm fills in its own. In the signed form this field comes last.
    #[serde(skip)]
    pub voucher: Option<Voucher>,
}

/// The IPv6 address of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberIpv6 {
    /// The address.
    pub address: Ipv6Addr,
    /// Whether the node has no IPv4.
    pub is_only: bool,
}

/// What a node says about the content that it keeps.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RetentionInfo {
    /// How much the node has of the root of its release.
    pub own_root: OwnRoot,
    /// Whether the node is an operator's computer, which may leave at any moment.
    pub is_operator: bool,
    /// Whether the node itself has added its main address to its computer, which then needs no DHCP lease.
    pub has_added_address: bool,
}

/// How much a node has of the root of its release.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum OwnRoot {
    /// Nothing that others can rely on.
    #[default]
    Missing,
    /// A share. Other nodes have the other shares.
    Share,
    /// All of it.
    Whole,
}

impl RetentionInfo {
    const IS_PRESENT: u8 = 1;
    const HAS_SHARE: u8 = 2;
    const HAS_WHOLE: u8 = 4;
    const IS_OPERATOR: u8 = 8;
    const HAS_ADDED_ADDRESS: u8 = 16;

    fn encode(keeping: Option<Self>) -> u8 {
        let Some(keeping) = keeping else { return 0 };
        let root = match keeping.own_root {
            OwnRoot::Missing => 0,
            OwnRoot::Share => Self::HAS_SHARE,
            OwnRoot::Whole => Self::HAS_WHOLE,
        };
        let operator = if keeping.is_operator { Self::IS_OPERATOR } else { 0 };
        let address = if keeping.has_added_address { Self::HAS_ADDED_ADDRESS } else { 0 };
        Self::IS_PRESENT | root | operator | address
    }

    /// Ignores the bits of later versions.
    fn decode(bits: u8) -> Option<Self> {
        let own_root = if bits & Self::HAS_WHOLE != 0 {
            OwnRoot::Whole
        } else if bits & Self::HAS_SHARE != 0 {
            OwnRoot::Share
        } else {
            OwnRoot::Missing
        };
        let is_operator = bits & Self::IS_OPERATOR != 0;
        let has_added_address = bits & Self::HAS_ADDED_ADDRESS != 0;
        (bits & Self::IS_PRESENT != 0).then_some(Self { own_root, is_operator, has_added_address })
    }
}

impl MemberInfo {
    /// Describes a node with this name and address that serves nothing yet.
    #[must_use]
    pub fn new(name: impl Into<String>, address: Ipv4Addr) -> Self {
        Self {
            node: NodeId(Hash::from_bytes([0; 32])),
            name: name.into(),
            address,
            http_port: 0,
            boots: false,
            swarm_port: 0,
            mac: None,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            protocols: ProtocolRange::OURS,
            rack: String::new(),
            release: None,
            spare_mib: 0,
            keeping: None,
            ipv6: None,
            voucher: None,
        }
    }

    /// Returns the member's location as seen from a node in `rack`, for the exchange of chunks.
    ///
    /// Nodes without a rack count as outside of every rack: mostly they are operators' computers, from which each rack
    /// should fetch one copy. For a node that has no rack itself, nobody is far.
    #[must_use]
    pub fn hint_from(&self, rack: &str) -> PeerHint {
        let number = Hash::of(self.rack.as_bytes()).first_bits();
        PeerHint { far: !rack.is_empty() && self.rack != rack, rack: number }
    }

    /// Returns the address at which other nodes reach it. A node with both families is reached over IPv4.
    #[must_use]
    pub fn main_address(&self) -> IpAddr {
        self.ipv6.filter(|ipv6| ipv6.is_only).map_or(self.address.into(), |ipv6| ipv6.address.into())
    }

    /// Returns the address at which other nodes dial its `port`.
    #[must_use]
    pub fn dial_address(&self, port: u16) -> SocketAddr {
        (self.main_address(), port).into()
    }

    /// Returns the address of its swarm, if known.
    #[must_use]
    pub fn swarm_address(&self) -> Option<SocketAddr> {
        (!self.address.is_unspecified() && self.swarm_port != 0).then(|| self.dial_address(self.swarm_port))
    }

    /// Returns the address of its HTTP service.
    /// If the node does not know its own IP address, this uses `remote`, the address that it connects from.
    #[must_use]
    pub fn http_address(&self, remote: SocketAddr) -> SocketAddr {
        if self.address.is_unspecified() {
            return SocketAddr::new(remote.ip(), self.http_port);
        }
        self.dial_address(self.http_port)
    }

    fn check(&self) -> Result<(), MemberError> {
        if self.name.len() > MAX_NAME {
            return Err(MemberError::TooLong { what: "name", max: MAX_NAME });
        }
        if self.rack.len() > MAX_RACK {
            return Err(MemberError::TooLong { what: "rack", max: MAX_RACK });
        }
        if self.version.len() > MAX_VERSION {
            return Err(MemberError::TooLong { what: "version", max: MAX_VERSION });
        }
        Ok(())
    }
}

/// Why a member's description is not accepted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MemberError {
    /// A text is too long.
    #[error("the {what} of a node is at most {max} bytes")]
    TooLong {
        /// The name of the field.
        what: &'static str,
        /// The bound in bytes.
        max: usize,
    },
    /// The bytes are not a description.
    #[error(transparent)]
    Codec(#[from] codec::CodecError),
    /// The key or the signature is wrong.
    #[error("the description of a member is not signed by its key")]
    Signature,
    /// The key belongs to another node.
    #[error("the description of a member is signed by another node")]
    OtherNode,
}

impl MemberError {
    /// Whether only a hostile peer passes this on. A description that cannot be read may have a later format.
    pub(crate) fn is_offence(&self) -> bool {
        matches!(self, Self::Signature | Self::OtherNode)
    }
}

/// Orders the descriptions that a node publishes of itself: the highest replaces the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Revision(pub(crate) u64);

impl Revision {
    pub(crate) fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

/// Whether a node is running or has shut down. Encoded as one byte after the [`MemberInfo`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    /// The node replicates the table of members, and refutes suspicions.
    Refutes = 1,
    /// The node has shut down.
    Left = 2,
}

/// The byte after the [`Presence`]. Only nodes of 0.6.0 use it: they shrink their tables of records if a member lacks it.
const TABLE_RULES: u8 = 1;

/// A verified description.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Description {
    pub(crate) info: MemberInfo,
    pub(crate) revision: Revision,
    pub(crate) presence: Presence,
    pub(crate) signed: SignedMember,
    /// Stands for the description in the digests of the table of members.
    pub(crate) digest: u64,
}

impl Description {
    /// Signs this node's own description.
    pub(crate) fn sign(
        key: &NodeKey,
        tag: FabricTag,
        info: MemberInfo,
        revision: Revision,
        presence: Presence,
    ) -> Result<Arc<Self>, MemberError> {
        info.check()?;
        let body = encode_body(revision, &info, presence)?;
        let signature = key.sign(&signed_bytes(tag, &body)).map_err(|_| MemberError::Signature)?;
        let signed = SignedMember { key: *key.public().as_bytes(), body, signature };
        Ok(Self::new(info, revision, presence, signed))
    }

    /// Returns a description of the usual length whose signature is worthless, for tests of the cores.
    #[cfg(test)]
    pub(crate) fn unsigned(info: MemberInfo, revision: Revision, presence: Presence) -> Arc<Self> {
        let body = encode_body(revision, &info, presence).unwrap();
        let signed = SignedMember { key: [0; 32], body, signature: vec![0; 64] };
        Self::new(info, revision, presence, signed)
    }

    fn new(info: MemberInfo, revision: Revision, presence: Presence, signed: SignedMember) -> Arc<Self> {
        let digest = Hash::of(&signed.body).first_bits();
        Arc::new(Self { info, revision, presence, signed, digest })
    }

    /// Whether the node's predecessor in the ring of ids checks that the node lives, which requires an address to dial.
    pub(crate) fn is_watched(&self) -> bool {
        self.info.swarm_address().is_some()
    }
}

/// A [`MemberInfo`] that its node signed for one fabric, so that others can pass it on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SignedMember {
    key: [u8; 32],
    body: Vec<u8>,
    signature: Vec<u8>,
}

/// Prefix of what a node signs here, so that none of its other signatures can be used as one of these.
const DOMAIN: &[u8] = b"bootfabric member 1";

fn encode_body(
    revision: Revision,
    info: &MemberInfo,
    presence: Presence,
) -> Result<Vec<u8>, codec::CodecError> {
    let keeping = RetentionInfo::encode(info.keeping);
    codec::encode("member", &(revision, info, presence as u8, TABLE_RULES, keeping, info.ipv6, info.voucher))
}

fn signed_bytes(tag: FabricTag, body: &[u8]) -> Vec<u8> {
    [DOMAIN, tag.as_bytes(), body].concat()
}

impl SignedMember {
    /// Signs a description that ends before the presence.
    #[cfg(test)]
    pub(crate) fn sign(
        key: &NodeKey,
        tag: FabricTag,
        info: &MemberInfo,
        revision: Revision,
    ) -> Result<Self, MemberError> {
        info.check()?;
        let body = codec::encode("member", &(revision, info))?;
        let signature = key.sign(&signed_bytes(tag, &body)).map_err(|_| MemberError::Signature)?;
        Ok(Self { key: *key.public().as_bytes(), body, signature })
    }

    /// Returns its approximate length on the wire (bytes).
    pub(crate) fn wire_len(&self) -> usize {
        self.key.len() + self.body.len() + self.signature.len() + 3
    }

    /// Decodes the description without verifying it, to find out cheaply whether it is new.
    pub(crate) fn claim(&self) -> Result<(Revision, MemberInfo), MemberError> {
        self.decode().map(|(revision, info, ..)| (revision, info))
    }

    /// Decodes the body.
    fn decode(&self) -> Result<(Revision, MemberInfo, Presence), MemberError> {
        if self.body.len() > MAX_BODY {
            return Err(MemberError::TooLong { what: "description", max: MAX_BODY });
        }
        type Body = (Revision, MemberInfo, u8, u8, u8, Option<MemberIpv6>, Option<Voucher>);
        // An older program ends the body before some of the last five values. With this padding they read as 0 or `None`.
        let padded = [&self.body[..], &[0; 5]].concat();
        let (revision, mut info, presence, _table_rules, keeping, ipv6, voucher): Body =
            codec::decode_prefix("member", &padded)?;
        info.ipv6 = ipv6;
        info.voucher = voucher;
        let presence = if presence == Presence::Left as u8 { Presence::Left } else { Presence::Refutes };
        info.keeping = RetentionInfo::decode(keeping);
        info.check()?;
        // These texts end up on terminals and in logs.
        for text in [&mut info.name, &mut info.rack, &mut info.version] {
            text.retain(|letter| !letter.is_control());
        }
        Ok((revision, info, presence))
    }

    /// Returns the description if the node that it describes has signed it.
    pub(crate) fn verify(&self, tag: FabricTag) -> Result<Arc<Description>, MemberError> {
        let (revision, info, presence) = self.decode()?;
        let key = key::public_key(&self.key).ok_or(MemberError::Signature)?;
        if key::node_id(&key.to_peer_id()) != info.node {
            return Err(MemberError::OtherNode);
        }
        if !key.verify(&signed_bytes(tag, &self.body), &self.signature) {
            return Err(MemberError::Signature);
        }
        Ok(Description::new(info, revision, presence, self.clone()))
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn member(key: &NodeKey) -> MemberInfo {
        MemberInfo { node: key.node_id(), ..MemberInfo::new("n1", Ipv4Addr::LOCALHOST) }
    }

    #[test]
    fn a_description_cannot_forge_a_line() {
        let key = NodeKey::generate();
        let tag = FabricTag::of(b"a");
        let hostile = MemberInfo { name: "n1\nn2 running".into(), rack: "\x1b[2Jr".into(), ..member(&key) };
        let info = &SignedMember::sign(&key, tag, &hostile, Revision(1)).unwrap().verify(tag).unwrap().info;
        assert_eq!((info.name.as_str(), info.rack.as_str()), ("n1n2 running", "[2Jr"));
    }

    #[test]
    fn a_description_is_valid_only_with_its_nodes_signature_and_in_one_fabric() {
        let key = NodeKey::generate();
        let other = NodeKey::generate();
        let tag = FabricTag::of(b"a");
        let signed = SignedMember::sign(&key, tag, &member(&key), Revision(7)).unwrap();
        let Description { info, revision, presence, .. } = &*signed.verify(tag).unwrap();
        assert_eq!((info, *revision, *presence), (&member(&key), Revision(7), Presence::Refutes));
        for presence in [Presence::Refutes, Presence::Left] {
            let own = Description::sign(&key, tag, member(&key), Revision(7), presence).unwrap();
            assert_eq!(own.signed.claim(), signed.claim());
            assert_eq!(own.signed.verify(tag), Ok(own));
        }
        assert_eq!(signed.verify(FabricTag::of(b"b")), Err(MemberError::Signature));
        let forged = SignedMember::sign(&other, tag, &member(&key), Revision(8)).unwrap();
        assert_eq!(forged.verify(tag), Err(MemberError::OtherNode));
        let changed = SignedMember { body: forged.body, ..signed };
        assert_eq!(changed.verify(tag), Err(MemberError::Signature));
    }

    #[test]
    fn a_node_in_a_rack_treats_nodes_without_a_rack_as_far() {
        let hint = |own: &str, theirs: &str| {
            let peer = MemberInfo { rack: theirs.to_owned(), ..MemberInfo::new("n1", Ipv4Addr::LOCALHOST) };
            peer.hint_from(own)
        };
        assert!(hint("r1", "").far && hint("r1", "r2").far && !hint("r1", "r1").far);
        assert!(!hint("", "").far && !hint("", "r1").far);
        // A node without a rack also distinguishes its peers' racks, so that it can give each an equal part.
        assert_eq!(hint("", "r1").rack, hint("r2", "r1").rack);
        assert_ne!(hint("", "r1").rack, hint("", "r2").rack);
    }

    #[test]
    fn fields_of_a_later_version_are_ignored() {
        let key = NodeKey::generate();
        let tag = FabricTag::of(b"a");
        let known = (Revision(1), member(&key), 1u8, 1u8, 0u8, None::<MemberIpv6>, None::<Voucher>);
        let body = codec::encode("member", &(known, "a new field", 7u64)).unwrap();
        let signature = key.sign(&signed_bytes(tag, &body)).unwrap();
        let signed = SignedMember { key: *key.public().as_bytes(), body, signature };
        let description = signed.verify(tag).unwrap();
        assert_eq!((description.revision, &description.info), (Revision(1), &member(&key)));
    }

    #[test]
    fn what_a_node_keeps_follows_the_fields_that_earlier_releases_read() {
        let key = NodeKey::generate();
        let tag = FabricTag::of(b"a");
        for own_root in [OwnRoot::Missing, OwnRoot::Share, OwnRoot::Whole] {
            for (is_operator, has_added_address) in [(false, false), (true, false), (true, true)] {
                let keeping = Some(RetentionInfo { own_root, is_operator, has_added_address });
                let info = MemberInfo { keeping, ..member(&key) };
                let own = Description::sign(&key, tag, info.clone(), Revision(1), Presence::Refutes).unwrap();
                assert_eq!(own.signed.verify(tag).unwrap().info, info);
                let earlier: (Revision, MemberInfo, u8) = codec::decode_prefix("", &own.signed.body).unwrap();
                assert_eq!(earlier, (Revision(1), member(&key), Presence::Refutes as u8));
            }
        }
    }

    #[test]
    fn a_description_has_the_bytes_that_the_previous_release_expects() {
        let key = NodeKey::generate();
        let tag = FabricTag::of(b"a");
        let own = Description::sign(&key, tag, member(&key), Revision(1), Presence::Refutes).unwrap();
        let start: (Revision, MemberInfo, u8, u8) = codec::decode_prefix("", &own.signed.body).unwrap();
        assert_eq!(start, (Revision(1), member(&key), 1, 1));
    }

    #[test]
    fn long_texts_are_refused_on_both_sides() {
        let key = NodeKey::generate();
        let info = MemberInfo { name: "n".repeat(MAX_NAME + 1), ..member(&key) };
        let tag = FabricTag::of(b"a");
        assert_matches!(
            SignedMember::sign(&key, tag, &info, Revision(0)),
            Err(MemberError::TooLong { what: "name", .. })
        );
        let long = SignedMember { key: [0; 32], body: vec![0; MAX_BODY + 1], signature: vec![] };
        assert_matches!(long.verify(tag), Err(MemberError::TooLong { .. }));
    }
}
