//! Runs the programs of the machine's own system.

use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use anyhow::{Context, ensure};

/// Where programs are. The first stage starts the node without a `PATH`.
const DIRECTORIES: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// How much of a program's messages an error repeats, in characters.
const MAX_MESSAGE: usize = 200;

/// Returns the path of a program, if the system has it.
pub(crate) fn find(program: &str) -> Option<PathBuf> {
    linux::command::find_in(DIRECTORIES.as_ref(), program)
}

/// Runs a program of the system, whatever its exit status is.
pub(crate) fn output(program: &str, arguments: &[&str]) -> anyhow::Result<Output> {
    let mut command = Command::new(find(program).with_context(|| format!("there is no {program}"))?);
    command.args(arguments).env("PATH", DIRECTORIES).env("LC_ALL", "C").stdin(Stdio::null());
    command.output().with_context(|| format!("cannot run {program}"))
}

/// Runs a program of the system, which must succeed.
pub(crate) fn run(program: &str, arguments: &[&str]) -> anyhow::Result<()> {
    let Output { status, stderr, .. } = output(program, arguments)?;
    let printed = String::from_utf8_lossy(&stderr).split_whitespace().collect::<Vec<_>>().join(" ");
    let why =
        if printed.is_empty() { status.to_string() } else { printed.chars().take(MAX_MESSAGE).collect() };
    ensure!(status.success(), "{program} failed: {why}");
    Ok(())
}
