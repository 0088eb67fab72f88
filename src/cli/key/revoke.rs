//! `bootfabric key revoke`.

use anyhow::{Context, bail, ensure};
use compact::SortedMap;
use config::configuration::names::fold;
use fabric::heads::KnownHead;
use fabric::id::NodeId;
use fabric::trust::{Head, RootKey};
use model::calendar::utc;
use model::foreign::once;
use node::control::{Request, ask_node};
use operator::conflicts;
use operator::publish::{Fabric, Intent, Signer, now};

use super::exposure::Exposure;
use super::{Key, RootArgs, listing};
use crate::cli::compat::v0_1_1;
use crate::cli::output::{confirm, print_line};
use crate::cli::target::TargetArgs;

/// Fewest digits that select a key by its fingerprint.
const MIN_DIGITS: usize = 8;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
What this directory knows of the key's changes stays in force: the command lists
it, and the root key signs it again. Nodes drop everything else that the key has
signed, or signs later. So run it beside a node that is connected to the fabric.

In a private fabric, the computers that have joined with the key lose their
membership. The command ends with the secrets that you should change.

To undo what a thief signed, revoke the key in a backup from before the theft,
then start the node. See docs/guide/keys.md.")]
pub(super) struct Args {
    /// Name, fingerprint or public key
    #[arg(value_name = "KEY")]
    key: String,
    /// Skip confirmation
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    root: RootArgs,
}

pub(super) fn run(args: &Args) -> anyhow::Result<()> {
    let target = &args.root.target;
    let (fabric, root, keys) = args.root.open()?;
    let key = choose(args.key.trim(), &keys)?;
    ensure!(
        !fabric.heads.is_root(key.key),
        "the root key cannot be revoked: if it is stolen, create a new fabric"
    );
    let label = format!("`{}` ({})", key.name, key.fingerprint);
    ensure!(
        key.revoked || keys.iter().any(|other| !other.revoked && other.key != key.key),
        "{label} is the last operator key, and nothing was changed: first create another with `bootfabric key replace NAME`"
    );
    let status = target.status(&fabric)?;
    let exposure = Exposure::of(&fabric, key.key, status.as_ref().map(|status| NodeId(status.node)));
    let computers = exposure.computers();
    let stays = |known: &&KnownHead| {
        let name = &known.head.name;
        !name.starts_with(Head::LOG) && computers.iter().all(|computer| Head::member(computer) != *name)
    };
    let kept: Vec<&KnownHead> = fabric.heads.signed_by(key.key).filter(stays).collect();
    if !key.revoked {
        let is_connected = status.is_some_and(|status| !status.peers.is_empty());
        explain(&key, &kept, is_connected);
        if !computers.is_empty() {
            eprintln!("The key's computers lose their membership: {}", computers.join(", "));
        }
        if is_connected {
            v0_1_1::warn_of_revocation(&ask_node(&target.node.state, &Request::Status, None)?);
        }
        let orders = orders(target, &fabric, &key)?;
        ensure!(args.yes || confirm(&format!("Revoke {label} for ever?"))?, "nothing was changed");
        let mut publication = listing(&root, &keys)?;
        publication.heads.extend(lost_builds(&fabric, &root, &key)?);
        publication
            .heads
            .extend(fabric.heads.revoke(&root, key.key, now())?.iter().map(|head| head.to_vec()));
        if let Err(error) = target.publish(&fabric, publication) {
            // A thief may have named settings that do not exist. They fail after the revocation is in force.
            if !target.open()?.heads.is_revoked(key.key) {
                return Err(error);
            }
            eprintln!("warning: {error:#}");
        }
        exposure.withdraw(target, &root).with_context(|| {
            let names = computers.join(", ");
            format!("the key is revoked, but its computers are still members: run `bootfabric member revoke` for {names}")
        })?;
        // Nodes know an order by the hash of its head, which the root key has signed again.
        for (image, machines) in orders {
            let names = fold(machines.iter().map(String::as_str));
            let request = Request::BootOnce { image: image.clone(), machines };
            target.node.ask::<bool>(&request, Some(crate::cli::boot::TIMEOUT)).with_context(|| {
                format!("the key is revoked, but an order has ended: repeat `bootfabric boot once {image} {names}`")
            })?;
        }
    }
    exposure.print_advice();
    if target.common.json {
        let kept: Vec<&str> = kept.iter().map(|known| known.head.name.as_str()).collect();
        return target.print_json(&serde_json::json!({
            "name": key.name, "key": key.key, "revoked": true, "kept": kept, "withdrawn": computers,
            "secrets": exposure.secrets,
        }));
    }
    print_line(&format!("the key {label} is revoked"))
}

