//! The state of every machine, which all nodes know: what it runs, how far it has booted, why it fails.
//!
//! States are records of the swarm. A machine's own node writes its state; until the machine runs a node, the node from
//! which it boots does. Each writer starts from the newest state that it knows, so that nothing is lost between them.
//!
//! This file has the rules, `wire` the format, and [`writer`] the task.

pub mod fuzz;
mod run;
mod wire;
pub(crate) mod writer;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use fabric::id::{NodeId, ObjectId};
use fabric::swarm::{NewRecord, Record, Succession, SwarmHandle};
use fabric::trust::Arch;
use fleet::facts::{BootStage, ConfigProgress, Failure, FailureKind, LastStep, Lazy, OtherFile};
use linux::mac::Mac;
use model::builds::ON_TRIAL;
use model::drift::Drift;
use model::foreign;
use pxe::dhcp::lease::compare_counters;
use rollout::upgrade::Trouble;
use rollout::{Baseline, State, Step};

use self::run::Run;
use crate::subjects::boots::BootProgress;
use crate::subjects::{Fetched, KnownRelease, Rollouts};
use crate::tables::{Contents, Topic};
use crate::topic::STATES;

/// After a pause of this length, a machine's next boot step begins a new series of boot attempts.
const NEW_ATTEMPT: Duration = Duration::from_secs(600);
/// How long a node with peers waits for their states, so that one peer that sends none cannot hold it up for ever.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
const CATCH_UP_POLL: Duration = Duration::from_millis(100);
/// How long after its start a node still takes the step of its machine from other nodes.
const JUST_BOOTED: Duration = Duration::from_secs(600);

/// The state of a machine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct MachineState {
    /// Orders the states of one machine, as a serial number.
    change: u64,
    pub(crate) name: String,
    pub(crate) address: Option<Ipv4Addr>,
    /// The image that it runs or loads, and its version; empty for a machine that runs something else.
    pub(crate) image: String,
    pub(crate) version: String,
    pub(crate) release: Option<ObjectId>,
    pub(crate) arch: Option<Arch>,
    pub(crate) stage: BootStage,
    pub(crate) failure: Option<Failure>,
    /// Memory that the machine offers for roots that other machines run.
    pub(crate) spare_mib: u32,
    /// Generation of the settings applied to its system; 0 if none.
    pub(crate) configured: u64,
    pub(crate) config: ConfigProgress,
    /// Whether a change of its configuration waits for a reboot.
    pub(crate) needs_reboot: bool,
    /// The changes that wait for a reboot. Older nodes leave it empty.
    pub(crate) reboot_reason: String,
    pub(crate) drift: Drift,
    /// The machine's progress in a rollout.
    pub(crate) step: Step,
    pub(crate) boot: Attempt,
    pub(crate) fetched: Fetched,
    pub(crate) lazy: Lazy,
    /// The generation that its [mark](operator::marks) had when it last began to boot.
    pub(crate) booted_at: u64,
    pub(crate) run: Run,
    /// What did not work when its turn in the rollout of `step` began.
    pub(crate) baseline: Option<Baseline>,
    /// How much of that rollout's version has arrived, in percent, while it downloads.
    pub(crate) downloaded: u8,
    /// Why the machine's last drain in that rollout was busy.
    pub(crate) busy: String,
}

/// Details of a boot that has not ended.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Attempt {
    /// The DHCP class of the machine's firmware or loader.
    pub(crate) class: String,
    pub(crate) last: Option<LastStep>,
    /// Seconds from the machine's first attempt to boot until this state was written.
    pub(crate) seconds: u32,
    /// The last file that it has requested in vain; empty if there is none.
    pub(crate) missing: String,
    /// The boot file that another DHCP server has given it.
    pub(crate) other_file: Option<OtherFile>,
    pub(crate) is_u_boot: bool,
}

