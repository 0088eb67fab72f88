//! What an approving computer keeps for each proposer: its refused proposals, and a lock.
//!
//! Each proposer has files of its own, so none pushes out the entries of another.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::home::{Home, PROPOSERS};
use crate::proposal::plain_name;

/// Size at which a proposer's log of refusals is rotated, which overwrites the older file. It holds at least 200 entries.
const MAX_SIZE: u64 = 256 << 10;
/// Longest reason of a refusal in bytes.
pub const MAX_WHY: usize = 400;
/// The endings of the two files with refusals, the older one first.
const ENDINGS: [&str; 2] = ["older", "refused"];

/// A proposal that `approve` has not carried out. Field names are an interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// The time by this computer's clock (RFC 3339); `None` if it is not set.
    pub refused_at: Option<String>,
    /// The name in the policy. Without a policy, what the proposer calls itself.
    pub proposer: String,
    /// The command, such as `config set`; empty if the proposal could not be read.
    pub command: String,
    /// The proposer's message; may be empty.
    pub message: String,
    /// The kind of the failure, as in the JSON of errors.
    pub kind: String,
    /// The beginning of the error message.
    pub why: String,
}

impl Home {
    /// Opens one file of `proposer` for appending.
    fn file_of(&self, proposer: &str, ending: &str) -> anyhow::Result<File> {
        let path = self.path_of(proposer, ending);
        let made = DirBuilder::new().recursive(true).mode(0o700).create(self.0.join(PROPOSERS));
        let file = made.and_then(|()| File::options().append(true).create(true).open(&path));
        file.with_context(|| format!("cannot write {}", path.display()))
    }

    fn path_of(&self, proposer: &str, ending: &str) -> PathBuf {
        self.0.join(PROPOSERS).join(format!("{}.{ending}", plain_name(proposer)))
    }

    /// Waits until no other command of `proposer` is between its plan and its commit. Dropping the file releases the lock.
    ///
    /// # Errors
    /// If the file cannot be made or locked.
    pub fn lock_proposer(&self, proposer: &str) -> anyhow::Result<File> {
        let file = self.file_of(proposer, "lock")?;
        file.lock().context("cannot wait for the proposer's other commands")?;
        Ok(file)
    }

    /// Adds a refusal to the log of its proposer.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn log_refusal(&self, refusal: &Refusal) -> anyhow::Result<()> {
        let proposer = &refusal.proposer;
        let _turn = self.lock_proposer(proposer)?;
        let [older, newer] = ENDINGS;
        if self.file_of(proposer, newer)?.metadata()?.len() >= MAX_SIZE {
            fs::rename(self.path_of(proposer, newer), self.path_of(proposer, older))?;
        }
        // The line feed comes first, so that a line which a power failure has cut damages no other.
        let line = format!("\n{}", serde_json::to_string(refusal)?);
        let mut file = self.file_of(proposer, newer)?;
        file.write_all(line.as_bytes())?;
        Ok(file.sync_data()?)
    }

    /// Returns the refusals of all proposers, the newest first.
    ///
    /// # Errors
    /// If there is no fabric here, or a file cannot be read.
    pub fn refusals(&self) -> anyhow::Result<Vec<Refusal>> {
        self.require()?;
        let directory = self.0.join(PROPOSERS);
        let paths = match fs::read_dir(&directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect()),
        };
        let paths: Vec<PathBuf> = paths.with_context(|| format!("cannot read {}", directory.display()))?;
        let mut all: Vec<Refusal> = Vec::new();
        for ending in ENDINGS {
            for path in paths.iter().filter(|path| path.extension().is_some_and(|own| own == ending)) {
                let text = fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
                all.extend(
                    text.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok()),
                );
            }
        }
        all.sort_by(|one, other| one.refused_at.cmp(&other.refused_at));
        all.reverse();
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    use fabric::trust::Settings;

    use super::*;

    #[test]
    fn a_flood_of_refusals_is_bounded_and_pushes_out_only_its_own() {
        let directory = tempfile::tempdir().unwrap();
        let home = Home::at(Some(&directory.path().join("fabric"))).unwrap();
        home.init(&Settings::default_for_bare_switch("test")).unwrap();
        let refusal = |proposer: &str, number: usize| Refusal {
            refused_at: None,
            proposer: proposer.into(),
            command: number.to_string(),
            message: String::new(),
            kind: "forbidden".into(),
            why: "x".repeat(64 << 10),
        };
        home.log_refusal(&refusal("..", 0)).unwrap();
        home.file_of("ci", "refused").unwrap().write_all(b"\n{\"cut").unwrap();
        for number in 1..=13 {
            home.log_refusal(&refusal("ci", number)).unwrap();
        }
        let all = home.refusals().unwrap();
        let of = |name: &str| {
            Vec::from_iter(all.iter().filter(|one| one.proposer == name).map(|one| &one.command))
        };
        assert_eq!(of(".."), ["0"]);
        assert_eq!(of("ci"), ["13", "12", "11", "10", "9"]);
    }
}
