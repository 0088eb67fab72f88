//! Encodes and decodes the frames on the *channel*, the long-lived stream between two peers.
//!
//! A frame is its length (32 bit, big endian, excluding this field), its kind (8 bit) and its body in the crate's
//! encoding.
//! The first frame in each direction is [`Hello`].
//!
//! Later versions may add kinds of frames, variants and fields: a node skips frames and ignores fields that it does not
//! know. If a change must be understood, it gets a new protocol name instead.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::member::SignedMember;
use super::members::News;
use super::protocol::ProtocolRange;
use super::records::batch::Batch;
use super::replicate;
use crate::codec::{self, CodecError};
use crate::exchange::message::Message;
use crate::id::NodeId;

/// Longest frame without its length (bytes): the bitfield of a blob of 8 million chunks.
pub(crate) const MAX_FRAME: usize = 1024 * 1024;
/// Longest [`Hello`] (bytes): the other end may be anybody.
pub(crate) const MAX_HELLO: usize = 1024;
/// Members sent at once to a node that is turned away, and so cannot pull the table.
pub(crate) const MAX_LISTED: usize = 256;
/// Most neighbours that a node may claim: well above what it accepts.
const MAX_NEIGHBOURS: usize = 512;
/// Bytes of the length field.
pub(crate) const LENGTH_LEN: usize = 4;

/// The first frame in each direction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// The protocol versions of the sender; first, so that any version can read it.
    pub(crate) protocols: ProtocolRange,
    /// The sender's signed description.
    pub(crate) member: SignedMember,
    /// The digests of its tables.
    pub(crate) digests: TableDigests,
}

/// The digests of a node's replicated tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct TableDigests {
    pub(crate) heads: u64,
    pub(crate) records: u64,
}

/// Why a node ends a connection on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Goodbye {
    /// The node shuts down.
    Leaving,
    /// The node has as many peers as it accepts; it sent a list of others before.
    Full,
}

/// A frame after the first.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Frame {
    Ping(TableDigests),
    Pong,
    /// Asks the receiver to check a node that does not answer the sender.
    Suspect(NodeId),
    Goodbye(Goodbye),
    /// The descriptions of members that answer a `Hello`.
    Members(Vec<SignedMember>),
    /// The sender's peers.
    Neighbours(BTreeSet<NodeId>),
    Heads(replicate::Message<Vec<u8>>),
    Records(replicate::Message<Batch>),
    Exchange(Message),
    Membership(replicate::Message<News<SignedMember>>),
}

/// Why a frame cannot be sent or read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error("a frame of {len} bytes, at most {max} are allowed")]
    Length { len: usize, max: usize },
    #[error("too many entries in {0}")]
    TooMany(&'static str),
}

#[repr(u8)]
#[derive(Clone, Copy)]
enum Kind {
    Hello = 1,
    Ping = 2,
    Pong = 3,
    Suspect = 4,
    Goodbye = 5,
    Members = 6,
    Neighbours = 7,
    Heads = 8,
    Records = 9,
    Exchange = 10,
    Sharing = 11,
    Membership = 12,
    Quiet = 13,
}

impl Kind {
    fn of(byte: u8) -> Option<Self> {
        use Kind::*;
        let kinds = [
            Hello, Ping, Pong, Suspect, Goodbye, Members, Neighbours, Heads, Records, Exchange, Sharing,
            Membership, Quiet,
        ];
        kinds.into_iter().find(|kind| *kind as u8 == byte)
    }
}

fn encode<T: Serialize>(kind: Kind, body: &T) -> Result<Bytes, FrameError> {
    let body = codec::encode("frame", body)?;
    let len = body.len() + 1;
    if len > MAX_FRAME {
        return Err(FrameError::Length { len, max: MAX_FRAME });
    }
    let mut frame = Vec::with_capacity(LENGTH_LEN + len);
    frame.extend_from_slice(&u32::try_from(len).unwrap_or(u32::MAX).to_be_bytes());
    frame.push(kind as u8);
    frame.extend_from_slice(&body);
    Ok(frame.into())
}

impl Hello {
    pub(crate) fn encode(&self) -> Result<Bytes, FrameError> {
        encode(Kind::Hello, self)
    }

    /// Decodes a frame without its length. `None` if it is another kind of frame.
    pub(crate) fn decode(frame: &[u8]) -> Result<Option<Self>, FrameError> {
        match frame.split_first() {
            Some((&kind, body)) if kind == Kind::Hello as u8 => {
                Ok(Some(codec::decode_prefix("hello", body)?))
            }
            _ => Ok(None),
        }
    }
}

impl Frame {
    /// Encodes the frame with its length.
    pub(crate) fn encode(&self) -> Result<Bytes, FrameError> {
        match self {
            Self::Ping(digests) => encode(Kind::Ping, digests),
            Self::Pong => encode(Kind::Pong, &()),
            Self::Suspect(node) => encode(Kind::Suspect, node),
            Self::Goodbye(why) => encode(Kind::Goodbye, why),
            Self::Members(members) => encode(Kind::Members, members),
            Self::Neighbours(nodes) => encode(Kind::Neighbours, nodes),
            Self::Heads(message) => encode(Kind::Heads, message),
            Self::Records(message) => encode(Kind::Records, message),
            Self::Membership(message) => encode(Kind::Membership, message),
            Self::Exchange(Message::Sharing { blob, rule }) => encode(Kind::Sharing, &(blob, rule)),
            Self::Exchange(Message::Quiet { blob }) => encode(Kind::Quiet, blob),
            Self::Exchange(message) => encode(Kind::Exchange, message),
        }
    }

