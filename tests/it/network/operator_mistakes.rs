//! An operator's mistakes: a command refuses, warns or can be undone, and the cluster still starts after a power failure.

mod dropped;
mod loaders;
mod members;
mod one_switch;
mod refusals;
mod removal;
mod retention;
mod site;

use std::path::PathBuf;

use anyhow::{Context, ensure};
use config::configuration::names::fold;
use serde_json::Value;

use testkit::operator::{Operator, each};
use testkit::{eventually, this_program};

/// The exit status of `status --check` if something needs a person.
const NEEDS_PERSON: i32 = 3;

/// Returns the program under test. The environment variable `PROGRAM` names another, as in the storm.
fn program() -> anyhow::Result<PathBuf> {
    Ok(std::path::absolute(std::env::var_os("PROGRAM").unwrap_or_else(|| this_program().into()))?)
}

/// Runs a command that must fail with the kind `harm` and sign nothing. Returns its message.
fn refused_as_harm(operator: &Operator, words: &str) -> anyhow::Result<String> {
    let before = operator.json("log")?;
    let output = operator.run(&format!("{words} --json"));
    let printed = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(1), "`{words}` is not refused ({}): {printed}", output.status);
    let json: Value =
        serde_json::from_slice(&output.stdout).with_context(|| format!("{words}: {printed}"))?;
    ensure!(json["error"]["kind"] == "harm", "{words}: {json}");
    ensure!(operator.json("log")? == before, "`{words}` has signed a change");
    Ok(json["error"]["message"].as_str().context("the error has no message")?.to_owned())
}

/// Checks that a command is refused because it loses these `machines`.
fn refused_for_losing(operator: &Operator, words: &str, machines: &[&str]) -> anyhow::Result<()> {
    let message = refused_as_harm(operator, words)?;
    let names = fold(machines.iter().copied());
    ensure!(message.contains(&names) && message.contains("--allow losing-machines"), "{message}");
    Ok(())
}

/// Whether a command's `messages` have these `words` in a warning.
fn warns_of(messages: &str, words: &str) -> bool {
    messages.lines().any(|line| line.to_lowercase().starts_with("warning") && line.contains(words))
}

/// Waits until the operator's node sees exactly `count` machines run.
fn wait_until_running(operator: &Operator, count: usize) -> anyhow::Result<()> {
    let runs = |machine: &&Value| {
        machine["image"] == "node" && machine["stage"] == "running" && machine["online"] == true
    };
    operator.wait("status", |status| each(&status["machines"]).filter(runs).count() == count).map(drop)
}

/// Waits until `status --check` has this exit status.
fn wait_for_check(operator: &Operator, code: i32) -> anyhow::Result<()> {
    let check = || operator.run("status --check");
    let what = format!("`status --check` exits with {code}");
    eventually(&what, testkit::TIMEOUT, || (check().status.code() == Some(code)).then_some(()))
        .with_context(|| String::from_utf8_lossy(&check().stdout).into_owned())
}
