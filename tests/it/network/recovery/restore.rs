//! The operator's directory is deleted and restored, beside real nodes.

use std::fs;

use serde_json::{Value, json};
use testkit::{TIMEOUT, eventually};

use super::{boot, computer, configure, copy, init, list, refuses, start, stop, up, wait_configured};
use crate::repository::manual::block_with;
use testkit::operator::Operator;

const MACHINE: &str = "10.77.0.11";
const POWER_FAILURE: &str = "docs/06-operations/12-power-failure.md";

/// Runs a line of a guide, and returns its output. The computer's own directory stands for `/mnt/usb`.
fn enter(operator: &Operator, line: &str) -> String {
    let (command, _comment) = line.split_once('#').unwrap_or((line, ""));
    let (_, arguments) = command.split_once("bootfabric ").unwrap();
    let arguments = arguments.replace("/mnt/usb/", "").replace("10.77.0.23", MACHINE);
    operator.printed(&arguments).unwrap()
}

fn keys_and_a_machine_restore_the_fabric(name: &'static str, private: bool) -> anyhow::Result<()> {
    let Some((link, ann, ann_host)) = start(name, private)? else { return Ok(()) };
    configure(&ann, "first")?;
    configure(&ann, "second")?;
    let node = up(&ann, &ann_host, MACHINE)?;
    let (machine, _) = boot(&link, 11, 1, &ann)?;
    let log = ann.done_json("config log")?;
    machine.wait("config log", |theirs| *theirs == log)?;
    stop(&node);
    copy(&ann.path("home/keys"), &ann.path("keys"));
    fs::remove_dir_all(ann.path("home")).unwrap();

    // The machine has not kept version 2, which no machine boots.
    let line = block_with(POWER_FAILURE, "restore --keys") + " --json";
    let restored: Value = serde_json::from_str(&enter(&ann, &line)).unwrap();
    assert_eq!((&restored["versions"], &restored["missing"]), (&json!(["test@1"]), &json!(["test@2"])));
    assert_eq!(restored["settings"]["private"], true);
    assert_eq!(ann.done_json("config log")?, log);
    assert!(ann.printed("config diff 3")?.contains("first"));
    ann.done("store verify")?;
    let visitor = |member: &Value| member["name"].as_str().unwrap().starts_with("restore-");
    machine.wait("member ls", |listing| {
        list(&listing["members"]).iter().any(|member| visitor(member) && member["node"].is_null())
    })?;

    let _node = up(&ann, &ann_host, MACHINE)?;
    configure(&ann, "third")?;
    wait_configured(&machine, "third")?;
    wait_configured(&boot(&link, 12, 1, &ann)?.0, "third")
}

#[test]
fn keys_and_a_machine_restore_a_default_fabric() -> anyhow::Result<()> {
    keys_and_a_machine_restore_the_fabric("restore-open", false)
}

#[test]
fn keys_and_a_machine_restore_a_private_fabric() -> anyhow::Result<()> {
    keys_and_a_machine_restore_the_fabric("restore-private", true)
}

#[test]
fn an_old_backup_joins_a_private_fabric_and_undoes_nothing() -> anyhow::Result<()> {
    let Some((link, ann, ann_host)) = start("backup", true)? else { return Ok(()) };
    configure(&ann, "first")?;
    let mut node = up(&ann, &ann_host, MACHINE)?;
    let (machine, _) = boot(&link, 11, 1, &ann)?;
    ann.done("backup old.backup")?;
    // Each start gives the node's name another generation, which the backup lacks.
    for _ in 0..2 {
        stop(&node);
        node = up(&ann, &ann_host, MACHINE)?;
    }
    configure(&ann, "second")?;
    wait_configured(&machine, "second")?;
    stop(&node);
    fs::remove_dir_all(ann.path("home")).unwrap();

    assert_eq!(ann.done_json("restore old.backup")?["versions"], json!(["test@2", "test@1"]));
    wait_configured(&ann, "first")?;
    let _node = up(&ann, &ann_host, MACHINE)?;
    wait_configured(&ann, "second")?;
    wait_configured(&boot(&link, 12, 1, &ann)?.0, "second")?;
    wait_configured(&machine, "second")?;

    let (spare, _) = computer(&link, "spare", 2)?;
    spare.done("restore ../ann/old.backup --peer 10.77.0.11")?;
    assert_eq!(spare.done_json("config log")?, ann.done_json("config log")?);
    Ok(())
}

#[test]
fn a_backup_boots_machines_after_all_were_off() -> anyhow::Result<()> {
    let Some((link, ann, ann_host)) = start("all-off", true)? else { return Ok(()) };
    configure(&ann, "first")?;
    let node = up(&ann, &ann_host, MACHINE)?;
    let (_, machine_node) = boot(&link, 11, 1, &ann)?;
    ann.done("backup lab.backup")?;
    node.kill().unwrap();
    machine_node.process.kill().unwrap();
    fs::remove_dir_all(ann.path("home")).unwrap();

    enter(&ann, &block_with(POWER_FAILURE, "lab.backup"));
    let _node = up(&ann, &ann_host, MACHINE)?;
    wait_configured(&boot(&link, 12, 1, &ann)?.0, "first")?;
    let status = block_with(POWER_FAILURE, "bootfabric status");
    let is_listed = || enter(&ann, &status).contains("n12").then_some(());
    eventually("the status lists the machine", TIMEOUT, is_listed).unwrap();
    Ok(())
}

#[test]
fn a_job_gets_a_key_and_signs_under_its_name() -> anyhow::Result<()> {
    let Some((link, ann, ann_host)) = start("job-key", false)? else { return Ok(()) };
    configure(&ann, "first")?;
    let _node = up(&ann, &ann_host, MACHINE)?;
    let (machine, _) = boot(&link, 11, 1, &ann)?;
    wait_configured(&machine, "first")?;
    fs::rename(ann.path("home/keys/root.key"), ann.path("root.key")).unwrap();
    let (ci, ci_host) = computer(&link, "ci", 2)?;
    let block = block_with("docs/07-security/07-ci.md", "key request");
    let lines: Vec<&str> = block.lines().collect();

    let request = enter(&ci, lines[0]);
    let grant = enter(&ann, &lines[1].replace("5c1f…", request.split_whitespace().last().unwrap()));
    enter(&ci, &lines[2].replace("9e02…", grant.split_whitespace().last().unwrap()));
    enter(&ci, lines[3]);
    let _job = up(&ci, &ci_host, MACHINE)?;
    configure(&ci, "second")?;
    wait_configured(&machine, "second")?;
    ann.wait("log", |log| list(log).iter().any(|entry| entry["operator"] == "ci"))?;
    Ok(())
}

#[test]
fn keys_of_another_fabric_restore_nothing() -> anyhow::Result<()> {
    let Some((link, ann, ann_host)) = start("foreign", false)? else { return Ok(()) };
    let _node = up(&ann, &ann_host, MACHINE)?;
    let (other, _) = computer(&link, "other", 2)?;
    let (new, _) = computer(&link, "new", 3)?;
    init(&other, false)?;
    refuses(&new, "restore --keys ../other/home/keys --peer 10.77.0.1", "keys of another fabric?")?;
    refuses(&new, "restore --keys ../ann/home/keys --peer 10.77.0.2", "no node answers")?;
    assert!(!new.path("home").exists());
    Ok(())
}
