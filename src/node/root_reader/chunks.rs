//! The bytes of the root, from wherever they are: the store's file, the cache, or another node.
//!
//! A chunk counts as held if its bytes have the hash that the index names. So the reader needs no word from the agent
//! about what has arrived, and a hole or a half-written chunk is simply missing.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::fs::File;
use std::io::Write;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use fabric::bitfield::Bitfield;
use fabric::content::BlobIndex;
use fabric::id::Hash;
use fabric::store::Store;
use machine::lazy_root::{Holder, LazyFiles, LazyMode, Waiting};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::cache::Cache;
use super::log;
use super::remote::Remote;

/// The limit of the cache while the agent moves its chunks into the store.
const CACHE: u64 = 32 << 20;
/// Chunks that stay in this process: adjacent reads share one, and a machine that is out of memory cannot write to the cache.
const RECENT: usize = 16;
/// Most reads that hold a buffer at once, besides those that wait for a chunk. A machine that is out of memory reads the most,
/// and the reader must not need new memory then.
const TURNS: usize = 4;
/// Largest read-ahead in bytes. The read-ahead grows with the bytes that were fetched in sequence.
const MAX_AHEAD: u64 = 1 << 20;
/// Pause after all nodes were asked in vain, and between two looks into the store.
const RETRY: Duration = Duration::from_millis(100);
/// How long a read waits before that is reported, and how often the console repeats it.
const REPORT_AFTER: Duration = Duration::from_secs(3);
const REPEAT: Duration = Duration::from_secs(30);

pub(super) struct Chunks {
    index: Arc<BlobIndex>,
    files: LazyFiles,
    local: Mutex<Local>,
    /// One request at a time, so that adjacent reads do not fetch the same chunk.
    remote: tokio::sync::Mutex<Remote>,
    waits: Mutex<Waits>,
    turns: Semaphore,
}

/// The bytes of a read. Holds one of the `TURNS` permits until it is dropped.
pub(super) struct Answer<'a> {
    pub(super) bytes: Vec<u8>,
    _turn: Option<SemaphorePermit<'a>>,
}

struct Local {
    /// The blob's files in the store. They are opened for each chunk, because the agent may begin a new one.
    stored: [PathBuf; 2],
    cache: Cache,
    recent: VecDeque<(u32, Bytes)>,
    /// The chunks that are in the file `reads`.
    read: Bitfield,
    reads: Option<File>,
}

/// The reads that have waited for long.
#[derive(Default)]
struct Waits {
    /// How many reads wait, by the first byte that they lack.
    by_offset: BTreeMap<u64, usize>,
    printed: Option<Instant>,
    /// When a missing chunk last arrived.
    delivered: Option<Instant>,
}

/// A read that waits for the byte at this offset. It counts among the [`Waits`] until it is dropped.
struct Wait<'a>(&'a Chunks, u64);

impl Chunks {
    pub(super) fn new(index: Arc<BlobIndex>, files: LazyFiles, store: &Path) -> Self {
        let limit = if let Some(LazyMode::Cache(bytes)) = files.mode() { bytes } else { CACHE };
        let mut read = Bitfield::empty(index.count());
        for chunk in files.reads() {
            read.insert(chunk);
        }
        let local = Local {
            stored: Store::blob_files(store, &index.blob()),
            cache: Cache::open(&files, limit),
            recent: VecDeque::new(),
            read,
            // The agent removes this file when the boot is over.
            reads: File::options().append(true).open(files.reads_file()).ok(),
        };
        let _ = files.set_waiting(None);
        let remote = Remote::new(files.clone()).into();
        Self {
            index,
            files,
            local: Mutex::new(local),
            remote,
            waits: Mutex::default(),
            turns: Semaphore::new(TURNS),
        }
    }

    pub(super) fn size(&self) -> u64 {
        self.index.size()
    }

