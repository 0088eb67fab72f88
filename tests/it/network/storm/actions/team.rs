//! A colleague and a CI job, who start from old copies, are cut off, and act at the same moment as the operator.
//!
//! Each action settles its conflicts for the operator, so that the version of each machine is known between the actions.

use std::fs;

use anyhow::{Context, ensure};
use serde_json::Value;

use crate::network::storm::checks::versions::check_listings;
use crate::network::storm::world::{MEMBERS, World};
use testkit::eventually;
use testkit::operator::each;
use testkit::site::DEADLINE;
use testkit::site::{COMMON, Colleague};

/// Returns a new computer that knows what the operator knows now; `None` while the operator is away.
fn copy(world: &mut World, role: &str) -> anyhow::Result<Option<Colleague>> {
    if !world.site.home.is_here() {
        return Ok(None);
    }
    let name = format!("{role}{}", world.site.lab.elapsed().as_secs());
    world.note(format!("{name} gets a copy of the operator's directory"));
    Colleague::copy(&world.site, &name).map(Some)
}

fn json(world: &World, words: &str) -> anyhow::Result<Value> {
    Ok(serde_json::from_slice(&world.site.home.run(&format!("{words} --json"))?)?)
}

/// Waits until the operator and a machine of their rack know of one conflict, and returns it.
fn reported(world: &World) -> anyhow::Result<Value> {
    let witness = world.workers_that(|machine| machine.rack == 0 && machine.is_healthy());
    eventually("the conflict is reported", DEADLINE, || {
        let conflicts = json(world, "conflict ls")?;
        ensure!(each(&conflicts).count() == 1, "the operator has {conflicts}");
        if let Some(name) = witness.first() {
            let shown = &world.site.machines[name].status()?.0["conflicts"];
            ensure!(shown[0]["lost"]["id"] == conflicts[0]["lost"]["id"], "{name} has {shown}");
        }
        Ok(conflicts[0].clone())
    })
}

/// Settles a conflict in favour of the operator.
fn keep_own(world: &mut World, conflict: &Value) -> anyhow::Result<()> {
    let sides = [&conflict["in_force"], &conflict["lost"]];
    let own = sides.into_iter().find(|side| side["operator"] == "operator");
    let id =
        own.and_then(|side| side["id"].as_str()).with_context(|| format!("no own change: {conflict}"))?;
    world.note(format!("the operator settles the conflict about {}", conflict["subject"]));
    world.site.home.run(&format!("conflict keep {id}")).map(drop)
}

/// The operator gives a new version to a machine. A colleague with an old copy builds another one of that name, twice.
pub(super) fn second_build(world: &mut World) -> anyhow::Result<bool> {
    let Some(mut colleague) = copy(world, "colleague")? else { return Ok(false) };
    super::commands::try_version(world)?;
    let version = world.site.home.versions_of(COMMON).pop().context("there is no version")?;
    world.note(format!("the colleague builds another {version}, and arrives"));
    colleague.build(&version)?;
    colleague.operator.done(&format!("image rm {version}"))?;
    colleague.build(&version)?;
    colleague.arrive(&world.site)?;
    let conflict = reported(world)?;
    check_listings(world)?;
    keep_own(world, &conflict)?;
    let versions = json(world, "image ls")?;
    let other = each(&versions)
        .filter_map(|version| version["version"].as_str())
        .find(|version| version.contains('+'));
    world
        .site
        .home
        .run(&format!("image rm {COMMON}@{}", other.context("the other build has not survived")?))?;
    colleague.leave()?;
    Ok(true)
}

/// A CI job and the operator set a configuration at the same moment. The job's only adds a variable.
pub(super) fn same_moment(world: &mut World) -> anyhow::Result<bool> {
    let Some(mut job) = copy(world, "ci")? else { return Ok(false) };
    job.arrive(&world.site)?;
    let parent = job.operator.json("config get work")?["id"].as_str().context("no id")?.to_owned();
    fs::write(job.operator.path("work/job.toml"), "all.vars.job = 1\n")?;
    let is_cut_off = world.dice.one_in(2);
    world.note(format!("the job and the operator set a configuration; the job is cut off: {is_cut_off}"));
    job.set_connected(!is_cut_off)?;
    let words = if is_cut_off { String::new() } else { format!("--parent {parent}") };
    let (by_job, by_operator) = std::thread::scope(|scope| {
        let by_job = scope.spawn(|| job.operator.done(&format!("config set work --yes {words}")));
        let by_operator = world.site.home.configure();
        (by_job.join().unwrap(), by_operator)
    });
    job.set_connected(true)?;
    ensure!(by_job.is_ok() || by_operator.is_ok(), "both have failed: {by_job:?}, {by_operator:?}");
    if by_job.is_ok() && by_operator.is_ok() {
        // Neither has known the other's change, or it would have been refused.
        reported(world)?;
    }
    let active = || anyhow::Ok(json(world, "config check cluster.toml")?["id"].clone());
    job.wait("config check work", |checked| active().is_ok_and(|id| id == checked["id"]))?;
    job.leave()?;
    eventually("the operator's configuration is in force", DEADLINE, || {
        for conflict in each(&json(world, "conflict ls")?) {
            keep_own(world, conflict)?;
        }
        let active = json(world, "config check cluster.toml")?["generation"].clone();
        world.site.home.run(&format!("config set cluster.toml --yes --parent {active}"))
    })?;
    Ok(true)
}

/// Runs `go_back` while a colleague is cut off and marks two machines of the rollout. The way back must stay in force.
pub(super) fn mark_meanwhile(
    world: &mut World,
    go_back: impl FnOnce(&mut World) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let rollouts = json(world, "rollout log")?;
    let Some(open) = each(&rollouts).find(|known| known["rollout"]["action"] == "go") else {
        return go_back(world);
    };
    let mut colleague = copy(world, "colleague")?.context("the operator is away")?;
    colleague.arrive(&world.site)?;
    let mut names: Vec<&str> =
        each(&open["machines"]).filter_map(|machine| machine["name"].as_str()).collect();
    names.retain(|name| !name.is_empty() && *name != MEMBERS[0]);
    names.truncate(2);
    colleague.wait("rollout log", |all| names.iter().all(|name| all.to_string().contains(name)))?;
    colleague.set_connected(false)?;
    go_back(world)?;
    world.note(format!("the colleague is cut off, and marks {names:?}"));
    for name in &names {
        colleague.operator.done(&format!("mark repair {name}"))?;
        colleague.operator.done(&format!("mark clear {name}"))?;
    }
    let last = colleague.operator.json("log --number 1")?[0]["id"].to_string();
    colleague.set_connected(true)?;
    eventually("the colleague's marks arrive", DEADLINE, || {
        ensure!(json(world, "log")?.to_string().contains(&last), "they have not");
        Ok(())
    })?;
    let now = json(world, "rollout log")?;
    let is_back =
        |known: &Value| known["group"] == open["group"] && known["rollout"]["to"] == open["rollout"]["from"];
    ensure!(each(&now).any(is_back), "the way back is not in force: {now}");
    colleague.leave()
}
