//! `bootfabric reboot`, as `docs/06-operations/02-rollouts.md` describes it, and the reboots of `docs/06-operations/01-update.md`.

use std::fs;

use anyhow::ensure;
use serde_json::{Value, json};

use super::{START, Team, build, refused, text};
use crate::repository::manual::block_with;
use testkit::built_root::{Machine, Site};
use testkit::operator::{PARTS, each};
use testkit::this_program;

const MACHINES: &str = "node.n1.mac = '52:54:00:00:00:11'\nnode.n2.mac = '52:54:00:00:00:12'\nnode.n3.mac = '52:54:00:00:00:13'\n";
const COMMANDS: &str = "--drain 'echo drain $BOOTFABRIC_NODE >>/cluster/log' --resume 'echo resume $BOOTFABRIC_NODE >>/cluster/log'";

/// Runs the block of `update.md` that has these `words` in a shell, and returns its output.
///
/// The source of the site's image takes the place of the recipe, and the operator agrees to each change.
fn follow_update(site: &Site, words: &str) -> anyhow::Result<String> {
    let script = block_with("docs/06-operations/01-update.md", words)
        .replace("sudo bootfabric", "\"$0\"")
        .replace("base.toml", &format!("--name base --fast {PARTS}"))
        .replace("rollout start", "rollout start --yes")
        .replace("image keep", "image keep --yes");
    let mut shell = site.operator.other("sh");
    let output = shell.args(["-ec", &script, this_program()]).output()?;
    ensure!(output.status.success(), "{script}: {output:?}");
    Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
}

#[test]
fn the_monthly_update_is_rolled_out_and_taken_back_and_old_versions_are_removed() -> anyhow::Result<()> {
    let Some(site) = Site::new("monthly", "")? else { return Ok(()) };
    let build_version = |number: u8| {
        let status = format!("Package: openssl\nStatus: install ok installed\nVersion: 3.{number}\n");
        site.put("var/lib/dpkg/status", &status)?;
        follow_update(&site, "image build")
    };
    build_version(1)?;
    site.configure("node.n1.mac = '52:54:00:00:00:11'\n")?;
    site.up()?;
    let machine = site.boot("n1", 11)?;

    let built = build_version(2)?;
    ensure!(built.trim_end().ends_with("bootfabric rollout start base@2"), "{built}");
    let changes = site.operator.printed("image diff base@1 base@2")?;
    ensure!(changes.contains("DOWNLOAD") && changes.contains("package openssl: 3.1 → 3.2"), "{changes}");

    let follow_with_reboot = |words: &'static str, machine: Machine| {
        std::thread::scope(|scope| {
            let shell = scope.spawn(|| follow_update(&site, words));
            let machine = machine.wait_for_shutdown().and_then(|()| site.reboot(machine));
            if machine.is_err() {
                // Otherwise the shell would follow the rollout for ten minutes.
                site.operator.run("rollout hold");
            }
            anyhow::Ok((shell.join().unwrap()?, machine?))
        })
    };
    let (progress, machine) = follow_with_reboot("rollout start", machine)?;
    assert_eq!(machine.version, "base@2");
    for words in ["openssl", "1 of 1 healthy", "the rollout of base@2 is finished"] {
        ensure!(progress.contains(words), "{progress}");
    }
    ensure!(progress.matches("The change reached").count() == 1, "{progress}");
    assert_eq!(site.operator.json("rollout status")?[0]["rollout"]["action"], "finished");

    let (progress, machine) = follow_with_reboot("rollout back", machine)?;
    ensure!(progress.contains("the return to base 1 is finished"), "{progress}");
    assert_eq!(site.operator.json("rollout status")?[0]["rollout"]["action"], "finished");
    assert_eq!(machine.version, "base@1");

    for number in 3..=6 {
        build_version(number)?;
    }
    follow_update(&site, "image keep")?;
    let versions = site.operator.json("image ls")?;
    let mut kept: Vec<String> = each(&versions).map(|version| text(&version["version"])).collect();
    kept.sort();
    assert_eq!(kept, ["1", "2", "4", "5", "6"]);
    Ok(())
}

