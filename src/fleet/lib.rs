//! The model of the whole fabric: the state of each machine, what needs a person, and why. No I/O and no clock.
//!
//! The status web page, `/fleet.json`, `status`, `config status`, `rollout status`, `explain` and the metrics all show this
//! model, so they always agree.
//!
//! | module | owns |
//! |---|---|
//! | [`facts`] | the input: the typed status of each machine, and all else that one node knows |
//! | [`assess`] | the one rule that says what is the matter with a machine |
//! | [`text`] | the words about machines: notes, causes, remedies, and those about rollouts |
//! | [`terminal`] | the layout of `status` and `explain` |
//! | [`overview`], [`images`], [`downloads`] | the counts, the problems, and the other summaries |
//! | [`explain`] | puts together how far one machine came, the likely causes, and what to do |
//! | `advice` | the types of causes and of suggested commands |
//! | [`addresses`] | the machines and devices that do not have their fixed address |
//! | [`boots`] | what one machine boots next |
//! | [`cold_start`] | the machines that would not come back after a power failure |
//! | `public` | what everybody may read of the facts |
//! | [`feed`] | what changed since a reader last asked |
//!
//! Field names are an interface: `docs/10-reference/04-routes.md` lists them.

pub mod addresses;
mod advice;
pub mod assess;
pub mod boots;
pub mod cold_start;
pub mod downloads;
pub mod explain;
pub mod facts;
pub mod feed;
pub mod images;
pub mod overview;
mod public;
#[cfg(test)]
mod situations;
pub mod terminal;
#[cfg(test)]
mod tests;
pub mod text;

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use config::configuration::names;
use fabric::trust::Arch;
use operator::marks::{Kind, Mark};
use serde::{Deserialize, Serialize};

use self::assess::{ConfigStatus, Finding, Findings};
use self::facts::{Condition, Facts, MachineStatus};

/// Longest list of names of a problem, in bytes.
const LONG_NAMES: usize = 60;

/// Seconds on the clock of one node. Only differences have a meaning: nodes need no correct clock.
pub type Time = i64;

/// The state of a machine. Those that need a person come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// A step of a boot or of a rollout failed, the machine reboots again and again, or a read of its root waits.
    Failed,
    /// The machine's boot does not advance, and the machine reports no reason.
    Silent,
    /// The machine ran, and its node no longer answers.
    Down,
    /// The machine waits to be admitted.
    Waiting,
    /// The machine runs, but a part of its configuration failed, its address differs, its node has a fault, or too few nodes
    /// keep its image.
    Misconfigured,
    /// The machine's boot advances.
    Booting,
    /// A rollout has taken the machine out of service.
    Upgrading,
    /// The machine's system runs.
    Running,
    /// The machine has started a third-party image or its local disk, so it runs no node.
    Foreign,
    /// An operator has switched the machine off, or said that it is off.
    Off,
    /// An operator has taken the machine out of service.
    Repair,
    /// The configuration lists the machine, but no node has seen it.
    Unseen,
    /// An operator's computer: a node that runs no image. It is not counted as a machine.
    Operator,
}

impl State {
    /// All states, in order.
    pub const ALL: [Self; 13] = [
        Self::Failed,
        Self::Silent,
        Self::Down,
        Self::Waiting,
        Self::Misconfigured,
        Self::Booting,
        Self::Upgrading,
        Self::Running,
        Self::Foreign,
        Self::Off,
        Self::Repair,
        Self::Unseen,
        Self::Operator,
    ];

    /// Returns the name in JSON, metrics and filters.
    pub fn name(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::Silent => "silent",
            Self::Down => "down",
            Self::Waiting => "waiting",
            Self::Misconfigured => "misconfigured",
            Self::Booting => "booting",
            Self::Upgrading => "upgrading",
            Self::Running => "running",
            Self::Foreign => "foreign",
            Self::Off => "off",
            Self::Repair => "repair",
            Self::Unseen => "unseen",
            Self::Operator => "operator",
        }
    }

    /// Whether a machine is likely to stay in this state until somebody acts.
    pub fn needs_person(self) -> bool {
        self < Self::Booting
    }
}

