//! Models TCP over a lossy link: no bytes are lost, some are late, and sometimes a connection breaks.
//!
//! A lost segment is sent again: after about a round trip if others follow it, after the retransmission timeout if it
//! was the last. The bytes after it on the same connection wait. The model ignores that senders also slow down for a
//! while.

use super::net::SEGMENT;
use crate::exchange::core::rng::Rng;

/// Microseconds until a lost segment is sent again if others follow it: a round trip with the queues of a busy link.
const FAST_AGAIN: u64 = 20_000;
/// Microseconds until a lost last segment is sent again (Linux: the shortest retransmission timeout).
const TIMEOUT: u64 = 200_000;
/// One in this many lost segments of a bulk flow is a last segment.
const LAST: u32 = 10;
const MILLION: u32 = 1_000_000;

/// Probabilities of losses, in parts per million.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Loss {
    /// Lost segments.
    pub segments: u32,
    /// Answers whose connection breaks before their end.
    pub resets: u32,
}

/// The outcome of sending an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AnswerOutcome {
    Whole,
    /// The connection breaks after this many 256ths of the answer.
    Breaks(u32),
}

/// Draws random losses.
#[derive(Debug)]
pub(super) struct Losses {
    loss: Loss,
    rng: Rng,
}

impl Losses {
    pub(super) fn new(loss: Loss, seed: u64) -> Self {
        Self { loss, rng: Rng::new(seed) }
    }

    /// Returns the delay of a message in microseconds.
    pub(super) fn message(&mut self) -> u64 {
        if self.happens(self.loss.segments) { TIMEOUT } else { 0 }
    }

    /// Returns the delay of `bytes` of an answer in microseconds.
    pub(super) fn quantum(&mut self, bytes: u64) -> u64 {
        let segments = u32::try_from(bytes.div_ceil(SEGMENT)).unwrap_or(u32::MAX);
        // For rare losses the probability that one of several segments is lost is about the sum.
        if !self.happens(self.loss.segments.saturating_mul(segments)) {
            return 0;
        }
        if self.rng.below(LAST) == 0 { TIMEOUT } else { FAST_AGAIN }
    }

    pub(super) fn answer(&mut self) -> AnswerOutcome {
        if self.happens(self.loss.resets) {
            AnswerOutcome::Breaks(self.rng.below(256))
        } else {
            AnswerOutcome::Whole
        }
    }

    /// Returns true `parts` times in a million. Draws no number if that is 0.
    fn happens(&mut self, parts: u32) -> bool {
        parts > 0 && self.rng.below(MILLION) < parts
    }
}
