//! `bootfabric image uki`: makes a unified kernel image.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use fabric::whole_file;
use image::inputs::check_uki;
use image::uki::{STUB, Uki};
use model::units::human_bytes;
use operator::home::secret_files::refuse_as_output;

use crate::cli::output::print_line;

#[derive(Debug, clap::Args)]
#[command(
    override_usage = "bootfabric image uki [OPTIONS] --kernel FILE --initrd FILE -o FILE",
    after_help = "\
UEFI firmware starts the result without iPXE: put it into the directory of
`up --files` as snponly.efi. Needs the Debian package systemd-boot-efi."
)]
pub(super) struct UkiArgs {
    /// Kernel (vmlinuz)
    #[arg(long, value_name = "FILE")]
    kernel: PathBuf,
    /// Initramfs
    #[arg(long, value_name = "FILE")]
    initrd: PathBuf,
    /// Kernel arguments [default: consoles tty0 and ttyS0]
    #[arg(
        long,
        value_name = "ARGS",
        default_value = "console=tty0 console=ttyS0,115200",
        hide_default_value = true
    )]
    cmdline: String,
    /// UEFI stub [default: systemd's]
    #[arg(long, value_name = "FILE", default_value = STUB, hide_default_value = true)]
    stub: PathBuf,
    /// Output file
    #[arg(short, long, value_name = "FILE")]
    output: PathBuf,
    /// Publish keys and passwords that anybody can read
    #[arg(long)]
    allow_private_keys: bool,
}

pub(super) fn run(args: UkiArgs) -> anyhow::Result<()> {
    let UkiArgs { kernel, initrd, cmdline, stub, output, allow_private_keys } = args;
    model::kernel_cmdline::check_quotes(&cmdline).map_err(anyhow::Error::msg).context("--cmdline")?;
    refuse_as_output(&output)?;
    // A link stays, and its target is replaced.
    let place = output.canonicalize().unwrap_or_else(|_| output.clone());
    ensure!(
        [&kernel, &initrd, &stub].iter().all(|part| part.canonicalize().ok().as_ref() != Some(&place)),
        "{} is also a part of the image: name another output file",
        output.display()
    );
    let uki = Uki { stub, kernel, initrd, cmdline };
    if let Some(doubt) = check_uki(&uki, allow_private_keys)? {
        eprintln!("Warning: {doubt}");
    }
    let program = uki.build()?;
    // A node may be serving the old file. A pipe or a device is written in place.
    let written = if place.exists() && !place.is_file() {
        std::fs::write(&place, &program)
    } else {
        whole_file::replace(&place, &program, place.metadata().map_or(0o666, |old| old.mode() & 0o777))
    };
    written.with_context(|| format!("cannot write {}", output.display()))?;
    print_line(&format!("{}  {}", output.display(), human_bytes(program.len() as u64)))
}