/// The newest state of a machine.
#[derive(Debug, Clone)]
pub(crate) struct KnownState {
    pub(crate) state: MachineState,
    /// Time since the state was written.
    pub(crate) age: Duration,
    /// The node that signed the state.
    pub(crate) author: NodeId,
}

impl KnownState {
    pub(crate) fn rank(&self) -> Rank {
        Rank { change: self.state.change, author: self.author }
    }
}

/// Orders the states of one machine.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rank {
    change: u64,
    pub(crate) author: NodeId,
}

impl Rank {
    pub(crate) fn is_after(self, other: Self) -> bool {
        compare_counters(self.change, other.change).then(self.author.cmp(&other.author)).is_gt()
    }
}

impl MachineState {
    /// Returns the record, shortened to its limit.
    fn record(self, mac: Mac, lifetime: Option<Duration>) -> Option<(NewRecord, Succession)> {
        let succession = Succession::Counter(self.change);
        let value = wire::encode(self).ok()?;
        Some((NewRecord { topic: STATES, key: mac.0.to_vec(), value, lifetime }, succession))
    }

    /// Whether the machine's own init has started.
    pub(crate) fn is_running(&self) -> bool {
        self.stage == BootStage::Running
    }

    /// Returns the reason for the failure and its kind, if that is about a rollout.
    pub(crate) fn rollout_failure(&self) -> Option<(&str, Option<Trouble>)> {
        match self.failure.as_ref()? {
            Failure { kind: FailureKind::Rollout(trouble), reason, .. } => Some((reason, *trouble)),
            _ => None,
        }
    }

    /// Applies what this node has seen of a machine that boots from it. `release` is the one that `progress` names.
    fn apply(&mut self, progress: BootProgress, release: Option<&KnownRelease>, rollouts: &Rollouts) {
        let BootProgress {
            address,
            stage,
            last,
            class,
            failure,
            ends_failures,
            is_firmware,
            missing,
            other_file,
            ..
        } = progress;
        let has_left_firmware = last == Some(LastStep::Report) || stage == BootStage::Node;
        self.boot.other_file = other_file.filter(|_| matches!(stage, BootStage::Dhcp | BootStage::Loader));
        if has_left_firmware {
            self.boot.is_u_boot = false;
            self.boot.class.clear();
            self.boot.missing.clear();
        } else {
            self.boot.missing = missing;
            self.fetched = Fetched::default();
            self.lazy = Lazy::default();
            if !class.is_empty() {
                self.boot.class = class;
                self.boot.is_u_boot = progress.is_u_boot;
            }
        }
        // A running machine's own node reports no last step. This state has none either, so that the two can be equal:
        // that saves a record.
        self.boot.last = if stage == BootStage::Running { None } else { last };
        self.address = address.or(self.address);
        self.arch = progress.arch.or(self.arch);
        self.stage = stage;
        if !has_left_firmware {
            self.run.has_ended = true;
        }
        // Another node, or an earlier boot, may have left a failure that this step refutes.
        let is_over = |old: &Failure| match old.kind {
            // The reason for a failed upgrade stays until the machine reports otherwise.
            FailureKind::Rollout(_) => false,
            FailureKind::Admission(_) => ends_failures || !has_left_firmware,
            _ => ends_failures || old.stage() == Some(stage),
        };
        if failure.is_some() || self.failure.as_ref().is_some_and(is_over) {
            self.failure = failure;
        }
        if is_firmware && self.step.after_firmware() != self.step {
            self.step = self.step.after_firmware();
            self.failure = Some(Failure::in_rollout("the new version did not come up", None));
        }
        self.set_release(release);
        if stage == BootStage::Foreign {
            return self.start_foreign(progress.release);
        }
        let mut rollouts = rollouts.by_scope.values().map(|known| &known.rollout);
        let runs = |version: &str| {
            self.release
                .is_some_and(|id| model::builds::plain(version.trim_suffix(ON_TRIAL), id) == self.version)
        };
        let is_new =
            rollouts.any(|rollout| rollout.id == self.step.rollout && rollout.is_target_kernel(runs));
        // The machine has loaded the new kernel. Another request from its firmware means that the kernel failed.
        if progress.release.is_some() && is_new && !is_firmware {
            self.step = self.step.after_new_kernel();
        }
    }

