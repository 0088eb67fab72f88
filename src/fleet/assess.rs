//! Assesses the status of a machine. This is the only place that decides whether something is wrong with it, and what.
//!
//! The result is a `Finding`. The machine's state, its one-line note, the output of `explain` and the input of the commands'
//! planners are all derived from that.

mod config;
mod plans;

use std::collections::HashMap;

use model::drift::Drift;
use operator::marks::{Kind, Mark};
use operator::waves::object_id;
use rollout::Rollout;
use rollout::status::{RolloutMachine, RolloutStatus};

pub use self::config::{ConfigState, ConfigStatus};
pub use self::plans::for_plans;
use crate::State;
use crate::addresses::{Difference, Reason};
use crate::facts::{
    BootStage, ConfigProgress, Facts, Failure, FailureKind, FaultKind, LastStep, MachineStatus, Obstacle,
    Symptom,
};
use crate::facts::{Condition, ConfigProblem, Impact};

/// Seconds without a step after which a boot counts as silent. Firmware and iPXE give up sooner.
const SILENT: u64 = 120;
/// Replaces [`SILENT`] while the kernel starts, which takes minutes on machines with much memory.
const SILENT_KERNEL: u64 = 240;
/// Seconds after which a boot needs a person even if the machine still makes steps, or only waits for a busy node.
const TOO_LONG: u64 = 900;
/// Seconds that the firmware of a server may take until it asks for an address.
const FIRMWARE: u64 = 900;
/// Seconds for which a booting machine's node may be offline: the system's service takes over, or an update is in transit.
const GRACE: u64 = 10;
/// Seconds after the start of a machine's init in which its service takes over.
const JUST_BOOTED: u64 = 120;

/// The step of a boot that did not follow the last one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MissingStep {
    /// A node had no address for the machine, or refused the one that the machine requested.
    Address,
    /// The machine got an offer, and sent no REQUEST.
    Request,
    /// The machine got a boot file's name from a proxy, and its address from another server, if at all.
    Proxy,
    /// Another DHCP server gave the machine a boot file too, and the machine has loaded none from a node.
    OtherFile,
    Loader,
    Script,
    Kernel,
    /// The machine has the kernel, but not the file of the first stage.
    FirstStageFile,
    /// The machine has the kernel and the file of the first stage, but the first stage has not reached the network.
    FirstStage,
    /// The machine's first stage has reported, and its node has not joined.
    Node,
    /// The machine's node has joined, and its init has not started.
    Root,
}

/// Whether a boot advances.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pace {
    Advancing,
    Silent,
    /// The machine makes steps, but begins again before its node joins.
    Looping,
}

