//! Accepts unlisted machines by MAC address, and withdraws acceptances. [`config::known`] says which machines are known.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use anyhow::anyhow;
use config::configuration::Configuration;
use config::known::{self, is_accepted, is_known};
use config::vouch::check_standing;
use derive_more::Display;
use fabric::id::{Hash, NodeId};
use linux::mac::Mac;
use model::decision::Decision;
use model::identity::voucher::Refusal;
use model::kernel_cmdline::value::default_name;

use crate::cold_start::{ColdStart, Withheld, is_member};
use crate::machines::{Machine, Stage};
use crate::members::{Members, WaitingStatus, plain_name};
use crate::plan::{Decided, Harm, Names, Outcome, Plan, Planner};
use crate::publish::{Draft, Signer};
use crate::rollouts::Choices;
use crate::view::View;

/// A note about known and unknown machines.
#[derive(Debug, Clone, Display)]
#[expect(missing_docs, reason = "the text of each note describes it")]
pub enum Note {
    #[display(
        "This also accepts the unlisted machines that are running: {machines}\nEach of them gets {gains}. Check that \
         all of them are yours."
    )]
    Accepting { machines: Names, gains: String },
    #[display(
        "note: an unknown machine does not get {}. List each machine with its `mac`, or accept it with \
         `bootfabric member admit MAC`.",
        Withheld::list(_0)
    )]
    OnlyForKnown(Vec<Withheld>),
    #[display(
        "{name} is not admitted, because the configuration does not list it and no operator has accepted it. If it is \
         yours: bootfabric member admit {node}"
    )]
    StaysUnknown { name: String, node: NodeId },
}

/// The state with which a change is compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Since {
    /// The signed heads and the active configuration.
    Present,
    /// A release of the program that gave everything to all unlisted machines.
    EarlierProgram,
}

/// What a change gives to known machines only, and the running machines that it accepts for that.
#[derive(Debug, Default)]
pub struct Acceptance {
    macs: Vec<Mac>,
    names: Names,
    withheld: Vec<Withheld>,
    has_first_secret: bool,
}

impl Acceptance {
    /// Signs the heads that accept the machines.
    pub(super) fn sign(&self, signer: &mut Signer<'_>) -> anyhow::Result<()> {
        self.macs.iter().try_for_each(|mac| accept(signer, *mac, ""))
    }

    /// Returns what the operator must read before the command's question.
    #[must_use]
    pub fn note(&self) -> Option<Note> {
        if self.macs.is_empty() {
            return (!self.withheld.is_empty()).then(|| Note::OnlyForKnown(self.withheld.clone()));
        }
        let mut gains: Vec<String> = self.withheld.iter().map(ToString::to_string).collect();
        if self.has_first_secret {
            gains.push("the secrets of the configuration".to_owned());
        }
        Some(Note::Accepting { machines: self.names.clone(), gains: gains.join(" and ") })
    }
}

