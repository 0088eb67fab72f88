//! The members and the waiting machines, as `member ls` shows them.

use config::list::{is_listed, machine_name};
use fleet::text::refusals;
use model::identity::{Identity, KeySource};
use model::text::Table;
use operator::members::{MemberStatus, Members, WaitingStatus, plain_name};
use operator::plan::members::WITHDRAWN_KEY;
use operator::publish::Fabric;
use serde::Serialize;

use super::identities::{self, Identities};
use crate::cli::target::TargetArgs;

/// A waiting machine. Field names are an interface.
#[derive(Debug, Serialize)]
struct Applicant<'a> {
    #[serde(flatten)]
    machine: &'a WaitingStatus,
    /// Where its key comes from; none if it does not say.
    source: Option<KeySource>,
    identity: Option<&'a Identity>,
    /// The machine that it claims to be, if that is or was a member.
    known_as: Option<&'a str>,
    /// Why the machine waits; `None` if no reason is known except that it is new.
    why: Option<String>,
    /// The command that admits the machine in place of `known_as`.
    command: Option<String>,
}

/// The output of `bootfabric member ls`. Field names are an interface.
#[derive(Debug, Serialize)]
pub(super) struct Listing<'a> {
    members: &'a [MemberStatus],
    waiting: Vec<Applicant<'a>>,
    #[serde(skip)]
    waiting_only: bool,
}

/// Reads the members of a fabric.
pub(super) fn read(target: &TargetArgs, fabric: &Fabric) -> anyhow::Result<Members> {
    let configuration = fabric.configuration(&fabric.settings()?).ok();
    let remembered = identities::remembered(&target.home()?);
    Members::of(fabric, configuration.as_deref(), target.presence(fabric)?, remembered)
}

/// Combines the members with the identities that the waiting machines have `reported`.
pub(super) fn listing<'a>(members: &'a Members, reported: &'a Identities, waiting_only: bool) -> Listing<'a> {
    let waiting =
        members.waiting.iter().map(|machine| applicant(members, machine, reported.get(&machine.node)));
    Listing {
        members: if waiting_only { &[] } else { &members.members },
        waiting: waiting.collect(),
        waiting_only,
    }
}

fn applicant<'a>(
    members: &'a Members,
    machine: &'a WaitingStatus,
    identity: Option<&'a Identity>,
) -> Applicant<'a> {
    let own_name = plain_name(&machine.name, machine.node);
    let known = predecessor(members, &own_name, &machine.mac);
    let known_as = known.map(|member| machine_name(&member.name));
    let noted = identity.and_then(|identity| {
        [&identity.problem, &identity.refusal].into_iter().find(|note| !note.is_empty())
    });
    let has_own_key =
        identity.is_some_and(|identity| !matches!(identity.source, KeySource::Memory | KeySource::List));
    // A key from `admit = "listed"` needs no operator. If its machine waits anyway, that key has been withdrawn.
    let is_withdrawn = identity.is_some_and(|identity| identity.source == KeySource::List);
    let revoked = members.revoked.get(&machine.node);
    let why = match known {
        _ if is_withdrawn => Some(WITHDRAWN_KEY.to_owned()),
        _ if revoked.is_some() => revoked.cloned(),
        _ if let Some((cause, remedy)) = machine.refusal.map(refusals::cause) => {
            Some(format!("{cause} {remedy}"))
        }
        None => noted.cloned(),
        Some(member) if member.live => Some(format!("another machine is running as {}", member.name)),
        Some(member) if member.node.is_none() => Some(format!("{} was revoked", member.name)),
        Some(member) if is_listed(&member.name) && has_own_key => {
            Some("the list admits only machines without a lasting key".to_owned())
        }
        Some(member) => {
            let why = identity.map(|identity| identity.why_changed(member.identity.as_ref()));
            let why = why.unwrap_or_else(|| "it does not say why".to_owned());
            Some(format!("{} has another key: {why}", machine_name(&member.name)))
        }
    };
    let can_replace = known.is_some_and(|member| !member.live && member.node.is_some());
    let mut command = None;
    if let Some(name) = known_as
        && can_replace
        && !is_withdrawn
        && revoked.is_none()
    {
        let rename = if name == own_name { String::new() } else { format!(" --name {name}") };
        command = Some(format!("bootfabric member admit {}{rename}", machine.node));
    }
    Applicant { machine, source: identity.map(|identity| identity.source), identity, known_as, why, command }
}