/// A machine as all views show it. Empty fields are left out of its JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// The machine's MAC address; if that is unknown, its name or the id of its node.
    pub id: String,
    /// The machine's name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub name: String,
    /// The machine's latest IPv4 address. Without IPv4, the number from which its IPv6 address follows.
    #[serde(default, skip_serializing_if = "is_default")]
    pub address: Option<Ipv4Addr>,
    /// The machine's IPv6 address.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ipv6: Option<Ipv6Addr>,
    /// Whether the machine has no IPv4.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ipv6_only: bool,
    /// The machine's state.
    pub state: State,
    /// When it came into this state or made its last step, if that is known.
    #[serde(default, skip_serializing_if = "is_default")]
    pub began: Option<Time>,
    /// When its kernel started, while it is up.
    #[serde(default, skip_serializing_if = "is_default")]
    pub booted: Option<Time>,
    /// `began`, or for some states the time of its last report.
    #[serde(default, skip_serializing_if = "is_default")]
    pub since: Option<Time>,
    /// Whether its node answers.
    #[serde(default, skip_serializing_if = "is_default")]
    pub online: bool,
    /// Whether its system runs. Its node answers, unless its service is just taking over.
    #[serde(default, skip_serializing_if = "is_default")]
    pub up: bool,
    /// The last stage of a boot that has not ended.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stage: String,
    /// How much of its root it has downloaded, until that is complete.
    #[serde(default, skip_serializing_if = "is_default")]
    pub percent: u8,
    /// A short phrase that is equal for machines in the same situation. If the machine needs a person, the phrase is in the
    /// past tense, so that it can follow one name or many.
    #[serde(default, skip_serializing_if = "is_default")]
    pub note: String,
    /// The error in the machine's own words.
    #[serde(default, skip_serializing_if = "is_default")]
    pub detail: String,
    /// Name and version of the image that the machine runs or loads.
    #[serde(default, skip_serializing_if = "is_default")]
    pub image: String,
    /// The machine's architecture, if the fabric has two.
    #[serde(default, skip_serializing_if = "is_default")]
    pub arch: Option<Arch>,
    /// Whether the machine would boot another version now.
    #[serde(default, skip_serializing_if = "is_default")]
    pub behind: bool,
    /// The machine's rack.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rack: String,
    /// The machine's groups.
    #[serde(default, skip_serializing_if = "is_default")]
    pub groups: Vec<String>,
    /// The mark that an operator has set on the machine.
    #[serde(default, skip_serializing_if = "is_default")]
    pub mark: Option<Mark>,
    /// The third-party image that it is to boot once, as `NAME@VERSION`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub next_boot: String,
    /// The kinds of its node's faults, the worst first.
    #[serde(default, skip_serializing_if = "is_default")]
    pub faults: Vec<String>,
    /// Why the machine would not boot after a power failure, and the remedy. The text follows the machine's name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cold_start: String,
    /// The machine's configuration, unless it is an operator's computer or another DHCP client.
    #[serde(default, skip_serializing_if = "is_default")]
    pub config: Option<ConfigStatus>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Machine {
    fn new(facts: &MachineStatus, finding: &Finding<'_>, now: Time) -> Self {
        let is_booting = !facts.is_running();
        let up =
            !is_booting && (facts.online || matches!(finding.state(), State::Running | State::Misconfigured));
        let time = |seconds: Option<u64>| seconds.map(|seconds| now.saturating_sub_unsigned(seconds));
        let began = time(finding.seconds(facts));
        Self {
            id: facts.id.clone(),
            name: facts.name.clone().unwrap_or_default(),
            address: facts.address,
            ipv6: facts.ipv6(),
            ipv6_only: !facts.families.has_ipv4(),
            state: finding.state(),
            began,
            booted: time(facts.uptime).filter(|_| up),
            since: if finding.has_no_beginning() { time(facts.age) } else { began },
            online: facts.online,
            up,
            stage: if is_booting && finding.state() != State::Foreign {
                facts.stage_name().to_owned()
            } else {
                String::new()
            },
            percent: if is_booting || facts.lazy.is_arriving { facts.percent } else { 0 },
            note: finding.note(facts),
            detail: finding.detail(facts),
            image: facts
                .system
                .as_ref()
                .map_or_default(|system| format!("{} {}", system.image, system.version).trim().to_owned()),
            arch: facts.arch,
            behind: facts.has(&Condition::Behind),
            rack: facts.rack.clone().unwrap_or_default(),
            groups: facts.groups.clone(),
            mark: facts.mark.clone(),
            next_boot: facts.next_boot.clone().unwrap_or_default(),
            faults: facts.faults().map(|fault| fault.kind.name().to_owned()).collect(),
            cold_start: facts.boot_obstacles().next().map_or_default(cold_start::note),
            config: None,
        }
    }

    /// Assesses a machine.
    fn assessed(status: &MachineStatus, findings: &Findings<'_>, now: Time) -> Self {
        let finding = findings.of(status);
        Self { config: findings.config(status, &finding), ..Self::new(status, &finding, now) }
    }

    /// Whether an operator has marked it as off or in repair. No command waits or fails for it.
    #[must_use]
    pub fn is_excused(&self) -> bool {
        self.mark.as_ref().is_some_and(|mark| mark.kind != Kind::On)
    }

    /// Whether somebody must act. An operator's computer always has the state `Operator`, so only its note shows a problem.
    pub fn needs_person(&self) -> bool {
        self.state.needs_person() || self.state == State::Operator && !self.note.is_empty()
    }

    /// Returns the address at which programs reach it.
    pub fn main_address(&self) -> Option<IpAddr> {
        if self.ipv6_only { self.ipv6.map(IpAddr::V6) } else { self.address.map(IpAddr::V4) }
    }

    /// Returns its name, else its id.
    pub fn label(&self) -> &str {
        if self.name.is_empty() { &self.id } else { &self.name }
    }
}

