//! Unpacks the root while it arrives: PID 1 makes an empty filesystem of the right size, and the agent fills it.
//!
//! Owns the phase `empty-root` and the wait for the agent. If the agent dies, what it has filled is thrown away, and
//! the next agent begins again with the chunks that are in the store.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use linux::memory;
use model::event::Event;
use model::root_memory;

use super::room::{make, report_unpacked};
use crate::agent_view::{AgentView, ROOT, RootListing};
use crate::agent_wait::until;
use crate::boot::{Boot, FROM_DISK};
use crate::init;
use crate::mount_point::unmount;
use crate::mounted::{MountedRoot, RootKind, SYSROOT};
use crate::phase::{Host, PhaseError};
use crate::progress::mebibytes;

/// Makes an empty root in the modes that unpack, and tells the agent to fill it. Does nothing while an agent fills it.
pub(crate) fn empty_root(boot: &mut Boot, deadline: Duration) -> Result<String, PhaseError> {
    if boot.is_local() {
        return Ok(FROM_DISK.to_owned());
    }
    let kind = boot.root_kind();
    if kind == RootKind::Overlay {
        return Ok("the root is mounted, not unpacked".to_owned());
    }
    if boot.disks.beside.is_some() {
        return Ok("the disk is written when the root is complete".to_owned());
    }
    if boot.filling.is_some() || boot.root.is_some() {
        return Ok("the agent fills it".to_owned());
    }
    // An agent that was started again finds the release first.
    until(boot, deadline, |view| view.release.as_ref().map(drop))?;
    boot.view.filled = false;
    boot.view.unpack_error = None;
    unmount(&[SYSROOT])?;
    boot.zram = None;
    boot.agent.list_root()?;
    let listed = answer(boot, deadline, |view| view.listed)?;
    // The blobs that are still to come take memory as well.
    let coming =
        if boot.disks.store { 0 } else { boot.view.missing(ROOT).saturating_add(boot.view.deferred_bytes) };
    let available = memory::available().context("cannot read how much memory is available")?;
    make(boot, kind, available.saturating_sub(coming), content(listed))?;
    boot.agent.fill(SYSROOT)?;
    boot.filling = Some(boot.now());
    Ok(format!("for {} files, {:.1} MiB; the agent fills it", listed.files, mebibytes(listed.bytes)))
}

/// Returns the bytes that a root takes unpacked.
fn content(listed: RootListing) -> u64 {
    listed.bytes.saturating_add(listed.files.saturating_mul(root_memory::PER_INODE))
}

/// Waits for the agent's answer to a command about the root, or for its error.
fn answer<T>(
    boot: &mut Boot,
    deadline: Duration,
    wanted: impl Fn(&AgentView) -> Option<T>,
) -> Result<T, PhaseError> {
    let answer =
        until(boot, deadline, |view| view.unpack_error.clone().map(Err).or_else(|| wanted(view).map(Ok)));
    answer?.map_err(PhaseError::message)
}

/// Waits until the agent has filled the root, and finds the root's init.
pub(super) fn wait(boot: &mut Boot, deadline: Duration) -> Result<String, PhaseError> {
    let filled = answer(boot, deadline, |view| view.filled.then_some(()));
    let began = boot.filling.take();
    if let Err(error) = filled {
        if began.is_some() {
            stop_agent(boot);
        }
        return Err(error);
    }
    let blob = boot.view.root.clone().context("the root is not complete")?;
    let listed = boot.view.listed.context("the root is not listed")?;
    let kind = boot.root_kind();
    let init = init::find(Path::new(SYSROOT), boot.line.init.as_deref())?;
    let bytes = blob.bytes;
    boot.root = Some(MountedRoot { blob, init });
    boot.emit(Event::RootMounted { device: SYSROOT.to_owned(), mode: kind.to_string() });
    report_unpacked(boot, kind, listed.bytes, content(listed), bytes, began.unwrap_or_default())
}

/// Ends the agent: one that is stuck could still write to a root that is thrown away.
fn stop_agent(boot: &mut Boot) {
    boot.agent.kill();
    let end = boot.now() + KILL_TIMEOUT;
    while boot.agent.is_running() && boot.now() < end {
        boot.turn(POLL);
    }
}

/// How long a killed process may take to end.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// How often PID 1 checks whether the process has exited.
const POLL: Duration = Duration::from_millis(50);
