//! Unpacks a squashfs while its bytes arrive.
//!
//! A *piece* is one stored block of content. A *portion* is the unit of work of a thread, usually a few adjacent pieces.
//! Pieces are written in the order in which they arrive, on all processors. A file gets its owner, mode, attributes and
//! time with its last piece, a directory after its contents. After an error the caller removes the unfinished tree.
//!
//! Threads: one for each processor; they end before [`unpack`] returns. The calling thread waits for bytes and queues
//! work, at most `AHEAD` portions for each thread.

use std::fs::{self, File, FileTimes, OpenOptions};
use std::io;
use std::num::NonZero;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt, lchown, symlink};
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::libc::O_NOFOLLOW;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::stat::{Mode, SFlag, mknod};
use nix::sys::time::{TimeVal, TimeValLike};
use parking_lot::Mutex;
use zstd::bulk::Decompressor;

use super::holes::data_runs;
use super::tree::{Entry, Node, Part, Piece, Tree};
use super::{Source, SquashfsError};

/// Size of a portion in squashfs bytes. A portion waits for all its bytes, so small ones start sooner.
const PORTION: u64 = 64 << 10;
/// Number of entries in a [`WorkItem::Empty`].
const EMPTY: usize = 256;
/// Queued portions for each thread.
const AHEAD: usize = 2;
/// Maximum number of threads: more would wait for memory, not for processors.
const MAX_THREADS: usize = 32;

/// Work for one thread.
enum WorkItem {
    /// Entries without content.
    Empty(Range<usize>),
    /// Adjacent pieces.
    Pieces(Range<usize>),
}

/// Unpacks `tree` into the empty directory `to`, with content from `source`.
/// `done` counts the bytes written. Returns the processor time of all threads together.
///
/// # Errors
/// If the squashfs is damaged or a file cannot be made. All threads have ended by then.
pub fn unpack(tree: &Tree, source: &impl Source, to: &Path, done: &AtomicU64) -> anyhow::Result<Duration> {
    for entry in tree.directories.iter().skip(1) {
        let full = to.join(&entry.path);
        fs::create_dir(&full).map_err(unpack_error(&full))?;
    }
    let worked = Work::new(tree, source, to, done).run()?;
    for (name, first) in &tree.links {
        let full = to.join(name);
        let first = tree.entries.get(*first).ok_or(SquashfsError::Damaged("a link"))?;
        fs::hard_link(to.join(&first.path), &full).map_err(unpack_error(&full))?;
    }
    // Deepest first: later changes in a directory would change its time.
    for entry in tree.directories.iter().rev() {
        let full = to.join(&entry.path);
        finish(entry, &full).map_err(unpack_error(&full))?;
    }
    Ok(worked)
}

fn unpack_error(path: &Path) -> impl Fn(io::Error) -> anyhow::Error {
    move |source| anyhow::Error::new(source).context(format!("cannot unpack {}", path.display()))
}

/// Sets owner, mode, attributes and time of a file whose content is complete.
fn finish(entry: &Entry, full: &Path) -> io::Result<()> {
    lchown(full, Some(entry.owner), Some(entry.group))?;
    if !matches!(entry.node, Node::Symlink(_)) {
        // After the owner: changing it clears the setuid bit.
        fs::set_permissions(full, fs::Permissions::from_mode(entry.mode.into()))?;
    }
    // Also after the owner: changing it removes capabilities.
    for (name, value) in &entry.attributes {
        match xattr::set(full, name, value) {
            // A tmpfs has no such attributes before Linux 6.6. They grant nothing, unlike the others.
            Err(error)
                if error.kind() == io::ErrorKind::Unsupported
                    && name.as_encoded_bytes().starts_with(b"user.") => {}
            done => done?,
        }
    }
    let modified = UNIX_EPOCH + Duration::from_secs(entry.modified.into());
    fs::set_times_nofollow(full, FileTimes::new().set_accessed(modified).set_modified(modified))
}

/// State shared by the threads.
struct Work<'a, S> {
    tree: &'a Tree,
    source: &'a S,
    to: &'a Path,
    done: &'a AtomicU64,
    /// Number of pieces of each entry that are not written yet.
    left: Vec<AtomicU32>,
    /// Processor time in microseconds.
    worked: AtomicU64,
    /// The first error.
    failure: OnceLock<anyhow::Error>,
}

