//! Writes the content of files, block by block, in the order in which it arrives.
//!
//! A block of zeros becomes a hole. A file that equals an earlier one is overwritten by the next, and shares the blocks
//! of that earlier one. A block that equals an earlier one is read back from the output, and not compressed again.

use std::collections::{HashMap, HashSet, VecDeque};
use std::fs::File;
use std::io::{self, BufWriter, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;

use super::earlier::Earlier;
use super::workers::{Block, Ticket, Workers};
use super::{BLOCK, Packed};
use crate::squashfs::inode::PLAIN;

/// Limit of the queued bytes: an amount for each worker, plus a reserve so that small files can pass a slow block.
const WAITING_PER_WORKER: usize = 4 * BLOCK;
const WAITING_BEYOND: usize = 32 * BLOCK;
/// Maximum number of queued steps. Each takes memory, however small its block is.
const MAX_STEPS: usize = 4096;

/// The location of a file's content.
#[derive(Debug, Default)]
pub(super) struct Extent {
    pub(super) size: u64,
    /// Offset of its first block; the others follow.
    pub(super) start: u64,
    /// Bytes of its holes.
    pub(super) holes: u64,
    /// Stored length of each block, with [`PLAIN`] if it is not compressed; 0 for a hole.
    pub(super) blocks: Vec<u32>,
}

/// What is written next.
enum Step {
    /// A block of this many bytes.
    Block(usize, Ticket),
    /// A block of this many bytes that equals the earlier block with this hash.
    Duplicate(usize, blake3::Hash),
    Hole(usize),
    EndOfFile,
}

/// The content, once all of it is written.
pub(super) struct Written {
    pub(super) file: File,
    /// The offset behind the last block.
    pub(super) end: u64,
    pub(super) files: Vec<Extent>,
    pub(super) packed: Packed,
}

/// Cuts files into blocks, and passes these through the workers to the output.
pub(super) struct Content {
    workers: Workers,
    /// Number of files that have begun.
    count: usize,
    /// Whether the last of them has not ended.
    is_open: bool,
    /// The bytes of its next block.
    block: Vec<u8>,
    steps: VecDeque<Step>,
    /// Bytes of the blocks in `steps`.
    waiting: usize,
    /// The hashes of the blocks that were sent to the workers. The set stays empty if the output file is write-only.
    submitted: HashSet<blake3::Hash>,
    is_readable: bool,
    out: Output,
}

impl Content {
    /// Starts the content behind `head` in `file`.
    pub(super) fn new(file: File, head: &[u8], level: i32, earlier: Option<Earlier>) -> io::Result<Self> {
        let is_readable = file.read_at(&mut [0], 0).is_ok();
        Ok(Self {
            submitted: HashSet::new(),
            is_readable,
            workers: Workers::start(level, earlier, MAX_STEPS)?,
            count: 0,
            is_open: false,
            block: Vec::with_capacity(BLOCK),
            steps: VecDeque::new(),
            waiting: 0,
            out: Output::new(file, head)?,
        })
    }

    /// Begins a file after the last one has ended, and returns its index in [`Written::files`].
    pub(super) fn begin_file(&mut self) -> usize {
        self.is_open = true;
        self.count += 1;
        self.count - 1
    }

    /// Appends as many `bytes` to the current file as fit into its current block, and returns their number.
    pub(super) fn append(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.is_open {
            return Err(io::Error::other("only a regular file has content"));
        }
        let taken = bytes.len().min(BLOCK - self.block.len());
        self.block.extend_from_slice(&bytes[..taken]);
        if self.block.len() == BLOCK {
            self.end_block()?;
        }
        Ok(taken)
    }

    /// Ends the current file, if there is one.
    pub(super) fn end_file(&mut self) -> io::Result<()> {
        if !self.is_open {
            return Ok(());
        }
        self.is_open = false;
        if !self.block.is_empty() {
            self.end_block()?;
        }
        self.queue(Step::EndOfFile)
    }

    /// Writes all that still waits.
    pub(super) fn finish(mut self) -> io::Result<Written> {
        self.end_file()?;
        while !self.steps.is_empty() {
            self.write_oldest()?;
        }
        let Output { file, end, files, packed, .. } = self.out;
        let file = file.into_inner().map_err(io::IntoInnerError::into_error)?;
        Ok(Written { file, end, files, packed })
    }

    fn end_block(&mut self) -> io::Result<()> {
        let length = self.block.len();
        let step = if is_zero(&self.block) { Step::Hole(length) } else { self.compress()? };
        self.block.clear();
        self.queue(step)
    }

    /// Sends the current block to the workers, unless an equal block was sent before.
    fn compress(&mut self) -> io::Result<Step> {
        let length = self.block.len();
        let hash = blake3::hash(&self.block);
        if self.is_readable && !self.submitted.insert(hash) {
            return Ok(Step::Duplicate(length, hash));
        }
        self.waiting += length;
        Ok(Step::Block(length, self.workers.submit(hash, self.block.clone())?))
    }

    /// Adds a step, and waits until there is room for another.
    fn queue(&mut self, step: Step) -> io::Result<()> {
        self.steps.push_back(step);
        let most = self.workers.count() * WAITING_PER_WORKER + WAITING_BEYOND;
        while self.waiting > most || self.steps.len() >= MAX_STEPS {
            self.write_oldest()?;
        }
        Ok(())
    }

    fn write_oldest(&mut self) -> io::Result<()> {
        match self.steps.pop_front() {
            Some(Step::Block(length, ticket)) => {
                self.waiting -= length;
                self.out.block(length as u64, &ticket.wait()?)?;
            }
            Some(Step::Duplicate(length, hash)) => {
                let block = self.out.read_back(hash)?;
                self.out.block(length as u64, &block)?;
            }
            Some(Step::Hole(length)) => self.out.hole(length as u64),
            Some(Step::EndOfFile) => self.out.end_file()?,
            None => {}
        }
        Ok(())
    }
}

fn is_zero(bytes: &[u8]) -> bool {
    let (words, rest) = bytes.as_chunks::<16>();
    words.iter().all(|word| u128::from_ne_bytes(*word) == 0) && rest.iter().all(|byte| *byte == 0)
}

/// The first copy of a block in the output. Its file equals no earlier one, so it is never overwritten.
#[derive(Clone, Copy)]
struct BlockLocation {
    start: u64,
    length: usize,
    is_reused: bool,
}

/// The squashfs as far as it is written.
struct Output {
    file: BufWriter<File>,
    end: u64,
    files: Vec<Extent>,
    /// The file being written.
    current: Extent,
    /// Computes the hash of `current` from the hashes of its blocks.
    hasher: blake3::Hasher,
    /// The offset of the first block of each distinct file, by the file's hash.
    known: HashMap<blake3::Hash, u64>,
    /// The blocks by the hashes of their content.
    places: HashMap<blake3::Hash, BlockLocation>,
    packed: Packed,
}

impl Output {
    fn new(file: File, head: &[u8]) -> io::Result<Self> {
        let mut file = BufWriter::with_capacity(2 * BLOCK, file);
        file.write_all(head)?;
        let end = head.len() as u64;
        Ok(Self {
            file,
            end,
            files: Vec::new(),
            current: Extent { start: end, ..Extent::default() },
            hasher: blake3::Hasher::new(),
            known: HashMap::new(),
            places: HashMap::new(),
            packed: Packed::default(),
        })
    }

    fn read_back(&mut self, hash: blake3::Hash) -> io::Result<Block> {
        let BlockLocation { start, length, is_reused } =
            *self.places.get(&hash).ok_or(io::ErrorKind::NotFound)?;
        self.file.flush()?;
        let mut stored = vec![0; length];
        self.file.get_ref().read_exact_at(&mut stored, start)?;
        Ok(Block { hash, stored, is_reused })
    }

    fn block(&mut self, length: u64, block: &Block) -> io::Result<()> {
        let place = BlockLocation { start: self.end, length: block.stored.len(), is_reused: block.is_reused };
        self.places.entry(block.hash).or_insert(place);
        self.file.write_all(&block.stored)?;
        self.end += block.stored.len() as u64;
        self.hasher.update(block.hash.as_bytes());
        self.current.size += length;
        let flag = if block.stored.len() as u64 == length { PLAIN } else { 0 };
        self.current.blocks.push(block.stored.len() as u32 | flag);
        if block.is_reused {
            self.packed.reused += length;
        } else {
            self.packed.compressed += length;
        }
        Ok(())
    }

    /// Adds a hole to the current file. Holes are not hashed: files with equal blocks share them, wherever their holes are.
    fn hole(&mut self, length: u64) {
        self.current.size += length;
        self.current.holes += length;
        self.current.blocks.push(0);
    }

    fn end_file(&mut self) -> io::Result<()> {
        let mut file = std::mem::take(&mut self.current);
        let first = *self.known.entry(self.hasher.finalize()).or_insert(file.start);
        // The file is a duplicate: seek back, so that the next file overwrites its blocks.
        if first != file.start {
            self.end = self.file.seek(SeekFrom::Start(file.start))?;
            file.start = first;
        }
        file.blocks.shrink_to_fit();
        self.files.push(file);
        self.hasher.reset();
        self.current.start = self.end;
        Ok(())
    }
}
