//! The *step*: what a machine reports about its progress in a rollout.
//!
//! Machines take their turns by *round*, and then by their place in the list. A busy machine moves to the next round.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

/// The MAC address of a machine.
pub type Mac = [u8; 6];
/// The latest step that a node knows of each machine.
pub type Reports = BTreeMap<Mac, Report>;

/// The round of a machine that could not take part at first. The others did not count it, so it goes last.
pub(crate) const LAST_ROUND: u16 = u16::MAX;

/// A machine's progress in a rollout.
///
/// A machine keeps a step that [is down](Self::is_down) until it has run that rollout's resume command. So the step is
/// also the record of a drain, which survives reboots and later rollouts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// The rollout; 0 for none.
    pub rollout: u32,
    /// How far the machine is.
    pub state: State,
    /// How many times the machine deferred its turn because it was busy.
    pub round: u16,
    /// Set in [`State::Failed`] if the machine is in service and unhealthy, which stops the rollout. The value is
    /// [`Rollout::resumed`](crate::Rollout::resumed) at that time.
    pub alarm: Option<u32>,
}

/// A step, as another node knows it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Report {
    /// The step.
    pub step: Step,
    /// Whether the machine's own node signed it. Only then does it count as healthy; otherwise a member could make all
    /// machines go down at once.
    pub is_confirmed: bool,
}

impl Report {
    /// Returns the report to keep after a neighbour has signed `step` for a machine. `known` is the previous report.
    ///
    /// Neighbours report for a machine while it boots. They can report it as down, but cannot make other machines start sooner.
    #[must_use]
    pub fn from_neighbour(step: Step, known: Option<Self>) -> Self {
        let round =
            known.filter(|known| known.step.rollout == step.rollout).map_or(0, |known| known.step.round);
        let state = if step.state == State::Unable { State::Waiting } else { step.state };
        match known {
            Some(known) if known.step == step || !step.is_down() || known.step.alarm.is_some() => known,
            _ => Self { step: Step { state, round: step.round.min(round), ..step }, is_confirmed: false },
        }
    }
}

/// A machine's state in a rollout. Nodes of all releases decode these, so the list is closed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// The machine has not finished its download.
    #[default]
    Waiting,
    /// The machine waits for its turn.
    Staged,
    /// The machine is being drained.
    Draining,
    /// The machine is shutting down, or waiting for an external reboot.
    Restarting,
    /// The machine has the new kernel.
    Starting,
    /// The machine runs the new version and is not known to be healthy.
    Checking,
    /// The new version does not work here.
    Failed,
    /// The machine is back on the old version.
    Returned,
    /// The machine cannot run the new version, and stays up.
    Unable,
    /// The machine runs the new version and is in service.
    Healthy,
    /// The machine was healthy for the whole soak time.
    Settled,
}

impl State {
    /// Whether the machine is healthy on the new version.
    #[must_use]
    pub fn is_done(self) -> bool {
        matches!(self, Self::Healthy | Self::Settled)
    }

    pub(crate) fn is_down(self) -> bool {
        matches!(self, Self::Draining | Self::Restarting | Self::Starting | Self::Checking | Self::Failed)
    }

    /// Whether a machine in this state that runs the new version has not proven it yet.
    #[must_use]
    pub fn is_trial(self) -> bool {
        matches!(self, Self::Restarting | Self::Starting | Self::Checking)
    }
}

impl Step {
    /// Whether the machine is out of service because of the rollout.
    #[must_use]
    pub fn is_down(self) -> bool {
        self.state.is_down() && self.alarm.is_none()
    }

    /// Returns the step after a DHCP request from the machine's firmware. If the machine had already loaded the new kernel,
    /// the request means that it failed to boot.
    #[must_use]
    pub fn after_firmware(self) -> Self {
        if matches!(self.state, State::Starting | State::Checking) { self.with(State::Failed) } else { self }
    }

    /// Returns the step after the machine has loaded the new kernel from a neighbour.
    #[must_use]
    pub fn after_new_kernel(self) -> Self {
        if self.state == State::Restarting { self.with(State::Starting) } else { self }
    }

    pub(crate) fn with(self, state: State) -> Self {
        Self { state, alarm: None, ..self }
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_firmware_request_means_that_the_new_kernel_failed() {
        let after = |state| Step { state, ..Step::default() }.after_firmware().state;
        assert_eq!([State::Starting, State::Checking].map(after), [State::Failed; 2]);
        for state in [State::Staged, State::Restarting, State::Healthy, State::Returned] {
            assert_eq!(after(state), state);
        }
    }

    #[test]
    fn a_neighbour_can_only_make_a_rollout_more_careful() {
        let step = |state| Step { rollout: 7, state, ..Step::default() };
        let own = |step| Some(Report { step, is_confirmed: true });
        let alarm = Step { alarm: Some(0), ..step(State::Failed) };
        let rebooting = step(State::Restarting);
        for forged in
            [step(State::Healthy), step(State::Unable), Step { round: 9, ..step(State::Staged) }, alarm]
        {
            assert_eq!(Some(Report::from_neighbour(forged, own(rebooting))), own(rebooting));
            let first = Report::from_neighbour(forged, None);
            assert!(!first.is_confirmed && first.step.round == 0 && first.step.state != State::Unable);
        }
        assert_eq!(Some(Report::from_neighbour(rebooting, own(alarm))), own(alarm));
        let failed = Report::from_neighbour(Step { round: 9, ..step(State::Failed) }, own(rebooting));
        assert_eq!(failed, Report { step: step(State::Failed), is_confirmed: false });
    }
}
