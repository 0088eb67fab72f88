//! Decides when a change is undone, and when it is applied again.
//!
//! A [`Trial`] watches one change. If the machine loses its peers, the trial withholds the entries of that change. If the
//! peers then return, the change was at fault, and stays undone. If they do not, it is applied again.
//!
//! An *entry* is one item of the configuration, such as a file or a unit. The *witnesses* are the peers that the machine probes.
//! *Steps* are the actions that apply a change, such as the restart of a unit. A *refused* change stays undone.
//!
//! A boot is a change too, from the image's own entries. There, the peers may simply have left, so only one that is on the link
//! and does not answer counts as lost.
//!
//! Times count from the start of the process and are not saved. So a successor begins each wait again.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use fabric::id::Hash;
use linux::interface::{SLOWEST_LINK, SLOWEST_PORT};
use rollout::status::WATCH;
use serde::{Deserialize, Serialize};

/// How long steps that do not end may prolong a wait.
const LONGEST_STEPS: Duration = Duration::from_secs(600);
/// Peers that return within this time after an undo have returned because of it.
const PROMPT: Duration = Duration::from_secs(15);
/// Pause between probes while peers answer, and while they do not.
const CALM_PAUSE: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(500);

/// The hashes of a machine's entries, by name.
pub(crate) type Entries = BTreeMap<String, Hash>;

/// The value of an entry, and the settings that have it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Version {
    pub(crate) value: Hash,
    pub(crate) source: Hash,
}

/// What a change does to an entry. `None` means that there is no such entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Edit {
    pub(crate) before: Option<Version>,
    pub(crate) after: Option<Hash>,
}

/// The entries that a configuration has changed on this machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChangedEntries {
    pub(crate) generation: u64,
    pub(crate) edits: BTreeMap<String, Edit>,
}

impl ChangedEntries {
    /// Returns this change and a `later` one as one.
    fn then(mut self, later: Self) -> Self {
        for (name, edit) in later.edits {
            self.edits.entry(name).or_insert(edit).after = edit.after;
        }
        self.edits.retain(|_, edit| edit.before.map(|version| version.value) != edit.after);
        Self { generation: later.generation, edits: self.edits }
    }

    fn is_still_wanted(&self, wanted: &Entries) -> bool {
        self.edits.iter().all(|(name, edit)| wanted.get(name) == edit.after.as_ref())
    }
}

/// Why a change was undone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Reason {
    /// No other node answered.
    Silence,
    /// Other nodes answered, but could not connect to this one.
    Blocked,
    /// The switch dropped packets of a larger MTU.
    LargePackets,
}

/// A change that is undone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Undone {
    pub(crate) change: ChangedEntries,
    pub(crate) reason: Reason,
}

/// The part of the configuration that a trial is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Scope {
    /// The interfaces. They change at once, but the switch may then block the port.
    Network,
    /// Files, units and the like. Their effect may come late.
    System,
}

/// The result of one probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Observation {
    /// Whether another node has accepted a connection.
    pub(crate) has_answer: bool,
    /// Whether no witness is there to answer: each is gone from the link, or has no node.
    pub(crate) is_alone: bool,
    /// Whether neighbours report that they cannot connect to this node.
    pub(crate) is_blocked: bool,
    /// Whether packets of a larger MTU were lost.
    pub(crate) loses_large_packets: bool,
    pub(crate) has_link: bool,
    /// Whether steps of the configuration were still running.
    pub(crate) is_busy: bool,
}

/// What a trial has decided.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TrialOutcome {
    /// The change stays.
    Confirmed,
    /// The machine must return to the entries before this change.
    Undo(Undone),
    /// The change was at fault, and stays undone.
    Refused,
    /// The change must be applied again.
    Redo,
}

/// How the next change is tried.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Attempt {
    #[default]
    First,
    /// The change is tried again, because a failed switch may have caused the first loss of the peers.
    Second,
    /// The change is applied without a trial, because the peers did not return after its undo.
    Unwatched,
}

/// A change whose verdict is open.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Open {
    change: ChangedEntries,
    /// The changes before it that were still watched. They are undone too if this one is not enough.
    older: Option<ChangedEntries>,
    witnesses: Vec<SocketAddr>,
    attempt: Attempt,
    /// Whether the change is that of the boot.
    #[serde(default)]
    is_boot: bool,
    /// Whether the machine was alone when it undid the change, as after the failure of a switch.
    #[serde(default)]
    was_alone: bool,
    /// Whether neighbours could not connect before the change either.
    was_blocked: bool,
    /// Whether a peer has answered since the last step.
    has_passed: bool,
    /// Set while the change is undone, and the machine waits for its peers.
    undone: Option<Reason>,
    #[serde(skip)]
    clock: Clock,
}

