//! Rollouts: rolling upgrades of many machines without a controller.
//!
//! An operator signs a group's target version, the upgrade order, and how many machines may be down at once. Each machine
//! decides independently when to upgrade ([`turn`]), based on the other machines' signed states.
//! `docs/design/rollout.md` explains the rule. The node's part is `crate::node::rollout`.

pub(crate) mod turn;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, ensure};
use fabric::codec;
use fabric::id::ObjectId;
use serde::{Deserialize, Serialize};

use crate::publish::Fabric;

/// Prefix of the heads that name rollouts: `rollout/GROUP`.
pub(crate) const HEAD: &str = "rollout/";
/// The group of all machines.
pub(crate) const ALL: &str = "all";
/// First line of the object.
const FORMAT: &[u8] = b"bootfabric rollout 1\n";
/// Name of the object in errors.
const WHAT: &str = "rollout";
/// Maximum number of machines in a rollout.
const MAX_MACHINES: usize = 65_536;

/// The hardware address of a machine.
pub(crate) type Mac = [u8; 6];
/// The latest step of each machine.
pub(crate) type Steps = BTreeMap<Mac, Step>;

/// An operator's upgrade plan for a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rollout {
    /// Distinguishes the steps of this rollout from those of others.
    pub(crate) id: u32,
    /// If several rollouts cover a machine, the highest number takes precedence.
    pub(crate) number: u32,
    /// How often an operator has changed it.
    pub(crate) revision: u32,
    pub(crate) action: Action,
    /// The image, its old version and its new one.
    pub(crate) image: String,
    pub(crate) from: String,
    pub(crate) to: String,
    /// The machines in the order of their turns.
    pub(crate) machines: Vec<Mac>,
    /// Indexes into `machines` of those that an operator has skipped.
    pub(crate) skipped: BTreeSet<u32>,
    /// How many machines go first. The others follow when these are healthy.
    pub(crate) canary: u32,
    /// How many machines belong to a wave.
    pub(crate) wave: u32,
    /// How many machines may be down at once.
    pub(crate) max_down: u32,
    /// How long a wave must have been healthy before the next one begins, in seconds.
    pub(crate) soak: u32,
    /// How long a machine may take to drain, and to become healthy, in seconds.
    pub(crate) patience: u32,
    pub(crate) restart: RestartBy,
    /// The drain, health check and resume commands.
    pub(crate) drain: String,
    pub(crate) health: String,
    pub(crate) resume: String,
}

/// Whether a rollout continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Action {
    Go,
    Hold,
    /// All machines of the group boot the new version, and the old one may be removed.
    Finished,
}

/// How machines restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum RestartBy {
    /// Boot the new kernel directly, without firmware
    Kexec,
    /// Reboot through the firmware
    Firmware,
    /// Leave it to a person or a workload manager
    External,
}

/// A machine's progress in a rollout.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Step {
    /// The rollout; 0 for none.
    pub(crate) rollout: u32,
    pub(crate) state: State,
    /// How many times the machine deferred its turn because it was busy.
    pub(crate) round: u16,
}

/// A machine's state in a rollout.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum State {
    /// It has not finished its download.
    #[default]
    Waiting,
    /// It waits for its turn.
    Staged,
    /// It is being drained.
    Draining,
    /// It is shutting down, or waiting for an external reboot.
    Restarting,
    /// It has the new kernel.
    Starting,
    /// It runs the new version and is not known to be healthy.
    Checking,
    /// The new version does not work here.
    Failed,
    /// It is back on the old version.
    Returned,
    /// It cannot run the new version, and stays up.
    Unable,
    Healthy,
    /// Healthy for the whole soak time.
    Settled,
}

impl State {
    /// Whether the new version works there.
    pub(crate) fn is_done(self) -> bool {
        matches!(self, Self::Healthy | Self::Settled)
    }

    /// Whether the machine is down because of the rollout, as far as others can tell.
    pub(crate) fn is_down(self) -> bool {
        matches!(self, Self::Draining | Self::Restarting | Self::Starting | Self::Checking | Self::Failed)
    }

    /// Returns the state after a DHCP request from the machine's firmware. If the machine had already loaded the new kernel,
    /// the request means that it failed to boot.
    pub(crate) fn after_firmware(self) -> Self {
        if matches!(self, Self::Starting | Self::Checking) { Self::Failed } else { self }
    }
}

impl std::fmt::Display for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Waiting => "downloading",
            Self::Staged => "waiting",
            Self::Draining => "draining",
            Self::Restarting => "restarting",
            Self::Starting => "booting the new version",
            Self::Checking => "checking health",
            Self::Failed => "FAILED, rolling back",
            Self::Returned => "FAILED, running the old version",
            Self::Unable => "cannot take part",
            Self::Healthy | Self::Settled => "healthy",
        })
    }
}

impl Rollout {
    /// Encodes it as an object.
    pub(crate) fn encode(&self) -> anyhow::Result<Vec<u8>> {
        Ok([FORMAT, &codec::encode(WHAT, self)?].concat())
    }