/// Accepts the running unlisted machines, if `signer` has signed something that only known ones get.
///
/// `next` is the new configuration, if there is one. The caller must print the [note](Acceptance::note), and ask a question.
/// A machine that the change drops from the configuration, or whose acceptance was withdrawn, is not accepted.
///
/// # Errors
/// If the operator's key cannot sign.
pub fn accept_running(
    view: &View<'_>,
    signer: &mut Signer<'_>,
    next: Option<Arc<Configuration>>,
    since: Since,
) -> anyhow::Result<Acceptance> {
    let before = view.choices().ok();
    let Ok(after) = Choices::after(view.fabric, before, &signer.publication, next) else {
        return Ok(Acceptance::default());
    };
    let mut withheld = ColdStart::of(&after).withheld(view);
    let mut has_first_secret = has_guarded_secrets(&after.configuration);
    if let Some(before) = before.filter(|_| since == Since::Present) {
        let earlier = ColdStart::of(before).withheld(view);
        withheld.retain(|new| !earlier.contains(new));
        has_first_secret &= !has_guarded_secrets(&before.configuration);
    }
    if withheld.is_empty() && !has_first_secret {
        return Ok(Acceptance::default());
    }

    let listed_after = ColdStart::of(&after).recognise(&view.machines);
    let listed_before = ColdStart::of(before.unwrap_or(&after)).recognise(&view.machines);
    let mut running = Vec::new();
    for ((machine, old), new) in view.machines.iter().zip(listed_before).zip(listed_after) {
        let is_unlisted = old.listed_as.is_none() && new.listed_as.is_none();
        let is_undecided =
            |mac| !is_accepted(&after.heads, mac) && !after.heads.is_withdrawn(&known::head(mac));
        if is_unlisted
            && machine.is_online
            && machine.stage != Stage::Operator
            && machine.mac.is_some_and(is_undecided)
        {
            running.push(machine);
        }
    }
    let macs = running.iter().filter_map(|machine| machine.mac).collect();
    let acceptance = Acceptance { macs, names: Names::of(running), withheld, has_first_secret };
    acceptance.sign(signer)?;
    Ok(acceptance)
}

/// Whether `configuration` has secrets, and boots unknown machines that must not read them.
fn has_guarded_secrets(configuration: &Configuration) -> bool {
    configuration.has_secrets() && configuration.allows_strangers() && !configuration.welcomes_strangers()
}

/// Signs the head that accepts `mac`. Its note is the machine's name as a `member`, by which `member revoke` finds it.
fn accept(signer: &mut Signer<'_>, mac: Mac, member: &str) -> anyhow::Result<()> {
    let draft = signer.draft(known::head(mac), Some(Hash::of(b"accepted")));
    // Two operators who accept a machine with its default name must sign the same, or they would have a conflict.
    let note = if member == default_name(mac) { "" } else { member };
    let heads = &signer.fabric.heads;
    if heads.get(&draft.head.name).is_some_and(|known| known.head.target.is_some() && known.note == note) {
        return Ok(());
    }
    signer.sign_draft(Draft { note: note.to_owned(), ..draft })
}

/// Plans `member admit` for an unlisted machine that does not wait. Returns `None` if `typed` means no such machine.
pub(super) fn accept_named(planner: &Planner<'_>, typed: &str) -> Option<Decided> {
    let view = planner.view;
    let configuration = view.configuration().ok()?;
    // A machine that has not joined yet may be about to wait, and would then need a membership too.
    let has_settled = |machine: &&Machine| machine.is_online || machine.stage != Stage::Booting;
    let mac = typed.parse().ok().or_else(|| seen(view, typed).filter(has_settled)?.mac)?;
    // An open fabric has no waiting machines.
    let waiting = view.lookups.presence().map_or_default(|presence| presence.waiting);
    let waits = waiting.iter().any(|waiting| waiting.mac.parse() == Ok(mac) || waiting.name == typed);
    // The first digits of an id can look like a MAC address.
    let is_id = waiting.iter().any(|waiting| waiting.node.to_string().starts_with(typed));
    if waits || is_id || known::is_listed(configuration, mac) || configuration.lists(typed) {
        return None;
    }
    let heads = &view.fabric.heads;
    if heads.admission_id().is_some()
        && check_standing(heads, configuration, Some(mac), None) == Err(Refusal::Revoked)
    {
        return Some(Err(anyhow!(
            "{typed} is revoked, and does not wait now: boot it, and repeat this command"
        )));
    }
    let plan = planner.signer().and_then(|mut signer| {
        if !is_accepted(heads, mac) {
            accept(&mut signer, mac, "")?;
        }
        Plan::new(view, signer, Harm::ALL)
    });
    Some(plan.map(|plan| (plan.unless_empty(), Outcome::Accepted(mac))))
}