    /// Decodes a frame without its length. `None` for an unknown kind, and for a second hello.
    pub(crate) fn decode(frame: &[u8]) -> Result<Option<Self>, FrameError> {
        let Some((kind, body)) = frame.split_first() else { return Ok(None) };
        let Some(kind) = Kind::of(*kind) else { return Ok(None) };
        let frame = match kind {
            Kind::Hello => return Ok(None),
            Kind::Ping => Self::Ping(codec::decode_prefix("ping", body)?),
            Kind::Pong => codec::decode_prefix("pong", body).map(|()| Self::Pong)?,
            Kind::Suspect => Self::Suspect(codec::decode_prefix("suspicion", body)?),
            Kind::Goodbye => Self::Goodbye(codec::decode_prefix("goodbye", body)?),
            Kind::Members => Self::Members(codec::decode_prefix("members", body)?),
            Kind::Neighbours => Self::Neighbours(codec::decode_prefix("neighbours", body)?),
            Kind::Heads => Self::Heads(codec::decode_prefix("heads", body)?),
            Kind::Records => Self::Records(codec::decode_prefix("records", body)?),
            Kind::Membership => Self::Membership(codec::decode_prefix("membership", body)?),
            Kind::Exchange => Self::Exchange(codec::decode_prefix("exchange message", body)?),
            Kind::Sharing => {
                let (blob, rule) = codec::decode_prefix("exchange hint", body)?;
                Self::Exchange(Message::Sharing { blob, rule })
            }
            Kind::Quiet => {
                Self::Exchange(Message::Quiet { blob: codec::decode_prefix("exchange hint", body)? })
            }
        };
        match frame {
            Self::Members(members) if members.len() > MAX_LISTED + 1 => Err(FrameError::TooMany("members")),
            Self::Neighbours(nodes) if nodes.len() > MAX_NEIGHBOURS => Err(FrameError::TooMany("neighbours")),
            frame => Ok(Some(frame)),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::digests::Digests;
    use crate::id::Hash;
    use crate::swarm::records::batch::Leaf;

    fn node(n: u8) -> NodeId {
        NodeId(Hash::from_bytes([n; 32]))
    }

    #[test]
    fn frames_round_trip() {
        let leaves = vec![Leaf::Record { body: vec![1, 2], age: 7 }];
        let batch = Batch { author: [1; 32], signature: vec![9; 64], leaves };
        let frames = [
            Frame::Ping(TableDigests { heads: 1, records: u64::MAX }),
            Frame::Pong,
            Frame::Suspect(node(2)),
            Frame::Goodbye(Goodbye::Full),
            Frame::Members(vec![]),
            Frame::Neighbours([node(1), node(2)].into()),
            Frame::Heads(replicate::Message::Items(vec![vec![1, 2], vec![]])),
            Frame::Records(replicate::Message::Pulled(vec![batch])),
            Frame::Records(replicate::Message::Pull(Box::new(Digests([7; 64])))),
            Frame::Records(replicate::Message::PullEnd { complete: true, digest: 4 }),
            Frame::Heads(replicate::Message::Digest(3)),
            Frame::Exchange(Message::Interested { blob: crate::id::BlobId(Hash::of(b"b")) }),
            Frame::Exchange(Message::Sharing { blob: crate::id::BlobId(Hash::of(b"b")), rule: 7 }),
            Frame::Exchange(Message::Quiet { blob: crate::id::BlobId(Hash::of(b"b")) }),
        ];
        for frame in frames {
            let bytes = frame.encode().unwrap();
            assert_eq!(u32::from_be_bytes(bytes[..4].try_into().unwrap()) as usize, bytes.len() - 4);
            assert_eq!(Frame::decode(&bytes[4..]), Ok(Some(frame)));
        }
    }

    #[test]
    fn unknown_kinds_and_fields_of_later_versions_are_ignored() {
        assert_eq!(Frame::decode(&[200, 1, 2, 3]), Ok(None));
        assert_eq!(Frame::decode(&[]), Ok(None));
        assert_eq!(Frame::decode(&[Kind::Pong as u8, 0]), Ok(Some(Frame::Pong)));
        assert!(Frame::decode(&[Kind::Records as u8, 2, 1, 1]).is_err(), "a pull with one digest");
        let message = Frame::Exchange(Message::Interested { blob: crate::id::BlobId(Hash::of(b"b")) });
        let longer = [&message.encode().unwrap()[LENGTH_LEN..], b"a field of a later version"].concat();
        assert_eq!(Frame::decode(&longer), Ok(Some(message)));
    }

    proptest! {
        #[test]
        fn hostile_bytes_never_panic(kind in 0..17u8, mut body in prop::collection::vec(any::<u8>(), 0..200)) {
            body.insert(0, kind);
            let _ = Frame::decode(&body);
            let _ = Hello::decode(&body);
        }
    }
}
