//! One read transfer as a state machine (RFC 1350, RFC 7440), without socket, clock or file.
//!
//! The contract: after each input take transmissions until [`Sender::poll_transmit`] returns `None`, and report each
//! with [`Sender::sent`]; then wait for a packet or for [`Sender::deadline`]. Blocks are counted from 1 without
//! wrapping; the wire's 16 bits are a detail of [`super::packet`].

use std::ops::RangeInclusive;
use std::time::Instant;

use super::negotiate::Negotiated;
use super::packet::Packet;
use super::retransmit::RetransmitTimeout;

/// Retransmissions of the same window before the client counts as gone. With the back-off of 1, 2, 4, 8, 8 … s that is
/// 47 s without an answer, longer than any firmware keeps trying.
const MAX_RETRIES: u32 = 8;
/// Retransmissions before the client's first answer. The source address may be forged, and its owner must not be
/// flooded. A client that misses both packets repeats its request.
const MAX_UNANSWERED_RETRIES: u32 = 1;

/// What to send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Transmit {
    /// The option acknowledgement.
    Oack(Vec<u8>),
    /// A range of blocks, in order. The last block of a file is shorter than the others, and empty where the length is a
    /// multiple of the block size.
    Data(RangeInclusive<u64>),
}

/// How a transfer ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The last block was acknowledged.
    Complete,
    /// The last block was sent but never acknowledged: some boot ROMs omit that ACK.
    Unacknowledged,
    /// The client answered the OACK with an ERROR: it wanted the size only, or refuses the options.
    Probe,
    /// The client sent an ERROR.
    Aborted {
        /// Error code.
        code: u16,
        /// The text of the ERROR.
        message: String,
    },
    /// The client did not answer for too long.
    TimedOut,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Phase {
    /// Waits for the ACK of block 0.
    Oack(Vec<u8>),
    Data,
    Over(Verdict),
}

/// The sending side of one transfer.
#[derive(Debug, Clone)]
pub struct Sender {
    len: u64,
    blksize: u64,
    windowsize: u64,
    /// The number of the file's last block.
    last: u64,
    phase: Phase,
    /// Every block up to here is acknowledged.
    acked: u64,
    /// The next block to send; back to `acked + 1` for a retransmission.
    next: u64,
    /// The highest block sent so far: an ACK above it is invalid.
    highest: u64,
    oack_due: bool,
    timeout: RetransmitTimeout,
    deadline: Option<Instant>,
    last_sent: Option<Instant>,
    /// A block that was sent once, at this time: its ACK measures the round trip (Karn's rule).
    timed: Option<(u64, Instant)>,
    /// Set when a duplicate ACK has brought the deadline forward since the last progress.
    hinted: bool,
    /// When an ACK for only a part of the window last made the sender resend the rest.
    restarted: Option<Instant>,
    answered: bool,
    retries: u32,
}

impl Sender {
    /// Starts the transfer of a file of `len` bytes with the agreed options.
    #[must_use]
    pub fn new(agreed: Negotiated, len: u64) -> Self {
        let blksize = u64::from(agreed.blksize).max(1);
        let oack_due = agreed.oack.is_some();
        Self {
            len,
            blksize,
            windowsize: u64::from(agreed.windowsize).max(1),
            last: len / blksize + 1,
            phase: agreed.oack.map_or(Phase::Data, Phase::Oack),
            acked: 0,
            next: 1,
            highest: 0,
            oack_due,
            timeout: RetransmitTimeout::new(agreed.timeout),
            deadline: None,
            last_sent: None,
            timed: None,
            hinted: false,
            restarted: None,
            answered: false,
            retries: 0,
        }
    }

    /// Handles a datagram of the client.
    pub(super) fn on_packet(&mut self, datagram: &[u8], now: Instant) {
        match Packet::parse(datagram) {
            Ok(Packet::Ack(number)) => self.on_ack(number, now),
            Ok(Packet::Error { code, message }) => self.on_error(code, message),
            // Noise, or a request sent to the transfer's port: the retransmission timer handles that.
            Ok(Packet::Rrq(_) | Packet::Wrq | Packet::Unexpected) | Err(_) => {}
        }
    }

