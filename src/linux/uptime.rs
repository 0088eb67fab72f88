//! Reads the kernel's uptime and boot id (proc(5), random(4)).

use std::time::Duration;
use std::{fs, io};

/// Returns the time since the kernel started.
///
/// # Errors
/// If `/proc` is not mounted.
pub fn uptime() -> io::Result<Duration> {
    let text = fs::read_to_string("/proc/uptime")?;
    let (seconds, _) = text.split_once('.').ok_or(io::ErrorKind::InvalidData)?;
    seconds.parse().map(Duration::from_secs).map_err(io::Error::other)
}

/// Returns the random text that identifies this start of the kernel.
///
/// # Errors
/// If `/proc` is not mounted.
pub fn boot_id() -> io::Result<String> {
    fs::read_to_string("/proc/sys/kernel/random/boot_id")
}
