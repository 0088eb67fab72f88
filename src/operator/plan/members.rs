//! The plans that change the members of a fabric.
//!
//! "The list" means admission by `admit = "listed"`, which gives a listed machine a key and the membership `NAME.listed`.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use anyhow::{bail, ensure};
use config::configuration::Configuration;
use config::list::{self, Secret};
use derive_more::Display;
use fabric::id::{Hash, NodeId};
use fabric::trust::Head;
use linux::mac::Mac;
use model::families::number_in;
use model::identity::{Identity, KeepIdentity, KeySource};
use model::kernel_cmdline::value::mac_in_default_name;

use crate::machines::Stage;
use crate::members::{
    Members, WaitingStatus, all_waiting, choose, displaced, plain_name, refuse_running,
    refuse_running_by_list, to_revoke,
};
use crate::plan::{Decided, Harm, Outcome, Plan, Planner, Question, known};
use crate::publish::Signer;
use crate::revoked;
use crate::view::View;

/// Why a machine that waits with a key from the list must not be admitted.
pub const WITHDRAWN_KEY: &str =
    "its key from the list was withdrawn, and former members know it: reboot it from the network";

/// A note about members.
#[derive(Debug, Clone, Display)]
#[expect(missing_docs, reason = "the text of each note describes it")]
pub enum Note {
    #[display("{name} is not admitted: {why}. To admit it: bootfabric member admit {node}")]
    StaysRevoked { name: String, node: NodeId, why: String },
    #[display("{_0} is not admitted: {WITHDRAWN_KEY}")]
    HasWithdrawnKey(String),
    #[display("Warning: {name} is admitted again, although {why}")]
    AdmittedAgain { name: String, why: String },
    #[display(
        "Warning: every member could read the keys of all listed machines. If this one is in the wrong hands, see \
         \"After a theft\" in docs/07-security/04-members.md."
    )]
    KnewKeysOfList,
    #[display(
        "Note: every member has the key that admits machines. If root on this one is in the wrong hands, see \
         \"After a theft\" in docs/07-security/04-members.md."
    )]
    KnewAdmissionKey,
    #[display(
        "Warning: the old machine could read the keys of all listed machines. If it is in the wrong hands, see \
         \"After a theft\" in docs/07-security/04-members.md"
    )]
    PredecessorKnewKeysOfList,
    #[display(
        "Warning: the old machine is no member as {_0}: if it has another name in `bootfabric member ls`, revoke that"
    )]
    PredecessorUnknown(String),
    #[display("admitted {_0}  {_1}")]
    Admitted(String, NodeId),
    #[display("revoked {_0}")]
    Revoked(String),
}

/// New members.
#[derive(Debug)]
pub struct Admitted {
    /// The name and node id of each new member.
    pub members: Vec<(String, NodeId)>,
    /// The nodes that lose their names to them.
    pub displaced: Vec<NodeId>,
    /// Whether any of them waits to be admitted.
    pub were_waiting: bool,
    /// The names of those that have encrypted files.
    pub readers: Vec<String>,
    /// What they, and the other members, say about their keys.
    pub identities: BTreeMap<NodeId, Identity>,
}

/// Withdrawn memberships.
#[derive(Debug)]
pub struct Revoked {
    /// The names of the revoked members.
    pub names: BTreeSet<String>,
    /// The node ids of the revoked members.
    pub nodes: Vec<NodeId>,
    /// The MAC addresses that are no longer accepted.
    pub macs: Vec<Mac>,
}

fn read(view: &View<'_>) -> anyhow::Result<Members> {
    let remembered = view.lookups.remembered_identities()?;
    Members::of(view.fabric, view.configuration().ok(), view.lookups.presence()?, remembered)
}