    /// Clears the fields that only a node reports, because the machine starts a third-party `release`.
    fn start_foreign(&mut self, release: Option<ObjectId>) {
        if release == Some(foreign::local_disk()) {
            self.image = foreign::LOCAL_DISK.to_owned();
            self.version.clear();
        } else if release.is_none() {
            // A loader of the operator's own has chosen the system.
            self.image.clear();
            self.version.clear();
        }
        self.release = None;
        self.spare_mib = 0;
        self.configured = 0;
        self.config = ConfigProgress::default();
        self.needs_reboot = false;
        self.reboot_reason.clear();
        self.drift = Drift::default();
    }

    fn set_release(&mut self, release: Option<&KnownRelease>) {
        if let Some(KnownRelease { id, release }) = release {
            self.image.clone_from(&release.name);
            self.version.clone_from(&release.version);
            self.release = Some(*id);
            self.arch = Some(release.arch);
        }
    }

    /// Returns this machine's own state as the successor of `known`, the newest state in the swarm.
    ///
    /// Three things in `known` can be newer than what the machine knows of itself, and are kept:
    /// - the rollout step with its baseline, until the machine has recovered its step after a reboot;
    /// - the failure, while the first stage reports to the boot server, and while it explains the kept step;
    /// - the sources of its root, which only the process of the first stage knows.
    fn after(&self, known: Option<&Self>) -> Self {
        let Some(known) = known else { return self.clone() };
        let knows_step = self.step != Step::default();
        let step = if knows_step { self.step } else { known.step };
        let baseline = if knows_step { &self.baseline } else { &known.baseline }.clone();
        let has_failed = matches!(step.state, State::Failed | State::Returned);
        let explains_step = !knows_step && has_failed && known.rollout_failure().is_some();
        let failure = if !self.is_running() || explains_step { &known.failure } else { &self.failure };
        let forgot_sources = self.is_running() && self.fetched == Fetched::default();
        let fetched = if forgot_sources { &known.fetched } else { &self.fetched }.clone();
        let boot = Attempt { seconds: known.boot.seconds, ..Attempt::default() };
        let Self { change, booted_at, run, .. } = *known;
        Self {
            change,
            booted_at,
            run,
            failure: failure.clone(),
            step,
            baseline,
            boot,
            fetched,
            ..self.clone()
        }
    }

    /// Notes for how long the machine has tried to boot, and has run. `known` is the state that this one replaces.
    fn timed(mut self, known: Option<&KnownState>) -> Self {
        let is_booting = |state: &Self| !state.is_running() && state.stage != BootStage::Foreign;
        let continued =
            known.filter(|known| is_booting(&self) && is_booting(&known.state) && known.age <= NEW_ATTEMPT);
        self.boot.seconds = continued.map_or(0, |known| {
            known.state.boot.seconds.saturating_add(known.age.as_secs().try_into().unwrap_or(u32::MAX))
        });
        self.run = self.run.aged(known.map_or(Duration::ZERO, |known| known.age));
        self
    }
}

/// Returns the state in a record, with its machine. An unreadable one comes from another version or an attacker.
pub(crate) fn decode(record: &Record) -> Option<(Mac, KnownState)> {
    let mac = Mac(record.key.as_slice().try_into().ok()?);
    let state = wire::decode(&record.value).ok()?;
    Some((mac, KnownState { state, age: record.age, author: record.author }))
}

/// Returns the newest readable state of each machine.
pub(crate) fn newest(records: &[Record]) -> BTreeMap<Mac, KnownState> {
    let mut newest = BTreeMap::<Mac, KnownState>::new();
    for (mac, known) in records.iter().filter(|record| record.topic == STATES).filter_map(decode) {
        if newest.get(&mac).is_none_or(|old| known.rank().is_after(old.rank())) {
            newest.insert(mac, known);
        }
    }
    newest
}

