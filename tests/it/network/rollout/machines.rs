//! Machines that relapse, are busy, die, lack kexec, or lack memory.

use anyhow::{Context, ensure};
use netlab::LinkShape;

use super::cluster::Trial;
use super::{Cluster, Machine, ROLLOUT};
use testkit::link::{Link, POOL, put_root};
use testkit::operator::each;
use testkit::this_program;
use testkit::{TIMEOUT, eventually};

/// Makes a machine see no free memory.
const NO_MEMORY: &str = "printf 'MemTotal: 9000000 kB\\nMemAvailable: 0 kB\\n' >/run/meminfo; mount --bind /run/meminfo /proc/meminfo";

#[test]
fn a_failure_during_the_soak_time_stops_the_rollout_until_it_is_resumed() -> anyhow::Result<()> {
    let Some(mut trial) = Trial::new("soak", 2)? else { return Ok(()) };
    // Only the first check after the reboot succeeds.
    let health = "test -e DIR/cured || mkdir DIR/checked";
    trial.start("test@2", &[("--soak", "4s"), ("--max-down", "2"), ("--health", health)])?;
    trial.reboot("m01")?;
    trial.reaches("m01", "healthy")?;
    let why = trial.reaches("m01", "failed")?;
    ensure!(why.starts_with("during the soak time"), "{why}");
    trial.shows(2, "STOPPED")?;
    trial.operator.wait_for_text("status", &["m01 failed the health check; the rollout of all is stuck."])?;
    ensure!(trial.offered("m02")? == trial.first, "a machine that boots gets the version that fails");
    trial.logs(&["drain m01", "resume m01"])?;

    trial.set("cured", true)?;
    trial.operator.printed("rollout resume")?;
    trial.reaches("m01", "settled")?;
    trial.reaches("m02", "restarting")?;
    trial.logs(&["drain m01", "resume m01", "drain m02"])
}

#[test]
fn a_machine_is_not_healthy_while_its_root_arrives() -> anyhow::Result<()> {
    let Some(mut trial) = Trial::new("arriving", 1)? else { return Ok(()) };
    // The first check fails, and marks the root as the first stage would. The command succeeds from then on.
    let health = "mkdir -p DIR/m01.state/lazy; touch DIR/m01.state/lazy/devices; ! mkdir DIR/checked";
    trial.start("test@2", &[("--patience", "10s"), ("--health", health)])?;
    trial.reboot("m01")?;
    let why = trial.reaches("m01", "failed")?;
    ensure!(why.ends_with("its root is still being downloaded"), "{why}");
    Ok(())
}

#[test]
fn a_mount_that_worked_before_the_reboot_must_work_after_it() -> anyhow::Result<()> {
    let Some(mut trial) = Trial::new("mounts", 1)? else { return Ok(()) };
    // Each binds a directory of the lab, if that exists.
    let mut text = String::new();
    for name in ["data", "never"] {
        let what = trial.path(name).display().to_string();
        text +=
            &format!("all.mounts.'/etc/{name}' = {{ what = '{what}', type = 'none', options = 'bind' }}\n");
    }
    std::fs::create_dir(trial.path("data"))?;
    trial.operator.write("mounts.toml", text);
    trial.operator.done("config set --yes mounts.toml")?;
    // A mount counts as working once the node has seen `mount` end, which is later than the kernel shows it.
    eventually("the node knows the result of both mounts", TIMEOUT, || {
        let status = trial.operator.printed("config status").ok()?;
        (status.contains("mount /etc/never: ") && !status.contains("/etc/data")).then_some(())
    })?;
    trial.shell("m01", "mountpoint /etc/data")?;

    trial.start("test@2", &[("--patience", "10s")])?;
    trial.logs(&["drain m01"])?;
    std::fs::remove_dir(trial.path("data"))?;
    trial.reboot("m01")?;
    let why = trial.reaches("m01", "failed")?;
    ensure!(why == "not healthy after 10 s: mount /etc/data worked before, and failed", "{why}");
    eventually("the status has the reason", TIMEOUT, || trial.status().1.contains(&why).then_some(()))?;
    Ok(())
}

