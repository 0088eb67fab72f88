//! A change feed of the fleet's model: a client sends the cursor of its last answer, and gets only what has changed since.
//!
//! Each update that changes something raises the feed's revision. Each machine, event and the overview is stored with the
//! revision of its last change.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::facts::Facts;
use crate::overview::Overview;
use crate::{Machine, State, Time, fold_within};

/// Removed machines that are remembered. A reader that missed more gets everything again.
const MAX_REMOVED: usize = 1024;
/// Events that are remembered.
const MAX_EVENTS: usize = 100;
/// Longest list of names in an event, in bytes.
const EVENT_NAMES: usize = 40;
/// Ages are rounded, so a time that moves by up to this many seconds has not changed.
const JITTER: u64 = 2;
/// Equal changes of several machines within a period of this many seconds are one event.
const TOGETHER: Time = 60;
/// A change that is found within this many seconds of the previous update has happened just now.
const WATCHED: u64 = 10;
/// Most machines in an answer with changes. A reader that has missed more gets the full answer instead.
///
/// Changes are encoded again for each reader, but the full answer only once for all of them.
const MAX_CHANGED: usize = 1000;

/// What a reader has seen of one feed. Readers must not interpret it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Cursor {
    feed: u64,
    revision: u64,
}

impl Cursor {
    /// Whether it is of the same feed as an `earlier` one. A node begins a new feed when it restarts.
    #[must_use]
    pub fn follows(self, earlier: Self) -> bool {
        self.feed == earlier.feed
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{}", self.feed, self.revision)
    }
}

impl FromStr for Cursor {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let cursor = text.split_once('-').and_then(|(feed, revision)| {
            Some(Self { feed: u64::from_str_radix(feed, 16).ok()?, revision: revision.parse().ok()? })
        });
        cursor.ok_or("`since` must be the `cursor` of an earlier answer")
    }
}

impl From<Cursor> for String {
    fn from(cursor: Cursor) -> Self {
        cursor.to_string()
    }
}

impl TryFrom<String> for Cursor {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

/// What has changed since a cursor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// The cursor for the next request.
    pub cursor: Cursor,
    /// The time.
    pub now: Time,
    /// Whether this is everything. The reader then forgets what it had.
    pub full: bool,
    /// The overview, if it has changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overview: Option<Overview>,
    /// The machines that are new or have changed.
    pub machines: Vec<Machine>,
    /// The ids of machines that are gone. A reader removes these first.
    pub removed: Vec<String>,
    /// New events, oldest first.
    pub events: Vec<FeedEvent>,
}

/// An event for people.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedEvent {
    /// When it happened.
    pub at: Time,
    /// The names of the machines, as ranges.
    pub names: String,
    /// The machines' new state; `None` for an event of the node that answers.
    pub state: Option<State>,
    /// What happened.
    pub text: String,
}

/// The latest model, with the revision in which each part changed.
pub struct Feed {
    cursor: Cursor,
    /// The oldest revision since which the feed knows all changes.
    oldest: u64,
    facts: Facts,
    overview: (u64, Overview),
    machines: Vec<(u64, Machine)>,
    removed: VecDeque<(u64, String)>,
    events: VecDeque<(u64, FeedEvent)>,
}

impl Feed {
    /// Returns an empty feed. Its `id` must differ from those of other nodes and of earlier feeds.
    pub fn new(id: u64) -> Self {
        Self {
            cursor: Cursor { feed: id, revision: 0 },
            oldest: 0,
            facts: Facts::default(),
            overview: Default::default(),
            machines: Vec::new(),
            removed: VecDeque::new(),
            events: VecDeque::new(),
        }
    }

    /// Returns the latest facts.
    pub fn facts(&self) -> &Facts {
        &self.facts
    }

    /// Returns the latest overview.
    pub fn overview(&self) -> &Overview {
        &self.overview.1
    }

    /// Returns the latest machines.
    pub fn machines(&self) -> Vec<&Machine> {
        self.machines.iter().map(|(_, machine)| machine).collect()
    }

    /// Rebuilds the model from new `facts`, and records what has changed.
    pub fn update(&mut self, facts: Facts) {
        let next = self.cursor.revision + 1;
        let before = std::mem::take(&mut self.machines);
        let mut known: HashMap<&str, &(u64, Machine)> =
            before.iter().map(|row| (row.1.id.as_str(), row)).collect();
        let mut changed = Vec::new();
        for mut machine in super::machines(&facts) {
            let old = known.remove(machine.id.as_str());
            if let Some((_, old)) = old {
                machine.since = without_jitter(old.since, machine.since);
                machine.began = without_jitter(old.began, machine.began);
                machine.booted = without_jitter(old.booted, machine.booted);
            }
            let revision = match old {
                Some((revision, old)) if *old == machine => *revision,
                _ => next,
            };
            if old
                .is_none_or(|(_, old)| old.state != machine.state || event_text(old) != event_text(&machine))
            {
                // A node that has just started learns of machines one by one, and has seen nothing happen.
                let was_known = old.is_some_and(|(_, old)| !is_first_news(old));
                changed.push((self.machines.len(), was_known));
            }
            self.machines.push((revision, machine));
        }
        self.removed.extend(known.keys().map(|id| (next, (*id).to_owned())));
        while self.removed.len() > MAX_REMOVED
            && let Some((revision, _)) = self.removed.pop_front()
        {
            self.oldest = revision;
        }
        let events = self.new_events(&changed, &facts);
        let overview = Overview::new(&facts, &self.machines());
        let is_new = overview != self.overview.1
            || !known.is_empty()
            || !events.is_empty()
            || self.machines.iter().any(|(revision, _)| *revision == next);
        if overview != self.overview.1 {
            self.overview = (next, overview);
        }
        self.events.extend(events.into_iter().map(|event| (next, event)));
        self.events.drain(..self.events.len().saturating_sub(MAX_EVENTS));
        if is_new {
            self.cursor.revision = next;
        }
        self.facts = facts;
    }