/// Returns all machines in the natural order of their names. Omits operators' computers that are offline and have no fault.
pub fn machines(facts: &Facts) -> Vec<Machine> {
    let findings = Findings::new(facts);
    let present = facts
        .machines
        .iter()
        .filter(|machine| machine.online || !machine.is_operator() || machine.faults().next().is_some());
    let mut all: Vec<_> = present.map(|machine| Machine::assessed(machine, &findings, facts.now)).collect();
    sort(&mut all);
    all
}

/// Sorts machines by the natural order of their names.
pub fn sort(machines: &mut [Machine]) {
    let sorted = names::sorted(machines.iter().map(Machine::label));
    let places: HashMap<String, usize> = sorted.into_iter().map(str::to_owned).zip(0..).collect();
    machines.sort_by_cached_key(|machine| (machine.name.is_empty(), places.get(machine.label()).copied()));
}

/// Groups the machines that need a person by their reason, the worst first.
fn by_reason<'a>(machines: &[&'a Machine]) -> BTreeMap<(State, &'a str), Vec<&'a Machine>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for machine in machines.iter().copied().filter(|machine| machine.needs_person()) {
        groups.entry((machine.state, machine.note.as_str())).or_default().push(machine);
    }
    groups
}

/// Returns the names of `machines` as ranges, `n[01-04,07]`, in about `length` bytes.
fn fold_within(machines: &[&Machine], length: usize) -> String {
    let (named, others): (Vec<&Machine>, Vec<&Machine>) =
        machines.iter().partition(|machine| !machine.name.is_empty());
    let [named, others] = [named, others].map(|part| Vec::from_iter(part.into_iter().map(Machine::label)));
    names::fold_within(&named, &others, length)
}
