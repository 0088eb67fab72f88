//! The summary of a machine's state that commands use to plan a change. A node derives it from its full status of the machine.

use std::collections::HashSet;
use std::net::Ipv4Addr;

use anyhow::ensure;
use config::configuration::Configuration;
use config::configuration::names::fold;
use config::release::find_release;
use fabric::heads::Heads;
use fabric::id::ObjectId;
use fabric::trust::Arch;
use linux::mac::Mac;
use model::arch;
use model::text::Printable;
use serde::{Deserialize, Serialize};

use crate::marks::{self, Kind};

/// How far a machine had come when a node last saw it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// The configuration lists the machine, and no node has seen it.
    #[default]
    Unseen,
    /// The configuration lists the machine, and this computer reaches no node that would remember it.
    /// The machine may be running, or be expected back.
    Unknown,
    /// The machine's boot advances.
    Booting,
    /// The machine's boot has failed, or does not advance.
    Stalled,
    /// The machine's system has started.
    Running,
    /// The machine has started a third-party image, or its local disk.
    Foreign,
    /// The machine is an operator's computer, which runs no image.
    Operator,
}

/// The version that a machine runs or loads.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct System {
    /// The name of the image.
    pub image: String,
    /// The version.
    pub version: String,
    /// The release of that version, if the machine has reported that.
    pub release: Option<ObjectId>,
    /// Whether the machine has only a part of the root, and reads the rest from other nodes.
    pub is_partial: bool,
}

/// A machine.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// The machine's name; empty if unknown.
    pub name: String,
    /// The machine's MAC address.
    pub mac: Option<Mac>,
    /// The machine's latest address.
    pub address: Option<Ipv4Addr>,
    /// The machine's architecture, if that is known and the fabric has two.
    pub arch: Option<Arch>,
    /// How far it has come.
    pub stage: Stage,
    /// Whether its node answers.
    pub is_online: bool,
    /// What it runs or loads.
    pub system: Option<System>,
    /// The mark that an operator has set on the machine, unless a boot has ended that.
    pub mark: Option<Kind>,
    /// The machine's pending one-time boot, as `NAME@VERSION`.
    pub order: Option<String>,
    /// The generation of the settings that it has applied.
    pub configured: u64,
    /// Whether a reboot would give it another version.
    pub is_behind: bool,
    /// Whether it has failed to apply a part of its configuration, or has undone one.
    pub has_config_problem: bool,
    /// The entries of its configuration that somebody has changed on it.
    #[serde(default)]
    pub drift: Option<model::drift::Drift>,
    /// Whether it has undone entries other than `network`, which have cut it off.
    pub has_undone_entries: bool,
}

impl Machine {
    /// Returns its name, else its MAC address.
    #[must_use]
    pub fn label(&self) -> String {
        match self.mac {
            Some(mac) if self.name.is_empty() => mac.to_string(),
            _ => self.name.clone(),
        }
    }

    /// Whether an operator has marked it as off or in repair. No command waits or fails for it.
    #[must_use]
    pub fn is_excused(&self) -> bool {
        matches!(self.mark, Some(Kind::Off | Kind::Repair))
    }

    /// Whether it runs, or may run, or is expected back.
    #[must_use]
    pub fn is_in_service(&self) -> bool {
        !self.is_excused() && !matches!(self.stage, Stage::Unseen | Stage::Operator)
    }

    /// Returns the release that it runs or loads.
    #[must_use]
    pub fn release(&self) -> Option<ObjectId> {
        self.system.as_ref()?.release
    }

    /// Whether it needs the files of its release from other nodes right now.
    #[must_use]
    pub fn reads_from_others(&self) -> bool {
        let reads_root = self.is_online && self.system.as_ref().is_some_and(|system| system.is_partial);
        reads_root || self.stage == Stage::Booting && !self.is_excused()
    }
}

/// Returns the names of `machines` as ranges, fit for a terminal.
pub fn names<'a>(machines: impl IntoIterator<Item = &'a Machine>) -> String {
    let labels: Vec<String> = machines.into_iter().map(Machine::label).collect();
    Printable::line(&fold(labels.iter().map(String::as_str))).to_string()
}

/// Refuses `label`, a `NAME@VERSION`, if it has no release for the architecture of one of the `machines`.
///
/// # Errors
/// The error names those machines.
pub fn check_arch<'a>(
    heads: &Heads,
    label: &str,
    machines: impl IntoIterator<Item = &'a Machine>,
) -> anyhow::Result<()> {
    let (_, Some(version)) = model::names::split(label) else { return Ok(()) };
    let machines: Vec<&Machine> = machines.into_iter().collect();
    for arch in arch::ALL.into_iter().filter(|arch| find_release(heads, label, Some(*arch)).is_err()) {
        let names = names(machines.iter().copied().filter(|machine| machine.arch == Some(arch)));
        ensure!(
            names.is_empty(),
            "{label} does not exist for {arch}, the architecture of {names}: make it with `--arch {} --version {version}`, \
             or select only the other machines",
            arch::debian(arch)
        );
    }
    Ok(())
}

/// Returns the `seen` machines, plus one entry for each listed machine that no node has seen.
///
/// Nodes have an entry for each NIC of a machine, and none for a machine without a MAC address.
/// Machines that no node has seen get the stage `unseen`.
pub fn complete(
    seen: Vec<Machine>,
    configuration: &Configuration,
    heads: &Heads,
    unseen: Stage,
) -> Vec<Machine> {
    let (mut machines, listed): (Vec<_>, Vec<_>) =
        seen.into_iter().partition(|machine| machine.stage != Stage::Unseen);
    let by_hardware = configuration.by_hardware().map(|(key, name)| (name, key.mac().map(Mac)));
    let configured = by_hardware.chain(configuration.names().map(|name| (name, None))).map(|(name, mac)| {
        Machine { name: name.to_owned(), mac, mark: marks::kind(heads, name), ..Machine::default() }
    });
    let mut names: HashSet<String> = machines.iter().map(|machine| machine.name.clone()).collect();
    for machine in listed.into_iter().chain(configured) {
        if names.insert(machine.name.clone()) {
            machines.push(Machine { stage: unseen, ..machine });
        }
    }
    machines
}

/// Changes the stage `Unseen` to `Unknown`, because a restarted node may have forgotten machines.
/// A machine without a MAC address, client identifier or UUID in `configuration` stays `Unseen`.
pub(crate) fn assume_forgotten(machines: &mut [Machine], configuration: &Configuration) {
    let identified = configuration.identified();
    for machine in machines {
        if machine.stage == Stage::Unseen && identified.contains(machine.name.as_str()) {
            machine.stage = Stage::Unknown;
        }
    }
}
