//! A rollout of a kernel that panics stops at the first machine, which rolls back. A good version reaches all
//! machines, including one that was powered off, while the operator's computer is offline.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use model::event::Event;
use netlab::{EventLog, Mac};
use testkit::cluster::assets::{Assets, RootKind};
use testkit::cluster::{Boot, Cluster, HostNode, MachineNode, check_not_downloaded};
use testkit::{eventually, this_program};

/// Longest time for one machine to restart, with its neighbours emulated beside it.
const TIMEOUT: Duration = Duration::from_secs(200);

fn log_step(cluster: &Cluster, what: &str) {
    println!("{:7.1} s  {what}", cluster.lab().elapsed().as_secs_f64());
}

fn start(origin: &HostNode, version: &str) -> anyhow::Result<String> {
    origin.operate(&[
        "rollout",
        "start",
        version,
        "--yes",
        "--patience",
        "120",
        "--health",
        "test -e /proc/cmdline",
    ])
}

#[test]
fn a_machine_reboots_into_the_version_of_a_rollout() -> anyhow::Result<()> {
    let program = Path::new(this_program());
    let Some(cluster) = Cluster::in_test(program, "reboot", RootKind::Busybox, Boot::Bios)? else {
        return Ok(());
    };
    let home = cluster.make_home("origin")?;
    cluster
        .assets()
        .image(&home, &["set", "busybox", "--cmdline", &Assets::kernel_cmdline("lab.release=2")])?;
    let origin = cluster.start_host("origin", home, &[])?;
    let machine = cluster.power_on_as(&cluster.spec("a").reboots())?;
    machine.booted(RootKind::Busybox)?;
    let events = machine.later_events();
    // The check passes only under the kernel command line of version 2, and if init may use transparent huge pages.
    let health = "grep -q lab.release=2 /proc/cmdline && grep -q THP_enabled:.1 /proc/1/status";
    origin.operate(&["rollout", "start", "busybox@2", "--yes", "--health", health, "--wait"])?;
    machine.reaches(&events, "healthy", TIMEOUT)?;
    check_not_downloaded(&events, &["root", "kernel", "first-stage"])
}

#[test]
#[ignore = "verify: only a machine reboots into another kernel, and back"]
fn a_rollout_stops_at_a_bad_version_and_finishes_a_good_one_by_itself() -> anyhow::Result<()> {
    let program = Path::new(this_program());
    let Some(cluster) = Cluster::in_test(program, "rollout", RootKind::Busybox, Boot::Bios)? else {
        return Ok(());
    };
    let home = cluster.make_home("origin")?;
    for more in ["lab.release=2", "panic=1 rdinit=/none"] {
        cluster.assets().image(&home, &["set", "busybox", "--cmdline", &Assets::kernel_cmdline(more)])?;
    }
    let origin = cluster.start_host("origin", home, &[])?;
    let power_on = |number: u8| {
        let mac = Mac([0x52, 0x54, 0, 0, 9, number]);
        let mut spec = cluster.spec(&format!("m{number}")).mac(mac).reboots();
        // A kernel panic is expected and must not fail the test.
        spec.failures.clear();
        cluster.power_on_as(&spec)
    };
    let machines = [power_on(1)?, power_on(2)?];
    for machine in &machines {
        machine.booted(RootKind::Busybox)?;
    }
    log_step(&cluster, "both machines run version 1");

    for (wrong, words) in [
        (&["busybox"][..], "specify a version"),
        (&["busybox@9"], "there is no image `busybox@9`"),
        (&["busybox@1"], "boot busybox@1 already"),
        (&["busybox@2", "--group", "compute"], "no machines in a group `compute`"),
        (&["busybox@2", "--wave", "0%"], "not a valid wave size"),
    ] {
        let refused = origin.operate(&[&["rollout", "start", "--yes"], wrong].concat());
        let why = refused.err().context("it was accepted")?.to_string();
        ensure!(why.contains(words), "{wrong:?}: {why}");
    }
    let events: Vec<EventLog> = machines.iter().map(MachineNode::later_events).collect();
    log_step(&cluster, &start(&origin, "busybox@3")?);
    machines[0].reaches(&events[0], "starting", TIMEOUT)?;
    log_step(&cluster, "the first machine restarts");
    let why = machines[0].reaches(&events[0], "returned", TIMEOUT)?;
    log_step(&cluster, &format!("the first machine is back: {why}"));
    ensure!(why.contains("did not come up"), "{why}");
    let went = |event: &&std::sync::Arc<netlab::Event>| {
        event.is("rollout-step") && matches!(event.text("state"), Some("draining" | "starting"))
    };
    for log in events.iter().skip(1) {
        ensure!(log.all().iter().filter(went).count() == 0, "another machine also started to upgrade");
    }
    let status = eventually("somebody is needed", TIMEOUT, || {
        let status = origin.command(&["rollout", "status"]).output().ok()?;
        (status.status.code() == Some(2)).then_some(status)
    })?;
    let text = String::from_utf8_lossy(&status.stdout);
    ensure!(text.contains("FAILED"), "{text}");
    log_step(&cluster, &text);

    let events: Vec<EventLog> = machines.iter().map(MachineNode::later_events).collect();
    start(&origin, "busybox@2")?;
    for (machine, log) in machines.iter().zip(&events) {
        // Every machine must have staged the version before the origin goes offline.
        machine.reaches(log, "staged", TIMEOUT)?;
    }
    origin.process.kill()?;
    for (machine, log) in machines.iter().zip(&events) {
        machine.reaches(log, "healthy", TIMEOUT)?;
        check_not_downloaded(log, &["root", "kernel", "first-stage"])?;
        log_step(&cluster, &format!("{} is healthy, and downloaded nothing again", machine.name));
    }

    let late = power_on(3)?;
    let Event::ReleaseVerified { version, .. } = late.wait_for("release-verified")? else {
        anyhow::bail!("another event")
    };
    ensure!(version == "2", "a machine that was off boots version {version}");
    Ok(())
}