/// Signs the exact names of the builds of `key` that are in conflict. A pin or a rollout that stays may mean them.
fn lost_builds(fabric: &Fabric, root: &RootKey, key: &Key) -> anyhow::Result<Vec<Vec<u8>>> {
    let operator = root.as_operator()?;
    let mut signer = Signer::new(fabric, &operator);
    for lost in fabric.heads.lost().filter(|lost| lost.operator == key.key) {
        if let Err(error) = conflicts::rename_build(&mut signer, lost, Intent::Record) {
            eprintln!("warning: the build behind `{}` is not kept: {error:#}", lost.head.name);
        }
    }
    Ok(signer.publication.heads)
}

/// Returns the machines that wait for an order of `key` to boot once, by their images. Warns of what else will end.
fn orders(target: &TargetArgs, fabric: &Fabric, key: &Key) -> anyhow::Result<SortedMap<String, Vec<String>>> {
    for lost in fabric.heads.lost().filter(|lost| lost.operator == key.key) {
        eprintln!("warning: this drops the key's change of `{}`, which is in conflict", lost.head.name);
    }
    let mut signed = once::signed(&fabric.heads, now());
    signed.retain(|name, _| fabric.heads.get(name).is_some_and(|known| known.operator == key.key));
    let mut by_image = SortedMap::<String, Vec<String>>::new();
    if signed.is_empty() {
        return Ok(by_image);
    }
    if target.status(fabric)?.is_none() {
        eprintln!("warning: without a node on this computer, the key's orders to boot once end: repeat them");
        return Ok(by_image);
    }
    for machine in target.node.machines_unless_old()?.iter().filter(|machine| !machine.next_boot.is_empty()) {
        let names = [machine.name.clone(), once::machine(None, machine.id.parse().ok())];
        if let Some((order, name)) =
            names.into_iter().find_map(|name| Some((signed.get(&once::head(&name))?, name)))
        {
            by_image.entry(order.image.clone()).or_default().push(name);
        }
    }
    Ok(by_image)
}

/// Finds the key that `wanted` names. A whole public key may be one that the fabric has not seen yet.
fn choose(wanted: &str, keys: &[Key]) -> anyhow::Result<Key> {
    let digits = wanted.to_ascii_lowercase();
    let has_digits = |key: &Key| key.fingerprint.starts_with(&digits) || key.key.to_string() == digits;
    let is_meant = |key: &&Key| key.name == wanted || (digits.len() >= MIN_DIGITS && has_digits(key));
    let (revoked, valid): (Vec<&Key>, Vec<&Key>) = keys.iter().filter(is_meant).partition(|key| key.revoked);
    match (valid.as_slice(), revoked.first(), wanted.parse()) {
        ([key], ..) | ([], Some(key), _) => Ok(Key::clone(key)),
        ([], None, Ok(key)) => Ok(Key::new("", key)),
        ([], None, Err(_)) => bail!("there is no key `{wanted}`: `bootfabric key ls` lists them"),
        _ => bail!("several keys are called `{wanted}`: give the fingerprint from `bootfabric key ls`"),
    }
}

/// Shows what the revocation keeps and what it drops.
fn explain(key: &Key, kept: &[&KnownHead], is_connected: bool) {
    if !kept.is_empty() {
        eprintln!("These changes by the key stay in force (times by the signer's clock):");
    }
    for known in kept {
        let time = known.signed_at.map_or_else(|| "time unknown".to_owned(), utc);
        let withdrawn = if known.head.is_archive() {
            " (a list of removed names)"
        } else if known.head.target.is_none() {
            " (removed)"
        } else {
            ""
        };
        eprintln!("  {time:<20}  {}{withdrawn}", known.head.name);
    }
    if !is_connected {
        eprintln!(
            "warning: this computer has no node that is connected to the fabric. The revocation takes effect once \
             `bootfabric up` reaches a machine, and undoes all changes by this key that are not listed here. \
             What the key has changed since returns to its state in this directory, even if other operators changed it in between."
        );
    }
    if key.own {
        eprintln!(
            "warning: this computer signs with this key. `bootfabric key replace NAME` gives it a new one."
        );
    }
}
