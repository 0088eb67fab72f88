//! Tracks rollouts and every machine's progress in them. The upgrade of this machine is in `own`.
//!
//! A *step* is one machine's progress in a rollout. A *hold* is a record with which a member pauses a rollout.
//!
//! [`RolloutTracker`] reads `heads`, the topics of states and holds, and the swarm's members. It alone writes
//! `rollouts`. [`RolloutRequests`] answers operators, and writes the holds.

mod steps;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use fabric::heads::Heads;
use fabric::id::ObjectId;
use fabric::swarm::{MemberInfo, Record, SwarmHandle};
use fabric::trust::Head;
use futures::future::OptionFuture;
use linux::mac::Mac;
use operator::marks::{self, Kind};
use operator::waves::settings_id;
use rollout::status::{Details, RolloutStatus};
use rollout::{HEAD, Rollout, Scope};
use tokio::time::{sleep, sleep_until, timeout};

pub(super) use self::steps::reports;
use self::steps::{StepReader, StepsChange};
use super::machine_states::{KnownState, States};
use super::publish::Reach;
use crate::content::fetch::Fetcher;
use crate::subjects::{
    ActiveSettings, History, KnownRollout, Member, Options, Reader, Revision, Rollouts, Shared, Writer,
    any_change, online,
};
use crate::supervisor::{OnFailure, Stops, Task};
use crate::tables::{Contents, Topic};
use crate::topic;

/// Interval between checks whether a hold has expired, which no event reports.
const HOLD_CHECK: Duration = Duration::from_secs(10);
/// Prefix of the store's own heads that keep the objects of rollouts.
const STORE_HEAD_PREFIX: &str = "rollout.";
/// Minimum interval between two reads of the machines' states: thousands may change at once.
pub(crate) const PACE: Duration = Duration::from_millis(100);
/// Pause after a rollout could not be fetched.
const RETRY: Duration = Duration::from_secs(2);
/// How long a request waits for the tracker to read a change. The object of a new rollout may be lost.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// The ids of the rollouts that members have paused.
pub(crate) struct PausedRollouts(BTreeSet<Vec<u8>>);

impl Contents for PausedRollouts {
    const TOPIC: u8 = topic::HOLDS;

    fn decode(records: Vec<Record>) -> Self {
        Self(records.into_iter().map(|record| record.key).collect())
    }
}

pub(crate) struct RolloutTracker {
    pub(crate) fetcher: Fetcher,
    pub(crate) private: bool,
    /// All nodes, this one included.
    pub(crate) nodes: Reader<Arc<[MemberInfo]>>,
    pub(crate) heads: Reader<Revision>,
    pub(crate) states: Topic<States>,
    pub(crate) holds: Topic<PausedRollouts>,
    pub(crate) rollouts: Writer<Rollouts>,
}

impl Task for RolloutTracker {
    const NAME: &'static str = "rollouts";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::Last;

    async fn run(&mut self) -> anyhow::Result<()> {
        let mut reader = None;
        let mut last_heads = self.heads.get();
        loop {
            // A revocation among the new heads removes states, so a new reader starts with all of them.
            let heads = self.heads.get();
            if heads != last_heads {
                last_heads = heads;
                reader = None;
            }
            let mut known = self.rollouts.get();
            let learned = self.learn_rollouts(&mut known).await;
            let mut change = None;
            if known.by_scope.is_empty() {
                reader = None;
            } else {
                self.learn_holds(&mut known).await;
                let reader = reader.get_or_insert_with(|| StepReader::new(self.states.clone()));
                change = Some(reader.read(self.nodes.get(), &known.steps).await);
            }
            let is_held = known.by_scope.values().any(|known| known.is_held);
            self.publish(known, change);
            if let Err(error) = learned {
                tracing::warn!("a rollout is not known yet: {error:#}");
                sleep(RETRY).await;
                continue;
            }
            let review = reader.as_ref().and_then(StepReader::deadline);
            let Self { nodes, heads, states, holds, .. } = self;
            tokio::select! {
                () = sleep(HOLD_CHECK), if is_held => {}
                Some(()) = OptionFuture::from(review.map(sleep_until)) => {}
                () = any_change([nodes, heads, states, holds]) => {}
            }
            sleep(PACE).await;
        }
    }
}