/// Returns the machine that nodes have seen with the name or the address `typed`.
fn seen<'a>(view: &'a View<'_>, typed: &str) -> Option<&'a Machine> {
    let directory = view.directory(view.machines.iter());
    let name = directory.name(typed);
    let machines = view.machines.iter().filter(|machine| machine.stage != Stage::Operator);
    machines
        .filter(|machine| machine.label().eq_ignore_ascii_case(name))
        .max_by_key(|machine| machine.is_online)
}

/// Removes the unknown machines from `members.waiting`, and adds a note for each.
///
/// They stay if the configuration lists no machine and has no secret, as for the first machines of a fabric.
pub(super) fn skip_unknown(planner: &mut Planner<'_>, members: &mut Members) {
    let view = planner.view;
    let Ok(configuration) = view.configuration() else { return };
    if configuration.len() == 0 && !configuration.has_secrets() {
        return;
    }
    let without_mac = configuration.identified_without_mac();
    members.waiting.retain(|waiting| {
        let is_known = was_admitted_or_known(view, configuration, waiting)
            || without_mac.contains(waiting.name.as_str());
        if !is_known {
            planner.note(Note::StaysUnknown {
                name: plain_name(&waiting.name, waiting.node),
                node: waiting.node,
            });
        }
        is_known
    });
}

/// Whether a `waiting` machine is known by its MAC address, or is a member under the name that this address gives it.
fn was_admitted_or_known(view: &View<'_>, configuration: &Configuration, waiting: &WaitingStatus) -> bool {
    let heads = &view.fabric.heads;
    match waiting.mac.parse() {
        Ok(mac) => is_known(heads, configuration, mac) || is_member(heads, &default_name(mac)),
        Err(_) => configuration.welcomes_strangers(),
    }
}

/// Accepts the unlisted machines among those that `member admit` has `chosen`.
///
/// Machines that the operator has not named are accepted only if the fabric withholds nothing from unknown machines.
pub(super) fn accept_admitted(
    view: &View<'_>,
    signer: &mut Signer<'_>,
    chosen: &[(String, NodeId)],
    members: &Members,
    are_named: bool,
) -> anyhow::Result<()> {
    let Ok(choices) = view.choices() else { return Ok(()) };
    if !are_named && !ColdStart::of(choices).withheld(view).is_empty() {
        return Ok(());
    }
    // Two waiting machines can report one MAC address.
    let mut done = HashSet::new();
    for (name, node) in chosen {
        let waiting = members.waiting.iter().find(|waiting| waiting.node == *node);
        if let Some(mac) = waiting.and_then(|waiting| waiting.mac.parse().ok())
            && !known::is_listed(&choices.configuration, mac)
            && done.insert(mac)
        {
            accept(signer, mac, name)?;
        }
    }
    Ok(())
}

/// Withdraws the acceptance of the machine that `typed` means, or that is a member under one of these `names`.
/// Returns the MAC addresses that were accepted.
pub(super) fn withdraw(
    view: &View<'_>,
    signer: &mut Signer<'_>,
    typed: &str,
    names: &BTreeSet<String>,
) -> anyhow::Result<Vec<Mac>> {
    let mut selected: HashSet<Mac> = typed.parse().into_iter().collect();
    for name in names.iter().map(String::as_str).chain([typed]) {
        selected.extend(seen(view, name).and_then(|machine| machine.mac));
    }
    let mut withdrawn = Vec::new();
    for head in view.fabric.heads.below(known::HEAD).filter(|head| head.head.target.is_some()) {
        let Decision::Accepted(mac) = Decision::of(&head.head) else { continue };
        let Ok(mac) = mac.parse() else { continue };
        let own_name = default_name(mac);
        if selected.contains(&mac)
            || own_name == typed
            || names.contains(&own_name)
            || names.contains(&head.note)
        {
            signer.head(head.head.name.clone(), None)?;
            withdrawn.push(mac);
        }
    }
    Ok(withdrawn)
}
