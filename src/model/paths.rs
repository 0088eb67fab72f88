//! The paths that several processes have in common.

use std::path::{Path, PathBuf};

use anyhow::Context;
use fabric::whole_file;

/// The state directory: a tmpfs without an inode limit, which moves into the booted system with `/run`.
pub const STATE: &str = "/run/bootfabric";

/// The store, in [`STATE`].
pub const STORE: &str = "/run/bootfabric/store";

/// The directory that keeps users out of [`LOWER`]. The first stage of 0.6.0 mounts the blob on this directory itself.
pub const ABOVE_LOWER: &str = "/run/bootfabric/lower";

/// Where the blob of an overlay root is mounted.
pub const LOWER: &str = "/run/bootfabric/lower/image";

/// Where the filesystem with the writable layer of an overlay root is mounted. Only root can enter it.
pub const UPPER: &str = "/run/bootfabric/upper";

/// The stores of container runtimes, in [`UPPER`]. Each has the same path below it as in the root.
pub const CONTAINERS: &str = "/run/bootfabric/upper/containers";

/// Where PID 1 writes the agent's configuration.
pub const CONFIG: &str = "/run/bootfabric/stage.json";

/// The file in the state directory in which PID 1 saves the kernel's last crash.
pub const CRASH: &str = "crash.json";

/// This program, copied for the booted system.
pub const PROGRAM: &str = "/run/bootfabric/bin/bootfabric";
/// The directory of [`PROGRAM`].
pub const PROGRAM_DIRECTORY: &str = "/run/bootfabric/bin";

/// The directory of the initramfs with the boot loader for disks.
pub const LOADER: &str = "/usr/lib/bootfabric/disk";

/// Returns the directory of kernels and root filesystems: `BOOTFABRIC_ASSETS`, or `bootfabric` in the user's cache
/// directory.
#[must_use]
pub fn assets_directory() -> PathBuf {
    let set = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    set("BOOTFABRIC_ASSETS").unwrap_or_else(|| {
        let cache = set("XDG_CACHE_HOME").unwrap_or_else(|| set("HOME").unwrap_or_default().join(".cache"));
        cache.join("bootfabric")
    })
}

/// Replaces the file at `path`; a power failure leaves the old or the new content.
///
/// # Errors
/// If it cannot be written.
pub fn replace_file(path: &Path, content: &[u8]) -> anyhow::Result<()> {
    whole_file::replace(path, content, 0o600).with_context(|| format!("cannot write {}", path.display()))
}
