//! A node that has lost its peers draws no conclusion from that.

use anyhow::ensure;
use serde_json::Value;
use testkit::operator::each;

use super::{START, Team, build, colleague, refused, text};

#[test]
fn marks_on_a_node_that_is_cut_off_do_not_undo_the_way_back() -> anyhow::Result<()> {
    let Some(team) = Team::with_machines("marks", 3)? else { return Ok(()) };
    build(&team.ann)?;
    team.ann.done(&format!("{START} node@2"))?;
    let bob = colleague(&team.ann, "bob")?;
    let node = team.join(&bob)?;
    node.host.port().forward(false)?;
    team.ann.done("rollout back")?;
    for name in ["m2", "m3"] {
        let messages = bob.done(&format!("mark repair {name}"))?;
        ensure!(messages.contains(&format!("continues without {name}")), "{messages}");
    }
    node.host.port().forward(true)?;

    let is_marked = |machine: &&Value| machine["state"] == "repair";
    team.wait_on(&team.machines[0], "status", |status| {
        each(&status["machines"]).filter(is_marked).count() == 2
    })?;
    bob.wait("rollout status", |all| all[0]["rollout"]["to"] == "1")?;
    let rollouts = team.wait_on(&team.machines[0], "rollout status", Value::is_array)?;
    assert_eq!(rollouts[0]["rollout"]["to"], "1");
    assert_eq!(rollouts[0]["in_conflict"], false);
    Ok(())
}

#[test]
fn machines_out_of_reach_are_not_taken_for_off() -> anyhow::Result<()> {
    let Some(team) = Team::with_machines("out-of-reach", 1)? else { return Ok(()) };
    let ann = &team.ann;
    build(ann)?;
    let parent = text(&ann.json("config get work")?["id"]);
    std::fs::write(ann.path("work/more.toml"), "all.timezone = 'Etc/UTC'\n")?;
    team.origin.host.port().forward(false)?;
    // The node has not noticed yet.
    refused(ann, &format!("{START} node@2"), "cut-off")?;
    ann.wait("status", |status| each(&status["peers"]).count() == 0)?;
    for words in [
        format!("{START} node@2"),
        format!("config set work --yes --parent {parent}"),
        "reboot m1 --yes".into(),
    ] {
        refused(ann, &words, "cut-off")?;
    }

    // Another operator's node is a peer, but no canary.
    team.machines[0].process.kill()?;
    team.origin.host.port().forward(true)?;
    let bob = colleague(ann, "bob")?;
    let _node = bob.up(&team.link, "bob", 2)?;
    ann.wait("status", |status| each(&status["peers"]).any(|peer| peer["connected"] == true))?;
    let why = refused(ann, &format!("{START} node@2"), "cut-off")?;
    ensure!(why.contains("m1 may be running"), "{why}");
    assert_eq!(ann.json(&format!("{START} node@2 --all-off"))?["rollout"]["action"], "finished");
    Ok(())
}