#[test]
#[ignore = "soak: five boots"]
fn a_canary_that_hangs_boots_the_old_version_after_back() -> anyhow::Result<()> {
    let program = Path::new(this_program());
    let Some(cluster) = Cluster::in_test(program, "back", RootKind::Busybox, Boot::Bios)? else {
        return Ok(());
    };
    let home = cluster.make_home("origin")?;
    let hangs = Assets::kernel_cmdline("panic=0 rdinit=/none");
    cluster.assets().image(&home, &["set", "busybox", "--cmdline", &hangs])?;
    let origin = cluster.start_host("origin", home, &[])?;
    let power_on = |name: &str, number: u8| {
        let mut spec = cluster.spec(name).mac(Mac([0x52, 0x54, 0, 0, 9, number])).reboots();
        spec.failures.clear();
        cluster.power_on_as(&spec)
    };
    let machines = [power_on("m1", 1)?, power_on("m2", 2)?, power_on("m3", 3)?];
    for machine in &machines {
        machine.booted(RootKind::Busybox)?;
    }
    let resume = "echo resumed from $BOOTFABRIC_TO >/dev/console";
    origin.operate(&["rollout", "start", "busybox@2", "--yes", "--drain", "true", "--resume", resume])?;
    let canary = &machines[0].machine;
    eventually("the canary to hang", TIMEOUT, || {
        canary.console().text().contains("Kernel panic").then_some(())
    })?;
    log_step(&cluster, &origin.operate(&["rollout", "back"])?);
    let shows = |code, text: &str| {
        let status = || origin.command(&["rollout", "status"]).output().ok();
        let is_shown = |status: &std::process::Output| {
            status.status.code() == Some(code) && String::from_utf8_lossy(&status.stdout).contains(text)
        };
        eventually(text, TIMEOUT, || status().filter(is_shown)).with_context(|| format!("{:?}", status()))
    };
    shows(1, "down from an earlier rollout")?;

    canary.kill()?;
    let canary = power_on("m1-reset", 1)?;
    let Event::ReleaseVerified { version, .. } = canary.wait_for("release-verified")? else {
        anyhow::bail!("another event")
    };
    ensure!(version == "1", "the canary boots version {version}");
    shows(0, "3 of 3 healthy")?;
    ensure!(canary.machine.console().text().contains("resumed from 2"), "{}", canary.machine.describe());
    Ok(())
}