impl<'a, S: Source> Work<'a, S> {
    fn new(tree: &'a Tree, source: &'a S, to: &'a Path, done: &'a AtomicU64) -> Self {
        let pieces = |entry: &Entry| match entry.node {
            Node::File { pieces, .. } => pieces,
            _ => 0,
        };
        Self {
            tree,
            source,
            to,
            done,
            left: tree.entries.iter().map(|entry| AtomicU32::new(pieces(entry))).collect(),
            worked: AtomicU64::new(0),
            failure: OnceLock::new(),
        }
    }

    fn run(self) -> anyhow::Result<Duration> {
        let threads = thread::available_parallelism().map_or(1, NonZero::get).min(MAX_THREADS);
        let (sender, receiver) = sync_channel(threads * AHEAD);
        let receiver = Mutex::new(receiver);
        let queued = thread::scope(|scope| {
            for _ in 0..threads {
                scope.spawn(|| Worker::new(&self).take(&receiver));
            }
            let queued = self.queue(&sender);
            // The threads end when the queue is closed and empty.
            drop(sender);
            queued
        });
        match self.failure.into_inner() {
            Some(failure) => Err(failure),
            None => queued.map(|()| Duration::from_micros(self.worked.into_inner())),
        }
    }

    /// Queues all portions, each when its bytes have arrived.
    fn queue(&self, portions: &SyncSender<WorkItem>) -> anyhow::Result<()> {
        // The threads empty the queue even after a failure, so sending does not block.
        for first in (0..self.tree.entries.len()).step_by(EMPTY) {
            let _ = portions.send(WorkItem::Empty(first..self.tree.entries.len().min(first + EMPTY)));
        }
        let mut waiting = split(&self.tree.pieces);
        while !waiting.is_empty() && self.failure.get().is_none() {
            waiting.retain(|(bytes, pieces)| {
                let ready = self.source.holds(bytes.clone());
                if ready {
                    let _ = portions.send(WorkItem::Pieces(pieces.clone()));
                }
                !ready
            });
            if !waiting.is_empty() {
                self.source.wait().map_err(SquashfsError::from)?;
            }
        }
        Ok(())
    }
}

/// Splits pieces into portions of adjacent ones. Returns the bytes that each portion needs, and its pieces.
fn split(pieces: &[Piece]) -> Vec<(Range<u64>, Range<usize>)> {
    let mut portions: Vec<(Range<u64>, Range<usize>)> = Vec::new();
    for (number, piece) in pieces.iter().enumerate() {
        let end = piece.start + u64::from(piece.length);
        match portions.last_mut() {
            Some((bytes, numbers)) if end.saturating_sub(bytes.start) <= PORTION => {
                bytes.end = bytes.end.max(end);
                numbers.end = number + 1;
            }
            _ => portions.push((piece.start..end, number..number + 1)),
        }
    }
    portions
}

/// A thread that unpacks.
struct Worker<'a, S> {
    work: &'a Work<'a, S>,
    stored: Vec<u8>,
    content: Vec<u8>,
    /// The last file, as its next piece often follows.
    open: Option<OpenFile>,
}

/// A file that is being written.
struct OpenFile {
    entry: usize,
    file: File,
    /// The range that was written since it was opened.
    written: Range<u64>,
}

impl Drop for OpenFile {
    /// Flushes and drops the cached pages, so that on zram all threads compress, instead of one at the end.
    fn drop(&mut self) {
        let number = |number| i64::try_from(number).unwrap_or(0);
        let from = number(self.written.start);
        let length = number(self.written.end - self.written.start);
        let _ = posix_fadvise(self.file.as_fd(), from, length, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
    }
}

impl<'a, S: Source> Worker<'a, S> {
    fn new(work: &'a Work<'a, S>) -> Self {
        let content = Vec::with_capacity(work.tree.block_size as usize);
        Self { work, stored: Vec::new(), content, open: None }
    }

    fn take(mut self, portions: &Mutex<Receiver<WorkItem>>) {
        loop {
            let portion = portions.lock().recv();
            let Ok(portion) = portion else { break };
            // After a failure the queue is only emptied.
            if self.work.failure.get().is_none()
                && let Err(error) = self.unpack(portion)
            {
                self.work.failure.get_or_init(|| error);
            }
        }
        self.work.worked.fetch_add(processor_time(), Ordering::Relaxed);
    }

