//! `bootfabric image set`: makes a version with another root mode or other kernel arguments.

use std::path::PathBuf;

use fabric::trust::RootMode;
use image::Program;
use image::build_store::BuildStore;
use image::update::{Update, update};
use image::versions;

use super::parts::kernel_arguments;
use super::progress::Bars;
use super::{add, print_notes, print_what_boots, warn_of_older_source};
use crate::cli::output::print_line;
use crate::cli::session::Session;
use crate::cli::target::TargetArgs;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Creates a new version of the image, with this bootfabric; use `image release` to
activate it.
To change only some machines, use `kernel-args` in the configuration.")]
pub(super) struct SetArgs {
    /// NAME (the newest version) or NAME@VERSION; /ARCH may follow
    #[arg(value_name = "IMAGE")]
    name: String,
    /// overlay, zram or tmpfs
    #[arg(long, value_name = "MODE", required_unless_present = "cmdline")]
    root_mode: Option<RootMode>,
    /// Kernel arguments, which replace the old ones
    #[arg(long, value_name = "ARGS", value_parser = kernel_arguments)]
    cmdline: Option<String>,
    /// The program for the first stage [default: this one]
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Publish keys and passwords that anybody can read
    #[arg(long)]
    allow_private_keys: bool,
    #[command(flatten)]
    target: TargetArgs,
}

/// Runs the command.
pub(super) fn run(args: SetArgs) -> anyhow::Result<()> {
    let session = Session::new(&args.target, false);
    session.author.key()?;
    let fabric = session.open()?;
    let (found, release) = versions::find_built(&fabric, &args.name)?;
    let line = args.cmdline.as_deref().unwrap_or_default();
    for warning in image::inputs::check_arguments(line, &release.cmdline, args.allow_private_keys)? {
        eprintln!("Warning: {warning}");
    }
    let build_store = BuildStore::create(&fabric)?;
    let bars = Bars::default();
    let changes = Update {
        version: versions::version_after(&fabric, &release)?,
        root_mode: args.root_mode,
        cmdline: args.cmdline,
        allows_secrets: args.allow_private_keys,
        ..Update::default()
    };
    warn_of_older_source(&fabric, &args.name, &found, &changes.version)?;
    let mut program = Program::choose(release.arch, args.program.as_deref())?;
    let (mut release, notes) = update(release, changes, &mut program, &build_store)?;
    let id = add(&session, &build_store, &mut release, None, &bars)?;
    if args.target.common.json {
        return session.print_json(&serde_json::json!({ "id": id, "release": release, "notes": notes }));
    }
    print_line(&format!("image {} {}", release.name, release.version))?;
    print_line(&format!(
        "  root mode {}, needs {} MiB of memory in the first stage",
        release.root_mode,
        model::root_memory::declared_mib(&release)
    ))?;
    print_line(&format!("  arguments {}", release.cmdline))?;
    print_line(&format!("  release {id}"))?;
    print_notes(&notes);
    print_what_boots(&args.target, id)
}
