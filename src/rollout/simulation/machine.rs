//! A simulated machine: its boots, the driver of its [`Upgrade`], and the effects of the tasks.
//!
//! Machines and nodes are indexes, such as `me`. A *step* is a machine's report of its progress in a rollout.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use super::waves::System;
use super::world::{Defect, Quality, Subject, VERSIONS, World, mac, trace};
use crate::upgrade::{Failure, Next, Observation, Outcome, PersistedState, Reboot, Task, Upgrade};
use crate::{FabricState, Mac, Progress, Report, Reports, RestartBy, Rollout, State, Step};

/// Longest time that a health check takes, in seconds.
pub(super) const CHECK_SECONDS: u64 = 2;
/// How long a version that relapses stays healthy.
const RELAPSE: Duration = Duration::from_secs(8);

/// A machine's step, as nodes replicate it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Record {
    /// The record's version: the count of the machine's own writes, then of later writes by the nodes that it boots from.
    order: (u32, u32),
    pub(super) step: Step,
    pub(super) has_failure: bool,
}

/// What a node knows.
#[derive(Debug, Clone, Default)]
pub(super) struct View {
    /// How many of the operator's statements have arrived.
    pub(super) signed: usize,
    pub(super) records: [Record; 8],
    /// One bit for each node that seems to be online.
    pub(super) online: u32,
}

impl View {
    pub(super) fn new(machines: usize) -> Self {
        Self { online: (2 << machines) - 1, ..Self::default() }
    }

    /// Copies the newer data of `other`. Returns whether anything changed.
    pub(super) fn merge(&mut self, other: &Self) -> bool {
        let mut is_new = other.signed > self.signed;
        self.signed = self.signed.max(other.signed);
        for (mine, theirs) in self.records.iter_mut().zip(&other.records) {
            if theirs.order > mine.order {
                *mine = *theirs;
                is_new = true;
            }
        }
        is_new
    }

    pub(super) fn reports(&self) -> Reports {
        let known = self.records.iter().enumerate().filter(|(_, record)| record.order != (0, 0));
        known
            .map(|(number, record)| (mac(number), Report { step: record.step, is_confirmed: true }))
            .collect()
    }

    pub(super) fn online(&self) -> BTreeSet<Mac> {
        (0..self.records.len()).filter(|node| self.online & 1 << node != 0).map(mac).collect()
    }
}

pub(super) enum Power {
    Up(Box<Node>),
    /// The firmware asks for an address at this time.
    Firmware(Duration),
    /// The kernel has started at this time.
    Kernel(Duration),
    Hung,
}

/// The node of a machine that is up.
pub(super) struct Node {
    pub(super) upgrade: Upgrade,
    pub(super) next: Next,
    /// When the running task ends.
    ends: Duration,
    /// When the drain command was last busy, and how many times in a row.
    pub(super) busy: Option<(Duration, u32)>,
    /// How often the rollout had been resumed when the drain command was last busy.
    pub(super) resumed: u32,
    /// When the last health check succeeded.
    pub(super) checked: Option<Duration>,
}

/// A kernel, with what it gets from the node or the kernel that has loaded it.
#[derive(Default)]
struct Kernel {
    version: String,
    /// The number of operator's statements that the loading node knew. The boot waits for a neighbour that knows as many.
    epoch: usize,
    /// The saved state of the upgrade that a kexec passes to the new kernel.
    carried: Option<PersistedState>,
}

pub(super) struct Machine {
    pub(super) power: Power,
    /// The machine's version, or the generation of its configuration.
    pub(super) runs: String,
    pub(super) system: System,
    /// Since when it runs that.
    pub(super) booted: Duration,
    loaded: Option<Kernel>,
    /// What the running kernel was started with.
    kernel: Kernel,
    /// The rollout whose drain command has started, until its resume command succeeds.
    pub(super) drained_by: Option<u32>,
    /// Whether that drain command has succeeded.
    pub(super) is_empty: bool,
    /// An injected fault: the drain command reports that the machine is busy.
    pub(super) is_busy: bool,
    /// An injected fault: health checks fail, whatever the version.
    pub(super) is_sick: bool,
    /// The newest record of this machine that another node has ever had. Only the simulation's checks read it.
    pub(super) passed_on: Record,
    /// Whether the machine has booted through its firmware, and was given an older step than that of `passed_on`.
    pub(super) has_lost_step: bool,
    /// The record that it wrote last.
    pub(super) written: Record,
}

