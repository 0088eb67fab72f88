//! Simulates rollouts of a configuration: the operator's commands, how machines apply a change, and the checks.
//!
//! A generation has the [quality](Quality) of a version. Every third one changes the kernel arguments, and so does one
//! whose kernel panics.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use super::world::{Quality, World, mac, trace};
use crate::operator::{Amount, RolloutChange, Situation};
use crate::upgrade::{Applied, TrialState};
use crate::{Action, Candidate, Generations, Rollout, State, Step};

/// Cases that at least one seed of these simulations must reach.
pub(super) const NOTABLE: [&str; 10] = [
    "a busy machine",
    "a change that is undone",
    "a complete rollout",
    "a complete way back",
    "a failure during the soak time",
    "a candidate that outlasts its waves",
    "a reboot in a turn",
    "a reboot that goes back",
    "a resume for a replaced rollout",
    "several machines down",
];

/// Longest time that a machine needs for the steps of a change, and for each part of its trial, in seconds.
const PHASE_SECONDS: u64 = 8;

/// The configuration of a machine's system.
#[derive(Debug)]
pub(super) struct System {
    /// The generation whose kernel arguments it has.
    kernel: String,
    /// The generation that it is changing to.
    applies: Option<String>,
    trial: TrialState,
    /// When the change or the trial advances.
    timer: Option<Duration>,
}

impl System {
    pub(super) fn booted_with(generation: &str) -> Self {
        Self { kernel: generation.to_owned(), applies: None, trial: TrialState::Over, timer: None }
    }

    pub(super) fn timer(&self) -> Option<Duration> {
        self.timer
    }
}

impl World {
    /// Returns the generation that is active as far as `node` knows.
    fn active_at(&self, node: usize) -> u8 {
        self.active[..self.views[node].signed].last().copied().unwrap_or(1)
    }

    /// Returns the generation that a machine gets from `node`, if it wants this `candidate`.
    pub(super) fn generation(&self, node: usize, candidate: Option<Candidate>) -> String {
        let active = self.active_at(node);
        candidate
            .filter(|candidate| candidate.base == [active; 32])
            .map_or(active, |candidate| candidate.settings[0])
            .to_string()
    }

    /// Returns a number that stands for the kernel arguments of a generation.
    fn arguments(&self, generation: &str) -> u32 {
        let number: u32 = generation.parse().unwrap();
        if number.is_multiple_of(3) || self.qualities[(number as usize - 1) % 4] == Quality::Panics {
            number
        } else {
            0
        }
    }

    /// Lets a machine begin to apply the settings that it wants. Returns its applied state; `None` during a change.
    pub(super) fn follow_settings(&mut self, me: usize) -> Option<Applied> {
        self.known_by(me)?.as_waves()?;
        let candidate = self.machines.get(me)?.node()?.upgrade.memory().candidate();
        let wanted = self.generation(me, candidate);
        let machine = &self.machines[me];
        if *machine.system.applies.as_ref().unwrap_or(&machine.runs) != wanted {
            let timer = Some(self.now + self.seconds(PHASE_SECONDS));
            self.machines[me].system.applies = Some(wanted.clone());
            self.machines[me].system.timer = timer;
        }
        let system = &self.machines[me].system;
        let arguments = self.arguments(&wanted);
        system.applies.is_none().then(|| Applied {
            candidate: candidate
                .filter(|_| wanted != self.active_at(me).to_string())
                .map(|candidate| candidate.settings),
            trial: system.trial,
            pending_reboot: (arguments != self.arguments(&system.kernel)).then_some(arguments),
            ..Applied::default()
        })
    }

    /// Ends the steps of a change, or a part of its trial.
    pub(super) fn advance_system(&mut self, me: usize) {
        let now = self.now;
        let later = now + self.seconds(PHASE_SECONDS);
        let cuts_off = self.quality(&self.machines[me].runs) == Quality::Hangs;
        let is_noticed_late = self.random.bool();
        let machine = &mut self.machines[me];
        let system = &mut machine.system;
        system.trial = match (system.applies.take(), system.trial) {
            (Some(generation), _) => {
                machine.runs = generation;
                machine.booted = now;
                TrialState::Unconfirmed
            }
            (None, TrialState::Unconfirmed) if !cuts_off || is_noticed_late => TrialState::Watched,
            (None, _) if cuts_off => TrialState::Undone,
            (None, _) => TrialState::Over,
        };
        system.timer = matches!(system.trial, TrialState::Unconfirmed | TrialState::Watched).then_some(later);
        trace!(self, "m{me} has configuration {}: {:?}", self.machines[me].runs, self.machines[me].system);
        self.has_changed = true;
        self.poll(me, None);
    }

    /// Signs the waves of the next generation, for the machines that `config set --waves` would list.
    pub(super) fn start_waves(&mut self, requested: Rollout, wave: Amount) {
        let active = self.active_at(self.operator());
        let generation = self.next_generation();
        let candidate = Candidate { base: [active; 32], settings: [generation; 32] };
        let generations = Generations { base: active.into(), candidate: generation.into() };
        let requested = Rollout { image: String::new(), soft: false, ..requested };
        let waves = self.decide(|situation| {
            let mut participants = situation.participants.to_vec();
            participants.retain(|participant| {
                participant.is_online
                    || situation.rollouts.iter().any(|known| {
                        let place = known.rollout.number_of(participant.mac);
                        place.is_some_and(|place| known.may_take_down(&known.machines[place]))
                    })
            });
            participants.sort_by_key(|participant| !participant.is_online);
            Situation { participants: &participants, ..*situation }.start_waves(
                requested,
                candidate,
                generations,
                wave,
            )
        });
        if !waves.machines.is_empty() {
            self.sign("config set --waves", waves, BTreeSet::new());
        }
    }

