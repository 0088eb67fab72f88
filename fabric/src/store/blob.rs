//! One blob: its file, and which of its chunks are in it.

mod damage;
mod lend;
mod verified;
mod withdraw;

use std::fs::{File, Permissions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use super::BlobInfo;
use super::blocking::blocking;
use super::check;
use super::dir::Dir;
use super::error::{StoreError, WriteError};
use super::journal::Journal;
use crate::bitfield::Bitfield;
use crate::bitfield::Run;
use crate::content::{BlobIndex, BlobRef};
use crate::id::{BlobId, Hash};

/// Mode of a complete blob's file: nothing writes to it any more.
pub(super) const COMPLETE_MODE: u32 = 0o444;
/// Mode of a partial blob's file.
pub(super) const PARTIAL_MODE: u32 = 0o644;

/// A blob in the store, complete or partial. Any number of threads may read and write at once.
///
/// Locks are taken in the order of the fields.
pub struct Blob {
    index: Arc<BlobIndex>,
    dir: Arc<Dir>,
    /// Read-locked while chunks are verified and written, write-locked while chunks are removed.
    writing: RwLock<()>,
    /// Held while the phase changes, which needs I/O. Readers do not wait for it.
    transition: Mutex<()>,
    /// Removing chunks opens the file again, and puts the old handle here. [`Blob::trim`] frees their space once no
    /// reader has such a handle. `None` if there is nothing to free.
    untrimmed: Mutex<Option<Vec<Arc<File>>>>,
    state: Mutex<State>,
    /// The number of chunks that the blob has, for tasks that wait for more.
    held: watch::Sender<u32>,
    checks: Mutex<damage::Checks>,
}

struct State {
    /// The handle for new readers. It stays valid when the blob gets its final name.
    file: Arc<File>,
    have: Bitfield,
    held_bytes: u64,
    phase: Phase,
    /// Chunks that were dropped as damaged, and are still missing.
    damaged: Bitfield,
    /// How many damaged chunks were dropped since the last call of [`Blob::take_dropped`].
    dropped: u32,
}

/// Where the blob is, and who may write to it.
enum Phase {
    /// In `partial/`; this process writes to it.
    Partial(Arc<Writer>),
    /// In `partial/`; another process may write to it.
    ReadOnly,
    /// In `blobs/`.
    Complete,
    /// Complete in a file outside of the store.
    Lent(PathBuf),
    /// No longer in the store; held chunks stay readable.
    Forgotten { complete: bool },
}

struct Writer {
    file: File,
    /// Held while data is written. Linux lets one thread at a time write to a file, and the others would spin.
    /// This mutex lets them sleep without yielding first.
    write_lock: std::sync::Mutex<()>,
    journal: Mutex<Journal>,
}

impl Writer {
    fn new(file: File, journal: Journal) -> Writer {
        Writer { file, write_lock: std::sync::Mutex::default(), journal: Mutex::new(journal) }
    }

    fn write(&self, data: &[u8], offset: u64) -> io::Result<()> {
        let _write_lock = self.write_lock.lock();
        self.file.write_all_at(data, offset)
    }
}

/// Consecutive good chunks: `at` is their range in the received bytes, `offset` their position in the blob.
struct Segment {
    run: Run,
    at: Range<usize>,
    offset: u64,
}

impl Blob {
    /// Opens the complete blob in `blobs/`.
    pub(super) fn open_complete(dir: &Arc<Dir>, index: BlobIndex) -> Result<Arc<Self>, StoreError> {
        let path = dir.blob(&index.blob());
        let file = File::open(&path).map_err(|error| dir.error("open", &path, error))?;
        let have = Bitfield::full(index.count());
        Ok(Self::new(dir, index, file, have, Phase::Complete))
    }

    /// Opens or creates the blob in `partial/` and keeps those chunks of `claimed` that are good.
    /// The blob becomes complete at once if none is missing.
    pub(super) fn open_partial(
        dir: &Arc<Dir>,
        index: BlobIndex,
        claimed: &Bitfield,
    ) -> Result<Arc<Self>, StoreError> {
        Self::open_holding(dir, index, |file, index| check::good_chunks(file, index, claimed))
    }

    /// Opens or creates the blob in `partial/`, and trusts the chunks that `held` returns.
    pub(super) fn open_holding(
        dir: &Arc<Dir>,
        index: BlobIndex,
        held: impl FnOnce(&File, &BlobIndex) -> Bitfield,
    ) -> Result<Arc<Self>, StoreError> {
        let id = index.blob();
        let path = dir.partial(&index.blob());
        let open = || {
            let writer = File::options().write(true).create(true).truncate(false).open(&path)?;
            if writer.metadata()?.is_file() {
                writer.set_len(index.size())?;
            }
            Ok((writer, File::open(&path)?))
        };
        let (writer, file) = open().map_err(|error| dir.error("open", &path, error))?;
        dir.give_to_owner(&path);
        let have = held(&file, &index);
        let journal = Journal::replace(dir, &dir.journal(&id), &have)?;
        let phase = Phase::Partial(Arc::new(Writer::new(writer, journal)));
        let blob = Self::new(dir, index, file, have, phase);
        blob.finish_if_full()?;
        Ok(blob)
    }

    /// Wraps a blob's `file` that a reader of the store found.
    pub(super) fn open_reader(
        dir: &Arc<Dir>,
        index: BlobIndex,
        file: File,
        have: Bitfield,
        complete: bool,
    ) -> Arc<Self> {
        let phase = if complete { Phase::Complete } else { Phase::ReadOnly };
        Self::new(dir, index, file, have, phase)
    }

    fn new(dir: &Arc<Dir>, index: BlobIndex, file: File, have: Bitfield, phase: Phase) -> Arc<Self> {
        let held_bytes = bytes_of(&index, &have);
        let damaged = Bitfield::empty(index.count());
        Arc::new(Self {
            dir: dir.clone(),
            index: Arc::new(index),
            writing: RwLock::default(),
            transition: Mutex::new(()),
            untrimmed: Mutex::new(matches!(phase, Phase::Partial(_)).then(Vec::new)),
            held: watch::Sender::new(have.count()),
            state: Mutex::new(State { file: Arc::new(file), have, held_bytes, phase, damaged, dropped: 0 }),
            checks: Mutex::default(),
        })
    }

    /// Returns the blob's id.
    #[must_use]
    pub fn id(&self) -> BlobId {
        self.index.blob()
    }

    /// Returns the blob's index.
    #[must_use]
    pub fn index(&self) -> &Arc<BlobIndex> {
        &self.index
    }

    /// Returns the reference by which a release names the blob.
    #[must_use]
    pub fn reference(&self) -> BlobRef {
        self.index.reference()
    }

    /// Returns the chunks held at this moment.
    #[must_use]
    pub fn have(&self) -> Bitfield {
        self.state.lock().have.clone()
    }

    /// Whether all bytes of `range` are held; true for an empty range within the blob.
    #[must_use]
    pub fn holds(&self, range: Range<u64>) -> bool {
        self.state.lock().holds(&self.index, range)
    }

    /// Returns the file if all bytes of `range` are held. They stay readable through it even if the blob removes them.
    #[must_use]
    pub fn held_file(&self, range: Range<u64>) -> Option<Arc<File>> {
        let state = self.state.lock();
        state.holds(&self.index, range).then(|| state.file.clone())
    }

    /// Whether everything is held and the file has its final name.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.state.lock().is_complete()
    }

    /// Returns the number of bytes held.
    #[must_use]
    pub fn held_bytes(&self) -> u64 {
        self.state.lock().held_bytes
    }

    /// Returns the file, for reading ranges that are [held](Self::holds).
    /// It stays valid when the blob becomes complete or is forgotten.
    #[must_use]
    pub fn file(&self) -> Arc<File> {
        self.state.lock().file.clone()
    }

    /// Returns the current path of the file.
    /// The path of a complete blob is final, unless it is [moved out](super::Store::move_out).
    #[must_use]
    pub fn path(&self) -> PathBuf {
        match &self.state.lock().phase {
            Phase::Lent(path) => path.clone(),
            Phase::Complete | Phase::Forgotten { complete: true } => self.dir.blob(&self.id()),
            _ => self.dir.partial(&self.id()),
        }
    }

    /// Whether the content is in a file outside of the store: [lent](super::Store::lend_file), or
    /// [moved out](super::Store::move_out). The next process that opens the store does not have this blob.
    #[must_use]
    pub fn is_lent(&self) -> bool {
        matches!(self.state.lock().phase, Phase::Lent(_))
    }

    /// Whether the blob was removed from the store. What is held stays readable through [`Blob::file`].
    #[must_use]
    pub fn is_forgotten(&self) -> bool {
        matches!(self.state.lock().phase, Phase::Forgotten { .. })
    }

    /// Reports the number of chunks held whenever it changes. The total number of chunks is reported only once the blob
    /// [is complete](Self::is_complete); the number falls if damage is found.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<u32> {
        self.held.subscribe()
    }

    /// Describes the blob for a listing.
    #[must_use]
    pub fn info(&self) -> BlobInfo {
        let path = self.path();
        let state = self.state.lock();
        BlobInfo {
            reference: self.reference(),
            chunks: self.index.count(),
            held_bytes: state.held_bytes,
            complete: state.is_complete(),
            lent: matches!(state.phase, Phase::Lent(_)),
            path,
        }
    }

    /// Verifies the chunks in `bytes`, the first of which has the number `first`, and writes the good ones.
    /// Returns the run, all of which is held now. Chunks that are held already are neither hashed nor written again.
    /// The call that writes the last missing chunk also flushes the file and gives it its final name.
    ///
    /// Blocks while it hashes and writes. Flushing does not hold up other tasks of a multi-thread runtime.
    ///
    /// # Errors
    /// [`WriteError`]; the good chunks in `bytes` are still kept, unless writing fails.
    pub fn write_run(&self, first: u32, bytes: &[u8]) -> Result<Run, WriteError> {
        let (run, rest) = self.whole_chunks(first, bytes);
        let mut bad = Vec::new();
        let _writing = self.writing.read();
        if let Some(writer) = self.writer()? {
            for segment in self.verify_missing(run, bytes, &mut bad) {
                let data = bytes.get(segment.at).unwrap_or_default();
                writer.write(data, segment.offset).map_err(|error| self.write_error(error))?;
                self.commit(&writer, segment.run)?;
            }
            self.finish_if_full()?;
        }
        let blob = self.id();
        match bad.first() {
            Some(&chunk) => {
                Err(WriteError::BadChunk { blob, chunk, bad: u32::try_from(bad.len()).unwrap_or(u32::MAX) })
            }
            None if rest > 0 || run.count == 0 => Err(WriteError::Length { blob, first, len: bytes.len() }),
            None => Ok(run),
        }
    }

    /// Finds the whole chunks in `bytes`, and how many bytes are left over.
    fn whole_chunks(&self, first: u32, bytes: &[u8]) -> (Run, usize) {
        let mut run = Run { first, count: 0 };
        let mut rest = bytes.len();
        while rest > 0
            && let Some(chunk) = first.checked_add(run.count).and_then(|chunk| self.index.entry(chunk))
            && let Some(after) = rest.checked_sub(chunk.len as usize)
        {
            run.count += 1;
            rest = after;
        }
        (run, rest)
    }

    /// Returns the writer; `None` if the blob is complete.
    fn writer(&self) -> Result<Option<Arc<Writer>>, StoreError> {
        match &self.state.lock().phase {
            Phase::Partial(writer) => Ok(Some(writer.clone())),
            Phase::Complete | Phase::Lent(_) => Ok(None),
            phase => Err(self.not_writable(phase)),
        }
    }

    /// Hashes those chunks of `run` that are not held; appends the numbers of corrupt chunks to `bad`.
    fn verify_missing(&self, run: Run, bytes: &[u8], bad: &mut Vec<u32>) -> Vec<Segment> {
        let have = self.have();
        let mut segments: Vec<Segment> = Vec::new();
        let mut start = 0;
        for chunk in run.first..run.first + run.count {
            let Some(entry) = self.index.entry(chunk) else { break };
            let at = start..start + entry.len as usize;
            start = at.end;
            if have.has(chunk) {
                continue;
            }
            if bytes.get(at.clone()).is_none_or(|data| Hash::of(data) != entry.id.0) {
                bad.push(chunk);
                continue;
            }
            match segments.last_mut() {
                Some(last) if last.run.first + last.run.count == chunk => {
                    last.run.count += 1;
                    last.at.end = at.end;
                }
                _ => segments.push(Segment { run: Run { first: chunk, count: 1 }, at, offset: entry.offset }),
            }
        }
        segments
    }

    /// Records a run whose bytes are written: in the journal first, without the lock that readers take.
    fn commit(&self, writer: &Writer, run: Run) -> Result<(), StoreError> {
        let chunks = run.first..run.first.saturating_add(run.count);
        if self.state.lock().have.has_all(chunks.clone()) {
            return Ok(());
        }
        let journaled = writer.journal.lock().append(run);
        journaled.map_err(|error| self.write_error(error))?;
        let mut state = self.state.lock();
        let State { have, held_bytes, phase, damaged, .. } = &mut *state;
        if !matches!(phase, Phase::Partial(_) | Phase::Complete) {
            return Err(self.not_writable(phase));
        }
        for chunk in chunks {
            if have.insert(chunk) {
                damaged.remove(chunk);
                *held_bytes += self.index.entry(chunk).map_or(0, |entry| entry.len.into());
            }
        }
        if !have.is_full() {
            self.held.send_replace(have.count());
        }
        Ok(())
    }

    /// Flushes a blob that has all its chunks and gives it its final name.
    fn finish_if_full(&self) -> Result<(), StoreError> {
        if self.state.lock().have.is_full() { blocking(|| self.finish()) } else { Ok(()) }
    }

    fn finish(&self) -> Result<(), StoreError> {
        let _transition = self.transition.lock();
        let writer = match &self.state.lock().phase {
            Phase::Partial(writer) => writer.clone(),
            _ => return Ok(()),
        };
        let dir = &self.dir;
        let from = dir.partial(&self.id());
        let to = dir.blob(&self.id());
        dir.sync(&writer.file).map_err(|error| dir.error("flush", &from, error))?;
        let read_only = set_mode(&writer.file, COMPLETE_MODE);
        read_only.map_err(|error| dir.error("write-protect", &from, error))?;
        dir.rename(&from, &to)?;
        let journal = dir.journal(&self.id());
        if let Err(error) = dir.remove(&journal) {
            tracing::warn!(path = %journal.display(), %error, "cannot remove the journal of a complete blob");
        }
        self.state.lock().phase = Phase::Complete;
        self.held.send_replace(self.index.count());
        Ok(())
    }

    /// Ends all writing because the blob leaves the store.
    pub(super) fn retire(&self) {
        let _transition = self.transition.lock();
        let mut state = self.state.lock();
        state.phase = Phase::Forgotten { complete: state.is_complete() };
    }

    /// Ends all writing because another process takes the store over. A complete blob stays as it is.
    pub(super) fn hand_over(&self) {
        let _transition = self.transition.lock();
        let mut state = self.state.lock();
        if matches!(state.phase, Phase::Partial(_)) {
            state.phase = Phase::ReadOnly;
        }
    }

    /// Returns the error for a write in a `phase` that allows none.
    fn not_writable(&self, phase: &Phase) -> StoreError {
        let dir = self.dir.root().into();
        match phase {
            Phase::Forgotten { .. } => StoreError::Forgotten { blob: self.id() },
            _ if self.dir.is_reader() => StoreError::ReadOnly { dir },
            _ => StoreError::HandedOver { dir },
        }
    }

    pub(super) fn missing_bytes(&self) -> u64 {
        self.index.size().saturating_sub(self.held_bytes())
    }

    fn write_error(&self, error: std::io::Error) -> StoreError {
        self.dir.error_for("write", &self.dir.partial(&self.id()), error, self.missing_bytes())
    }
}

impl State {
    fn is_complete(&self) -> bool {
        matches!(self.phase, Phase::Complete | Phase::Lent(_) | Phase::Forgotten { complete: true })
    }

    fn holds(&self, index: &BlobIndex, range: Range<u64>) -> bool {
        if range.start > range.end || range.end > index.size() {
            return false;
        }
        if self.have.is_full() || range.is_empty() {
            return true;
        }
        let run = index.covering(range);
        self.have.has_all(run.first..run.first.saturating_add(run.count))
    }
}

/// Sets the mode of a blob's file. The mode of a device is not changed.
pub(super) fn set_mode(file: &File, mode: u32) -> std::io::Result<()> {
    if file.metadata()?.is_file() { file.set_permissions(Permissions::from_mode(mode)) } else { Ok(()) }
}

fn bytes_of(index: &BlobIndex, have: &Bitfield) -> u64 {
    have.runs().map(|run| index.offset(run.end) - index.offset(run.start)).sum()
}

impl std::fmt::Debug for Blob {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Blob({:?}, {:?})", self.id(), self.state.lock().have)
    }
}
