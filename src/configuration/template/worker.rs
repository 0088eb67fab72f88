//! The process that renders templates.

use std::sync::atomic::{AtomicBool, Ordering};

/// Whether this program calls [`isolate_templates`].
static IS_AVAILABLE: AtomicBool = AtomicBool::new(false);

/// Makes this program render templates in a child process with limits. Call it first in `main`.
pub fn isolate_templates() {
    IS_AVAILABLE.store(true, Ordering::Relaxed);
}