impl Machine {
    pub(super) fn new() -> Self {
        Self {
            power: Power::Up(Node::start(PersistedState::default(), Duration::ZERO)),
            runs: VERSIONS[0].to_owned(),
            system: System::booted_with(VERSIONS[0]),
            booted: Duration::ZERO,
            loaded: None,
            kernel: Kernel::default(),
            drained_by: None,
            is_empty: false,
            is_busy: false,
            is_sick: false,
            passed_on: Record::default(),
            has_lost_step: false,
            written: Record::default(),
        }
    }

    pub(super) fn node(&self) -> Option<&Node> {
        if let Power::Up(node) = &self.power { Some(node) } else { None }
    }

    pub(super) fn node_mut(&mut self) -> Option<&mut Node> {
        if let Power::Up(node) = &mut self.power { Some(node) } else { None }
    }

    pub(super) fn is_rebooting(&self) -> bool {
        self.node().is_some_and(|node| matches!(node.next, Next::Run(Task::Reboot(_))))
    }

    /// Returns when something happens next on this machine.
    pub(super) fn timer(&self) -> Option<Duration> {
        match &self.power {
            Power::Up(node) => node.timer().into_iter().chain(self.system.timer()).min(),
            Power::Firmware(time) | Power::Kernel(time) => Some(*time),
            Power::Hung => None,
        }
    }
}

impl Node {
    fn timer(&self) -> Option<Duration> {
        match self.next {
            Next::Run(_) => Some(self.ends),
            Next::Sleep(until) => Some(until),
            Next::Idle => None,
        }
    }

    fn start(memory: PersistedState, now: Duration) -> Box<Self> {
        Box::new(Self {
            upgrade: Upgrade::new(memory, now),
            next: Next::Idle,
            ends: now,
            busy: None,
            resumed: 0,
            checked: None,
        })
    }
}

impl World {
    /// Returns the rollout that a node knows.
    pub(super) fn known_by(&self, node: usize) -> Option<&Rc<Rollout>> {
        self.signed[..self.views[node].signed].last()
    }

    /// Polls a machine's `Upgrade`, checks its decision, and starts the task that it returns.
    pub(super) fn poll(&mut self, me: usize, ended: Option<Outcome>) {
        let applied = self.follow_settings(me);
        let view = &self.views[me];
        let now = self.now;
        let has_ended = ended.is_some();
        let Some(Machine { power: Power::Up(node), runs, .. }) = self.machines.get_mut(me) else { return };
        let Some(rollout) = self.signed[..view.signed].last() else { return };
        let known = FabricState { rollouts: &[rollout], reports: &view.reports(), online: &view.online() };
        let seen = Observation {
            mac: mac(me),
            runs: if self.subject == Subject::Image { runs } else { "a configuration" },
            progress: Some(Progress::new(rollout, false, known)),
            rollouts: known.rollouts,
            has_target: true,
            has_peers: view.online != 1 << me,
            last_copy: None,
            broken: Some(&[]),
            applied: applied.as_ref(),
        };
        let before = node.upgrade.memory().step;
        let had = node.upgrade.memory().candidate();
        let next = node.upgrade.poll(now, &seen, ended);
        let memory = node.upgrade.memory().clone();
        let again = node.upgrade.poll(now, &seen, None);
        assert!(again == next && *node.upgrade.memory() == memory, "m{me} acts without news: {again:?}");
        let is_new = has_ended || node.next != next;
        node.next = next.clone();
        if is_new || before != memory.step {
            trace!(
                self,
                "m{me} runs {}, {:?} {:?}: {next:?}", self.machines[me].runs, memory.step, memory.why
            );
        }
        self.publish(me, &memory);
        self.check_decision(me, before, &next, is_new);
        if self.subject == Subject::Configuration {
            self.check_turn_in_waves(me, before, had, applied.as_ref());
            self.follow_settings(me);
        }
        if let (Next::Run(task), true) = (next, is_new) {
            self.begin(me, &task);
        }
    }

