//! Prepares systemd's soft reboot into the first stage of another release, under the running kernel.
//!
//! systemd stops the system, makes `/run/nextroot` the root, and executes `/sbin/init` there if that root has no systemd
//! (systemd-soft-reboot.service(8)). So the next root is the unpacked first stage, which then boots as it does after kexec.
//!
//! The blobs are not copied. They stay on the tmpfs of the node's state directory, which is mounted into the next root:
//!
//! ```text
//! /run/nextroot/              the unpacked first stage
//!     carried/                the node's key and its step in a rollout, as after kexec
//!     passed/bin/             the directory of the running program
//!     passed/state/           the current state directory
//!         next-state/         the state that the next boot starts with
//!             carried/        hard links to the blobs, which must be on the same filesystem
//! ```

pub mod devices;
pub mod obstacles;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{OpenOptionsExt, symlink};
use std::path::{Component, Path};

use anyhow::{Context, ensure};
use model::kernel_cmdline::sealed;
use model::paths::PROGRAM_DIRECTORY;
use nix::mount::{MntFlags, MsFlags, mount, umount2};

use crate::carry::{self, Carried};
use crate::first_stage::each_entry;

/// Where systemd looks for the next root.
const NEXT_ROOT: &str = "/run/nextroot";
/// A marker file in each first stage, by which [`discard`] recognises a next root as ours.
/// The previous release, 0.6.0, also needs it: its nodes soft-reboot only into a first stage that has the file.
pub const OWN_ROOT_MARKER: &str = "etc/bootfabric/soft-reboot";
/// A second marker file in each first stage. Nodes of 0.6.0 require it for a soft reboot while a volume is active.
pub const KEEPS_DEVICES: &str = "etc/bootfabric/soft-reboot-devices";
/// Where the next first stage finds the previous state directory.
/// If this path exists, the first stage knows that a soft reboot has started it.
pub const PASSED_STATE: &str = "/passed/state";
/// Where the next first stage finds the directory of the previous program, which it deletes to free its memory.
pub const PASSED_PROGRAM: &str = "/passed/bin";
/// A subdirectory of the state directory. The next first stage replaces the old state with this directory's content.
pub const NEXT_STATE: &str = "next-state";
/// The file in the state directory that holds the boot id after a soft reboot, because the kernel's id does not change.
const BOOT_ID: &str = "boot-id";

/// The bits of a mode with the type of a file, and three types (inode(7)).
const TYPE: u32 = 0o170_000;
const DIRECTORY: u32 = 0o040_000;
const FILE: u32 = 0o100_000;
const SYMLINK: u32 = 0o120_000;

/// The boot that follows a soft reboot.
#[derive(Debug, Clone, Copy)]
pub struct Next<'a> {
    /// The next first stage, with the blobs, the key and the step that it gets.
    pub carried: Carried<'a>,
    /// The next boot's kernel command line, which only the first stage and the node read.
    pub line: &'a str,
    /// Whether to hard-link the blobs into the next state. False for a store on a disk, where they survive anyway.
    pub links_blobs: bool,
    /// The names of the files in the state directory that stay valid because the kernel keeps running, such as the record
    /// of its loaded modules. They are copied into the next state.
    pub kernel_state_files: &'a [&'a str],
}

/// Returns an id of this boot. Unlike the kernel's, it changes at a soft reboot. `state` is the state directory.
pub(crate) fn boot_id(state: &Path) -> io::Result<String> {
    let id = fs::read_to_string(state.join(BOOT_ID)).or_else(|_| linux::uptime::boot_id());
    Ok(id?.trim().to_owned())
}

/// Makes `next` the root of the next soft reboot. `state` is the state directory.
///
/// # Errors
/// If a next root already exists, which is left alone. Also if the new root cannot be made, which is then removed.
pub fn prepare(state: &Path, next: &Next<'_>) -> anyhow::Result<()> {
    let root = Path::new(NEXT_ROOT);
    // Refuse even a root of our own: it may be left from a soft reboot that failed, and another would end the same way.
    ensure!(fs::read_dir(root).map_or(true, |mut names| names.next().is_none()), "{NEXT_ROOT} is in use");
    fs::create_dir_all(root)?;
    mount(Some("tmpfs"), root, Some("tmpfs"), MsFlags::empty(), Some("mode=0755"))
        .with_context(|| format!("cannot mount {NEXT_ROOT}"))?;
    fill(root, state, next).inspect_err(|_| remove(state))
}