/// The newest state of each machine that the swarm knows.
pub(crate) type States = BTreeMap<Mac, KnownState>;

impl Contents for States {
    const TOPIC: u8 = STATES;

    fn decode(records: Vec<Record>) -> Self {
        newest(&records)
    }
}

impl Topic<States> {
    /// Returns the newest state of one machine.
    pub(crate) async fn of(&self, mac: Mac) -> Option<KnownState> {
        self.read_some(|key| key == mac.0).await.remove(&mac)
    }
}

/// Waits until this node has peers, and has received the states that each of them knows.
pub(crate) async fn caught_up(swarm: &SwarmHandle) {
    let mut members = swarm.watch_members();
    let mut since = Instant::now();
    while !swarm.has_all_records().await && since.elapsed() < CATCH_UP_TIMEOUT {
        if swarm.peers().is_empty() {
            // Without peers there is no timeout, and no reason to wake.
            let _ = members.changed().await;
            since = Instant::now();
        }
        tokio::time::sleep(CATCH_UP_POLL).await;
    }
}

/// Whether a node that has run for this long takes the step of its machine from other nodes, if it has none.
///
/// A boot erases the step, so a new node must ask. The time is limited, because a member could forge a step to cause a reboot.
pub(crate) fn adopts_steps(running_for: Duration) -> bool {
    running_for < JUST_BOOTED
}

/// Whether a node other than `node` wrote one of these records about the machine `mac`.
pub(crate) fn contradict(records: &[Record], node: NodeId, mac: Mac) -> bool {
    records.iter().any(|record| record.topic == STATES && record.author != node && record.key == mac.0)
}

/// Returns the next state of a machine, if `new` differs from the old one.
fn next(old: Option<&MachineState>, new: MachineState) -> Option<MachineState> {
    let change = new.change.wrapping_add(1);
    (old != Some(&new)).then_some(MachineState { change, ..new })
}

/// Returns the record with which a node says that the machine `name` has begun to boot under this generation of its mark.
#[cfg(test)]
pub(crate) fn example_boot(name: &str, mac: Mac, booted_at: u64) -> (NewRecord, Succession) {
    let state = MachineState { name: name.to_owned(), booted_at, ..MachineState::default() };
    state.record(mac, Some(fabric::swarm::MAX_AGE)).unwrap()
}

/// Returns the record with which a node says that the machine `mac` has reached `step`.
#[cfg(test)]
pub(crate) fn example_step(mac: Mac, step: Step) -> (NewRecord, Succession) {
    example_change(mac, 0, step)
}

/// Like [`example_step`], for the state with the serial number `change`.
#[cfg(test)]
pub(crate) fn example_change(mac: Mac, change: u64, step: Step) -> (NewRecord, Succession) {
    MachineState { change, step, ..MachineState::default() }.record(mac, None).unwrap()
}

#[cfg(test)]
mod tests {
    use fabric::id::Hash;

    use super::*;

    const MAC: Mac = Mac([2, 0, 0, 0, 0, 1]);

    fn record(state: MachineState, author: &[u8]) -> Record {
        let NewRecord { topic, key, value, .. } = state.record(MAC, None).unwrap().0;
        Record { topic, key, value, author: NodeId(Hash::of(author)), age: Duration::ZERO }
    }

    /// Returns the failure `STEP: REASON`.
    fn failure(text: &str) -> Option<Failure> {
        let (step, reason) = text.split_once(": ")?;
        let kind = match BootStage::named(step) {
            _ if step == fleet::facts::ROLLOUT => FailureKind::Rollout(None),
            _ if let Some(request) = model::identity::admission::Request::read(step, reason) => {
                FailureKind::Admission(request)
            }
            Some(_) => FailureKind::Broken,
            None => FailureKind::Phase,
        };
        Some(Failure::new(kind, step, reason))
    }

