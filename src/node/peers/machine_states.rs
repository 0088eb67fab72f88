//! The state of every machine, which all nodes know: what it runs, how far it has booted, why it fails.
//!
//! States are records of the swarm. A machine's own node writes its state; before the machine has one, the node from
//! which it boots does. Each writer starts from the newest state that it knows, so that nothing is lost between them.
//!
//! This file has the format and the rules. [`writer`] is the task.

pub mod fuzz;
pub(crate) mod writer;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use fabric::codec;
use fabric::id::{NodeId, ObjectId};
use fabric::swarm::{MAX_VALUE, NewRecord, Record, Succession, SwarmHandle};
use fabric::trust::Arch;
use linux::mac::Mac;
use model::foreign;
use model::identity::waiting_reason;
use model::names::is_host_name;
use model::text::Printable;
use pxe::dhcp::lease::compare_counters;
use rollout::{Baseline, State, Step};
use serde::{Deserialize, Serialize};

use crate::subjects::boots::{BootProgress, BootStage, last};
use crate::subjects::{Fetched, KnownRelease, Lazy, Rollouts};
use crate::topic::STATES;

/// Prefix of a failure that belongs to a rollout.
const ROLLOUT: &str = "rollout: ";
/// Name of a state in errors.
const STATE: &str = "machine state";
/// The encoded defaults of the fields that a state may lack: `step` and all after it.
const OPTIONAL_FIELDS: [u8; 16] = [0; 16];
/// Maximum string lengths in bytes, which leave room for a failure reason.
const MAX_NAME: usize = 48;
const MAX_IMAGE: usize = 40;
/// After a pause of this length, a machine's next step begins a new series of attempts.
const NEW_ATTEMPT: Duration = Duration::from_secs(600);
/// How long a node with peers waits for their states, so that one peer that sends none cannot hold it up for ever.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
const CATCH_UP_POLL: Duration = Duration::from_millis(100);

/// The state of a machine.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MachineState {
    /// Orders the states of one machine, as a serial number.
    change: u64,
    pub(crate) name: String,
    pub(crate) address: Option<Ipv4Addr>,
    /// The image that it runs or loads, and its version; empty for a machine that runs something else.
    pub(crate) image: String,
    pub(crate) version: String,
    pub(crate) release: Option<ObjectId>,
    /// The name of a [`BootStage`]. It is text, because a newer program may know more stages.
    pub(crate) stage: String,
    /// What keeps it from booting: `STAGE: REASON`; empty if nothing does.
    pub(crate) failure: String,
    /// Memory that it offers for roots that other machines run.
    pub(crate) spare_mib: u32,
    /// Generation of the settings applied to its system; 0 if none.
    pub(crate) configured: u64,
    /// The first thing that could not be configured; empty if there is none.
    pub(crate) config_problem: String,
    /// Whether a change of its configuration waits for a reboot.
    pub(crate) needs_reboot: bool,
    /// Its progress in a rollout.
    pub(crate) step: Step,
    pub(crate) boot: Attempt,
    pub(crate) fetched: Fetched,
    pub(crate) lazy: Lazy,
    /// The generation that its [mark](operator::marks) had when it last began to boot.
    pub(crate) booted_at: u64,
    /// Its architecture by [`arch_number`]; 0 if it is unknown. A newer program may know more numbers.
    arch: u8,
    /// What did not work when its turn in the rollout of `step` began.
    pub(crate) baseline: Option<Baseline>,
    /// How much of that rollout's version has arrived, in percent, while it downloads.
    pub(crate) downloaded: u8,
}

/// Details of a boot that has not ended. Nodes of earlier releases write none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attempt {
    /// The DHCP class of the machine's firmware or loader.
    pub(crate) class: String,
    /// One of [`last`].
    pub(crate) last: String,
    /// Seconds from the machine's first attempt to boot until this state was written.
    pub(crate) seconds: u32,
}

/// The newest state of a machine.
#[derive(Debug, Clone)]
pub(crate) struct KnownState {
    pub(crate) state: MachineState,
    /// Time since it was written.
    pub(crate) age: Duration,
    /// Who signed it.
    pub(crate) author: NodeId,
}

impl MachineState {
    /// Decodes a state. It may end before `step` or anywhere after that; the missing fields have their defaults.
    fn read(value: &[u8]) -> Result<Self, codec::CodecError> {
        codec::decode_prefix(STATE, &[value, &OPTIONAL_FIELDS].concat())
    }

