//! Records which earlier decisions about its name a head replaces.
//!
//! A head's generation says only which of two heads wins. Its history says whether the winner's signer knew the loser.
//!
//! A *decision* is a head that states an operator's choice. Other heads are *side effects*, such as a version that is signed
//! again because a rollout uses it. They add no entry to the history.

use std::cmp::Reverse;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::head::Head;
use crate::id::Hash;

/// Most decisions that a head lists. They fit beside a name of the usual length.
const MAX_DECISIONS: usize = 40;

/// Identifies the command that signed a head. All heads of one command have the same id.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ChangeId([u8; 4]);

impl ChangeId {
    /// Returns the id for `text`, which must differ between commands.
    #[must_use]
    pub fn of(text: &str) -> Self {
        let [a, b, c, d, ..] = *Hash::of(text.as_bytes()).as_bytes();
        Self([a, b, c, d])
    }
}

impl fmt::Display for ChangeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", u32::from_be_bytes(self.0))
    }
}

/// A head in a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Decision {
    generation: u64,
    /// The first bytes of the target, or zeros for a withdrawal, mixed with the id of the change.
    target: [u8; 3],
}

impl Decision {
    /// The change's id distinguishes equal choices of two operators, of which one may have been undone since.
    /// A version is stored without that id, because its history is [searched for builds](History::never_had).
    fn of(head: &Head, change: ChangeId) -> Self {
        let [a, b, c, ..] = head.target.map_or([0; 32], |target| *target.as_bytes());
        let ChangeId([d, e, f, _]) =
            if head.name.starts_with("version/") { ChangeId::default() } else { change };
        Self { generation: head.generation, target: [a ^ d, b ^ e, c ^ f] }
    }
}

/// The latest decisions about one name, as the signer of a head knew them.
///
/// The list begins with the head itself, unless the head is only a side effect of another decision.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Wire", into = "Wire")]
pub struct History {
    /// The list is complete from this generation on.
    since: u64,
    /// The newest first.
    decisions: Vec<Decision>,
}

impl History {
    /// Returns the history of a head whose signer did not say what it replaces.
    #[must_use]
    pub fn unknown_before(head: &Head) -> Self {
        Self { since: head.generation, decisions: vec![Decision::of(head, ChangeId::default())] }
    }

    /// Returns the history of a head that is no decision, and replaces whatever came before `generation`.
    #[must_use]
    pub fn empty_since(generation: u64) -> Self {
        Self { since: generation, decisions: Vec::new() }
    }

    /// Adds the decision `head`, which is part of `change`.
    pub fn add(&mut self, head: &Head, change: ChangeId) {
        self.join(&Self { since: 0, decisions: vec![Decision::of(head, change)] });
    }

    /// Adds the decisions of `other`, so that a head with this history replaces those too.
    pub fn join(&mut self, other: &Self) {
        self.since = self.since.max(other.since);
        self.decisions.extend(&other.decisions);
        self.decisions.sort_by_key(|decision| Reverse(*decision));
        self.decisions.dedup();
        while self.decisions.len() > MAX_DECISIONS {
            self.forget_oldest();
        }
    }

    /// Shortens the list by one decision; false if only the latest is left.
    pub(super) fn forget_oldest(&mut self) -> bool {
        if self.decisions.len() < 2 {
            return false;
        }
        if let Some(oldest) = self.decisions.pop() {
            self.since = self.since.max(oldest.generation.saturating_add(1));
        }
        true
    }

    /// Whether it can belong to `head`: it has nothing from a later generation.
    pub(super) fn fits(&self, head: &Head) -> bool {
        self.decisions.iter().all(|decision| decision.generation <= head.generation)
    }

    /// Whether `head`, which has this history, is a decision and no side effect.
    #[must_use]
    pub fn is_decided_by(&self, head: &Head) -> bool {
        self.decisions.first().is_some_and(|latest| latest.generation == head.generation)
    }

    /// Whether this history contains the latest decision of `other`.
    /// A later generation counts too, because a version may have been signed again with the same build.
    #[must_use]
    pub fn includes(&self, other: &Self) -> bool {
        let Some(latest) = other.decisions.first() else { return true };
        self.decisions.iter().any(|own| own.target == latest.target && own.generation >= latest.generation)
    }

    /// Whether this history proves that its signer did not know the latest decision of `other`.
    #[must_use]
    pub fn lacks(&self, other: &Self) -> bool {
        let is_covered = other.decisions.first().is_some_and(|latest| latest.generation >= self.since);
        is_covered && !self.includes(other)
    }

    /// Whether this history proves that its signer did not know some decision of `other`.
    /// Two removals of a version look alike, so the latest decision alone may not show the difference.
    pub(crate) fn lacks_any(&self, other: &Self) -> bool {
        other.decisions.iter().any(|decision| self.lacks(&Self { since: 0, decisions: vec![*decision] }))
    }

    /// Whether this history proves that its signer never saw a target that begins with `prefix`.
    #[must_use]
    pub fn never_had(&self, prefix: &[u8]) -> bool {
        self.since <= 1 && self.decisions.iter().all(|decision| !prefix.starts_with(&decision.target))
    }
}

/// A history on the wire. Each generation but the first is a distance from the one before, which takes fewer bytes.
#[derive(Serialize, Deserialize)]
struct Wire {
    since: u64,
    decisions: Vec<(u64, [u8; 3])>,
}

impl From<History> for Wire {
    fn from(history: History) -> Self {
        let mut decisions = Vec::new();
        let mut before = None;
        for Decision { generation, target } in history.decisions {
            decisions.push((before.map_or(generation, |before: u64| before - generation), target));
            before = Some(generation);
        }
        Self { since: history.since, decisions }
    }
}

impl From<Wire> for History {
    fn from(wire: Wire) -> Self {
        let mut decisions = Vec::new();
        let mut before = None;
        for (number, target) in wire.decisions {
            let generation = before.map_or(number, |before: u64| before.saturating_sub(number));
            decisions.push(Decision { generation, target });
            before = Some(generation);
        }
        Self { since: wire.since, decisions }
    }
}
