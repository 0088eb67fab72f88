//! `bootfabric image add`, and the other `image` commands for a third-party image, such as an installer.

use std::path::PathBuf;

use fabric::trust::{Arch, Release};
use image::build_store::BuildStore;
use image::foreign::{self, Added, NamedPath, Request};
use image::loaders::LoaderFile;
use image::versions::{self, Version};
use model::foreign::Manifest;
use model::text::Printable;
use operator::publish::Fabric;
use serde_json::{Value, json};

use super::listed::Listed;
use super::progress::Bars;
use super::{add, default_version, others, row, state};
use crate::cli::output::{print_json, print_line};
use crate::cli::session::Session;
use crate::cli::target::TargetArgs;

/// Most files to list.
const MAX_LISTED: usize = 20;

#[derive(Debug, clap::Args)]
#[command(
    group = clap::ArgGroup::new("program").required(true).multiple(true).args(["kernel", "efi", "script"]),
    override_usage = "bootfabric image add [OPTIONS] <NAME>",
    after_help = "\
Machines boot these files as they are, and run no node. Everybody on the switch
can read them. In --cmdline, {url} stands for the image's files at the serving
node. {name}, {address}, {netmask}, {gateway}, {mac}, {uuid} and {kernel-args}
describe the machine.

Examples:
  bootfabric image add memtest --kernel /boot/memtest86+x64.efi
  bootfabric image add installer --kernel linux --initrd initrd.gz \\
    --file preseed.cfg --cmdline 'auto=true url={url}/preseed.cfg'

See docs/02-images/08-third-party.md."
)]
pub(super) struct AddArgs {
    /// Name of the image
    name: String,
    /// Version [default: the next number]
    #[arg(long)]
    version: Option<String>,
    /// amd64 or arm64 [default: this computer's]
    #[arg(long, value_parser = model::arch::parse)]
    arch: Option<Arch>,
    /// A Linux kernel, or a program in that format
    #[arg(long, value_name = "FILE")]
    kernel: Option<PathBuf>,
    /// An initrd of the kernel (repeatable)
    #[arg(long = "initrd", value_name = "FILE", requires = "kernel")]
    initrds: Vec<PathBuf>,
    /// An EFI program; UEFI prefers it to --kernel
    #[arg(long, value_name = "FILE")]
    efi: Option<PathBuf>,
    /// An iPXE script
    #[arg(long, value_name = "FILE", conflicts_with_all = ["kernel", "initrds", "efi", "cmdline"])]
    script: Option<PathBuf>,
    /// Arguments of the kernel or the EFI program
    #[arg(long, value_name = "ARGS", allow_hyphen_values = true)]
    cmdline: Option<String>,
    /// A file or directory to serve (repeatable)
    #[arg(long = "file", value_name = "[NAME=]PATH")]
    files: Vec<NamedPath>,
    /// Add or replace a boot loader (repeatable)
    #[arg(long = "loader", value_name = "NAME=PATH")]
    loaders: Vec<LoaderFile>,
    /// Publish keys and passwords that anybody can read
    #[arg(long)]
    allow_private_keys: bool,
    #[command(flatten)]
    target: TargetArgs,
}

pub(super) fn run(args: AddArgs) -> anyhow::Result<()> {
    let AddArgs {
        name,
        version,
        arch,
        kernel,
        initrds,
        efi,
        script,
        cmdline,
        files,
        loaders,
        allow_private_keys,
        target,
    } = args;
    let session = Session::new(&target, false);
    session.author.key()?;
    let fabric = session.open()?;
    let arch = arch.unwrap_or(model::arch::OWN);
    let version = match version {
        Some(version) => version,
        None => default_version(&fabric, &name, arch)?,
    };
    versions::check_kind(&fabric, &name, true)?;
    versions::check_new(&fabric, &name, &version, arch)?;
    let request = Request {
        name,
        version,
        arch,
        kernel,
        initrds,
        efi,
        script,
        arguments: cmdline.unwrap_or_default(),
        files,
        loaders,
        allows_private_keys: allow_private_keys,
    };
    let named = request.loaders.iter().map(|loader| (loader.name.as_str(), loader.path.as_path()));
    for doubt in image::inputs::doubts(&std::env::current_exe()?, named)? {
        eprintln!("Warning: {doubt}");
    }
    let build_store = BuildStore::create(&fabric)?;
    let bars = Bars::default();
    let Added { mut release, manifest, warnings } = foreign::add(&request, &build_store, &bars)?;
    warnings.iter().for_each(|warning| eprintln!("Warning: {warning}"));
    let id = add(&session, &build_store, &mut release, None, &bars)?;
    if fabric.settings()?.private {
        eprintln!("Warning: everybody on the switch can read these files.");
    }
    if target.common.json {
        return session.print_json(&with_manifest(json!({ "id": id, "release": release }), &manifest));
    }
    let Request { name, version, .. } = &request;
    print_line(&format!("image {name} {version}"))?;
    print_content(&release, &manifest)?;
    if model::foreign::released(&target.open()?.heads).any(|released| released == id) {
        eprintln!(
            "For one boot: bootfabric boot once {name} MACHINE\nFor every boot: image = \"{name}\" in the configuration"
        );
    } else {
        eprintln!(
            "`{name}` still means the released version. To change that: bootfabric image release {name}@{version}"
        );
    }
    Ok(())
}

/// Prints a version for `image show`.
pub(super) fn show(
    target: &TargetArgs,
    fabric: &Fabric,
    version: &Version,
    release: &Release,
) -> anyhow::Result<()> {
    let manifest = Manifest::of(&fabric.store, release)?;
    let cohorts = versions::cohorts(fabric).unwrap_or_default();
    if target.common.json {
        let listed = serde_json::to_value(Listed::new(version, &versions::list(fabric)?, &cohorts))?;
        return print_json(&with_manifest(listed, &manifest));
    }
    print_line(&format!("{} {}  {}", release.name, release.version, state(version, &cohorts)))?;
    print_content(release, &manifest)?;
    print_line(&format!("  release     {}", version.id))
}

fn print_content(release: &Release, manifest: &Manifest) -> anyhow::Result<()> {
    print_line(&format!("  boots on    {}, {}", release.arch, manifest.firmware()))?;
    if !release.cmdline.is_empty() {
        print_line(&format!("  arguments   {}", release.cmdline))?;
    }
    for loader in &release.loaders {
        if model::secure_boot::loader(release, &model::foreign::own_loader(&loader.name)).is_some() {
            row("loader", loader.blob.size, &loader.name)?;
        }
    }
    for (name, range) in manifest.files.iter().take(MAX_LISTED) {
        row("file", range.end - range.start, &Printable::line(name).to_string())?;
    }
    match manifest.files.len().saturating_sub(MAX_LISTED) {
        0 => Ok(()),
        more => print_line(&format!(" {}", others(more))),
    }
}

fn with_manifest(mut value: Value, Manifest { bios, uefi, files, .. }: &Manifest) -> Value {
    value["bios"] = bios.is_some().into();
    value["uefi"] = uefi.is_some().into();
    value["files"] =
        files.iter().map(|(name, range)| json!({ "name": name, "bytes": range.end - range.start })).collect();
    value
}
