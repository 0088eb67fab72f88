//! The messages that wait to be sent to one peer.
//!
//! There are two queues. *Control* frames (pings, heads, records) are encoded and go first. *Exchange* messages (about chunks)
//! wait unencoded, so that they can be merged while a peer is slow: runs join the last message of the same kind about
//! the same blob, and a bitfield replaces all earlier messages about the blob's chunks. The order of messages about one
//! blob stays the same, which is all that the exchange needs. If the queues still exceed their limit, the peer is too
//! slow and its connection must be closed; it can connect again.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::bitfield::Run;
use crate::exchange::message::Message;
use crate::id::BlobId;

/// Most bytes that wait for one peer: the answer to a pull (1 MiB) and the bitfields of a few large blobs. Only a peer
/// that reads nothing exceeds it.
pub(crate) const MAX_WAITING: usize = 4 * 1024 * 1024;
/// Number of most recent messages that a new one may be merged with.
const MERGE_WINDOW: usize = 64;

/// The next thing to send.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Outgoing {
    /// An encoded frame.
    Frame(Bytes),
    /// An exchange message, not encoded yet.
    Exchange(Message),
}

/// The queues for the peer exceed their limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TooSlow;

/// The two queues.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    control: VecDeque<Bytes>,
    exchange: VecDeque<Message>,
    waiting: usize,
}

impl Outbox {
    pub(crate) fn push_frame(&mut self, frame: Bytes) -> Result<(), TooSlow> {
        self.waiting += frame.len();
        self.control.push_back(frame);
        self.check()
    }

    pub(crate) fn push_exchange(&mut self, message: Message) -> Result<(), TooSlow> {
        self.waiting += cost(&message);
        if let Message::Bitfield { blob, .. } = &message {
            self.drop_chunks_of(*blob);
        }
        if let Some(message) = self.merge(message) {
            self.exchange.push_back(message);
        }
        self.check()
    }

    /// Takes the next thing to send.
    pub(crate) fn pop(&mut self) -> Option<Outgoing> {
        if let Some(frame) = self.control.pop_front() {
            self.waiting = self.waiting.saturating_sub(frame.len());
            return Some(Outgoing::Frame(frame));
        }
        let message = self.exchange.pop_front()?;
        self.waiting = self.waiting.saturating_sub(cost(&message));
        Some(Outgoing::Exchange(message))
    }

    fn check(&self) -> Result<(), TooSlow> {
        if self.waiting > MAX_WAITING { Err(TooSlow) } else { Ok(()) }
    }

    /// Drops the last messages about the blob's chunks, which a bitfield replaces.
    fn drop_chunks_of(&mut self, blob: BlobId) {
        while let Some(index) = self.last_about(blob) {
            let superseded =
                matches!(self.exchange.get(index), Some(Message::Bitfield { .. } | Message::Have { .. }));
            let Some(message) = superseded.then(|| self.exchange.remove(index)).flatten() else { return };
            self.waiting = self.waiting.saturating_sub(cost(&message));
        }
    }

    /// Merges a message with a waiting one; returns it if that is not possible.
    fn merge(&mut self, message: Message) -> Option<Message> {
        let index = self.last_about(message.blob());
        match (index.and_then(|index| self.exchange.get_mut(index)), message) {
            (Some(Message::Have { runs, .. }), Message::Have { runs: more, .. })
            | (Some(Message::Fetching { runs, .. }), Message::Fetching { runs: more, .. })
            | (Some(Message::Offer { runs, .. }), Message::Offer { runs: more, .. }) => {
                let before = runs.len() + more.len();
                for run in more {
                    join(runs, run);
                }
                // The message was counted with its head and all its runs.
                let saved = HEAD + (before - runs.len()) * RUN;
                self.waiting = self.waiting.saturating_sub(saved);
                None
            }
            (_, message) => Some(message),
        }
    }