impl RolloutTracker {
    /// Writes the `known` rollouts together with a `change` of their steps.
    fn publish(&self, mut known: Rollouts, change: Option<StepsChange>) {
        self.rollouts.modify(|rollouts| {
            let has_other_plans = !rollouts.has_same_plans(&known);
            // With only one reference, the steps change in place.
            known.steps = std::mem::take(&mut rollouts.steps);
            let has_other_steps = change.is_some_and(|change| change.apply(&mut known.steps));
            *rollouts = known;
            has_other_plans || has_other_steps
        });
    }

    /// Fetches the latest signed rollouts. Those that arrive are `known` even if another one is missing.
    async fn learn_rollouts(&self, known: &mut Rollouts) -> anyhow::Result<()> {
        let store = &self.fetcher.store;
        let mut latest = BTreeMap::new();
        let mut missing = None;
        let (signed, settings) =
            self.fetcher.swarm.heads(|heads| (signed_rollouts(heads), heads.object(Head::CONFIG)));
        for (scope, object) in signed {
            let is_current = scope != Scope::Waves || known.settings == settings;
            if let Some(same) =
                known.by_scope.get(&scope).filter(|known| known.object == object && is_current)
            {
                latest.insert(scope, same.clone());
            } else if !known.ignored.contains(&object) {
                match self.fetcher.object(object).await.map(|bytes| Rollout::decode(&bytes)) {
                    Ok(Ok(rollout)) => {
                        store.set_head(&format!("{STORE_HEAD_PREFIX}{object}"), &object)?;
                        latest.insert(
                            scope,
                            KnownRollout {
                                object,
                                rollout: Arc::new(rollout.beside(settings.map(settings_id))),
                                is_held: false,
                                in_conflict: false,
                            },
                        );
                    }
                    Ok(Err(error)) => {
                        tracing::warn!("ignoring the rollout of {scope}: {error:#}");
                        known.ignored.insert(object);
                    }
                    Err(error) => missing = Some(error),
                }
            }
        }
        for old in known.by_scope.values().filter(|old| latest.values().all(|new| new.object != old.object)) {
            store.remove_head(&format!("{STORE_HEAD_PREFIX}{}", old.object))?;
        }
        known.by_scope = latest;
        known.settings = settings;
        self.fetcher.swarm.heads(|heads| note_conflicts(known, heads));
        match missing {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    /// Notes which rollouts members have paused. Holds are ignored in an open fabric, where anyone could send them.
    async fn learn_holds(&self, known: &mut Rollouts) {
        if self.private {
            let PausedRollouts(held) = self.holds.read().await;
            for known in known.by_scope.values_mut() {
                known.is_held = held.contains(known.object.0.as_bytes().as_slice());
            }
        }
    }
}

/// Returns the object of each group's latest signed rollout.
fn signed_rollouts(heads: &Heads) -> BTreeMap<Scope, ObjectId> {
    let named = heads.below(HEAD);
    named.filter_map(|known| Some((Scope::of_head(&known.head.name)?, known.head.object()?))).collect()
}

fn note_conflicts(rollouts: &mut Rollouts, heads: &Heads) {
    for (scope, known) in &mut rollouts.by_scope {
        known.in_conflict = !heads.lost_of(&scope.head()).is_empty();
    }
}

/// Returns the rollouts with the conflicts that `conflict ls` shows now. The tracker may not have read those yet.
pub(crate) fn current(rollouts: &Reader<Rollouts>, swarm: &SwarmHandle) -> Rollouts {
    let mut rollouts = rollouts.get();
    swarm.heads(|heads| note_conflicts(&mut rollouts, heads));
    rollouts
}

/// Whether the tracker has read each of the `signed` rollouts.
fn has_read(known: &Rollouts, signed: &BTreeMap<Scope, ObjectId>) -> bool {
    signed.iter().all(|(scope, object)| {
        known.ignored.contains(object)
            || known.by_scope.get(scope).is_some_and(|current| current.object == *object)
    })
}

/// Carries out an operator's requests about rollouts.
pub(crate) struct RolloutRequests {
    pub(crate) history: Reader<History>,
    pub(crate) options: Arc<Options>,
    pub(crate) swarm: SwarmHandle,
    pub(crate) members: Reader<Arc<[Member]>>,
    pub(crate) rollouts: Reader<Rollouts>,
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
    pub(crate) holds: Topic<PausedRollouts>,
    pub(crate) states: Topic<States>,
}

impl RolloutRequests {
    /// Pauses a rollout for an hour, or until an operator signs a change to it.
    /// Waits for the peers, and returns how many it reached.
    pub(crate) async fn hold(&self, scope: &Scope) -> anyhow::Result<Reach> {
        ensure!(
            self.options.private,
            "in an open fabric pausing a rollout needs the operator's key: run this on the computer that has it"
        );
        let object = self.rollouts.get().by_scope.get(scope).map(|known| known.object);
        let key = object.context("there is no such rollout")?.0.as_bytes().to_vec();
        let hold = topic::record(topic::HOLDS, key.clone(), Vec::new());
        self.holds.write(vec![hold]).await?;
        self.holds.notify();
        let is_held = |known: &Rollouts| known.by_scope.get(scope).is_some_and(|current| current.is_held);
        let _ = timeout(READ_TIMEOUT, self.rollouts.until(is_held)).await;
        Ok(Reach::new(&self.swarm, self.holds.confirm(key).await))
    }

    /// Returns the id of the current boot of each running machine, by MAC address.
    pub(crate) async fn boots(&self) -> BTreeMap<String, u32> {
        let states = self.states.read().await;
        states.iter().filter_map(|(mac, known)| Some((mac.to_string(), known.state.run.boot()?))).collect()
    }

    /// Returns all rollouts for display. Waits for the tracker, so that a script sees what it has just signed.
    pub(crate) async fn list(&self) -> Vec<RolloutStatus> {
        let signed = self.swarm.heads(signed_rollouts);
        let settings = self.swarm.heads(|heads| heads.object(Head::CONFIG));
        let is_current = |known: &Rollouts| known.waves().is_none() || known.settings == settings;
        let has_caught_up = self.rollouts.until(|known| has_read(known, &signed) && is_current(known));
        let _ = timeout(READ_TIMEOUT, has_caught_up).await;
        let states = self.states.read().await;
        let online = online(&self.members.get(), self.options.mac);
        let rollouts = current(&self.rollouts, &self.swarm);
        let history = self.history.get();
        let details = details(&states, &history, &self.swarm);
        describe(rollouts, self.settings.get().as_deref(), &states, &self.swarm.members(), &online, &details)
    }
}

/// Returns what the `states` of machines, the `history` and the signed marks say about one machine.
pub(crate) fn details<'a>(
    states: &'a States,
    history: &'a History,
    swarm: &'a SwarmHandle,
) -> impl Fn(Mac) -> Details + 'a {
    move |mac| {
        let Some(known) = states.get(&mac) else { return Details::default() };
        let mark = swarm.heads(|heads| marks::of(heads, &known.state.name, known.state.booted_at));
        details_of(known, history.offline_for(mac), mark.map(|mark| mark.kind))
    }
}

