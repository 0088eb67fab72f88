//! A change of the configuration in waves, sometimes a harmful one, and in a private fabric beside a node of the last release.
//!
//! Sick machines may keep the waves from ending, so the operator ends them early, in one of three ways.

use anyhow::{Context, ensure};
use serde_json::Value;

use super::power::cycle;
use super::victim;
use crate::network::released::last_release;
use crate::network::storm::world::World;
use testkit::eventually;
use testkit::operator::each;
use testkit::site::DEADLINE;
use testkit::site::Machine;

pub(super) fn send(world: &mut World) -> anyhow::Result<bool> {
    let has_pause = !world.site.names(|machine| machine.is_paused).is_empty();
    if !world.site.home.is_here() || !world.cut_off.is_empty() || has_pause {
        return Ok(false);
    }
    let Some(chosen) = victim(world, Machine::is_healthy) else { return Ok(false) };
    // The last release knows no vouchers, so it can join only where the operator admits machines.
    let old = world.site.home.is_private().then_some(chosen);
    if let Some(old) = &old {
        boot_last_release(world, old)?;
    }

    let is_harmful = world.dice.one_in(3);
    let healthy = world.workers_that(Machine::is_healthy);
    let right = world.site.home.listed.clone();
    for name in healthy.iter().filter(|_| is_harmful) {
        world.site.home.listed.entry(name.clone()).or_default().is_harmful = true;
    }
    world.note(format!("the operator sends a change in waves; it is harmful: {is_harmful}"));
    *world.site.home.motd.get_or_insert_default() += 1;
    world.site.home.configure_with("--no-wait --patience 2m --max-down 3")?;
    world.site.home.listed = right;
    let has_begun = wait_for_canary(world, is_harmful).is_ok();
    ensure!(has_begun || healthy.len() < world.workers_that(Machine::is_on).len(), "no canary ends its turn");

    match world.dice.below(3) {
        0 if !is_harmful => {
            world.note("the operator finishes the waves");
            world.site.home.run("rollout finish --group @config --yes")?;
        }
        1 => {
            world.note("the operator sets other files at once");
            world.site.home.configure()?;
        }
        _ => {
            world.note("the operator undoes the waves");
            world.site.home.run("config undo --yes")?;
        }
    }
    let active = generation(world)?;
    for name in &healthy {
        wait_for(world, name, active)?;
    }
    if let Some(old) = old {
        cycle(world, &[old])?;
    }
    Ok(true)
}

fn boot_last_release(world: &mut World, name: &str) -> anyhow::Result<()> {
    world.note(format!("{name} gets the program of the last release"));
    world.site.machine(name).next_program = Some(last_release()?);
    cycle(world, &[name.to_owned()])?;
    wait_for(world, name, generation(world)?)
}

fn generation(world: &World) -> anyhow::Result<u64> {
    let status: Value = serde_json::from_slice(&world.site.home.run("config status --json")?)?;
    status["generation"].as_u64().context("no generation")
}

/// Returns the generation that a machine says it has.
fn configured(machine: &Machine) -> anyhow::Result<u64> {
    let status = machine.status()?;
    status.machine(machine.mac).and_then(|own| own["configured"].as_u64()).context("it has no state")
}

fn wait_for(world: &World, name: &str, generation: u64) -> anyhow::Result<()> {
    let machine = &world.site.machines[name];
    eventually(&format!("{name} has configuration {generation}"), DEADLINE, || {
        let own = configured(machine)?;
        ensure!(machine.is_running() && own == generation, "it has {own}");
        Ok(())
    })
}

/// Waits until a machine has ended its turn. A harmful change must end with the first machine that it cuts off.
fn wait_for_canary(world: &World, is_harmful: bool) -> anyhow::Result<()> {
    eventually("the canary ends its turn", DEADLINE, || {
        let log: Value = serde_json::from_slice(&world.site.home.run("rollout log --group @config --json")?)?;
        let state = if is_harmful { "returned" } else { "healthy" };
        ensure!(each(&log[0]["machines"]).any(|machine| machine["state"] == state), "{log}");
        Ok(())
    })
}