    /// Makes a peer's state safe to print. Names end up in inventories and shell commands, other texts on terminals.
    fn sanitized(mut self) -> Self {
        if !self.name.split(['.', '_']).all(is_host_name) {
            self.name.clear();
        }
        self.fetched.sources.truncate(Fetched::MAX_SOURCES);
        self.fetched.percent = self.fetched.percent.min(100);
        self.downloaded = self.downloaded.min(100);
        let Self { image, version, stage, failure, config_problem, boot, .. } = &mut self;
        for text in [image, version, stage, failure, config_problem, &mut boot.class, &mut boot.last] {
            *text = Printable::line(text).to_string();
        }
        self
    }

    /// Returns the record, shortened to its limit.
    fn record(mut self, mac: Mac, lifetime: Option<Duration>) -> Option<(NewRecord, Succession)> {
        shorten(&mut self.name, MAX_NAME);
        shorten(&mut self.image, MAX_IMAGE);
        shorten(&mut self.version, MAX_IMAGE);
        let mut value = codec::encode(STATE, &self).ok()?;
        for part in 0..4 {
            let Some(excess @ 1..) = value.len().checked_sub(MAX_VALUE) else { break };
            let cut = |text: &mut String| shorten(text, text.len().saturating_sub(excess));
            match part {
                0 => self.fetched.sources.clear(),
                1 => cut(&mut self.config_problem),
                2 => cut(&mut self.failure),
                _ => self.baseline = None,
            }
            value = codec::encode(STATE, &self).ok()?;
        }
        Some((
            NewRecord { topic: STATES, key: mac.0.to_vec(), value, lifetime },
            Succession::Counter(self.change),
        ))
    }

    /// Returns its architecture. Earlier releases report none, and have images only for x86-64.
    pub(crate) fn arch(&self) -> Option<Arch> {
        match self.arch {
            0 => self.release.map(|_| Arch::X86_64),
            number => model::arch::ALL.into_iter().find(|arch| arch_number(*arch) == number),
        }
    }

    /// Whether the machine's own init has started.
    pub(crate) fn is_running(&self) -> bool {
        self.stage == BootStage::Running.name()
    }

    /// Returns the reason for the failure, if that is about a rollout.
    pub(crate) fn rollout_failure(&self) -> Option<&str> {
        self.failure.strip_prefix(ROLLOUT)
    }

    /// Applies what this node has seen of a machine that boots from it. `release` is the one that `progress` names.
    fn apply(&mut self, progress: BootProgress, release: Option<&KnownRelease>, rollouts: &Rollouts) {
        let BootProgress { address, stage, last, class, failure, is_firmware, .. } = progress;
        let has_left_firmware = last == last::REPORT || stage == BootStage::Node;
        if has_left_firmware {
            self.boot.class.clear();
        } else {
            (self.fetched, self.lazy) = Default::default();
            self.boot.class = if class.is_empty() { std::mem::take(&mut self.boot.class) } else { class };
        }
        // The machine's own node writes no such word, and an equal state is not written again.
        self.boot.last = if stage == BootStage::Running { String::new() } else { last.to_owned() };
        self.address = address.or(self.address);
        self.arch = progress.arch.map_or(self.arch, arch_number);
        stage.name().clone_into(&mut self.stage);
        // Another node, or an earlier boot, may have left a failure that this step refutes.
        let is_passed = self.failure.split_once(": ").is_some_and(|(step, _)| step == stage.name());
        if is_passed || !has_left_firmware && waiting_reason(&self.failure).is_some() {
            self.failure.clear();
        }
        // Keep the reason for a failed upgrade until the machine reports otherwise.
        let failure = failure.filter(|new| !new.is_empty() || self.rollout_failure().is_none());
        self.failure = failure.unwrap_or_else(|| std::mem::take(&mut self.failure));
        if is_firmware && self.step.after_firmware() != self.step {
            self.step = self.step.after_firmware();
            self.failure = format!("{ROLLOUT}the new version did not come up");
        }
        self.set_release(release);
        if stage == BootStage::Foreign {
            return self.start_foreign(progress.release);
        }
        let mut rollouts = rollouts.by_group.values().map(|known| &known.rollout);
        let is_new = rollouts.any(|rollout| rollout.id == self.step.rollout && rollout.to == self.version);
        // The machine has loaded the new kernel. Another request from its firmware means that the kernel failed.
        if progress.release.is_some() && is_new && !is_firmware {
            self.step = self.step.after_new_kernel();
        }
    }

    /// Drops what only a node reports, because the machine starts a foreign `release`.
    fn start_foreign(&mut self, release: Option<ObjectId>) {
        if release == Some(foreign::local_disk()) {
            (self.image, self.version) = (foreign::LOCAL_DISK.to_owned(), String::new());
        }
        (self.release, self.spare_mib, self.configured, self.config_problem, self.needs_reboot) =
            Default::default();
    }