/// Finds the member with this name, else with this MAC address. A running one comes first, a revoked one last.
fn predecessor<'a>(members: &'a Members, name: &str, mac: &str) -> Option<&'a MemberStatus> {
    let best = |is_meant: &dyn Fn(&MemberStatus) -> bool| {
        members
            .members
            .iter()
            .filter(|member| is_meant(member))
            .min_by_key(|member| (!member.live, member.node.is_none()))
    };
    best(&|member| machine_name(&member.name) == name).or_else(|| {
        best(&|member| {
            !mac.is_empty() && member.identity.as_ref().is_some_and(|identity| identity.mac == mac)
        })
    })
}

impl Listing<'_> {
    pub(super) fn lines(&self) -> Vec<String> {
        let source = |source: Option<KeySource>| {
            source.map_or("key of unknown source".into(), |source| source.to_string())
        };
        let mut lines = Vec::new();
        if !self.waiting_only {
            lines.push(format!("members ({})", self.members.len()));
            let mut table = Table::indented();
            for member in self.members {
                let (id, state, key) = match member.node {
                    Some(node) => {
                        let state = if member.live { "online" } else { "offline" };
                        (node.0.short(), state, format!(", {}", source(member.source)))
                    }
                    None => ("-".into(), "revoked", String::new()),
                };
                let admitter = if member.operator.is_empty() { "voucher" } else { &member.operator };
                table.row(&[&member.name, &id, &format!("{state}, by {admitter}{key}")]);
                if let Some(identity) = &member.identity
                    && !identity.problem.is_empty()
                {
                    table.note(format!("Warning: {}", identity.problem));
                }
            }
            lines.extend(table.lines());
            lines.push(String::new());
        }
        lines.push(format!("waiting ({})", self.waiting.len()));
        let mut table = Table::indented();
        for waiting in &self.waiting {
            let WaitingStatus { node, name, mac, address, .. } = waiting.machine;
            table.row(&[name, address, mac, node, &source(waiting.source)]);
            if let Some(why) = &waiting.why {
                table.note(why);
            }
            if let Some(command) = &waiting.command {
                table.note(format!("if you expect that: {command}"));
            }
        }
        lines.extend(table.lines());
        lines
    }
}

#[cfg(test)]
mod tests {
    use fabric::id::{Hash, NodeId};

    use super::*;

    #[test]
    fn a_known_machine_with_another_key_is_explained_and_needs_one_command() {
        let old = NodeId(Hash::of(b"old"));
        let new = NodeId(Hash::of(b"new"));
        let mac = "52:54:00:00:00:01";
        let before = Identity { source: KeySource::Tpm, mac: mac.into(), ..Identity::default() };
        let reported = Identities::from([(new, Identity { secure_boot: true, ..before.clone() })]);
        let member = MemberStatus {
            name: "n1".into(),
            node: Some(old),
            identity: Some(before),
            ..MemberStatus::default()
        };
        let notes = |member: &MemberStatus, name: &str, mac: &str| {
            let machine = WaitingStatus {
                refusal: None,
                node: new,
                name: name.into(),
                mac: mac.into(),
                address: [10, 0, 0, 1].into(),
            };
            let members =
                Members { members: vec![member.clone()], waiting: vec![machine], ..Members::default() };
            let lines = listing(&members, &reported, true).lines();
            assert!(lines[1].ends_with("key from the TPM"), "{lines:?}");
            lines[2..].iter().map(|line| line.trim().to_owned()).collect::<Vec<_>>()
        };
        let why = "n1 has another key: Secure Boot was switched on".to_owned();
        let command = format!("if you expect that: bootfabric member admit {new}");
        assert_eq!(notes(&member, "N1", ""), [why.clone(), command.clone()]);
        assert_eq!(notes(&member, "node-1", mac), [why, format!("{command} --name n1")]);
        assert!(notes(&member, "n2", "").is_empty());
        let running = MemberStatus { live: true, ..member.clone() };
        assert_eq!(notes(&running, "n1", mac), ["another machine is running as n1"]);
        assert_eq!(notes(&MemberStatus { node: None, ..member }, "n1", mac), ["n1 was revoked"]);
    }
}
