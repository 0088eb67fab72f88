//! What can happen in a sequence, and the words for it. A step holds no random choice, so it can be replayed alone.

use std::fmt;

use bootfabric_operator::marks::Kind;
use bootfabric_operator::plan::Harm;
use fabric::id::NodeId;
use rollout::operator::RolloutChange;

use crate::files::{Files, IMAGE, REPLACED};

/// The computers that have a key.
pub const OPERATORS: [&str; 3] = ["ann", "bob", "ci"];
pub const ANN: usize = 0;
pub const CI: usize = 2;

/// What `--group` takes for waves and for a reboot.
pub const CONFIG: &str = "@config";
pub const REBOOT: &str = "@reboot";

/// How a computer is connected to the machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Link {
    Connected,
    CutOff,
    NoNode,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    /// An operator types a command, and allows these harms.
    Run(usize, Command, &'static [Harm]),
    /// The CI job runs the script of `docs/07-security/07-ci.md` with these files.
    Deploy(Files),
    /// The link of a computer changes.
    Link(usize, Link),
    /// A machine begins to boot.
    Boot(&'static str),
    /// A machine loses its power.
    Fail(&'static str),
    /// All machines and nodes lose their power. The connected computers start again.
    PowerFailure,
    /// Boots end, and so many machines take their turns in each rollout.
    Wait(usize),
}

/// A command that signs. Its strings are versions, groups and machines.
#[derive(Debug, Clone, PartialEq)]
pub enum Command {
    Set(Files),
    /// The CI job adds `--no-undo`.
    Waves(Files),
    /// `config undo`, alone or with the configuration at this place of `config log`.
    Undo(Option<usize>),
    /// Gives the name of [`REPLACED`](crate::files::REPLACED) to this hardware, in a copy of the active files.
    Replace(&'static str),
    /// `rollout finish` of waves by a program that does not know them.
    OldFinish,
    Build {
        is_slim: bool,
    },
    /// What follows each build by itself.
    Retire,
    Keep(u8),
    Release {
        version: String,
        for_all: bool,
    },
    /// Removes a version, with `--force` if the step allows unbootable machines.
    Remove(String),
    Start {
        version: String,
        group: &'static str,
        all_off: bool,
    },
    Back(String),
    /// `rollout back` without `--group`.
    PlainBack,
    Change(String, RolloutChange),
    Reboot(Vec<&'static str>),
    /// One step of `upgrade`, to the program with this number.
    Upgrade {
        program: u8,
        all_off: bool,
    },
    Mark(&'static str, Option<Kind>),
    /// `power off`.
    PowerOff(&'static str),
    /// What follows `power off` by itself.
    RecordOff(&'static str),
    /// `mark off all`.
    Shutdown,
    Order(&'static str),
    /// What follows `boot once` by itself.
    Leave(Vec<String>),
    Cancel(&'static str),
    /// What follows `boot cancel` by itself.
    Rejoin(Vec<String>),
    StopDhcp,
    ResumeDhcp,
    Admit(&'static str),
    Revoke(&'static str),
    /// `member admit` with the MAC address of an unlisted machine.
    Accept(&'static str),
    /// `member revoke` with that address.
    Withdraw(&'static str),
    /// What follows `member revoke` and `config replace` by itself.
    RecordRevoked(Vec<NodeId>),
    /// Keeps one side of the first conflict.
    Settle {
        keeps_lost: bool,
    },
}

impl Command {
    pub fn name(&self) -> &'static str {
        match self {
            Self::Set(_) => "config set",
            Self::Waves(_) => "config set --waves",
            Self::Undo(_) => "config undo",
            Self::Replace(_) => "config replace",
            Self::OldFinish => "rollout finish --group @config <by an old program>",
            Self::Build { .. } => "image build",
            Self::Retire => "(the rule of image keep)",
            Self::Keep(_) => "image keep",
            Self::Release { .. } => "image release",
            Self::Remove(_) => "image rm",
            Self::Start { .. } => "rollout start",
            Self::Back(_) => "rollout back",
            Self::PlainBack => "rollout back <without --group>",
            Self::Change(_, RolloutChange::Hold) => "rollout hold",
            Self::Change(_, RolloutChange::Resume) => "rollout resume",
            Self::Change(_, RolloutChange::Finish) => "rollout finish",
            Self::Change(..) => "rollout skip",
            Self::Reboot(_) => "reboot",
            Self::Upgrade { .. } => "upgrade",
            Self::Mark(..) => "mark",
            Self::PowerOff(_) => "power off",
            Self::RecordOff(_) => "(it is marked as off)",
            Self::Shutdown => "mark off all",
            Self::Order(_) => "boot once",
            Self::Cancel(_) => "boot cancel",
            Self::Leave(_) => "(rollouts continue without it)",
            Self::Rejoin(_) => "(it returns to its rollouts)",
            Self::RecordRevoked(_) => "(its key counts as revoked)",
            Self::StopDhcp => "dhcp stop",
            Self::ResumeDhcp => "dhcp resume",
            Self::Admit(_) => "member admit",
            Self::Revoke(_) => "member revoke",
            Self::Accept(_) => "member admit <by MAC address>",
            Self::Withdraw(_) => "member revoke <by MAC address>",
            Self::Settle { .. } => "conflict keep",
        }
    }

    /// Returns the command as it is typed with the `allowed` harms.
    pub fn words(&self, allowed: &[Harm]) -> String {
        let mut words = self.to_string();
        for harm in allowed {
            match (self, harm) {
                (Self::Remove(_), Harm::Unbootable) => words.push_str(" --force"),
                (Self::Remove(_), Harm::LosingMachines) | (Self::StopDhcp, _) => {}
                _ => words.push_str(&format!(" --allow {}", harm.name())),
            }
        }
        words
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let option = |is_set: &bool, text| if *is_set { text } else { "" };
        f.write_str(self.name())?;
        match self {
            Self::Set(files) | Self::Waves(files) => write!(f, " <{files}>"),
            Self::Replace(new) => write!(f, " {REPLACED} <the addresses of {new}>"),
            Self::Build { is_slim } => f.write_str(option(is_slim, " <without /opt/init>")),
            Self::Keep(count) => write!(f, " {count}"),
            Self::Release { version, for_all } => {
                write!(f, " {IMAGE}@{version}{}", option(for_all, " --all"))
            }
            Self::Remove(version) => write!(f, " {IMAGE}@{version}"),
            Self::Start { version, group, all_off } => {
                write!(f, " {IMAGE}@{version} --group {group}{}", option(all_off, " --all-off"))
            }
            Self::Change(group, RolloutChange::Skip(place)) => write!(f, " <machine {place} of {group}>"),
            Self::Back(group) | Self::Change(group, _) => write!(f, " --group {group}"),
            Self::Reboot(machines) => write!(f, " {}", machines.join(",")),
            Self::Upgrade { program, all_off } => {
                write!(f, " <program {program}>{}", option(all_off, " --all-off"))
            }
            Self::Mark(machine, kind) => write!(f, " {} {machine}", kind.map_or("clear", Kind::word)),
            Self::Order(machine) => write!(f, " local-disk {machine}"),
            Self::Cancel(machine) | Self::Admit(machine) | Self::Revoke(machine) => write!(f, " {machine}"),
            Self::Settle { keeps_lost: true } => f.write_str(" <the lost change>"),
            Self::Settle { keeps_lost: false } => f.write_str(" <the change in force>"),
            Self::PowerOff(machine)
            | Self::RecordOff(machine)
            | Self::Accept(machine)
            | Self::Withdraw(machine) => write!(f, " {machine}"),
            Self::Undo(Some(place)) => write!(f, " --to <entry {place} of its log>"),
            Self::Undo(None)
            | Self::PlainBack
            | Self::Shutdown
            | Self::Retire
            | Self::StopDhcp
            | Self::ResumeDhcp
            | Self::OldFinish
            | Self::Leave(_)
            | Self::Rejoin(_)
            | Self::RecordRevoked(_) => Ok(()),
        }
    }
}