    fn unpack(&mut self, portion: WorkItem) -> anyhow::Result<()> {
        match portion {
            WorkItem::Empty(numbers) => {
                for entry in self.work.tree.entries.get(numbers).unwrap_or_default() {
                    let full = self.work.to.join(&entry.path);
                    make_empty(entry, &full).map_err(unpack_error(&full))?;
                }
            }
            WorkItem::Pieces(numbers) => {
                let mut decompressor = Decompressor::new().map_err(SquashfsError::from)?;
                for piece in self.work.tree.pieces.get(numbers).unwrap_or_default() {
                    self.load(piece, &mut decompressor).map_err(SquashfsError::from)?;
                    for part in &piece.parts {
                        self.write(part)?;
                    }
                }
                self.open = None;
            }
        }
        Ok(())
    }

    /// Reads and decompresses a piece.
    fn load(&mut self, piece: &Piece, decompressor: &mut Decompressor<'_>) -> io::Result<()> {
        self.stored.resize(piece.length as usize, 0);
        self.work.source.read(&mut self.stored, piece.start)?;
        if piece.packed {
            self.content.clear();
            decompressor.decompress_to_buffer(&self.stored, &mut self.content)?;
        } else {
            self.content.clone_from(&self.stored);
        }
        Ok(())
    }

    fn write(&mut self, part: &Part) -> anyhow::Result<()> {
        let work = self.work;
        let entry =
            work.tree.entries.get(part.entry).ok_or(SquashfsError::Damaged("a piece without a file"))?;
        let from = part.from as usize;
        let content = self.content.get(from..from + part.length as usize);
        let content = content.ok_or(SquashfsError::Damaged("a piece is too short"))?;
        let full = work.to.join(&entry.path);
        let mut write = || {
            let open = match &mut self.open {
                Some(open) if open.entry == part.entry => open,
                other => {
                    let written = part.at..part.at;
                    other.insert(OpenFile { entry: part.entry, file: create(&full)?, written })
                }
            };
            for (offset, run) in data_runs(content) {
                open.file.write_all_at(run, part.at + offset)?;
            }
            open.written.start = open.written.start.min(part.at);
            open.written.end = open.written.end.max(part.at + u64::from(part.length));
            work.done.fetch_add(part.length.into(), Ordering::Relaxed);
            let left = work.left.get(part.entry).map(|left| left.fetch_sub(1, Ordering::AcqRel));
            if left == Some(1) { complete(entry, &open.file, &full) } else { Ok(()) }
        };
        write().map_err(unpack_error(&full))
    }
}

/// Returns the processor time of this thread in microseconds.
fn processor_time() -> u64 {
    let micros = |time: TimeVal| u64::try_from(time.num_microseconds()).unwrap_or(0);
    getrusage(UsageWho::RUSAGE_THREAD)
        .map_or(0, |usage| micros(usage.user_time()) + micros(usage.system_time()))
}

/// Opens a file for writing; the first thread creates it.
fn create(full: &Path) -> io::Result<File> {
    OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .custom_flags(O_NOFOLLOW)
        .open(full)
}

/// Completes a file after its last piece.
fn complete(entry: &Entry, file: &File, full: &Path) -> io::Result<()> {
    if let Node::File { size, .. } = entry.node {
        file.set_len(size)?;
    }
    finish(entry, full)
}

/// Makes a file without content. Other files are made with their first piece.
fn make_empty(entry: &Entry, full: &Path) -> io::Result<()> {
    let device = |kind, number| mknod(full, kind, Mode::empty(), number);
    match &entry.node {
        Node::File { pieces: 0, .. } => return complete(entry, &create(full)?, full),
        Node::File { .. } | Node::Directory => return Ok(()),
        Node::Symlink(target) => symlink(target, full)?,
        Node::Block(number) => device(SFlag::S_IFBLK, *number)?,
        Node::Character(number) => device(SFlag::S_IFCHR, *number)?,
        Node::Fifo => device(SFlag::S_IFIFO, 0)?,
        Node::Socket => device(SFlag::S_IFSOCK, 0)?,
    }
    finish(entry, full)
}
