//! Directories of small named files, for heads and pins.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::dir::Dir;
use super::error::StoreError;

/// Longest name (bytes): far below a file name's limit.
const MAX_NAME: usize = 128;

/// A directory with one file for each name.
pub(super) struct Names<'a> {
    pub(super) dir: &'a Dir,
    /// The directory in the store.
    pub(super) path: PathBuf,
    /// What an entry is called in errors.
    pub(super) what: &'static str,
    /// Maximum number of entries.
    pub(super) max: usize,
    /// Longest content (bytes).
    pub(super) max_len: u64,
    /// What to do about a damaged entry.
    pub(super) remedy: &'static str,
}

impl Names<'_> {
    /// Lists all names, sorted. Ignores files with other names.
    pub(super) fn list(&self) -> Result<Vec<String>, StoreError> {
        let list = || -> io::Result<Vec<String>> {
            let names =
                fs::read_dir(&self.path)?.map(|entry| entry.map(|entry| entry.file_name().into_string()));
            let names = names.collect::<io::Result<Vec<_>>>()?.into_iter().flatten();
            Ok(names.filter(|name| is_name(name)).collect())
        };
        // The store of an earlier version may lack the directory, and a reader does not create it.
        let mut names = self.dir.if_exists("list", &self.path, list())?.unwrap_or_default();
        names.sort_unstable();
        Ok(names)
    }

    /// Reads and parses the entry `name`; `None` if there is none.
    pub(super) fn read<T>(
        &self,
        name: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, StoreError> {
        self.dir.read_text(&self.file(name)?, self.max_len, self.remedy, parse)
    }

    /// Writes the entry `name`.
    pub(super) fn write(&self, name: &str, text: &str) -> Result<(), StoreError> {
        let path = self.file(name)?;
        if !path.exists() && self.list()?.len() >= self.max {
            return Err(StoreError::TooManyNames {
                dir: self.dir.root().into(),
                what: self.what,
                max: self.max,
            });
        }
        self.dir.write_whole(&path, text.as_bytes())
    }

    /// Removes the entry `name`; false if there is none. Flushes the removal, so that no entry outlives its item.
    pub(super) fn remove(&self, name: &str) -> Result<bool, StoreError> {
        let path = self.file(name)?;
        let existed = path.exists();
        self.dir.remove(&path)?;
        self.dir.sync_directory(&self.path).map_err(|error| self.dir.error("flush", &self.path, error))?;
        Ok(existed)
    }

    fn file(&self, name: &str) -> Result<PathBuf, StoreError> {
        if is_name(name) {
            return Ok(Path::new(&self.path).join(name));
        }
        let name = name.chars().take(MAX_NAME).collect();
        Err(StoreError::Name { what: self.what, name, max: MAX_NAME })
    }
}

fn is_name(name: &str) -> bool {
    let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    name.len() <= MAX_NAME
        && name.starts_with(plain)
        && name.chars().all(|c| plain(c) || matches!(c, '.' | '_' | '-'))
}
