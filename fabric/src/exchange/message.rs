//! The messages that neighbours exchange about the chunks they hold.
//!
//! Sent over the swarm's ordered channel between two neighbours; a [`Message::Bitfield`] comes before any change of the
//! same blob. The receiver checks every length and number against the blob's index: nothing here is trusted.

use serde::{Deserialize, Serialize};

use crate::bitfield::{Bitfield, Run};
use crate::id::BlobId;

/// A message about the chunks of one blob.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// "I have exactly these chunks." Also the answer to [`Message::Interested`].
    Bitfield {
        /// The blob.
        blob: BlobId,
        /// The chunks held.
        have: Bitfield,
    },
    /// "I now also have these runs."
    Have {
        /// The blob.
        blob: BlobId,
        /// The new runs.
        runs: Vec<Run>,
    },
    /// "Tell me which chunks you have, now and whenever that changes."
    ///
    /// Sent by nodes that fetch the blob, and by a seeder that watches its first copy spread.
    Interested {
        /// The blob.
        blob: BlobId,
    },
    /// Ends [`Message::Interested`]: the blob is complete, or its fetch was stopped.
    NotInterested {
        /// The blob.
        blob: BlobId,
    },
    /// "I have begun to fetch these runs from another rack." Neighbours in the same rack wait for them.
    Fetching {
        /// The blob.
        blob: BlobId,
        /// The runs under way.
        runs: Vec<Run>,
    },
    /// "I no longer hold any chunk."
    Dropped {
        /// The blob.
        blob: BlobId,
    },
    /// "Ask me for these runs, in this order, and for nothing else until I send [`Message::Open`]."
    ///
    /// When many nodes fetch at once, a seeder offers each neighbour different chunks. Together they then hold the blob as
    /// soon as the seeder has sent one copy.
    Offer {
        /// The blob.
        blob: BlobId,
        /// The runs offered, in addition to those offered before.
        runs: Vec<Run>,
    },
    /// "Ask me for any chunk that I have." Ends what the first [`Message::Offer`] began.
    Open {
        /// The blob.
        blob: BlobId,
    },
    /// "I keep a share of this blob, and drop chunks only as this rule allows."
    ///
    /// Sent before the [`Message::Bitfield`] that answers `Interested`, and when sharing begins. Has a frame type of its
    /// own, which older versions skip.
    Sharing {
        /// The blob.
        blob: BlobId,
        /// How the blob is divided and nodes are ranked. Only nodes with the same rule count each other.
        rule: u8,
    },
    /// "I have enough other suppliers: you need not announce new chunks to me."
    ///
    /// Takes effect when both neighbours have sent it, and ends with the next [`Message::Interested`] or
    /// [`Message::NotInterested`]. Has a frame type of its own, which older versions skip.
    Quiet {
        /// The blob.
        blob: BlobId,
    },
}

impl Message {
    /// Returns the blob that the message is about.
    #[must_use]
    pub fn blob(&self) -> BlobId {
        match self {
            Self::Bitfield { blob, .. }
            | Self::Have { blob, .. }
            | Self::Interested { blob }
            | Self::NotInterested { blob }
            | Self::Fetching { blob, .. }
            | Self::Dropped { blob }
            | Self::Offer { blob, .. }
            | Self::Open { blob }
            | Self::Sharing { blob, .. }
            | Self::Quiet { blob } => *blob,
        }
    }
}
