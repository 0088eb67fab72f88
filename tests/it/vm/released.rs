//! Machines with the last release and with this program boot each other, and rollouts lead from each to the other.

use std::path::Path;

use anyhow::{Context, ensure};
use model::event::Event;
use netlab::Mac;

use crate::network::released::{last_release, optimised_last_release};
use testkit::cluster::assets::{Assets, RootKind};
use testkit::cluster::debian::Debian;
use testkit::cluster::{BOOT_DEADLINE, Boot, Cluster, MachineNode, spawn_node};
use testkit::site::other_build;
use testkit::this_program;

/// Waits until a machine has booted, and returns the version of its image.
fn booted(machine: &MachineNode) -> anyhow::Result<String> {
    machine.booted(RootKind::Busybox).with_context(|| machine.machine.describe())?;
    match machine.wait_for("release-verified")? {
        Event::ReleaseVerified { version, .. } => Ok(version),
        other => anyhow::bail!("unexpected {other:?}"),
    }
}

/// The operator runs `first`, and so does version 1 of the image. Version 2 has the program `second`.
fn boots_and_replaces(first: &Path, second: &Path) -> anyhow::Result<()> {
    let Some(cluster) = Cluster::in_test(first, "released", RootKind::Busybox, Boot::Bios)? else {
        return Ok(());
    };
    let home = cluster.lab().directory().join("origin.home");
    testkit::parts::run(std::process::Command::new(first).args(["init", "--fabric"]).arg(&home));
    let root = cluster.assets().root(RootKind::Busybox)?;
    let line = Assets::kernel_cmdline("");
    for (version, program) in [("1", first), ("2", second)] {
        let more = ["--version", version, "--fast", "--cmdline", &line];
        Assets::find(program)?.build(RootKind::Busybox, &root, &home, &more)?;
    }
    let origin = spawn_node(cluster.lab(), cluster.switch(), first, "origin", home, &[])?.started()?;
    let power_on = |name: &str, number: u8| {
        cluster.power_on_as(&cluster.spec(name).mac(Mac([0x52, 0x54, 0, 0, 9, number])).reboots())
    };

    let text = "node.a = {mac = '52:54:00:00:09:01', image = 'busybox@2'}\n\
                node.b = {mac = '52:54:00:00:09:02', group = 'rolled'}\ngroup.rolled = {}\n";
    origin.configure(text)?;
    let a = power_on("a", 1)?;
    ensure!(booted(&a)? == "2", "the first program has not booted the second");
    let b = power_on("b", 2)?;
    ensure!(booted(&b)? == "1", "the machine does not run the first program");

    // The first program reboots its machine, and the second finishes the step.
    let events = b.later_events();
    origin.operate(&["rollout", "start", "busybox@2", "--group", "rolled", "--yes", "--health", "true"])?;
    let is_healthy =
        |event: &netlab::Event| event.is("rollout-step") && event.text("state") == Some("healthy");
    events.wait_for("b is healthy", BOOT_DEADLINE, is_healthy).with_context(|| b.machine.describe())?;
    Ok(())
}

#[test]
#[ignore = "soak: machines boot the last release, and reboot in a rollout"]
fn the_last_release_boots_this_program_and_rolls_it_out() -> anyhow::Result<()> {
    boots_and_replaces(&optimised_last_release()?, Path::new(this_program()))
}

#[test]
#[ignore = "soak: machines boot the last release, and reboot in a rollout"]
fn this_program_boots_the_last_release_and_rolls_it_out() -> anyhow::Result<()> {
    boots_and_replaces(Path::new(this_program()), &optimised_last_release()?)
}

#[test]
#[ignore = "verify: only a machine runs the program of its first stage, and hands over under systemd"]
fn an_image_of_the_last_release_boots_after_an_upgrade_and_its_machines_take_the_next() -> anyhow::Result<()>
{
    let old = last_release()?;
    let Some(cluster) = Cluster::in_test(this_program().as_ref(), "upgrade", RootKind::Debian, Boot::Bios)?
    else {
        return Ok(());
    };
    let home = cluster.lab().directory().join("origin.home");
    testkit::parts::run(std::process::Command::new(&old).args(["init", "--fabric"]).arg(&home));
    let root = cluster.assets().root(RootKind::Debian)?;
    Assets::find(&old)?.build(
        RootKind::Debian,
        &root,
        &home,
        &["--fast", "--cmdline", &Assets::kernel_cmdline("")],
    )?;
    let origin = cluster.start_host("origin", home, &[])?;
    let lab = Debian { cluster, origin };
    lab.origin.configure("node.a.mac = '52:54:00:00:09:01'\nnode.b.mac = '52:54:00:00:09:02'\n")?;
    lab.log(&lab.origin.operate(&["upgrade", "--yes", "--allow", "ending-jobs"])?);

    let power_on = |name: &str, number: u8| {
        let mac = Mac([0x52, 0x54, 0, 0, 9, number]);
        lab.cluster.power_on_as(&lab.cluster.spec(name).mac(mac).memory_mib(1024).reboots())
    };
    let machines = [power_on("a", 1)?, power_on("b", 2)?];
    for machine in &machines {
        machine.booted(RootKind::Debian)?;
        lab.sound(machine)?;
        lab.ssh(machine, "systemd-run --unit job sleep infinity")?;
    }
    // `other_build` changes the first letter of this text.
    let state_of = |machine| {
        let program = "/proc/$(systemctl show --property MainPID --value bootfabric)/exe";
        let help = format!("{program} node --help | grep -o '.pgrade the running node'");
        lab.ssh(machine, &format!("systemctl is-active job; {help}; systemctl is-system-running --wait"))
    };
    let [a, b] = &machines;
    assert_eq!(state_of(b)?, "active\nUpgrade the running node\nrunning");

    let second = other_build(&lab.cluster.lab().directory().join("second"))?;
    let second = second.to_str().context("the path is no text")?;
    lab.log(&lab.origin.operate(&["upgrade", "--yes", "--canary", "a", "--program", second])?);
    assert_eq!(state_of(a)?, "inactive\nupgrade the running node\nrunning");
    assert_eq!(state_of(b)?, "active\nupgrade the running node\nrunning");

    lab.log(&lab.origin.operate(&["rollout", "back", "--wait"])?);
    assert_eq!(state_of(a)?, "inactive\nUpgrade the running node\nrunning");
    assert_eq!(state_of(b)?, "active\nUpgrade the running node\nrunning");
    Ok(())
}
