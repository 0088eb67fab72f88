//! Writes the states of this machine and of those that boot from this node, whenever they change.
//!
//! [`StateWriter`] reads `settings`, `settings_problem`, `release`, `held`, `phase`, `configured`, `step`, `offer`, `fetched` and
//! `lazy` for this machine, `boots` and `rollouts` for other machines, `contradicted` and `faults`. It writes no subject (state
//! that the node's tasks share). The swarm renews this machine's record.
//!
//! `contradicted` changes when another node writes this machine's state. A *clone* is another node with this MAC address.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use fabric::id::Hash;
use fabric::swarm::{MAX_AGE, NewRecord, Succession, SwarmHandle};
use fleet::facts::{BootStage, ConfigProblem, ConfigProgress, Failure, Lazy};
use linux::mac::Mac;
use model::drift::Drift;
use model::foreign::once;
use operator::marks;
use pxe::dhcp::ClientKey;
use tokio::time::{interval, sleep};

use super::run::OwnRun;
use super::{KnownState, MachineState, States, adopts_steps, caught_up, next, wire};
use crate::subjects::boots::{BootProgress, Boots, FirmwareRequest};
use crate::subjects::{
    ActiveSettings, Configured, Fault, FaultSource, Faults, Fetched, Offer, Options, OwnStep, Phase, Reader,
    Releases, Revision, Rollouts, Shared, any_change,
};
use crate::supervisor::{OnFailure, Stops, Task};
use crate::tables::Topic;

/// How long a machine whose init has started waits to recover its previous state from peers.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long changes are batched, so that machines that are powered on together share signatures.
const COLLECT: Duration = Duration::from_millis(300);
/// How often a node checks the uptime in its state.
const CHECK_UPTIME: Duration = Duration::from_secs(3600);
/// The age at which a node rewrites its own state. The swarm would renew the record later, with the old uptime.
const REWRITE: Duration = Duration::from_secs(MAX_AGE.as_secs() / 3);

pub(crate) struct StateWriter {
    pub(crate) options: Arc<Options>,
    pub(crate) swarm: SwarmHandle,
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
    pub(crate) settings_problem: Reader<Option<ConfigProblem>>,
    pub(crate) releases: Releases,
    pub(crate) phase: Reader<Phase>,
    pub(crate) configured: Reader<Configured>,
    pub(crate) step: Reader<OwnStep>,
    pub(crate) offer: Reader<Offer>,
    pub(crate) fetched: Reader<Fetched>,
    pub(crate) lazy: Reader<Lazy>,
    pub(crate) boots: Reader<Boots>,
    pub(crate) rollouts: Reader<Rollouts>,
    pub(crate) contradicted: Reader<Revision>,
    pub(crate) faults: Reader<Faults>,
    pub(crate) states: Topic<States>,
    /// Outlasts a restart of the task, which would otherwise write old boots over the current states of their machines.
    pub(crate) reported: Reported,
    pub(crate) started: Instant,
}

impl Task for StateWriter {
    const NAME: &'static str = "machine-states";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::Last;

    async fn run(&mut self) -> anyhow::Result<()> {
        let recovery =
            wait_for_earlier_state(Arc::clone(&self.options), self.swarm.clone(), self.phase.clone());
        tokio::pin!(recovery);
        let mut has_recovered = false;
        // The inputs of the last write.
        let mut written_state = None;
        let mut answered = Some(Revision::default());
        let mut check_uptime = interval(CHECK_UPTIME);
        loop {
            // This node corrects a state that another node has written for its machine. A clone would correct that
            // again, without end. So a clone gets one last correction, from which it learns of this node.
            let has_clone = self
                .faults
                .read(|faults| matches!(faults.of(FaultSource::Clones), Some(Fault::SameMac { .. })));
            let contradicted = (!has_clone).then(|| self.contradicted.get());
            let own = if has_recovered { self.own_state() } else { None };
            let changed = self.boots.read(|boots| self.reported.take_changes(boots));
            if !changed.is_empty() || own != written_state || contradicted != answered {
                self.write(changed, own.as_ref()).await;
                written_state = own;
                answered = contradicted;
            }
            let Self {
                settings,
                settings_problem,
                releases,
                phase,
                configured,
                step,
                offer,
                fetched,
                lazy,
                boots,
                contradicted,
                faults,
                ..
            } = self;
            let Releases { own, held } = releases;
            tokio::select! {
                () = any_change([settings, settings_problem, own, held, phase, configured, step, offer, fetched, lazy, boots, contradicted, faults]) => {}
                () = &mut recovery, if !has_recovered => has_recovered = true,
                _ = check_uptime.tick() => written_state = None,
            }
            sleep(COLLECT).await;
        }
    }
}