/// Plans `member admit`. Without a `machine` it admits all that wait.
pub(super) fn admit(
    planner: &mut Planner<'_>,
    machine: Option<&str>,
    name: Option<&str>,
    replace: bool,
) -> Decided {
    let view = planner.view;
    planner.key()?;
    if let Some(decided) =
        machine.filter(|_| name.is_none()).and_then(|typed| known::accept_named(planner, typed))
    {
        return decided;
    }
    let mut members = read(view)?;
    let mut chosen = match machine {
        Some(typed) => vec![choose(&waiting_name(view, typed, &members)?, name, &members)?],
        None => {
            ensure!(!members.waiting.is_empty(), "no machine waits to be admitted");
            skip_revoked(planner, &mut members);
            known::skip_unknown(planner, &mut members);
            all_waiting(&members)?
        }
    };
    if let Some((name, _)) = chosen.iter().find(|(name, _)| list::is_listed(name)) {
        bail!("the name `{name}` is reserved for the configuration's list: choose another with --name");
    }
    chosen.iter().try_for_each(|(name, _)| refuse_running_by_list(name, &members))?;
    if !replace {
        chosen.iter().try_for_each(|(name, node)| refuse_running(name, *node, &members))?;
    }
    let is_chosen = |waiting: &&WaitingStatus| chosen.iter().any(|(_, node)| *node == waiting.node);
    let asked: Vec<_> = members.waiting.iter().filter(is_chosen).collect();
    let were_waiting = !asked.is_empty();
    let mut identities = view.lookups.identities(&asked)?;
    chosen.retain(|(name, node)| {
        let is_withdrawn = identities.get(node).is_some_and(|identity| identity.source == KeySource::List);
        if is_withdrawn {
            planner.note(Note::HasWithdrawnKey(name.clone()));
        } else if let Some(why) = members.revoked.get(node) {
            planner.note(Note::AdmittedAgain { name: name.clone(), why: why.clone() });
        }
        !is_withdrawn
    });
    ensure!(!chosen.is_empty(), "nothing was changed");

    let mut signer = planner.signer()?;
    known::accept_admitted(view, &mut signer, &chosen, &members, machine.is_some())?;
    let plan = sign_admissions(view, signer, &chosen, &members)?;
    let readers = with_encrypted_files(view, &chosen);
    let displaced = displaced(&chosen, machine.is_none(), &members);
    identities.extend(members.members.into_iter().filter_map(|member| member.node.zip(member.identity)));
    let admitted = Admitted { members: chosen, displaced, were_waiting, readers, identities };
    Ok((plan, Outcome::Admitted(Box::new(admitted))))
}

/// Signs the membership of each `chosen` node. A revoked machine of the list also gets a new key from the list.
fn sign_admissions(
    view: &View<'_>,
    mut signer: Signer<'_>,
    chosen: &[(String, NodeId)],
    members: &Members,
) -> anyhow::Result<Plan> {
    let heads = &view.fabric.heads;
    if let Ok(choices) = view.choices()
        && let Some(secret) = Secret::of(&choices.configuration)
    {
        let is_chosen = |machine: &&str| chosen.iter().any(|(name, _)| name.eq_ignore_ascii_case(machine));
        for machine in list::machines(&choices.configuration).into_iter().filter(is_chosen) {
            if let Some(head) = secret.membership(heads, machine)? {
                signer.sign(head)?;
            }
        }
    }
    for (name, node) in chosen {
        if let Some(head) = revoked::record(heads, *node, false) {
            signer.sign(head)?;
        }
        signer.head(Head::member(name), Some(node.0))?;
        let waiting = members.waiting.iter().filter(|waiting| waiting.node == *node);
        let mut macs = macs_of(view, name);
        macs.extend(waiting.filter_map(|waiting| waiting.mac.parse::<Mac>().ok()));
        for mac in macs.into_iter().filter(|mac| heads.is_machine_revoked(mac.0)) {
            signer.head(Head::revoked_machine(mac.0), None)?;
        }
    }
    Plan::new(view, signer, Harm::ALL)
}

/// Returns the MAC addresses of the machine that has the member name `name`.
fn macs_of(view: &View<'_>, name: &str) -> BTreeSet<Mac> {
    let is_selected = |machine: &str| machine.eq_ignore_ascii_case(list::machine_name(name));
    let listed = view.configuration().into_iter().flat_map(Configuration::by_hardware);
    let listed = listed.filter(|(_, machine)| is_selected(machine)).filter_map(|(key, _)| key.mac().map(Mac));
    let seen =
        view.machines.iter().filter(|machine| machine.stage != Stage::Operator && is_selected(&machine.name));
    let by_default = mac_in_default_name(name);
    listed.chain(seen.filter_map(|machine| machine.mac)).chain(by_default).collect()
}

/// Returns the names of those `admitted` machines that have encrypted files.
fn with_encrypted_files(view: &View<'_>, admitted: &[(String, NodeId)]) -> Vec<String> {
    let readers = view.configuration().map_or_default(Configuration::readers);
    let readers: HashSet<String> = readers.into_values().flatten().map(str::to_ascii_lowercase).collect();
    admitted.iter().map(|(name, _)| name).filter(|name| readers.contains(*name)).cloned().collect()
}

/// Returns the name of the waiting machine that `typed` means; `typed` itself if that is no known name or address.
///
/// # Errors
/// If it means a machine that does not wait. A name is never taken for the beginning of an id.
fn waiting_name(view: &View<'_>, typed: &str, members: &Members) -> anyhow::Result<String> {
    let mut directory = view.directory(std::iter::empty());
    for WaitingStatus { name, mac, address, .. } in &members.waiting {
        directory.add_seen(name, mac, Some(number_in(*address)));
    }
    let Some(name) = directory.find(typed) else { return Ok(typed.to_owned()) };
    match members.waiting.iter().find(|waiting| waiting.name.eq_ignore_ascii_case(name)) {
        Some(waiting) => Ok(waiting.name.clone()),
        None => bail!(
            "no waiting machine is called `{name}`: `bootfabric explain {name}` says what that machine does"
        ),
    }
}

