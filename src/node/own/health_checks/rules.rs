//! Decides when the health checks run again, and which of their results other nodes learn.

use std::path::Path;
use std::time::{Duration, Instant};

use config::configuration::layer::HealthChecks;
use model::text::Printable;

use crate::subjects::Fault;

/// Longest pause after a failure, so that a repaired machine is soon shown as such.
const RETRY: Duration = Duration::from_secs(60);
/// How long a failing check's published output line is kept before a newer line replaces it.
/// Each new line is sent to all nodes, and may differ only by a number.
const LINE_LIFETIME: Duration = Duration::from_secs(600);

/// A check that has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Failure {
    /// The name of its file.
    pub(super) check: String,
    /// The last line of its output, or another reason.
    pub(super) line: String,
}

impl Failure {
    /// Returns the failure of the check at `path`, with texts that fit into a [`Fault`].
    pub(super) fn new(path: &Path, line: &str) -> Self {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        Self { check: shortened(&name, Fault::MAX_CHECK), line: shortened(line, Fault::MAX_LINE) }
    }
}

fn shortened(text: &str, bytes: usize) -> String {
    let mut text = Printable::line(text).to_string();
    if text.len() > bytes {
        text.truncate(text.floor_char_boundary(bytes - '…'.len_utf8()));
        text.push('…');
    }
    text
}

/// The results of the runs so far.
#[derive(Debug, Default)]
pub(super) struct Results {
    /// When the last run ended.
    last: Option<Instant>,
    /// The failure that other nodes know, and since when.
    shown: Option<(Failure, Instant)>,
}

impl Results {
    /// Returns the time of the next run; `None` if there is none.
    pub(super) fn due(&self, wanted: HealthChecks, now: Instant) -> Option<Instant> {
        let interval = match wanted {
            HealthChecks::Off => return None,
            HealthChecks::Boot => None,
            HealthChecks::Every(interval) => Some(interval),
        };
        let Some(last) = self.last else { return Some(now) };
        if self.shown.is_some() {
            return Some(last + interval.unwrap_or(RETRY).min(RETRY));
        }
        interval.map(|interval| last + interval)
    }

    /// Notes the result of a run that has ended `now`.
    pub(super) fn note(&mut self, result: Result<(), Failure>, now: Instant) {
        self.last = Some(now);
        match (result, &self.shown) {
            (Ok(()), _) => self.shown = None,
            (Err(new), Some((old, since))) if new.check == old.check && now < *since + LINE_LIFETIME => {}
            (Err(new), _) => self.shown = Some((new, now)),
        }
    }

    /// Returns the failure that other nodes are to know.
    pub(super) fn shown(&self) -> Option<&Failure> {
        self.shown.as_ref().map(|(failure, _)| failure)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn failure(check: &str, line: &str) -> Failure {
        Failure::new(check.as_ref(), line)
    }

    #[test]
    fn a_failing_check_is_repeated_until_it_passes() {
        let now = Instant::now();
        let short = Duration::from_secs(5);
        let settings =
            [HealthChecks::Off, HealthChecks::Boot, HealthChecks::Every(HOUR), HealthChecks::Every(short)];
        let pauses = |results: &Results| settings.map(|wanted| results.due(wanted, now).map(|due| due - now));
        let mut results = Results::default();
        assert_eq!(
            pauses(&results),
            [None, Some(Duration::ZERO), Some(Duration::ZERO), Some(Duration::ZERO)]
        );
        results.note(Err(failure("disk", "full")), now);
        assert_eq!(pauses(&results), [None, Some(RETRY), Some(RETRY), Some(short)]);
        results.note(Ok(()), now);
        assert_eq!(pauses(&results), [None, None, Some(HOUR), Some(short)]);
        assert_eq!(results.shown(), None);
    }

    #[test]
    fn a_line_that_changes_in_each_run_is_published_six_times_an_hour() {
        let began = Instant::now();
        let mut results = Results::default();
        let mut lines = Vec::new();
        for second in (0..HOUR.as_secs()).step_by(5) {
            results.note(Err(failure("load", &second.to_string())), began + Duration::from_secs(second));
            lines.push(results.shown().unwrap().line.clone());
        }
        lines.dedup();
        assert_eq!(lines, ["0", "600", "1200", "1800", "2400", "3000"]);
        results.note(Err(failure("fan", "stopped")), began + Duration::from_secs(3599));
        assert_eq!(results.shown(), Some(&failure("fan", "stopped")), "another check is named at once");
    }

    #[test]
    fn texts_are_short_and_plain() {
        let long = "é".repeat(500);
        let Failure { check, line } = failure(&format!("/etc/{long}"), &format!("a\x1b[2J{long}"));
        assert!(check.len() <= Fault::MAX_CHECK && check.starts_with('é'), "{check}");
        assert!(line.len() <= Fault::MAX_LINE && line.starts_with("a [2J") && line.ends_with('…'), "{line}");
    }
}
