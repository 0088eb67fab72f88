//! Plans `config replace`, which gives the name of a machine to new hardware.
//!
//! The new configuration and the end of the old hardware's membership are one publication, so an interruption cannot
//! leave the old hardware a member.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{bail, ensure};
use config::configuration::Configuration;
use config::configuration::file::field;
use config::list::{self, Secret};
use fabric::heads::Heads;
use fabric::id::NodeId;
use fabric::trust::Head;
use linux::mac::Mac;
use model::kernel_cmdline::value::default_name;

use crate::cold_start::Obstacle;
use crate::loaded::LoadedConfig;
use crate::plan::effects::Regression;
use crate::plan::members::{Note, sign_memberships};
use crate::plan::set_config::{self, Configured};
use crate::plan::{Decided, Outcome, Plan, Planner};
use crate::publish::Publication;
use crate::request::ReplaceMachine;
use crate::rollouts::Choices;
use crate::view::View;

/// The details of a planned `config replace`.
#[derive(Debug)]
pub struct Replacement {
    /// The configuration with the new hardware.
    pub configured: Configured,
    /// The nodes that lose their memberships.
    pub displaced: Vec<NodeId>,
    /// Whether an operator must still admit the new hardware, once it has booted.
    pub awaits_admission: bool,
    /// Whether the machine has encrypted files, which the new hardware cannot read yet.
    pub has_encrypted_files: bool,
}

/// The new holder of each member name. `None` revokes the name.
type Memberships = BTreeMap<String, Option<NodeId>>;

/// Plans `config replace`.
pub(super) fn replace(planner: &mut Planner<'_>, request: ReplaceMachine) -> Decided {
    let ReplaceMachine { machine, macs, running, config } = request;
    let view = planner.view;
    let heads = &view.fabric.heads;
    let active = view.configuration()?;
    let reads_encrypted_files = |configuration: &Configuration| {
        configuration.readers().values().any(|readers| readers.contains(machine.as_str()))
    };
    let moves_membership =
        view.fabric.settings()?.private && (heads.admission_id().is_none() || reads_encrypted_files(active));
    if moves_membership {
        view.require_node("only a running node sees the new machine")?;
    }
    let old_macs = old_hardware(view, &machine, &macs)?;
    refuse_listed(active, &machine, &macs)?;

    let active_files = set_config::load(planner, &view.fabric.settings()?)?;
    let check = |next: &LoadedConfig| refuse_other_changes(&active_files, next, &machine);
    let (mut plan, configured) = set_config::plan_files(planner, config, check)?;
    let has_encrypted_files = moves_membership && reads_encrypted_files(&configured.config.configuration);
    let mut replacement =
        Replacement { configured, displaced: Vec::new(), awaits_admission: false, has_encrypted_files };
    if moves_membership {
        let mut changes = moved_memberships(heads, &machine, &old_macs, running);
        let name = machine.to_ascii_lowercase();
        if !old_macs.is_empty() && changes.values().all(Option::is_some) && holder(heads, &name).is_none() {
            planner.note(Note::PredecessorUnknown(name));
        }
        if active.admits_listed() {
            planner.note(Note::PredecessorKnewKeysOfList);
        }
        replacement.displaced = changes.keys().filter_map(|member| holder(heads, member)).collect();
        let next = &replacement.configured.config.configuration;
        let is_listed = renew_listing(view, next, &machine, &mut changes)?;
        replacement.awaits_admission = running.is_none() && !is_listed;
        plan = with_memberships(planner, plan, &replacement.configured, &changes)?;
    }
    Ok((plan, Outcome::Replaced(Box::new(replacement))))
}

/// Returns the MAC addresses of `name`, listed or seen, other than the `new` ones. Fails if one of them still runs.
fn old_hardware(view: &View<'_>, name: &str, new: &[Mac]) -> anyhow::Result<Vec<Mac>> {
    let listed = view.configuration()?.by_hardware().filter(|(_, owner)| *owner == name);
    let mut old: Vec<Mac> = listed.filter_map(|(key, _)| key.mac().map(Mac)).collect();
    for machine in view.machines.iter().filter(|machine| machine.name == name) {
        let Some(mac) = machine.mac.filter(|mac| !new.contains(mac)) else { continue };
        ensure!(
            !machine.is_online,
            "{name} is running on {mac}: switch it off first. If it is off, wait half a minute"
        );
        old.push(mac);
    }
    old.retain(|mac| !new.contains(mac));
    Ok(old)
}