/// Removes the revoked machines from `members.waiting`, and adds a note for each.
fn skip_revoked(planner: &mut Planner<'_>, members: &mut Members) {
    members.waiting.retain(|WaitingStatus { name, node, .. }| {
        let Some(why) = members.revoked.get(node) else { return true };
        planner.note(Note::StaysRevoked { name: plain_name(name, *node), node: *node, why: why.clone() });
        false
    });
}

/// Plans `member revoke`.
pub(super) fn revoke(planner: &Planner<'_>, member: &str) -> Decided {
    let view = planner.view;
    let mut signer = planner.signer()?;
    let members = read(view)?;
    let mut names = to_revoke(member, &members);
    if names.is_empty() {
        names = to_revoke(&view.directory(std::iter::empty()).name(member).to_ascii_lowercase(), &members);
    }
    // A machine for which a member has vouched is a member only while it runs, and must not return.
    let members_vouch = view.fabric.heads.admission_id().is_some();
    if names.is_empty() && members_vouch {
        let name = view.directory(view.machines.iter()).name(member).to_ascii_lowercase();
        names = to_revoke(&name, &members);
        if !macs_of(view, &name).is_empty() && !list::is_revoked(&view.fabric.heads, &name) {
            names.insert(name);
        }
    }
    let macs = known::withdraw(view, &mut signer, member, &names)?;
    ensure!(
        !names.is_empty() || !macs.is_empty(),
        "no member is called `{member}`: `bootfabric member ls` shows the members"
    );
    for name in &names {
        signer.head(Head::member(name), None)?;
    }
    let revoked = members.members.iter().filter(|known| names.contains(&known.name));
    if members_vouch {
        let mut macs: BTreeSet<Mac> =
            revoked.clone().filter_map(|known| known.vouched_mac.as_ref()?.parse().ok()).collect();
        macs.extend(names.iter().flat_map(|name| macs_of(view, name)));
        for mac in macs {
            signer.head(Head::revoked_machine(mac.0), Some(Hash::of(&mac.0)))?;
        }
    }
    let nodes = revoked.filter_map(|known| known.node).collect();
    let has_list = view.configuration().is_ok_and(Configuration::admits_listed);
    let notes = has_list.then_some(Note::KnewKeysOfList).or(members_vouch.then_some(Note::KnewAdmissionKey));
    let plan = Plan::new(view, signer, Harm::ALL)?.ending_with(notes);
    Ok((plan, Outcome::Revoked(Revoked { names, nodes, macs })))
}

/// Plans `member keep-identity`.
pub(super) fn keep_identity(planner: &Planner<'_>, when: Option<KeepIdentity>) -> Decided {
    let active = KeepIdentity::of(&planner.view.fabric.heads);
    let Some(when) = when.filter(|when| *when != active) else {
        return Ok((Plan::nothing(), Outcome::KeptIdentity { when: active, is_new: false }));
    };
    let mut signer = planner.signer()?;
    signer.head(KeepIdentity::HEAD.to_owned(), Some(when.target()))?;
    Ok((Plan::on_purpose(planner.view, signer.publication), Outcome::KeptIdentity { when, is_new: true }))
}

/// Records the keys of those `nodes` as revoked that are no members any more.
pub(super) fn record_revoked(planner: &Planner<'_>, nodes: Vec<NodeId>) -> Decided {
    let heads = &planner.view.fabric.heads;
    let mut signer = planner.signer()?;
    for node in BTreeSet::from_iter(nodes).into_iter().filter(|node| !heads.admits(*node)) {
        if let Some(head) = revoked::record(heads, node, true) {
            signer.sign(head)?;
        }
    }
    Ok((Plan::on_purpose(planner.view, signer.publication).unless_empty(), Outcome::Plain))
}

/// Admits `node` as the new hardware of `machine`.
pub(super) fn admit_successor(planner: &Planner<'_>, machine: &str, node: NodeId) -> Decided {
    let name = machine.to_ascii_lowercase();
    let mut signer = planner.signer()?;
    let notes = sign_memberships(&mut signer, [(name.as_str(), Some(node))])?;
    let plan = Plan::on_purpose(planner.view, signer.publication).ending_with(notes);
    // Any machine can report the new MAC address, so the operator confirms the id.
    Ok((plan.asking([Question::AdmitSuccessor { node, name }]), Outcome::Plain))
}

/// Signs the heads that give each name to a node, or revoke it. Returns a note for each.
pub(super) fn sign_memberships<'a>(
    signer: &mut Signer<'_>,
    changes: impl IntoIterator<Item = (&'a str, Option<NodeId>)>,
) -> anyhow::Result<Vec<Note>> {
    let mut notes = Vec::new();
    for (name, node) in changes {
        signer.head(Head::member(name), node.map(|node| node.0))?;
        let Some(node) = node else {
            notes.push(Note::Revoked(name.to_owned()));
            continue;
        };
        if let Some(head) = revoked::record(&signer.fabric.heads, node, false) {
            signer.sign(head)?;
        }
        notes.push(Note::Admitted(name.to_owned(), node));
    }
    Ok(notes)
}
