//! The phases `root`, `mount` and `unpack`: wait for the blob, and turn it into a root filesystem at [`SYSROOT`].
//!
//! Each root mode has a file of its own. The filesystems below a root are mounted in the state directory, which moves
//! into the booted system.
//!
//! | mode | `mount` | `unpack` |
//! |---|---|---|
//! | [`overlay`] | mounts the blob, perhaps [early](lazy_root), and a writable layer over it | nothing |
//! | [`zram`], [`tmpfs`], [disk] | nothing: the agent unpacks into an [empty root](arriving) while chunks arrive | waits for the agent |

mod arriving;
pub(crate) mod drivers;
mod empty;
mod overlay;
mod possible;
mod room;
mod tmpfs;
mod zram;

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use linux::memory;
use model::event::Event;
use model::kernel_cmdline::root::Seed;
use model::paths::{ABOVE_LOWER, STORE};
use nix::mount::MsFlags;

use crate::agent_view::{AgentView, Blob};
use crate::agent_wait::until;
use crate::boot::{Boot, FROM_DISK};
use crate::mount_point::mount_on;
use crate::mounted::{LOWER, MountedRoot, RootKind, SYSROOT};
use crate::phase::PhaseError;
use crate::progress::mebibytes;
use crate::{disk, init, lazy_root};
pub(crate) use arriving::empty_root;
use machine::lazy_root::LazyMode;
use machine::loop_device::LoopDevice;

/// Waits for the root's blob, or until it can be [mounted early](lazy_root).
pub(crate) fn download(boot: &mut Boot, deadline: Duration) -> Result<String, PhaseError> {
    if boot.is_local() {
        return Ok(FROM_DISK.to_owned());
    }
    // If the agent that filled the root has died, the next one begins again.
    empty_root(boot, deadline)?;
    let blob = loop {
        // `Ok` is the complete blob, and `Err` an incomplete one that may be mounted early.
        let answer = |view: &AgentView| view.root.clone().map(Ok).or_else(|| view.readable.clone().map(Err));
        let (blob, held) = match until(boot, deadline, answer)? {
            Ok(complete) => break complete,
            Err(readable) => readable,
        };
        let note = match (held, mebibytes(blob.bytes)) {
            (0, all) => format!("{all:.1} MiB, whose parts arrive when they are read"),
            (_, all) => format!("{:.1} of {all:.1} MiB are enough to start", mebibytes(held)),
        };
        match lazy_root::attach(boot, blob, held) {
            Ok(attached) => {
                boot.lazy = Some(attached);
                return Ok(note);
            }
            Err(error) if matches!(lazy_root::files().mode(), Some(LazyMode::Cache(_))) => {
                return Err(
                    error.with_remedy("boot without bootfabric.root-cache, or with a kernel that has `nbd`")
                );
            }
            Err(error) => {
                boot.console.print(&format!("init waits for the whole root: {}", error.chain()));
                lazy_root::files().clear();
                boot.view.readable = None;
            }
        }
    };
    lazy_root::files().clear();
    let amount = mebibytes(blob.bytes);
    let sources = blob.sources;
    Ok(match sources {
        0 => format!("{amount:.1} MiB"),
        1 => format!("{amount:.1} MiB from one peer"),
        _ => format!("{amount:.1} MiB from {sources} peers"),
    })
}

