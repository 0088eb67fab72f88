//! `bootfabric image diff`: what an update changes for a machine, and its download size.

use image::diff::{DownloadSize, ImageDiff, diff};
use image::differences::Differences;
use image::versions::{self, Version};
use model::text::Table;
use model::units::human_bytes;
use serde::Serialize;

use super::TargetArgs;
use crate::cli::output::{print_json, print_line, print_table};

#[derive(Debug, clap::Args)]
#[command(after_help = "\
A node downloads the chunks of B that A does not have, and the indexes (column
DOWNLOAD). It copies the rest from its own blobs.

Listing the packages of rpm needs root: the image's own rpm does it, without
privileges and without a network.")]
pub(super) struct DiffArgs {
    /// Old image: NAME (the newest version) or NAME@VERSION
    #[arg(value_name = "A")]
    from: String,
    /// New image
    #[arg(value_name = "B")]
    to: String,
    #[command(flatten)]
    target: TargetArgs,
}

/// The output for scripts.
#[derive(Serialize)]
struct Document<'a> {
    from: Side<'a>,
    to: Side<'a>,
    differences: &'a Differences,
    #[serde(flatten)]
    diff: &'a ImageDiff,
}

/// One of the two images.
#[derive(Serialize)]
struct Side<'a> {
    release: fabric::id::ObjectId,
    name: &'a str,
    version: &'a str,
    generation: Option<u64>,
}

pub(super) fn run(args: &DiffArgs) -> anyhow::Result<()> {
    let fabric = args.target.open()?;
    // The architecture of one side applies to both.
    let find = |own: &str, other: &str| match other.split_once('/').filter(|_| !own.contains('/')) {
        Some((_, arch)) => versions::find(&fabric, &format!("{own}/{arch}")),
        None => versions::find(&fabric, own),
    };
    let (from, old) = find(&args.from, &args.to)?;
    let (to, new) = find(&args.to, &args.from)?;
    if old.arch != new.arch {
        eprintln!("Warning: this compares an image for {} with one for {}.", old.arch, new.arch);
    }
    let diff = diff(&fabric.store, &old, &new)?;
    let differences = Differences::of(&fabric.store, &old, &new);
    if args.target.common.json {
        return print_json(&Document {
            from: side(&from),
            to: side(&to),
            differences: &differences,
            diff: &diff,
        });
    }
    print_line(&format!("from {} to {}", from.label(), to.label()))?;
    for line in differences.lines(usize::MAX) {
        print_line(&format!("  {line}"))?;
    }
    let mut table =
        Table::titled(&["BLOB", "SIZE", "CHUNKS", "DOWNLOAD", "CHUNKS", "SHARED"]).right(&[1, 2, 3, 4, 5]);
    let blobs = diff.blobs.iter().map(|blob| (blob.role.as_str(), &blob.download));
    for (what, download) in blobs.chain([("total", &diff.total)]) {
        let DownloadSize { difference, moved_bytes, shared_percent, .. } = download;
        let size = human_bytes(difference.bytes);
        let moved = human_bytes(*moved_bytes);
        let shared = format!("{shared_percent:.1} %");
        table.row(&[&what, &size, &difference.chunks, &moved, &difference.fetched_chunks, &shared]);
    }
    print_table(&table)
}

fn side(version: &Version) -> Side<'_> {
    let generation = version.release.as_ref().map(|release| release.generation);
    Side { release: version.id, name: &version.name, version: &version.version, generation }
}
