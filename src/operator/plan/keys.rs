//! The plans of `key add`, `key replace` and `key revoke`, which the root key signs.

use std::collections::{BTreeMap, HashSet};

use anyhow::{bail, ensure};
use derive_more::Display;
use fabric::heads::{Heads, KnownHead};
use fabric::trust::{Head, OperatorId, RootKey};
use model::calendar::utc;
use model::foreign::once;

use crate::conflicts;
use crate::keys::{self, Exposure, Key, check_name};
use crate::machines::Machine;
use crate::plan::{CommitAction, Decided, Harm, Outcome, Plan, Planner, Question};
use crate::publish::{Intent, Publication};
use crate::versions::{self, Version};
use crate::view::View;

/// Fewest digits that select a key by its fingerprint.
const MIN_DIGITS: usize = 8;

/// A note about a revocation.
#[derive(Debug, Clone, Display)]
#[expect(missing_docs, reason = "the text of each note describes it")]
pub enum Note {
    #[display("These changes by the key stay in force (times by the signer's clock):\n{}", _0.join("\n"))]
    StayInForce(Vec<String>),
    #[display(
        "Warning: this computer has no node that is connected to the fabric. The revocation takes effect once \
         `bootfabric up` reaches a machine, and undoes all changes by this key that are not listed here. \
         What the key has changed since returns to its state in this directory, even if other operators changed it in between."
    )]
    NotConnected,
    #[display(
        "Warning: this computer signs with this key. `bootfabric key replace NAME` gives it a new one."
    )]
    OwnKey,
    #[display("The key's computers lose their membership: {}", _0.join(", "))]
    ComputersLeave(Vec<String>),
    #[display(
        "Warning: machines are to boot {}, of which only the key's computers may have a copy. Unless the key is stolen, \
         wait until `bootfabric status` shows other copies. Otherwise give those machines another version.",
        _0.join(", ")
    )]
    OnlyCopies(Vec<String>),
    #[display("Warning: this drops the key's change of `{_0}`, which is in conflict")]
    DropsLostChange(String),
    #[display("Warning: without a node on this computer, the key's orders to boot once end: repeat them")]
    OrdersEnd,
    #[display("Warning: the build behind `{head}` is not kept: {why}")]
    BuildNotKept { head: String, why: String },
}

/// A revocation.
#[derive(Debug)]
pub struct RevokedKey {
    /// The key, as it was before.
    pub key: Key,
    /// The names of its heads that stay in force.
    pub kept: Vec<String>,
    /// The memberships to withdraw and the secrets to change because of the revocation.
    pub exposure: Exposure,
    /// The machines that wait for one of its one-time boots, by their images.
    pub orders: BTreeMap<String, Vec<String>>,
}

fn known_keys(planner: &Planner<'_>) -> Vec<Key> {
    keys::list(planner.view.fabric, planner.key().ok())
}

/// Signs the heads that list those of `keys` that are not listed yet, such as the first key of a fabric.
fn listing(view: &View<'_>, root: &RootKey, keys: &[Key]) -> anyhow::Result<Publication> {
    let mut publication = Publication::default();
    for key in keys.iter().filter(|key| !key.listed && !key.name.is_empty()) {
        publication.heads.push(Heads::list_key(root, key.key, &key.name, view.moment.seconds)?.to_vec());
    }
    Ok(publication)
}

/// Plans the listing of `keys`.
pub(super) fn list(planner: &Planner<'_>, root: &RootKey, keys: &[Key]) -> Decided {
    Ok((Plan::on_purpose(planner.view, listing(planner.view, root, keys)?), Outcome::Plain))
}