impl StateWriter {
    async fn write(&self, changed: Vec<NewProgress>, own: Option<&(Mac, MachineState)>) {
        let macs = changed.iter().map(|change| change.mac).chain(own.map(|(mac, _)| *mac));
        let macs: HashSet<[u8; 6]> = macs.map(|mac| mac.0).collect();
        let known = self.states.read_some(|key| macs.contains(key)).await;
        let rollouts = self.rollouts.get();
        let mut records = Vec::new();
        for change in changed {
            if known.get(&change.mac).is_some_and(|known| change.is_overtaken(known, Instant::now())) {
                continue;
            }
            let NewProgress { mac, progress, is_new_boot, .. } = change;
            // Any user of a running machine can request boot files. Only firmware and root can ask for an address.
            let is_from_user =
                !progress.is_firmware && known.get(&mac).is_some_and(|state| self.is_in_service(mac, state));
            if is_from_user || self.options.mac == Some(mac) {
                continue;
            }
            let old = known.get(&mac).map(|known| &known.state);
            let mut new = old.cloned().unwrap_or_default();
            let release = progress.release.and_then(|id| self.releases.get(id));
            new.apply(progress, release.as_deref(), &rollouts);
            // With the name, `status` can hide a machine that never came up after it has been replaced.
            if let Some(settings) = self.settings.get()
                && let Some(name) = settings.configuration.name_of(Some(ClientKey::ethernet(mac.0)), None)
            {
                name.clone_into(&mut new.name);
            }
            // A machine with a foreign image runs no node that could report its name.
            if new.name.is_empty() && new.stage == BootStage::Foreign {
                new.name = once::machine(None, Some(mac));
            }
            if is_new_boot {
                new.booted_at = self.swarm.heads(|heads| marks::generation(heads, &new.name));
            }
            // A new boot is written even if it fails as the last one did: others learn that the machine was powered on.
            let old = if is_new_boot { None } else { old };
            if let Some(state) = next(old, new) {
                records.extend(state.timed(known.get(&mac)).record(mac, Some(MAX_AGE)));
            }
        }
        records.extend(own.and_then(|(mac, state)| self.own_record(*mac, state, known.get(mac))));
        if !records.is_empty()
            && let Err(error) = self.states.write_replaceable(records).await
        {
            tracing::debug!(%error, "the states of machines were not replicated");
        }
        self.states.notify();
    }

    /// Whether the machine `mac` has said itself that it runs and is not about to reboot, and its node is still online.
    fn is_in_service(&self, mac: Mac, known: &KnownState) -> bool {
        known.state.is_running()
            && !known.state.step.is_down()
            && self
                .swarm
                .members()
                .iter()
                .any(|member| member.node == known.author && member.mac == Some(mac.0))
    }

    /// Returns the record with this machine's `state`, unless the swarm has it.
    fn own_record(
        &self,
        mac: Mac,
        state: &MachineState,
        known: Option<&KnownState>,
    ) -> Option<(NewRecord, Succession)> {
        let mut new = state.after(known.map(|known| &known.state));
        if known.is_some_and(|known| known.author != self.options.node)
            && !adopts_steps(self.started.elapsed())
        {
            new.step = state.step;
        }
        // No node sees the firmware of a machine that starts from its disk.
        if !new.is_running() || known.is_none_or(|known| known.author != self.options.node) {
            new.booted_at = new.booted_at.max(self.swarm.heads(|heads| marks::generation(heads, &new.name)));
        }
        // An equal state of another author does not count: the swarm renews only this node's own record.
        let mut old = known.filter(|known| known.author == self.options.node && known.age < REWRITE);
        let own_run = own_run(&new, self.settings.get().map_or(0, |settings| settings.signed.generation));
        if let Some(own_run) = own_run {
            old = old.filter(|known| known.state.run.describes(own_run, known.age));
        }
        let mut new = next(old.map(|known| &known.state), new)?.timed(known);
        if let Some(own_run) = own_run {
            new.run = new.run.followed_by(own_run);
        }
        new.record(mac, None)
    }