#[test]
#[ignore = "soak: three boots and two partitions"]
fn a_canary_that_is_cut_off_keeps_its_step_and_rolls_back() -> anyhow::Result<()> {
    let program = Path::new(this_program());
    let Some(cluster) = Cluster::in_test(program, "cut-off", RootKind::Busybox, Boot::Bios)? else {
        return Ok(());
    };
    let home = cluster.make_home("origin")?;
    cluster.assets().image(&home, &["set", "busybox", "--cmdline", &Assets::kernel_cmdline("lab.bad=1")])?;
    let origin = cluster.start_host("origin", home, &[])?;
    let canary = cluster.power_on_as(&cluster.spec("a").reboots())?;
    canary.booted(RootKind::Busybox)?;
    let events = canary.later_events();
    let console = canary.machine.console();
    let split = || cluster.switch().split(&[canary.machine.port()]);
    let commands = [
        ["--drain", "echo drain began >/dev/console; until [ -e /run/empty ]; do sleep 1; done"],
        ["--resume", "echo resumed from $BOOTFABRIC_TO >/dev/console"],
        ["--health", "false"],
        ["--patience", "20"],
    ];
    origin.operate(&[&["rollout", "start", "busybox@2", "--yes"], commands.as_flattened()].concat())?;

    // No other node learns that the drain is over, so the machine must not reboot.
    console.wait_for("drain began", TIMEOUT)?;
    split()?;
    console.send(": >/run/empty\n")?;
    canary.reaches(&events, "starting", TIMEOUT)?;
    events.wait_for_name("peer-down", TIMEOUT)?;
    ensure!(!console.contains("lab.bad=1"), "it rebooted alone: {}", canary.machine.describe());
    cluster.switch().heal()?;

    // The new kernel starts alone, and the only node that has the step forgets it.
    console.wait_for("lab.bad=1", TIMEOUT)?;
    split()?;
    origin.process.kill()?;
    events.wait_for_name("phase-failed", TIMEOUT)?;
    let origin = cluster.start_host("origin-again", origin.home.clone(), &[])?;
    cluster.switch().heal()?;
    let why = canary.reaches(&events, "returned", TIMEOUT)?;
    ensure!(why.contains("not healthy") && console.contains("resumed from 2"), "{why}");
    eventually("the failure in the status", TIMEOUT, || {
        origin.command(&["rollout", "status"]).output().ok().filter(|status| status.status.code() == Some(2))
    })?;
    Ok(())
}

/// The new version simulates a hang by stopping the program that feeds the watchdog.
#[test]
#[ignore = "verify: only a machine has a watchdog that resets it"]
fn a_machine_that_hangs_in_a_new_version_is_reset_and_returns() -> anyhow::Result<()> {
    const HANGS: &str =
        "until grep -q ^active /sys/class/watchdog/watchdog0/state; do sleep 1; done; kill -STOP $PPID";
    let program = Path::new(this_program());
    let Some(cluster) = Cluster::in_test(program, "watchdog", RootKind::Busybox, Boot::Bios)? else {
        return Ok(());
    };
    let home = cluster.make_home("origin")?;
    let assets = cluster.assets();
    let line = Assets::kernel_cmdline("");
    let more = ["--version", "2", "--fast", "--modules", "softdog", "--cmdline", &line];
    assets.build(RootKind::Busybox, &assets.root(RootKind::Busybox)?, &home, &more)?;
    let origin = cluster.start_host("origin", home, &[])?;
    let machine = cluster.power_on_as(&cluster.spec("a").reboots())?;
    machine.booted(RootKind::Busybox)?;
    let events = machine.later_events();
    let start = ["rollout", "start", "busybox@2", "--yes", "--patience", "60", "--health", HANGS];
    log_step(&cluster, &origin.operate(&start)?);
    machine.reaches(&events, "checking", TIMEOUT)?;
    log_step(&cluster, "the machine tries the new version");
    log_step(&cluster, &machine.reaches(&events, "returned", TIMEOUT)?);
    let console = machine.machine.console().text();
    ensure!(console.contains("softdog: Initiating system reboot"), "{}", machine.machine.describe());
    Ok(())
}
