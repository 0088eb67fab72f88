//! What a change starts on a running machine, and what `config status` says about it. A script stands in for systemd.

use std::fs;

use rustix::fs::{FlockOperation, fcntl_lock};
use testkit::{TIMEOUT, eventually};

use super::machine::{Machine, printed, put};

#[test]
fn a_change_starts_only_the_units_that_a_boot_would_start() -> anyhow::Result<()> {
    let Some(machine) = Machine::boot("starts", &[("/run/db.service.active", "")])? else { return Ok(()) };
    let units = [
        ("weekly-reboot.service", ""),
        ("weekly-reboot.timer", "timers.target"),
        ("daemon.service", "multi-user.target"),
        ("job@.service", "multi-user.target"),
        ("wipe.service", "shutdown.target"),
        ("db-helper.service", "db.service"),
    ];
    let entry = |(name, target)| format!("units.'{name}'.text = \"[Install]\\nWantedBy={target}\\n\"\n");
    let all = units.map(entry).concat() + "units.'job@a' = 'enabled'\n";
    assert_eq!(machine.apply(&all)?, [""; 0]);
    let expected = [
        "restart daemon.service",
        "restart db-helper.service",
        "restart weekly-reboot.timer",
        "start job@a.service",
        "try-restart job@*.service",
        "try-restart weekly-reboot.service",
        "try-restart wipe.service",
    ];
    assert_eq!(machine.jobs()?, expected);
    machine.apply(&format!("{all}files.'/etc/motd'.text = 'x'"))?;
    assert_eq!(machine.jobs()?, [""; 0]);

    // The status follows a unit while it starts, fails and recovers.
    let shows = |text: &str| put(&machine.root, &[("/run/daemon.service.shown", text)]);
    shows("ActiveState=activating\nJob=7\n")?;
    machine.set(&format!("{all}files.'/etc/motd' = {{text = 'y', restart = 'daemon'}}"))?;
    machine.wait_for("applying", "waiting for start daemon.service")?;
    let error = printed(&mut machine.config(&["status", "--wait", "--timeout=1"])).unwrap_err().to_string();
    assert!(error.contains("1 of 1 machines are not done"), "{error}");
    shows("ActiveState=failed\nJob=\n")?;
    let error = printed(&mut machine.config(&["status", "--wait"])).unwrap_err().to_string();
    assert!(error.contains("daemon.service has failed") && error.contains("could not apply"), "{error}");
    shows("ActiveState=active\nJob=\n")?;
    machine.wait_for("done", "")?;

    // `--wait` includes packages.
    put(
        machine.root.parent().unwrap(),
        &[("cluster/slow.sh", "#!/bin/sh\n"), ("cluster/all.toml", "all.packages.slow.run = 'slow.sh'\n")],
    )?;
    let start_late =
        "#!/bin/sh\nfor script; do :; done\nuntil [ -e /run/go ]; do sleep 0.2; done\nsh \"$script\"\n";
    put(&machine.root, &[("/bin/systemd-run", start_late)])?;
    printed(machine.config(&["set", "--yes"]).arg(machine.root.with_file_name("cluster")))?;
    machine.wait_for("applying", "waiting for packages.slow")?;
    put(&machine.root, &[("/run/go", "")])?;
    assert!(
        printed(&mut machine.config(&["status", "--wait"]))?.contains("1 of 1 machines have configuration")
    );
    Ok(())
}

#[test]
fn a_step_that_hangs_or_fails_blocks_no_other_and_is_retried() -> anyhow::Result<()> {
    let image = [("/run/scratch.mount.hangs", ""), ("/run/scratch.mount.fails", "")];
    let Some(mut machine) = Machine::boot("retries", &image)? else { return Ok(()) };
    let mount = "mounts.'/scratch' = {what = '10.77.0.21:/scratch', type = 'nfs'}\n";
    machine.set(mount)?;
    machine.wait_for("applying", "waiting for mount /scratch")?;

    // An editor has locked the user database.
    let lock = fs::File::options().write(true).open(machine.path("/etc/.pwd.lock"))?;
    fcntl_lock(&lock, FlockOperation::LockExclusive)?;
    machine
        .set(&format!("{mount}users.ann = {{}}\nfiles.'/etc/motd' = {{text = 'x', restart = 'greeter'}}"))?;
    machine.wait_for("failed", "another program has locked the user database")?;
    let restarted = || machine.read("/run/calls").contains("try-restart -- greeter.service").then_some(());
    eventually("the restart", TIMEOUT, restarted)?;
    assert!(machine.read("/etc/motd") == "x" && !machine.read("/etc/passwd").contains("ann"));
    drop(lock);
    machine.wait_for("applying", "waiting for mount /scratch")?;
    assert!(machine.read("/etc/passwd").contains("ann"));

    fs::remove_file(machine.path("/run/scratch.mount.hangs"))?;
    machine.wait_for("failed", "mount /scratch: retrying: ")?;
    let error =
        printed(&mut machine.config(&["status", "--wait", "--retry-timeout=1"])).unwrap_err().to_string();
    assert!(error.contains("1 of 1 machines could not apply"), "{error}");
    // The next process continues, and repeats nothing that is done.
    machine.agent.kill()?;
    machine.jobs()?;
    fs::remove_file(machine.path("/run/scratch.mount.fails"))?;
    machine.restart()?;
    machine.wait_for("done", "")?;
    assert_eq!(machine.jobs()?, ["start scratch.mount"]);
    Ok(())
}

#[test]
fn waiting_outlasts_a_server_that_comes_late() -> anyhow::Result<()> {
    let Some(machine) = Machine::boot("late", &[("/run/scratch.mount.fails", "")])? else { return Ok(()) };
    machine.set("mounts.'/scratch' = {what = '10.77.0.21:/scratch', type = 'nfs'}")?;
    let waiter = machine.host.spawn("status", &mut machine.config(&["status", "--wait"]))?;
    waiter.wait_for_log("mount /scratch: retrying: ", TIMEOUT)?;
    fs::remove_file(machine.path("/run/scratch.mount.fails"))?;
    assert!(waiter.wait(TIMEOUT)?.success(), "{}", waiter.describe());
    Ok(())
}

#[test]
fn waiting_fails_for_a_machine_that_is_offline() -> anyhow::Result<()> {
    let Some(machine) = Machine::boot("offline", &[("/etc/motd", "")])? else { return Ok(()) };
    machine.set("[node.n2]\nmac = '52:54:00:00:00:02'")?;
    let error = printed(&mut machine.config(&["status", "--wait"])).unwrap_err().to_string();
    assert!(
        error.contains("1 of 2 machines have") && error.contains("1 of 2 machines are offline"),
        "{error}"
    );
    printed(&mut machine.config(&["status", "--wait", "--ignore-offline"]))?;
    Ok(())
}
