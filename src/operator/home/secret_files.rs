//! Refuses to overwrite a key or a backup, or to serve one on the network, when the operator names the wrong path.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use model::secrets;

use super::Home;

/// How many bytes of a file are examined.
const HEAD: u64 = 16 << 10;
/// Maximum number of directory entries to examine: a served directory may be a whole mirror.
const MAX_ENTRIES: usize = 10_000;
/// Most secrets of a served directory that get a warning.
const MAX_WARNINGS: usize = 10;

/// Returns the beginning of the regular file at `path`.
fn head(path: &Path) -> Option<Vec<u8>> {
    // Reading a pipe would block, or take its data.
    if !path.is_file() {
        return None;
    }
    linux::file_head::read(path, HEAD).ok()
}

/// Refuses `path` as an output file if it is a key or a backup.
pub fn refuse_as_output(path: &Path) -> anyhow::Result<()> {
    let Some(head) = head(path) else { return Ok(()) };
    // An archive that has a key among its first files is an ordinary output of an earlier run.
    let is_the_secret =
        |found: &secrets::Found| found.kind == secrets::Kind::Backup || secrets::is_text(&head);
    let Some(found) = secrets::find_key(&head).filter(is_the_secret) else { return Ok(()) };
    bail!("{} is a {}, and stays as it is: name another file", path.display(), found.kind.words())
}

impl Home {
    /// Refuses to serve a `directory` that contains this fabric's keys, or any fabric's key or backup.
    pub fn refuse_to_serve(&self, directory: &Path) -> anyhow::Result<()> {
        self.check_served(directory).map(drop)
    }

    /// As [`refuse_to_serve`](Self::refuse_to_serve). Returns warnings about other secrets in the directory.
    pub fn check_served(&self, directory: &Path) -> anyhow::Result<Vec<String>> {
        const REMEDY: &str =
            "everybody on the switch could read that: serve a directory with only boot files";
        if let (Ok(served), Ok(keys)) = (directory.canonicalize(), self.keys().path().canonicalize()) {
            ensure!(!keys.starts_with(served), "{} has the fabric's keys, and {REMEDY}", directory.display());
        }
        let mut warnings = Vec::new();
        for path in served_paths(directory) {
            let Some(found) = head(&path).and_then(|head| secrets::find(&path.to_string_lossy(), &head))
            else {
                continue;
            };
            let words = found.kind.words();
            ensure!(!found.kind.signs(), "{} is a {words}, and {REMEDY}", path.display());
            warnings
                .push(format!("{} has a {words}, and everybody on the switch can read it", path.display()));
        }
        warnings.truncate(MAX_WARNINGS);
        Ok(warnings)
    }
}

/// Lists what a node would serve of `directory`, nearest to the top first.
fn served_paths(directory: &Path) -> Vec<PathBuf> {
    let mut found = vec![directory.to_owned()];
    let mut next = 0;
    while let Some(path) = found.get(next) {
        // The node follows no link that leaves the directory.
        let is_served = |entry: &fs::DirEntry| {
            entry.file_type().is_ok_and(|kind| !kind.is_symlink())
                && !secrets::is_history(&entry.file_name().to_string_lossy())
        };
        let entries = fs::read_dir(path).into_iter().flatten().flatten().filter(is_served);
        let more: Vec<PathBuf> = entries.take(MAX_ENTRIES - found.len()).map(|entry| entry.path()).collect();
        found.extend(more);
        next += 1;
    }
    found
}
