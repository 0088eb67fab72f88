//! `bootfabric image uki`: makes a unified kernel image.

use std::path::PathBuf;

use anyhow::Context;
use image::uki::{STUB, Uki};
use model::units::human_bytes;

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
}

pub(super) fn run(args: UkiArgs) -> anyhow::Result<()> {
    let UkiArgs { kernel, initrd, cmdline, stub, output } = args;
    model::kernel_line::check_quotes(&cmdline).map_err(anyhow::Error::msg).context("--cmdline")?;
    let program = Uki { stub, kernel, initrd, cmdline }.build()?;
    std::fs::write(&output, &program).with_context(|| format!("cannot write {}", output.display()))?;
    print_line(&format!("{}  {}", output.display(), human_bytes(program.len() as u64)))
}
