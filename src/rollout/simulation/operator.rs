//! The simulated operator, who gives any command at any moment.

use std::collections::{BTreeMap, BTreeSet};

use super::machine::{Power, View};
use super::world::{Subject, VERSIONS, World, mac, trace};
use crate::operator::{Amount, Participant, RolloutChange, Situation, finish_warning};
use crate::status::{Details, RolloutStatus};
use crate::{FabricState, Limit, Mac, Progress, RestartBy, Rollout, Rules, Scope};

impl World {
    pub(super) fn command(&mut self) {
        let Some(rollout) = self.signed.last() else { return };
        let skip = RolloutChange::Skip(self.random.u32(0..u32::try_from(rollout.machines.len()).unwrap()));
        match self.random.u32(0..14) {
            0 | 1 => self.start_rollout(),
            2 | 3 if self.subject == Subject::Configuration => self.take_waves_back(),
            2 | 3 => self.go_back(),
            4 => self.change(RolloutChange::Hold),
            5..=7 => self.change(RolloutChange::Resume),
            8 => self.change(skip),
            9 if self.subject == Subject::Configuration => self.end_waves(),
            9 => self.finish_rollout(),
            10 => {
                let is_hung = |me: &usize| matches!(self.machines[*me].power, Power::Hung);
                (0..self.machines.len()).find(is_hung).inspect(|me| self.reset(*me));
            }
            _ => {
                self.reboot_waiting_machine();
            }
        }
    }

    /// Returns what `rollout status` shows on a node with this view.
    pub(super) fn status(&self, view: &View) -> Option<RolloutStatus> {
        let rollout = self.signed.last()?;
        let known = FabricState { rollouts: &[rollout], reports: &view.reports(), online: &view.online() };
        let details = |mac: &[u8; 6]| {
            let why = if view.records[usize::from(mac[5])].has_failure { "a failure" } else { "" };
            Details { why: why.to_owned(), ..Details::default() }
        };
        Some(RolloutStatus::new(Scope::all(), &Progress::new(rollout, false, known), details))
    }

    /// Runs `command` on what the operator's node knows.
    pub(super) fn decide<T>(&self, command: impl FnOnce(&Situation<'_>) -> T) -> T {
        let view = &self.views[self.operator()];
        let participant = |me: usize| Participant {
            mac: mac(me),
            version: self.machines[me].runs.clone(),
            is_online: view.online & 1 << me != 0,
        };
        command(&Situation {
            scope: &Scope::all(),
            rollouts: self.status(view).as_slice(),
            participants: &(0..self.machines.len()).map(participant).collect::<Vec<_>>(),
            versions: &VERSIONS.map(str::to_owned),
            released: Some(VERSIONS[0]),
        })
    }

    pub(super) fn start_rollout(&mut self) {
        let random = &mut self.random;
        let mut requested = Rollout {
            image: "debian".into(),
            to: VERSIONS[random.usize(usize::from(self.signed.is_empty())..VERSIONS.len())].into(),
            canary: random.u32(1..=2),
            soak: random.choice([0, 0, 20, 60]).unwrap(),
            patience: random.u32(10..=30),
            restart: random.choice([RestartBy::Kexec, RestartBy::Firmware, RestartBy::External]).unwrap(),
            resume: random.choice(["uncordon", "undrain"]).unwrap().into(),
            ..Rollout::default()
        };
        requested.soft = requested.restart == RestartBy::Firmware && random.bool();
        let wave = Amount::Count(random.u32(1..=4));
        requested.max_down = random.u32(1..=3);
        if random.u32(0..3) == 0 {
            self.add_groups(&mut requested);
            requested.max_down = requested.limits.iter().map(|limit| limit.max_down).sum();
        }
        match self.subject {
            Subject::Image => self.start(requested, wave),
            Subject::Configuration => self.start_waves(requested, wave),
        }
    }

    /// Divides the machines into two roles with their own rules and limits, and two racks that overlap both.
    fn add_groups(&mut self, rollout: &mut Rollout) {
        let count = self.machines.len();
        let mut rules = BTreeMap::<Rules, BTreeSet<Mac>>::new();
        for (number, group) in ["compute", "storage", "even", "odd"].into_iter().enumerate() {
            let is_member =
                |me: &usize| if number < 2 { (*me >= 4) == (number == 1) } else { me % 2 == number - 2 };
            let machines: BTreeSet<Mac> = (0..count).filter(is_member).map(mac).collect();
            if number < 2 {
                let resume = format!("{} {group}", rollout.resume);
                let soak = self.random.choice([0, 0, 20, 60]).unwrap();
                rules.insert(Rules { resume, soak, ..Rules::default() }, machines.clone());
            }
            rollout.limits.push(Limit { group: group.into(), machines, max_down: self.random.u32(1..=3) });
        }
        rollout.set_rules(rules);
    }

    /// Signs a new rollout, unless `rollout start` would refuse it.
    pub(super) fn start(&mut self, requested: Rollout, wave: Amount) {
        if let Ok(rollout) = self.decide(|situation| situation.start(requested, wave)) {
            let mut abandoned = self.abandoned.last().cloned().unwrap_or_default();
            abandoned.remove(&rollout.to);
            self.sign("start", rollout, abandoned);
        }
    }

    fn go_back(&mut self) {
        let back = self.decide(|situation| situation.back(&situation.rollouts[0]));
        let last = self.signed.last().unwrap();
        let mut abandoned = self.abandoned.last().unwrap().clone();
        if !abandoned.contains(&last.from) {
            abandoned.insert(last.to.clone());
        }
        let is_forgotten = |mac| !back.machines.contains(mac);
        assert!(!last.machines.iter().any(is_forgotten), "`back` leaves a machine out: {back:?}");
        self.sign("back", back, abandoned);
    }

    fn finish_rollout(&mut self) {
        let status = self.status(&self.views[self.operator()]).unwrap();
        let records = &self.views[self.operator()].records;
        let is_healthy = |mac: &[u8; 6]| {
            let step = records[usize::from(mac[5])].step;
            step.rollout == status.rollout.id && step.state.is_done()
        };
        if !status.rollout.machines.iter().all(is_healthy) {
            assert!(finish_warning(&status).is_some(), "`finish` does not warn: {status:?}");
            self.reached.insert("an early finish");
        }
        self.change(RolloutChange::Finish);
    }

    fn change(&mut self, change: RolloutChange) {
        if let Ok(rollout) = self.signed.last().unwrap().changed(change) {
            self.sign("change", rollout, self.abandoned.last().unwrap().clone());
        }
    }

    pub(super) fn sign(&mut self, command: &str, rollout: Rollout, abandoned: BTreeSet<String>) {
        trace!(self, "{command}: {rollout:?}");
        self.signed.push(rollout.into());
        self.has_changed = true;
        self.abandoned.push(abandoned);
        self.active.push(self.active.last().copied().unwrap_or(1));
        let operator = self.operator();
        self.views[operator].signed = self.signed.len();
    }
}
