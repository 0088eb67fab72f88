//! The fabric at a glance: one sentence, the counts, and what needs a person. Its size is bounded.

use std::collections::BTreeMap;

use operator::conflicts::Conflict;
use serde::{Deserialize, Serialize};

use crate::addresses::{self, Difference};
use crate::advice::{Command, command_name};
use crate::assess::Findings;
use crate::cold_start::{self, Unbootable};
use crate::downloads::Downloads;
use crate::facts::Facts;
use crate::images::{ImageCopies, Risk};
use crate::text::rollout_summary::{self, RolloutState, RolloutSummary};
use crate::text::{sentence, withheld};
use crate::{LONG_NAMES, Machine, State, Time, by_reason, fold_within};

/// Most problems that are listed.
const MAX_PROBLEMS: usize = 20;

/// The fabric at a glance.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overview {
    /// Name of the fabric.
    pub fabric: String,
    /// Name of the node that answers.
    pub node: String,
    /// The URLs of some other nodes that serve the status web page.
    pub others: Vec<String>,
    /// How many machines are up, and what needs a person.
    pub sentence: String,
    /// The generation of the active configuration, as far as this node has applied it.
    #[serde(default)]
    pub generation: u64,
    /// The generation of the candidate configuration that machines are getting in waves.
    #[serde(default)]
    pub in_waves: Option<u64>,
    /// Whether this node has lost all its peers, and the likely cause is its own link. It cannot judge machines then.
    #[serde(default)]
    pub cut_off: bool,
    /// How many machines are in each state.
    pub counts: BTreeMap<State, usize>,
    /// How many machines that are up have a configuration error, whatever their state.
    pub config_errors: usize,
    /// How many machines that are up differ from their configuration, whatever their state.
    #[serde(default)]
    pub drifted: usize,
    /// How many machines and operators' computers have each kind of fault. Those in repair do not count.
    #[serde(default)]
    pub faults: BTreeMap<String, usize>,
    /// The first problems, the worst first.
    pub problems: Vec<Problem>,
    /// The first changes that operators made without knowing of each other.
    #[serde(default)]
    pub conflicts: Vec<Conflict>,
    /// The total number of conflicts, including those that `conflicts` omits.
    #[serde(default)]
    pub conflict_count: usize,
    /// The first machines and devices that do not have their fixed address.
    #[serde(default)]
    pub address_differences: Vec<Difference>,
    /// The total number of address differences, including those that `address_differences` omits.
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
    /// The total number of machines that would not come back after a power failure.
    #[serde(default)]
    pub unbootable_count: usize,
    /// The first warnings about versions that only some firmware would refuse, and one about unknown machines.
    /// They need no person.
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
    /// The machines' state.
    pub state: State,
    /// What happened to the machines.
    pub note: String,
    /// The machines' names as ranges, shortened if necessary.
    pub names: String,
    /// How many machines there are.
    pub count: usize,
    /// When the problem began for the first of the machines; `None` if that is not known.
    pub since: Option<Time>,
    /// The id of one of the machines.
    pub machine: String,
    /// The details that `machine` itself has reported.
    pub detail: String,
    /// The command that explains that machine.
    pub command: Command,
}

impl Overview {
    /// Summarizes the `machines` that follow from `facts`.
    pub fn new(facts: &Facts, machines: &[&Machine]) -> Self {
        let count = |state| machines.iter().filter(|machine| machine.state == state).count();
        let rollouts = rollout_summary::summaries(&facts.rollouts);
        let mut problems = problems(machines);
        problems.truncate(MAX_PROBLEMS);
        let sentence = sentence::of_fabric(facts, machines, &rollouts);
        let boot_warnings = facts.boot_warnings.iter().take(cold_start::MAX_LISTED).cloned();
        Self {
            fabric: facts.fabric.clone(),
            node: facts.node.clone(),
            others: facts.others.clone(),
            sentence,
            generation: facts.generation,
            in_waves: Findings::new(facts).in_waves(),
            cut_off: facts.lost_peers && (facts.has_network_fault || count(State::Down) > 1),
            counts: State::ALL.into_iter().map(|state| (state, count(state))).collect(),
            config_errors: facts.machines.iter().filter(|machine| machine.config_error().is_some()).count(),
            drifted: facts.machines.iter().filter(|machine| machine.drift().is_some()).count(),
            faults: count_faults(machines),
            problems,
            conflicts: facts.conflicts.iter().take(MAX_PROBLEMS).cloned().collect(),
            conflict_count: facts.conflicts.len(),
            address_differences: facts.addresses.iter().take(addresses::MAX_LISTED).cloned().collect(),
            address_difference_count: facts.addresses.len(),
            rollouts,
            images: facts.images.clone(),
            cold_start: facts.cold_start.iter().take(cold_start::MAX_LISTED).cloned().collect(),
            unbootable_count: facts
                .machines
                .iter()
                .filter(|machine| machine.boot_obstacles().next().is_some())
                .count(),
            boot_warnings: boot_warnings.chain(withheld::summary(&facts.machines)).collect(),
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

fn count_faults(machines: &[&Machine]) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for kind in
        machines.iter().filter(|machine| machine.state != State::Repair).flat_map(|machine| &machine.faults)
    {
        *counts.entry(kind.clone()).or_default() += 1;
    }
    counts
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
