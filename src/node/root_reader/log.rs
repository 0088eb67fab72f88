//! The reader's messages. Its standard error is the kernel's log, which takes one message with its level at a time.

use std::io::Write;

/// Writes a message that the console shows, also with `quiet`.
pub(super) fn error(text: &str) {
    write(2, text);
}

/// Writes a message for `dmesg` and the journal.
pub(super) fn info(text: &str) {
    write(6, text);
}

fn write(level: u8, text: &str) {
    // A broken log must not stop reads.
    let _ = std::io::stderr().write_all(format!("<{level}>bootfabric: {text}\n").as_bytes());
}
