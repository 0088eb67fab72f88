//! Formats the console: one line for each phase, a progress line that is overwritten, and errors.
//!
//! Pure: takes reports and returns the text to write. Uses plain ASCII and no control character but the carriage
//! return, because the console may be a serial line into a log or the remote console of a BMC.

use std::time::Duration;

use model::text::Printable;

use crate::phase::Report;

/// Shortest time between two versions of the progress line: at 115200 baud a line takes 8 ms.
const REFRESH: Duration = Duration::from_millis(400);

/// The columns of the smallest screen, and its rows above the cursor.
const WIDTH: usize = 80;
pub(crate) const ROWS: usize = 24;

/// Most rows of an error and of a remedy, so that the summary for bug reports fits above them. The events have the whole text.
const ERROR_ROWS: usize = 8;
const REMEDY_ROWS: usize = 6;

/// Longest progress line: a terminal of 80 columns would wrap a longer one, and `\r` could not overwrite it.
const COLUMNS: usize = WIDTH - 1;

/// Width of the column with the phase's name.
const NAMES: usize = 11;

/// Returns the number of rows that `text` takes on the screen.
pub(crate) fn rows(text: &str) -> usize {
    text.lines().map(|line| line.chars().count().div_ceil(WIDTH).max(1)).sum()
}

/// Makes `text` one printable line that takes at most `rows` rows.
pub(crate) fn clipped(text: &str, rows: usize) -> String {
    let line = Printable::line(text).to_string();
    let most = rows * WIDTH;
    if line.chars().count() <= most {
        return line;
    }
    line.chars().take(most.saturating_sub(3)).chain("...".chars()).collect()
}

/// Returns the rows that the screen has above a report.
pub(crate) fn room_above(phase: &str, report: &Report<'_>) -> usize {
    ROWS.saturating_sub(rows(&Screen::default().report(phase, report)))
}

/// The state of the console's last line.
#[derive(Debug, Default)]
pub(crate) struct Screen {
    /// Characters of the progress line; 0 if there is none.
    open: usize,
    refreshed: Option<Duration>,
}

impl Screen {
    /// Formats a message.
    pub(crate) fn lines(&mut self, text: &str) -> String {
        let mut out = self.clear();
        for line in text.lines() {
            out.push_str(line.trim_end());
            out.push('\n');
        }
        out
    }

    /// Formats a new progress line. Returns `None` if the last one was written just before `now`.
    pub(crate) fn rewrite(&mut self, now: Duration, phase: &str, text: &str) -> Option<String> {
        if self.refreshed.is_some_and(|last| now.saturating_sub(last) < REFRESH) {
            return None;
        }
        self.refreshed = Some(now);
        let mut line: String = format!("[    ] {phase:NAMES$} {text}").chars().take(COLUMNS).collect();
        let length = line.chars().count();
        let stale = self.open.saturating_sub(length);
        line.extend(std::iter::repeat_n(' ', stale));
        self.open = length;
        Some(format!("\r{line}"))
    }

    /// Formats the report of a phase.
    pub(crate) fn report(&mut self, phase: &str, report: &Report<'_>) -> String {
        match report {
            // Progress or the result follows.
            Report::Started => {
                self.refreshed = None;
                String::new()
            }
            Report::Done { took, note } => {
                self.lines(&format!("[ ok ] {phase:NAMES$} {:6.1} s  {note}", took.as_secs_f64()))
            }
            Report::Failed { took, error, remedy, retry_in } => {
                let error = format!("[fail] {phase:NAMES$} {:6.1} s  {error}", took.as_secs_f64());
                self.lines(&format!(
                    "{}\n{}\n       retrying in {} s",
                    clipped(&error, ERROR_ROWS),
                    clipped(&format!("       what to do: {remedy}"), REMEDY_ROWS),
                    retry_in.as_secs_f64().ceil(),
                ))
            }
        }
    }

    /// Clears the progress line.
    fn clear(&mut self) -> String {
        let stale = std::mem::take(&mut self.open);
        if stale == 0 { String::new() } else { format!("\r{}\r", " ".repeat(stale)) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns the lines that a terminal shows after `text`.
    fn shown(text: &str) -> Vec<String> {
        let mut lines = vec![String::new()];
        let mut column = 0;
        for c in text.chars() {
            let last = lines.last_mut().unwrap();
            match c {
                '\r' => column = 0,
                '\n' => {
                    lines.push(String::new());
                    column = 0;
                }
                c => {
                    let mut cells: Vec<char> = last.chars().collect();
                    cells.resize(cells.len().max(column + 1), ' ');
                    cells[column] = c;
                    *last = cells.into_iter().collect();
                    column += 1;
                }
            }
        }
        lines.into_iter().map(|line| line.trim_end().to_owned()).collect()
    }

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_download_ends_as_one_line() {
        let mut screen = Screen::default();
        let mut out = screen.report("root", &Report::Started);
        out += &screen.rewrite(SECOND, "root", "[####----] a long text here").unwrap();
        out += &screen.rewrite(2 * SECOND, "root", "[######--]").unwrap();
        assert_eq!(shown(&out), ["[    ] root        [######--]"]);
        out += &screen.report("root", &Report::Done { took: 3 * SECOND, note: "56.0 MiB" });
        assert_eq!(shown(&out), ["[ ok ] root           3.0 s  56.0 MiB", ""]);
    }

    #[test]
    fn a_failure_is_printed_with_its_remedy() {
        let mut screen = Screen::default();
        let report = Report::Failed {
            took: SECOND,
            error: "no link on eth0",
            remedy: "check the cable",
            retry_in: Duration::from_millis(1500),
        };
        assert_eq!(
            shown(&screen.report("link", &report)),
            [
                "[fail] link           1.0 s  no link on eth0",
                "       what to do: check the cable",
                "       retrying in 2 s",
                ""
            ]
        );
    }

    #[test]
    fn progress_is_not_printed_too_often() {
        let mut screen = Screen::default();
        assert!(screen.rewrite(SECOND, "root", "1").is_some());
        assert!(screen.rewrite(SECOND + REFRESH / 2, "root", "2").is_none());
        assert!(screen.rewrite(SECOND + REFRESH, "root", "3").is_some());
    }

    proptest! {
        #[test]
        fn a_progress_line_is_cleared_completely(texts in proptest::collection::vec("[a-z ]{0,120}", 1..8)) {
            let mut screen = Screen::default();
            let mut out = String::new();
            for (n, text) in texts.iter().enumerate() {
                out += &screen.rewrite(REFRESH * u32::try_from(n).unwrap(), "p", text).unwrap();
            }
            out += &screen.lines("end");
            prop_assert_eq!(shown(&out), ["end", ""]);
        }
    }
}
