//! Describes the memberships that follow from `admit = "listed"` in the configuration.

use config::configuration::Configuration;
use config::list;
use derive_more::Display;
use fabric::trust::Head;

use crate::plan::Planner;

/// Maximum number of machines that a line names.
const MAX_NAMED: usize = 20;

/// A note about the list.
#[derive(Debug, Clone, Display)]
#[display("{fact}: {}", first_of(machines))]
pub struct Note {
    /// What holds for the machines.
    pub fact: NoteKind,
    /// The names of the machines.
    pub machines: Vec<String>,
}

/// What the list does to machines.
#[derive(Debug, Clone, Copy, Display)]
#[expect(missing_docs, reason = "the text of each fact describes it")]
pub enum NoteKind {
    #[display("Note: the list admits only machines with `mac` and `uuid`, and not these")]
    NotIdentified,
    #[display("Note: these machines stay revoked until you admit them")]
    StayRevoked,
    #[display("Warning: anybody can guess the UUIDs of these machines from a MAC address")]
    Guessable,
    #[display("The list will admit")]
    Admitted,
    #[display("These machines lose their membership by the list")]
    Withdrawn,
    #[display("Warning: these running machines lose their membership by the list, and are disconnected")]
    Disconnected,
}

fn first_of(machines: &[String]) -> String {
    match machines.split_at_checked(MAX_NAMED) {
        Some((first, more)) if !more.is_empty() => format!("{} and {} more", first.join(", "), more.len()),
        _ => machines.join(", "),
    }
}

fn note<'a>(planner: &mut Planner<'_>, fact: NoteKind, machines: impl IntoIterator<Item = &'a str>) {
    let machines: Vec<String> = machines.into_iter().map(str::to_owned).collect();
    if !machines.is_empty() {
        planner.note(Note { fact, machines });
    }
}

/// Says whom the list of the configuration `next` admits, and what the `changes` of memberships mean.
pub(super) fn describe(
    planner: &mut Planner<'_>,
    next: &Configuration,
    changes: &[Head],
) -> anyhow::Result<()> {
    let heads = &planner.view.fabric.heads;
    if next.admits_listed() {
        let listed = list::machines(next);
        let names = next.names_in_order().into_iter();
        let (listed, others): (Vec<_>, Vec<_>) = names.partition(|name| listed.contains(name));
        note(planner, NoteKind::NotIdentified, others);
        note(planner, NoteKind::StayRevoked, listed.into_iter().filter(|name| list::is_revoked(heads, name)));
        note(planner, NoteKind::Guessable, list::guessable(next));
    }
    if !changes.is_empty() {
        let members = || changes.iter().filter_map(Head::membership);
        let admitted = members().filter(|(_, node)| node.is_some());
        note(planner, NoteKind::Admitted, admitted.map(|(member, _)| list::machine_name(member)));
        let presence = planner.view.lookups.presence()?;
        let holder = |member: &str| heads.get(&Head::member(member))?.head.membership()?.1;
        let losers = members().filter_map(|(member, _)| Some((list::machine_name(member), holder(member)?)));
        let (running, offline): (Vec<_>, Vec<_>) =
            losers.partition(|(_, node)| presence.online.contains(node));
        note(planner, NoteKind::Withdrawn, offline.into_iter().map(|(name, _)| name));
        note(planner, NoteKind::Disconnected, running.into_iter().map(|(name, _)| name));
    }
    Ok(())
}