#[test]
fn a_slow_download_shows_its_progress() -> anyhow::Result<()> {
    let Some(link) = Link::new("progress")? else { return Ok(()) };
    let home = link.make_home_with("cluster", &["--pool", POOL])?;
    let mut root = vec![0; 4 << 20];
    blake3::Hasher::new().finalize_xof().fill(&mut root);
    put_root(&home, "2", &root)?;
    let cluster = Cluster::start_from(home, link, 1, Vec::new(), false, this_program().as_ref())?;
    cluster.machines[0].host.port().shape(LinkShape::rate(2_000_000))?;
    cluster.start_rollout(1, "")?;
    let percent = || cluster.shown_by(&cluster.machines[0].host).first()?["downloaded_percent"].as_u64();
    eventually("a part has arrived", TIMEOUT, || percent().filter(|percent| (10..100).contains(percent)))?;
    Ok(())
}

#[test]
fn a_busy_machine_pauses_longer_each_time_and_has_not_failed() -> anyhow::Result<()> {
    let Some(trial) = Trial::new("busy", 1)? else { return Ok(()) };
    trial
        .start("test@2", &[("--drain", "cut -d' ' -f1 /proc/uptime >>DIR/log; exit 75"), ("--resume", "")])?;
    trial.shows(1, "waiting to try again (was busy 3 times)")?;
    ensure!(trial.state_of("m01")?["failure"] == "", "{}", trial.state_of("m01")?);
    let times: Vec<f64> = trial.log().iter().map(|line| line.parse().unwrap()).collect();
    ensure!(times[1] - times[0] > 1.9 && times[2] - times[1] > 3.9, "{times:?}");
    Ok(())
}

#[test]
fn a_machine_that_dies_does_not_hold_up_the_canary() -> anyhow::Result<()> {
    let Some(mut trial) = Trial::new("dead", 3)? else { return Ok(()) };
    // It seems to be online, but never downloads the new version.
    trial.machine("m03").agent.signal(nix::sys::signal::SIGSTOP)?;
    ensure!(trial.start("test@2", &[("--patience", "15")])?.contains("on 3 machines"));
    trial.hang("m03")?;
    trial.reboot("m01")?;
    trial.shows(2, "`bootfabric rollout skip m03`")?;
    trial.operator.printed("rollout skip m03")?;
    trial.reaches("m02", "restarting").map(drop)
}

#[test]
fn a_machine_that_cannot_use_kexec_reboots_through_its_firmware() -> anyhow::Result<()> {
    let Some(mut trial) = Trial::new("firmware", 1)? else { return Ok(()) };
    let log = trial.path("log");
    let reboot = format!("#!/bin/sh\necho reboot $SYSTEMCTL_SKIP_AUTO_KEXEC >>{}", log.display());
    trial.shell("m01", &format!("echo '{reboot}' >/run/bin/reboot; chmod +x /run/bin/reboot"))?;
    trial.start("test@2", &[("--restart", "kexec")])?;
    trial.logs(&["drain m01", "reboot 1"])?;
    trial.reboot("m01")?;
    trial.shows(0, "1 of 1 healthy")
}

#[test]
fn a_job_that_begins_after_the_drain_prevents_the_reboot() -> anyhow::Result<()> {
    let Some(mut trial) = Trial::new("late-job", 1)? else { return Ok(()) };
    let reboot = format!("#!/bin/sh\necho reboot >>{}", trial.path("log").display());
    trial.shell("m01", &format!("echo '{reboot}' >/run/bin/reboot; chmod +x /run/bin/reboot"))?;
    // The machine would return to the old version by a second reboot.
    let health = "mkdir -p DIR/m01.state/jobs; touch DIR/m01.state/jobs/7; false";
    trial.start("test@2", &[("--restart", "kexec"), ("--patience", "10s"), ("--health", health)])?;
    trial.logs(&["drain m01", "reboot"])?;
    trial.reboot("m01")?;
    let reason = || trial.status().1.contains("it cannot reboot: job 7 is running").then_some(());
    eventually("the status names the job", TIMEOUT, reason).with_context(|| trial.status().1)?;
    trial.logs(&["drain m01", "reboot"])
}

/// Whether a machine has the root of a version.
fn holds(trial: &Trial, name: &str, version: &str) -> bool {
    let root = blake3::hash(format!("root {version}").as_bytes()).to_string();
    let status = trial.on(name).json("status").unwrap_or_default();
    each(&status["blobs"]).any(|blob| blob["blob"] == root && blob["held"] == blob["size"])
}

