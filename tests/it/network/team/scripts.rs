//! What scripts rely on, on a computer without a node.

use std::fs;
use std::process::Command;

use anyhow::ensure;
use serde_json::json;

use super::{START, Team, alone, build, refused, text};
use crate::repository::manual::block_with;
use testkit::operator::{Operator, each};
use testkit::parts::run;

const MACHINES: &str = "node.n1.mac = '02:00:00:00:09:01'\nnode.n2.mac = '02:00:00:00:09:02'\nnode.n3.mac = '02:00:00:00:09:03'\n";

fn fabric(options: &str) -> anyhow::Result<(tempfile::TempDir, Operator)> {
    let directory = tempfile::tempdir()?;
    let operator = alone(&directory.path().join("ann"), options)?;
    Ok((directory, operator))
}

fn set(operator: &Operator, file: &str, text: &str) -> anyhow::Result<String> {
    fs::write(operator.path(file), text)?;
    operator.done(&format!("config set {file} --yes"))
}

/// Starts three jobs with the same parent, several times. One of them must succeed each time, and be in force.
fn race(operator: &Operator) -> anyhow::Result<()> {
    for round in 0..6 {
        let parent = text(&operator.json(&format!("config get round{round}"))?["id"]);
        let job = |number: usize| {
            let file = format!("job{number}.toml");
            fs::write(operator.path(&file), format!("all.vars.job = '{round} {number}'\n")).unwrap();
            let output = operator.run(&format!("config set {file} --yes --parent {parent} --json"));
            serde_json::from_slice::<serde_json::Value>(&output.stdout).unwrap()
        };
        let results = std::thread::scope(|scope| {
            [0, 1, 2].map(|number| scope.spawn(move || job(number))).map(|thread| thread.join().unwrap())
        });
        let (done, failed): (Vec<_>, Vec<_>) = results.iter().partition(|result| result["set"] == true);
        ensure!(
            done.len() == 1 && failed.iter().all(|result| result["error"]["kind"] == "outdated"),
            "{results:?}"
        );
        assert_eq!(done[0]["id"], operator.json("config check job0.toml")?["id"]);
    }
    assert_eq!(each(&operator.json("conflict ls")?).count(), 0);
    Ok(())
}

#[test]
fn of_jobs_with_the_same_parent_one_succeeds() -> anyhow::Result<()> {
    race(&fabric("")?.1)?;
    let Some(team) = Team::with_machines("jobs", 0)? else { return Ok(()) };
    race(&team.ann)
}

#[test]
fn a_script_can_refuse_to_undo_another_keys_change() -> anyhow::Result<()> {
    // The store keeps 16 configurations.
    for changes in [1, 18] {
        let (_directory, operator) = fabric("")?;
        let first = "node.n1.mac = '02:00:00:00:09:01'\n";
        set(&operator, "old.toml", first)?;
        set(&operator, "pulled.toml", first)?;
        let keys = operator.path("home/keys");
        let own_keys = operator.path("own-keys");
        run(Command::new("cp").arg("-a").arg(&keys).arg(&own_keys));
        operator.done("key replace bob")?;
        let mut latest = String::new();
        for change in 0..changes {
            latest = format!("{first}node.n2.mac = '02:00:00:00:09:02'\nall.vars.change = {change}\n");
            set(&operator, "next.toml", &latest)?;
        }
        fs::remove_dir_all(&keys)?;
        fs::rename(own_keys, keys)?;

        let active = operator.json("config check old.toml")?["generation"].clone();
        let why = refused(&operator, "config set old.toml --yes --no-undo", "outdated")?;
        ensure!(why.contains("`bob`") && why.ends_with(&format!("--parent {active}")), "{why}");
        let messages = set(&operator, "pulled.toml", &format!("{latest}all.vars.more = 1\n"))?;
        ensure!(!messages.contains("undo"), "{messages}");
        let active = operator.json("config check old.toml")?["generation"].clone();
        operator.done(&format!("config set old.toml --yes --parent {active}"))?;
    }
    Ok(())
}

#[test]
fn a_change_names_the_machines_whose_version_address_or_secrets_it_changes() -> anyhow::Result<()> {
    let Some(team) = Team::with_machines("effects", 0)? else { return Ok(()) };
    let ann = &team.ann;
    let cluster = |group: &str, nic: u8| {
        format!(
            "[group.{group}]\n[node.m1]\nmac = '02:00:00:00:09:0{nic}'\naddress = '10.77.0.1{nic}'\ngroup = '{group}'\n"
        )
    };
    set(ann, "cluster.toml", &cluster("compute", 1))?;
    build(ann)?;
    ann.done(&format!("{START} node@2 --group compute"))?;
    fs::write(ann.path("cluster.toml"), cluster("cpu", 2))?;
    let effects = ann.json("config diff cluster.toml")?["effects"].take();
    assert_eq!(
        effects["versions"],
        json!([{ "machines": ["m1"], "unlisted": false, "old": ["node@2"], "new": ["node@1"] }])
    );
    let unconfirmed = ann.run("config set cluster.toml");
    let messages = String::from_utf8(unconfirmed.stderr)?;
    for line in [
        "next boot of m1: node@1 (was node@2)",
        "hardware of m1: 02:00:00:00:09:02 (was 02:00:00:00:09:01)",
        "fixed address of m1: 10.77.0.12 (was 10.77.0.11)",
    ] {
        ensure!(messages.contains(line) && !unconfirmed.status.success(), "{messages}");
    }
    fs::write(ann.path("cluster.toml"), cluster("compute", 1).replace("09:01", "09:02"))?;
    let messages = String::from_utf8(ann.run("config set cluster.toml").stderr)?;
    ensure!(messages.contains("1 machine changes: m1"), "a new NIC is a change of its machine: {messages}");

    let (_directory, private) = fabric("--private")?;
    let text = format!("{MACHINES}node.n1.files.'/k'.secret = 'one'\nnode.n2.files.'/k'.secret = 'two'\n");
    fs::write(private.path("cluster.toml"), text)?;
    private.done("config set cluster.toml --yes --secret-command 'echo {name}'")?;
    let changed = private.json("config set cluster.toml --yes --secret-command 'echo {name} | tr w v'")?;
    assert_eq!(changed["effects"]["secrets"], json!(["n2"]));
    Ok(())
}

