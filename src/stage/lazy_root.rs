//! Mounts the root of the mode `overlay` before it is complete: a loop device over an NBD device that the reader serves.
//!
//! The *reader* is a separate process that answers the kernel's reads, and fetches missing chunks from other nodes.
//! PID 1 decides whether an early mount is allowed, and the agent when it pays off. [`machine::lazy_root`] lists their files.

use std::io::Read;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use linux::memory;
use machine::lazy_root::{Devices, LazyFiles, LazyMode, reader_command};
use machine::loop_device::LoopDevice;
use machine::nbd::{self, Nbd};
use model::paths::{STATE, STORE};

use crate::agent_view::Blob;
use crate::agent_wait::until;
use crate::boot::{Boot, FROM_DISK};
use crate::mounted::LazyRoot;
use crate::phase::PhaseError;
use crate::selinux;

/// How often PID 1 checks whether the reader has ended.
const POLL: Duration = Duration::from_millis(50);

pub(crate) fn files() -> LazyFiles {
    LazyFiles::of(Path::new(STATE))
}

/// Tells the agent, before it starts, whether the root may be mounted early.
pub(crate) fn prepare(boot: &mut Boot) -> anyhow::Result<()> {
    let line = &boot.line;
    let obstacle = line.needs_whole_root().or(boot.disks.store.then_some("a store on a disk"));
    let mode = match line.root_cache {
        _ if obstacle.is_some() => None,
        Some(size) => Some(LazyMode::Cache(size.of(memory::available()?))),
        None if line.lazy == Some(true) => Some(LazyMode::Always),
        None => Some(LazyMode::IfFaster),
    };
    if let Some(other) = obstacle.filter(|_| line.root_cache.is_some()) {
        boot.console.print(&format!("Warning: bootfabric.root-cache has no effect with {other}"));
    }
    match mode {
        Some(mode) => files().create(mode).context("cannot prepare for a root that is mounted early"),
        None => {
            files().clear();
            Ok(())
        }
    }
}

/// Starts the reader, and sets up the devices for `blob`, of which `held` bytes are here.
pub(crate) fn attach(boot: &mut Boot, blob: Blob, held: u64) -> Result<LazyRoot, PhaseError> {
    // The module may be built into the kernel. If it is missing, connecting fails.
    let _ = boot.modules()?.load(nbd::MODULE);
    let files = files();
    let device = LoopDevice::free(&mut |pause| boot.idle(pause))?;
    let (readers, kernels) = UnixStream::pair()?;
    let nbd = Nbd::connect(blob.bytes, kernels.as_fd()).context("the kernel has no usable module `nbd`")?;
    let attached = files
        .set_devices(&Devices { nbd, loop_device: device.path.clone() })
        .map_err(anyhow::Error::from)
        .and_then(|()| start_reader(readers))
        .and_then(|()| device.cover(&nbd.path(), &Path::new(STORE).join("blobs").join(&blob.id)));
    if let Err(error) = attached {
        files.forget_devices();
        let _ = nbd.disconnect();
        return Err(error.into());
    }
    let coming =
        if let Some(LazyMode::Cache(bytes)) = files.mode() { bytes } else { blob.bytes.saturating_sub(held) };
    Ok(LazyRoot { blob, device, coming })
}

/// Starts the reader, and waits until it runs: opening the device would else wait for ever.
fn start_reader(socket: UnixStream) -> anyhow::Result<()> {
    // No `wait` for the reader: PID 1 reaps all children.
    let reader = reader_command(Path::new(STATE)).stdin(OwnedFd::from(socket)).stdout(Stdio::piped()).spawn();
    let mut output = reader.context("cannot start the reader")?.stdout.context("the reader has no output")?;
    ensure!(output.read(&mut [0])? == 1, "the reader has ended; `dmesg` says why");
    Ok(())
}

/// The phase `whole-root`: waits for the rest of a root whose system might stop the reader.
///
/// Only systemd is known not to kill the reader at shutdown, and an SELinux policy may deny the reader the network.
pub(crate) fn whole_root(boot: &mut Boot, deadline: Duration) -> Result<String, PhaseError> {
    if boot.is_local() {
        return Ok(FROM_DISK.to_owned());
    }
    let why = match files().mode().filter(|_| boot.lazy.is_some()) {
        None => return Ok("nothing to wait for".to_owned()),
        Some(LazyMode::IfFaster) if !boot.init()?.is_systemd => "its init is not systemd",
        Some(LazyMode::IfFaster) if selinux::may_deny_reader(boot) => {
            "its SELinux policy lacks the module `bootfabric`"
        }
        Some(LazyMode::Cache(_)) => return Ok("not needed: bootfabric.root-cache".to_owned()),
        Some(_) => return Ok("not needed: the rest arrives while the system starts".to_owned()),
    };
    until(boot, deadline, |view| view.root.as_ref().map(drop))?;
    while files().is_mounted() {
        boot.turn(POLL);
    }
    Ok(format!("waited for all of the root, because {why}"))
}
