//! Takes machines out of their rollouts while they have an order to boot once, and returns them.

use config::configuration::names::fold;
use linux::mac::Mac;
use model::foreign::once;
use node::fleet::Machine;
use operator::marks::Kind;
use operator::publish::Signer;
use rollout::operator::Change;

use super::super::mark;
use super::super::rollout::signed;
use super::super::target::TargetArgs;

/// Lets rollouts continue without machines that have got an order.
pub(super) fn leave(target: &TargetArgs, names: &[&str]) -> anyhow::Result<()> {
    // For a rollout, these machines are as good as off.
    change(target, |signer| {
        mark::skip_in_rollouts(target, signer, names, Some(Kind::Off), Change::SkipForOrder)
    })
}

/// Returns machines without an order to the rollouts that have left them out because of one.
pub(super) fn rejoin(target: &TargetArgs, names: &[&str]) -> anyhow::Result<()> {
    change(target, |signer| sign_rejoin(target, signer, names))
}

/// Publishes what `sign` signs, and prints the notes that it returns.
fn change(
    target: &TargetArgs,
    sign: impl FnOnce(&mut Signer<'_>) -> anyhow::Result<Vec<String>>,
) -> anyhow::Result<()> {
    let operator = target.home()?.operator()?;
    let fabric = target.open()?;
    let mut signer = Signer::new(&fabric, &operator);
    let notes = sign(&mut signer)?;
    if !signer.publication.heads.is_empty() {
        target.publish_quietly(&fabric, signer.publication)?;
    }
    notes.iter().for_each(|note| eprintln!("{note}"));
    Ok(())
}

fn sign_rejoin(target: &TargetArgs, signer: &mut Signer<'_>, names: &[&str]) -> anyhow::Result<Vec<String>> {
    let fabric = signer.fabric;
    if fabric.rollouts().iter().all(|(_, rollout)| rollout.ordered.is_empty()) {
        return Ok(Vec::new());
    }
    let choices = fabric.choices()?;
    let chooser = choices.chooser();
    let fleet = target.node.machines()?;
    let mut machines: Vec<(Mac, &Machine)> =
        fleet.iter().filter_map(|it| Some((it.id.parse().ok()?, it))).collect();
    machines.retain(|(mac, it)| {
        names.contains(&it.name.as_str()) || names.contains(&&*once::machine(None, Some(*mac)))
    });
    let mut notes = Vec::new();
    for (group, old) in &choices.rollouts {
        let mut rollout = old.clone();
        let mut returned = Vec::new();
        let mut absent = Vec::new();
        for (mac, machine) in machines.iter().filter(|(mac, _)| old.can_rejoin(mac.0)) {
            if chooser.rollout_group(Some(&machine.name), &old.image) != Some(group) {
                continue;
            }
            // The others would wait for it.
            if !machine.up || machine.mark.is_some() {
                absent.push(machine.label());
            } else {
                rollout = rollout.changed(Change::Rejoin(mac.0))?;
                returned.push(machine.label());
            }
        }
        if !returned.is_empty() {
            signed::sign(signer, group, &rollout)?;
            notes.push(format!(
                "note: back in the rollout of {group}, with the last turns: {}",
                fold(returned)
            ));
        }
        if !absent.is_empty() {
            notes.push(format!(
                "note: not back in the rollout of {group}, because they are offline or marked: {}",
                fold(absent)
            ));
        }
    }
    Ok(notes)
}