/// Refuses `new` MAC addresses that belong to another machine than `name`.
fn refuse_listed(active: &Configuration, name: &str, new: &[Mac]) -> anyhow::Result<()> {
    for (key, owner) in active.by_hardware().filter(|(_, owner)| *owner != name) {
        let is_new = key.mac().is_some_and(|mac| new.contains(&Mac(mac)));
        ensure!(!is_new, "{key} is the address of {owner}: check it, or remove it there");
    }
    Ok(())
}

/// Refuses files that change more than the machine `name`. They would replace the whole configuration.
fn refuse_other_changes(active: &LoadedConfig, next: &LoadedConfig, name: &str) -> anyhow::Result<()> {
    let changes = active.changes_to(next);
    let own = format!("{}.", field("node", name));
    let fields =
        changes.fields.into_iter().map(|change| change.field).filter(|field| !field.starts_with(&own));
    if let Some(other) = fields.chain(changes.files.into_iter().map(|file| file.name)).next() {
        bail!(
            "`{other}` would change too: name the whole directory, and run `bootfabric config set` for other changes first"
        );
    }
    Ok(())
}

fn holder(heads: &Heads, member: &str) -> Option<NodeId> {
    heads.get(&Head::member(member))?.head.membership()?.1
}

/// Revokes the old hardware of `machine` under all its names, and admits the new hardware if that is `running`.
fn moved_memberships(heads: &Heads, machine: &str, old_macs: &[Mac], running: Option<NodeId>) -> Memberships {
    let name = machine.to_ascii_lowercase();
    let by_list = list::member_name(machine);
    let mut changes = Memberships::new();
    for member in old_macs.iter().copied().map(default_name).chain([name.clone(), by_list.clone()]) {
        if holder(heads, &member).is_some_and(|node| Some(node) != running) {
            changes.insert(member, None);
        }
    }
    if let Some(node) = running.filter(|_| holder(heads, &name) != running) {
        // The new machine was admitted by the list, or before it had this name.
        if let Some(earlier) = heads.name_of(node) {
            changes.insert(earlier.to_owned(), None);
        }
        changes.insert(name.clone(), Some(node));
    }
    if running.is_some() && holder(heads, &by_list) == running {
        changes.retain(|member, _| *member != by_list && *member != name);
    }
    changes
}

/// Gives `machine` a new key for `admit = "listed"` in place of a revoked one.
/// Returns whether `next` admits the machine that way.
fn renew_listing(
    view: &View<'_>,
    next: &Configuration,
    machine: &str,
    changes: &mut Memberships,
) -> anyhow::Result<bool> {
    let heads = &view.fabric.heads;
    let change = changes.get(&machine.to_ascii_lowercase());
    let is_revoked = change.map_or_else(|| list::is_revoked(heads, machine), Option::is_none);
    let by_list = list::member_name(machine);
    let secret = Secret::of(view.configuration()?).filter(|_| list::machines(next).contains(machine));
    let Some(secret) = secret else { return Ok(false) };
    if is_revoked {
        // The new configuration may be the first whose list would admit the machine.
        if change.is_some() {
            changes.insert(by_list, None);
        }
        return Ok(false);
    }
    if changes.contains_key(&by_list) || holder(heads, &by_list).is_none() {
        changes.insert(by_list, Some(secret.next_member(heads, machine)?));
    }
    Ok(true)
}

/// Adds `changes` to the `plan` of the new configuration.
fn with_memberships(
    planner: &Planner<'_>,
    plan: Plan,
    configured: &Configured,
    changes: &Memberships,
) -> anyhow::Result<Plan> {
    if changes.is_empty() {
        return Ok(plan);
    }
    let view = planner.view;
    let mut signer = planner.signer()?;
    // The list of the new configuration may have signed one of these names. Two heads for it would be a conflict.
    let is_changed = |head: &Head| head.membership().is_some_and(|(member, _)| changes.contains_key(member));
    let own_heads = plan.publication.read().zip(&plan.publication.heads);
    let heads =
        own_heads.filter(|(dated, _)| !is_changed(&dated.head)).map(|(_, bytes)| bytes.clone()).collect();
    signer.publication = Publication { heads, ..plan.publication };
    let notes = sign_memberships(&mut signer, changes.iter().map(|(member, node)| (member.as_str(), *node)))?;
    let next = configured.replaced.is_some().then(|| Arc::clone(&configured.config.configuration));
    let after = Choices::after(view.fabric, view.choices().ok(), &signer.publication, next).ok();
    let mut whole = Plan::of(view, signer.publication, after);
    // The old hardware is off, and the command goes on to admit the new one.
    whole.effects.retain(|effect| effect.change != Regression::Obstacle(Obstacle::NotAdmitted));
    Ok(whole.asking(plan.questions).ending_with(plan.epilogue).ending_with(notes))
}
