//! Small replicated soft state, such as leases and the states of machines.
//!
//! Each node writes records of its own, which map (topic, key) to a value. The record that a node wrote last replaces
//! its earlier one with the same topic and key on all nodes, whatever the order, repetition or loss of messages. No
//! node can replace another live node's record. A dead node's record is replaced by its [successor](Succession), so a machine
//! that reboots under a new key leaves nothing behind. The readers of records decide which authors to trust.
//!
//! Authors sign their records in batches ([`batch`]). Ages are not signed. Nodes have no common clock, so records carry
//! their age, as OSPF's advertisements do (RFC 2328 section 12.1.1), and each node removes those that have reached the
//! end of their lifetime.
//!
//! The core [`table`] keeps and merges records; [`replicate`](super::replicate) sends them.

mod authors;
pub(crate) mod batch;
pub(super) mod fuzz;
mod rivals;
pub(crate) mod table;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::id::NodeId;

/// Longest key of a record (bytes).
pub const MAX_KEY: usize = 64;
/// Longest value of a record (bytes): the state of a machine with its details.
pub const MAX_VALUE: usize = 256;
/// Most records, at most 1 KiB each, in a fabric of up to 4,096 members. A larger one has room for twelve per member.
pub const MAX_RECORDS: usize = 49_152;
/// Longest lifetime of a record: three times the longest useful lease (a day).
pub const MAX_AGE: Duration = Duration::from_hours(72);

/// A replicated record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The kind of key, a number that the users of records assign.
    pub topic: u8,
    /// At most [`MAX_KEY`] bytes.
    pub key: Vec<u8>,
    /// The node that wrote and signed it.
    pub author: NodeId,
    /// At most [`MAX_VALUE`] bytes.
    pub value: Vec<u8>,
    /// Time since it was written, summed up over the nodes that it passed. Any of them can falsify it.
    pub age: Duration,
}

/// A record that this node wants to replicate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewRecord {
    /// The kind of key.
    pub topic: u8,
    /// At most [`MAX_KEY`] bytes.
    pub key: Vec<u8>,
    /// At most [`MAX_VALUE`] bytes.
    pub value: Vec<u8>,
    /// The time after which the other nodes remove it. If `None`, the swarm renews it while this node runs, and the
    /// others remove it [`MAX_AGE`] later.
    pub lifetime: Option<Duration>,
}

/// Says which records of other nodes replace a record once its author is dead. They have the same topic and key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Succession {
    /// Records with a higher counter, or with the same counter and a higher author. For records of which readers use
    /// only the latest.
    Counter(u64),
    /// Records that a live node wrote on the machine with this MAC address. For records about their author.
    Machine([u8; 6]),
}

/// A record that this node is about to sign.
#[derive(Debug, Clone)]
pub(crate) struct Draft {
    pub(crate) record: NewRecord,
    pub(crate) succession: Option<Succession>,
}

impl From<NewRecord> for Draft {
    fn from(record: NewRecord) -> Self {
        Self { record, succession: None }
    }
}

impl From<(NewRecord, Succession)> for Draft {
    fn from((record, succession): (NewRecord, Succession)) -> Self {
        Self { record, succession: Some(succession) }
    }
}

/// Why a record is not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The key or the value is too long.
    #[error("a record's {what} is at most {max} bytes")]
    TooLong {
        /// `key` or `value`.
        what: &'static str,
        /// The bound in bytes.
        max: usize,
    },
    /// The table is full, and this node has the largest part of it.
    #[error("the table of replicated records is full")]
    Full,
    /// The node's key cannot sign.
    #[error("the records cannot be signed")]
    Signing,
    /// The swarm has shut down.
    #[error("the swarm has shut down")]
    Closed,
}

fn check(key: &[u8], value: &[u8]) -> Result<(), RecordError> {
    if key.len() > MAX_KEY {
        return Err(RecordError::TooLong { what: "key", max: MAX_KEY });
    }
    if value.len() > MAX_VALUE {
        return Err(RecordError::TooLong { what: "value", max: MAX_VALUE });
    }
    Ok(())
}
