//! Reads an archive several times, and notices if it changes meanwhile.
//!
//! The file stays open, so renaming another file over it has no effect. If an external program decompresses the archive,
//! its output is cached in a temporary file (a "spool") for the later passes, as long as there is ample room.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use anyhow::{Context, ensure};
use linux::archive::Unpacked;

use super::{cannot_read, changed, rules};
use crate::tar::{Member, TarError, TarReader};

/// Bytes that are read and hashed at a time.
const PIECE: usize = 256 << 10;

/// A tar with a root, or a layer of a container image.
#[derive(Debug)]
pub(super) struct ArchiveFile {
    path: PathBuf,
    file: File,
    /// Whether it must end properly. Some tools leave the end mark of a layer out, but a layer has a digest.
    needs_end: bool,
    /// The file's length and modification time when it was opened.
    stamp: (u64, SystemTime),
    /// The hash of its content, once all of that was read.
    hash: OnceLock<blake3::Hash>,
    /// All of its content, if a pass has kept that.
    unpacked: OnceLock<Spool>,
}

fn stamp(file: &File) -> io::Result<(u64, SystemTime)> {
    let metadata = file.metadata()?;
    Ok((metadata.len(), metadata.modified()?))
}

impl ArchiveFile {
    pub(super) fn open(path: &Path, needs_end: bool) -> anyhow::Result<Self> {
        let unreadable = |source| cannot_read(path, source);
        let file = File::open(path).map_err(unreadable)?;
        let stamp = stamp(&file).map_err(unreadable)?;
        Ok(Self {
            path: path.to_owned(),
            file,
            needs_end,
            stamp,
            hash: OnceLock::new(),
            unpacked: OnceLock::new(),
        })
    }

    /// Begins to read it. The earlier reader must have been dropped, because they share a position.
    pub(super) fn read(&self) -> anyhow::Result<Archive<'_>> {
        let open = || {
            let mut file = self.unpacked.get().map_or(&self.file, |spool| &spool.file).try_clone()?;
            file.rewind()?;
            if self.unpacked.get().is_some() { Ok(Unpacked::Plain(file)) } else { Unpacked::rest_of(file) }
        };
        let content = open().with_context(|| self.unreadable())?;
        let is_slow = matches!(content, Unpacked::Program(..)) && self.hash.get().is_none();
        let hashed = HashingReader {
            content,
            hasher: blake3::Hasher::new(),
            spool: is_slow.then(|| Spool::new(&SPOOLED)).flatten(),
        };
        let reader = TarReader::new(BufReader::with_capacity(PIECE, hashed)).ignoring(rules::is_login_record);
        Ok(Archive { file: self, reader, count: 0 })
    }

    /// Fails if something has written to it since it was opened.
    pub(super) fn check_unchanged(&self) -> anyhow::Result<()> {
        ensure!(stamp(&self.file).with_context(|| self.unreadable())? == self.stamp, changed(&self.path));
        Ok(())
    }

    /// Returns the error for malformed content.
    pub(super) fn refuse(&self, source: TarError) -> anyhow::Error {
        anyhow::Error::new(source).context(format!("cannot use `{}`", self.path.display()))
    }

    fn unreadable(&self) -> String {
        format!("cannot read `{}`", self.path.display())
    }
}

/// The bytes in all spools of this process. A container image has a spool for each layer.
static SPOOLED: AtomicU64 = AtomicU64::new(0);

/// A temporary file with unpacked content.
#[derive(Debug)]
struct Spool {
    file: File,
    length: u64,
    /// The bytes in this spool and in the others, and their limit.
    total: &'static AtomicU64,
    limit: u64,
}

impl Spool {
    /// Creates a spool. All spools together use at most a quarter of the free space, because the directory may be in RAM.
    fn new(total: &'static AtomicU64) -> Option<Self> {
        let file = tempfile::tempfile().ok()?;
        let space = nix::sys::statvfs::fstatvfs(&file).ok()?;
        let free = space.blocks_available().saturating_mul(space.fragment_size());
        Some(Self { file, length: 0, total, limit: free.saturating_add(total.load(Ordering::Relaxed)) / 4 })
    }

    /// Appends `bytes`; `None` if they do not fit.
    fn with(mut self, bytes: &[u8]) -> Option<Self> {
        let length = bytes.len() as u64;
        self.length += length;
        let fits = self.total.fetch_add(length, Ordering::Relaxed) + length <= self.limit;
        (fits && self.file.write_all(bytes).is_ok()).then_some(self)
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        self.total.fetch_sub(self.length, Ordering::Relaxed);
    }
}

/// Hashes what is read.
pub(super) struct HashingReader {
    content: Unpacked,
    hasher: blake3::Hasher,
    spool: Option<Spool>,
}

impl Read for HashingReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.content.read(buffer)?;
        let bytes = buffer.get(..length).unwrap_or_default();
        self.hasher.update(bytes);
        self.spool = self.spool.take().and_then(|spool| spool.with(bytes));
        Ok(length)
    }
}

/// One pass over an archive.
pub(super) struct Archive<'a> {
    pub(super) file: &'a ArchiveFile,
    pub(super) reader: TarReader<BufReader<HashingReader>>,
    /// How many members were read.
    count: usize,
}

impl Archive<'_> {
    /// Returns the next member and its number.
    pub(super) fn next(&mut self) -> anyhow::Result<Option<(usize, Member)>> {
        let next = self.reader.next().map_err(|source| self.file.refuse(source))?;
        self.count += usize::from(next.is_some());
        Ok(next.map(|member| (self.count, member)))
    }

    /// Checks the end of the archive, and that this pass has seen the same bytes as the first.
    pub(super) fn finish(mut self) -> anyhow::Result<()> {
        let file = self.file;
        // The caller gives a better error for a file without members.
        let end = if file.needs_end && self.count > 0 { self.reader.check_end() } else { Ok(()) };
        let mut rest = self.reader.into_inner();
        io::copy(&mut rest, &mut io::sink()).with_context(|| file.unreadable())?;
        let HashingReader { content, hasher, spool } = rest.into_inner();
        content.finish().with_context(|| file.unreadable())?;
        end.map_err(|source| file.refuse(source))?;
        let hash = hasher.finalize();
        ensure!(*file.hash.get_or_init(|| hash) == hash, changed(&file.path));
        if let Some(spool) = spool {
            file.unpacked.get_or_init(|| spool);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spools_share_their_limit_and_give_back_what_they_took() {
        static TOTAL: AtomicU64 = AtomicU64::new(0);
        let spool = |length| {
            let mut spool = Spool::new(&TOTAL).unwrap();
            spool.limit = 100;
            spool.with(&vec![0; length])
        };
        let first = spool(60);
        assert!(first.is_some() && spool(60).is_none() && spool(40).is_some());
        drop(first);
        assert!(spool(100).is_some());
    }
}
