//! Output: data on standard output, messages on standard error.

use std::io::{IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context;
use model::text::Table;
use serde::Serialize;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;

use super::failure::Kind;

/// Whether the command has printed its result as JSON.
static HAS_PRINTED_JSON: AtomicBool = AtomicBool::new(false);

/// Whether the command line has `-v`.
static IS_VERBOSE: AtomicBool = AtomicBool::new(false);

/// The crates of this project; messages of all others are for their developers.
const OWN: [&str; 4] = ["bootfabric", "fabric", "pxe", "netlab"];

/// Starts the log on standard error: warnings of this program, more for each `-v`.
/// `RUST_LOG` overrides it: `TARGET=LEVEL,…`.
pub(crate) fn start_log(verbose: u8) {
    IS_VERBOSE.store(verbose > 0, Ordering::Relaxed);
    let (own, others) = match verbose {
        0 => (LevelFilter::WARN, LevelFilter::OFF),
        1 => (LevelFilter::INFO, LevelFilter::WARN),
        _ => (LevelFilter::DEBUG, LevelFilter::DEBUG),
    };
    let usual = Targets::new().with_default(others).with_targets(OWN.map(|target| (target, own)));
    let chosen =
        std::env::var("RUST_LOG").ok().and_then(|text| with_layers(&text).parse().ok()).unwrap_or(usual);
    let layer = super::log::layer(verbose > 1 || std::env::var_os("RUST_LOG").is_some()).with_filter(chosen);
    // A second start (in tests) keeps the first log.
    let _ = tracing_subscriber::registry().with(layer).try_init();
}

/// Whether the operator has asked for details.
pub(crate) fn is_verbose() -> bool {
    IS_VERBOSE.load(Ordering::Relaxed)
}

/// Rewrites `RUST_LOG` targets such as `bootfabric::node` to the crate's name, `bootfabric_node`.
fn with_layers(targets: &str) -> String {
    let mut targets = targets.to_owned();
    for layer in ["node", "stage", "image", "lab"] {
        targets = targets.replace(&format!("bootfabric::{layer}"), &format!("bootfabric_{layer}"));
    }
    targets
}

/// Asks for confirmation. Fails without a terminal, so that a script cannot change a cluster by accident.
pub(crate) fn confirm(question: &str) -> anyhow::Result<bool> {
    if !std::io::stdin().is_terminal() {
        return Err(
            Kind::NeedsConfirmation.error("cannot ask for confirmation without a terminal: add --yes")
        );
    }
    eprint!("{question} [y/N] ");
    std::io::stderr().flush()?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}

/// Returns whether a person would see a question, and could answer it.
pub(crate) fn has_terminal() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

/// Prints `value` as one JSON document on standard output.
pub(crate) fn print_json(value: &impl Serialize) -> anyhow::Result<()> {
    let text = serde_json::to_string_pretty(value).context("cannot turn the result into JSON")?;
    HAS_PRINTED_JSON.store(true, Ordering::Relaxed);
    print_line(&text)
}

/// Prints a failure as one line of JSON, unless the command has printed its result or its failure.
pub(super) fn print_failure(kind: Kind, message: &str) {
    if !HAS_PRINTED_JSON.swap(true, Ordering::Relaxed) {
        // The message is on standard error too.
        let _ = print_line(&serde_json::json!({ "error": { "kind": kind, "message": message } }).to_string());
    }
}

/// Prints a table on standard output.
pub(crate) fn print_table(table: &Table) -> anyhow::Result<()> {
    table.lines().iter().try_for_each(|line| print_line(line))
}

/// Prints a line on standard output. A closed pipe is not an error.
pub(crate) fn print_line(line: &str) -> anyhow::Result<()> {
    try_print_line(line).map(drop)
}

/// Prints a line on standard output. Returns false if the pipe is closed, so that an endless output can stop.
pub(crate) fn try_print_line(line: &str) -> anyhow::Result<bool> {
    match writeln!(std::io::stdout().lock(), "{line}") {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(error).context("cannot write to standard output"),
    }
}

/// Prints progress on standard error. If nobody reads that any more, as after a lost SSH connection, the command
/// continues without messages.
pub(crate) fn print_progress(text: &str) -> anyhow::Result<()> {
    if std::io::stderr().write_all(text.as_bytes()).is_err() {
        nix::unistd::dup2_stderr(std::fs::File::options().write(true).open("/dev/null")?)?;
    }
    Ok(())
}
