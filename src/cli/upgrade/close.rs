//! The last step of `upgrade`: it closes an open fabric, and lists the secrets that were public.
//!
//! An *open* fabric, which only earlier releases made, lets everybody join. A closed one admits only members.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;
use image::tree::verified_root;
use operator::members::{MemberPresence, RunningMachine};
use operator::plan::{Names, Outcome};
use operator::publish::Fabric;
use operator::request::{Close, Request, Upgrade};
use operator::versions;

use crate::cli::output::print_line;
use crate::cli::session::Session;
use crate::cli::wait;

/// How long the nodes may take to start again and to find each other.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Closes the fabric after an `upgrade`, and returns the secrets that were public; `None` if it was closed already.
pub(super) fn run(session: &Session, upgrade: &Upgrade) -> anyhow::Result<Option<BTreeSet<String>>> {
    let fabric = session.open()?;
    if fabric.settings()?.private {
        return Ok(None);
    }
    let mut secrets = in_images(&fabric)?;
    let has_node = session.target.status(&fabric)?.is_some();
    let running = session.target.presence(&fabric)?.machines;
    drop(fabric);
    let say = |line: &str| if session.wants_json() { Ok(()) } else { print_line(line) };
    say(
        "close the fabric: only members will read its images and its configuration, and there is no way back",
    )?;
    let request =
        Close { all_off: upgrade.all_off, allowed: upgrade.allowed.clone(), is_dry_run: upgrade.is_dry_run };
    session.plan(Request::Close(request), |pending, outcome| {
        if let Outcome::Closed(closed) = outcome {
            secrets.extend(closed.secrets);
        }
        pending.commit_quietly().map(drop)
    })?;
    if !upgrade.is_dry_run {
        say("the fabric is closed")?;
    }
    if !secrets.is_empty() {
        say("Everybody on the network could read these secrets. Change them:")?;
        secrets.iter().try_for_each(|secret| say(&format!("  {secret}")))?;
    }
    if has_node && !upgrade.is_dry_run {
        wait_for(session, &running)?;
    }
    Ok(Some(secrets))
}

/// Names the secrets in the roots of all versions, and the versions that cannot be searched.
fn in_images(fabric: &Fabric) -> anyhow::Result<BTreeSet<String>> {
    let mut secrets = BTreeSet::new();
    for version in versions::list(fabric)? {
        let Some(release) = version.release.as_ref().filter(|release| !model::foreign::is_release(release))
        else {
            continue;
        };
        let image = &version.name;
        match verified_root(&fabric.store, release).and_then(|root| image::secrets_in(&root)) {
            Ok(found) => {
                secrets.extend(found.iter().map(|secret| format!("/{} in the image {image}", secret.path)));
            }
            Err(error) => {
                secrets.insert(format!(
                    "any secret in {}, which cannot be searched: {error:#}",
                    version.full_label()
                ));
            }
        }
    }
    Ok(secrets)
}

/// Waits until this computer's node has started again as a member, and the running `machines` have joined it.
fn wait_for(session: &Session, machines: &[RunningMachine]) -> anyhow::Result<()> {
    let node = &session.target.node;
    let mut have_joined = false;
    wait::until(node, |watch| {
        // The nodes have lost their records, and need some seconds to exchange them again.
        if have_joined {
            return Ok(watch.outage().is_none().then_some(()));
        }
        let presence: MemberPresence = node.ask(&node::control::Request::Members, None).unwrap_or_default();
        let missing: Names = machines
            .iter()
            .filter(|machine| !presence.online.contains(&machine.node))
            .map(|machine| machine.name.as_str())
            .collect();
        have_joined = presence.is_closed && missing.is_empty();
        ensure!(
            have_joined || watch.waited() < TIMEOUT,
            "the fabric is closed, but not all nodes have joined again ({missing}): see `bootfabric status`"
        );
        Ok(None)
    })
}
