//! A configuration that goes in waves: which settings a machine gets from it, and when it ends.
//!
//! The new settings are signed, but no head names them until an operator finishes the rollout. So every node that knows
//! nothing of the rollout, and every machine that boots outside its turn, has the active ones.

use serde::{Deserialize, Serialize};

use crate::{Action, Kind, Rollout, State, Step};

/// The hash of signed settings.
pub type SettingsId = [u8; 32];

/// Settings that are signed, and not active yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// The active settings from which they were made. The proposal is void once others are active.
    pub base: SettingsId,
    /// The new settings.
    pub settings: SettingsId,
}

impl Rollout {
    /// Returns the proposal that it is about, also if it is the way back.
    #[must_use]
    pub fn proposal(&self) -> Option<Proposal> {
        match self.kind {
            Kind::Config { proposal, .. } => Some(proposal),
            _ => None,
        }
    }

    /// Returns the proposal that a machine has after its turn; `None` for the active settings.
    #[must_use]
    pub fn target_proposal(&self) -> Option<Proposal> {
        self.proposal().filter(|_| !self.is_back())
    }

    /// Returns the proposal with which a machine boots that has reached `step`. Only the reboot of its turn gets one.
    #[must_use]
    pub fn proposal_at_boot(&self, step: Step) -> Option<Proposal> {
        let is_its_turn =
            step.rollout == self.id && matches!(step.state, State::Restarting | State::Starting);
        self.target_proposal().filter(|_| is_its_turn && self.action != Action::Finished)
    }

    /// Returns it as it applies while the settings `active` are in force: finished, if its proposal is void.
    #[must_use]
    pub fn beside(mut self, active: Option<SettingsId>) -> Self {
        if self.proposal().is_some_and(|proposal| Some(proposal.base) != active) {
            self.action = Action::Finished;
        }
        self
    }

    /// Returns the generation of its proposal. No other settings get that number.
    #[must_use]
    pub fn proposed_generation(&self) -> Option<u64> {
        self.proposal()?;
        let generation = if self.is_back() { &self.from } else { &self.to };
        generation.parse().ok()
    }
}

#[cfg(test)]
pub(crate) fn example(machines: u16) -> Rollout {
    let proposal = Proposal { base: [6; 32], settings: [7; 32] };
    Rollout {
        kind: Kind::Config { proposal, is_back: false },
        image: String::new(),
        ..crate::plan::example(machines)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_reboot_of_a_turn_gets_the_proposal() {
        let waves = example(1);
        let step = |state| Step { rollout: waves.id, state, ..Step::default() };
        assert_eq!(waves.proposal_at_boot(step(State::Restarting)), waves.proposal());
        for state in [State::Staged, State::Draining, State::Checking, State::Failed, State::Healthy] {
            assert_eq!(waves.proposal_at_boot(step(state)), None, "{state:?}");
        }
        assert_eq!(waves.proposal_at_boot(Step { rollout: 9, ..step(State::Restarting) }), None);
        assert_eq!(waves.clone().beside(Some([9; 32])).proposal_at_boot(step(State::Restarting)), None);
    }

    #[test]
    fn other_settings_end_the_waves_and_no_other_rollout() {
        assert_eq!(example(1).beside(Some([6; 32])).action, Action::Go);
        assert_eq!(example(1).beside(Some([9; 32])).action, Action::Finished);
        assert_eq!(crate::plan::example(1).beside(Some([9; 32])).action, Action::Go);
    }
}