#[test]
fn named_machines_drain_and_reboot_one_after_the_other() -> anyhow::Result<()> {
    let Some(site) = Site::new("reboot", "")? else { return Ok(()) };
    site.build("node")?;
    site.configure(MACHINES)?;
    site.up()?;
    let first = site.boot("n1", 11)?;
    let second = site.boot("n2", 12)?;
    let other = site.boot("n3", 13)?;

    let (output, rebooted) = std::thread::scope(|scope| {
        let reboot =
            scope.spawn(|| site.operator.run(&format!("reboot 'n[1-2]' --yes --patience 60s {COMMANDS}")));
        let rebooted = [first, second].map(|machine| site.reboot_when_asked(machine));
        (reboot.join().unwrap(), rebooted)
    });
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(fs::read_to_string(site.cluster("log"))?, "drain n1\nresume n1\ndrain n2\nresume n2\n");
    for machine in rebooted.into_iter().chain([Ok(other)]) {
        assert!(!machine?.is_shutting_down());
    }
    site.run("status --check").map(drop)
}

#[test]
fn a_machine_that_has_rebooted_meanwhile_does_not_reboot_again() -> anyhow::Result<()> {
    let Some(site) = Site::new("reboot-once", "")? else { return Ok(()) };
    site.build("node")?;
    site.configure(MACHINES)?;
    site.up()?;
    let machine = site.boot("n1", 11)?;
    site.run("reboot n1 --yes --no-wait --drain 'exit 75'")?;
    let machine = site.reset(machine)?;
    site.operator.wait("rollout status", |all| all[0]["machines"][0]["state"] == "healthy")?;
    assert!(!machine.is_shutting_down());
    site.run("rollout status").map(drop)
}

#[test]
fn a_machine_stays_drained_until_it_is_healthy() -> anyhow::Result<()> {
    let Some(site) = Site::new("reboot-sick", "")? else { return Ok(()) };
    site.build("node")?;
    site.configure(MACHINES)?;
    site.up()?;
    let machine = site.boot("n1", 11)?;
    site.run(&format!(
        "reboot n1 --yes --no-wait --patience 10s --health 'test -e /cluster/mended' {COMMANDS}"
    ))?;
    let _machine = site.reboot_when_asked(machine)?;
    let why = |all: &Value| text(&all[0]["machines"][0]["why"]);
    site.operator.wait("rollout status", |all| why(all).starts_with("not healthy"))?;
    assert_eq!(site.operator.run("rollout status").status.code(), Some(2));
    assert_eq!(fs::read_to_string(site.cluster("log"))?, "drain n1\n");

    fs::write(site.cluster("mended"), "")?;
    site.operator.wait("rollout status", |all| all[0]["machines"][0]["state"] == "healthy")?;
    assert_eq!(fs::read_to_string(site.cluster("log"))?, "drain n1\nresume n1\n");
    Ok(())
}

#[test]
fn a_rollout_takes_its_machines_out_of_a_reboot_for_good() -> anyhow::Result<()> {
    let Some(team) = Team::with_machines("reboot-replaced", 1)? else { return Ok(()) };
    let ann = &team.ann;
    build(ann)?;
    ann.done("reboot m1 --yes --no-wait --drain 'exit 75'")?;
    ann.done(&format!("{START} node@2"))?;
    let is_skipped = |all: &Value| all[0]["rollout"]["skipped"] == json!([0]);
    team.wait_on(&team.machines[0], "rollout status --group @reboot", is_skipped).map(drop)
}

#[test]
fn a_reboot_refuses_machines_that_are_off_or_in_a_rollout() -> anyhow::Result<()> {
    let Some(team) = Team::with_machines("reboot-refused", 3)? else {
        return Ok(());
    };
    let ann = &team.ann;
    refused(ann, "reboot m2", "needs-confirmation")?;
    ann.done("reboot m1 --yes --no-wait --drain 'exit 75'")?;
    ann.wait("rollout status", |all| all[0]["machines"][0]["round"].as_u64() > Some(0))?;
    build(ann)?;
    ann.done(&format!("{START} node@2"))?;
    ensure!(refused(ann, "reboot m2 --yes", "failed")?.contains("is not finished"));
    team.machines[2].host.port().down()?;
    ann.wait("explain m3", |explanation| explanation["machine"]["up"] != true)?;
    ensure!(refused(ann, "reboot m3 --yes", "failed")?.contains("do not run a node"));
    Ok(())
}
