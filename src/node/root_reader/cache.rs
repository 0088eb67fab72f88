//! An LRU cache of the chunks that the root's reader has fetched, with one file for each chunk and a limit on their memory.
//!
//! The files outlast the process. The agent may remove any of them, and their readers verify them.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::path::PathBuf;

use machine::lazy_root::LazyFiles;
use model::root_memory::PER_INODE;

pub(super) struct Cache {
    directory: PathBuf,
    limit: u64,
    /// The memory that the files take.
    used: u64,
    /// For each chunk: the sequence number of its last use, and the bytes of memory that it takes.
    chunks: HashMap<u32, (u64, u64)>,
    by_use: BTreeMap<u64, u32>,
}

impl Cache {
    /// Opens the cache, with what an earlier process has left.
    pub(super) fn open(files: &LazyFiles, limit: u64) -> Self {
        let mut cache = Self {
            directory: files.cache(),
            limit,
            used: 0,
            chunks: HashMap::new(),
            by_use: BTreeMap::new(),
        };
        for (chunk, path) in files.cached() {
            cache.note(chunk, fs::metadata(path).map_or(0, |file| file.len()));
        }
        cache
    }

    pub(super) fn get(&mut self, chunk: u32) -> Option<Vec<u8>> {
        if !self.chunks.contains_key(&chunk) {
            return None;
        }
        let bytes = fs::read(self.path(chunk)).ok()?;
        self.note(chunk, bytes.len() as u64);
        Some(bytes)
    }

    /// Adds a chunk, unless the machine has no memory for it.
    pub(super) fn put(&mut self, chunk: u32, bytes: &[u8]) {
        self.note(chunk, bytes.len() as u64);
        let next = self.directory.join("new");
        let _ = fs::write(&next, bytes).and_then(|()| fs::rename(&next, self.path(chunk)));
    }

    /// Records a use of a chunk of `bytes`, and makes room for it.
    fn note(&mut self, chunk: u32, bytes: u64) {
        let now = self.by_use.last_key_value().map_or(0, |(last, _)| last + 1);
        let memory = bytes.next_multiple_of(linux::memory::page_size()) + PER_INODE;
        self.forget(chunk);
        while self.used + memory > self.limit
            && let Some(&oldest) = self.by_use.values().next()
        {
            self.forget(oldest);
            let _ = fs::remove_file(self.path(oldest));
        }
        self.chunks.insert(chunk, (now, memory));
        self.by_use.insert(now, chunk);
        self.used += memory;
    }

    fn forget(&mut self, chunk: u32) {
        if let Some((last_use, memory)) = self.chunks.remove(&chunk) {
            self.by_use.remove(&last_use);
            self.used -= memory;
        }
    }

    fn path(&self, chunk: u32) -> PathBuf {
        self.directory.join(chunk.to_string())
    }
}