/// The times since a change was applied or undone.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Clock {
    began: Duration,
    /// When the present wait began.
    waits_since: Duration,
    next_probe: Duration,
    was_busy: bool,
    /// Since when the peers are lost.
    lost: Option<(Duration, PortTime)>,
}

impl Clock {
    fn at(now: Duration) -> Self {
        Self { began: now, waits_since: now, next_probe: now, ..Self::default() }
    }
}

/// The time that a switch port gets to forward packets again. It restarts when the link returns: many NICs reset it at a change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct PortTime {
    is_down: bool,
    /// How long after the loss the link has returned.
    returned: Duration,
}

impl PortTime {
    /// Notes the state of the link at `elapsed` after the loss, and returns whether the time is over.
    fn is_over(&mut self, elapsed: Duration, has_link: bool) -> bool {
        if has_link && self.is_down {
            // A link that comes and goes must not keep a wrong network for ever.
            self.returned = elapsed.min(SLOWEST_LINK);
        }
        self.is_down = !has_link;
        elapsed >= self.returned + SLOWEST_PORT
    }
}

/// The changes of one [`Scope`]. A successor process reads it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Trial {
    scope: Scope,
    /// The entries in effect; `None` if they are not known.
    applied: Option<BTreeMap<String, Version>>,
    open: Option<Open>,
    /// The changes that stay undone. No entry is in two of them.
    refused: Vec<Undone>,
    next_attempt: Attempt,
    /// The witnesses of the first attempt. The swarm may not have found them again when the second one begins.
    #[serde(default)]
    next_witnesses: Vec<SocketAddr>,
    /// Whether entries of the boot have been undone.
    #[serde(default)]
    has_undone_boot: bool,
    /// When a change was undone last. Neighbours report its firewall a little longer.
    #[serde(skip)]
    undone_at: Option<Duration>,
}

impl Trial {
    pub(crate) fn new(scope: Scope) -> Self {
        Self {
            scope,
            applied: None,
            open: None,
            refused: Vec::new(),
            next_attempt: Attempt::First,
            next_witnesses: Vec::new(),
            has_undone_boot: false,
            undone_at: None,
        }
    }

    /// Notes that other settings have arrived, which shows that a peer is back. `is_retry` ends all refusals.
    pub(crate) fn settings_arrived(&mut self, is_retry: bool, now: Duration) {
        if self.open.as_ref().is_some_and(|open| open.undone.is_some()) {
            self.peers_returned(now);
        }
        if is_retry {
            self.refused.clear();
        }
    }

    /// Ends the refusal of each change with an entry that is now `wanted` differently. Nobody knows which of its entries
    /// did the harm, so all are tried again.
    pub(crate) fn review(&mut self, wanted: &Entries) {
        self.refused.retain(|undone| undone.change.is_still_wanted(wanted));
    }

    /// Records the `wanted` entries of the settings `source` as applied, except for undone ones. Returns the changed entries.
    pub(crate) fn want(&mut self, wanted: &Entries, source: Hash, generation: u64) -> ChangedEntries {
        self.review(wanted);
        let mut next: BTreeMap<String, Version> =
            wanted.iter().map(|(name, value)| (name.clone(), Version { value: *value, source })).collect();
        let withheld = self.withheld();
        for (name, before) in &withheld {
            match before {
                Some(before) => next.insert(name.clone(), *before),
                None => next.remove(name),
            };
        }
        let mut edits = BTreeMap::new();
        if let Some(applied) = &self.applied {
            for name in applied.keys().chain(next.keys()).filter(|name| !withheld.contains_key(*name)) {
                let edit = Edit { before: applied.get(name).copied(), after: wanted.get(name).copied() };
                if edit.before.map(|version| version.value) != edit.after {
                    edits.insert(name.clone(), edit);
                }
            }
        }
        self.applied = Some(next);
        ChangedEntries { generation, edits }
    }

    /// Begins to watch the entries that a machine boots with. It would undo the `suspects` first, and then the `others`.
    pub(crate) fn begin_boot(
        &mut self,
        [suspects, others]: [&BTreeSet<String>; 2],
        generation: u64,
        witnesses: Vec<SocketAddr>,
        now: Duration,
    ) {
        let [suspects, others] = [suspects, others].map(|names| {
            let applied = self.applied.iter().flatten().filter(|(name, _)| names.contains(*name));
            let edits = applied
                .map(|(name, version)| (name.clone(), Edit { before: None, after: Some(version.value) }));
            ChangedEntries { generation, edits: edits.collect() }
        });
        let mut changes = [suspects, others].into_iter().filter(|change| !change.edits.is_empty());
        let Some(first) = changes.next() else { return };
        self.begin(first, witnesses, false, now);
        if let Some(open) = &mut self.open {
            open.older = changes.next();
            open.is_boot = true;
        }
    }

