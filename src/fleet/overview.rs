//! The fabric at a glance: one sentence, the counts, and what needs a person. Its size is bounded.

use std::collections::BTreeMap;

use model::units::counted;
use operator::conflicts::Conflict;
use serde::{Deserialize, Serialize};

use crate::addresses::{self, Difference};
use crate::advice::{Command, command_name};
use crate::cold_start::{self, Unbootable, with_unbootable};
use crate::downloads::Downloads;
use crate::facts::Facts;
use crate::images::{ImageCopies, Risk};
use crate::rollouts::{self, RolloutState, RolloutSummary};
use crate::{Machine, State, Time, fold, fold_within};

/// Most problems that are listed.
const MAX_PROBLEMS: usize = 20;
/// Most problems that the sentence names.
const MAX_CLAUSES: usize = 3;
/// Longest list of names in the sentence, in bytes. It counts the machines of a longer one.
const SHORT_NAMES: usize = 24;
/// Longest list of names of a problem, in bytes.
const LONG_NAMES: usize = 60;
/// The sentence of a node that knows nothing of the machines, because it has lost its peers.
pub const LOST_PEERS: &str = "This node has not found its earlier peers; if machines are running, name one with `bootfabric up --peer ADDRESS`.";
/// What a node without peers adds if machines seem to be down. The cause may be its own link.
const NO_PEERS: &str = "This node has no peers; if machines are running, check its link.";
/// What a node adds if the site's server answers no machine.
const WAITING_FOR_SITE: &str = "Machines wait for the site's DHCP server, which gives them no address.";

/// The fabric at a glance.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overview {
    /// Name of the fabric.
    pub fabric: String,
    /// Name of the node that answers.
    pub node: String,
    /// The URLs of some other nodes that serve the page.
    pub others: Vec<String>,
    /// How many machines are up, and what needs a person.
    pub sentence: String,
    /// How many machines are in each state.
    pub counts: BTreeMap<State, usize>,
    /// How many machines that are up have a configuration error, whatever their state.
    pub config_errors: usize,
    /// How many machines and operators' computers have each kind of fault. Those in repair do not count.
    #[serde(default)]
    pub faults: BTreeMap<String, usize>,
    /// The first problems, the worst first.
    pub problems: Vec<Problem>,
    /// The first changes that operators made without knowing of each other.
    #[serde(default)]
    pub conflicts: Vec<Conflict>,
    /// The number of all of them.
    #[serde(default)]
    pub conflict_count: usize,
    /// The first machines and devices that do not have their fixed address.
    #[serde(default)]
    pub address_differences: Vec<Difference>,
    /// The number of all of them.
    #[serde(default)]
    pub address_difference_count: usize,
    /// The rollouts that are not over.
    pub rollouts: Vec<RolloutSummary>,
    /// The images in use, with their copies.
    #[serde(default)]
    pub images: Vec<ImageCopies>,
    /// The first reasons why machines would not come back after a power failure.
    #[serde(default)]
    pub cold_start: Vec<Unbootable>,
    /// The number of all such machines.
    #[serde(default)]
    pub unbootable_count: usize,
    /// The first warnings about versions that only some firmware would refuse. They need no person.
    #[serde(default)]
    pub boot_warnings: Vec<String>,
    /// Whether machines ask for addresses, and get none from the site's DHCP server.
    #[serde(default)]
    pub waiting_for_site: bool,
    /// Another DHCP server that gives addresses in a subnet with `dhcp = "fabric"`.
    #[serde(default)]
    pub other_server: Option<std::net::Ipv4Addr>,
    /// The router that machines get, if no host answers for it. Only an operator's node checks that.
    #[serde(default)]
    pub silent_router: Option<std::net::Ipv4Addr>,
    /// Where machines got their roots.
    pub downloads: Downloads,
}

/// Machines that need a person for the same reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// Their state.
    pub state: State,
    /// What happened to them.
    pub note: String,
    /// Their names as ranges, shortened if necessary.
    pub names: String,
    /// How many machines there are.
    pub count: usize,
    /// When the problem began for the first of the machines; `None` if that is not known.
    pub since: Option<Time>,
    /// The id of one of them.
    pub machine: String,
    /// That machine's own words.
    pub detail: String,
    /// The command that explains that machine.
    pub command: Command,
}

