//! Summarizes from which nodes machines have downloaded their roots.
//!
//! To keep the summary small, senders and receivers are grouped into *parts*: single machines, racks, or ranges of either.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::Ipv4Addr;

use config::configuration::names::{fold, sorted};
use model::units::counted;
use serde::{Deserialize, Serialize};

use crate::facts::MachineStatus;

/// Most machines or racks that are listed apart. More are joined to ranges.
const MAX_PARTS: usize = 16;
/// Most operators' computers that are listed apart.
const MAX_OPERATOR_PARTS: usize = 2;
/// The share of all downloaded data whose senders must be known, in percent, for a figure to count as complete.
const COMPLETE: u64 = 97;
/// The part for senders that have left, or that have no rack.
const OTHERS: &str = "others";

/// Where machines got their roots.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Downloads {
    /// How much an operator's computer sent, else the busiest node; empty if no machine has reported.
    pub sentence: String,
    /// Whether each part is one machine. Otherwise it is a rack, or a range of racks or machines.
    pub by_machine: bool,
    /// The names of the parts. Operators' computers come first.
    pub parts: Vec<String>,
    /// Sender and receiver as indexes into `parts`, and the percent of one root that was sent.
    pub flows: Vec<(usize, usize, u64)>,
}

impl Downloads {
    pub(crate) fn new(machines: &[MachineStatus]) -> Self {
        let receivers: Vec<_> = machines.iter().filter(|machine| !machine.sources.is_empty()).collect();
        // An address belongs to the machine that is online, if there is one.
        let (online, offline): (Vec<_>, Vec<_>) = machines.iter().partition(|machine| machine.online);
        let at: HashMap<Ipv4Addr, &MachineStatus> = offline
            .into_iter()
            .chain(online)
            .filter_map(|machine| Some((machine.address?, machine)))
            .collect();
        let mut sent = BTreeMap::<Ipv4Addr, u64>::new();
        for (address, percent) in receivers.iter().flat_map(|machine| &machine.sources) {
            *sent.entry(*address).or_default() += u64::from(*percent);
        }
        let is_origin = |address: &Ipv4Addr| at.get(address).is_some_and(|machine| machine.is_operator());
        let Some((top, most)) = sent.iter().max_by_key(|(address, percent)| (is_origin(address), **percent))
        else {
            return Self::default();
        };
        let downloaded: u64 = receivers.iter().map(|machine| u64::from(machine.percent)).sum();
        let is_complete = sent.values().sum::<u64>() * 100 >= downloaded * COMPLETE;
        let sentence = format!(
            "{} sent {}{} {}.{} copies of the root for {}.",
            at.get(top).map_or_else(|| top.to_string(), |machine| machine.label().to_owned()),
            if is_origin(top) { "" } else { "the most: " },
            if is_complete { "about" } else { "at least" },
            most / 100,
            most / 10 % 10,
            counted(receivers.len(), "machine"),
        );

        let senders = sent.keys().filter_map(|address| at.get(address).copied());
        let parts = Parts::new(&senders.chain(receivers.iter().copied()).collect::<Vec<_>>());
        let mut flows = BTreeMap::<(usize, usize), u64>::new();
        for receiver in receivers {
            let to = parts.of(Some(receiver));
            for (address, percent) in &receiver.sources {
                *flows.entry((parts.of(at.get(address).copied()), to)).or_default() += u64::from(*percent);
            }
        }
        let Parts { mut names, by_machine, .. } = parts;
        // A machine without a part has the index after the last one.
        let unnamed = names.len();
        if flows.keys().any(|(from, to)| *from == unnamed || *to == unnamed) {
            names.push(OTHERS.to_owned());
        }
        let flows = flows.into_iter().map(|((from, to), percent)| (from, to, percent)).collect();
        Self { sentence, by_machine, parts: names, flows }
    }
}

/// The parts into which machines are summed up.
struct Parts<'a> {
    names: Vec<String>,
    by_machine: bool,
    by_rack: bool,
    /// The part of each operator's computer.
    operators: HashMap<&'a str, usize>,
    /// The part of each rack, or of each machine.
    nodes: HashMap<&'a str, usize>,
}

impl<'a> Parts<'a> {
    fn new(machines: &[&'a MachineStatus]) -> Self {
        let (operators, nodes): (Vec<&MachineStatus>, Vec<_>) =
            machines.iter().partition(|machine| machine.is_operator());
        let computers = distinct(operators.iter().map(|machine| machine.label()));
        let labels = distinct(nodes.iter().map(|machine| machine.label()));
        let racks = distinct(nodes.iter().filter_map(|machine| machine.rack.as_deref()));
        let by_machine = labels.len() <= MAX_PARTS;
        let by_rack = !by_machine && racks.len() > 1;
        let mut names = Vec::new();
        let operators = add_parts(&mut names, &computers, MAX_OPERATOR_PARTS);
        let nodes = add_parts(&mut names, if by_rack { &racks } else { &labels }, MAX_PARTS);
        Self { names, by_machine, by_rack, operators, nodes }
    }

    /// Returns the part of a machine; the one after the last for [`OTHERS`].
    fn of(&self, machine: Option<&MachineStatus>) -> usize {
        let part = machine.and_then(|machine| match (machine.is_operator(), self.by_rack) {
            (true, _) => self.operators.get(machine.label()),
            (false, true) => self.nodes.get(machine.rack.as_deref()?),
            (false, false) => self.nodes.get(machine.label()),
        });
        part.copied().unwrap_or(self.names.len())
    }
}

/// Returns each name that is not empty once, in natural order.
fn distinct<'a>(names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    sorted(names.filter(|name| !name.is_empty()).collect::<BTreeSet<_>>().into_iter())
}

/// Divides `keys` into at most `most` ranges, and appends their names to `parts`. Returns the part of each key.
fn add_parts<'a>(parts: &mut Vec<String>, keys: &[&'a str], most: usize) -> HashMap<&'a str, usize> {
    let mut indexes = HashMap::new();
    for range in keys.chunks(keys.len().div_ceil(most).max(1)) {
        indexes.extend(range.iter().map(|key| (*key, parts.len())));
        parts.push(match range {
            [first, .., last] => {
                let folded = fold(range.iter().copied());
                let ends = format!("{first} to {last}");
                if folded.len() <= ends.len() { folded } else { ends }
            }
            one => one.concat(),
        });
    }
    indexes
}
