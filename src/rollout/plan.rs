//! The rollout that an operator signs.
//!
//! A *way back* is the rollback that `rollout back` starts. A *step* is a machine's report of its progress in a rollout.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::wire::Wire;
use crate::{Candidate, Generations, Limit, Mac, OwnResume, OwnRules, ProgramStage};

/// What a rollout does.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Kind {
    /// Machines change to a new version, and return to the old one if it fails.
    #[default]
    Upgrade,
    /// `rollout back` made it. Its target is proven, so it has no canaries, and `from` is abandoned.
    Back,
    /// Machines only reboot, and then boot what they would boot anyway. It has no image.
    Reboot {
        /// The ids of the boots that the rollout ends. They keep a machine from rebooting twice, even if nodes lose its step.
        boots: Vec<u32>,
    },
    /// Machines change their configuration, and return to the active one if that fails. It has no image.
    Config {
        /// The new settings.
        candidate: Candidate,
        /// The generations of the new settings and of their base.
        generations: Generations,
        /// Whether this is the rollback, in which machines return to the active settings.
        is_back: bool,
    },
    /// An operator has [withdrawn](crate::operator::withdrawal) the rollout, which now only returns its machines to service.
    Withdrawn {
        /// Whether the withdrawn rollout was a way back.
        was_back: bool,
    },
}

/// An operator's upgrade plan for a group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Wire", into = "Wire")]
pub struct Rollout {
    /// What it does.
    pub kind: Kind,
    /// Distinguishes the steps of this rollout from those of others.
    pub id: u32,
    /// If several rollouts cover a machine, the highest number takes precedence.
    pub number: u32,
    /// How often an operator has changed the rollout.
    pub revision: u32,
    /// Whether the rollout continues.
    pub action: Action,
    /// The image; empty if machines [keep their version](Self::keeps_version).
    pub image: String,
    /// The version that machines leave. Without an image it is only a label for people.
    pub from: String,
    /// The version that machines change to. Without an image it is only a label for people.
    pub to: String,
    /// The machines in the order of their turns.
    pub machines: Vec<Mac>,
    /// Indexes into `machines` of those that an operator has skipped.
    pub skipped: BTreeSet<u32>,
    /// How many machines go first. The others follow when these are healthy. A way back has none.
    pub canary: u32,
    /// How many machines belong to a wave.
    pub wave: u32,
    /// How many machines may be down at once.
    pub max_down: u32,
    /// How long a wave must have been healthy before the next one begins, in seconds.
    pub soak: u32,
    /// How long a machine may take to become healthy, in seconds. Also to drain, unless that has its own timeout.
    pub patience: u32,
    /// How machines reboot.
    pub restart: RestartBy,
    /// The command that takes a machine out of service.
    pub drain: String,
    /// The command that checks a machine's health.
    pub health: String,
    /// The command that returns a machine to service.
    pub resume: String,
    /// How often an operator has resumed it.
    pub resumed: u32,
    /// Indexes into `machines` of those that an earlier rollout may still take down.
    pub unfinished: BTreeSet<u32>,
    /// The group's earlier rollouts, newest first. Machines that they drained need their resume commands.
    pub replaced: Vec<Summary>,
    /// The versions that operators have gone back from, newest first.
    pub abandoned: Vec<String>,
    /// Whether machines try a soft reboot first. `restart` is then the firmware, which nodes of earlier releases use.
    pub soft: bool,
    /// The machines that are skipped or left out only because they had a one-time boot.
    pub ordered: BTreeSet<Mac>,
    /// How long a machine may take to drain, in seconds.
    pub drain_timeout: Option<u32>,
    /// The rollout's part in an upgrade of the program, if it has one.
    pub program: Option<ProgramStage>,
    /// The machines with other commands, or with a shorter soak time.
    pub own_rules: Vec<OwnRules>,
    /// The limits of groups. If there are any, machines obey these, and `max_down` is the most that they allow together.
    pub limits: Vec<Limit>,
    /// The resume commands that some machines had in the `replaced` rollouts.
    pub replaced_resumes: Vec<OwnResume>,
    /// The machines on which the new configuration needs no reboot and restarts no unit. They keep their jobs, and never reboot.
    pub undisturbed: BTreeSet<Mac>,
    /// Whether machines go down although they have jobs or a shutdown inhibitor.
    pub ends_jobs: bool,
}

/// What a machine needs to know about the rollout that drained it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The rollout's id.
    pub id: u32,
    /// The version that its machines leave.
    pub from: String,
    /// The version that its machines change to.
    pub to: String,
    /// The rollout's resume command.
    pub resume: String,
}

/// Whether a rollout continues.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// Machines take their turns.
    #[default]
    Go,
    /// No further machine goes down.
    Hold,
    /// All machines of the group boot the new version, and the old one may be removed.
    Finished,
}

/// What a machine must show after its turn to count as healthy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HealthCriterion {
    /// The machine's system has booted completely, and the mounts, scratch entries and units work that worked before.
    Booted,
    /// The machine has applied the configuration, and has no problem and no failed unit that it did not have before.
    Applied,
}

/// How machines reboot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RestartBy {
    /// The running kernel boots the new one. If it cannot, the firmware does.
    #[default]
    Kexec,
    /// Through the firmware.
    Firmware,
    /// A person or a workload manager reboots the machine.
    External,
}

impl Rollout {
    /// Returns the image whose version the rollout changes; `None` if it changes no version.
    #[must_use]
    pub fn moved_image(&self) -> Option<&str> {
        match self.kind {
            Kind::Upgrade | Kind::Back => Some(&self.image),
            Kind::Reboot { .. } | Kind::Config { .. } | Kind::Withdrawn { .. } => None,
        }
    }