fn details_of(
    KnownState { state, age, .. }: &KnownState,
    offline_for: Option<u64>,
    mark: Option<Kind>,
) -> Details {
    let (why, trouble) = state.rollout_failure().unwrap_or_default();
    Details {
        name: state.name.clone(),
        why: why.to_owned(),
        trouble,
        silent_seconds: offline_for,
        is_off: mark == Some(Kind::Off),
        is_in_repair: mark == Some(Kind::Repair),
        busy: state.busy.clone(),
        seconds: age.as_secs(),
        downloaded: state.downloaded,
    }
}

/// Describes all rollouts, with the machines' `states`.
pub(crate) fn describe(
    mut rollouts: Rollouts,
    settings: Option<&ActiveSettings>,
    states: &BTreeMap<Mac, KnownState>,
    nodes: &[MemberInfo],
    online: &BTreeSet<Mac>,
    details: &dyn Fn(Mac) -> Details,
) -> Vec<RolloutStatus> {
    if rollouts.by_scope.is_empty() {
        return Vec::new();
    }
    // The tracker may not have read these states yet. A machine's step and its reason must come from the same one.
    rollouts.steps = Arc::new(reports(states, nodes, &rollouts.steps));
    let health_timeout = settings.map_or(0, |settings| settings.configuration.longest_health_timeout());
    rollouts.with_knowledge(online, |knowledge| {
        let status = |(scope, known): (&Scope, &KnownRollout)| {
            let status =
                RolloutStatus::new(scope.clone(), &known.progress(knowledge), |mac| details(Mac(*mac)));
            RolloutStatus {
                held_by_member: known.is_held,
                in_conflict: known.in_conflict,
                health_timeout,
                ..status
            }
        };
        rollouts.by_scope.iter().map(status).collect()
    })
}