    fn set_release(&mut self, release: Option<&KnownRelease>) {
        if let Some(KnownRelease { id, release }) = release {
            (self.image, self.version, self.release) =
                (release.name.clone(), release.version.clone(), Some(*id));
            self.arch = arch_number(release.arch);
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
        let Self { change, booted_at, .. } = *known;
        Self { change, booted_at, failure: failure.clone(), step, baseline, boot, fetched, ..self.clone() }
    }

    /// Notes for how long the machine has tried to boot. `known` is the state that this one replaces.
    fn timed(mut self, known: Option<&KnownState>) -> Self {
        let is_booting = |state: &Self| !state.is_running() && state.stage != BootStage::Foreign.name();
        let continued =
            known.filter(|known| is_booting(&self) && is_booting(&known.state) && known.age <= NEW_ATTEMPT);
        self.boot.seconds = continued.map_or(0, |known| {
            known.state.boot.seconds.saturating_add(known.age.as_secs().try_into().unwrap_or(u32::MAX))
        });
        self
    }
}

fn arch_number(arch: Arch) -> u8 {
    match arch {
        Arch::X86_64 => 1,
        Arch::Aarch64 => 2,
    }
}

fn shorten(text: &mut String, length: usize) {
    text.truncate(text.floor_char_boundary(length));
}

/// Returns the newest state of each machine. Unreadable ones come from another version or an attacker, and are ignored.
pub(crate) fn newest(records: &[Record]) -> BTreeMap<Mac, KnownState> {
    let mut newest = BTreeMap::<Mac, KnownState>::new();
    for record in records.iter().filter(|record| record.topic == STATES) {
        let (Ok(mac), Ok(state)) =
            (record.key.as_slice().try_into().map(Mac), MachineState::read(&record.value))
        else {
            continue;
        };
        let known = KnownState { state: state.sanitized(), age: record.age, author: record.author };
        let replaces = newest.get(&mac).is_none_or(|old| {
            let order = compare_counters(known.state.change, old.state.change);
            order.then(known.author.cmp(&old.author)).is_gt()
        });
        if replaces {
            newest.insert(mac, known);
        }
    }
    newest
}

/// Returns the newest state of each machine that the swarm knows.
pub(crate) async fn all(swarm: &SwarmHandle) -> BTreeMap<Mac, KnownState> {
    newest(&swarm.records(STATES).await)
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

/// Whether a node other than `node` wrote one of these records about the machine `mac`.
pub(crate) fn contradict(records: &[Record], node: NodeId, mac: Mac) -> bool {
    records.iter().any(|record| record.topic == STATES && record.author != node && record.key == mac.0)
}

/// Returns the next state of a machine, if `new` differs from the old one.
fn next(old: Option<&MachineState>, new: MachineState) -> Option<MachineState> {
    let change = new.change.wrapping_add(1);
    (old != Some(&new)).then_some(MachineState { change, ..new })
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

    #[test]
    fn a_boot_attempt_loses_its_control_characters() {
        let boot = Attempt { class: "a\nb".into(), last: "c\x1bd".into(), seconds: 1 };
        let known = newest(&[record(MachineState { boot, ..MachineState::default() }, b"a")]);
        assert_eq!(known[&MAC].state.boot, Attempt { class: "a b".into(), last: "c d".into(), seconds: 1 });
    }

    #[test]
    fn a_state_fits_a_record_and_keeps_the_beginning_of_the_failure() {
        let text = |letter: &str| letter.repeat(64);
        let state = MachineState {
            change: u64::MAX,
            name: text("n"),
            address: Some(Ipv4Addr::BROADCAST),
            image: text("i"),
            version: text("v"),
            release: Some(ObjectId(Hash::of(b"release"))),
            stage: "first-stage".into(),
            failure: format!("root: no peer answers {}", "é".repeat(200)),
            spare_mib: u32::MAX,
            configured: 12,
            config_problem: String::new(),
            needs_reboot: true,
            step: Step { rollout: u32::MAX, state: State::Settled, round: u16::MAX, alarm: Some(u32::MAX) },
            boot: Attempt { class: String::new(), last: last::REPORT.into(), seconds: 9000 },
            fetched: Fetched { percent: 50, sources: vec![(Ipv4Addr::BROADCAST, 6); Fetched::MAX_SOURCES] },
            lazy: Lazy::default(),
            booted_at: 1000,
            arch: 2,
            baseline: Baseline::of(&[]),
            downloaded: 100,
        };
        let record = record(state, b"a");
        assert!(record.value.len() <= MAX_VALUE);
        let known = newest(&[record]);
        assert!(known[&MAC].state.failure.starts_with("root: no peer"), "{known:?}");
    }

    #[test]
    fn a_machine_keeps_what_others_know_until_it_knows_better() {
        let step = |state| Step { rollout: 7, state, ..Step::default() };
        let state = |stage: BootStage, step, failure: &str| MachineState {
            stage: stage.name().into(),
            step,
            failure: failure.into(),
            ..MachineState::default()
        };
        let (returned, none) =
            (state(BootStage::Kernel, step(State::Returned), "rollout: bad"), Step::default());
        let after = |own: MachineState, known: &MachineState| {
            let next = own.after(Some(known));
            (next.step, next.failure)
        };
        assert_eq!(
            after(state(BootStage::Running, none, ""), &returned),
            (returned.step, "rollout: bad".into())
        );
        let healthy = step(State::Healthy);
        assert_eq!(after(state(BootStage::Running, healthy, ""), &returned), (healthy, String::new()));
        let stuck = state(BootStage::FirstStage, none, "root: no peer");
        assert_eq!(after(state(BootStage::Node, none, ""), &stuck).1, "root: no peer");
        assert_eq!(after(state(BootStage::Running, none, ""), &stuck).1, "");
    }

    #[test]
    fn the_time_of_a_boot_runs_on_while_a_machine_tries_again() {
        let state = |stage: BootStage| MachineState { stage: stage.name().into(), ..MachineState::default() };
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
        let after = |failure: &str, stage| {
            let mut state = MachineState { failure: failure.into(), ..MachineState::default() };
            let progress = BootProgress { stage, last: last::FILE, ..BootProgress::default() };
            state.apply(progress, None, &Rollouts::default());
            state.failure
        };
        assert_eq!(after("first-stage: client left", BootStage::FirstStage), "");
        assert_eq!(after("waiting: its id is 3f", BootStage::Loader), "");
        assert_eq!(after("memory: too little", BootStage::Loader), "memory: too little");
    }

    #[test]
    fn only_another_author_contradicts_a_machine() {
        let records = [record(MachineState::default(), b"a")];
        let contradicts = |node: &[u8], mac| contradict(&records, NodeId(Hash::of(node)), mac);
        assert!(contradicts(b"b", MAC) && !contradicts(b"a", MAC) && !contradicts(b"b", Mac([4; 6])));
    }

    #[test]
    fn the_state_of_an_older_program_has_no_step() {
        let state = MachineState { name: "n1".into(), ..MachineState::default() };
        let later = codec::encode(
            STATE,
            &(Attempt::default(), Fetched::default(), Lazy::default(), 0_u64, [0_u8; 2]),
        )
        .unwrap();
        let encode = |state: &MachineState| {
            codec::encode(STATE, state).unwrap().strip_suffix(later.as_slice()).unwrap().to_vec()
        };
        let value = encode(&state);
        assert_eq!(MachineState::read(&value), Ok(state.clone()), "no details of its boot");
        let step = codec::encode(STATE, &Step::default()).unwrap();
        let older = value.strip_suffix(step.as_slice()).unwrap();
        assert_eq!(MachineState::read(older), Ok(state.clone()));
        let step = Step { rollout: 7, state: State::Failed, round: 3, alarm: None };
        let value = encode(&MachineState { step, ..state });
        assert_eq!(MachineState::read(value.strip_suffix(&[0]).unwrap()).unwrap().step, step, "no alarm");
    }

    #[test]
    fn the_newest_state_wins_despite_a_forged_counter() {
        let state =
            |change, stage: &str| MachineState { change, stage: stage.into(), ..MachineState::default() };
        let old = record(state(7, "kernel"), b"a");
        let forged = record(state(u64::MAX, "forged"), b"eve");
        let known = newest(&[old.clone(), forged.clone()]);
        let known = known[&MAC].state.clone();
        let after = next(Some(&known.clone()), MachineState { stage: "node".into(), ..known }).unwrap();
        let honest = record(after, b"a");
        for records in [[&honest, &forged], [&forged, &honest]] {
            assert_eq!(newest(&records.map(Clone::clone))[&MAC].state.stage, "node");
        }
    }

    #[test]
    fn a_peer_cannot_inject_text_into_inventories_or_terminals() {
        let received = |name: &str| {
            let state =
                MachineState { name: name.into(), failure: "a\x1b[2J\nb".into(), ..MachineState::default() };
            newest(&[record(state, b"eve")])[&MAC].state.clone()
        };
        for name in
            ["x ansible_host={{lookup('pipe','id')}} #", "x\n10.0.0.1 ldap", "-oProxyCommand", "n[1-9]"]
        {
            assert_eq!(received(name).name, "");
        }
        let honest = received("n01.lab");
        assert_eq!((honest.name.as_str(), honest.failure.as_str()), ("n01.lab", "a [2J b"));
    }
}