    #[test]
    fn a_machine_keeps_what_others_know_until_it_knows_better() {
        let step = |state| Step { rollout: 7, state, ..Step::default() };
        let state = |stage, step, text: &str| MachineState {
            stage,
            step,
            failure: failure(text),
            ..MachineState::default()
        };
        let returned = state(BootStage::Kernel, step(State::Returned), "rollout: bad");
        let none = Step::default();
        let after = |own: MachineState, known: &MachineState| {
            let next = own.after(Some(known));
            (next.step, next.failure)
        };
        assert_eq!(
            after(state(BootStage::Running, none, ""), &returned),
            (returned.step, failure("rollout: bad"))
        );
        let healthy = step(State::Healthy);
        assert_eq!(after(state(BootStage::Running, healthy, ""), &returned), (healthy, None));
        let stuck = state(BootStage::FirstStage, none, "root: no peer");
        assert_eq!(after(state(BootStage::Node, none, ""), &stuck).1, stuck.failure);
        assert_eq!(after(state(BootStage::Running, none, ""), &stuck).1, None);
    }

    #[test]
    fn the_time_of_a_boot_runs_on_while_a_machine_tries_again() {
        let state = |stage| MachineState { stage, ..MachineState::default() };
        let seconds = |old: BootStage, age, new: BootStage| {
            let mut known = KnownState {
                state: state(old),
                age: Duration::from_secs(age),
                author: NodeId(Hash::of(b"a")),
            };
            known.state.boot.seconds = 100;
            state(new).timed(Some(&known)).boot.seconds
        };
        assert_eq!(seconds(BootStage::FirstStage, 50, BootStage::Dhcp), 150);
        assert_eq!(seconds(BootStage::FirstStage, 5000, BootStage::Dhcp), 0, "somebody has reset it");
        assert_eq!(
            seconds(BootStage::FirstStage, 5000, BootStage::Script),
            0,
            "its first steps were batched"
        );
        assert_eq!(seconds(BootStage::Running, 50, BootStage::Dhcp), 0);
        assert_eq!(seconds(BootStage::Node, 50, BootStage::Running), 0);
    }

    #[test]
    fn a_new_boot_drops_the_failures_that_it_refutes() {
        let after = |text: &str, stage| {
            let mut state = MachineState { failure: failure(text), ..MachineState::default() };
            let progress = BootProgress { stage, last: Some(LastStep::File), ..BootProgress::default() };
            state.apply(progress, None, &Rollouts::default());
            state.failure
        };
        assert_eq!(after("first-stage: client left", BootStage::FirstStage), None);
        assert_eq!(after("waiting: its id is 3f", BootStage::Loader), None);
        assert_eq!(after("memory: too little", BootStage::Loader), failure("memory: too little"));
    }

    #[test]
    fn only_another_author_contradicts_a_machine() {
        let records = [record(MachineState::default(), b"a")];
        let contradicts = |node: &[u8], mac| contradict(&records, NodeId(Hash::of(node)), mac);
        assert!(contradicts(b"b", MAC) && !contradicts(b"a", MAC) && !contradicts(b"b", Mac([4; 6])));
    }

    #[test]
    fn the_newest_state_wins_despite_a_forged_counter() {
        let state = |change, stage| MachineState { change, stage, ..MachineState::default() };
        let old = record(state(7, BootStage::Kernel), b"a");
        let forged = record(state(u64::MAX, BootStage::Dhcp), b"eve");
        let known = newest(&[old.clone(), forged.clone()]);
        let known = known[&MAC].state.clone();
        let after = next(Some(&known.clone()), MachineState { stage: BootStage::Node, ..known }).unwrap();
        let honest = record(after, b"a");
        for records in [[&honest, &forged], [&forged, &honest]] {
            assert_eq!(newest(&records.map(Clone::clone))[&MAC].state.stage, BootStage::Node);
        }
    }
}