#[cfg(test)]
mod tests {
    use fabric::id::{Hash, NodeId};
    use fleet::facts::Failure;
    use rollout::{Report, Reports, State, Step};

    use super::*;
    use crate::peers::machine_states::MachineState;

    #[test]
    fn a_step_is_shown_with_its_own_reason_before_the_tracker_has_read_it() {
        let mac = Mac([2; 6]);
        let rollout = Arc::new(Rollout { id: 7, machines: vec![mac.0], canary: 1, ..Rollout::default() });
        let known = KnownRollout {
            object: ObjectId(Hash::of(b"rollout")),
            rollout,
            is_held: false,
            in_conflict: false,
        };
        let checking = Step { rollout: 7, state: State::Checking, ..Step::default() };
        let steps = Arc::new([(mac.0, Report { step: checking, is_confirmed: true })].into());
        let rollouts = Rollouts { by_scope: [(Scope::all(), known)].into(), steps, ..Rollouts::default() };

        let mut state = MachineState::default();
        state.step = Step { state: State::Failed, ..checking };
        state.failure = Some(Failure::in_rollout("not healthy", None));
        let author = NodeId(Hash::of(b"own"));
        let states: States = [(mac, KnownState { state, age: Duration::ZERO, author })].into();

        let details = |mac| details_of(&states[&mac], None, None);
        let described = describe(rollouts, None, &states, &[], &[mac].into(), &details);
        let machine = &described[0].machines[0];
        assert_eq!(machine.state, State::Failed);
        assert_eq!(machine.why, "not healthy");
    }

    #[test]
    fn only_a_step_that_the_machine_itself_has_signed_is_confirmed() {
        let mac = Mac([2; 6]);
        let own = NodeId(Hash::of(b"own"));
        let other = NodeId(Hash::of(b"other"));
        let online =
            [MemberInfo { node: own, mac: Some(mac.0), ..MemberInfo::new("n1", [10, 77, 0, 2].into()) }];
        let learn = |step, author, nodes: &[MemberInfo], before: &Reports| {
            let mut state = MachineState::default();
            state.step = Step { rollout: 7, state: step, ..Step::default() };
            reports(&[(mac, KnownState { state, age: Duration::ZERO, author })].into(), nodes, before)
        };
        assert!(!learn(State::Healthy, other, &online, &Reports::new())[&mac.0].is_confirmed);
        let signed = learn(State::Healthy, own, &online, &Reports::new());
        assert!(signed[&mac.0].is_confirmed);
        assert!(learn(State::Healthy, own, &[], &signed)[&mac.0].is_confirmed, "its node went offline");
        assert!(!learn(State::Failed, other, &[], &signed)[&mac.0].is_confirmed, "another step");
    }
}
