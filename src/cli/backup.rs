//! `bootfabric backup`: writes keys, configuration and images into one file.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use image::versions::{self, Version};
use model::units::human_bytes;
use operator::home::backup::{Snapshot, is_replaceable};
use operator::home::gaps::{Gap, refuse_lost};
use operator::publish::Fabric;

use super::output::{print_json, print_line};
use super::target::TargetArgs;
use super::transfer_bar::TransferBar;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
The file holds the keys, settings, configuration with its history, and images.
The node may keep running. `bootfabric restore FILE` reads it. The passwords of
BMCs are not in it.

The command reads the file back, and fails if anything is damaged or lost.
--force replaces only a backup of this fabric, and only if no key, image or
newer change is lost with it.

The file is not encrypted: anybody who can read it controls the fabric.")]
pub(crate) struct Args {
    /// File to create
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Replace the backup in FILE once the new one is complete
    #[arg(long)]
    force: bool,
    /// Save the rest of a store that has lost something
    #[arg(long)]
    allow_missing: bool,
    #[command(flatten)]
    target: TargetArgs,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let home = args.target.home()?;
    let file = args.file.display();
    if let Ok(existing) = args.file.symlink_metadata() {
        ensure!(existing.is_file(), "{file} is not a regular file: name a file to create");
        let is_backup = is_replaceable(&args.file).with_context(|| format!("cannot read {file}"))?;
        ensure!(is_backup, "{file} exists and is not a backup: name another file");
        ensure!(args.force, "{file} exists: name another file, or replace it with --force");
    }
    let fabric = args.target.open()?;
    let name = fabric.settings()?.name;
    let (complete, incomplete) = labels(&fabric)?;
    let snapshot = Snapshot::take(&home, fabric.store.path())?;
    if !args.allow_missing {
        let remedy = "nothing was written. Let `bootfabric up` fetch what running machines have, or restore an \
                      earlier backup. --allow-missing saves the rest";
        refuse_lost(snapshot.gaps(), &format!("the store {}", fabric.store.path().display()), remedy)?;
    }
    snapshot
        .check_replaces(&args.file)
        .with_context(|| format!("{file} stays as it is, so name another file"))?;
    let bytes =
        snapshot.save(&args.file, args.force, &bar).with_context(|| format!("cannot write {file}"))?;
    warn_of_lost(snapshot.gaps(), "the backup");
    let root_key = snapshot.has_root_key();
    if home.bmc_path().exists() {
        let directory = home.bmc_path();
        eprintln!(
            "note: the passwords and pinned keys of BMCs are not in the backup: they are in {}",
            directory.display()
        );
    }
    if args.target.common.json {
        return print_json(&serde_json::json!({
            "file": args.file, "bytes": bytes, "versions": complete, "missing": incomplete, "root_key": root_key,
        }));
    }
    print_line(&format!("wrote fabric `{name}` to {file} ({})", human_bytes(bytes)))?;
    print_line(&format!("images   {}", list(&complete)))?;
    if !incomplete.is_empty() {
        print_line(&format!("missing  {} (not complete in this store)", list(&incomplete)))?;
    }
    print_line(if root_key {
        "The file contains the root key and is not encrypted: keep it offline."
    } else {
        "The file contains the operator key and is not encrypted. The root key is not in it: keep that too."
    })
}

/// Prints a warning for each gap that is lost data. `whose` names what lacks the data, such as "the backup".
pub(super) fn warn_of_lost(gaps: &[Gap], whose: &str) {
    for gap in gaps.iter().filter(|gap| gap.is_lost) {
        eprintln!("Warning: {whose} lacks {}", gap.what);
    }
}

/// Shows the progress of `total` bytes until the result is dropped.
pub(super) fn bar(title: &str, total: u64) -> Box<dyn Fn(u64)> {
    let bar = TransferBar::new(title, total);
    Box::new(move |bytes| bar.set(bytes))
}

/// Returns the labels of the image versions that are complete in the store, and the labels of the incomplete ones.
pub(super) fn labels(fabric: &Fabric) -> anyhow::Result<(Vec<String>, Vec<String>)> {
    let label = |version: &Version| match version.arch.as_str() {
        "x86_64" => version.label(),
        arch => format!("{}/{arch}", version.label()),
    };
    let (complete, others): (Vec<_>, Vec<_>) =
        versions::list(fabric)?.into_iter().partition(|version| version.complete);
    Ok((complete.iter().map(label).collect(), others.iter().map(label).collect()))
}

/// Joins `labels` for a line of output.
pub(super) fn list(labels: &[String]) -> String {
    if labels.is_empty() { "none".to_owned() } else { labels.join(", ") }
}
