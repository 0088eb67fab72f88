//! Loads the kernel modules of the root mode in a thread. XFS can take seconds to load, and the boot continues meanwhile.
//!
//! The mode is certain only when the agent has the release. So loading begins before the phase `link` with the likely
//! mode, and the phase `drivers` adds what another mode needs.

use std::time::Duration;

use model::kernel_cmdline::root::Compression;

use super::empty::EmptyFilesystem;
use super::possible;
use crate::boot::{Boot, FROM_DISK};
use crate::modules::Loading;
use crate::mounted::RootKind;
use crate::phase::PhaseError;

/// How often PID 1 checks whether the modules are loaded.
const POLL: Duration = Duration::from_millis(20);

/// Begins to load the modules of the root mode as it is known so far, unless that has begun.
pub(crate) fn begin(boot: &mut Boot) {
    let names = modules_of_root(boot);
    if !names.is_empty() && !boot.is_local() && boot.loading.is_none() {
        boot.loading = Loading::start(names, boot.raw_line.clone());
    }
}

/// The phase `drivers`: checks the root mode, and waits for its modules while the agent fetches the root.
pub(crate) fn finish(boot: &mut Boot, _: Duration) -> Result<String, PhaseError> {
    let loaded = wait(boot);
    if boot.is_local() {
        return Ok(FROM_DISK.to_owned());
    }
    possible::check(boot)?;
    let kind = boot.root_kind();
    if loaded != modules_of_root(boot) {
        begin(boot);
        wait(boot);
    }
    Ok(match kind {
        RootKind::Overlay | RootKind::Zram => format!("for {kind}, while the root arrives"),
        RootKind::Tmpfs => "tmpfs needs no modules".to_owned(),
        RootKind::Disk => "the modules for disks are loaded".to_owned(),
    })
}

/// Runs the event loop until the thread has ended. Returns the modules that the thread tried to load.
fn wait(boot: &mut Boot) -> Vec<&'static str> {
    let Some(loading) = boot.loading.take() else { return Vec::new() };
    while !loading.is_finished() {
        boot.turn(POLL);
    }
    loading.names
}

fn modules_of_root(boot: &Boot) -> Vec<&'static str> {
    let filesystem = match boot.root_kind() {
        RootKind::Overlay => EmptyFilesystem::Xfs,
        RootKind::Zram => EmptyFilesystem::Ext4,
        RootKind::Tmpfs | RootKind::Disk => return Vec::new(),
    };
    // The kernel would load the compressor by itself, but with a new process for each module.
    let compression = boot.line.root.compression.unwrap_or(Compression::Zstd).name();
    vec![filesystem.name(), "zram", compression]
}