    fn publish(&mut self, me: usize, memory: &PersistedState) {
        let known = self.views[me].records[me];
        let has_failure = !memory.why.is_empty();
        let written = &mut self.machines[me].written;
        if (known.step, known.has_failure, known.order) != (memory.step, has_failure, written.order) {
            *written = Record { order: (written.order.0 + 1, 0), step: memory.step, has_failure };
            self.views[me].records[me] = *written;
            self.has_changed = true;
        }
    }

    fn begin(&mut self, me: usize, task: &Task) {
        let longest = match task {
            Task::Download(_) | Task::Drain => 20,
            Task::Check(_) => CHECK_SECONDS,
            _ => 2,
        };
        let ends = self.now + self.seconds(longest);
        let machine = &mut self.machines[me];
        machine.node_mut().unwrap().ends = ends;
        match task {
            Task::Drain => {
                machine.drained_by = Some(machine.written.step.rollout);
                self.has_changed = true;
            }
            // The driver unloads a kernel that is not needed.
            Task::Resume(_) => machine.loaded = None,
            Task::Check(_) if self.subject == Subject::Configuration => self.check_health_in_waves(me),
            _ => {}
        }
    }

    pub(super) fn on_timer(&mut self, me: usize) {
        let is_quiet = |node: &Node| matches!(node.next, Next::Sleep(_) | Next::Run(Task::Check(_)));
        self.has_changed |= !self.machines[me].node().is_some_and(is_quiet);
        match &self.machines[me].power {
            Power::Up(node) if node.timer().is_none_or(|timer| timer > self.now) => self.advance_system(me),
            Power::Up(node) => match node.next.clone() {
                Next::Run(task) => {
                    let outcome = self.finish(me, &task);
                    self.poll(me, Some(outcome));
                }
                _ => self.wake(me),
            },
            Power::Firmware(_) => self.load_kernel(me),
            Power::Kernel(_) => self.start_system(me),
            Power::Hung => {}
        }
    }

    fn wake(&mut self, me: usize) {
        let before = self.machines[me].written.step;
        self.poll(me, None);
        let next = &self.machines[me].node().unwrap().next;
        let has_acted = matches!(next, Next::Run(_)) || self.machines[me].written.step != before;
        assert!(has_acted, "m{me} woke for nothing: {next:?}");
    }

    fn load(&mut self, me: usize, version: String) {
        let carried = self.machines[me].node().map(|node| node.upgrade.memory().after_kexec());
        self.machines[me].loaded = Some(Kernel { version, epoch: self.views[me].signed, carried });
    }