    /// Begins to watch a change that is about to be applied. Without `witnesses` the machine has no peers to lose.
    pub(crate) fn begin(
        &mut self,
        change: ChangedEntries,
        mut witnesses: Vec<SocketAddr>,
        is_blocked: bool,
        now: Duration,
    ) {
        let attempt = std::mem::take(&mut self.next_attempt);
        let first_witnesses = std::mem::take(&mut self.next_witnesses);
        if witnesses.is_empty() {
            witnesses = first_witnesses;
        }
        if change.edits.is_empty() {
            return;
        }
        self.settings_arrived(false, now);
        // Neighbours may still report the firewall of a change that has just been undone.
        let is_stale = self.undone_at.is_some_and(|at| now < at + SLOWEST_PORT);
        let mut open = Open {
            change,
            older: None,
            witnesses,
            attempt,
            is_boot: false,
            was_alone: false,
            was_blocked: is_blocked && !is_stale,
            has_passed: false,
            undone: None,
            clock: Clock::at(now),
        };
        // Other settings have reached the machine, so its boot has not cut it off.
        let is_over = |earlier: &Open| {
            earlier.is_boot
                && earlier.clock.lost.is_none()
                && earlier.change.generation != open.change.generation
        };
        if let Some(earlier) = self.open.take().filter(|earlier| !is_over(earlier)) {
            open.is_boot = earlier.is_boot;
            open.was_blocked = earlier.was_blocked;
            // The earlier change may have made the machine forget its peers already.
            if open.witnesses.is_empty() {
                open.witnesses = earlier.witnesses;
            }
            if earlier.has_passed {
                open.older = Some(together(earlier.older, earlier.change));
            } else {
                open.older = earlier.older;
                open.change = earlier.change.then(open.change);
            }
        }
        if open.change.edits.is_empty() {
            // The new change reverts the one that was watched, so only older changes are left to watch.
            let Some(older) = open.older.take() else { return };
            open.change = older;
        }
        if attempt != Attempt::Unwatched && !open.witnesses.is_empty() {
            self.open = Some(open);
        }
    }

    /// Returns the changes that are undone now, the latest first.
    pub(crate) fn undone(&self) -> impl Iterator<Item = (&ChangedEntries, Reason)> {
        let open = self.open.iter().filter_map(|open| Some((&open.change, open.undone?)));
        open.chain(self.refused.iter().rev().map(|undone| (&undone.change, undone.reason)))
    }

    /// Returns the entries that keep an earlier version. `None` means that there was no such entry.
    pub(crate) fn withheld(&self) -> BTreeMap<String, Option<Version>> {
        let edits = self.undone().flat_map(|(change, _)| &change.edits);
        edits.map(|(name, edit)| (name.clone(), edit.before)).collect()
    }

    /// Returns the settings that the entries in effect come from, and those that an undo would need.
    pub(crate) fn sources(&self) -> BTreeSet<Hash> {
        let open = self.open.iter().flat_map(|open| open.older.iter().chain([&open.change]));
        let earlier = open.flat_map(|change| change.edits.values()).filter_map(|edit| edit.before);
        let applied = self.applied.iter().flat_map(|applied| applied.values()).copied();
        earlier.chain(applied).map(|version| version.source).collect()
    }

    /// Returns the nodes that answered before the change.
    pub(crate) fn witnesses(&self) -> &[SocketAddr] {
        self.open.as_ref().map_or(&[], |open| &open.witnesses)
    }