    fn next_generation(&self) -> u8 {
        let latest = self.signed.last().and_then(|waves| waves.candidate_generation()).unwrap_or(0);
        self.active_at(self.operator()).max(u8::try_from(latest).unwrap()) + 1
    }

    /// Whether machines may still have a candidate.
    fn are_waves_pending(&self) -> bool {
        self.signed.last().unwrap().action != Action::Finished
    }

    /// Signs `rollout back`, or `config undo`.
    pub(super) fn take_waves_back(&mut self) {
        if !self.are_waves_pending() {
            return;
        }
        let back = self.decide(|situation| situation.back(&situation.rollouts[0]));
        if self.random.u32(0..3) == 0 {
            self.sign("config undo", Rollout { action: Action::Finished, ..back }, BTreeSet::new());
        } else {
            self.sign("back", back, BTreeSet::new());
        }
    }

    /// Signs `rollout finish`, or sets other files without waves.
    pub(super) fn end_waves(&mut self) {
        let waves = Rollout::clone(self.signed.last().unwrap());
        let active = if self.are_waves_pending() && self.random.bool() {
            let generation = waves.to.parse().unwrap();
            self.sign("finish", waves.changed(RolloutChange::Finish).unwrap(), BTreeSet::new());
            generation
        } else {
            let generation = self.next_generation();
            self.sign("config set", waves.beside(Some([generation; 32])), BTreeSet::new());
            generation
        };
        *self.active.last_mut().unwrap() = active;
    }

    /// Checks what a machine has decided. Before, it had the step `before`, wanted the candidate `had`, and saw `applied`.
    pub(super) fn check_turn_in_waves(
        &mut self,
        me: usize,
        before: Step,
        had: Option<Candidate>,
        applied: Option<&Applied>,
    ) {
        let waves = self.known_by(me).unwrap().clone();
        let machine = &self.machines[me];
        let step = machine.written.step;
        let has = machine.node().unwrap().upgrade.memory().candidate();
        if has != had && has.is_some() {
            assert!(machine.is_empty, "m{me} takes a candidate without a drain");
            self.check_allowed(me, &waves);
        }
        let is_void = had.is_some_and(|had| had.base != [self.active_at(me); 32]);
        let is_for_all = waves.action == Action::Finished || waves.number_of(mac(me)).is_none();
        assert!(
            has == had || step.is_down() || is_void || is_for_all,
            "m{me} changes while it is in service"
        );
        let notable = match (before.state, step.state) {
            (State::Checking, State::Failed)
                if applied.is_some_and(|applied| applied.trial == TrialState::Undone) =>
            {
                "a change that is undone"
            }
            (State::Checking, State::Restarting | State::Starting) => "a reboot in a turn",
            (State::Failed, State::Failed) if machine.is_rebooting() => "a reboot that goes back",
            (_, State::Staged) if has.is_some() && has != waves.as_waves().map(|waves| waves.candidate) => {
                "a candidate that outlasts its waves"
            }
            _ => return,
        };
        self.reached.insert(notable);
    }

    /// Checks that a machine becomes healthy only with all of its change, and after its trial.
    pub(super) fn check_health_in_waves(&self, me: usize) {
        let machine = &self.machines[me];
        let System { kernel, trial, .. } = &machine.system;
        let waves = self.known_by(me).unwrap();
        if machine.written.step.state != State::Checking || machine.written.step.rollout != waves.id {
            return;
        }
        assert_eq!(machine.runs, waves.to, "m{me} checks another configuration");
        assert_matches!(
            trial,
            TrialState::Watched | TrialState::Over,
            "m{me} is checked while its trial is {trial:?}"
        );
        let is_proven = waves.is_proven(&self.views[me].reports());
        assert!(*trial == TrialState::Over || is_proven, "the canary m{me} does not wait for its trial");
        let wanted = self.arguments(&waves.to);
        // The machine may have needed that reboot before its turn.
        let is_old_need = self.signed.iter().any(|rollout| rollout.id != waves.id);
        assert!(self.arguments(kernel) == wanted || is_old_need, "m{me} is checked before its reboot");
    }

    /// Checks that all machines have the active configuration when no waves are pending, and after a failure.
    pub(super) fn check_rest_of_waves(&self) {
        let waves = self.signed.last().unwrap();
        let active = self.active_at(self.operator()).to_string();
        for (me, machine) in self.machines.iter().enumerate() {
            let has_candidate = machine.runs != active;
            assert!(!has_candidate || self.are_waves_pending(), "m{me} keeps configuration {}", machine.runs);
            let has_failed = machine.written.step.state == State::Returned;
            assert!(
                !has_failed || waves.is_back() || machine.runs != waves.to || !has_candidate,
                "m{me} keeps what has failed"
            );
        }
    }
}
