//! The waves of a configuration beside a second operator.
//!
//! The changes are groups of users. No trial watches those, so no canary waits for a minute.

use std::fs;

use anyhow::ensure;
use serde_json::{Value, json};

use super::{START, Team, build, change_by, colleague, refused, the_conflict};
use testkit::operator::{Operator, each};
use testkit::{TIMEOUT, eventually};

const WAVES: &str = "config set cluster.toml --yes --health true";
/// Writes the operator's files, with a group of this name on all machines.
fn write(team: &Team, operator: &Operator, group: &str) -> anyhow::Result<()> {
    let machines = fs::read_to_string(team.ann.path("machines.toml"))?;
    Ok(fs::write(operator.path("cluster.toml"), format!("{machines}all.groups.{group}.gid = 2000\n"))?)
}

/// Waits until the machines have these groups, one each; an empty name stands for none.
fn wait_for_groups(team: &Team, groups: &[&str]) -> anyhow::Result<()> {
    let group_of = |number: usize| {
        let text = fs::read_to_string(team.ann.path(&format!("m{number}.etc/group"))).unwrap_or_default();
        let line = text.lines().find(|line| line.contains(":2000:")).unwrap_or_default();
        line.split(':').next().unwrap_or_default().to_owned()
    };
    let found = || (1..=groups.len()).map(group_of).collect::<Vec<_>>();
    let waited = eventually("the groups", TIMEOUT, || (found() == groups).then_some(()));
    ensure!(waited.is_ok(), "machines have {:?} in place of {groups:?}", found());
    Ok(())
}

fn are_all_healthy(rollouts: &Value) -> bool {
    each(&rollouts[0]["machines"]).all(|machine| machine["state"] == "healthy")
}

#[test]
fn a_colleague_finishes_waves() -> anyhow::Result<()> {
    let Some(team) = Team::with_machines("waves-colleague", 3)? else { return Ok(()) };
    let ann = &team.ann;
    let bob = colleague(ann, "bob")?;
    write(&team, ann, "first")?;
    let go = ann.path("go");
    let messages = ann.done(&format!("{WAVES} --no-wait --drain 'test -e {} || exit 75'", go.display()))?;
    ensure!(messages.contains("waves on m[1-3]"), "{messages}");
    ann.wait("rollout log", |all| {
        each(&all[0]["machines"]).all(|machine| machine["round"].as_u64() > Some(0))
    })?;
    team.origin.process.kill()?;
    fs::write(go, "")?;
    team.wait_on(&team.machines[2], "rollout log", are_all_healthy)?;
    wait_for_groups(&team, &["first"; 3])?;

    let _node = team.join(&bob)?;
    bob.wait("rollout log", are_all_healthy)?;
    write(&team, &bob, "second")?;
    ensure!(refused(&bob, "config set cluster.toml --yes", "outdated")?.contains("goes in waves"));
    bob.wait("rollout finish", |_| true)?;
    bob.done("config status --wait --timeout 60")?;
    wait_for_groups(&team, &["first"; 3])
}

#[test]
fn waves_are_taken_back_or_replaced() -> anyhow::Result<()> {
    let Some(team) = Team::with_machines("waves-back", 2)? else { return Ok(()) };
    let ann = &team.ann;
    build(ann)?;
    let generation = || anyhow::Ok(ann.json("config status")?["generation"].clone());
    let active = generation()?;
    let send = |group: &str| {
        write(&team, ann, group)?;
        ann.done(&format!("{WAVES} --no-wait"))?;
        ann.done("rollout status --follow")?;
        wait_for_groups(&team, &[group; 2])
    };

    send("first")?;
    ensure!(refused(ann, &format!("{START} node@2"), "failed")?.contains("goes in waves"));
    ensure!(refused(ann, "reboot m1 --yes", "failed")?.contains("is not finished"));
    ann.done("rollout back")?;
    ann.done("rollout status --follow")?;
    wait_for_groups(&team, &[""; 2])?;

    send("second")?;
    write(&team, ann, "third")?;
    ann.done(&format!("{WAVES} --no-wait --drain '[ $BOOTFABRIC_NODE = m1 ] || exit 75'"))?;
    wait_for_groups(&team, &["third", "second"])?;
    ann.done("config undo --yes")?;
    ann.done("config status --wait --timeout 60")?;
    wait_for_groups(&team, &[""; 2])?;
    ensure!(refused(ann, "config undo --yes", "outdated")?.contains("taken back already"));
    // The job that has sent the change runs again.
    std::fs::write(ann.path("ci.toml"), "name = 'ci'\nchanges = 'config'\ngroups = 'all'\n")?;
    ensure!(ann.run("config set cluster.toml --propose again").status.success());
    ensure!(
        refused(ann, "approve again --policy ci.toml", "outdated")?.contains("has taken this change back")
    );
    assert_eq!(generation()?, active);

    // As after a `git revert`.
    send("fourth")?;
    let reverted = ann.json("config set machines.toml --yes --waves")?;
    assert_eq!([&reverted["set"], &reverted["waves"]["done"]], [&json!(false), &json!(true)]);
    wait_for_groups(&team, &[""; 2])?;

    ann.done("config status --wait --timeout 60")?;
    ann.done(&format!("{START} node@2")).map(drop)
}

#[test]
fn a_kept_undo_of_waves_outranks_their_finish_on_the_other_side_of_a_partition() -> anyhow::Result<()> {
    let Some(team) = Team::with_machines("waves-apart", 1)? else { return Ok(()) };
    let ann = &team.ann;
    write(&team, ann, "wrong")?;
    ann.done(&format!("{WAVES} --no-wait"))?;
    ann.done("rollout status --follow")?;
    let bob = colleague(ann, "bob")?;
    bob.done("config undo --yes")?;
    ann.done("rollout finish")?;
    let finished = ann.json("config status")?["generation"].take();
    let _node = team.join(&bob)?;

    let conflict = the_conflict(ann)?;
    assert_eq!(conflict["in_force"]["operator"], "operator");
    wait_for_groups(&team, &["wrong"])?;
    ann.done(&format!("conflict keep {}", change_by(&conflict, "bob")?))?;
    wait_for_groups(&team, &[""])?;
    bob.wait("conflict ls", |all| each(all).count() == 0)?;
    assert!(ann.json("config status --wait --timeout 60")?["generation"].as_u64() > finished.as_u64());
    Ok(())
}