    /// Returns what to send next; `None` until an answer or the deadline.
    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        match &self.phase {
            Phase::Oack(packet) => std::mem::take(&mut self.oack_due).then(|| Transmit::Oack(packet.clone())),
            Phase::Data => {
                let end = self.last.min(self.acked + self.windowsize);
                if self.next > end {
                    return None;
                }
                let blocks = self.next..=end;
                self.next = end + 1;
                Some(Transmit::Data(blocks))
            }
            Phase::Over(_) => None,
        }
    }

    /// Records that the last transmission was sent at `now`.
    pub fn sent(&mut self, now: Instant) {
        let sent_to = self.next - 1;
        let first_time =
            self.retries == 0 && (sent_to > self.highest || matches!(self.phase, Phase::Oack(_)));
        if first_time && self.timed.is_none() {
            self.timed = Some((sent_to, now));
        }
        self.highest = self.highest.max(sent_to);
        self.last_sent = Some(now);
        self.deadline = Some(now + self.timeout.current());
    }

    /// Handles an ACK with this number (modulo 65536).
    pub fn on_ack(&mut self, number: u16, now: Instant) {
        match self.phase {
            Phase::Oack(_) if number == 0 && self.last_sent.is_some() => {
                self.progressed(0, now);
                self.phase = Phase::Data;
            }
            Phase::Oack(_) | Phase::Over(_) => {}
            Phase::Data => {
                // The window is far smaller than 65536, so the distance is unambiguous; it is larger for old ACKs.
                let distance = u64::from(number.wrapping_sub(self.acked as u16));
                match distance {
                    0 => self.duplicate_ack(),
                    _ if distance <= self.highest - self.acked => self.advance(self.acked + distance, now),
                    _ => {}
                }
            }
        }
    }

    /// Records that everything up to `block` has arrived.
    ///
    /// An ACK inside the window means that the rest of it was lost: the window restarts there (RFC 7440 section 4).
    /// Further such ACKs that follow at once were sent before the restart, for example because the network doubled the
    /// blocks: they only move the window.
    fn advance(&mut self, block: u64, now: Instant) {
        let inside_window = block + 1 < self.next;
        self.acked = block;
        if !inside_window {
            self.next = block + 1;
        } else if self.restarted.is_none_or(|at| now >= at + self.timeout.too_soon()) {
            self.next = block + 1;
            self.restarted = Some(now);
            self.timed = None;
        }
        self.progressed(block, now);
        if block == self.last {
            self.over(Verdict::Complete);
        }
    }

    fn progressed(&mut self, block: u64, now: Instant) {
        match self.timed.take_if(|(timed, _)| *timed <= block) {
            Some((_, sent)) => self.timeout.measured(now.saturating_duration_since(sent)),
            None => self.timeout.progressed(),
        }
        self.retries = 0;
        self.hinted = false;
        self.answered = true;
    }

    /// Handles a duplicate ACK, which hints that a block was lost. The first one brings the deadline forward to when
    /// the next ACK was expected.
    ///
    /// It never causes a transmission by itself: that is the Sorcerer's Apprentice bug (RFC 1123 section 4.2.3.1).
    fn duplicate_ack(&mut self) {
        if std::mem::replace(&mut self.hinted, true) {
            return;
        }
        if let (Some(sent), Some(usual), Some(deadline)) =
            (self.last_sent, self.timeout.usual(), self.deadline)
        {
            self.deadline = Some(deadline.min(sent + usual));
        }
    }

    /// Handles an ERROR of the client.
    pub fn on_error(&mut self, code: u16, message: String) {
        match self.phase {
            Phase::Oack(_) => self.over(Verdict::Probe),
            Phase::Data => self.over(Verdict::Aborted { code, message }),
            Phase::Over(_) => {}
        }
    }

    /// Retransmits, or ends the transfer, if the deadline has passed.
    pub fn on_timeout(&mut self, now: Instant) {
        if self.deadline.is_none_or(|deadline| now < deadline) {
            return;
        }
        self.retries += 1;
        self.timed = None;
        self.timeout.back_off();
        self.deadline = Some(now + self.timeout.current());
        let max_retries = if self.answered { MAX_RETRIES } else { MAX_UNANSWERED_RETRIES };
        match self.phase {
            _ if self.retries > max_retries => {
                let all_sent = self.highest == self.last;
                self.over(if all_sent { Verdict::Unacknowledged } else { Verdict::TimedOut });
            }
            Phase::Oack(_) => self.oack_due = true,
            Phase::Data => self.next = self.acked + 1,
            Phase::Over(_) => {}
        }
    }

    fn over(&mut self, verdict: Verdict) {
        self.phase = Phase::Over(verdict);
        self.deadline = None;
    }

    /// Returns when to call [`Self::on_timeout`]; `None` once the transfer is over.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Returns how the transfer ended, once it has.
    #[must_use]
    pub fn verdict(&self) -> Option<&Verdict> {
        match &self.phase {
            Phase::Over(verdict) => Some(verdict),
            Phase::Oack(_) | Phase::Data => None,
        }
    }

    /// Whether the client has acknowledged anything, the OACK included.
    #[must_use]
    pub fn answered(&self) -> bool {
        self.answered
    }

    /// Returns the number of payload bytes acknowledged.
    #[must_use]
    pub fn bytes_acked(&self) -> u64 {
        (self.acked * self.blksize).min(self.len)
    }
}

#[cfg(test)]
mod tests;