    /// Applies the effect of a task, and returns its outcome.
    fn finish(&mut self, me: usize, task: &Task) -> Outcome {
        let now = self.now;
        let error = || Err(Failure::Error("bad luck".into()));
        let fails = self.is_unlucky(5);
        match task {
            Task::Announce(_) => return self.announce(me),
            Task::Check(_) if !self.is_healthy(me) => {
                self.machines[me].node_mut().unwrap().checked = None;
                return error();
            }
            Task::Check(_) => self.note_check(me),
            _ if fails => return error(),
            Task::Download(_) if self.is_unlucky(5) => return Err(Failure::Unable("too small".into())),
            Task::Download(_) => {}
            Task::Drain if self.machines[me].is_busy && !self.is_calm => {
                let resumed = self.known_by(me).unwrap().resumed;
                let node = self.machines[me].node_mut().unwrap();
                node.busy = Some((now, node.busy.map_or(1, |(_, times)| times + 1)));
                node.resumed = resumed;
                return Err(Failure::Busy);
            }
            Task::Drain => self.machines[me].is_empty = true,
            Task::Load(version) => self.load(me, version.clone()),
            Task::LoadConfigured => self.load(me, self.machines[me].runs.clone()),
            Task::LoadSoft if self.is_unlucky(3) => return error(),
            Task::LoadSoft => {
                let id = self.machines[me].node().unwrap().upgrade.memory().step.rollout;
                self.load(me, self.signed.iter().find(|rollout| rollout.id == id).unwrap().to.clone());
            }
            Task::HandOver | Task::HandBack => panic!("no simulated rollout hands over"),
            Task::Reboot(Reboot::Firmware) => self.reset(me),
            Task::Reboot(Reboot::Kexec | Reboot::Soft) => {
                let kernel = self.machines[me].loaded.take().expect("no kernel is loaded");
                self.start_kernel(me, kernel);
            }
            Task::Resume(by) => {
                let drained_by = self.machines[me].drained_by;
                let owed = self.signed.iter().find(|rollout| Some(rollout.id) == drained_by);
                // A command that has failed several times may be replaced.
                let is_right = owed.is_none_or(|owed| owed.rules_of(mac(me)).resume == by.resume)
                    || self.machines[me].written.has_failure
                    || self.machines[me].has_lost_step;
                assert!(is_right, "m{me} runs {by:?} after the drain of {owed:?}");
                self.machines[me].drained_by = None;
                self.machines[me].is_empty = false;
            }
        }
        Ok(())
    }

    /// Sends a machine's step to the nodes that it can reach.
    fn announce(&mut self, me: usize) -> Outcome {
        let neighbours = self.neighbours(me);
        if neighbours.is_empty() && self.defect != Some(Defect::AssumesDelivery) {
            return Err(Failure::Error("no other node has confirmed its step".into()));
        }
        for other in neighbours {
            if self.learn(other, me) {
                self.poll(other, None);
            }
        }
        Ok(())
    }

    pub(super) fn is_healthy(&self, me: usize) -> bool {
        let machine = &self.machines[me];
        match self.quality(&machine.runs) {
            Quality::Unhealthy => false,
            Quality::Relapses if self.now > machine.booted + RELAPSE => false,
            _ => self.is_calm || !machine.is_sick,
        }
    }

    /// Reboots a machine through its firmware.
    pub(super) fn reset(&mut self, me: usize) {
        trace!(self, "m{me} is reset");
        self.machines[me].power = Power::Firmware(self.now + self.seconds(20));
    }

    /// Starts another process of a machine's node, which finds the saved memory.
    pub(super) fn restart_node(&mut self, me: usize) {
        let Some(node) = self.machines[me].node() else { return };
        if !matches!(node.next, Next::Run(Task::Reboot(_))) {
            trace!(self, "m{me} restarts its node");
            self.machines[me].power = Power::Up(Node::start(node.upgrade.memory().clone(), self.now));
            self.poll(me, None);
        }
    }

    /// Reboots a machine that waits for a person to do that; false if there is none.
    pub(super) fn reboot_waiting_machine(&mut self) -> bool {
        let Some(rollout) = self.signed.last().filter(|rollout| rollout.restart == RestartBy::External)
        else {
            return false;
        };
        let records = &self.views[self.operator()].records;
        let waits = |me: &usize| {
            let Step { rollout: id, state, .. } = records[*me].step;
            let is_idle = self.machines[*me].node().is_some_and(|node| node.next == Next::Idle);
            id == rollout.id && state == State::Restarting && is_idle
        };
        (0..self.machines.len()).find(waits).inspect(|me| self.reset(*me)).is_some()
    }