    /// Returns the state of this node's own machine.
    fn own_state(&self) -> Option<(Mac, MachineState)> {
        // The node that booted the machine has written its rollout step, which only the next process recovers.
        if self.options.image_to_check.is_some() {
            return None;
        }
        // First, so that a machine never seems to run without the problems that its first stage has found.
        let stage = if self.phase.get() == Phase::FirstStage { BootStage::Node } else { BootStage::Running };
        let options = &self.options;
        let configured = self.configured.get();
        let OwnStep { step, why, trouble, busy, baseline, downloaded, .. } = self.step.get();
        let mut state = MachineState {
            name: self
                .settings
                .get()
                .and_then(|settings| settings.own_name.clone())
                .unwrap_or_else(|| options.name.clone()),
            address: Some(options.address.addr()),
            stage,
            spare_mib: self.offer.get().room_mib,
            configured: configured.generation,
            config: self.settings_problem.get().map_or(configured.progress, ConfigProgress::Failed),
            needs_reboot: !configured.until_reboot.is_empty(),
            reboot_reason: configured.until_reboot.join(", "),
            drift: Drift::of(&configured.differences),
            failure: (!why.is_empty()).then(|| Failure::in_rollout(&why, trouble)),
            step: step.unwrap_or_default(),
            baseline,
            downloaded,
            busy,
            fetched: self.fetched.get(),
            // Reported only once the system runs, so that it causes no record of its own.
            lazy: if stage == BootStage::Running { self.lazy.get() } else { Lazy::default() },
            ..MachineState::default()
        };
        // An operator's node runs no image, although it holds one.
        let runs_image = !options.role.is_operator();
        let release = match options.release {
            Some(id) => self.releases.get(id),
            None => self.releases.own.get().filter(|_| runs_image),
        };
        state.set_release(release.as_deref());
        if release.is_none() {
            state.fetched = Fetched::default();
        }
        // In the form in which the swarm returns it, so that an equal state is not written again.
        let mac = options.mac?;
        let encoded = wire::encode(state).ok()?;
        Some((mac, wire::decode(&encoded).ok()?))
    }
}

/// Returns the number that identifies this start of the kernel. It is never 0.
pub(crate) fn own_boot() -> Option<u32> {
    let [a, b, c, d, ..] = *Hash::of(linux::uptime::boot_id().ok()?.as_bytes()).as_bytes();
    Some(u32::from_be_bytes([a, b, c, d]).max(1))
}

/// Returns the run of this machine, whose `state` this is; `None` unless it runs an image of the fabric.
fn own_run(state: &MachineState, settings_generation: u64) -> Option<OwnRun> {
    let release = state.release.filter(|_| state.is_running())?;
    // `power` signs a mark, so `booted_at` changes with each of its commands. `reboot` signs a rollout.
    let choices = format!("{release} {settings_generation} {} {}", state.booted_at, state.step.rollout);
    let [e, f, ..] = *Hash::of(choices.as_bytes()).as_bytes();
    Some(OwnRun {
        boot: own_boot()?,
        uptime: linux::uptime::uptime().ok()?,
        choices: u16::from_be_bytes([e, f]),
    })
}

/// Waits for peers to return the state that this machine wrote before rebooting with the same key. That state contains
/// its rollout step, and the next state replaces it. Only a machine that has booted without peers gives up.
async fn wait_for_earlier_state(options: Arc<Options>, swarm: SwarmHandle, phase: Reader<Phase>) {
    // An operator's node takes no part in rollouts.
    if options.release.is_none() {
        return;
    }
    let alone = async {
        phase.until(|phase| *phase != Phase::FirstStage).await;
        sleep(RECOVERY_TIMEOUT).await;
    };
    tokio::select! {
        () = caught_up(&swarm) => {}
        () = alone => {}
    }
}

