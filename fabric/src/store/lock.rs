//! Allows one writer at a time: flock(2) on the file `lock`, which contains the writer's process id for error messages.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use super::LockMode;
use super::error::StoreError;

/// Interval between attempts to take the lock. A handover loses half of it on average.
const RETRY: Duration = Duration::from_millis(10);

/// Longest process id with its newline (bytes).
const MAX_PID: u64 = 16;

/// The lock of a store directory, held until dropped. The kernel releases it when the process ends.
pub(super) struct DirLock(File);

impl DirLock {
    pub(super) fn take(dir: &Path, mode: LockMode) -> Result<Self, StoreError> {
        let path = dir.join("lock");
        let io = |action, source| StoreError::Io { action, path: path.clone(), source };
        let deadline = match mode {
            LockMode::Fail => None,
            LockMode::Wait(time) => Instant::now().checked_add(time),
        };
        let open = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path);
        let mut file = open.map_err(|error| io("open", error))?;
        loop {
            match file.try_lock() {
                Ok(()) => {
                    let pid = std::process::id();
                    // Only error messages need the id, and a full disk must not keep the store closed.
                    if let Err(error) = file.set_len(0).and_then(|()| writeln!(file, "{pid}")) {
                        tracing::debug!(path = %path.display(), %error, "cannot write the process id");
                    }
                    return Ok(Self(file));
                }
                Err(TryLockError::Error(error)) => return Err(io("lock", error)),
                Err(TryLockError::WouldBlock)
                    if deadline.is_some_and(|deadline| Instant::now() < deadline) =>
                {
                    std::thread::sleep(RETRY);
                }
                Err(TryLockError::WouldBlock) => {
                    let text = io::read_to_string(file.take(MAX_PID)).unwrap_or_default();
                    return Err(StoreError::Locked { dir: dir.into(), holder: text.trim().parse().ok() });
                }
            }
        }
    }
}

impl Drop for DirLock {
    /// Unlocks explicitly: a child process that is being started may hold a copy of the file for a moment.
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}
