//! Fetches chunks from the nodes that the agent lists, over connections that carry nothing else.

use std::collections::HashSet;
use std::ops::Range;
use std::time::{Duration, Instant};

use fabric::content::BlobIndex;
use machine::lazy_root::{Holder, LazyFiles};

use super::log;
use crate::transfer::direct::DirectDownloader;

/// How often the agent's list is read at most.
const RELOAD: Duration = Duration::from_millis(500);

pub(super) struct Remote {
    files: LazyFiles,
    direct: DirectDownloader,
    loaded: Option<Instant>,
    /// The chunk after the last one that arrived, and the bytes that have arrived in a row up to it.
    sequence: (u32, u64),
}

impl Remote {
    pub(super) fn new(files: LazyFiles) -> Self {
        Self { files, direct: DirectDownloader::default(), loaded: None, sequence: (0, 0) }
    }

    /// Returns the bytes that have arrived in a row, if `chunk` continues them.
    pub(super) fn sequence_before(&self, chunk: u32) -> u64 {
        if self.sequence.0 == chunk { self.sequence.1 } else { 0 }
    }

    /// Returns the next node to ask, and adds it to those that were `asked`.
    pub(super) fn next(&mut self, asked: &mut HashSet<Holder>) -> Option<Holder> {
        if self.loaded.is_none_or(|loaded| loaded.elapsed() >= RELOAD) {
            self.loaded = Some(Instant::now());
            self.direct.set(self.files.holders());
        }
        self.direct.next(asked)
    }

    /// Requests `chunks` from `holder`. Returns the verified chunks, up to the first missing or corrupt one.
    pub(super) async fn fetch(
        &mut self,
        holder: Holder,
        index: &BlobIndex,
        chunks: Range<u32>,
    ) -> Vec<Vec<u8>> {
        let (good, _) = self.direct.fetch(holder, index, chunks.clone()).await;
        if let Some(sender) = self.direct.take_wrong() {
            log::error(&format!("{} has sent wrong bytes of the root; asking others", sender.ip()));
        }
        if let Some(end) = chunks.clone().take(good.len()).next_back() {
            self.sequence = (
                end + 1,
                self.sequence_before(chunks.start) + good.iter().map(Vec::len).sum::<usize>() as u64,
            );
        }
        good
    }
}
