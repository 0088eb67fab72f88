//! Commands that would leave a running machine without a next boot, and the question of `rollout back`.

use std::fs::File;
use std::io::{Read, Write};

use anyhow::ensure;
use testkit::operator::Operator;

use super::one_switch::{OneSwitch, SET};
use super::{NEEDS_PERSON, refused_as_harm, wait_for_check};

const QUESTION: &str = "[y/N]";

#[test]
fn a_configuration_that_cannot_boot_is_signed_only_if_the_harm_is_named() -> anyhow::Result<()> {
    let Some(switch) = OneSwitch::running("no-init")? else { return Ok(()) };
    let operator = &switch.operator;
    for (entry, words) in [
        ("kernel-args = 'rdinit=/nope'", "replaces the first stage"),
        ("files.'/sbin/init'.text = 'hello'", "/sbin/init cannot run"),
        ("kernel-args = 'init=/nope'", "there is no /nope"),
    ] {
        switch.write(&format!("all.{entry}\n{}", switch.listing()));
        let message = refused_as_harm(operator, SET)?;
        ensure!(message.contains(words) && message.contains("--allow unbootable"), "{message}");
    }
    let allowed = operator.json(&format!("{SET} --allow unbootable"))?;
    ensure!(allowed["set"] == true, "{allowed}");

    switch.write(&switch.listing());
    operator.done(SET).map(drop)
}

#[test]
fn a_forgotten_stop_of_dhcp_needs_a_person_and_no_machine_reboots_into_it() -> anyhow::Result<()> {
    let Some(switch) = OneSwitch::running("dhcp-forgotten")? else { return Ok(()) };
    let operator = &switch.operator;
    wait_for_check(operator, 0)?;
    operator.done("dhcp stop")?;
    wait_for_check(operator, NEEDS_PERSON)?;
    refused_as_harm(operator, "reboot m1 --yes --no-wait")?;

    operator.done("dhcp resume")?;
    wait_for_check(operator, 0)
}

/// Runs a command at a terminal, where the operator answers "n". Returns whether it succeeds, and its messages.
fn answer_no(operator: &Operator, words: &str) -> anyhow::Result<(bool, String)> {
    let terminal = nix::pty::openpty(None, None)?;
    let mut screen = File::from(terminal.master);
    screen.write_all(b"n\n")?;
    let output =
        operator.command(words).stdin(terminal.slave.try_clone()?).stderr(terminal.slave).output()?;
    let mut shown = Vec::new();
    // A terminal that no process has open ends with an error.
    let _ = screen.read_to_end(&mut shown);
    Ok((output.status.success(), String::from_utf8(shown)?))
}

#[test]
fn the_way_back_asks_only_at_a_terminal_and_without_yes() -> anyhow::Result<()> {
    let Some(switch) = OneSwitch::running("back-asks")? else { return Ok(()) };
    let operator = &switch.operator;
    operator.done("rollout start node@2 --yes --restart external --drain 'exit 75'")?;
    let before = operator.json("log")?;
    let (has_succeeded, shown) = answer_no(operator, "rollout back")?;
    ensure!(!has_succeeded && shown.contains(QUESTION), "`rollout back` does not ask: {shown}");
    ensure!(operator.json("log")? == before, "the answer \"n\" has signed a change");

    let signed = operator.json("rollout back")?;
    ensure!(signed["rollout"]["to"] == "1", "{signed}");

    let before = operator.json("log")?;
    let (has_succeeded, shown) = answer_no(operator, "rollout back --yes")?;
    ensure!(has_succeeded && !shown.contains(QUESTION), "{shown}");
    ensure!(operator.json("log")? != before, "`rollout back --yes` has signed nothing");
    Ok(())
}
