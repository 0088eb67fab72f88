//! Makes the allocator return free memory to the kernel.
//!
//! mimalloc does that only while a program allocates much. An idle node would stay at its peak memory use.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// Shortest time between two calls in one thread, so that a download keeps its buffers.
const PAUSE: Duration = Duration::from_secs(5);

thread_local! {
    static LAST: Cell<Instant> = Cell::new(Instant::now());
}

/// Releases the free memory of this thread and of the process to the kernel, at most once per `PAUSE` in each thread.
pub(super) fn trim() {
    if LAST.get().elapsed() >= PAUSE {
        LAST.set(Instant::now());
        mimalloc::collect(true);
    }
}
