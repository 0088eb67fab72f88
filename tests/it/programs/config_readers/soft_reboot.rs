//! `rollout start --restart soft`, up to the moment at which systemd takes over (systemd-soft-reboot.service(8)).

use std::fs;

use anyhow::{Context, ensure};
use model::kernel_cmdline::{Parsed, sealed};
use netlab::Event;
use serde_json::Value;

use super::machine::{Machine, printed, put};
use testkit::link::Link;
use testkit::operator::{Operator, PARTS};
use testkit::{TIMEOUT, eventually, this_program};

/// Shows that a system has systemd 254 or later.
const TARGET: (&str, &str) = ("/usr/lib/systemd/system/soft-reboot.target", "");
/// The first stage puts the program there.
const PROGRAM: (&str, &str) = ("/run/bootfabric/bin/bootfabric", "-> /bootfabric");
/// Where an ELF header has the first address of its program (elf(5)).
const ENTRY_POINT: usize = 24;

/// Starts a machine with version 1 of an image. Version 2 has another first stage, and these further files.
fn boot(name: &'static str, new_files: &[(&str, &str)]) -> anyhow::Result<Option<(Operator, Machine)>> {
    let Some(link) = Link::new(name)? else { return Ok(None) };
    let operator = Operator::new(this_program(), link.lab.directory().join("operator"))?;
    operator.done("init")?;
    operator.make_parts()?;
    let build = format!("image build {PARTS} --name debian --fast");
    put(&operator.path("root"), &[TARGET])?;
    operator.done(&build)?;
    put(&operator.path("root"), new_files)?;
    let mut init = fs::read(operator.path("init"))?;
    init[ENTRY_POINT] += 1;
    fs::write(operator.path("init"), init)?;
    operator.done(&build)?;
    let machine = Machine::boot_in(link, &operator.path("home"), &[TARGET, PROGRAM])?;
    machine.wait_until_running()?;
    Ok(Some((operator, machine)))
}

/// Starts the rollout, and returns what the command prints.
fn roll_out(machine: &Machine) -> anyhow::Result<String> {
    printed(&mut machine.operator(&["rollout", "start", "debian@2", "--restart", "soft", "--yes"]))
}

/// Waits until the machine asks systemd for a reboot of any kind, and returns the verb.
fn requested_reboot(machine: &Machine) -> anyhow::Result<String> {
    let is_reboot = |call: &&str| ["soft-reboot", "reboot", "kexec"].contains(call);
    eventually("a reboot", TIMEOUT, || machine.read("/run/calls").lines().find(is_reboot).map(str::to_owned))
        .with_context(|| machine.agent.describe())
}

#[test]
fn the_next_root_starts_the_new_version_without_a_download() -> anyhow::Result<()> {
    let Some((operator, machine)) = boot("soft", &[("/usr/bin/htop", "new")])? else { return Ok(()) };
    let messages = roll_out(&machine)?;
    ensure!(!messages.contains("through their firmware"), "{messages}");
    assert_eq!(requested_reboot(&machine)?, "soft-reboot", "{}", machine.agent.describe());

    // systemd needs a mount point with an os-release, and executes `/sbin/init` if it finds no systemd there.
    printed(machine.with_mounts("mountpoint").arg(machine.path("/run/nextroot")))?;
    let root = machine.mounted("/run/nextroot");
    ensure!(root.join("etc/os-release").exists());
    ensure!(fs::read(root.join("sbin/init"))? == fs::read(operator.path("init"))?, "another init");

    let shown = operator.json("image show debian@2")?;
    let state = root.join("passed/state/next-state");
    for (file, role) in [("root", "root"), ("kernel", "kernel"), ("first-stage", "first_stage")] {
        let bytes = fs::read(state.join("carried").join(file)).context(file)?;
        assert_eq!(shown["release"][role]["blob"], blake3::hash(&bytes).to_string(), "{file}");
    }
    let line = Parsed::read(&sealed::booted(&state)?).line;
    assert_eq!(shown["id"], line.release.context("no release")?.to_string());
    assert_eq!(line.address, Parsed::read(&machine.read("/cmdline")).line.address);
    let memory: Value = serde_json::from_slice(&fs::read(root.join("carried/step.json"))?)?;
    assert_eq!(memory["step"]["state"], "starting", "{memory}");
    Ok(())
}

#[test]
fn a_version_with_other_options_of_modules_boots_through_the_firmware() -> anyhow::Result<()> {
    let options = ("/etc/modprobe.d/net.conf", "options virtio_net napi_weight=32\n");
    let Some((_, machine)) = boot("soft-refused", &[options])? else { return Ok(()) };
    let messages = roll_out(&machine)?;
    ensure!(
        messages.contains("through their firmware") && messages.contains("/etc/modprobe.d"),
        "{messages}"
    );
    assert_eq!(requested_reboot(&machine)?, "reboot");
    ensure!(!machine.mounted("/run/nextroot").exists());
    let is_explained = |event: &Event| {
        event.is("rollout-step") && event.text("why").is_some_and(|why| why.contains("/etc/modprobe.d"))
    };
    machine.host.events().wait_for("the reason", TIMEOUT, is_explained)?;
    Ok(())
}

/// A later `systemctl reboot` would start a root that stays.
#[test]
fn the_next_root_goes_if_systemd_refuses_to_reboot() -> anyhow::Result<()> {
    let Some((_, machine)) = boot("soft-failed", &[("/usr/bin/htop", "new")])? else { return Ok(()) };
    put(&machine.root, &[("/run/reboot.fails", "")])?;
    roll_out(&machine)?;
    assert_eq!(requested_reboot(&machine)?, "soft-reboot");
    let has_returned = |event: &Event| event.is("rollout-step") && event.text("state") == Some("returned");
    machine.host.events().wait_for("the end of its turn", TIMEOUT, has_returned)?;
    ensure!(!machine.mounted("/run/nextroot").exists());
    Ok(())
}
