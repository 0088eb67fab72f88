//! Chooses the program that turns a tar into a squashfs, and its options.

use std::path::Path;
use std::process::Command;

use anyhow::Context;
use linux::tool::{MKSQUASHFS, TAR2SQFS, Tool, ToolError, UNSHARE};

use crate::Effort;

/// Options for the root directory, which a tar may not contain.
const ROOT_OPTIONS: [&str; 6] = ["-root-mode", "0755", "-root-uid", "0", "-root-gid", "0"];

/// Returns the options of `mksquashfs`. Blocks of 128 KiB, each compressed by itself, and no small files packed together
/// (`-no-fragments`): what did not change between two versions of a root then has the same bytes in both (measured in
/// docs/benchmarks.md).
#[must_use]
pub fn squashfs_options(effort: Effort) -> String {
    let level = effort.root_level();
    format!(
        "-comp zstd -Xcompression-level {level} -b 131072 -no-fragments -noappend -no-progress -quiet -no-recovery"
    )
}

/// Returns `mksquashfs` if it can read a tar, else `tar2sqfs`. That one always packs small files together, so nodes
/// download more of an update.
pub(crate) fn find() -> anyhow::Result<Tool> {
    match MKSQUASHFS.check() {
        Ok(()) => Ok(MKSQUASHFS),
        Err(_) if TAR2SQFS.check().is_ok() => Ok(TAR2SQFS),
        Err(error @ ToolError::TooOld { .. }) => Err(error).context(
            "cannot pack a root: install tar2sqfs (Enterprise Linux: dnf install epel-release, then squashfs-tools-ng), \
             or a later mksquashfs",
        ),
        Err(error) => Err(error.into()),
    }
}

/// Returns the command with which `packer` writes the tar on its input to `out`, dated `newest`.
pub(super) fn command(packer: Tool, out: &Path, effort: Effort, newest: u32) -> Result<Command, ToolError> {
    if packer == TAR2SQFS {
        let mut command = TAR2SQFS.command()?;
        command.args(["--compressor=zstd", "--block-size=131072", "--no-tail-packing", "--force", "--quiet"]);
        command.arg(format!("--comp-extra=level={}", effort.root_level()));
        command.arg(format!("--defaults=uid=0,gid=0,mode=0755,mtime={newest}")).arg(out);
        return Ok(command);
    }
    let mut command = mksquashfs()?;
    command.arg("-").arg(out).arg("-tar").args(squashfs_options(effort).split(' ')).args(ROOT_OPTIONS);
    // The time options do not affect the root directory of a tar; SOURCE_DATE_EPOCH does.
    command.env("SOURCE_DATE_EPOCH", newest.to_string());
    Ok(command)
}

/// Returns the command, to be run as root: `mksquashfs` 4.5 makes its caller the owner of a tar's root
/// directory, regardless of its options. Other users are root in a user namespace.
fn mksquashfs() -> Result<Command, ToolError> {
    if nix::unistd::geteuid().is_root() {
        return MKSQUASHFS.command();
    }
    let mut command = UNSHARE.command()?;
    command.args(["--user", "--map-root-user", "--"]).arg(MKSQUASHFS.find()?);
    Ok(command)
}
