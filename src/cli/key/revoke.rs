//! `bootfabric key revoke`: permanently revokes a key on all nodes.

use anyhow::{Context, bail};
use config::configuration::names::fold;
use operator::plan::Outcome;
use operator::plan::keys::RevokedKey;
use operator::request::Request;

use super::RootArgs;
use crate::cli::member::record_revoked;
use crate::cli::output::print_line;
use crate::cli::session::{Pending, Session};

#[derive(Debug, clap::Args)]
#[command(after_help = "\
What this directory knows of the key's changes stays in force: the command lists
it, and the root key signs it again. Nodes drop everything else that the key has
signed, or signs later. So run it beside a node that is connected to the fabric.

The computers that have joined with the key lose their
membership. The command ends with the secrets that you should change.

To undo what a thief signed, revoke the key in a backup from before the theft,
then start the node. See docs/07-security/03-keys.md.")]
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
    let session = Session::new(&args.root.target, args.yes);
    let (_, root) = args.root.open(&session)?;
    let request = Request::RevokeKey { root: root.clone(), key: args.key.clone() };
    let RevokedKey { key, kept, exposure, orders } =
        session.plan(request, |pending, outcome| commit(&pending, outcome))?;
    let computers = exposure.computers();
    if !key.revoked && !computers.is_empty() {
        session.sign_quietly(Request::ExpelComputers { root, members: computers.clone() }).with_context(|| {
            let names = computers.join(", ");
            format!("the key is revoked, but its computers are still members: run `bootfabric member revoke` for {names}")
        })?;
        record_revoked(&session, exposure.nodes());
    }
    // Repeat the key's pending one-time boots. Nodes identify one by the hash of its head, which the root key has signed again.
    for (image, machines) in orders {
        let names = fold(machines.iter().map(String::as_str));
        let request = node::control::Request::BootOnce { image: image.clone(), machines };
        session.target.node.ask::<bool>(&request, Some(crate::cli::boot::TIMEOUT)).with_context(|| {
            format!(
                "the key is revoked, but an order has ended: repeat `bootfabric boot once {image} {names}`"
            )
        })?;
    }

    let advice = exposure.advice();
    if !advice.is_empty() {
        eprintln!("The key's owner may know these secrets. Change them:\n  {}", advice.join("\n  "));
    }
    if session.wants_json() {
        return session.print_json(&serde_json::json!({
            "name": key.name, "key": key.key, "revoked": true, "kept": kept, "withdrawn": computers,
            "secrets": exposure.secrets,
        }));
    }
    print_line(&format!("the key `{}` ({}) is revoked", key.name, key.fingerprint))
}

fn commit(pending: &Pending<'_>, outcome: Outcome) -> anyhow::Result<RevokedKey> {
    let Outcome::RevokedKey(revoked) = outcome else { bail!("the plan revokes no key") };
    if let Err(error) = pending.commit() {
        // A thief may have signed settings that do not exist. That error comes when the revocation is already in force.
        if !pending.session.open()?.heads.is_revoked(revoked.key.key) {
            return Err(error);
        }
        eprintln!("Warning: {error:#}");
    }
    Ok(*revoked)
}
