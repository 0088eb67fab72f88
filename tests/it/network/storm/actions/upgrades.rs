//! Upgrades that are killed. As in the rollouts of a storm, the canary is always busy.

use std::time::Duration;

use anyhow::ensure;
use serde_json::Value;
use testkit::operator::each;

use crate::network::storm::checks::versions::check_listings;
use crate::network::storm::world::World;

/// Machines of a storm do not run the program of their first stage, so any small one will do.
const UPGRADE: &str = "upgrade --yes --program /bin/busybox --drain 'exit 75' --health true";
/// The command signs its first step before this time is over, unless the computer is very busy.
const LONGEST_LIFE_MILLIS: usize = 4_000;

/// Starts `upgrade` with more `options`, and kills it at a random moment.
pub(in crate::network::storm) fn start_and_kill(world: &mut World, options: &str) -> anyhow::Result<()> {
    let life = Duration::from_millis(world.dice.below(LONGEST_LIFE_MILLIS) as u64);
    let mut command = world.site.home.start(&format!("{UPGRADE} {options}"))?;
    std::thread::sleep(life);
    command.kill()?;
    let output = command.wait_with_output()?;
    let messages = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(output.status.code().is_none_or(|code| code <= 3), "`upgrade` has crashed: {messages}");
    world.note(format!("the operator runs `upgrade {options}`, and kills it after {life:?}: {messages}"));
    world.site.home.read_builds()
}

/// Kills an upgrade, and takes back what it has begun.
pub(super) fn interrupt(world: &mut World) -> anyhow::Result<bool> {
    if !world.site.home.is_here() {
        return Ok(false);
    }
    start_and_kill(world, "")?;
    let rollouts: Value = serde_json::from_slice(&world.site.home.run("rollout log --json")?)?;
    let is_trial = |known: &&Value| known["rollout"]["program"]["trial"].is_object();
    if let Some(group) = each(&rollouts).find(is_trial).and_then(|known| known["group"].as_str()) {
        world.note(format!("the operator takes back the trial of {group}"));
        world.site.home.run(&format!("rollout back --group {group}"))?;
        world.site.home.run(&format!("rollout finish --yes --group {group}"))?;
    }
    check_listings(world)?;
    Ok(true)
}
