//! `bootfabric lab screen`: prints the text on a machine's screen.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use lab::daemon::request::Request;

use super::client::Client;
use crate::cli::output::print_line;
use crate::cli::time;

/// Polling interval for the screen. Each look stops the machine for a moment.
const POLL: Duration = Duration::from_secs(1);
/// How long `--until` accepts a screen that cannot be read. A machine that starts has none until its BIOS has set the graphics card up.
const STARTING: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "\
Needs a BIOS machine with `display = true` or `serial = false`.")]
pub(super) struct Args {
    #[arg(value_name = "MACHINE")]
    pub(super) node: String,
    /// Wait until it shows this text
    #[arg(long, value_name = "TEXT")]
    until: Option<String>,
    /// Timeout
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = time::duration, requires = "until")]
    within: Duration,
    /// Include the lines that have scrolled off the top
    #[arg(long)]
    scrollback: bool,
}

pub(super) fn run(lab: &Client, Args { node, until, within, scrollback }: &Args) -> anyhow::Result<()> {
    let wanted = until.as_deref().unwrap_or_default();
    let request = Request::Screen(node.clone(), *scrollback);
    let began = Instant::now();
    let mut last_read = began;
    let text = loop {
        let is_late = began.elapsed() >= *within;
        match lab.ask::<String>(&request) {
            Ok(text) if text.contains(wanted) || is_late => break text,
            Ok(_) => last_read = Instant::now(),
            Err(_) if until.is_some() && !is_late && last_read.elapsed() < STARTING => {}
            Err(error) => return Err(error).with_context(|| format!("cannot read the screen of {node}")),
        }
        std::thread::sleep(POLL);
    };
    print_line(text.trim_end())?;
    ensure!(
        text.contains(wanted),
        "the screen of {node} does not show {wanted:?} after {} s",
        within.as_secs_f64()
    );
    Ok(())
}
