//! Old copies of a directory, and keys that change.

use std::fs;

use anyhow::ensure;
use operator::publish::now;
use serde_json::Value;

use super::{Team, alone, copy};
use testkit::link::Link;
use testkit::operator::{ORIGIN, Operator, each, release_for};
use testkit::parts::KERNEL;
use testkit::{TIMEOUT, eventually, this_program};

fn has_peer(status: &Value) -> bool {
    each(&status["peers"]).any(|peer| peer["connected"] == true)
}

#[test]
fn an_old_copy_of_the_directory_joins_a_private_fabric() -> anyhow::Result<()> {
    let Some(link) = Link::new("old-copy")? else { return Ok(()) };
    let ann = alone(&link.lab.directory().join("ann"), "--private")?;
    let origin = ann.up(&link, "laptop", 1)?;
    let host = link.host("m1", "10.77.0.11/22")?;
    let _machine = ann.boot(this_program().as_ref(), &host, 11, &release_for(&host, ORIGIN)?, true)?;
    let at_laptop = ann.working_at(&origin.host)?;
    at_laptop.wait("member ls", |all| each(&all["waiting"]).count() == 1)?;
    at_laptop.done("member admit m1")?;
    ann.wait("status", has_peer)?;
    let snapshot = copy(&ann, "snapshot")?;

    let mut process = origin.process;
    let mut reboot_with = |operator: &Operator| {
        process.kill()?;
        // The time in seconds orders the memberships, and no computer reboots faster than that.
        let stopped = now();
        eventually("the next second", TIMEOUT, || (now() > stopped).then_some(()))?;
        // A reboot empties the state directory, so the node gets a new key.
        let _ = fs::remove_dir_all(operator.path("state"));
        process = operator.up_on(&origin.host)?;
        operator.wait("status", has_peer)
    };
    for operator in [&ann, &ann, &ann, &snapshot] {
        reboot_with(operator)?;
    }
    assert_eq!(each(&snapshot.json("conflict ls")?).count(), 0);
    Ok(())
}

#[test]
fn a_revocation_keeps_orders_reasons_and_the_log() -> anyhow::Result<()> {
    let Some(team) = Team::with_machines("revocation", 2)? else { return Ok(()) };
    let ann = &team.ann;
    ann.done(&format!("image add memtest --kernel kernel/boot/vmlinuz-{KERNEL}"))?;
    ann.done("boot once memtest m1")?;
    ann.done("mark repair m2 --reason 'ticket 4711' --message 'the fan'")?;
    ann.done("key replace new")?;
    ann.done("key revoke operator --yes")?;

    let explain = |name: &str, field: &str, wanted: &str| {
        team.wait_on(&team.machines[1], &format!("explain {name}"), |explanation| {
            explanation["machine"][field].to_string().contains(wanted)
        })
    };
    explain("m2", "mark", "root")?;
    explain("m2", "mark", "ticket 4711")?;
    explain("m1", "next_boot", "memtest")?;
    let log = ann.json("log")?;
    ensure!(
        each(&log).any(|entry| entry["operator"] == "operator" && entry["message"] == "the fan"),
        "{log}"
    );
    Ok(())
}