    /// Returns how long a machine may take to drain, in seconds.
    #[must_use]
    pub fn drain_seconds(&self) -> u32 {
        self.drain_timeout.unwrap_or(self.patience)
    }

    /// Whether it is a [reboot](Kind::Reboot).
    #[must_use]
    pub fn is_reboot(&self) -> bool {
        matches!(self.kind, Kind::Reboot { .. })
    }

    /// Returns what a machine must show after its turn, beside the health command.
    #[must_use]
    pub fn proof(&self) -> HealthCriterion {
        match self.kind {
            Kind::Upgrade | Kind::Back | Kind::Reboot { .. } | Kind::Withdrawn { .. } => {
                HealthCriterion::Booted
            }
            Kind::Config { .. } => HealthCriterion::Applied,
        }
    }

    /// Whether the kernel that a machine loads in its turn is the kernel of the target.
    /// `is_loaded` says whether that kernel belongs to the given version of the image.
    #[must_use]
    pub fn is_target_kernel(&self, is_loaded: impl FnOnce(&str) -> bool) -> bool {
        match self.kind {
            Kind::Upgrade | Kind::Back | Kind::Reboot { .. } | Kind::Withdrawn { .. } => is_loaded(&self.to),
            // Only the kernel's arguments change.
            Kind::Config { .. } => true,
        }
    }

    /// Whether the rollout has no image, as a reboot or a configuration. It then applies only to the machines that it lists.
    #[must_use]
    pub fn keeps_version(&self) -> bool {
        match self.kind {
            Kind::Reboot { .. } | Kind::Config { .. } => true,
            Kind::Upgrade | Kind::Back | Kind::Withdrawn { .. } => false,
        }
    }

    /// Whether it undoes an earlier rollout.
    #[must_use]
    pub fn is_back(&self) -> bool {
        matches!(self.kind, Kind::Back | Kind::Config { is_back: true, .. })
            || matches!(self.program, Some(ProgramStage::Handover { is_back: true, .. }))
    }

    /// Whether it takes precedence over `other` for a machine that is in both.
    ///
    /// A rollout without an image never starts on the machines of an unfinished one. If both have a machine, the one with
    /// the image is therefore newer, even if it is a way back that has kept its old number.
    #[must_use]
    pub fn outranks(&self, other: &Self) -> bool {
        match (self.keeps_version(), other.keeps_version()) {
            (true, false) if other.action != Action::Finished => false,
            (false, true) if self.action != Action::Finished => true,
            _ => self.number > other.number,
        }
    }

    /// Whether it is [withdrawn](Kind::Withdrawn).
    #[must_use]
    pub fn is_withdrawn(&self) -> bool {
        matches!(self.kind, Kind::Withdrawn { .. })
    }

    /// Whether a machine on which the new version fails returns to the old one.
    #[must_use]
    pub fn can_return(&self) -> bool {
        matches!(self.kind, Kind::Upgrade | Kind::Config { is_back: false, .. })
            && self.action != Action::Finished
    }

    /// Returns the version that a machine may always boot.
    #[must_use]
    pub fn safe_version(&self) -> &str {
        if self.can_return() { &self.from } else { &self.to }
    }

    /// Returns the versions that machines may still boot, as `NAME@VERSION`.
    pub fn versions(&self) -> impl Iterator<Item = String> {
        let to = self.moved_image().map(|_| &self.to);
        let from = to.filter(|_| self.can_return()).map(|_| &self.from);
        from.into_iter().chain(to).map(|version| format!("{}@{version}", self.image))
    }

    /// Returns a machine's index in the list.
    #[must_use]
    pub fn number_of(&self, mac: Mac) -> Option<usize> {
        self.machines.iter().position(|listed| *listed == mac)
    }

    /// Whether an operator has skipped the machine with this index.
    #[must_use]
    pub fn is_skipped(&self, number: usize) -> bool {
        u32::try_from(number).is_ok_and(|number| self.skipped.contains(&number))
    }

    /// Whether a machine was left out only because of a one-time boot, and can still take its turn.
    #[must_use]
    pub fn can_rejoin(&self, mac: Mac) -> bool {
        let is_out = || self.number_of(mac).is_none_or(|number| self.is_skipped(number));
        self.action != Action::Finished && self.ordered.contains(&mac) && is_out()
    }

    pub(crate) fn is_unfinished(&self, number: usize) -> bool {
        u32::try_from(number).is_ok_and(|number| self.unfinished.contains(&number))
    }

    /// Returns what a machine needs to know if this rollout has drained it.
    #[must_use]
    pub fn summary(&self) -> Summary {
        Summary { id: self.id, from: self.from.clone(), to: self.to.clone(), resume: self.resume.clone() }
    }

    /// Returns the summary of the rollout `id`, if that is this one or one that it replaced.
    #[must_use]
    pub fn summary_of(&self, id: u32) -> Option<Summary> {
        if id == self.id {
            return Some(self.summary());
        }
        self.replaced.iter().find(|earlier| earlier.id == id).cloned()
    }
}

#[cfg(test)]
pub(crate) fn example(machines: u16) -> Rollout {
    Rollout {
        id: 7,
        number: 1,
        image: "debian".into(),
        from: "6".into(),
        to: "7".into(),
        machines: (0..machines).map(u16::to_be_bytes).map(|[high, low]| [2, 0, 0, 0, high, low]).collect(),
        canary: 1,
        wave: 2,
        max_down: 2,
        patience: 600,
        ..Rollout::default()
    }
}