#[test]
fn the_last_holder_of_an_image_waits_until_a_machine_that_stays_has_it() -> anyhow::Result<()> {
    let Some(mut trial) = Trial::new("last-copy", 3)? else { return Ok(()) };
    trial.set("sick", true)?;
    trial.start("test@2", &[("--max-down", "2")])?;
    trial.operator.write("rare.toml", "node.rare = { mac = '02:00:00:00:00:99', image = 'test@3' }");
    trial.operator.done("config set --yes rare.toml")?;
    trial.reboot("m01")?;
    trial.reaches("m01", "checking")?;
    trial.shell("m01", NO_MEMORY)?;
    let are_kept = || (holds(&trial, "m02", "3") && holds(&trial, "m03", "3")).then_some(());
    eventually("the two other machines keep the rare image", TIMEOUT, are_kept)?;
    // This change of the members also makes the canary measure its memory.
    trial.cluster.origin.process.terminate()?;
    eventually("the canary has no copy", TIMEOUT, || (!holds(&trial, "m01", "3")).then_some(()))?;
    trial.on("m03").wait("status", |status| each(&status["peers"]).count() <= 2)?;

    trial.set("sick", false)?;
    trial.reaches("m02", "restarting")?;
    eventually("the last holder says why it waits", TIMEOUT, || {
        let machines = trial.cluster.shown_by(&trial.machine("m01").host);
        let why = machines.iter().find(|machine| machine["name"] == "m03")?["why"].as_str()?;
        // It has the last copy of the old version too.
        why.starts_with("because it has the last copy of test ").then_some(())
    })?;
    ensure!(!trial.log().contains(&"drain m03".to_owned()), "{:?}", trial.log());

    trial.shell("m01", "umount /proc/meminfo")?;
    trial.reaches("m03", "draining")?;
    ensure!(holds(&trial, "m01", "3"));
    Ok(())
}

#[test]
fn a_node_without_memory_for_a_new_image_drops_the_old_ones() -> anyhow::Result<()> {
    let Some(mut trial) = Trial::new("memory", 1)? else { return Ok(()) };
    trial.start("test@2", &[])?;
    trial.reaches("m01", "restarting")?;
    ensure!(holds(&trial, "m01", "2"));
    trial.shell("m01", NO_MEMORY)?;
    trial.start("test@3", &[])?;
    eventually("the unused root to be dropped", TIMEOUT, || (!holds(&trial, "m01", "2")).then_some(()))?;
    Ok(())
}

#[test]
fn marked_machines_hold_up_no_rollout_and_need_no_person() -> anyhow::Result<()> {
    let Some(mut cluster) = Cluster::new("marked", 4, |_| Vec::new())? else { return Ok(()) };
    let operator = cluster.operator.clone();
    let user = operator.on_machine(&cluster.machines[0].host);
    let shows = |name: &str, state: &str| {
        eventually(&format!("{name} is {state}"), ROLLOUT, || {
            let text = String::from_utf8(user.run(&format!("status {name}")).stdout).ok()?;
            (text.contains(state) && !text.contains("needs a person")).then_some(())
        })
    };
    operator.done("mark repair M04 --reason 'a fan'")?;
    shows("m04", "repair, a fan")?;
    ensure!(operator.refused("mark off m04")?.contains("mark clear"));
    // The first machine stays in its turn until the test reboots it, so the third one waits.
    let mut progress = cluster.start_rollout(1, "")?;
    eventually("the node knows the rollout", TIMEOUT, || {
        (cluster.shown_by(&cluster.machines[0].host).len() == 3).then_some(())
    })?;
    operator.done("mark off m03 --reason idle")?;
    cluster.machines[2].agent.kill()?;
    shows("m03", "off, idle")?;
    progress.follow(&mut cluster, 2, ROLLOUT)?;
    eventually("the rollout is done", ROLLOUT, || operator.done("rollout status").ok())?;

    // Its next boot ends the mark, so that a crash is no longer excused.
    let explains = |what: &str, is_so: fn(&serde_json::Value) -> bool| {
        user.wait("explain m03", |explained| is_so(&explained["machine"]))
            .with_context(|| format!("m03 {what}"))
    };
    // Without DHCP, a request counts as a boot only while the machine's node is offline.
    explains("is offline", |machine| machine["up"] != true)?;
    let Machine { host, address, .. } = &cluster.machines[2];
    let release = cluster.booted_by(cluster.origin.address, host)?;
    explains("boots", |machine| machine["mark"].is_null())?;
    let _agent = cluster.boot(host, *address, &release, vec![cluster.origin.address])?;
    explains("runs unmarked", |machine| machine["state"] == "running" && machine["mark"].is_null())?;
    operator.done("mark clear m04")?;
    shows("m04", "running, test 1")?;
    Ok(())
}