/// Plans `key add`.
pub(super) fn add(planner: &Planner<'_>, root: &RootKey, name: &str, new: OperatorId) -> Decided {
    ensure!(
        !planner.view.fabric.heads.is_root(new),
        "this is the fabric's trust root: use the key from `key request`"
    );
    let mut keys = known_keys(planner);
    match keys.iter().find(|key| key.key == new) {
        Some(Key { revoked: true, .. }) => {
            bail!("this key is revoked for ever: run `bootfabric key request` in a new directory")
        }
        // The same command prints the same grant again.
        Some(known) => ensure!(known.name == name, "this key already has the name `{}`", known.name),
        None => {
            check_name(name, &keys)?;
            keys.push(Key::new(name, new));
        }
    }
    list(planner, root, &keys)
}

/// Plans `key revoke`.
pub(super) fn revoke(planner: &mut Planner<'_>, root: &RootKey, wanted: &str) -> Decided {
    let view = planner.view;
    let fabric = view.fabric;
    let keys = known_keys(planner);
    let key = choose(wanted.trim(), &keys)?;
    ensure!(
        !fabric.heads.is_root(key.key),
        "the root key cannot be revoked: if it is stolen, create a new fabric"
    );
    let label = format!("`{}` ({})", key.name, key.fingerprint);
    ensure!(
        key.revoked || keys.iter().any(|other| !other.revoked && other.key != key.key),
        "{label} is the last operator key, and nothing was changed: first create another with `bootfabric key replace NAME`"
    );
    let exposure = Exposure::of(fabric, key.key, view.node.as_ref().map(|node| node.id));
    let computers = exposure.computers();
    let stays = |known: &&KnownHead| {
        let name = &known.head.name;
        !name.starts_with(Head::LOG) && computers.iter().all(|computer| Head::member(computer) != *name)
    };
    let kept: Vec<&KnownHead> = fabric.heads.signed_by(key.key).filter(stays).collect();
    let names = kept.iter().map(|known| known.head.name.clone()).collect();
    let mut revoked = RevokedKey { key, kept: names, exposure, orders: BTreeMap::new() };
    let key = &revoked.key;
    if key.revoked {
        return Ok((Plan::nothing(), Outcome::RevokedKey(Box::new(revoked))));
    }

    explain(planner, key, &kept, computers);
    revoked.orders = orders(planner, key.key);
    let mut publication = listing(view, root, &keys)?;
    publication.heads.extend(lost_builds(planner, root, key.key)?);
    let revocation = fabric.heads.revoke(root, key.key, view.moment.seconds)?;
    publication.heads.extend(revocation.iter().map(|head| head.to_vec()));
    let plan = Plan::on_purpose(view, publication).asking([Question::RevokeKey(label)]);
    Ok((plan, Outcome::RevokedKey(Box::new(revoked))))
}

/// Plans the withdrawal of `members`, the computers of a key that has just been revoked.
pub(super) fn expel(planner: &Planner<'_>, root: &RootKey, members: &[String]) -> Decided {
    // This computer's own key may be the revoked one.
    let operator = root.as_operator()?;
    let mut signer = planner.view.signer(&operator);
    for name in members {
        signer.head(Head::member(name), None)?;
    }
    let plan =
        Plan::new(planner.view, signer, Harm::ALL)?.with_commit_action(CommitAction::Unlogged).unless_empty();
    Ok((plan, Outcome::Plain))
}

/// Keeps the builds of `key` that have lost a conflict, by signing them under unambiguous names.
/// A pin or a rollout that stays in force may refer to them.
fn lost_builds(planner: &mut Planner<'_>, root: &RootKey, key: OperatorId) -> anyhow::Result<Vec<Vec<u8>>> {
    let view = planner.view;
    let operator = root.as_operator()?;
    let mut signer = view.signer(&operator);
    for lost in view.fabric.heads.lost().filter(|lost| lost.operator == key) {
        planner.note(Note::DropsLostChange(lost.head.name.clone()));
        if let Err(error) = conflicts::rename_build(&mut signer, lost, Intent::Record) {
            planner.note(Note::BuildNotKept { head: lost.head.name.clone(), why: format!("{error:#}") });
        }
    }
    Ok(signer.publication.heads)
}

