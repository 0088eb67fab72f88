//! The sentence that sums up the fabric, or some of its machines.

use model::units::counted;
use operator::cold_start::ObstacleKind;
use operator::conflicts::Conflict;

use super::notes::DIFFERS;
use super::rollout_summary::{RolloutState, RolloutSummary};
use crate::addresses::{self, Difference};
use crate::cold_start::Unbootable;
use crate::facts::Facts;
use crate::images::{ImageCopies, Risk};
use crate::{LONG_NAMES, Machine, State, by_reason, fold_within};

/// The placeholder on the public page for a text that only members may read.
pub const FOR_MEMBERS: &str = "see `bootfabric explain` on a node";

/// Most problems that the sentence names.
const MAX_CLAUSES: usize = 3;
/// Longest list of names in the sentence, in bytes. The number of machines replaces a longer list.
const SHORT_NAMES: usize = 24;
/// The sentence of a node that knows nothing of the machines, because it has lost its peers.
pub const LOST_PEERS: &str = "This node has not found its earlier peers; if machines are running, name one with `bootfabric up --peer ADDRESS`.";
/// What a node without peers adds if machines seem to be down. The cause may be its own link.
const NO_PEERS: &str = "This node has no peers; if machines are running, check its link.";
/// What a node adds if the site's server answers no machine.
const WAITING_FOR_SITE: &str = "Machines wait for the site's DHCP server, which gives them no address.";

/// Says how many of all `machines` are up, and what needs a person.
pub(crate) fn of_fabric(facts: &Facts, machines: &[&Machine], rollouts: &[RolloutSummary]) -> String {
    let knows_none = machines.iter().all(|machine| matches!(machine.state, State::Operator | State::Unseen));
    let sentence = with_lost_images(sentence(machines, rollouts, facts.dhcp.no_responder), &facts.images);
    let sentence = with_conflicts(with_devices(sentence, &facts.addresses), &facts.conflicts);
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
            sentence = format!("{sentence} {count} addresses have two holders: `status --long` names them.");
        }
    }
    if facts.lost_peers && knows_none {
        LOST_PEERS.to_owned()
    } else if facts.lost_peers && machines.iter().filter(|machine| machine.state == State::Down).count() > 1 {
        format!("{sentence} {NO_PEERS}")
    } else {
        sentence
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

/// Appends a clause about the images of which no node has a copy.
fn with_lost_images(sentence: String, images: &[ImageCopies]) -> String {
    let lost: Vec<_> = images.iter().filter(|image| image.risk == Some(Risk::NoCopy)).collect();
    let start = sentence.trim_end_matches('.');
    match lost.as_slice() {
        [] => sentence,
        [only] => format!("{start}; no node has the image {}.", only.image),
        all => format!("{start}; no node has {} of the images.", all.len()),
    }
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
        let mut names = fold_within(alike, usize::MAX);
        if names.len() > SHORT_NAMES {
            names = counted(alike.len(), "machine");
        }
        match alike.as_slice() {
            [only] if *note == addresses::NOTE => clauses.push(format!("{names} {}", only.detail)),
            [_, _, ..] if let Some(entries) = note.strip_prefix(DIFFERS) => {
                clauses.push(format!("{names} differ: {entries}"));
            }
            _ => clauses.push(format!("{names} {note}")),
        }
    }
    match reasons.values().skip(MAX_CLAUSES).map(Vec::len).sum() {
        0_usize => {}
        1 => clauses.push("1 more needs a person".to_owned()),
        more => clauses.push(format!("{more} more need a person")),
    }
    let halted =
        rollouts.iter().filter(|rollout| matches!(rollout.state, RolloutState::Stuck | RolloutState::Paused));
    clauses.extend(
        halted
            .take(MAX_CLAUSES)
            .map(|rollout| format!("the rollout of {} is {}", rollout.scope, rollout.state.name())),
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

/// Appends a clause about devices (switches, PDUs, BMCs) that do not have their fixed address.
/// The sentence already names the machines among the `differences`.
fn with_devices(sentence: String, differences: &[Difference]) -> String {
    let devices: Vec<_> = differences.iter().filter(|difference| difference.device).collect();
    let start = sentence.trim_end_matches('.');
    match devices.as_slice() {
        [] => sentence,
        [only] => format!("{start}; {} does not have its fixed address.", only.name),
        all => format!("{start}; {} devices do not have their fixed addresses.", all.len()),
    }
}

/// Appends a clause about the machines that would not boot again.
///
/// Skips the case that no node boots machines, which the sentence already reports.
/// Also skips machines that have rolled back configuration entries (`UndoneEntries`), because they do boot.
fn with_unbootable(sentence: String, all: &[Unbootable]) -> String {
    let mut own = all.iter().filter(|unbootable| {
        !matches!(
            unbootable.obstacle,
            ObstacleKind::NoBootServer | ObstacleKind::DhcpStopped | ObstacleKind::UndoneEntries
        )
    });
    let start = sentence.trim_end_matches('.');
    match (own.next(), own.next()) {
        (None, _) => sentence,
        (Some(only), None) => format!("{start}; {} would not boot again.", only.names),
        (Some(_), Some(_)) => format!("{start}; some machines would not boot again."),
    }
}
