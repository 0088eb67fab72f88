//! Tracks rollouts and every machine's progress in them. [`upgrade`] upgrades this machine.
//!
//! The task [`Join::follow_rollouts`] runs on every node, and ends with it.

mod upgrade;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, ensure};
use fabric::id::{NodeId, ObjectId};
use fabric::swarm::NewRecord;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::join::Join;
use super::machine_states::{self, KnownState};
use super::view::{RolloutProgress, View};
use crate::rollout::turn::Turn;
use crate::rollout::{HEAD, KnownRollout, Mac, Rollout, State, Steps};

/// Topic of paused rollouts among the swarm's records. The key is the object of the rollout.
pub(super) const HOLDS: u8 = 4;
/// How long a member's hold lasts unless an operator intervenes.
const HOLD: Duration = Duration::from_secs(3600);
/// Interval between checks whether a hold has expired, which no event reports.
const HOLD_CHECK: Duration = Duration::from_secs(10);
/// Prefix of the store's own heads that keep the objects of rollouts.
const KEPT: &str = "rollout.";
/// Minimum interval between scans of all machine states: thousands may change at once.
const PACE: Duration = Duration::from_millis(100);
/// Pause after a rollout could not be fetched.
const RETRY: Duration = Duration::from_secs(2);
/// The service that takes over from the node of the first stage.
pub(super) const SERVICE: &str = "/run/systemd/system/bootfabric.service";
/// Maximum number of waiting machines whose reason the status shows; each takes time to compute.
const MAX_EXPLAINED: usize = 20;

/// A rollout with all its machines, for `bootfabric rollout status`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct RolloutStatus {
    pub(crate) group: String,
    pub(crate) rollout: Rollout,
    pub(crate) machines: Vec<RolloutMachine>,
    /// Whether a member has paused it. An operator's pause is part of the rollout itself.
    #[serde(default)]
    pub(crate) held_by_member: bool,
}

/// A machine in a rollout.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct RolloutMachine {
    pub(crate) mac: String,
    pub(crate) name: String,
    pub(crate) state: State,
    /// How often it was busy.
    pub(crate) round: u16,
    pub(crate) online: bool,
    /// Whether an operator skipped it.
    pub(crate) skipped: bool,
    /// Why it waits or failed; may be empty.
    pub(crate) why: String,
    /// Seconds since its last step.
    pub(crate) seconds: u64,
}

impl Join {
    /// Keeps rollouts and steps up to date in the view. Never returns.
    pub(super) async fn follow_rollouts(self) {
        let mut changes = self.view.watch();
        loop {
            changes.mark_unchanged();
            if let Err(error) = self.learn_rollouts().await {
                tracing::warn!("a rollout is not known yet: {error:#}");
                sleep(RETRY).await;
                changes.mark_changed();
            }
            if !self.view.facts().rollouts.is_empty() {
                self.learn_holds().await;
                let states = machine_states::all(&self.swarm).await;
                self.view.set_steps(self.trusted_steps(&states));
            }
            let is_held = self.view.facts().rollouts.values().any(|known| known.is_held);
            tokio::select! {
                () = sleep(HOLD_CHECK), if is_held => {}
                () = self.steps.notified() => {}
                changed = changes.changed() => if changed.is_err() { return },
            }
            sleep(PACE).await;
        }
    }

    /// Returns the steps of all machines. Only a machine's own node can report it healthy; otherwise a member could make all
    /// machines go down at once.
    fn trusted_steps(&self, states: &BTreeMap<Mac, KnownState>) -> Steps {
        let members = self.swarm.members();
        let macs: BTreeMap<NodeId, Mac> =
            members.iter().filter_map(|member| Some((member.node, member.mac?))).collect();
        let facts = self.view.facts();
        let step = |(mac, known): (&Mac, &KnownState)| {
            let mut step = known.state.step;
            let was_done =
                facts.steps.get(mac).is_some_and(|old| old.rollout == step.rollout && old.state.is_done());
            if step.state.is_done() && !was_done && macs.get(&known.author) != Some(mac) {
                // Not `Checking`: a DHCP request from its firmware would then look like a failure of the new version.
                step.state = State::Restarting;
            }
            (*mac, step)
        };
        states.iter().map(step).collect()
    }

