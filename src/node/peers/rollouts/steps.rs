//! Keeps the *steps* of all machines, their progress in rollouts, up to date. A changed state causes work for that machine only.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use fabric::id::NodeId;
use fabric::swarm::{MemberInfo, Record};
use linux::mac::Mac;
use rollout::{Report, Reports, Step};
use tokio::time::Instant;

use crate::peers::machine_states::{self, KnownState, Rank, States};
use crate::tables::{RecordSubscription, Topic};

/// Longest time for which the reader relies on newly arrived records alone. The swarm's table drops records without notice.
const REVIEW: Duration = Duration::from_secs(60);

/// The newest state of a machine, as far as rollouts need it.
#[derive(Debug, Clone, Copy)]
struct NewestState {
    rank: Rank,
    step: Step,
    /// Whether the state's author has been seen as the machine's own node.
    is_own: bool,
}

impl NewestState {
    fn of(known: &KnownState) -> Self {
        Self { rank: known.rank(), step: known.state.step, is_own: false }
    }

    /// Returns the step that counts for the machine `mac`, confirmed if its own node wrote it. `before` is the previous result.
    fn report(&mut self, mac: Mac, nodes: &[MemberInfo], before: Option<Report>) -> Report {
        self.is_own = is_node_of(self.rank.author, mac, nodes);
        if self.is_own {
            Report { step: self.step, is_confirmed: true }
        } else {
            Report::from_neighbour(self.step, before)
        }
    }
}

/// Whether `node` is online on the machine `mac`. `nodes` are sorted by id.
fn is_node_of(node: NodeId, mac: Mac, nodes: &[MemberInfo]) -> bool {
    let found = nodes.binary_search_by_key(&node, |member| member.node).ok().and_then(|at| nodes.get(at));
    found.is_some_and(|member| member.mac == Some(mac.0))
}

/// Returns the steps of all machines. A step is confirmed if the machine's own node has signed it, and stays so when
/// that node goes offline. `nodes` are sorted by id, and `before` is the previous result.
pub(crate) fn reports(states: &States, nodes: &[MemberInfo], before: &Reports) -> Reports {
    let report = |(mac, known): (&Mac, &KnownState)| {
        (mac.0, NewestState::of(known).report(*mac, nodes, before.get(&mac.0).copied()))
    };
    states.iter().map(report).collect()
}

/// A change of the steps.
pub(super) enum StepsChange {
    /// The steps of all machines.
    All(Reports),
    /// The steps that differ from the known ones.
    Some(Reports),
}

impl StepsChange {
    /// Applies this change to `steps`, and returns whether they differ afterwards.
    pub(super) fn apply(self, steps: &mut Arc<Reports>) -> bool {
        match self {
            Self::All(all) if all != **steps => *steps = Arc::new(all),
            Self::Some(some) if !some.is_empty() => Arc::make_mut(steps).extend(some),
            Self::All(_) | Self::Some(_) => return false,
        }
        true
    }
}

/// Finds the changes of [`reports`].
pub(super) struct StepReader {
    states: Topic<States>,
    news: RecordSubscription,
    newest: BTreeMap<Mac, NewestState>,
    /// The nodes of the last read.
    nodes: Arc<[MemberInfo]>,
    /// When to read all states again; `None` if none has arrived since they were read.
    review: Option<Instant>,
}

impl StepReader {
    pub(super) fn new(states: Topic<States>) -> Self {
        Self { news: states.news(), states, newest: BTreeMap::new(), nodes: Arc::default(), review: None }
    }

    /// Returns when [`Self::read`] is due although nothing has changed.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.review
    }

    /// Returns what has changed since the last call, whose result is part of `known`. `nodes` are sorted by id.
    pub(super) async fn read(&mut self, nodes: Arc<[MemberInfo]>, known: &Reports) -> StepsChange {
        let has_other_nodes = !Arc::ptr_eq(&nodes, &self.nodes);
        self.nodes = nodes;
        let is_due = self.review.is_some_and(|review| review <= Instant::now());
        let news = self.news.take().filter(|_| !is_due);
        let Some(mut changed) = news.and_then(|records| self.merge(&records)) else {
            return StepsChange::All(self.read_all(known).await);
        };
        if has_other_nodes {
            // A state can arrive before the description of its author.
            changed.extend(self.newest.iter().filter(|(_, newest)| !newest.is_own).map(|(mac, _)| *mac));
        }
        let mut steps = Reports::new();
        for mac in changed {
            let Some(newest) = self.newest.get_mut(&mac) else { continue };
            let before = known.get(&mac.0).copied();
            let report = newest.report(mac, &self.nodes, before);
            if before != Some(report) {
                steps.insert(mac.0, report);
            }
        }
        StepsChange::Some(steps)
    }

    async fn read_all(&mut self, known: &Reports) -> Reports {
        self.review = None;
        self.newest =
            self.states.read().await.iter().map(|(mac, state)| (*mac, NewestState::of(state))).collect();
        let report = |(mac, newest): (&Mac, &mut NewestState)| {
            (mac.0, newest.report(*mac, &self.nodes, known.get(&mac.0).copied()))
        };
        self.newest.iter_mut().map(report).collect()
    }

    /// Takes new records, and returns the machines whose newest state they replace.
    ///
    /// Returns `None` if an author has replaced a newest state with an older or unreadable one. Only the table knows which
    /// state comes next.
    fn merge(&mut self, records: &[Record]) -> Option<Vec<Mac>> {
        let mut changed = Vec::new();
        for record in records {
            self.review.get_or_insert_with(|| Instant::now() + REVIEW);
            let Ok(mac) = record.key.as_slice().try_into().map(Mac) else { continue };
            let old = self.newest.get(&mac).map(|newest| newest.rank);
            match machine_states::decode(record).map(|(_, known)| NewestState::of(&known)) {
                Some(new) if old.is_none_or(|old| !old.is_after(new.rank)) => {
                    self.newest.insert(mac, new);
                    changed.push(mac);
                }
                _ if old.is_some_and(|old| old.author == record.author) => return None,
                _ => {}
            }
        }
        Some(changed)
    }
}

#[cfg(test)]
mod tests;
