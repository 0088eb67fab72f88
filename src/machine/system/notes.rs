//! A write-ahead log: records each change of a running system before it is made.
//!
//! A node may hand over between writing a file and restarting its service. Its successor finds the file as it should be,
//! and learns from these notes that it has changed.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::Path;

use super::Applied;

/// A file with a line of JSON for each change: the path, whether it exists afterwards, and whether a configured file was removed.
#[derive(Debug)]
pub(super) struct Notes(File);

impl Notes {
    /// Opens the notes, and adds the changes in them to `applied`.
    pub(super) fn open(path: &Path, applied: &mut Applied) -> io::Result<Self> {
        let mut file = OpenOptions::new().read(true).append(true).create(true).open(path)?;
        let mut text = Vec::new();
        file.read_to_end(&mut text)?;
        for line in text.split(|byte| *byte == b'\n') {
            if let Ok((path, exists, is_removed)) = serde_json::from_slice::<(String, bool, bool)>(line) {
                applied.note(&path, exists, is_removed);
            }
        }
        Ok(Self(file))
    }

    /// Notes a change and makes it. The note is deleted if `change` fails.
    pub(super) fn around(
        &mut self,
        note: (&str, bool, bool),
        change: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let length = self.0.metadata()?.len();
        // A full disk must not prevent the change.
        let _ = self.0.write_all(format!("\n{}", serde_json::json!(note)).as_bytes());
        change().inspect_err(|_| {
            let _ = self.0.set_len(length);
        })
    }
}
