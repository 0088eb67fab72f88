//! The storm: commands and faults that a seed draws, on a fabric of real agents in routed racks.
//!
//! A round draws some rows of [`actions::ACTIONS`]. Then the faults pause, and each row of [`checks::CHECKS`] compares the
//! fabric with the truth. The last round ends with a [`power_failure`].
//! `docs/internals/contributing.md` lists the environment variables.

mod actions;
mod checks;
mod last_copies;
mod plan;
mod power_failure;
mod world;

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

use self::plan::Plan;
use self::world::World;
use testkit::network::Network;
use testkit::random::Dice;

/// Actions between two checks.
const ACTIONS_IN_ROUND: u64 = 12;
/// Longest pause after an action. A round outlasts the time in which nodes find a death.
const LONGEST_PAUSE_MILLIS: usize = 6_000;

#[test]
#[ignore = "verify: only a crowd shows that no single node, dead or sick, stops a boot"]
fn soak_a_short_storm_stops_no_boot_and_loses_no_image() -> anyhow::Result<()> {
    run(&Plan::new(0, 5, Network::Ipv4)?)
}

#[test]
#[ignore = "soak: 48 agents for five minutes"]
fn soak_a_storm_without_ipv4_stops_no_boot_and_loses_no_image() -> anyhow::Result<()> {
    run(&Plan::new(4, 5, Network::Ipv6)?)
}

#[test]
#[ignore = "verify: only a crowd asks for vouchers while most of its peers are no members yet"]
fn soak_twenty_machines_return_from_a_power_failure_without_an_operator() -> anyhow::Result<()> {
    super::closed_fabric::return_unattended("unattended-crowd", 20)
}

/// Defines a long storm for each seed.
macro_rules! long_storms {
    ($($name:ident: $seed:expr,)*) => {
        $(#[test]
        #[ignore = "soak: 48 agents for a quarter of an hour"]
        fn $name() -> anyhow::Result<()> {
            run(&Plan::new($seed, 15, Network::Ipv4)?)
        })*
    };
}

long_storms! {
    soak_seed_1: 1,
    soak_seed_2: 2,
    soak_seed_3: 3,
}

fn run(plan: &Plan) -> anyhow::Result<()> {
    let Some(mut world) = World::new(plan)? else { return Ok(()) };
    let result = rounds(&mut world, plan);
    result
        .with_context(|| format!("SEED={} replays this storm. Its history:\n{}", plan.seed, world.history()))
}

fn rounds(world: &mut World, plan: &Plan) -> anyhow::Result<()> {
    let end = Instant::now() + plan.duration;
    world.open()?;
    check(world, plan)?;
    let mut step = 0;
    loop {
        for _ in 0..ACTIONS_IN_ROUND {
            step += 1;
            // Choices depend on who holds an image, which differs between runs. That must not shift all later steps.
            world.dice = Dice::new(format!("{} {step}", plan.seed).as_bytes());
            let pause = Duration::from_millis(world.dice.below(LONGEST_PAUSE_MILLIS) as u64);
            act(world, plan)?;
            std::thread::sleep(pause);
        }
        check(world, plan)?;
        if Instant::now() >= end {
            return power_failure::run(world).context("the fabric has not recovered from the power failure");
        }
    }
}

/// Draws actions until one is possible.
fn act(world: &mut World, plan: &Plan) -> anyhow::Result<()> {
    let mut left = Vec::new();
    for action in &plan.actions {
        left.extend(std::iter::repeat_n(*action, action.weight));
    }
    world.watch_copies()?;
    while !left.is_empty() {
        let action = world.dice.pick(&left);
        if (action.run)(world).with_context(|| format!("the action `{}` has failed", action.name))? {
            break;
        }
        left.retain(|other| other.name != action.name);
    }
    world.watch_copies()
}

/// Lets the faults pause, and runs the checks. One that fails does not hide the others.
fn check(world: &mut World, plan: &Plan) -> anyhow::Result<()> {
    world.calm()?;
    let mut failures = Vec::new();
    for check in &plan.checks {
        match (check.run)(world) {
            Ok(()) => world.note(format!("check `{}` passes", check.name)),
            Err(error) => {
                world.note(format!("check `{}` FAILS: {error:#}", check.name));
                failures.push(check.name);
            }
        }
    }
    ensure!(failures.is_empty(), "these checks have failed: {failures:?}");
    Ok(())
}
