//! The commands that an operator needs when a rollout goes badly: `back`, `skip`, `finish`, and another `start`.

use std::io::Write;
use std::time::Duration;

use anyhow::ensure;
use testkit::{TIMEOUT, eventually};

use super::START;
use super::cluster::Trial;

#[test]
fn after_back_a_canary_that_hangs_gets_the_old_version_and_is_resumed() -> anyhow::Result<()> {
    let Some(mut trial) = Trial::new("back", 3)? else { return Ok(()) };
    // No machine proves the old version either, for now.
    trial.set("sick", true)?;
    trial.start("test@2", &[("--soak", "1h")])?;
    trial.reboot("m01")?;
    trial.shows(1, "checking health")?;
    trial.hang("m01")?;
    trial.operator.printed("rollout back")?;
    trial.shows(1, "m01  down from an earlier rollout")?;
    let cluster = &trial.cluster;
    let canary = &trial.machine("m01").host;
    for node in [cluster.origin.address, cluster.machines[1].address, cluster.machines[2].address] {
        let is_old = || cluster.booted_by(node, canary).ok().filter(|release| *release == trial.first);
        eventually("the old version to be offered", TIMEOUT, is_old)?;
    }
    // A second `back` does not go forward again.
    ensure!(trial.operator.printed("rollout back")?.contains("return to test 1"));
    trial.reset("m01")?;
    ensure!(trial.machine("m01").release == trial.first);
    trial.logs(&["drain m01", "resume m01"])?;
    trial.set("sick", false)?;
    trial.shows(0, "3 of 3 healthy")?;
    ensure!(trial.start("test@3", &[])?.contains("test 1 → 3"), "the abandoned version is the way back");
    Ok(())
}

#[test]
fn each_drain_is_followed_by_its_resume() -> anyhow::Result<()> {
    let Some(mut trial) = Trial::new("resume", 2)? else { return Ok(()) };
    trial.start("test@2", &[])?;
    trial.reaches("m01", "restarting")?;
    trial.operator.printed("rollout back")?;
    trial.shows(0, "2 of 2 healthy")?;
    trial.logs(&["drain m01", "resume m01"])?;

    // The node restarts, and then a rollout with other commands replaces this one.
    trial.set("log", false)?;
    trial.start("test@2", &[])?;
    trial.reaches("m01", "restarting")?;
    trial.restart_node("m01")?;
    let other =
        [("--drain", "echo cordon >>DIR/log"), ("--resume", "echo uncordon >>DIR/log; ! test -e DIR/down")];
    trial.start("test@3", &other)?;
    trial.logs(&["drain m01", "resume m01", "cordon"])?;

    // A resume command that fails is shown, and runs again.
    trial.set("down", true)?;
    trial.reboot("m01")?;
    eventually("a second attempt", TIMEOUT, || (trial.log().len() > 4).then_some(()))?;
    ensure!(trial.log()[3..].iter().all(|line| line == "uncordon"), "{:?}", trial.log());
    trial.set("down", false)?;
    trial.reaches("m01", "healthy")?;
    trial.reaches("m02", "restarting").map(drop)
}

/// Returns the processor time that a process has used, in ticks of 10 ms.
fn ticks(pid: u32) -> anyhow::Result<u64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let times = stat.rsplit(')').next().unwrap().split_whitespace().skip(11).take(2);
    Ok(times.map(|time| time.parse::<u64>().unwrap()).sum())
}

/// Returns the process of a machine's node, which is a child of the shell that starts it.
fn node_process(trial: &Trial, name: &str) -> anyhow::Result<u32> {
    let shell = trial.machine(name).agent.pid();
    let children = std::fs::read_to_string(format!("/proc/{shell}/task/{shell}/children"))?;
    Ok(children.split_whitespace().last().unwrap_or_default().parse()?)
}

#[test]
fn a_skipped_machine_ends_its_drain_before_the_next_begins_and_is_idle_after_finish() -> anyhow::Result<()> {
    let Some(mut trial) = Trial::new("skip", 2)? else { return Ok(()) };
    trial.set("busy", true)?;
    trial.start("test@2", &[])?;
    trial.logs(&["drain m01"])?;
    trial.operator.printed("rollout skip m01")?;
    trial.logs(&["drain m01", "resume m01", "drain m02"])?;
    trial.set("busy", false)?;
    trial.reboot("m02")?;
    trial.shows(0, "1 of 2 healthy")?;
    trial.operator.printed("rollout finish --yes")?;
    let knows = || {
        String::from_utf8_lossy(&trial.on("m01").run("rollout status").stdout)
            .contains("finished")
            .then_some(())
    };
    eventually("the skipped machine to learn of it", TIMEOUT, knows)?;
    let node = node_process(&trial, "m01")?;
    eventually("half a second in which the node sleeps", TIMEOUT, || {
        let before = ticks(node).unwrap();
        std::thread::sleep(Duration::from_millis(500));
        (ticks(node).unwrap() == before).then_some(())
    })?;
    trial.logs(&["drain m01", "resume m01", "drain m02", "resume m02"])
}

#[test]
fn finish_warns_about_an_unproven_version_and_asks_on_a_terminal() -> anyhow::Result<()> {
    let Some(mut trial) = Trial::new("finish", 2)? else { return Ok(()) };
    // The rest of this message is the shell's.
    let why = trial.operator.refused(&format!("{START} --drain 'if true; then'"))?;
    ensure!(why.contains("--drain is not a valid shell command"), "{why}");
    let wrong = ["--soak '5 parsecs'", "--max-down 0%"];
    let refusals = wrong.map(|option| trial.operator.transcript(&format!("{START} {option}")));
    insta::assert_snapshot!("wrong_options", refusals.concat());
    let plan = trial.start("test@2", &[("--soak", "5m"), ("--patience", "2h"), ("--max-down", "60%")])?;
    ensure!(plan.contains("at most 1 is down"), "{plan}");
    trial.reaches("m01", "restarting")?;

    let terminal = nix::pty::openpty(None, None)?;
    let mut keyboard = std::fs::File::from(terminal.master);
    keyboard.write_all(b"n\n")?;
    let asked = trial.operator.command("rollout finish").stdin(terminal.slave).output()?;
    let text = String::from_utf8_lossy(&asked.stderr);
    ensure!(
        !asked.status.success() && text.contains("Warning: no machine is healthy") && text.contains("[y/N]"),
        "{text}"
    );
    ensure!(trial.offered("m02")? == trial.first);

    let script = trial.operator.run("rollout finish --yes --json");
    ensure!(String::from_utf8_lossy(&script.stderr).contains("Warning: no machine is healthy"), "{script:?}");
    let signed: serde_json::Value = serde_json::from_slice(&script.stdout)?;
    ensure!(signed["rollout"]["soak"] == 300 && signed["rollout"]["patience"] == 7200, "{signed}");
    trial.logs(&["drain m01", "resume m01"])?;
    trial.shows(0, "finished")
}
