//! Rollouts, marks, and the release that withdraws rollouts.
//!
//! No machine takes its turn: the drain command always says that it is busy. An action ends the rollout that it has
//! started, so that the version of each machine is known between the actions.

use anyhow::{Context, ensure};
use serde_json::Value;

use crate::network::storm::checks::versions::{check_last_output, check_listings};
use crate::network::storm::world::{FOREIGN, GROUP, MEMBERS, World};
use testkit::eventually;
use testkit::operator::each;
use testkit::site::DEADLINE;
use testkit::site::{COMMON, Version};

pub(super) fn roll_out(world: &mut World) -> anyhow::Result<bool> {
    if !world.site.home.is_here() {
        return Ok(false);
    }
    let group = world.dice.pick(&["all", GROUP]);
    let version = world.build(COMMON)?;
    world.note(format!("the operator rolls out {version} to {group}"));
    // All machines of a small group may be off.
    let options = "--yes --all-off --restart external --drain 'exit 75' --health true";
    if let Err(refusal) = world.site.home.tell(&format!("rollout start {version} --group {group} {options}"))
    {
        // Its machines may all have another image, an order or a mark.
        ensure!(refusal.to_string().contains(&format!("image release {version} --all")), refusal);
        return give_to_all(world, &version);
    }
    disturb(world)?;
    check_listings(world)?;
    match world.dice.below(4) {
        0 => give_to_all(world, &version),
        1 => {
            let old = old_version(world, &version)?;
            world.note(format!("the operator goes back to {old}"));
            super::team::mark_meanwhile(world, |world| {
                world.site.home.tell(&format!("rollout back --group {group}"))?;
                check_last_output(world)
            })?;
            finish(world, group, old)
        }
        _ => finish(world, group, version),
    }
}

/// Gives an order or a mark to a machine of the rollout, and takes that back.
fn disturb(world: &mut World) -> anyhow::Result<()> {
    let names = [MEMBERS[0].to_owned()];
    if !world.site.machines[MEMBERS[0]].is_healthy() {
        return Ok(());
    }
    if world.dice.one_in(2) {
        world.note(format!("the operator orders {names:?} to boot {FOREIGN} once, and cancels that"));
        world.site.home.order(&names, FOREIGN)?;
        check_listings(world)?;
        return world.site.home.cancel(&names);
    }
    let kind = world.dice.pick(&["off", "repair"]);
    world.note(format!("the operator marks {names:?} as {kind}, and clears that"));
    world.site.home.run(&format!("mark {kind} {}", MEMBERS[0]))?;
    world.site.home.run(&format!("mark clear {}", MEMBERS[0])).map(drop)
}

/// Returns the version that the rollout of `new` leaves.
fn old_version(world: &World, new: &Version) -> anyhow::Result<Version> {
    eventually("the operator's node knows the rollout", DEADLINE, || {
        let rollouts: Value = serde_json::from_slice(&world.site.home.run("rollout log --json")?)?;
        let to = new.number.to_string();
        let known = each(&rollouts).find(|known| known["rollout"]["to"] == to).context("it does not")?;
        let number = known["rollout"]["from"].as_str().context("it has no old version")?.parse()?;
        Ok(Version { image: COMMON.into(), number })
    })
}

fn finish(world: &mut World, group: &str, version: Version) -> anyhow::Result<bool> {
    world.note(format!("the operator finishes the rollout of {group}"));
    world.site.home.finish(group, version)?;
    check_last_output(world)?;
    Ok(true)
}

pub(super) fn release_for_all(world: &mut World) -> anyhow::Result<bool> {
    if !world.site.home.is_here() {
        return Ok(false);
    }
    let version = world.dice.pick(&world.site.home.versions_of(COMMON));
    give_to_all(world, &version)
}

fn give_to_all(world: &mut World, version: &Version) -> anyhow::Result<bool> {
    world.note(format!("the operator releases {version} for all"));
    world.site.home.release_for_all(version)?;
    check_last_output(world)?;
    Ok(true)
}

/// Marks a bare machine, or clears its mark. No mark changes what it boots.
pub(super) fn mark(world: &mut World) -> anyhow::Result<bool> {
    if !world.site.home.is_here() {
        return Ok(false);
    }
    let name = world.dice.pick(&world.bare.clone());
    let kind = world.dice.pick(&["off", "repair", "clear"]);
    world.note(format!("the operator sets the mark of {name} to {kind}"));
    // Only clearing ends a repair.
    world.site.home.run(&format!("mark clear {name}"))?;
    world.site.home.run(&format!("mark {kind} {name}"))?;
    Ok(true)
}