    /// Decodes an object. Ignores fields of later versions.
    pub(crate) fn decode(object: &[u8]) -> anyhow::Result<Self> {
        let fields =
            object.strip_prefix(FORMAT).context("this is not a rollout, or it is from a later version")?;
        let rollout: Self = codec::decode_prefix(WHAT, fields)?;
        ensure!(rollout.machines.len() <= MAX_MACHINES, "a rollout has at most {MAX_MACHINES} machines");
        Ok(rollout)
    }

    /// Returns the step of a machine in this rollout.
    pub(crate) fn step_of(&self, mac: &Mac, steps: &Steps) -> Step {
        let known = steps.get(mac).copied().filter(|step| step.rollout == self.id);
        known.unwrap_or(Step { rollout: self.id, ..Step::default() })
    }

    /// Returns the version that a machine boots now. `mac` is `None` if the machine is not known.
    pub(crate) fn version_for(&self, mac: Option<Mac>, steps: &Steps) -> &str {
        if self.action == Action::Finished {
            return &self.to;
        }
        let done = || self.machines.iter().filter(|mac| self.step_of(mac, steps).state.is_done()).count();
        let is_new = match mac.map(|mac| self.step_of(&mac, steps).state) {
            Some(State::Restarting | State::Starting | State::Checking | State::Healthy | State::Settled) => {
                true
            }
            Some(State::Failed | State::Returned | State::Unable) => false,
            // It is down anyway, so it needs no turn once the first machines have shown that the version works.
            Some(State::Waiting | State::Staged | State::Draining) | None => {
                done() >= self.canary.min(u32::try_from(self.machines.len()).unwrap_or(u32::MAX)) as usize
            }
        };
        if is_new { &self.to } else { &self.from }
    }

    /// Returns the versions that machines may still need, as `NAME@VERSION`.
    pub(crate) fn versions(&self) -> impl Iterator<Item = String> {
        let from = (self.action != Action::Finished).then_some(&self.from);
        from.into_iter().chain([&self.to]).map(|version| format!("{}@{version}", self.image))
    }
}

/// Returns all rollouts that operators have signed, with their groups.
pub(crate) fn signed(fabric: &Fabric) -> Vec<(String, Rollout)> {
    let known = fabric.heads.below(HEAD).filter_map(|known| {
        let group = known.head.name.strip_prefix(HEAD)?.to_owned();
        Some((group, Rollout::decode(&fabric.store.object(&known.head.object()?)?).ok()?))
    });
    known.collect()
}

/// A rollout that a node knows, and its object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KnownRollout {
    pub(crate) object: ObjectId,
    pub(crate) rollout: Rollout,
    /// Whether a member of a private fabric has paused it.
    pub(crate) is_held: bool,
}

#[cfg(test)]
pub(crate) fn example(machines: u8) -> Rollout {
    Rollout {
        id: 7,
        number: 1,
        revision: 0,
        action: Action::Go,
        image: "debian".into(),
        from: "6".into(),
        to: "7".into(),
        machines: (0..machines).map(|n| [2, 0, 0, 0, 0, n]).collect(),
        skipped: BTreeSet::new(),
        canary: 1,
        wave: 2,
        max_down: 2,
        soak: 0,
        patience: 600,
        restart: RestartBy::Kexec,
        drain: String::new(),
        health: String::new(),
        resume: String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steps(states: &[State]) -> Steps {
        let step = |state: &State| Step { rollout: 7, state: *state, round: 0 };
        example(9).machines.into_iter().zip(states.iter().map(step)).collect()
    }

    #[test]
    fn a_machine_boots_the_new_version_only_when_that_is_safe() {
        let rollout = example(4);
        let boots = |states: &[State], machine: usize| {
            rollout.version_for(rollout.machines.get(machine).copied(), &steps(states)).to_owned()
        };
        use State::*;
        assert_eq!(boots(&[Starting, Staged], 0), "7");
        assert_eq!(boots(&[Starting, Staged], 1), "6", "the first machine has not shown yet that it works");
        assert_eq!(boots(&[Healthy, Staged], 1), "7", "it is down anyway");
        assert_eq!(boots(&[Healthy, Staged], 9), "7", "a new machine");
        assert_eq!(boots(&[Healthy, Failed, Returned], 1), "6");
        assert_eq!(boots(&[Healthy, Failed, Returned], 2), "6");
        // The steps of another rollout do not count.
        let other = Rollout { id: 8, ..rollout.clone() };
        assert_eq!(other.version_for(Some(rollout.machines[0]), &steps(&[Healthy])), "6");
        let finished = Rollout { action: Action::Finished, ..rollout.clone() };
        assert_eq!(finished.version_for(Some(rollout.machines[1]), &steps(&[Healthy, Returned])), "7");
    }

    #[test]
    fn another_firmware_request_means_that_the_new_kernel_failed() {
        assert_eq!(State::Starting.after_firmware(), State::Failed);
        assert_eq!(State::Checking.after_firmware(), State::Failed);
        for state in [State::Staged, State::Restarting, State::Healthy, State::Returned] {
            assert_eq!(state.after_firmware(), state);
        }
    }

    #[test]
    fn fields_of_a_later_version_are_ignored() {
        let rollout = example(3);
        let mut object = rollout.encode().unwrap();
        object.extend(b"more");
        assert_eq!(Rollout::decode(&object).unwrap(), rollout);
        assert!(Rollout::decode(b"bootfabric rollout 2\n").is_err());
    }
}