/// What is the matter with a machine.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Finding<'a> {
    Operator,
    Unseen,
    Down,
    /// An operator's mark explains why the machine is not in service.
    Marked(&'a Mark),
    Running {
        is_applying: bool,
    },
    /// The machine has started a third-party image, or has one and was not seen.
    Foreign,
    Misconfigured(&'a ConfigProblem),
    /// Somebody has changed what the machine's configuration sets.
    Differs(&'a Drift),
    /// The machine runs on another address than its fixed one.
    OtherAddress(&'a Difference),
    /// The machine's system has started several times within a short time.
    Rebooting,
    /// A read waits for a part of the root that is not on the machine.
    RootMissing,
    /// The machine only caches its root, and too few nodes keep the whole root.
    FewHolders,
    /// A neighbour cannot reach the machine, which is a running machine or an operator's computer.
    Unreachable {
        obstacle: &'a Obstacle,
        detail: &'a str,
        is_operator: bool,
    },
    /// The node of a running machine or of an operator's computer has a fault.
    Sick {
        symptom: &'a Symptom,
        is_operator: bool,
    },
    /// The machine waits to be admitted, or is revoked.
    /// `id` is empty if the machine's report was cut short, or if it asks other nodes.
    Waiting {
        id: &'a str,
        is_revoked: bool,
    },
    Booting(MissingStep, Pace),
    /// The machine's image has no release for its architecture.
    OtherArch,
    /// A step of the boot before the first stage has failed, or a phase of the first stage.
    Failed(&'a Failure),
    Upgrading(&'a RolloutStatus, &'a RolloutMachine),
    StuckInRollout(&'a RolloutStatus, &'a RolloutMachine),
}

/// Assesses machines against one snapshot of the facts.
pub(crate) struct Findings<'a> {
    generation: u64,
    /// The rollout of a candidate configuration in waves, if that candidate is based on the active configuration.
    waves: Option<&'a Rollout>,
    /// The newest rollout that has each machine, by its MAC address.
    rollouts: HashMap<&'a str, (&'a RolloutStatus, &'a RolloutMachine)>,
    /// The running machines that do not have their fixed address, by their MAC address.
    addresses: HashMap<&'a str, &'a Difference>,
}

impl<'a> Findings<'a> {
    pub(crate) fn new(facts: &'a Facts) -> Self {
        let mut all: Vec<_> = facts.rollouts.iter().collect();
        all.sort_by_key(|status| status.rollout.number);
        let listed = all.into_iter().flat_map(|status| {
            let machines = status.machines.iter().filter(|machine| !machine.skipped);
            machines.map(move |machine| (machine.mac.as_str(), (status, machine)))
        });
        let addresses = facts
            .addresses
            .iter()
            .filter(|difference| !difference.device)
            .map(|difference| (difference.mac.as_str(), difference));
        let began_here = |rollout: &&Rollout| {
            rollout.as_waves().is_some_and(|waves| Some(object_id(waves.candidate.base)) == facts.settings)
        };
        let waves = facts.rollouts.iter().map(|status| &status.rollout).find(began_here);
        Self {
            generation: facts.generation,
            waves,
            rollouts: listed.collect(),
            addresses: addresses.collect(),
        }
    }

    /// Returns how the address of a running machine differs from its fixed one.
    fn address_of(&self, machine: &MachineStatus) -> Option<&'a Difference> {
        self.addresses.get(machine.id.as_str()).copied()
    }

    /// Returns the generation of the candidate configuration that machines are getting in waves.
    pub(crate) fn in_waves(&self) -> Option<u64> {
        self.waves.and_then(|waves| waves.target_candidate().and(waves.candidate_generation()))
    }

    /// Whether a rollout has yet to give the machine its turn, or to end it.
    pub(crate) fn awaits_turn(&self, machine: &MachineStatus) -> bool {
        self.rollouts.get(machine.id.as_str()).is_some_and(|(status, step)| status.is_pending(step))
    }

    /// Assesses a machine. If a rollout is stuck on the machine, it needs a person even if it otherwise looks fine.
    pub(crate) fn of(&self, machine: &'a MachineStatus) -> Finding<'a> {
        let found = self.marked(machine);
        match self.rollouts.get(machine.id.as_str()) {
            Some((status, step)) if status.is_stuck(step) && !found.state().needs_person() => match found {
                Finding::Marked(Mark { kind: Kind::Repair, .. }) => found,
                Finding::Unseen => Finding::Down,
                _ => Finding::StuckInRollout(status, step),
            },
            _ => found,
        }
    }

    /// Returns `Marked` if the machine's mark explains its condition, else the finding without the mark.
    fn marked(&self, machine: &'a MachineStatus) -> Finding<'a> {
        let found = self.unmarked(machine);
        let Some(mark) = &machine.mark else { return found };
        let is_explained = match (mark.kind, found) {
            (Kind::Repair, _) => true,
            // The rollout waits for a person.
            (_, Finding::StuckInRollout(..)) => false,
            (Kind::Off, _) => !machine.online,
            (Kind::On, _) => !machine.online && machine.marked_for.is_some_and(|seconds| seconds < FIRMWARE),
        };
        if is_explained { Finding::Marked(mark) } else { found }
    }

    /// Returns the finding that a machine would have without its mark.
    pub(crate) fn unmarked(&self, machine: &'a MachineStatus) -> Finding<'a> {
        if let Some(waiting) = admission(machine) {
            return waiting;
        }
        let Some(stage) = machine.stage else { return unseen(machine) };
        if stage != BootStage::Running {
            return boot(machine, stage);
        }
        let is_operator = machine.is_operator();
        let unreachable = machine.obstacle().map(|(obstacle, detail)| Finding::Unreachable {
            obstacle,
            detail,
            is_operator,
        });
        let worst = machine.faults().next();
        let sick = worst.and_then(|symptom| match symptom.kind {
            // The node has found its own firewall.
            FaultKind::Blocked if symptom.remedy.is_some() && unreachable.is_none() => {
                Some(Finding::Sick { symptom, is_operator })
            }
            FaultKind::Blocked | FaultKind::PortTaken => unreachable,
            _ => Some(Finding::Sick { symptom, is_operator }),
        });
        let harmful = sick.filter(|_| worst.is_some_and(|fault| fault.kind.impact() != Impact::None));
        if is_operator {
            return harmful.or(unreachable).or(sick).unwrap_or(Finding::Operator);
        }
        if let Some((status, step)) = self.rollouts.get(machine.id.as_str()).copied() {
            if status.is_stuck(step) && (machine.online || step.is_down()) {
                return Finding::StuckInRollout(status, step);
            } else if step.is_down() {
                return Finding::Upgrading(status, step);
            }
        }
        let age = machine.age.unwrap_or(0);
        // Just after a boot, the node is offline for a moment while the system's service takes over from the first stage.
        let hands_over = age < JUST_BOOTED && machine.offline_for.unwrap_or(age) < GRACE;
        let waits = matches!(machine.config, ConfigProgress::Waits(_));
        let is_applying = waits || machine.configured.is_some_and(|own| own < self.generation);
        // A new fixed address is no fault while the machine waits for the reboot that brings it.
        let is_pending = |difference: &Difference| {
            difference.reason == Reason::EarlierLease && (machine.needs_reboot() || is_applying)
        };
        // The swarm lists only one of two nodes with the same key. The other one still reports its fault.
        if !machine.online && !hands_over && sick.is_none() {
            Finding::Down
        } else if machine.lazy.waits {
            Finding::RootMissing
        } else if machine.frequent_reboots().is_some() {
            Finding::Rebooting
        } else if let Some(harmful) = harmful {
            harmful
        } else if let Some(problem) = machine.config_error() {
            Finding::Misconfigured(problem)
        } else if let Some(unreachable) = unreachable {
            unreachable
        } else if machine.has(&Condition::FewHolders) {
            Finding::FewHolders
        } else if let Some(sick) = sick {
            sick
        } else if let Some(difference) = self.address_of(machine).filter(|difference| !is_pending(difference))
        {
            Finding::OtherAddress(difference)
        } else if let Some(drift) = machine.drift().filter(|_| !is_applying) {
            Finding::Differs(drift)
        } else {
            Finding::Running { is_applying }
        }
    }
}

/// Returns `Waiting` if the machine is not admitted, or is revoked. Its id comes from its node's request to a member,
/// else from its first stage's report to the node that boots it.
fn admission(machine: &MachineStatus) -> Option<Finding<'_>> {
    let request = machine.admission();
    let is_revoked = machine.is_revoked() || request.is_some_and(|request| request.is_revoked);
    if let Some(id) = machine.applicant_id() {
        return Some(Finding::Waiting { id, is_revoked });
    }
    match request {
        Some(request) => Some(Finding::Waiting { id: &request.id, is_revoked }),
        None => is_revoked.then_some(Finding::Waiting { id: "", is_revoked }),
    }
}

/// Returns the finding of a machine for which no boot stage is on record.
fn unseen(machine: &MachineStatus) -> Finding<'_> {
    if machine.foreign_image.is_some() {
        // Such a machine runs no node that could renew its state record, so the record expires.
        Finding::Foreign
    } else if machine.offline_for.is_some() {
        Finding::Down
    } else {
        Finding::Unseen
    }
}

/// Returns the failure of the boot that is under way. `machine.failure` may be that of an earlier attempt.
fn failure(machine: &MachineStatus, stage: BootStage) -> Option<&Failure> {
    let failure = machine.failure.as_ref()?;
    let is_current = match failure.kind {
        FailureKind::Broken | FailureKind::Refused => failure.stage() == Some(stage),
        FailureKind::Phase if stage == BootStage::FirstStage => {
            matches!(machine.last, Some(LastStep::Report) | None)
        }
        FailureKind::Phase => stage == BootStage::Node,
        FailureKind::Busy | FailureKind::Admission(_) | FailureKind::Rollout(_) => false,
    };
    is_current.then_some(failure)
}

/// Whether the last node that the machine asked for a file was busy with other machines.
pub(crate) fn is_busy(machine: &MachineStatus) -> bool {
    machine.failure.as_ref().is_some_and(|failure| failure.is_delay() && failure.stage() == machine.stage)
}

/// Assesses a machine whose boot has reached `stage`, but not `Running`.
fn boot(machine: &MachineStatus, stage: BootStage) -> Finding<'_> {
    if machine.has(&Condition::OtherArch) {
        return Finding::OtherArch;
    }
    if let Some(failure) = failure(machine, stage) {
        return Finding::Failed(failure);
    }
    if stage == BootStage::Foreign {
        return Finding::Foreign;
    }
    let gap = gap(machine, stage);
    let age = machine.age.unwrap_or(0);
    let is_silent = match gap {
        MissingStep::Root => !machine.online && machine.offline_for.unwrap_or(age).min(age) >= GRACE,
        _ if is_busy(machine) => age >= TOO_LONG,
        MissingStep::Address => true,
        MissingStep::FirstStage | MissingStep::Proxy => age >= SILENT_KERNEL,
        _ => age >= SILENT,
    };
    let is_looping = gap != MissingStep::Root && machine.booting_for >= TOO_LONG;
    let pace = match (is_silent, is_looping) {
        (true, _) => Pace::Silent,
        (false, true) => Pace::Looping,
        // The machine keeps this finding while it boots, so that an alert does not end with each reboot.
        (false, false) if machine.frequent_reboots().is_some() => return Finding::Rebooting,
        (false, false) => Pace::Advancing,
    };
    Finding::Booting(gap, pace)
}

/// Returns the step that should come next in the machine's boot.
fn gap(machine: &MachineStatus, stage: BootStage) -> MissingStep {
    match (stage, machine.last) {
        (BootStage::Dhcp, _) if machine.other_file.is_some() => MissingStep::OtherFile,
        (BootStage::Dhcp, Some(LastStep::PoolFull | LastStep::Nak | LastStep::Decline)) => {
            MissingStep::Address
        }
        (BootStage::Dhcp, Some(LastStep::Offer)) => MissingStep::Request,
        (BootStage::Dhcp, Some(LastStep::ProxyOffer)) => MissingStep::Proxy,
        (BootStage::Dhcp, _) if !machine.runs_ipxe() => MissingStep::Loader,
        (BootStage::Dhcp | BootStage::Loader, _) => MissingStep::Script,
        (BootStage::Kernel, _) if is_busy(machine) => MissingStep::Kernel,
        (BootStage::Script, _) => MissingStep::Kernel,
        (BootStage::FirstStage, _) if is_busy(machine) => MissingStep::FirstStageFile,
        (BootStage::Kernel, _) if machine.has_signed_file() => MissingStep::FirstStage,
        (BootStage::Kernel, _) => MissingStep::FirstStageFile,
        (BootStage::FirstStage, Some(LastStep::Report)) => MissingStep::Node,
        (BootStage::FirstStage, _) => MissingStep::FirstStage,
        (BootStage::Node | BootStage::Running | BootStage::Foreign, _) => MissingStep::Root,
    }
}

impl<'a> Finding<'a> {
    pub(crate) fn state(&self) -> State {
        match self {
            Self::Operator
            | Self::Unreachable { is_operator: true, .. }
            | Self::Sick { is_operator: true, .. } => State::Operator,
            Self::Unseen => State::Unseen,
            Self::Down => State::Down,
            Self::Foreign => State::Foreign,
            Self::Marked(mark) => match mark.kind {
                Kind::Off => State::Off,
                Kind::On => State::Booting,
                Kind::Repair => State::Repair,
            },
            Self::Running { .. } => State::Running,
            Self::Misconfigured(_)
            | Self::Differs(_)
            | Self::OtherAddress(_)
            | Self::FewHolders
            | Self::Unreachable { .. }
            | Self::Sick { .. } => State::Misconfigured,
            Self::Waiting { .. } => State::Waiting,
            Self::Booting(_, Pace::Advancing) => State::Booting,
            Self::Booting(MissingStep::Address, _) | Self::Booting(_, Pace::Looping) => State::Failed,
            Self::Booting(_, Pace::Silent) => State::Silent,
            Self::OtherArch
            | Self::Failed(_)
            | Self::Rebooting
            | Self::RootMissing
            | Self::StuckInRollout(..) => State::Failed,
            Self::Upgrading(..) => State::Upgrading,
        }
    }

    /// Whether the time at which this state began is unknown. The state began at some time before the machine's last report.
    pub(crate) fn has_no_beginning(&self) -> bool {
        matches!(
            self,
            Self::Running { .. }
                | Self::Misconfigured(_)
                | Self::Differs(_)
                | Self::OtherAddress(_)
                | Self::Operator
        )
    }

    /// Returns for how many seconds the machine has been in this state; `None` if that is not known.
    pub(crate) fn seconds(&self, machine: &MachineStatus) -> Option<u64> {
        match self {
            _ if self.has_no_beginning() => None,
            Self::Down => machine.offline_for,
            Self::Marked(_) => machine.marked_for,
            Self::Unreachable { .. } | Self::Sick { .. } | Self::FewHolders | Self::Rebooting => None,
            Self::Waiting { .. } if machine.has_run_since_revoked() => machine.offline_for,
            Self::Booting(MissingStep::Root, Pace::Silent) => {
                machine.offline_for.into_iter().chain(machine.age).min()
            }
            Self::Booting(_, Pace::Advancing | Pace::Looping) => {
                machine.age.map(|age| age.saturating_add(machine.booting_for))
            }
            _ => machine.age,
        }
    }
}
