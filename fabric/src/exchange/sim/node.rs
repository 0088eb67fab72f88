//! A simulated node: its core and the state that a driver would keep.

use std::collections::BTreeMap;

use super::net::NodeIndex;
use super::swarm::Event;
use crate::bitfield::{Bitfield, Run};
use crate::exchange::core::{Core, Time};
use crate::exchange::message::Message;
use crate::id::{Hash, NodeId};

/// Bytes of a message besides its runs: ids, encryption, TCP and IP headers.
const MESSAGE: u64 = 160;
/// Bytes of one run in a message.
const RUN: u64 = 4;

/// A node and how often it has restarted: for its neighbours, a restarted node is a new one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Incarnation {
    pub(super) node: NodeIndex,
    pub(super) number: u32,
}

impl Incarnation {
    pub(super) fn key(self) -> NodeId {
        let mut bytes = [0; 32];
        let (node, number) = bytes.split_at_mut(4);
        node.copy_from_slice(&self.node.to_be_bytes());
        if let Some(number) = number.first_chunk_mut() {
            *number = self.number.to_be_bytes();
        }
        NodeId(Hash::from_bytes(bytes))
    }

    pub(super) fn of(key: NodeId) -> Self {
        let [a, b, c, d, e, f, g, h, ..] = *key.0.as_bytes();
        Self { node: u32::from_be_bytes([a, b, c, d]), number: u32::from_be_bytes([e, f, g, h]) }
    }
}

/// A message under way.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Envelope {
    pub(super) from: Incarnation,
    pub(super) to: Incarnation,
    pub(super) message: Message,
}

impl Envelope {
    /// Returns its length in bytes, with all headers.
    pub(super) fn bytes(&self) -> u64 {
        MESSAGE
            + match &self.message {
                Message::Bitfield { have, .. } => have.words().len() as u64 * 8,
                Message::Have { runs, .. } | Message::Fetching { runs, .. } | Message::Offer { runs, .. } => {
                    runs.len() as u64 * RUN
                }
                _ => 0,
            }
    }
}

/// A request under way.
#[derive(Debug, Clone, Copy)]
pub(super) struct PendingRequest {
    pub(super) server: Incarnation,
    pub(super) run: Run,
}

/// The node.
pub(super) struct Node {
    pub(super) core: Core,
    pub(super) life: Incarnation,
    pub(super) neighbours: Vec<NodeIndex>,
    pub(super) joined: Option<Time>,
    pub(super) complete: bool,
    pub(super) dead: bool,
    pub(super) lies: bool,
    /// Most microseconds that an input waits for a processor, and the inputs that wait.
    pub(super) longest_wait: u64,
    pub(super) backlog: Vec<Event>,
    /// The chunks that it has stored, and their bytes.
    pub(super) have: Bitfield,
    pub(super) held: u64,
    pub(super) wake: Option<Time>,
    pub(super) requests: BTreeMap<u64, PendingRequest>,
}

impl Node {
    pub(super) fn new(node: NodeIndex, seed: u64, neighbours: Vec<NodeIndex>) -> Self {
        let life = Incarnation { node, number: 0 };
        Self {
            core: Core::new(life.key(), seed),
            life,
            neighbours,
            joined: None,
            complete: false,
            dead: false,
            lies: false,
            longest_wait: 0,
            backlog: Vec::new(),
            have: Bitfield::empty(0),
            held: 0,
            wake: None,
            requests: BTreeMap::new(),
        }
    }

    /// Whether it is running.
    pub(super) fn lives(&self) -> bool {
        !self.dead && self.joined.is_some()
    }

    /// Whether its core must be woken by `now`.
    pub(super) fn is_due(&self, now: Time) -> bool {
        self.wake.is_some_and(|wake| wake <= now)
    }

    /// Restarts it, with an empty store.
    pub(super) fn restart(&mut self, seed: u64) {
        self.life.number += 1;
        self.core = Core::new(self.life.key(), seed);
        self.complete = false;
        self.dead = false;
        self.held = 0;
        self.wake = None;
        self.requests.clear();
    }
}