    /// Returns the bytes `range`, which is within the blob. Waits for them for ever.
    pub(super) async fn read(&self, range: Range<u64>) -> Answer<'_> {
        let mut turn = self.turns.acquire().await.ok();
        let mut bytes = Vec::with_capacity(usize::try_from(range.end - range.start).unwrap_or(0));
        let chunks = self.index.covering(range.clone()).chunks();
        for (number, chunk) in chunks.clone().map_while(|number| Some((number, self.index.entry(number)?))) {
            self.local.lock().note_read(number);
            let data = match self.held(number) {
                Some(data) => data,
                None => {
                    drop(turn);
                    let data = self.reporting(chunk.offset, self.missing(number..chunks.end)).await;
                    turn = self.turns.acquire().await.ok();
                    data
                }
            };
            let within =
                |at: u64| usize::try_from(at.saturating_sub(chunk.offset)).unwrap_or(0).min(data.len());
            bytes.extend_from_slice(&data.slice(within(range.start)..within(range.end)));
        }
        Answer { bytes, _turn: turn }
    }

    /// Returns a chunk if it is on this machine. The agent stores a chunk before it removes it from the cache.
    fn held(&self, number: u32) -> Option<Bytes> {
        let chunk = self.index.entry(number)?;
        let mut local = self.local.lock();
        if let Some((_, data)) = local.recent.iter().find(|(recent, _)| *recent == number) {
            return Some(data.clone());
        }
        let is_right = |data: &Vec<u8>| Hash::of(data) == chunk.id.0;
        let cached = local.cache.get(number).filter(is_right);
        let stored = || {
            let mut data = vec![0; chunk.len as usize];
            let file = local.stored.iter().find_map(|path| File::open(path).ok())?;
            file.read_exact_at(&mut data, chunk.offset).ok().map(|()| data).filter(is_right)
        };
        let data = Bytes::from(cached.or_else(stored)?);
        local.remember(number, data.clone());
        Some(data)
    }

    /// Returns the first of `chunks` as soon as another node sends it, or the agent has stored it.
    async fn missing(&self, chunks: Range<u32>) -> Bytes {
        let stored = async {
            loop {
                tokio::time::sleep(RETRY).await;
                if let Some(data) = self.held(chunks.start) {
                    return data;
                }
            }
        };
        tokio::select! {
            data = self.fetch(chunks.clone()) => data,
            data = stored => data,
        }
    }

    /// Returns the first of `chunks` from another node, and caches the others.
    async fn fetch(&self, chunks: Range<u32>) -> Bytes {
        let mut asked: HashSet<Holder> = HashSet::new();
        loop {
            let mut remote = self.remote.lock().await;
            if let Some(data) = self.held(chunks.start) {
                return data;
            }
            let Some(holder) = remote.next(&mut asked) else {
                drop(remote);
                asked.clear();
                tokio::time::sleep(RETRY).await;
                continue;
            };
            // A node that has only a part of the root is more likely to have one chunk than a run.
            let end = if asked.len() > 1 { chunks.start + 1 } else { self.ahead(&chunks, &remote) };
            let fetched = remote.fetch(holder, &self.index, chunks.start..end).await;
            let mut local = self.local.lock();
            for (number, data) in (chunks.start..).zip(&fetched) {
                local.cache.put(number, data);
            }
            if let Some(data) = fetched.into_iter().next().map(Bytes::from) {
                local.remember(chunks.start, data.clone());
                return data;
            }
        }
    }

    /// Returns the end of the chunks to request for a read of `chunks`.
    fn ahead(&self, chunks: &Range<u32>, remote: &Remote) -> u32 {
        let (start, end) =
            self.index.byte_range(chunks.clone().into()).map_or((0, 0), |range| (range.start, range.end));
        let ahead = (remote.sequence_before(chunks.start) / 4).min(MAX_AHEAD);
        let end = (end.min(start + MAX_AHEAD) + ahead).min(self.size());
        self.index.covering(start..end).chunks().end.max(chunks.start + 1)
    }

    /// Runs `fetch`, and tells the console and the agent if it takes long.
    async fn reporting(&self, offset: u64, fetch: impl Future<Output = Bytes>) -> Bytes {
        let mut fetch = std::pin::pin!(fetch);
        let began = Instant::now();
        let mut wait = None;
        loop {
            if let Ok(data) = tokio::time::timeout(REPORT_AFTER, &mut fetch).await {
                self.waits.lock().delivered = Some(Instant::now());
                return data;
            }
            // On a slow link, this read may just be waiting for its turn.
            let others_arrive = self.waits.lock().delivered.is_some_and(|at| at.elapsed() < REPORT_AFTER);
            if others_arrive && began.elapsed() < REPEAT {
                continue;
            }
            if wait.is_none() {
                wait = Some(Wait::begin(self, offset));
            }
            let mut waits = self.waits.lock();
            if waits.printed.is_none_or(|printed| printed.elapsed() >= REPEAT) {
                waits.printed = Some(Instant::now());
                let nodes =
                    self.files.holders().iter().map(|holder| holder.address).collect::<HashSet<_>>().len();
                log::error(&format!(
                    "a read of the root has waited {} s for byte {offset} of the image, which no node sends \
                     ({nodes} known): check the network, and that a node with the whole image runs",
                    began.elapsed().as_secs()
                ));
            }
        }
    }
}

impl Local {
    fn remember(&mut self, number: u32, data: Bytes) {
        self.recent.truncate(RECENT - 1);
        self.recent.push_front((number, data));
    }

    fn note_read(&mut self, number: u32) {
        if self.read.insert(number)
            && let Some(reads) = &mut self.reads
        {
            // The list is only a hint.
            let _ = reads.write_all(&number.to_le_bytes());
        }
    }
}

impl<'a> Wait<'a> {
    fn begin(chunks: &'a Chunks, offset: u64) -> Self {
        let mut waits = chunks.waits.lock();
        *waits.by_offset.entry(offset).or_default() += 1;
        waits.publish(&chunks.files);
        Self(chunks, offset)
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        let mut waits = self.0.waits.lock();
        waits.by_offset.entry(self.1).and_modify(|reads| *reads -= 1);
        waits.by_offset.retain(|_, reads| *reads > 0);
        waits.publish(&self.0.files);
        if waits.by_offset.is_empty() && waits.printed.take().is_some() {
            log::error("reads of the root continue");
        }
    }
}

impl Waits {
    fn publish(&self, files: &LazyFiles) {
        // An error is ignored, because the console reports a waiting read too.
        let _ = files.set_waiting(self.by_offset.keys().next().map(|&offset| Waiting { offset }));
    }
}