    /// Lets a neighbour choose the version that a machine's firmware boots. The neighbour also updates the machine's step.
    fn load_kernel(&mut self, me: usize) {
        let neighbours = self.neighbours(me);
        let Some(responder) = self.random.choice(neighbours) else {
            self.machines[me].power = Power::Firmware(self.now + Duration::from_secs(30));
            return;
        };
        let Some(rollout) = self.known_by(responder) else {
            self.note_lost_step(me, responder);
            return self.start_kernel(me, Kernel { version: VERSIONS[0].into(), ..Kernel::default() });
        };
        let Record { order, step, has_failure } = self.views[responder].records[me];
        let version = match self.subject {
            Subject::Image => {
                rollout.version_for(Some(mac(me)), true, &self.views[responder].reports()).to_owned()
            }
            Subject::Configuration => {
                self.generation(responder, rollout.candidate_at_boot(step.after_firmware()))
            }
        };
        let mut seen = step.after_firmware();
        if seen.rollout == rollout.id && rollout.is_target_kernel(|target| version == target) {
            seen = seen.after_new_kernel();
        }
        self.check_version(responder, &version);
        self.note_lost_step(me, responder);
        if seen != step {
            self.views[responder].records[me] =
                Record { order: (order.0, order.1 + 1), step: seen, has_failure };
        }
        self.note_passed_on(me, responder);
        self.start_kernel(me, Kernel { version, epoch: self.views[responder].signed, carried: None });
    }

    fn start_kernel(&mut self, me: usize, kernel: Kernel) {
        trace!(self, "m{me} boots {}", kernel.version);
        let power = Power::Kernel(self.now + self.seconds(10));
        let machine = &mut self.machines[me];
        machine.runs = kernel.version.clone();
        machine.system = System::booted_with(&kernel.version);
        machine.power = power;
        machine.loaded = None;
        machine.kernel = kernel;
    }

    fn start_system(&mut self, me: usize) {
        let neighbours = self.neighbours(me);
        let epoch = self.machines[me].kernel.epoch;
        match self.quality(&self.machines[me].runs) {
            Quality::Panics => self.reset(me),
            Quality::Hangs if self.subject == Subject::Image => self.machines[me].power = Power::Hung,
            _ if neighbours.iter().any(|other| self.views[*other].signed >= epoch) => {
                self.join(me, &neighbours);
            }
            _ => self.machines[me].power = Power::Kernel(self.now + Duration::from_secs(30)),
        }
    }

    /// Starts the node of a machine that has booted. It knows only what its kernel and its `neighbours` tell it.
    fn join(&mut self, me: usize, neighbours: &[usize]) {
        self.views[me] = View::default();
        for other in neighbours {
            self.learn(me, *other);
        }
        self.notice(me, neighbours);
        let known = self.views[me].records[me];
        let memory = match self.machines[me].kernel.carried.take() {
            Some(carried) if self.defect != Some(Defect::CarriesNoStep) => carried,
            carried => {
                if carried.is_none() {
                    self.note_lost_step(me, me);
                }
                let candidate = self.known_by(me).and_then(|rollout| rollout.candidate_at_boot(known.step));
                PersistedState::after_boot(known.step, String::new(), None).with_candidate(candidate)
            }
        };
        if self.subject == Subject::Configuration {
            self.machines[me].runs = self.generation(me, memory.candidate());
        }
        let machine = &mut self.machines[me];
        machine.power = Power::Up(Node::start(memory, self.now));
        machine.booted = self.now;
        self.poll(me, None);
    }

    /// Notes the record of the machine `me` that another node has.
    pub(super) fn note_passed_on(&mut self, me: usize, other: usize) {
        let known = self.views[other].records[me];
        if let Some(machine) =
            self.machines.get_mut(me).filter(|machine| machine.passed_on.order < known.order)
        {
            machine.passed_on = known;
        }
    }

    /// Notes whether a machine that boots through its firmware gets an outdated step from `node`.
    fn note_lost_step(&mut self, me: usize, node: usize) {
        let known = self.views[node].records[me];
        let newest = self.machines[me].passed_on;
        if known.order < newest.order && known.step != newest.step {
            trace!(self, "m{me} has lost {:?}", newest.step);
            self.machines[me].has_lost_step = true;
        }
    }
}