impl Overview {
    /// Summarizes the `machines` that follow from `facts`.
    pub fn new(facts: &Facts, machines: &[&Machine]) -> Self {
        let count = |state| machines.iter().filter(|machine| machine.state == state).count();
        let rollouts = rollouts::summaries(&facts.rollouts);
        let mut problems = problems(machines);
        problems.truncate(MAX_PROBLEMS);
        let knows_none = machines.iter().all(|it| matches!(it.state, State::Operator | State::Unseen));
        let sentence =
            with_lost_images(sentence(machines, &rollouts, facts.dhcp.no_responder), &facts.images);
        let sentence = with_conflicts(addresses::with_devices(sentence, &facts.addresses), &facts.conflicts);
        let mut sentence = with_unbootable(sentence, &facts.cold_start);
        if facts.dhcp.waits_for_site {
            sentence = format!("{sentence} {WAITING_FOR_SITE}");
        }
        if let Some(server) = facts.dhcp.rival {
            sentence = format!("{sentence} The DHCP server {server} gives addresses too: stop it.");
        }
        match facts.dhcp.address_conflicts {
            0 => {}
            1 => sentence.push_str(" One address has two holders: `status --long` names them."),
            count => {
                sentence =
                    format!("{sentence} {count} addresses have two holders: `status --long` names them.");
            }
        }
        Self {
            fabric: facts.fabric.clone(),
            node: facts.node.clone(),
            others: facts.others.clone(),
            sentence: if facts.lost_peers && knows_none {
                LOST_PEERS.to_owned()
            } else if facts.lost_peers && count(State::Down) > 1 {
                format!("{sentence} {NO_PEERS}")
            } else {
                sentence
            },
            counts: State::ALL.into_iter().map(|state| (state, count(state))).collect(),
            config_errors: facts.machines.iter().filter(|machine| machine.has_config_error()).count(),
            faults: count_faults(machines),
            problems,
            conflicts: facts.conflicts.iter().take(MAX_PROBLEMS).cloned().collect(),
            conflict_count: facts.conflicts.len(),
            address_differences: facts.addresses.iter().take(addresses::MAX_LISTED).cloned().collect(),
            address_difference_count: facts.addresses.len(),
            rollouts,
            images: facts.images.clone(),
            cold_start: facts.cold_start.iter().take(cold_start::MAX_LISTED).cloned().collect(),
            unbootable_count: facts.machines.iter().filter(|it| !it.boot_obstacles.is_empty()).count(),
            boot_warnings: facts.boot_warnings.iter().take(cold_start::MAX_LISTED).cloned().collect(),
            waiting_for_site: facts.dhcp.waits_for_site,
            other_server: facts.dhcp.rival,
            silent_router: facts.dhcp.silent_router,
            downloads: Downloads::new(&facts.machines),
        }
    }

    /// Whether a machine, a conflict, a rollout, an image, the site's server or the next cold start needs a person.
    pub fn needs_person(&self) -> bool {
        !self.problems.is_empty()
            || self.waiting_for_site
            || self.other_server.is_some()
            || self.conflict_count > 0
            || !self.cold_start.is_empty()
            || self.rollouts.iter().any(|rollout| rollout.state == RolloutState::Stuck)
            || self.images.iter().any(|image| image.risk == Some(Risk::NoCopy))
    }
}

/// Adds the conflicts to a sentence.
fn with_conflicts(sentence: String, conflicts: &[Conflict]) -> String {
    let start = sentence.trim_end_matches('.');
    match conflicts {
        [] => sentence,
        [only] if only.subject.len() <= LONG_NAMES => {
            format!("{start}; there are two changes of {}.", only.subject)
        }
        _ => format!("{start}; changes by operators are in conflict."),
    }
}

fn count_faults(machines: &[&Machine]) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for kind in machines.iter().filter(|it| it.state != State::Repair).flat_map(|it| &it.faults) {
        *counts.entry(kind.clone()).or_default() += 1;
    }
    counts
}

/// Adds the images that no node has to a sentence.
fn with_lost_images(sentence: String, images: &[ImageCopies]) -> String {
    let lost: Vec<_> = images.iter().filter(|image| image.risk == Some(Risk::NoCopy)).collect();
    let start = sentence.trim_end_matches('.');
    match lost.as_slice() {
        [] => sentence,
        [only] => format!("{start}; no node has the image {}.", only.image),
        all => format!("{start}; no node has {} of the images.", all.len()),
    }
}

/// Groups the machines that need a person by their reason, the worst first.
fn by_reason<'a>(machines: &[&'a Machine]) -> BTreeMap<(State, &'a str), Vec<&'a Machine>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for machine in machines.iter().copied().filter(|machine| machine.needs_person()) {
        groups.entry((machine.state, machine.note.as_str())).or_default().push(machine);
    }
    groups
}

