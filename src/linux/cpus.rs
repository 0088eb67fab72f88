//! The CPUs on which this process runs (sched_setaffinity(2)).

use std::collections::{BTreeSet, HashSet};
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use nix::errno::Errno;
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use tokio::process::Command;

/// The number of CPUs that a mask can name.
pub const MAX_CPUS: usize = CpuSet::count();
/// The calling thread.
const THIS_THREAD: Pid = Pid::from_raw(0);

/// The CPUs that this process had before it was pinned; `None` while it is not.
static UNPINNED: Mutex<Option<CpuSet>> = Mutex::new(None);

fn unpinned() -> MutexGuard<'static, Option<CpuSet>> {
    UNPINNED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Pins all threads of this process to `cpus`, and returns the CPUs among them that it cannot use.
/// If it can use none, the process is not pinned afterwards.
///
/// # Errors
/// If the kernel refuses, or `/proc` is missing.
pub fn pin(cpus: &BTreeSet<usize>) -> io::Result<Vec<usize>> {
    let mut wanted = CpuSet::new();
    cpus.iter().try_for_each(|cpu| wanted.set(*cpu))?;
    let before = sched_getaffinity(THIS_THREAD)?;
    unpinned().get_or_insert(before);
    match move_threads(&wanted) {
        Err(error) if error.raw_os_error() == Some(Errno::EINVAL as i32) => {
            return unpin().map(|()| cpus.iter().copied().collect());
        }
        moved => moved?,
    }
    // The kernel silently omits CPUs that are offline, or outside of the cpuset.
    let got = sched_getaffinity(THIS_THREAD)?;
    Ok(cpus.iter().copied().filter(|cpu| got.is_set(*cpu) != Ok(true)).collect())
}

/// Gives all threads the CPUs that this process had before [`pin`]. Does nothing if it is not pinned.
///
/// # Errors
/// The same as for [`pin`].
pub fn unpin() -> io::Result<()> {
    let mut unpinned = unpinned();
    unpinned.iter().try_for_each(move_threads)?;
    *unpinned = None;
    Ok(())
}

/// Makes `command` run on the CPUs that this process had before [`pin`]. A child would otherwise inherit the pinning.
#[expect(unsafe_code, reason = "code between fork and exec")]
pub fn unpin_child(command: &mut Command) -> &mut Command {
    let Some(cpus) = *unpinned() else { return command };
    let restore = move || {
        // Fails only if none of the CPUs is left. The command still runs then.
        let _ = sched_setaffinity(THIS_THREAD, &cpus);
        Ok(())
    };
    // SAFETY: the closure makes one system call. It neither allocates nor locks.
    unsafe { command.pre_exec(restore) }
}

/// Sets the CPUs of each thread. Repeats that for threads that start meanwhile, which may have inherited the old ones.
fn move_threads(cpus: &CpuSet) -> io::Result<()> {
    let mut moved = HashSet::new();
    loop {
        let before = moved.len();
        for entry in std::fs::read_dir("/proc/self/task")? {
            let thread = entry?.file_name().to_str().and_then(|name| name.parse().ok());
            let Some(thread) = thread.filter(|thread| moved.insert(*thread)) else { continue };
            match sched_setaffinity(Pid::from_raw(thread), cpus) {
                Ok(()) | Err(Errno::ESRCH) => {}
                Err(error) => return Err(error.into()),
            }
        }
        if moved.len() == before {
            return Ok(());
        }
    }
}
