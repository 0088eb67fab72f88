//! Commands name the cause when they find no fabric, or no node that answers.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, ensure};
use nix::sys::signal::Signal;

use super::{HostWithUsers, fails};
use testkit::link::Link;
use testkit::operator::{Operator, PARTS};
use testkit::parts::run;
use testkit::{TIMEOUT, eventually, this_program};

/// Prints what systemd says about a service between two attempts to start it.
const SYSTEMCTL: &str = r#"#!/bin/sh
case "$*" in 'show '*' bootfabric-up') printf 'NRestarts=4\nActiveState=activating\nSubState=auto-restart\n' ;; esac
"#;

/// Returns a computer on which ann has the parts of an image.
fn laptop(link: &Link) -> anyhow::Result<HostWithUsers> {
    let laptop =
        HostWithUsers::new(&link.host("laptop", "10.77.0.1/22")?, link.lab.directory().join("computer"))?;
    Operator::new(this_program(), laptop.path("run/ann"))?.make_parts()?;
    Ok(laptop)
}

fn build() -> String {
    format!("bootfabric image build --name base --fast {PARTS}")
}

#[test]
fn up_with_sudo_names_the_fabric_of_the_user_and_leaves_it_usable() -> anyhow::Result<()> {
    let Some(link) = Link::new("sudo-up")? else { return Ok(()) };
    let laptop = laptop(&link)?;
    run(&mut laptop.as_ann(&format!("bootfabric init; {}", build())));
    let messages = fails(laptop.with_sudo("bootfabric up --interface lo"), "ann has one")?;
    let node = laptop.up(messages.split('`').nth(1).context("no option")?)?;
    let set = "echo \"all.timezone = 'UTC'\" >/run/c.toml; bootfabric config set --yes /run/c.toml";
    run(&mut laptop.with_sudo(&format!("{set} --fabric .local/share/bootfabric")));
    node.terminate()?;
    node.wait(TIMEOUT)?;
    run(&mut laptop.as_ann(&format!("{}; bootfabric store verify; bootfabric config get got", build())));

    // Earlier versions have left such a directory.
    run(&mut laptop.with_sudo("chown root .local/share/bootfabric/store/tmp"));
    let messages = fails(laptop.as_ann(&build()), "sudo chown")?;
    run(&mut laptop.with_sudo(messages.rsplit('`').nth(1).context("no remedy")?));
    run(&mut laptop.as_ann(&build()));
    Ok(())
}

#[test]
fn a_command_without_sudo_names_the_fabric_of_root() -> anyhow::Result<()> {
    let Some(link) = Link::new("no-sudo")? else { return Ok(()) };
    let laptop = laptop(&link)?;
    fails(laptop.as_ann(&build()), "create one with `bootfabric init`")?;
    run(&mut laptop.with_sudo("umask 022; bootfabric init"));
    fails(laptop.as_ann(&build()), "root has one in /var/lib/bootfabric: run this command with sudo")
        .map(drop)
}

#[test]
fn status_names_the_journal_of_a_service_that_keeps_failing() -> anyhow::Result<()> {
    let Some(link) = Link::new("failing-up")? else { return Ok(()) };
    let laptop = laptop(&link)?;
    fails(laptop.with_sudo("bootfabric status"), "start one with `bootfabric up`")?;
    fs::write(laptop.path("run/bin/systemctl"), SYSTEMCTL)?;
    fs::set_permissions(laptop.path("run/bin/systemctl"), fs::Permissions::from_mode(0o755))?;
    let messages = fails(laptop.with_sudo("bootfabric status --json >&2"), "journalctl -e -u bootfabric-up")?;
    ensure!(messages.contains(r#""kind":"no-node""#) && !messages.contains("start one"), "{messages}");
    // The service does not use this directory.
    fails(laptop.with_sudo("bootfabric status --state /run/other"), "start one with").map(drop)
}

#[test]
fn status_names_a_process_that_waits_for_a_link_or_is_stopped() -> anyhow::Result<()> {
    let Some(link) = Link::new("silent-up")? else { return Ok(()) };
    let laptop = laptop(&link)?;
    laptop.host.namespace().ip(&["link", "add", "eth9", "type", "veth", "peer", "name", "unplugged"])?;
    run(&mut laptop.with_sudo(&format!("bootfabric init; {}", build())));
    let node = laptop.host.spawn("up", &mut laptop.with_sudo("exec bootfabric up --interface eth9"))?;
    eventually("the socket", TIMEOUT, || laptop.path("run/bootfabric/control.sock").exists().then_some(()))?;
    let status = || laptop.with_sudo("bootfabric status");
    fails(status(), &format!("process {} is still starting, and waits for a link on eth9", node.pid()))?;
    node.signal(Signal::SIGSTOP)?;
    fails(status(), &format!("process {} is stopped", node.pid())).map(drop)
}
