//! Makes the allocator return free memory to the kernel.
//!
//! mimalloc does that only while a program allocates much. A node at rest would keep all that its busiest moment has needed.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// Shortest time between two calls in one thread, so that a download keeps its buffers.
const PAUSE: Duration = Duration::from_secs(5);

thread_local! {
    static LAST: Cell<Instant> = Cell::new(Instant::now());
}

/// Returns the free memory of this thread and of the process, unless this thread has just done so.
pub(super) fn trim() {
    if LAST.get().elapsed() >= PAUSE {
        LAST.set(Instant::now());
        mimalloc::collect(true);
    }
}
