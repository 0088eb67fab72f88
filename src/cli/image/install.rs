//! `bootfabric image install`, and the hidden `bootfabric disk-install` of the first stage.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use image::tree::{Tree, verified_root};
use image::versions;
use linux::work_dir::WorkDir;
use machine::disk::loader::SELECT;
use machine::disk::slots::{self, Slots, Unfit};
use machine::disk::{DiskError, Image, Request, Step, check, grub, install};
use model::disk_name::DiskName;

use crate::cli::output::{print_json, print_line};
use crate::cli::target::TargetArgs;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
The disk must not be in use, and must be empty unless --wipe is given. It gets a
partition table, GRUB for BIOS and UEFI, the image and its root. The machine
then boots without a network, and serves other machines when connected. It
follows the fabric's version, and local changes do not move to a new one.

Build the image with --disk. This command needs root, and the Debian packages
e2fsprogs, grub-common, grub-pc-bin and grub-efi-amd64-bin.")]
pub(crate) struct InstallArgs {
    /// NAME (the newest version) or NAME@VERSION
    #[arg(value_name = "IMAGE")]
    name: String,
    /// /dev/NAME, serial:NUMBER or pci:ADDRESS
    #[arg(long, value_name = "DISK")]
    disk: DiskName,
    /// Erase the disk
    #[arg(long)]
    wipe: bool,
    /// Install no root: the system runs from RAM
    #[arg(long)]
    no_root: bool,
    /// Extra kernel arguments
    #[arg(long, value_name = "ARGS", default_value = "", hide_default_value = true, value_parser = super::parts::kernel_arguments)]
    cmdline: String,
    #[command(flatten)]
    target: TargetArgs,
}

/// Runs the command.
pub(crate) fn run(args: &InstallArgs) -> anyhow::Result<()> {
    ensure!(nix::unistd::geteuid().is_root(), "installing on a disk needs root");
    check(&args.disk, args.wipe).map_err(|error| match error.downcast_ref() {
        Some(DiskError::NotEmpty { .. }) => anyhow::anyhow!("{error}. To erase it, add --wipe"),
        _ => error,
    })?;
    let fabric = args.target.open()?;
    let store = fabric.store.path().to_owned();
    let (found, release) = versions::find_built(&fabric, &args.name)?;
    image::cross::only_x86(release.arch, "installation on a disk", "boot the machine from the network")?;
    ensure!(found.complete, "{} is incomplete in the store", args.name);
    let image = Image::of(&found.id.to_string(), &release);
    // On the store's filesystem, so that blobs can be linked instead of copied.
    let beside = store.parent().unwrap_or(Path::new("/"));
    let work = WorkDir::create(beside, ".install-")
        .with_context(|| format!("cannot work in {}", beside.display()))?;
    let loader = work.path().join("loader");
    std::fs::create_dir(&loader)?;
    for (name, bytes) in grub::parts()? {
        std::fs::write(loader.join(name), bytes)?;
    }
    // Whether the disk can be upgraded later. If not, it gets no GRUB configuration (`SELECT`) to choose between two slots.
    let takes_versions = match slots::check_first_stage(&store.join("blobs").join(&image.first_stage)) {
        Err(error) if error.is::<Unfit>() => false,
        checked => checked.map(|()| true)?,
    };
    if !takes_versions {
        eprintln!(
            "Warning: the disk will take no later version. For that, build the image again with --disk."
        );
        std::fs::remove_file(loader.join(SELECT))?;
    }
    let blob = verified_root(&fabric.store, &release)?;
    // Unmounted before `work` is removed.
    let root = if args.no_root { None } else { Some(Tree::in_memory(&blob, &work.path().join("root"))?) };
    let request = Request {
        disk: args.disk.to_string(),
        wipe: args.wipe,
        line: format!("{} {}", model::kernel_cmdline::appendable(&release.cmdline), args.cmdline),
        image,
        store,
        loader,
        root: root.as_ref().map(Tree::root),
        scratch: work.path().join("scratch"),
    };
    let done = install(&request, &|step| eprintln!("writing: {step}"))?;
    if takes_versions && Slots::on(&args.disk)?.is_none() {
        eprintln!("Warning: the disk will take no later version, because it is too small for two.");
    }
    if args.target.common.json {
        return print_json(&done);
    }
    let what = if done.root.is_some() { "boots from it" } else { "boots from it and runs from memory" };
    print_line(&format!("{} on {}: the machine {what}", request.image.title, done.disk.display()))
}

#[derive(Debug, clap::Args)]
pub(crate) struct StepArgs {
    /// What to do, as JSON
    #[arg(value_name = "FILE")]
    step: PathBuf,
}

/// Runs an installation step for the first stage.
pub(crate) fn run_step(args: &StepArgs) -> anyhow::Result<()> {
    let text = std::fs::read(&args.step).with_context(|| format!("cannot read {}", args.step.display()))?;
    let step: Step =
        serde_json::from_slice(&text).context("the step was written by an incompatible version")?;
    step.run(&|what| println!("       writing: {what}"))?;
    Ok(())
}
