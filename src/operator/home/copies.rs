//! Records which signed configuration each working copy held when `config get` or `config set` last used that copy.
//! A copy is a file or directory on this computer in which the operator edits the configuration.
//!
//! The record is in the fabric's directory, so that the copies stay as the operator wrote them. It only makes the
//! search for [undone changes](config::configuration::undone) more exact.

use std::path::{Path, PathBuf};

use fabric::id::ObjectId;
use fabric::trust::OperatorId;
use model::paths::replace_file;
use serde::{Deserialize, Serialize};

use super::Home;

/// The file in the fabric's directory.
const FILE: &str = "copies.json";
/// Maximum number of copies. Scripts may use a new directory each time.
const MAX_COPIES: usize = 256;

/// A copy of the configuration on this computer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KnownCopy {
    path: PathBuf,
    operator: OperatorId,
    settings: ObjectId,
}

impl Home {
    /// Returns the id of the settings whose configuration the copy at `path` held when it was last used.
    pub fn copy_at(&self, path: &Path) -> Option<ObjectId> {
        let (path, operator) = self.key_of(path)?;
        let mut copies = self.copies().into_iter();
        copies.find(|copy| copy.path == path && copy.operator == operator).map(|copy| copy.settings)
    }

    /// Records that the files at `path` are the configuration of `settings`, if this directory can sign.
    pub fn remember_copy(&self, path: &Path, settings: ObjectId) -> anyhow::Result<()> {
        let Some((path, operator)) = self.key_of(path) else { return Ok(()) };
        let mut copies = self.copies();
        copies.retain(|copy| copy.path != path);
        copies.insert(0, KnownCopy { path, operator, settings });
        copies.truncate(MAX_COPIES);
        self.write_copies(&copies)
    }

    /// Returns the copies, the latest first.
    pub(super) fn copies(&self) -> Vec<KnownCopy> {
        serde_json::from_slice(&std::fs::read(self.0.join(FILE)).unwrap_or_default()).unwrap_or_default()
    }

    pub(super) fn write_copies(&self, copies: &[KnownCopy]) -> anyhow::Result<()> {
        replace_file(&self.0.join(FILE), &serde_json::to_vec_pretty(copies)?)
    }

    /// Returns what identifies a copy; `None` for a pipe, and for a name that JSON cannot hold.
    fn key_of(&self, path: &Path) -> Option<(PathBuf, OperatorId)> {
        let path = path.canonicalize().ok().filter(|path| path.to_str().is_some())?;
        Some((path, self.keys().operator().ok()?.grant().operator()))
    }
}
