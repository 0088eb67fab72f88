//! `bootfabric image shell`: changes the root of an image in a shell.

use anyhow::{Context, ensure};
use fabric::trust::{Release, Statement};
use image::build_store::BuildStore;
use image::inside::Inside;
use image::overlay::{Changes, changes};
use image::secure_boot::{self, Keys};
use image::tree::{Tree, verified_root};
use image::update::{Update, update_with_notes};
use image::versions;
use model::units::human_bytes;

use super::super::output::{print_json, print_line};
use super::super::target::TargetArgs;
use super::progress::Bars;
use super::{add, print_notes, print_what_boots};

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  bootfabric image shell debian
  bootfabric image shell debian -- sh -c 'apt-get update &&
    apt-get -y upgrade && apt-get clean && rm -r /var/lib/apt/lists/*'

If the shell or command succeeds, its changes become the next version of the
image; use `image release` to activate it. Otherwise they are discarded.
It uses the network of this machine. Needs root.")]
pub(super) struct ShellArgs {
    /// NAME (the newest version) or NAME@VERSION; /ARCH may follow
    #[arg(value_name = "IMAGE")]
    name: String,
    /// New version [default: the next number]
    #[arg(long, conflicts_with = "discard")]
    version: Option<String>,
    /// Discard all changes
    #[arg(long)]
    discard: bool,
    /// Command to run instead of a shell
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
    #[command(flatten)]
    target: TargetArgs,
}

pub(super) fn run(args: &ShellArgs) -> anyhow::Result<()> {
    ensure!(nix::unistd::geteuid().is_root(), "mounting an image needs root: run this with sudo");
    let operator = args.target.home()?.operator()?;
    let fabric = args.target.open()?;
    let (found, release) = versions::find_built(&fabric, &args.name)?;
    ensure!(found.complete, "{} is incomplete in the store", args.name);
    let version = match &args.version {
        Some(version) => version.clone(),
        None => versions::version_after(&fabric, &release)?,
    };
    versions::check_new(&fabric, &found.name, &version, release.arch)?;
    super::warn_of_older_source(&fabric, &args.name, &found, &version)?;
    // Checked before the shell starts: a later failure would discard the operator's changes.
    Release { version: version.clone(), ..release.clone() }.to_payload()?;
    secure_boot::check(&fabric, &Keys::of(&args.target.home()?), &release.cmdline)?;
    secure_boot::check_parts(&fabric, &release)?;
    let blob = verified_root(&fabric.store, &release)?;
    let build_store = BuildStore::create(&fabric)?;
    let bars = Bars::default();
    // Unmounted before `build_store` is removed.
    let tree = Tree::on_disk(&blob, &build_store.directory()?.join("tree"))?;
    let root = tree.root();
    if args.command.is_empty() && !args.discard {
        eprintln!("`exit 0` saves your changes as version {version}, and `exit 1` discards them.");
    }
    let status = Inside::prepare(&root)?.run(&args.command)?;
    let arch = release.arch;
    // With these codes, `unshare` says that it could not start the command.
    let has_started = !matches!(status.code(), Some(126 | 127));
    ensure!(
        has_started || arch == model::arch::OWN,
        "the command did not start ({status}). Programs for {arch} need an emulator here: {}",
        image::cross::INSTALL_EMULATOR
    );
    ensure!(status.success(), "the command failed ({status}): its changes are discarded");
    let changes = changes(&tree.upper(), &tree.lower())?;
    if args.discard || changes == Changes::default() {
        return report_nothing(args, &changes);
    }
    let changed = Update { version, root: Some(root), ..Update::default() };
    let (mut release, notes) = update_with_notes(release, changed, &build_store, &bars)
        .context("the changes give no new version, and are discarded")?;
    let id = add(&args.target, &operator, &build_store, &mut release, None, None, &bars)?;
    if args.target.common.json {
        return args.target.print_json(
            &serde_json::json!({ "id": id, "release": release, "notes": notes, "changes": changes }),
        );
    }
    print_line(&format!("{changes} in {}", args.name))?;
    print_line(&format!("image {} {}", release.name, release.version))?;
    print_line(&format!("  root {}", human_bytes(release.root.size)))?;
    print_line(&format!("  release {id}"))?;
    print_notes(&notes);
    print_what_boots(&args.target, id)
}

fn report_nothing(args: &ShellArgs, changes: &Changes) -> anyhow::Result<()> {
    if args.target.common.json {
        return print_json(&serde_json::json!({ "changes": changes }));
    }
    let what = if args.discard { "discarded" } else { "no new version" };
    // Standard output has the output of the command, which the operator may be saving.
    eprintln!("{changes} in {}: {what}", args.name);
    Ok(())
}
