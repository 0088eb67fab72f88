//! The inputs and outputs of the [`Upgrade`](super::Upgrade) state machine.
//!
//! The *driver* is the code that polls the state machine and runs its tasks: the node, or the simulation in tests.

use std::time::Duration;

use crate::{Mac, Part, Progress, Rollout, SettingsId, Step, Summary};

/// What the machine sees.
#[derive(Debug)]
pub struct Observation<'a> {
    /// This machine.
    pub mac: Mac,
    /// The version that it runs.
    pub runs: &'a str,
    /// The rollout that decides which version it boots.
    pub progress: Option<Progress<'a>>,
    /// The latest rollout of each group.
    pub rollouts: &'a [&'a Rollout],
    /// Whether the rollout's target exists for this machine's architecture.
    pub has_target: bool,
    /// Whether another node answers. A machine cannot boot without one.
    pub has_peers: bool,
    /// A root that would be lost if this machine rebooted now.
    pub last_copy: Option<LastCopy>,
    /// The parts of its configuration that do not work; `None` until the node has applied the configuration.
    pub broken: Option<&'a [Part]>,
    /// The configuration of its system; `None` while the node changes to another one.
    pub applied: Option<&'a Applied>,
}

/// How far a machine has applied a configuration to its system.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Applied {
    /// The settings, if they are not the active ones.
    pub candidate: Option<SettingsId>,
    /// What has failed. Each problem begins with its subject and a colon.
    pub problems: Vec<String>,
    /// The first step that is still running.
    pub waits_for: Option<String>,
    /// Whether the change has cut the machine off.
    pub trial: TrialState,
    /// A hash of what needs a reboot, if anything does.
    pub pending_reboot: Option<u32>,
}

/// What a machine knows about whether a change has cut it off.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum TrialState {
    /// No other node has answered since the last step of the change.
    Unconfirmed,
    /// Another node has answered, but the effect may come late.
    Watched,
    /// The change stays.
    #[default]
    Over,
    /// The machine has undone the change.
    Undone,
}

/// A root in this machine's RAM, of which no node that [stays up longer](crate::FabricState::stays_longer) has a copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastCopy {
    /// Name and version of its image.
    pub image: String,
    /// Whether the machine may reboot all the same, once no other one is down: the root belongs to its own rollout, and
    /// no other node has room for it.
    pub may_be_lost: bool,
}

/// Work for the driver. Commands and versions that a task does not name are those of the observed rollout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Task {
    /// Downloads the target of the rollout with this id.
    Download(u32),
    /// Sends this step to other nodes. It fails unless one of them confirms it.
    Announce(Step),
    /// Runs the drain command.
    Drain,
    /// Loads the kernel of this version for kexec, with [the state](super::PersistedState::after_kexec) for the next boot.
    Load(String),
    /// Loads the kernel that the machine would boot anyway, with the arguments of its present configuration.
    LoadConfigured,
    /// Prepares a soft reboot into the target, and passes on the same state as `Load`. Fails if the machine needs a full reboot.
    LoadSoft,
    /// Reboots the machine. It ends only if that fails.
    Reboot(Reboot),
    /// Hands the node over to the program of the target. It ends only if that fails before the node stops.
    HandOver,
    /// Hands the node back to the program that it ran before its turn. It ends only if that fails before the node stops.
    HandBack,
    /// Runs the health checks of the rollout with this id.
    Check(u32),
    /// Runs this rollout's resume command.
    Resume(Summary),
}

/// How the machine reboots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reboot {
    /// Into the loaded kernel.
    Kexec,
    /// Through its firmware.
    Firmware,
    /// Into the prepared root, under the running kernel.
    Soft,
}

/// Why a task did not succeed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The drain command asks for a later turn.
    #[error("it is busy")]
    Busy,
    /// As [`Self::Busy`], with the last line that the command has printed.
    #[error("it is busy: {0}")]
    BusyBecause(String),
    /// The machine cannot run the version that it was to download.
    #[error("{0}")]
    Unable(String),
    /// The resume command has returned the machine to service, and has then found it unhealthy.
    #[error("{0}")]
    InService(String),
    /// Any other reason.
    #[error("{0}")]
    Error(String),
}

/// How a task ended.
pub type Outcome = Result<(), Failure>;

/// What the driver does until the next poll.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Next {
    /// The driver runs this task, or lets the task continue.
    Run(Task),
    /// The driver runs nothing, and polls again at this time.
    Sleep(Duration),
    /// The driver runs nothing.
    Idle,
}
