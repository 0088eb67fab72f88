//! The operator's directory is deleted and restored, beside real nodes.

use std::fs;

use serde_json::{Value, json};
use testkit::{TIMEOUT, eventually};

use super::{Computer, Site, copy, list, stop};
use crate::repository::manual::block_with;

const MACHINE: &str = "10.77.0.11";
const POWER_FAILURE: &str = "docs/guide/power-failure.md";

/// Runs a line of a guide, and returns its output. The computer's own directory stands for `/mnt/usb`.
fn enter(computer: &Computer, line: &str) -> String {
    let (command, _comment) = line.split_once('#').unwrap_or((line, ""));
    let (_, arguments) = command.split_once("bootfabric ").unwrap();
    let arguments = arguments.replace("/mnt/usb/", "").replace("10.77.0.23", MACHINE);
    computer.run(&arguments.split_whitespace().collect::<Vec<_>>())
}

fn keys_and_a_machine_restore_the_fabric(name: &str, private: bool) {
    let Some((site, ann)) = Site::new(name, private) else { return };
    ann.configure("first");
    ann.configure("second");
    let node = ann.up(MACHINE);
    let machine = site.boot(11, 1, &ann).computer;
    let log = ann.json(&["config", "log"]);
    machine.wait_for(&["config", "log"], |theirs| *theirs == log);
    stop(&node);
    copy(&ann.home().join("keys"), &ann.path("keys"));
    fs::remove_dir_all(ann.home()).unwrap();

    // The machine has not kept version 2, which no machine boots.
    let restore = block_with(POWER_FAILURE, "restore --keys") + " --json";
    let restored: Value = serde_json::from_str(&enter(&ann, &restore)).unwrap();
    assert_eq!((&restored["versions"], &restored["missing"]), (&json!(["test@1"]), &json!(["test@2"])));
    assert_eq!(restored["settings"]["private"], private);
    assert_eq!(ann.json(&["config", "log"]), log);
    assert!(ann.run(&["config", "diff", "3"]).contains("first"));
    ann.run(&["store", "verify"]);
    if private {
        let visitor = |member: &Value| member["name"].as_str().unwrap().starts_with("restore-");
        machine.wait_for(&["member", "ls"], |it| {
            list(&it["members"]).iter().any(|member| visitor(member) && member["node"].is_null())
        });
    }

    let _node = ann.up(MACHINE);
    ann.configure("third");
    machine.wait_configured("third");
    site.boot(12, 1, &ann).computer.wait_configured("third");
}

#[test]
fn keys_and_a_machine_restore_an_open_fabric() {
    keys_and_a_machine_restore_the_fabric("restore-open", false);
}

#[test]
fn keys_and_a_machine_restore_a_private_fabric() {
    keys_and_a_machine_restore_the_fabric("restore-private", true);
}

#[test]
fn an_old_backup_joins_a_private_fabric_and_undoes_nothing() {
    let Some((site, ann)) = Site::new("backup", true) else { return };
    ann.configure("first");
    let mut node = ann.up(MACHINE);
    let machine = site.boot(11, 1, &ann).computer;
    ann.run(&["backup", "old.backup"]);
    // Each start gives the node's name another generation, which the backup lacks.
    for _ in 0..2 {
        stop(&node);
        node = ann.up(MACHINE);
    }
    ann.configure("second");
    machine.wait_configured("second");
    stop(&node);
    fs::remove_dir_all(ann.home()).unwrap();

    assert_eq!(ann.json(&["restore", "old.backup"])["versions"], json!(["test@2", "test@1"]));
    ann.wait_configured("first");
    let _node = ann.up(MACHINE);
    ann.wait_configured("second");
    site.boot(12, 1, &ann).computer.wait_configured("second");
    machine.wait_configured("second");

    let spare = site.computer("spare", 2);
    spare.run(&["restore", "../ann/old.backup", "--peer", MACHINE]);
    assert_eq!(spare.json(&["config", "log"]), ann.json(&["config", "log"]));
}

#[test]
fn a_backup_boots_machines_after_all_were_off() {
    let Some((site, ann)) = Site::new("all-off", true) else { return };
    ann.configure("first");
    let node = ann.up(MACHINE);
    let machine = site.boot(11, 1, &ann);
    ann.run(&["backup", "lab.backup"]);
    node.kill().unwrap();
    machine.agent.kill().unwrap();
    fs::remove_dir_all(ann.home()).unwrap();

    enter(&ann, &block_with(POWER_FAILURE, "lab.backup"));
    let _node = ann.up(MACHINE);
    site.boot(12, 1, &ann).computer.wait_configured("first");
    let status = block_with(POWER_FAILURE, "bootfabric status");
    let is_listed = || enter(&ann, &status).contains("n12").then_some(());
    eventually("the status lists the machine", TIMEOUT, is_listed).unwrap();
}

#[test]
fn a_job_gets_a_key_and_signs_under_its_name() {
    let Some((site, ann)) = Site::new("job-key", false) else { return };
    ann.configure("first");
    let _node = ann.up(MACHINE);
    let machine = site.boot(11, 1, &ann).computer;
    machine.wait_configured("first");
    fs::rename(ann.home().join("keys/root.key"), ann.path("root.key")).unwrap();
    let ci = site.computer("ci", 2);
    let block = block_with("docs/guide/deploy.md", "key request");
    let lines: Vec<&str> = block.lines().collect();

    let request = enter(&ci, lines[0]);
    let grant = enter(&ann, &lines[1].replace("5c1f…", request.split_whitespace().last().unwrap()));
    enter(&ci, &lines[2].replace("9e02…", grant.split_whitespace().last().unwrap()));
    enter(&ci, lines[3]);
    let _job = ci.up(MACHINE);
    ci.configure("second");
    machine.wait_configured("second");
    ann.wait_for(&["log"], |log| list(log).iter().any(|it| it["operator"] == "ci"));
}

#[test]
fn keys_of_another_fabric_restore_nothing() {
    let Some((site, ann)) = Site::new("foreign", false) else { return };
    let _node = ann.up(MACHINE);
    let other = site.computer("other", 2);
    let new = site.computer("new", 3);
    other.init(false);
    new.refuses(
        &["restore", "--keys", "../other/fabric/keys", "--peer", "10.77.0.1"],
        "belongs to another fabric",
    );
    new.refuses(&["restore", "--keys", "../ann/fabric/keys", "--peer", "10.77.0.2"], "no node answers");
    assert!(!new.home().exists());
}
