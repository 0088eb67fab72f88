//! Removes what the previous system has left in the kernel, if systemd has started this first stage by a soft reboot.
//!
//! [`machine::soft_reboot`] has prepared the root. Afterwards the phases run as after any other boot.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use machine::network;
use machine::soft_reboot::devices::Records;
use machine::soft_reboot::{NEXT_STATE, PASSED_PROGRAM, PASSED_STATE};
use model::paths::STATE;
use nix::mount::{MsFlags, mount};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::boot::Boot;
use crate::mount_point::{is_mount_point, unmount};
use crate::phase::Host;
use crate::{old_root, zram_device};

/// How long the previous root may stay in use after its processes were killed.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(100);

/// Whether a soft reboot has started this first stage.
pub(crate) fn has_happened() -> bool {
    Path::new(PASSED_STATE).exists()
}

/// Whether the previous system is still to be removed.
pub(crate) fn is_pending() -> bool {
    is_mount_point(Path::new(PASSED_STATE))
}

/// Kills the processes that systemd has spared, and unmounts the filesystems that it has passed on.
/// Returns the records of active volumes and arrays, which the new `/run` needs from the old one.
pub(crate) fn end_previous() -> anyhow::Result<Records> {
    // `kill` fails if there are no processes.
    let _ = kill(Pid::from_raw(-1), Signal::SIGKILL);
    let records = Records::read(Path::new("/"));
    unmount(&["/dev", "/proc", "/sys", "/run"])?;
    Ok(records)
}

/// Resets the network, and frees the memory of the previous system.
/// The files that the previous system has prepared for this boot become the state directory.
///
/// The kernel's filesystems and `/run` must be mounted.
pub(crate) fn take_over(boot: &mut Boot, records: &Records) -> anyhow::Result<()> {
    records.write().context("cannot keep the records of active volumes and arrays")?;
    boot.console.print("soft reboot: the kernel keeps running");
    let state = Path::new(PASSED_STATE);
    let next = Path::new(PASSED_STATE).join(NEXT_STATE);
    network::reset(state);
    if is_mount_point(Path::new(PASSED_PROGRAM)) {
        old_root::empty(Path::new(PASSED_PROGRAM), &next)?;
        unmount(&[PASSED_PROGRAM])?;
    }
    let late = boot.now() + RELEASE_TIMEOUT;
    while !zram_device::free_all() {
        if boot.now() >= late {
            boot.console
                .print("Warning: a zram device of the previous system is in use, and keeps its memory");
            break;
        }
        boot.idle(POLL);
    }
    // After a failure below, the state directory must not be emptied again.
    if next.exists() {
        old_root::empty(state, &next)?;
        for entry in fs::read_dir(&next)?.flatten() {
            fs::rename(entry.path(), state.join(entry.file_name()))?;
        }
        fs::remove_dir(&next)?;
    }
    fs::create_dir_all(STATE)?;
    mount(Some(state), STATE, None::<&str>, MsFlags::MS_MOVE, None::<&str>)
        .context("cannot move the state directory of the previous system")
}
