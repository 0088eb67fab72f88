//! Compresses blocks on all processors, unless an earlier squashfs has them.
//!
//! Threads: one for each processor. They take jobs from one bounded queue, and end when [`Workers`] is dropped.

use std::io;
use std::num::NonZero;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};

use parking_lot::Mutex;
use zstd::bulk::Compressor;

use super::earlier::Earlier;

/// Maximum number of threads. Each needs about 4 MB.
const MAX_THREADS: usize = 64;
/// A fast level that is tried first. A block that it cannot shrink is stored uncompressed. It adds 4 % to the time of level 15.
const TRIAL_LEVEL: i32 = 3;

/// A block that is ready to be written.
pub(super) struct Block {
    /// The hash of its content.
    pub(super) hash: blake3::Hash,
    /// The content, compressed if that makes it shorter.
    pub(super) stored: Vec<u8>,
    /// Whether it comes from the earlier squashfs.
    pub(super) is_reused: bool,
}

struct Job {
    hash: blake3::Hash,
    content: Vec<u8>,
    result: SyncSender<io::Result<Block>>,
}

/// The handle for the result of a submitted block.
pub(super) struct Ticket(Receiver<io::Result<Block>>);

impl Ticket {
    pub(super) fn wait(self) -> io::Result<Block> {
        self.0.recv().map_err(|_| stopped())?
    }
}

/// The threads.
pub(super) struct Workers {
    /// `None` while they end.
    jobs: Option<SyncSender<Job>>,
    threads: Vec<JoinHandle<()>>,
}

/// Returns how many threads to use.
pub(super) fn thread_count() -> usize {
    thread::available_parallelism().map_or(1, NonZero::get).min(MAX_THREADS)
}

impl Workers {
    /// Starts the threads with a queue for `most` jobs.
    pub(super) fn start(level: i32, earlier: Option<Earlier>, most: usize) -> io::Result<Self> {
        let (jobs, queue) = sync_channel(most);
        let queue = Arc::new(Mutex::new(queue));
        let earlier = earlier.map(Arc::new);
        let mut workers = Self { jobs: Some(jobs), threads: Vec::new() };
        for _ in 0..thread_count() {
            let trial = (level > TRIAL_LEVEL).then(|| Compressor::new(TRIAL_LEVEL)).transpose()?;
            let worker = Worker { compressor: Compressor::new(level)?, trial, earlier: earlier.clone() };
            let queue = queue.clone();
            workers.threads.push(thread::Builder::new().spawn(move || worker.run(&queue))?);
        }
        Ok(workers)
    }

    pub(super) fn count(&self) -> usize {
        self.threads.len()
    }

    pub(super) fn submit(&self, hash: blake3::Hash, content: Vec<u8>) -> io::Result<Ticket> {
        let (result, ticket) = sync_channel(1);
        let jobs = self.jobs.as_ref().ok_or_else(stopped)?;
        jobs.send(Job { hash, content, result }).map_err(|_| stopped())?;
        Ok(Ticket(ticket))
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.jobs = None;
        for thread in self.threads.drain(..) {
            // The ticket of its job has reported a panic.
            let _ = thread.join();
        }
    }
}

fn stopped() -> io::Error {
    io::Error::other("a thread that compresses has stopped")
}

struct Worker {
    compressor: Compressor<'static>,
    /// Compresses at `TRIAL_LEVEL`. `None` if the level of `compressor` is no higher.
    trial: Option<Compressor<'static>>,
    earlier: Option<Arc<Earlier>>,
}

impl Worker {
    fn run(mut self, queue: &Mutex<Receiver<Job>>) {
        loop {
            let Ok(job) = queue.lock().recv() else { return };
            // After an error elsewhere, the ticket is gone.
            let _ = job.result.send(self.block(job.hash, job.content));
        }
    }

    fn block(&mut self, hash: blake3::Hash, content: Vec<u8>) -> io::Result<Block> {
        if let Some(stored) = self.earlier.as_ref().and_then(|earlier| earlier.stored(&hash)) {
            return Ok(Block { hash, stored, is_reused: true });
        }
        if let Some(trial) = &mut self.trial
            && trial.compress(&content)?.len() >= content.len()
        {
            return Ok(Block { hash, stored: content, is_reused: false });
        }
        let compressed = self.compressor.compress(&content)?;
        let stored = if compressed.len() < content.len() { compressed } else { content };
        Ok(Block { hash, stored, is_reused: false })
    }
}