    fn last_about(&self, blob: BlobId) -> Option<usize> {
        let from = self.exchange.len().saturating_sub(MERGE_WINDOW);
        let tail = self.exchange.iter().enumerate().skip(from);
        tail.rev().find(|(_, message)| message.blob() == blob).map(|(index, _)| index)
    }
}

/// Length of a message without its runs or words (bytes).
const HEAD: usize = 40;
/// Longest encoding of a run (bytes).
const RUN: usize = 10;

/// Estimates the encoded length of a message (bytes).
fn cost(message: &Message) -> usize {
    HEAD + match message {
        Message::Bitfield { have, .. } => have.words().len() * 10,
        Message::Have { runs, .. } | Message::Fetching { runs, .. } | Message::Offer { runs, .. } => {
            runs.len() * RUN
        }
        _ => 0,
    }
}

fn join(runs: &mut Vec<Run>, run: Run) {
    match runs.last_mut() {
        Some(last) if last.first.checked_add(last.count) == Some(run.first) => {
            last.count = last.count.saturating_add(run.count);
        }
        _ => runs.push(run),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bitfield::Bitfield;
    use crate::id::Hash;

    fn blob(n: u8) -> BlobId {
        BlobId(Hash::from_bytes([n; 32]))
    }

    fn have(n: u8, first: u32, count: u32) -> Message {
        Message::Have { blob: blob(n), runs: vec![Run { first, count }] }
    }

    fn drain(outbox: &mut Outbox) -> Vec<Outgoing> {
        std::iter::from_fn(|| outbox.pop()).collect()
    }

    #[test]
    fn runs_are_merged_and_messages_about_one_blob_keep_their_order() {
        let mut outbox = Outbox::default();
        for message in
            [have(1, 0, 2), have(2, 7, 1), have(1, 2, 3), Message::Dropped { blob: blob(1) }, have(1, 9, 1)]
        {
            outbox.push_exchange(message).unwrap();
        }
        let sent = drain(&mut outbox);
        let expected = [have(1, 0, 5), have(2, 7, 1), Message::Dropped { blob: blob(1) }, have(1, 9, 1)]
            .map(Outgoing::Exchange);
        assert_eq!(sent, expected);
        assert_eq!(outbox.waiting, 0);
    }

    #[test]
    fn a_bitfield_replaces_earlier_messages() {
        let mut outbox = Outbox::default();
        let full = Message::Bitfield { blob: blob(1), have: Bitfield::full(100) };
        outbox.push_exchange(Message::Interested { blob: blob(1) }).unwrap();
        outbox.push_exchange(Message::Bitfield { blob: blob(1), have: Bitfield::empty(100) }).unwrap();
        outbox.push_exchange(have(1, 3, 1)).unwrap();
        outbox.push_exchange(full.clone()).unwrap();
        let expected = [Message::Interested { blob: blob(1) }, full].map(Outgoing::Exchange);
        assert_eq!(drain(&mut outbox), expected);
        assert_eq!(outbox.waiting, 0);
    }

    #[test]
    fn control_goes_first_and_a_peer_that_reads_nothing_is_too_slow() {
        let mut outbox = Outbox::default();
        outbox.push_exchange(have(1, 0, 1)).unwrap();
        let frame = Bytes::from(vec![0; MAX_WAITING / 4]);
        for _ in 0..3 {
            outbox.push_frame(frame.clone()).unwrap();
        }
        assert_eq!(outbox.push_frame(frame.clone()), Err(TooSlow));
        assert_eq!(outbox.pop(), Some(Outgoing::Frame(frame)));
    }

    #[test]
    fn a_long_series_of_updates_stays_small() {
        let mut outbox = Outbox::default();
        for chunk in 0..1_000_000 {
            outbox.push_exchange(have(1, chunk, 1)).unwrap();
        }
        assert_eq!(drain(&mut outbox), [Outgoing::Exchange(have(1, 0, 1_000_000))]);
    }
}