/// Removes the root that [`prepare`] has made, if any. Otherwise `systemctl reboot` would start it.
pub fn discard(state: &Path) {
    if Path::new(NEXT_ROOT).join(OWN_ROOT_MARKER).exists() {
        remove(state);
    }
}

fn remove(state: &Path) {
    // The next root has a bind mount of the state directory. Make the mounts private first, or the unmounting would
    // propagate to the mounts below the real state directory.
    let private =
        mount(None::<&str>, NEXT_ROOT, None::<&str>, MsFlags::MS_PRIVATE | MsFlags::MS_REC, None::<&str>);
    if let Err(error) = private.and_then(|()| umount2(NEXT_ROOT, MntFlags::MNT_DETACH)) {
        tracing::warn!("cannot unmount {NEXT_ROOT}: {error}");
    }
    // These directories may not exist.
    let _ = fs::remove_dir(NEXT_ROOT);
    let _ = fs::remove_dir_all(state.join(NEXT_STATE));
}

fn fill(root: &Path, state: &Path, next: &Next<'_>) -> anyhow::Result<()> {
    write_root(root, next.carried)?;
    // Fail if an active block device, such as a volume, would not work after the soft reboot.
    devices::check(Path::new("/"))?;
    write_state(state, next).context("cannot prepare the next state directory")?;
    for (source, target) in [(state, PASSED_STATE), (Path::new(PROGRAM_DIRECTORY), PASSED_PROGRAM)] {
        let target = root.join(target.trim_start_matches('/'));
        fs::create_dir_all(&target)?;
        mount(Some(source), &target, None::<&str>, MsFlags::MS_BIND, None::<&str>)
            .with_context(|| format!("cannot mount {} on {}", source.display(), target.display()))?;
    }
    Ok(())
}

/// Unpacks the first stage into the empty directory `root`.
/// Adds the node's key, the machine's step in a rollout, and the files that systemd requires of a root.
fn write_root(root: &Path, carried: Carried<'_>) -> anyhow::Result<()> {
    unpack(carried.first_stage, root).context("cannot unpack the first stage")?;
    symlink("../init", root.join("sbin/init"))?;
    fs::write(root.join("etc/os-release"), "ID=bootfabric\n")?;
    let identity_dir = carry::directory_in(root);
    fs::create_dir(&identity_dir)?;
    fs::set_permissions(&identity_dir, std::os::unix::fs::PermissionsExt::from_mode(0o700))?;
    for (name, path) in carried.identity() {
        fs::copy(path, identity_dir.join(name))?;
    }
    Ok(carried.step.map_or(Ok(()), |step| fs::write(identity_dir.join(carry::STEP), step))?)
}

fn write_state(state: &Path, next: &Next<'_>) -> anyhow::Result<()> {
    let next_state = state.join(NEXT_STATE);
    let blobs_dir = carry::directory_in(&next_state);
    // An earlier process may have left it.
    let _ = fs::remove_dir_all(&next_state);
    fs::create_dir_all(&blobs_dir)?;
    for (name, path) in next.carried.blobs().filter(|_| next.links_blobs) {
        fs::hard_link(path, blobs_dir.join(name))?;
    }
    for name in next.kernel_state_files.iter().filter(|name| state.join(name).exists()) {
        fs::copy(state.join(name), next_state.join(name))?;
    }
    fs::write(next_state.join(BOOT_ID), fs::read("/proc/sys/kernel/random/uuid")?)?;
    // The running kernel keeps its old command line, so the next boot reads its own from a file.
    sealed::save_line(&next_state, next.line)
}

/// Unpacks a first stage into the empty directory `root`. Leaves out devices: systemd mounts `/dev` there.
fn unpack(first_stage: &Path, root: &Path) -> io::Result<()> {
    each_entry(first_stage, |name, mode, content| {
        let path = root.join(name);
        // The path must not lead out of `root`, by `..` or through a link.
        let is_plain = name.components().all(|part| matches!(part, Component::Normal(_)));
        if !is_plain || name.ancestors().skip(1).any(|above| root.join(above).is_symlink()) {
            return Err(io::Error::other(format!("it contains the name {}", name.display())));
        }
        match mode & TYPE {
            DIRECTORY => fs::create_dir(path),
            SYMLINK => symlink(io::read_to_string(content)?, path),
            FILE => {
                let mut file = File::options().write(true).create_new(true).mode(mode & 0o777).open(path)?;
                io::copy(content, &mut file).map(drop)
            }
            _ => Ok(()),
        }
    })
}

#[cfg(test)]
mod tests;
