//! Reports failures of the first stage, and the start of the root's init, to the node that served the boot script.
//!
//! Sends a small HTTP request, `GET /report/PHASE/ERROR`, on a thread of its own. Nothing waits for the answer: the
//! console shows every failure as well. A failure report includes the [log](model::boot_log).
//! Phases before `address` cannot report, because they have no network.

use std::net::SocketAddr;
use std::time::Duration;

use linux::kernel_log;
use machine::http::Get;
use model::boot_log;
use model::event::REPORT;
use model::identity::WAITING;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

/// Timeout of the whole request.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Longest response (bytes).
const MAX_RESPONSE: u64 = 4096;
/// Longest error that is sent: enough for a chain of causes, and within every node's limit for request heads.
const MAX_ERROR: usize = 400;
/// Most lines of the log that are sent.
const MAX_LINES: usize = 300;

/// Sends each report once, however often a phase is tried.
#[derive(Debug, Default)]
pub(crate) struct Reporter {
    last: Option<(&'static str, String)>,
}

impl Reporter {
    /// Reports to the node at `address` that `phase` failed with `error`. An empty error means that the phase continues.
    pub(crate) fn send(&mut self, address: SocketAddr, phase: &'static str, error: &str) {
        let report = (phase, error.to_owned());
        if self.last.as_ref() != Some(&report) {
            let mut target = target(phase, error);
            if !error.is_empty()
                && phase != WAITING
                && let Ok(lines) = kernel_log::last(MAX_LINES)
            {
                target = format!("{target}?{}", boot_log::query(&lines));
            }
            let request = Get::new(address, &target, MAX_RESPONSE);
            // Without memory for a thread there is no report.
            let _ = std::thread::Builder::new().spawn(move || request.send_blocking(address, TIMEOUT));
            self.last = Some(report);
        }
    }

    /// Whether the last report was a failure of `phase`.
    pub(crate) fn has_failed(&self, phase: &str) -> bool {
        self.last.as_ref().is_some_and(|(last, error)| *last == phase && !error.is_empty())
    }
}

/// Makes the target of the request, and encodes all but letters and digits (RFC 3986, section 2.1).
fn target(phase: &str, error: &str) -> String {
    // Nodes refuse names with control characters, backslashes or `..`.
    let text = error.replace(|c: char| c.is_control() || c == '\\', " ").replace("..", ".");
    let text = text.get(..text.floor_char_boundary(MAX_ERROR)).unwrap_or_default();
    format!("/{REPORT}{phase}/{}", utf8_percent_encode(text, NON_ALPHANUMERIC))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_one_path_component() {
        assert_eq!(target("link", "no link/../é"), "/report/link/no%20link%2F%2E%2F%C3%A9");
        assert!(target("link", &"é".repeat(1000)).len() < 3000);
    }
}