    /// Whether a change is applied, and has no verdict yet.
    pub(crate) fn is_watching(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.undone.is_none())
    }

    /// Whether entries of the boot have been undone at any time.
    pub(crate) fn has_undone_boot(&self) -> bool {
        self.has_undone_boot
    }

    /// Whether a peer has answered since the last step of the change that is watched.
    pub(crate) fn has_passed(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.has_passed)
    }

    /// Whether the machine has lost its peers, and will undo the change unless they return.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.clock.lost.is_some())
    }

    /// Returns when to probe; `None` if no trial is open. `is_busy` says whether steps of the configuration are running.
    pub(crate) fn next_probe(&self, is_busy: bool) -> Option<Duration> {
        let clock = self.open.as_ref()?.clock;
        Some(if clock.was_busy && !is_busy { Duration::ZERO } else { clock.next_probe })
    }

    /// Judges by a probe that has ended `now`.
    pub(crate) fn observe(&mut self, seen: Observation, now: Duration) -> Option<TrialOutcome> {
        let open = self.open.as_mut()?;
        open.clock.was_busy = seen.is_busy;
        open.clock.next_probe = now + PAUSE;
        if seen.is_busy && now < open.clock.began + LONGEST_STEPS {
            open.clock.waits_since = now;
        }
        match open.undone {
            None => self.watch(seen, now),
            Some(reason) => self.await_peers(reason, seen, now),
        }
    }

    /// Judges a probe while the change is applied: confirms the change, undoes it, or keeps waiting.
    fn watch(&mut self, seen: Observation, now: Duration) -> Option<TrialOutcome> {
        let open = self.open.as_mut()?;
        if seen.loses_large_packets {
            // Small packets pass, so the switch has not failed.
            let undone = Undone { change: self.open.take()?.change, reason: Reason::LargePackets };
            self.refused.push(undone.clone());
            return Some(TrialOutcome::Undo(undone));
        }
        open.was_blocked &= seen.is_blocked;
        // At a boot, the firewall may be the image's own.
        let is_blocked = seen.is_blocked && !open.was_blocked && self.scope == Scope::System && !open.is_boot;
        if seen.has_answer && !is_blocked || seen.is_alone && open.is_boot {
            open.has_passed = !seen.is_busy;
            // One lost probe on the link must not end the trial.
            if open.clock.lost.take().is_some() && !seen.has_answer {
                open.clock.waits_since = now;
            }
            open.clock.next_probe = now + CALM_PAUSE;
            if self.scope == Scope::System && now < open.clock.waits_since + WATCH {
                return None;
            }
            self.open = None;
            return Some(TrialOutcome::Confirmed);
        }
        open.has_passed = false;
        let (since, port) = open.clock.lost.get_or_insert((now, PortTime::default()));
        if !port.is_over(now.saturating_sub(*since), seen.has_link) {
            return None;
        }
        // Wrong interfaces also hide all nodes on the link, so only a system change can blame the switch for that.
        open.was_alone = seen.is_alone && self.scope == Scope::System;
        self.undo(if seen.has_answer { Reason::Blocked } else { Reason::Silence }, now)
    }

    fn undo(&mut self, reason: Reason, now: Duration) -> Option<TrialOutcome> {
        let open = self.open.as_mut()?;
        open.undone = Some(reason);
        open.clock = Clock::at(now);
        self.undone_at = Some(now);
        self.has_undone_boot |= open.is_boot;
        Some(TrialOutcome::Undo(Undone { change: open.change.clone(), reason }))
    }

    /// Judges a probe after an undo. If the peers stay lost, undoes the older changes too, and finally applies all again.
    fn await_peers(&mut self, reason: Reason, seen: Observation, now: Duration) -> Option<TrialOutcome> {
        let open = self.open.as_mut()?;
        if seen.has_answer && !(reason == Reason::Blocked && seen.is_blocked) {
            return self.peers_returned(now);
        }
        if !seen.has_link {
            // Nothing can be learnt without a link. When the switch is back, the change gets a real trial.
            open.clock.waits_since = now;
        }
        if now < open.clock.waits_since + SLOWEST_PORT {
            return None;
        }
        if let Some(older) = open.older.take() {
            open.change = older.then(open.change.clone());
            return self.undo(reason, now);
        }
        self.open = None;
        self.next_attempt = Attempt::Unwatched;
        Some(TrialOutcome::Redo)
    }

    /// Refuses the undone change, or gives it a second attempt if a switch may have been at fault.
    fn peers_returned(&mut self, now: Duration) -> Option<TrialOutcome> {
        let Open { change, witnesses, undone, attempt, is_boot, was_alone, clock, .. } = self.open.take()?;
        let reason = undone?;
        let prompt = match self.scope {
            Scope::Network => SLOWEST_LINK + SLOWEST_PORT,
            Scope::System => PROMPT,
        };
        // After a power failure the peers boot at different times, and undo the same entries.
        let may_be_switch = !is_boot && (was_alone || now > clock.began + prompt);
        if reason == Reason::Silence && attempt == Attempt::First && may_be_switch {
            self.next_attempt = Attempt::Second;
            self.next_witnesses = witnesses;
            return Some(TrialOutcome::Redo);
        }
        self.refused.push(Undone { change, reason });
        Some(TrialOutcome::Refused)
    }
}

fn together(older: Option<ChangedEntries>, newer: ChangedEntries) -> ChangedEntries {
    match older {
        Some(older) => older.then(newer),
        None => newer,
    }
}