#[test]
fn a_pin_does_not_follow_a_version_that_was_built_again_until_it_is_set_again() -> anyhow::Result<()> {
    let (_directory, operator) = fabric("")?;
    let is_booted = || anyhow::Ok(operator.json("image ls")?[0]["booted_by"]["named"] == 1);
    build(&operator)?;
    let pin = "node.n1 = {mac = '02:00:00:00:09:01', image = 'node@2'}\n";
    set(&operator, "cluster.toml", pin)?;
    assert!(is_booted()?);
    operator.done("image rm node@2 --force")?;
    build(&operator)?;
    assert!(!is_booted()?);
    let messages = set(&operator, "cluster.toml", pin)?;
    ensure!(messages.contains("next boot of n1: node@2 (was nothing)") && is_booted()?, "{messages}");
    Ok(())
}

#[test]
fn a_secret_from_a_command_is_never_a_placeholder() -> anyhow::Result<()> {
    let (_directory, operator) = fabric("--private")?;
    fs::create_dir(operator.path("cluster"))?;
    fs::write(
        operator.path("cluster/cluster.toml"),
        format!("{MACHINES}node.n1.files.'/etc/token'.encrypted = 'keys/token'\n"),
    )?;
    operator.done("config check cluster --no-secrets")?;
    refused(&operator, "config set cluster --yes", "invalid-configuration")?;
    refused(&operator, "config set cluster --yes --no-secrets", "usage")?;
    let words = "config set cluster --yes --secret-command 'echo the real {name}'";
    operator.done(words)?;
    operator.done("config get exported")?;
    assert_eq!(fs::read_to_string(operator.path("exported/keys/token"))?, "the real keys/token\n");

    fs::create_dir(operator.path("cluster/keys"))?;
    fs::write(operator.path("cluster/keys/token"), "placeholder")?;
    ensure!(refused(&operator, words, "failed")?.contains("may be a placeholder"));
    Ok(())
}

#[test]
fn failures_have_kinds_and_an_unproven_rollout_is_finished_only_with_yes() -> anyhow::Result<()> {
    let (_directory, without_node) = fabric("")?;
    refused(&without_node, "rollout status", "no-node")?;
    refused(&without_node, "rollout status --invented", "usage")?;
    let check = block_with("docs/06-operations/10-monitoring.md", "--check").replace("sudo bootfabric ", "");
    assert_eq!(without_node.run(&check).status.code(), Some(1));

    let Some(team) = Team::with_machines("kinds", 1)? else { return Ok(()) };
    let ann = &team.ann;
    refused(ann, "rollout status", "no-rollout")?;
    assert_eq!(ann.run(&check).status.code(), Some(0));
    build(ann)?;
    refused(ann, "rollout start node@2", "needs-confirmation")?;
    ann.done(&format!("{START} node@2 --drain false"))?;
    ann.wait("status", |status| {
        status["needs_person"] == true && status.to_string().contains(r#""state":"failed""#)
    })?;
    assert_eq!(ann.run(&check).status.code(), Some(3));
    refused(ann, "rollout finish", "needs-confirmation")?;
    assert_eq!(ann.json("rollout status")?[0]["rollout"]["action"], "go");
    ann.done("rollout finish --yes").map(drop)
}

#[test]
fn the_log_has_the_last_commands_and_all_that_is_in_force() -> anyhow::Result<()> {
    let (_directory, operator) = fabric("")?;
    set(&operator, "cluster.toml", MACHINES)?;
    operator.done("mark repair 'n[1-2]' --reason fans --message 'first line\nsecond line'")?;
    let newest = operator.json("log --number 1")?;
    assert_eq!(each(&newest).count(), 1);
    let fields = ["operator", "command", "what", "message"].map(|field| text(&newest[0][field]));
    assert_eq!(fields, ["operator", "mark repair", "n[1-2] marked repair (fans)", "first line"]);

    for number in 0..70 {
        let words = format!("mark repair n3 --message '{number} {}'", "é".repeat(200));
        ensure!(operator.run(&words).status.success(), "{words}");
    }
    let log = operator.json("log")?;
    let numbers = each(&log).filter_map(|entry| text(&entry["message"]).split(' ').next()?.parse().ok());
    assert_eq!(numbers.take(50).collect::<Vec<u32>>(), (20..70).rev().collect::<Vec<_>>());
    for what in ["n[1-2] marked repair (fans)", "configuration 3 (", "node@1+"] {
        ensure!(each(&log).any(|entry| text(&entry["what"]).contains(what)), "no `{what}` in {log}");
    }
    Ok(())
}
