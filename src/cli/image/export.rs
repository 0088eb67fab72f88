//! `bootfabric image export`: an image or a part of it as a file for other tools.

use std::path::PathBuf;

use image::export::{export_blob, export_root};
use image::versions;
use model::units::human_bytes;

use super::progress::Bars;
use crate::cli::output::{print_json, print_line};
use crate::cli::target::TargetArgs;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  bootfabric image export debian -o debian.tar.zst
  bootfabric image export debian@1 --blob kernel -o vmlinuz

Exporting a root needs sqfs2tar (Debian package squashfs-tools-ng).")]
pub(super) struct ExportArgs {
    /// NAME (the newest version) or NAME@VERSION; /ARCH may follow
    #[arg(value_name = "IMAGE")]
    name: String,
    /// Output file: .tar, .tar.zst, .tar.gz or .tar.xz
    #[arg(short, long, value_name = "FILE")]
    output: PathBuf,
    /// Export root, kernel, first-stage or a loader as is
    #[arg(long, value_name = "NAME")]
    blob: Option<String>,
    #[command(flatten)]
    target: TargetArgs,
}

pub(super) fn run(args: &ExportArgs) -> anyhow::Result<()> {
    let fabric = args.target.open()?;
    let (_, release) = versions::find_built(&fabric, &args.name)?;
    let store = &fabric.store;
    let bars = Bars::default();
    let bytes = match &args.blob {
        Some(blob) => export_blob(store, &release, blob, &args.output, &bars)?,
        None => export_root(store, &release, &args.output, &bars)?,
    };
    if args.target.common.json {
        let file = args.output.display().to_string();
        return print_json(&serde_json::json!({ "file": file, "bytes": bytes }));
    }
    let what = args.blob.as_deref().unwrap_or("root");
    let title = format!("{} {}", release.name, release.version);
    print_line(&format!("{what} of {title}: {}, {}", args.output.display(), human_bytes(bytes)))
}