/// Returns the machines that wait for a one-time boot that `key` has signed, by their images.
fn orders(planner: &mut Planner<'_>, key: OperatorId) -> BTreeMap<String, Vec<String>> {
    let view = planner.view;
    let heads = &view.fabric.heads;
    let mut signed = once::signed(heads, view.moment.seconds);
    signed.retain(|name, _| heads.get(name).is_some_and(|known| known.operator == key));
    if !signed.is_empty() && view.node.is_none() {
        planner.note(Note::OrdersEnd);
    }
    let mut by_image = BTreeMap::<String, Vec<String>>::new();
    for machine in view.machines.iter().filter(|machine| machine.order.is_some()) {
        let names = [machine.name.clone(), once::machine(None, machine.mac)];
        if let Some((order, name)) =
            names.into_iter().find_map(|name| Some((signed.get(&once::head(&name))?, name)))
        {
            by_image.entry(order.image.clone()).or_default().push(name);
        }
    }
    by_image
}

/// Finds the key that `wanted` names. A whole public key may be one that the fabric has not seen yet.
fn choose(wanted: &str, keys: &[Key]) -> anyhow::Result<Key> {
    let digits = wanted.to_ascii_lowercase();
    let has_digits = |key: &Key| key.fingerprint.starts_with(&digits) || key.key.to_string() == digits;
    let is_selected = |key: &&Key| key.name == wanted || (digits.len() >= MIN_DIGITS && has_digits(key));
    let (revoked, valid): (Vec<&Key>, Vec<&Key>) =
        keys.iter().filter(is_selected).partition(|key| key.revoked);
    match (valid.as_slice(), revoked.first(), wanted.parse()) {
        ([key], ..) | ([], Some(key), _) => Ok(Key::clone(key)),
        ([], None, Ok(key)) => Ok(Key::new("", key)),
        ([], None, Err(_)) => bail!("there is no key `{wanted}`: `bootfabric key ls` lists them"),
        _ => bail!("several keys are called `{wanted}`: give the fingerprint from `bootfabric key ls`"),
    }
}

/// Says what the revocation keeps and what it drops.
fn explain(planner: &mut Planner<'_>, key: &Key, kept: &[&KnownHead], computers: Vec<String>) {
    if !kept.is_empty() {
        planner.note(Note::StayInForce(kept.iter().copied().map(describe).collect()));
    }
    if planner.view.node.as_ref().is_none_or(|node| node.peers.is_empty()) {
        planner.note(Note::NotConnected);
    }
    if key.own {
        planner.note(Note::OwnKey);
    }
    if !computers.is_empty() {
        planner.note(Note::ComputersLeave(computers));
        let labels = only_on_its_computers(planner.view, key.key);
        planner.note_all((!labels.is_empty()).then_some(Note::OnlyCopies(labels)));
    }
}

/// Returns the versions in use that `key` has built, and that neither this computer nor a running machine has.
fn only_on_its_computers(view: &View<'_>, key: OperatorId) -> Vec<String> {
    let heads = &view.fabric.heads;
    let own = heads.signed_by(key).chain(heads.lost().filter(|lost| lost.operator == key));
    let built: HashSet<_> = own.filter_map(|known| known.head.object()).collect();
    let running: HashSet<_> =
        view.machines.iter().filter(|machine| machine.is_online).filter_map(Machine::release).collect();
    let mut versions = versions::list_with(view.fabric, view.choices().ok()).unwrap_or_default();
    versions.retain(|version| version.is_booted() && built.contains(&version.id));
    versions.retain(|version| !version.complete && !running.contains(&version.id));
    versions.iter().map(Version::label).collect()
}

fn describe(known: &KnownHead) -> String {
    let time = known.signed_at.map_or_else(|| "time unknown".to_owned(), utc);
    let withdrawn = if known.head.is_archive() {
        " (a list of removed names)"
    } else if known.head.target.is_none() {
        " (removed)"
    } else {
        ""
    };
    format!("  {time:<20}  {}{withdrawn}", known.head.name)
}
