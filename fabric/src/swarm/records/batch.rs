//! Batches of records that their author signed together.
//!
//! One signature for each record would cost more than answering a DHCP request. So an author signs the list of the
//! hashes of up to [`MAX_LEAVES`] records, the leaves. Others can pass any part of the batch on: a leaf that was
//! superseded, or that the receiver already has, is replaced by its hash.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Draft, MAX_AGE, NewRecord, Record, RecordError, Succession, check};
use crate::codec;
use crate::id::{Hash, NodeId};
use crate::swarm::key::{NodeKey, NodePublicKey};
use crate::swarm::protocol::FabricTag;

/// Most leaves of a batch: the signature costs as much as hashing them, and the hashes fit half a packet.
pub(crate) const MAX_LEAVES: usize = 32;
/// Prefix of what a node signs here, so that none of its other signatures can be used as one of these.
const DOMAIN: &[u8] = b"bootfabric records 1";
/// Longest encoded record (bytes), with room for fields of later versions.
const MAX_BODY: usize = 512;

/// Identifies a leaf: the first half of a BLAKE3 hash. Only the author could find two records with one hash, and it can
/// sign both anyway.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LeafHash(pub(super) [u8; 16]);

impl LeafHash {
    pub(super) fn of(parts: &[&[u8]]) -> Self {
        let mut half = [0; 16];
        half.copy_from_slice(&Hash::of(&parts.concat()).as_bytes()[..16]);
        Self(half)
    }

    /// Returns its first 64 bits.
    pub(super) fn bits(self) -> u64 {
        let [a, b, c, d, e, f, g, h, ..] = self.0;
        u64::from_be_bytes([a, b, c, d, e, f, g, h])
    }
}

/// Topic and key of a record.
pub(super) type Key = (u8, Vec<u8>);

/// A record as its author signs it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Body {
    pub(super) topic: u8,
    pub(super) key: Vec<u8>,
    /// Orders the records of this author with the same topic and key.
    pub(super) revision: u64,
    /// The lifetime in seconds.
    pub(super) lifetime: u32,
    pub(super) value: Vec<u8>,
    /// The succession, if there is one, follows the other fields.
    #[serde(skip)]
    pub(super) succession: Option<Succession>,
}

/// A record of a batch, or only its hash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Leaf {
    Record {
        /// The encoded [`Body`].
        body: Vec<u8>,
        /// The age in milliseconds.
        age: u32,
    },
    Hash(LeafHash),
}

/// A batch or a part of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Batch {
    pub(crate) author: [u8; 32],
    pub(crate) signature: Vec<u8>,
    pub(crate) leaves: Vec<Leaf>,
}

/// Signs the records of this node.
#[derive(Debug, Clone)]
pub(crate) struct Signer {
    pub(crate) key: NodeKey,
    pub(crate) tag: FabricTag,
}

impl Signer {
    pub(super) fn sign<'a>(&self, bodies: impl Iterator<Item = &'a Body>) -> Result<Batch, RecordError> {
        let author = *self.key.public().as_bytes();
        let leaves = bodies.map(|body| Ok(Leaf::Record { body: body.encode()?, age: 0 }));
        let leaves = leaves.collect::<Result<Vec<_>, RecordError>>()?;
        let batch = Batch { author, signature: Vec::new(), leaves };
        let signature = self.key.sign(&signed_bytes(self.tag, &batch.hashes()));
        Ok(Batch { signature: signature.map_err(|_| RecordError::Signing)?, ..batch })
    }
}

fn signed_bytes(tag: FabricTag, hashes: &[LeafHash]) -> Vec<u8> {
    let mut bytes = [DOMAIN, tag.as_bytes()].concat();
    hashes.iter().for_each(|hash| bytes.extend_from_slice(&hash.0));
    bytes
}

impl Batch {
    pub(super) fn hashes(&self) -> Vec<LeafHash> {
        let hash = |leaf: &Leaf| match leaf {
            Leaf::Record { body, .. } => LeafHash::of(&[&self.author, body]),
            Leaf::Hash(hash) => *hash,
        };
        self.leaves.iter().map(hash).collect()
    }

    /// Returns the id of the batch, which does not depend on how many of its leaves are hashes.
    pub(super) fn id(hashes: &[LeafHash]) -> LeafHash {
        LeafHash::of(&hashes.iter().map(|hash| hash.0.as_slice()).collect::<Vec<_>>())
    }

    /// Whether its author signed it.
    pub(super) fn is_signed(&self, tag: FabricTag, hashes: &[LeafHash]) -> bool {
        let key = NodePublicKey::from_bytes(self.author);
        key.verifies(&signed_bytes(tag, hashes), &self.signature)
    }

    /// Returns its author; `None` if the key is not valid.
    pub(super) fn author(&self) -> Option<NodeId> {
        NodePublicKey::from_bytes(self.author).node_id()
    }

    /// Returns the records in it.
    pub(crate) fn records(&self) -> Vec<Record> {
        let Some(author) = self.author() else { return Vec::new() };
        let records = self.leaves.iter().filter_map(|leaf| match leaf {
            Leaf::Record { body, age } => Some((Body::decode(body)?, Duration::from_millis((*age).into()))),
            Leaf::Hash(_) => None,
        });
        records.map(|(body, age)| body.record(author, age)).collect()
    }
}

impl Body {
    pub(super) fn new(Draft { record, succession }: Draft, revision: u64) -> Result<Self, RecordError> {
        let NewRecord { topic, key, value, lifetime } = record;
        check(&key, &value)?;
        let lifetime = lifetime.unwrap_or(MAX_AGE).as_secs();
        let lifetime = u32::try_from(lifetime).unwrap_or(u32::MAX);
        Ok(Self { topic, key, revision, lifetime, value, succession })
    }

    fn encode(&self) -> Result<Vec<u8>, RecordError> {
        let encoded = match self.succession {
            Some(succession) => codec::encode("record", &(self, succession)),
            None => codec::encode("record", self),
        };
        encoded.map_err(|_| RecordError::Signing)
    }

    /// Decodes a record; `None` if it is too long, or of a later format.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let body = match codec::decode_prefix::<(Self, Succession)>("record", bytes) {
            Ok((body, succession)) => Ok(Self { succession: Some(succession), ..body }),
            Err(_) => codec::decode_prefix("record", bytes),
        };
        let body = body.ok().filter(|_| bytes.len() <= MAX_BODY)?;
        check(&body.key, &body.value).ok().map(|()| body)
    }

    pub(super) fn full_key(&self) -> Key {
        (self.topic, self.key.clone())
    }

    pub(super) fn lifetime(&self) -> Duration {
        Duration::from_secs(self.lifetime.into()).min(MAX_AGE)
    }

    pub(super) fn record(self, author: NodeId, age: Duration) -> Record {
        Record { topic: self.topic, key: self.key, author, value: self.value, age }
    }
}
