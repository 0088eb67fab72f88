//! `bootfabric image cache`: lists and removes the installed systems that recipes reuse.

use std::path::PathBuf;

use clap::Subcommand;
use image::recipe::cache::{Cache, Entry, MAX_BYTES};
use model::calendar;
use model::text::Table;
use model::units::human_bytes;
use operator::home::Home;
use serde_json::json;

use crate::cli::output::{print_json, print_line, print_table};

/// The digits of a key that a table shows.
const KEY_DIGITS: usize = 12;

#[derive(Debug, clap::Args)]
pub(super) struct CacheArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the installed systems, the last used first
    Ls(Options),
    /// Remove all installed systems; images are not affected
    Clear(Options),
}

#[derive(Debug, clap::Args)]
struct Options {
    /// The fabric's directory [default: see `init --help`]
    #[arg(long, value_name = "DIR")]
    fabric: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Options {
    fn path(&self) -> anyhow::Result<PathBuf> {
        Home::at(self.fabric.as_deref())?.recipe_cache()
    }
}

pub(super) fn run(args: &CacheArgs) -> anyhow::Result<()> {
    match &args.command {
        Command::Ls(args) => list(args),
        Command::Clear(args) => clear(args),
    }
}

fn list(args: &Options) -> anyhow::Result<()> {
    let path = args.path()?;
    let systems = Cache::at(path.clone()).list()?;
    let bytes = total(&systems);
    if args.json {
        let path = path.to_string_lossy();
        return print_json(&json!({ "path": path, "bytes": bytes, "limit": MAX_BYTES, "systems": systems }));
    }
    if !systems.is_empty() {
        let mut table = Table::titled(&["KEY", "SUITE", "ARCH", "SIZE", "LAST USED"]).right(&[3]);
        for system in &systems {
            let key = system.key.get(..KEY_DIGITS).unwrap_or(&system.key);
            table.row(&[
                &key,
                &system.suite,
                &system.arch,
                &human_bytes(system.bytes),
                &calendar::utc(system.used),
            ]);
        }
        print_table(&table)?;
    }
    print_line(&format!("{} of at most {} in {}", human_bytes(bytes), human_bytes(MAX_BYTES), path.display()))
}

fn clear(args: &Options) -> anyhow::Result<()> {
    let removed = Cache::at(args.path()?).clear()?;
    let freed = total(&removed);
    if args.json {
        return print_json(&json!({ "removed": removed.len(), "freed": freed }));
    }
    print_line(&format!("The cache is empty: freed {}.", human_bytes(freed)))
}

fn total(systems: &[Entry]) -> u64 {
    systems.iter().map(|system| system.bytes).sum()
}