/// Mounts the root of the mode `overlay`, or one that is on a disk, and finds its init.
pub(crate) fn mount(boot: &mut Boot, _: Duration) -> Result<String, PhaseError> {
    if let Some(slots) = boot.disks.beside.clone().filter(|_| !boot.is_local()) {
        boot.disks.root = Some(disk::install::fill_slot(boot, &slots)?);
    }
    if let Some(device) = boot.disks.root.clone() {
        return disk::mount(boot, &device);
    }
    let kind = boot.root_kind();
    if kind != RootKind::Overlay {
        return Ok("the agent unpacks the root".to_owned());
    }
    // The loop device must stay open until it is mounted.
    let complete;
    let (blob, device, coming) = match &boot.lazy {
        Some(lazy) => (lazy.blob.clone(), &lazy.device, lazy.coming),
        None => {
            complete = attach(boot)?;
            (complete.0, &complete.1, 0)
        }
    };
    let node = device.path.display().to_string();
    boot.leave_root()?;
    // Hide the lower layer from users: it still has the files that an administrator replaces, removes or protects in the overlay.
    overlay::close_to_users(Path::new(ABOVE_LOWER)).with_context(|| format!("cannot make {ABOVE_LOWER}"))?;
    let flags = MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    mount_on("squashfs", &node, Path::new(LOWER), flags, "")
        .context("this kernel cannot read the root's squashfs")?;
    let memory = memory::available().context("cannot read how much memory is available")?;
    let written =
        overlay::mount(boot, memory.saturating_sub(boot.view.deferred_bytes).saturating_sub(coming))?;
    let init = init::find(Path::new(SYSROOT), boot.line.init.as_deref()).map_err(|error| {
        PhaseError::from(error).with_remedy(
            "build the image from a root that can start a machine (on Debian: with the package systemd-sysv)",
        )
    })?;
    let note =
        format!("{:.1} MiB on {node}, {kind}, {written}, {}", mebibytes(blob.bytes), init.path.display());
    boot.emit(Event::RootMounted { device: node, mode: kind.to_string() });
    boot.root = Some(MountedRoot { blob, init });
    Ok(note)
}

/// Sets up a loop device over the complete blob.
fn attach(boot: &mut Boot) -> anyhow::Result<(Blob, LoopDevice)> {
    let blob = boot.view.root.clone().or_else(|| boot.root.as_ref().map(|root| root.blob.clone()));
    let blob = blob.context("the root is not complete")?;
    let path = Path::new(STORE).join("blobs").join(&blob.id);
    let found = fs::metadata(&path)
        .with_context(|| format!("the root's blob {} is missing from the store", path.display()))?
        .len();
    ensure!(found == blob.bytes, "the root's blob has {found} bytes in the store instead of {}", blob.bytes);
    Ok((blob, LoopDevice::attach(&path, |pause| boot.idle(pause))?))
}

/// Waits until the agent has unpacked the root, and frees the part of the blob that is not kept for seeding.
pub(crate) fn unpack(boot: &mut Boot, deadline: Duration) -> Result<String, PhaseError> {
    if boot.is_local() {
        return Ok(FROM_DISK.to_owned());
    }
    let kind = boot.root_kind();
    if kind == RootKind::Overlay {
        return Ok("the root is mounted, not unpacked".to_owned());
    }
    let note = if boot.root.is_some() {
        "unpacked already".to_owned()
    } else {
        let filled = empty_root(boot, deadline).and_then(|_| arriving::wait(boot, deadline));
        filled.map_err(|error| {
            if kind == RootKind::Disk { error.or_remedy(disk::install::DISK_FAILURE_REMEDY) } else { error }
        })?
    };
    let blob_bytes = boot.root()?.blob.bytes;
    let seed = boot.line.root.seed;
    let kept = match seed {
        Seed::All => "kept for other machines",
        _ if kind == RootKind::Disk => "kept on the disk for other machines",
        Seed::Share { .. } if boot.disks.store => "kept on the disk for other machines",
        Seed::Share { .. } => {
            boot.view.unpack_error = None;
            boot.agent.share_root()?;
            blob_deleted(boot, deadline, |view| view.root_shared, "kept in part")?
        }
        Seed::None => {
            boot.view.unpack_error = None;
            boot.agent.drop_root()?;
            blob_deleted(boot, deadline, |view| view.root_dropped, "deleted")?
        }
    };
    Ok(format!("{note}; the compressed image ({:.1} MiB) is {kept}", mebibytes(blob_bytes)))
}

/// Waits until the agent has deleted the root's blob, or a part of it. If that fails, the whole blob stays.
/// Returns the words for the console, which are `kept` on success.
fn blob_deleted(
    boot: &mut Boot,
    deadline: Duration,
    done: impl Fn(&AgentView) -> bool,
    kept: &'static str,
) -> Result<&'static str, PhaseError> {
    let answer = until(boot, deadline, |view| {
        done(view).then_some(None).or_else(|| view.unpack_error.clone().map(Some))
    })?;
    let Some(why) = answer else { return Ok(kept) };
    boot.console.print(&format!("Warning: the root's blob stays in memory: {why}"));
    Ok("kept for other machines")
}
