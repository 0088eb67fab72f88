//! The rules for one-time boots ("orders"): which image may be ordered for which machines, and the effect on rollouts.
//!
//! [`model::foreign::once`] describes how an order is stored, and when it ends.

use std::collections::HashSet;

use anyhow::ensure;
use config::configuration::Configuration;
use config::configuration::names::fold;
use config::release::find_release;
use fabric::heads::Heads;
use fabric::id::ObjectId;
use fabric::trust::Release;
use linux::mac::Mac;
use model::foreign::{self, Manifest, once};
use rollout::Scope;
use rollout::operator::RolloutChange;
use rollout::status::RolloutStatus;

use crate::machines::{Machine, Stage};
use crate::marks::{self, Kind, Skipped};
use crate::publish::{Draft, Fabric, Signer};
use crate::rollouts::{self, Choices};

/// Returns the release that an order for `image` boots; `None` for the local disk.
///
/// # Errors
/// If the image does not exist, or is not third-party.
pub fn release_of(heads: &Heads, image: &str) -> anyhow::Result<Option<ObjectId>> {
    if foreign::is_local_disk(heads, image) {
        return Ok(None);
    }
    let release = find_release(heads, image, None)?;
    ensure!(
        foreign::is_image(heads, image),
        "`{image}` is not a foreign image: give it to machines with `image` in the configuration"
    );
    Ok(Some(release))
}

/// Refuses a release of `image` that cannot boot in the mode that the BMCs will select: BIOS, or else UEFI.
pub fn check_firmware(fabric: &Fabric, image: &str, release: &Release, is_bios: bool) -> anyhow::Result<()> {
    // This computer need not have the image's files.
    let Ok(manifest) = Manifest::of(&fabric.store, release) else { return Ok(()) };
    if is_bios {
        ensure!(manifest.bios.is_some(), "`{image}` boots on {}: leave out --bios", manifest.firmware());
    } else {
        ensure!(manifest.uefi.is_some(), "`{image}` boots on {}: add --bios", manifest.firmware());
    }
    Ok(())
}

/// Refuses machines that the configuration lists without anything by which a node could recognise them.
pub fn check_identified(configuration: &Configuration, machines: &[&str]) -> anyhow::Result<()> {
    let listed: HashSet<&str> = configuration.names().collect();
    let identified = configuration.identified();
    let unknown = machines.iter().copied().filter(|name| listed.contains(name) && !identified.contains(name));
    let unknown = fold(unknown);
    ensure!(unknown.is_empty(), "no node can recognise {unknown}: add its `mac` to the configuration");
    Ok(())
}

/// Refuses machines whose power cannot be cut, because they have no BMC.
pub fn check_bmcs(configuration: &Configuration, machines: &[&str]) -> anyhow::Result<()> {
    let without = fold(machines.iter().copied().filter(|name| configuration.bmc(name).is_none()));
    ensure!(
        without.is_empty(),
        "the configuration has no BMC for {without}: leave out --cycle, and reboot it yourself"
    );
    Ok(())
}

/// Signs an order for each of the `machines`. `image` is `NAME@VERSION`, or the local disk.
pub fn sign(signer: &mut Signer<'_>, image: &str, machines: &[&str]) -> anyhow::Result<()> {
    let builds = signer.builds(image, None)?;
    for name in machines {
        let draft = signer.draft(once::head(name), Some(once::target(image)));
        signer.sign_draft(Draft { builds: builds.clone(), ..draft })?;
    }
    Ok(())
}

/// Withdraws the orders of those `machines` that have one.
pub fn cancel(signer: &mut Signer<'_>, machines: &[&str]) -> anyhow::Result<()> {
    for name in machines {
        let head = once::head(name);
        if signer.fabric.heads.object(&head).is_some() {
            signer.head(head, None)?;
        }
    }
    Ok(())
}

/// Signs the changes that let `rollouts` continue without `machines` that have got an order.
pub fn leave_rollouts(
    signer: &mut Signer<'_>,
    rollouts: &[RolloutStatus],
    machines: &[&str],
) -> anyhow::Result<Vec<Skipped>> {
    // A rollout treats these machines like those that are switched off.
    marks::skip_in_rollouts(signer, rollouts, machines, Some(Kind::Off), RolloutChange::SkipForOrder)
}

/// The machines that one rollout had left out because of their orders, by their labels.
#[derive(Debug)]
pub struct Rejoined {
    /// The group of the rollout.
    pub scope: Scope,
    /// The machines that take part again.
    pub returned: Vec<String>,
    /// The machines that stay out, because they are offline or marked. The others would have to wait for them.
    pub absent: Vec<String>,
}

/// Signs the changes that return `machines` to the rollouts that have left them out because of an order.
pub fn rejoin_rollouts(
    signer: &mut Signer<'_>,
    choices: &Choices<'_>,
    seen: &[Machine],
    machines: &[&str],
) -> anyhow::Result<Vec<Rejoined>> {
    let is_selected = |machine: &&Machine| {
        let unlisted_name = once::machine(None, machine.mac);
        machines.contains(&machine.name.as_str()) || machines.contains(&unlisted_name.as_str())
    };
    let selected: Vec<(&Machine, Mac)> =
        seen.iter().filter(is_selected).filter_map(|machine| Some((machine, machine.mac?))).collect();
    let chooser = choices.chooser();
    let mut all = Vec::new();
    for (scope, old) in &choices.rollouts {
        let mut rollout = old.clone();
        let mut rejoined = Rejoined { scope: scope.clone(), returned: Vec::new(), absent: Vec::new() };
        for (machine, mac) in selected.iter().filter(|(_, mac)| old.can_rejoin(mac.0)) {
            if !chooser.follows(&machine.name, &old.image, scope) {
                continue;
            }
            if machine.is_online && machine.stage == Stage::Running && machine.mark.is_none() {
                rollout = rollout.changed(RolloutChange::Rejoin(mac.0))?;
                rejoined.returned.push(machine.label());
            } else {
                rejoined.absent.push(machine.label());
            }
        }
        if !rejoined.returned.is_empty() {
            rollouts::adjust(signer, scope, &rollout)?;
        }
        all.push(rejoined);
    }
    Ok(all)
}
