//! `bootfabric disks`, and the hidden command that sets up scratch disks.

use std::io::Write;

use anyhow::ensure;
use machine::disk::scratch::{self, Listed, Outcome};
use model::text::Table;
use model::units::human_bytes;

use super::output::{print_json, print_table};

/// The arguments of `disks`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// The arguments of `scratch-up`.
#[derive(Debug, clap::Args)]
pub(super) struct UpArgs {
    /// Run as the unit of systemd: untouched disks are no failure
    #[arg(long)]
    unit: bool,
}

pub(super) fn run(args: &Args) -> anyhow::Result<()> {
    let disks = scratch::list();
    if args.json {
        return print_json(&disks);
    }
    if disks.is_empty() {
        eprintln!("This machine has no disks, or their drivers are not loaded.");
        return Ok(());
    }
    let mut table = Table::titled(&["DEVICE", "SIZE", "RULE", "ERASE", "NAMES; CONTENT"]).right(&[1]);
    for Listed { device, size, rule, names, holds, obstacle, erase, .. } in disks {
        let obstacle = obstacle.map_or_default(|obstacle| format!(", {obstacle}"));
        let content = format!("{}; holds {holds}{obstacle}", names.join(" ").escape_debug());
        let rule = rule.unwrap_or("-");
        let erase = erase.as_deref().unwrap_or("-");
        table.row(&[&device.display(), &human_bytes(size), &rule, &erase, &content]);
    }
    print_table(&table)
}

pub(super) fn set_up(args: &UpArgs) -> anyhow::Result<()> {
    let Outcome { done: mut shown, mut failures, notes } = scratch::set_up(args.unit)?;
    if args.unit {
        shown.extend(notes);
    } else {
        failures.extend(notes);
    }
    // The node that started this process may have ended.
    for line in shown {
        let _ = writeln!(std::io::stdout(), "{line}");
    }
    ensure!(failures.is_empty(), "{}", failures.join("; "));
    Ok(())
}
