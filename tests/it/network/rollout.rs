//! Rollouts over many real nodes in namespaces: with network partitions, with the operator's computer offline, and with
//! the jobs of a workload manager.

mod cluster;
mod commands;
mod machines;
mod operator;
mod released;
mod versions;
mod watchdog;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use netlab::{Host, Subscription};
use testkit::link::{Link, RETRY};
use testkit::rollouts::{Cluster, Machine, ROLLOUT, START};
use testkit::{TIMEOUT, eventually, this_program};

/// Longer than a machine takes to see that it is its turn.
const SILENCE: Duration = Duration::from_secs(7);

/// Waits until a machine reports this state, and returns its name.
fn next_node(steps: &mut Subscription, state: &str) -> anyhow::Result<String> {
    loop {
        let event = steps.next_within(ROLLOUT).with_context(|| format!("no machine is {state}"))?;
        if event.is("rollout-step") && event.text("state") == Some(state) {
            return Ok(event.node.clone());
        }
    }
}

/// Takes `count` machines through a rollout and two splits.
/// The rollout pauses during a split, because each side sees too many machines as down.
fn through_two_splits(name: &'static str, count: u8) -> anyhow::Result<()> {
    let Some(mut cluster) = Cluster::new(name, count, |_| Vec::new())? else { return Ok(()) };
    let count = usize::from(count);
    let timeline = cluster.link.lab.timeline().clone();
    // All machines fetch the version, but the drain command postpones their reboot.
    let mut steps = timeline.subscribe_from(timeline.next_index());
    cluster.start_rollout(1, "--drain 'exit 75'")?;
    let mut staged = BTreeSet::new();
    while staged.len() < count {
        staged.insert(next_node(&mut steps, "staged")?);
    }
    let began = Instant::now();
    let mut steps = timeline.subscribe_from(timeline.next_index());
    // Allow few machines down at once, so that the nodes detect a split before the rollout ends.
    let mut progress = cluster.start_rollout(count / 16, "--wave 50% --patience 60")?;
    let first = next_node(&mut steps, "restarting")?;
    println!("{first} restarts {:.2} s after `rollout start`", began.elapsed().as_secs_f64());
    cluster.origin.process.kill()?;

    for (healthy, is_even) in [(count / 5, true), (count / 2, false)] {
        progress.follow(&mut cluster, healthy, ROLLOUT)?;
        ensure!(progress.healthy.len() >= healthy, "only {} are healthy", progress.healthy.len());
        let is_away = |number: usize| if is_even { number.is_multiple_of(2) } else { number < count / 2 };
        cluster.link.switch.split(&cluster.half(is_away))?;
        progress.follow(&mut cluster, count, SILENCE)?;
        println!("{:.1} s: split, {} are healthy", began.elapsed().as_secs_f64(), progress.healthy.len());
        ensure!(progress.healthy.len() < count, "the rollout went on without half of the machines");
        cluster.link.switch.heal()?;
    }
    progress.follow(&mut cluster, count, ROLLOUT)?;
    println!("{:.1} s: {} are healthy", began.elapsed().as_secs_f64(), progress.healthy.len());
    ensure!(progress.healthy.len() == count, "only {:?} are healthy", progress.healthy);
    Ok(())
}

#[test]
fn machines_take_their_turns_through_two_splits() -> anyhow::Result<()> {
    through_two_splits("rollout16", 16)
}

#[test]
#[ignore = "soak: the same with 64 machines takes up to half an hour"]
fn soak_sixty_four_machines_take_their_turns_through_two_splits() -> anyhow::Result<()> {
    through_two_splits("rollout64", 64)
}

#[test]
fn other_nodes_learn_that_a_member_has_paused_a_rollout() -> anyhow::Result<()> {
    let Some(link) = Link::new("paused")? else { return Ok(()) };
    let cluster = Cluster::start(link, 2, Vec::new(), true, this_program().as_ref())?;
    let one = &cluster.machines[0].host;
    let other = &cluster.machines[1].host;
    let shows = |host: &Host, field: &str, text: &str| {
        let has = |machine: &serde_json::Value| machine[field].as_str().is_some_and(|all| all.contains(text));
        eventually(text, TIMEOUT, || cluster.shown_by(host).iter().any(has).then_some(()))
            .with_context(|| format!("{:?}", cluster.shown_by(host)))
    };
    // Nobody restarts the first machine, so no later step wakes the nodes.
    cluster.start_rollout(1, "")?;
    for host in [one, other] {
        shows(host, "state", "restarting")?;
        shows(host, "state", "staged")?;
    }
    let timeline = cluster.link.lab.timeline();
    let mut events = timeline.subscribe_from(timeline.next_index());
    eventually("the nodes to be idle", TIMEOUT, || events.next_within(RETRY).is_none().then_some(()))?;
    let hold = cluster.operator.on_machine(one).done("rollout hold")?;
    ensure!(hold.contains("The change reached "), "{hold}");
    shows(other, "why", "until the rollout is resumed")?;
    let status = cluster.operator.on_machine(other).run("rollout status");
    let is_shown = String::from_utf8_lossy(&status.stdout).contains("ON HOLD");
    ensure!(is_shown && status.status.code() == Some(2), "{status:?}");
    Ok(())
}

#[test]
fn the_exit_status_that_postpones_a_drain_fails_a_health_check() -> anyhow::Result<()> {
    let Some(mut cluster) = Cluster::new("unhealthy", 3, |_| Vec::new())? else { return Ok(()) };
    let timeline = cluster.link.lab.timeline();
    let mut steps = timeline.subscribe_from(timeline.next_index());
    cluster.operator.done(&format!("{START} --health 'exit 75' --patience 10"))?;
    cluster.restart(&next_node(&mut steps, "restarting")?)?;
    loop {
        let step = steps.next_within(TIMEOUT).context("the health check does not end")?;
        match step.text("state").filter(|_| step.is("rollout-step")) {
            Some("healthy") => anyhow::bail!("{step}"),
            Some("failed") => return Ok(()),
            _ => {}
        }
    }
}