/// New progress of a machine that boots from this node.
struct NewProgress {
    mac: Mac,
    progress: BootProgress,
    firmware_request: Option<FirmwareRequest>,
    is_new_boot: bool,
}

impl NewProgress {
    /// Whether the machine has gone on to load its new kernel from another node, as the `known` state says.
    ///
    /// A node that lags would otherwise report the start of this boot as the failure of that kernel.
    fn is_overtaken(&self, known: &KnownState, now: Instant) -> bool {
        let step = known.state.step;
        let is_later = self.firmware_request.is_some_and(|request| request.is_after(known.age, now));
        self.progress.is_firmware && step.after_firmware() != step && !is_later
    }
}

/// The progress that was written last for each machine, and when that boot began.
#[derive(Default)]
pub(crate) struct Reported(BTreeMap<String, (Instant, BootProgress)>);

impl Reported {
    /// Returns the machines whose progress has changed since the last call.
    fn take_changes(&mut self, Boots(boots): &Boots) -> Vec<NewProgress> {
        self.0.retain(|client, (began, _)| boots.get(client).is_some_and(|boot| boot.began == *began));
        let mut changes = Vec::new();
        for (client, boot) in boots {
            if self.0.get(client).is_none_or(|(_, progress)| *progress != boot.progress) {
                let is_new_boot =
                    self.0.insert(client.clone(), (boot.began, boot.progress.clone())).is_none();
                if let Ok(mac) = client.parse() {
                    let firmware_request = boot.firmware_request();
                    changes.push(NewProgress {
                        mac,
                        progress: boot.progress.clone(),
                        firmware_request,
                        is_new_boot,
                    });
                }
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use fabric::id::NodeId;
    use rollout::{State, Step};

    use super::*;
    use crate::subjects::boots::Boot;

    #[test]
    fn only_a_request_after_the_new_kernel_is_its_failure() {
        let asked = Instant::now();
        let now = asked + Duration::from_secs(5);
        let is_overtaken = |state, age, firmware_request| {
            let step = Step { rollout: 7, state, ..Step::default() };
            let known = KnownState {
                state: MachineState { step, ..MachineState::default() },
                age: Duration::from_secs(age),
                author: NodeId(Hash::of(b"another node")),
            };
            let progress = BootProgress { is_firmware: true, ..BootProgress::default() };
            NewProgress { mac: Mac([2; 6]), progress, firmware_request, is_new_boot: true }
                .is_overtaken(&known, now)
        };
        let request = Some(FirmwareRequest(asked));
        assert!(!is_overtaken(State::Starting, 20, request), "the new kernel has crashed");
        assert!(is_overtaken(State::Starting, 2, request), "this node has lagged");
        assert!(is_overtaken(State::Checking, 20, None), "a late offer of a standby");
        assert!(!is_overtaken(State::Restarting, 2, request));
    }

    #[test]
    fn progress_is_reported_once_and_again_for_each_new_boot() {
        let mut reported = Reported::default();
        let now = Instant::now();
        let mut changes = |began, stage| {
            let progress = BootProgress { stage, ..BootProgress::default() };
            let boot = Boot {
                class: String::new(),
                address: None,
                step: String::new(),
                has_kernel: false,
                bytes: 0,
                began,
                last: began,
                asked: began,
                progress,
            };
            let boots = Boots([("52:54:00:00:00:01".to_owned(), boot)].into());
            reported.take_changes(&boots).iter().map(|change| change.is_new_boot).collect::<Vec<_>>()
        };
        assert_eq!(changes(now, BootStage::Dhcp), [true]);
        assert!(changes(now, BootStage::Dhcp).is_empty());
        assert_eq!(changes(now, BootStage::Kernel), [false]);
        assert_eq!(changes(now + Duration::from_secs(1), BootStage::Kernel), [true]);
    }
}
