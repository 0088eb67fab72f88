//! Opens the files that an imported file includes.
//!
//! Line numbers continue from one file to the next, so one number identifies a line in any file of the import.
//! `Lines` turns such a number back into a file and a line.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

/// Most included files. dnsmasq may have one for each host.
const MAX_FILES: usize = 20_000;
/// Most bytes of all included files.
const MAX_BYTES: usize = 64 << 20;
/// Deepest nesting of includes, blocks or groups, which bounds the stack.
pub(super) const MAX_DEPTH: usize = 32;

/// The operator's disk.
pub trait Disk {
    /// Returns the text of a file.
    ///
    /// # Errors
    /// If it is no readable text file.
    fn read(&self, path: &Path) -> anyhow::Result<String>;

    /// Returns the names of the files in a directory; `None` if `path` is no readable directory.
    fn list(&self, path: &Path) -> Option<Vec<String>>;
}

/// The included files, each with the number of the lines before it.
#[derive(Debug, Default)]
pub(super) struct Lines(Vec<(usize, String)>);

impl Lines {
    /// Returns the included file that has `line`, if any, and the number of the line in its file.
    pub(super) fn place(&self, line: usize) -> (Option<&str>, usize) {
        let earlier = self.0.partition_point(|(before, _)| *before < line);
        match earlier.checked_sub(1).and_then(|index| self.0.get(index)) {
            Some((before, name)) => (Some(name), line - before),
            None => (None, line),
        }
    }

    /// Returns `7` for a line of the first file, and else `hosts.conf:7`.
    pub(super) fn label(&self, line: usize) -> String {
        match self.place(line) {
            (Some(file), line) => format!("{file}:{line}"),
            (None, line) => line.to_string(),
        }
    }
}

/// An included file.
pub(super) struct Included {
    pub(super) text: String,
    /// The number of its first line.
    pub(super) first_line: usize,
}

/// Opens included files.
pub(super) struct Files<'a> {
    disk: &'a dyn Disk,
    /// The directory of the first file, where relative paths begin.
    directory: &'a Path,
    opened: HashSet<PathBuf>,
    bytes: usize,
    last_line: usize,
    pub(super) lines: Lines,
}

impl<'a> Files<'a> {
    /// Begins with the file at `path`, which has `text`.
    pub(super) fn new(disk: &'a dyn Disk, path: &'a Path, text: &str) -> Self {
        Self {
            disk,
            directory: path.parent().unwrap_or(path),
            opened: HashSet::from([path.to_owned()]),
            bytes: 0,
            last_line: text.split('\n').count(),
            lines: Lines::default(),
        }
    }

    /// Returns the sorted names of the files in a directory; `None` if `path` is none.
    pub(super) fn list(&self, path: &str) -> Option<Vec<String>> {
        let mut names = self.disk.list(&self.directory.join(path))?;
        names.sort();
        Some(names)
    }

    /// Opens a file that is included at nesting level `depth`; `None` if it was opened before.
    pub(super) fn open(&mut self, path: &str, depth: usize) -> Result<Option<Included>, String> {
        if self.opened.contains(&self.directory.join(path)) {
            return Ok(None);
        }
        self.open_again(path, depth).map(Some)
    }

    /// Opens a file that is included at nesting level `depth`, even if it was opened before.
    pub(super) fn open_again(&mut self, path: &str, depth: usize) -> Result<Included, String> {
        if depth >= MAX_DEPTH || self.lines.0.len() >= MAX_FILES || self.bytes > MAX_BYTES {
            return Err(
                "there are too many included files, or they include each other: import them one by one"
                    .into(),
            );
        }
        let path = self.directory.join(path);
        self.opened.insert(path.clone());
        let text = self
            .disk
            .read(&path)
            .map_err(|error| format!("{error:#}: correct the path, or remove the line"))?;
        let before = self.last_line;
        self.bytes += text.len();
        self.last_line += text.split('\n').count();
        self.lines.0.push((before, path.display().to_string()));
        Ok(Included { text, first_line: before + 1 })
    }
}