/// Returns all problems of these machines, the worst first.
pub(crate) fn problems(machines: &[&Machine]) -> Vec<Problem> {
    let problem = |((state, note), alike): ((State, &str), Vec<&Machine>)| {
        let first = alike.first()?;
        let line = format!("sudo bootfabric explain {}", command_name(&first.name, &first.id));
        let is_shared = first.detail.is_empty() || alike.iter().all(|machine| machine.detail == first.detail);
        Some(Problem {
            state,
            note: note.to_owned(),
            names: fold_within(&alike, LONG_NAMES),
            count: alike.len(),
            since: alike.iter().filter_map(|machine| machine.since).min(),
            machine: first.id.clone(),
            detail: if is_shared {
                first.detail.clone()
            } else {
                format!("{}: {}", first.label(), first.detail)
            },
            command: Command::new("Show the likely causes", line),
        })
    };
    by_reason(machines).into_iter().filter_map(problem).collect()
}

/// Says how many of these machines are up, and what needs a person.
fn sentence(machines: &[&Machine], rollouts: &[RolloutSummary], no_responder: bool) -> String {
    let start = match without_operators(machines).as_slice() {
        [] => "No machine has booted yet".to_owned(),
        [only] if only.up => "The only machine is up".to_owned(),
        [only] if only.state == State::Foreign => "No machine runs a node".to_owned(),
        [_] => "The only machine is not up".to_owned(),
        several => how_many_are_up(several, "machines"),
    };
    with_clauses(start, machines, rollouts, no_responder)
}

/// Sums up the `machines` that somebody has selected. The fabric may have others.
pub fn sentence_about_some(machines: &[&Machine]) -> String {
    let start = match without_operators(machines).as_slice() {
        [] => "Only operators' computers match".to_owned(),
        [only] if only.up => format!("{} is up", only.label()),
        [only] if only.state == State::Foreign => format!("{} runs no node", only.label()),
        [only] => format!("{} is not up", only.label()),
        several => how_many_are_up(several, "selected machines"),
    };
    with_clauses(start, machines, &[], false)
}

fn without_operators<'a>(machines: &[&'a Machine]) -> Vec<&'a Machine> {
    machines.iter().copied().filter(|machine| machine.state != State::Operator).collect()
}

fn how_many_are_up(machines: &[&Machine], noun: &str) -> String {
    let all = machines.len();
    match machines.iter().filter(|machine| machine.up).count() {
        up if up == all => format!("All {all} {noun} are up"),
        1 => format!("1 of {all} {noun} is up"),
        up => format!("{up} of {all} {noun} are up"),
    }
}

/// Continues the `start` of a sentence with what needs a person, or else with why machines are not up.
fn with_clauses(
    start: String,
    machines: &[&Machine],
    rollouts: &[RolloutSummary],
    no_responder: bool,
) -> String {
    let count = |state| machines.iter().filter(|machine| machine.state == state).count();
    let mut clauses = vec![start];
    let reasons = by_reason(machines);
    for ((_, note), alike) in reasons.iter().take(MAX_CLAUSES) {
        let mut names = fold(alike);
        if names.len() > SHORT_NAMES {
            names = counted(alike.len(), "machine");
        }
        match alike.as_slice() {
            [only] if *note == addresses::NOTE => clauses.push(format!("{names} {}", only.detail)),
            _ => clauses.push(format!("{names} {note}")),
        }
    }
    match reasons.values().skip(MAX_CLAUSES).map(Vec::len).sum() {
        0_usize => {}
        1 => clauses.push("1 more needs a person".to_owned()),
        more => clauses.push(format!("{more} more need a person")),
    }
    let halted = rollouts.iter().filter(|it| matches!(it.state, RolloutState::Stuck | RolloutState::Paused));
    clauses.extend(
        halted.take(MAX_CLAUSES).map(|it| format!("the rollout of {} is {}", it.group, it.state.name())),
    );
    if no_responder {
        clauses.push("no node boots machines".to_owned());
    }
    if clauses.len() == 1 {
        for (state, words) in [
            (State::Foreign, "on a foreign image"),
            (State::Off, "off on purpose"),
            (State::Repair, "in repair"),
        ] {
            match count(state) {
                0 => {}
                1 => clauses.push(format!("1 is {words}")),
                count => clauses.push(format!("{count} are {words}")),
            }
        }
        match count(State::Booting) {
            0 => {}
            1 => clauses.push("1 is booting".to_owned()),
            booting => clauses.push(format!("{booting} are booting")),
        }
    }
    clauses.join("; ") + "."
}