    /// Fetches the latest signed rollouts.
    async fn learn_rollouts(&self) -> anyhow::Result<()> {
        let signed = self.view.signed_rollouts();
        let (known, mut ignored) = {
            let facts = self.view.facts();
            (facts.rollouts.clone(), facts.ignored.clone())
        };
        let is_known = |group: &String, object: &ObjectId| {
            ignored.contains(object) || known.get(group).is_some_and(|known| known.object == *object)
        };
        if signed.iter().all(|(group, object)| is_known(group, object))
            && known.keys().all(|group| signed.contains_key(group))
        {
            return Ok(());
        }
        let (mut rollouts, mut missing) = (BTreeMap::new(), None);
        for (group, object) in signed {
            if let Some(same) = known.get(&group).filter(|known| known.object == object) {
                rollouts.insert(group, same.clone());
                continue;
            }
            let read = match self.object(object).await {
                Ok(bytes) => Rollout::decode(&bytes),
                Err(error) => {
                    missing = Some(error);
                    continue;
                }
            };
            match read {
                Ok(rollout) => {
                    self.store.set_head(&format!("{KEPT}{object}"), &object)?;
                    rollouts.insert(group, KnownRollout { object, rollout, is_held: false });
                }
                Err(error) => {
                    tracing::warn!("ignoring the rollout of {group}: {error:#}");
                    ignored.insert(object);
                }
            }
        }
        for old in known.values().filter(|old| rollouts.values().all(|new| new.object != old.object)) {
            self.store.remove_head(&format!("{KEPT}{}", old.object))?;
        }
        self.view.update(|facts| (facts.rollouts, facts.ignored) = (rollouts, ignored));
        missing.map_or(Ok(()), Err)
    }

    /// Records which rollouts members have paused. Holds are ignored in an open fabric, where anyone could send them.
    async fn learn_holds(&self) {
        if !self.view.config().private {
            return;
        }
        let held: BTreeSet<Vec<u8>> =
            self.swarm.records(HOLDS).await.into_iter().map(|record| record.key).collect();
        let is_held = |known: &KnownRollout| held.contains(known.object.0.as_bytes().as_slice());
        if self.view.facts().rollouts.values().any(|known| known.is_held != is_held(known)) {
            self.view.update(|facts| {
                facts.rollouts.values_mut().for_each(|known| known.is_held = is_held(known));
            });
        }
    }

    /// Pauses a rollout for an hour, or until an operator signs a change to it.
    pub(super) async fn hold_rollout(&self, group: &str) -> anyhow::Result<()> {
        ensure!(
            self.view.config().private,
            "in an open fabric pausing a rollout needs the operator's key: run this on the computer that has it"
        );
        let object = self.view.facts().rollouts.get(group).map(|known| known.object);
        let key = object.context("there is no such rollout")?.0.as_bytes().to_vec();
        let hold = NewRecord { topic: HOLDS, key, value: Vec::new(), lifetime: Some(HOLD) };
        self.swarm.put_records(vec![hold]).await?;
        self.steps.notify_one();
        Ok(())
    }

    /// Returns all rollouts for display.
    pub(super) async fn rollouts(&self) -> Vec<RolloutStatus> {
        let states = machine_states::all(&self.swarm).await;
        let (rollouts, online) = {
            let facts = self.view.facts();
            let progress = facts
                .rollouts
                .iter()
                .map(|(group, known)| (group.clone(), known.rollout.clone(), facts.progress(known)));
            (progress.collect::<Vec<_>>(), facts.online())
        };
        let status = |(group, rollout, progress): (String, Rollout, RolloutProgress)| {
            let mut explained = 0;
            let machine = |(number, mac): (usize, &Mac)| {
                let (step, known) =
                    (progress.steps.get(number).copied().unwrap_or_default(), states.get(mac));
                let why = match step.state {
                    State::Staged if explained < MAX_EXPLAINED => {
                        explained += 1;
                        match progress.turn(&rollout, number) {
                            Turn::Wait(why) => why.to_string(),
                            Turn::Go => "for a moment".to_owned(),
                        }
                    }
                    State::Staged => String::new(),
                    _ => known.map(|known| why_of(&known.state.failure)).unwrap_or_default(),
                };
                RolloutMachine {
                    mac: mac.map(|byte| format!("{byte:02x}")).join(":"),
                    name: known.map(|known| known.state.name.clone()).unwrap_or_default(),
                    state: step.state,
                    round: step.round,
                    online: online.contains(mac),
                    skipped: rollout.is_skipped(number) || progress.left.contains(&number),
                    why,
                    seconds: known.map_or(0, |known| known.age.as_secs()),
                }
            };
            let machines = rollout.machines.iter().enumerate().map(machine).collect();
            RolloutStatus { group, machines, rollout, held_by_member: progress.is_held }
        };
        rollouts.into_iter().map(status).collect()
    }
}

/// Returns the part of a machine's failure that is about a rollout.
fn why_of(failure: &str) -> String {
    failure.strip_prefix(machine_states::ROLLOUT).unwrap_or_default().to_owned()
}

impl View {
    /// Returns the object id of each group's latest signed rollout.
    fn signed_rollouts(&self) -> BTreeMap<String, ObjectId> {
        let facts = self.facts();
        let signed = facts.swarm.as_ref().map(|swarm| {
            swarm.heads(|heads| {
                let named = heads.below(HEAD).filter_map(|known| {
                    Some((known.head.name.strip_prefix(HEAD)?.to_owned(), known.head.object()?))
                });
                named.collect()
            })
        });
        signed.unwrap_or_default()
    }
}