    /// Returns the events for the `changed` machines and for the node's new notices, oldest first.
    ///
    /// Each element of `changed` is an index into `self.machines`, and whether the node had heard from that machine before.
    fn new_events(&self, changed: &[(usize, bool)], facts: &Facts) -> Vec<FeedEvent> {
        let is_first = self.cursor.revision == 0;
        let is_watched = !is_first && facts.now.abs_diff(self.facts.now) <= WATCHED;
        let mut groups = BTreeMap::<(Time, State, &str), (Time, Vec<&Machine>)>::new();
        for (place, was_known) in changed {
            let Some((_, machine)) = self.machines.get(*place) else { continue };
            let is_old_news = !was_known && matches!(machine.state, State::Running | State::Down);
            let at = if is_watched && !is_old_news { Some(facts.now) } else { machine.since };
            let Some((at, text)) = at.zip(event_text(machine)) else { continue };
            // The first update knows when a machine wrote its state, but not why.
            let text = match machine.state {
                State::Running if !was_known => "reported the state running",
                State::Booting if is_first => "made a step in booting",
                _ => text,
            };
            let (latest, alike) =
                groups.entry((at / TOGETHER, machine.state, text)).or_insert((at, Vec::new()));
            *latest = at.max(*latest);
            alike.push(machine);
        }
        let of_machines =
            groups.into_iter().rev().take(MAX_EVENTS).map(|((_, state, text), (at, alike))| FeedEvent {
                at,
                names: fold_within(&alike, EVENT_NAMES),
                state: Some(state),
                text: text.to_owned(),
            });
        let seen = self.facts.notices.last().map_or(0, |notice| notice.number);
        let of_node = facts.notices.iter().filter(|notice| notice.number > seen).map(|notice| FeedEvent {
            at: facts.now.saturating_sub_unsigned(notice.age),
            names: facts.node.clone(),
            state: None,
            text: notice.text.clone(),
        });
        let mut all: Vec<_> = of_machines.chain(of_node).collect();
        all.sort_by_key(|event| event.at);
        all
    }

    /// Whether nothing has changed since `cursor`.
    pub fn is_current(&self, cursor: Cursor) -> bool {
        cursor == self.cursor
    }

    /// Whether the feed knows all changes since `cursor`, and they are few enough.
    pub fn continues(&self, cursor: Cursor) -> bool {
        cursor.feed == self.cursor.feed
            && (self.oldest..=self.cursor.revision).contains(&cursor.revision)
            && self.machines.iter().filter(|(revision, _)| *revision > cursor.revision).count() <= MAX_CHANGED
    }

    /// Returns what has changed since `cursor`; everything if there is none, or one that it cannot continue.
    pub fn changes(&self, cursor: Option<Cursor>) -> Changes {
        fn after<'a, T: Clone + 'a>(
            seen: Option<u64>,
            parts: impl IntoIterator<Item = &'a (u64, T)>,
        ) -> Vec<T> {
            let is_new = |part: &&(u64, T)| seen.is_none_or(|seen| part.0 > seen);
            parts.into_iter().filter(is_new).map(|(_, part)| part.clone()).collect()
        }
        let seen = cursor.filter(|cursor| self.continues(*cursor)).map(|cursor| cursor.revision);
        Changes {
            cursor: self.cursor,
            now: self.facts.now,
            full: seen.is_none(),
            overview: after(seen, [&self.overview]).pop(),
            machines: after(seen, &self.machines),
            removed: if seen.is_some() { after(seen, &self.removed) } else { Vec::new() },
            events: after(seen, &self.events),
        }
    }
}

/// Whether a machine is new to this node. Either it is unseen, or this node has its state record but never saw its node online.
fn is_first_news(machine: &Machine) -> bool {
    machine.state == State::Unseen || machine.state == State::Down && machine.began.is_none()
}

/// Says what happened to a machine that came into its state; `None` if that is no event.
fn event_text(machine: &Machine) -> Option<&str> {
    match machine.state {
        State::Unseen => None,
        State::Operator => Some("joined as an operator's computer"),
        State::Running => Some("came into service"),
        State::Booting => Some("began to boot"),
        State::Upgrading => Some("left service for a rollout"),
        State::Off => Some("went off on purpose"),
        State::Repair => Some("went into repair"),
        // No node has seen it boot: the state comes only from the configuration.
        State::Foreign if machine.began.is_none() => None,
        State::Foreign => Some("started a foreign image"),
        State::Failed | State::Silent | State::Down | State::Waiting | State::Misconfigured => {
            Some(&machine.note)
        }
    }
}

/// Returns the `new` time, unless it differs from the `old` one only by rounding.
fn without_jitter(old: Option<Time>, new: Option<Time>) -> Option<Time> {
    match old.zip(new) {
        Some((then, now)) if then.abs_diff(now) <= JITTER => old,
        _ => new,
    }
}

impl Changes {
    /// Updates this full answer with the `later` one. Only the later events are kept.
    pub fn apply(&mut self, mut later: Self) {
        if !later.full {
            let mut machines: HashMap<String, Machine> =
                self.machines.drain(..).map(|machine| (machine.id.clone(), machine)).collect();
            for id in later.removed.drain(..) {
                machines.remove(&id);
            }
            machines.extend(later.machines.drain(..).map(|machine| (machine.id.clone(), machine)));
            later.machines = machines.into_values().collect();
            super::sort(&mut later.machines);
            later.overview = later.overview.or(self.overview.take());
        }
        *self = Self { full: true, ..later };
    }
}
