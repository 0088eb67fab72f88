//! *The waves*, the rollout of a configuration: which settings a machine gets from it, and when it ends.
//!
//! The new settings are signed, but no head names them until an operator finishes the rollout. So every node that knows
//! nothing of the rollout, and every machine that boots outside its turn, has the active ones.

use serde::{Deserialize, Serialize};

use crate::{Action, Kind, Mac, Rollout, State, Step};

/// The hash of signed settings.
pub type SettingsId = [u8; 32];

/// Settings that are signed, and not active yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    /// The active settings from which they were made. The candidate is void once others are active.
    pub base: SettingsId,
    /// The new settings.
    pub settings: SettingsId,
}

/// The generations of the two settings of a [`Candidate`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Generations {
    /// The generation of the settings that were active when the waves began.
    pub base: u64,
    /// The generation of the new settings. No other settings get that number.
    pub candidate: u64,
}

/// A rollout that changes the [configuration](Kind::Config).
#[derive(Debug, Clone, Copy)]
pub struct Waves<'a> {
    /// What the waves have in common with other rollouts.
    pub rollout: &'a Rollout,
    /// The settings that the waves are about, also if they are the way back.
    pub candidate: Candidate,
    /// The generations of the candidate and of its base.
    pub generations: Generations,
    is_back: bool,
}

impl Waves<'_> {
    /// Returns the candidate that a machine has after its turn; `None` for the active settings.
    #[must_use]
    pub fn target(self) -> Option<Candidate> {
        (!self.is_back).then_some(self.candidate)
    }

    /// Whether no further machine takes a turn: an operator has finished the waves, or the candidate is void.
    #[must_use]
    pub fn has_ended(self) -> bool {
        self.rollout.action == Action::Finished
    }

    /// Whether all machines give up the candidate at once.
    #[must_use]
    pub fn is_withdrawn(self) -> bool {
        self.is_back && self.has_ended()
    }

    /// Whether the machine `mac` keeps the candidate `own`, from these waves or earlier ones, until its next turn.
    pub(crate) fn lets_keep(self, own: Candidate, mac: Mac) -> bool {
        !self.is_withdrawn() && self.candidate.base == own.base && self.rollout.number_of(mac).is_some()
    }
}

impl Rollout {
    /// Returns it as the waves of a configuration; `None` if it is of another kind.
    #[must_use]
    pub fn as_waves(&self) -> Option<Waves<'_>> {
        match self.kind {
            Kind::Config { candidate, generations, is_back } => {
                Some(Waves { rollout: self, candidate, generations, is_back })
            }
            Kind::Upgrade | Kind::Back | Kind::Reboot { .. } | Kind::Withdrawn { .. } => None,
        }
    }

    /// Returns the candidate that a machine has after its turn; `None` for the active settings.
    #[must_use]
    pub fn target_candidate(&self) -> Option<Candidate> {
        self.as_waves()?.target()
    }

    /// Returns the candidate that a machine at `step` boots with; `None` unless it reboots in its turn.
    #[must_use]
    pub fn candidate_at_boot(&self, step: Step) -> Option<Candidate> {
        let is_its_turn =
            step.rollout == self.id && matches!(step.state, State::Restarting | State::Starting);
        self.target_candidate().filter(|_| is_its_turn && self.action != Action::Finished)
    }

    /// Returns the rollout, marked as finished if its candidate is not based on the `active` settings.
    #[must_use]
    pub fn beside(mut self, active: Option<SettingsId>) -> Self {
        if self.as_waves().is_some_and(|waves| Some(waves.candidate.base) != active) {
            self.action = Action::Finished;
        }
        self
    }

    /// Returns the generation of its candidate.
    #[must_use]
    pub fn candidate_generation(&self) -> Option<u64> {
        Some(self.as_waves()?.generations.candidate)
    }
}

#[cfg(test)]
pub(crate) fn example(machines: u16) -> Rollout {
    let candidate = Candidate { base: [6; 32], settings: [7; 32] };
    Rollout {
        kind: Kind::Config { candidate, generations: Generations { base: 6, candidate: 7 }, is_back: false },
        image: String::new(),
        ..crate::plan::example(machines)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_reboot_of_a_turn_gets_the_candidate() {
        let waves = example(1);
        let step = |state| Step { rollout: waves.id, state, ..Step::default() };
        assert_eq!(waves.candidate_at_boot(step(State::Restarting)), waves.target_candidate());
        for state in [State::Staged, State::Draining, State::Checking, State::Failed, State::Healthy] {
            assert_eq!(waves.candidate_at_boot(step(state)), None, "{state:?}");
        }
        assert_eq!(waves.candidate_at_boot(Step { rollout: 9, ..step(State::Restarting) }), None);
        assert_eq!(waves.clone().beside(Some([9; 32])).candidate_at_boot(step(State::Restarting)), None);
    }

    #[test]
    fn the_way_back_has_the_same_candidate_and_base() {
        let forth = example(1);
        let candidate = forth.target_candidate().unwrap();
        let generations = Generations { base: 6, candidate: 7 };
        let kind = Kind::Config { candidate, generations, is_back: true };
        let back = Rollout { kind, from: forth.to.clone(), to: forth.from.clone(), ..forth.clone() };
        for rollout in [&forth, &back] {
            let signed = Rollout::decode(&rollout.encode().unwrap()).unwrap();
            let waves = signed.as_waves().unwrap();
            assert_eq!((waves.candidate, waves.generations), (candidate, generations));
        }
        assert_eq!(back.target_candidate(), None);
        assert!(crate::plan::example(1).as_waves().is_none());
    }

    #[test]
    fn other_settings_end_the_waves_and_no_other_rollout() {
        assert_eq!(example(1).beside(Some([6; 32])).action, Action::Go);
        assert_eq!(example(1).beside(Some([9; 32])).action, Action::Finished);
        assert_eq!(crate::plan::example(1).beside(Some([9; 32])).action, Action::Go);
    }
}
