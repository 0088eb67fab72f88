//! The runtime of a node: its threads, and how they return memory to the system.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::Context;
// Links the allocator's functions, also into programs that use another one.
use mimalloc as _;
use tokio::runtime::{Builder, Runtime};

/// Fewest and most threads. A fast download uses several cores; an idle thread sleeps.
const WORKERS: (usize, usize) = (2, 8);
/// Shortest time between two releases of memory by one thread. A download must fault its buffers in again after each.
const RELEASE_EVERY: Duration = Duration::from_secs(10);

/// Starts the runtime of a node.
pub(super) fn start() -> anyhow::Result<Runtime> {
    let workers = std::thread::available_parallelism().map_or(0, usize::from).clamp(WORKERS.0, WORKERS.1);
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(workers).on_thread_park(release_if_due);
    builder.enable_all().build().context("cannot start the runtime")
}

/// Returns freed memory to the system. The allocator does that only during later allocations, and an idle node makes
/// too few. This runs when a thread is about to sleep, so it needs no timer.
#[expect(unsafe_code, reason = "the crate mimalloc does not wrap this function")]
fn release_if_due() {
    // SAFETY: this is the declaration in mimalloc.h. Any thread may call the function at any time.
    unsafe extern "C" {
        safe fn mi_collect(force: bool);
    }
    thread_local! {
        static RELEASED: Cell<Instant> = Cell::new(Instant::now());
    }
    if RELEASED.get().elapsed() >= RELEASE_EVERY {
        RELEASED.set(Instant::now());
        mi_collect(true);
    }
}
