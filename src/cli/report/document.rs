//! The text of a report: its sections, and the list of what it lacks.

use std::io;
use std::process::Output;

use model::secrets::REMOVED;
use model::text::Printable;

/// Most lines of one section. A longer one keeps its beginning and its end.
const MAX_LINES: usize = 2000;

#[derive(Default)]
pub(super) struct Document {
    sections: Vec<(String, String)>,
    missing: Vec<String>,
}

impl Document {
    /// Adds a section, unless it is empty or there already.
    pub(super) fn add(&mut self, title: &str, text: &str) {
        let mut lines: Vec<&str> = text.trim_end().lines().collect();
        let gap = format!("[{} lines are left out]", lines.len().saturating_sub(MAX_LINES));
        if lines.len() > MAX_LINES {
            lines.splice(MAX_LINES / 2..lines.len() - MAX_LINES / 2, [gap.as_str()]);
        }
        if !lines.is_empty() && self.sections.iter().all(|(other, _)| other != title) {
            self.sections.push((title.to_owned(), lines.join("\n")));
        }
    }

    /// Whether a section has this text.
    pub(super) fn has(&self, text: &str) -> bool {
        self.sections.iter().any(|(_, other)| other == text.trim_end())
    }

    /// Adds what a `command` has printed. If it has failed, its last message is the reason.
    pub(super) fn add_output(&mut self, command: &str, output: io::Result<Output>) {
        let what = format!("`{command}`");
        let Some(output) = self.take(&what, output.map_err(anyhow::Error::new)) else { return };
        let data = String::from_utf8_lossy(&output.stdout);
        let messages = String::from_utf8_lossy(&output.stderr);
        if !output.status.success() {
            let ended = output.status.to_string();
            let last = messages.lines().last().unwrap_or(&ended);
            self.lacks(&what, last.trim_start_matches("bootfabric: "));
        }
        if output.status.success() || !data.is_empty() {
            self.add(command, &format!("{data}{messages}"));
        }
    }

    /// Notes that the report lacks `what`.
    pub(super) fn lacks(&mut self, what: &str, why: &str) {
        let line = Printable::line(&format!("{what}: {why}")).to_string();
        if !self.missing.contains(&line) {
            self.missing.push(line);
        }
    }

    /// Returns the value of a `result`, or notes that the report lacks `what`.
    pub(super) fn take<T>(&mut self, what: &str, result: anyhow::Result<T>) -> Option<T> {
        result.inspect_err(|error| self.lacks(what, &format!("{error:#}"))).ok()
    }

    pub(super) fn missing(&self) -> &[String] {
        &self.missing
    }

    /// Returns the whole text, which is safe for a terminal. The caller must still remove the secrets.
    pub(super) fn text(&self, title: &str) -> String {
        let mut parts = vec![format!(
            "{title}\nWhat may be a secret is replaced by {REMOVED}, and ids are shortened.\n\
             Please add what you did, what you expected, and a photo of the machine's screen."
        )];
        if !self.missing.is_empty() {
            parts.push(format!("== not collected\n{}", self.missing.join("\n")));
        }
        parts.extend(self.sections.iter().map(|(title, text)| format!("== {title}\n{text}")));
        Printable::lines(&parts.join("\n\n").replace('\t', "  ")).to_string()
    }
}
