//! Reads the file of one transfer in pieces, and formats each piece as DATA packets.
//!
//! Holds the pieces that the window touches, and reads one more ahead. Reads that miss the page cache go to the blocking
//! pool, so that a slow disk delays only the transfers that need it.

use std::collections::VecDeque;
use std::ops::{Range, RangeInclusive};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rustix::io::{IoSliceMut, ReadWriteFlags, preadv2};
use tokio::io::AsyncReadExt;
use tokio_util::task::AbortOnDropHandle;

use super::packet::{DATA_HEADER, data_header};
use crate::files::{FileBody, FileError, Slice};

/// Bytes read at once, rounded down to whole blocks: reading costs little beside sending, and 256 transfers hold 100
/// MiB at most.
const PIECE: u64 = 128 * 1024;

/// Longest wait for one piece: firmware gives up sooner.
const READ_DEADLINE: Duration = Duration::from_secs(20);

/// Consecutive DATA packets, ready to be sent.
type Packets = Vec<u8>;

pub(super) struct Reader {
    body: Arc<dyn FileBody>,
    len: u64,
    blksize: u64,
    blocks_per_piece: u64,
    /// Consecutive pieces by number.
    held: VecDeque<(u64, Packets)>,
    ahead: Option<(u64, AbortOnDropHandle<Result<Packets, FileError>>)>,
}

impl Reader {
    pub(super) fn new(body: Arc<dyn FileBody>, blksize: u16) -> Self {
        let blksize = u64::from(blksize).max(1);
        Self {
            len: body.len(),
            body,
            blksize,
            blocks_per_piece: (PIECE / blksize).max(1),
            held: VecDeque::new(),
            ahead: None,
        }
    }

    /// Returns the length of a full packet in bytes.
    pub(super) fn packet_len(&self) -> usize {
        self.blksize as usize + DATA_HEADER
    }

    /// Makes `blocks` available to [`Self::packets`] and drops those before them. Cancelling it loses nothing.
    pub(super) async fn load(&mut self, blocks: &RangeInclusive<u64>) -> Result<(), FileError> {
        let first = self.piece_of(*blocks.start());
        let last = self.piece_of(*blocks.end());
        // After a loss, the sender may go back to a piece that was dropped.
        if self.held.front().is_some_and(|(index, _)| *index > first) {
            self.held.clear();
        }
        while self.held.pop_front_if(|(index, _)| *index < first).is_some() {}
        let missing = self.held.back().map_or(first, |(index, _)| index + 1);
        for index in missing..=last {
            let (_, reading) =
                self.ahead.take_if(|(ahead, _)| *ahead == index).unwrap_or_else(|| (index, self.read(index)));
            let packets = match tokio::time::timeout(READ_DEADLINE, reading).await {
                Ok(read) => read.map_err(|error| FileError::Io(error.to_string()))??,
                Err(_) => {
                    return Err(FileError::Io(format!("no bytes within {} s", READ_DEADLINE.as_secs())));
                }
            };
            self.held.push_back((index, packets));
        }
        if self.ahead.is_none() && !self.range_of(last + 1).is_empty() {
            self.ahead = Some((last + 1, self.read(last + 1)));
        }
        Ok(())
    }

    /// Returns the packets of `blocks`, which must have been loaded last, as contiguous slices.
    /// All packets but the file's last have [`Self::packet_len`] bytes.
    pub(super) fn packets(&self, blocks: RangeInclusive<u64>) -> impl Iterator<Item = &[u8]> {
        let stride = self.packet_len();
        self.held.iter().filter_map(move |(index, packets)| {
            let before = index * self.blocks_per_piece;
            // Within a piece, so they fit a usize.
            let skip = (*blocks.start()).saturating_sub(before + 1) as usize * stride;
            let end = (*blocks.end()).saturating_sub(before) as usize * stride;
            packets.get(skip..end.min(packets.len())).filter(|packets| !packets.is_empty())
        })
    }

    fn piece_of(&self, block: u64) -> u64 {
        block.saturating_sub(1) / self.blocks_per_piece
    }

    fn range_of(&self, piece: u64) -> Range<u64> {
        let bytes = self.blocks_per_piece * self.blksize;
        let start = (piece * bytes).min(self.len);
        start..(start + bytes).min(self.len)
    }

    /// Begins to read a piece.
    fn read(&self, index: u64) -> AbortOnDropHandle<Result<Packets, FileError>> {
        let body = Arc::clone(&self.body);
        let range = self.range_of(index);
        let first = index * self.blocks_per_piece + 1;
        let blksize = self.blksize as usize;
        // A file whose length is a multiple of the block size ends with an empty block.
        let ends_empty =
            self.len.is_multiple_of(self.blksize) && self.piece_of(self.len / self.blksize + 1) == index;
        AbortOnDropHandle::new(tokio::spawn(async move {
            let bytes = if range.is_empty() { Bytes::new() } else { read(&*body, range).await? };
            let mut packets = Vec::with_capacity(bytes.len() + (bytes.len() / blksize + 1) * DATA_HEADER);
            let empty = ends_empty.then_some(&[][..]);
            for (block, payload) in (first..).zip(bytes.chunks(blksize).chain(empty)) {
                packets.extend(data_header(block));
                packets.extend(payload);
            }
            Ok(packets)
        }))
    }
}

/// Returns the bytes of `range`: all of them, or an error.
async fn read(body: &dyn FileBody, range: Range<u64>) -> Result<Bytes, FileError> {
    let io_error = |error: std::io::Error| FileError::Io(error.to_string());
    let length =
        usize::try_from(range.end - range.start).map_err(|error| FileError::Io(error.to_string()))?;
    match body.slice(range).await? {
        Slice::Bytes(bytes) if bytes.len() == length => Ok(bytes),
        Slice::Bytes(bytes) => Err(FileError::Io(format!("{} bytes instead of {length}", bytes.len()))),
        Slice::File { file, range } => {
            let mut buffer = vec![0; length];
            // Copying from the page cache costs less than waking another thread.
            let cached =
                preadv2(&file, &mut [IoSliceMut::new(&mut buffer)], range.start, ReadWriteFlags::NOWAIT);
            if cached == Ok(length) {
                return Ok(buffer.into());
            }
            let read = move || file.read_exact_at(&mut buffer, range.start).map(|()| buffer.into());
            tokio::task::spawn_blocking(read)
                .await
                .map_err(|error| FileError::Io(error.to_string()))?
                .map_err(io_error)
        }
        Slice::Stream(mut stream) => {
            let mut buffer = vec![0; length];
            stream.read_exact(&mut buffer).await.map_err(io_error)?;
            Ok(buffer.into())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

    use super::*;
    use crate::files::{DiskBody, MemoryBody};

    /// Reads all packets of `body` in windows.
    async fn all(body: Arc<dyn FileBody>, blksize: u16, window: u64) -> Vec<Vec<u8>> {
        let last = body.len() / u64::from(blksize) + 1;
        let mut reader = Reader::new(body, blksize);
        let stride = reader.packet_len();
        let mut packets = Vec::new();
        let mut next = 1;
        while next <= last {
            let blocks = next..=last.min(next + window - 1);
            next = blocks.end() + 1;
            reader.load(&blocks).await.unwrap();
            packets.extend(reader.packets(blocks).flat_map(|run| run.chunks(stride)).map(<[u8]>::to_vec));
        }
        packets
    }

    #[tokio::test]
    async fn files_of_all_shapes_become_packets() {
        for (len, blksize, window) in [
            (0, 512, 4),
            (511, 512, 1),
            (512, 512, 4),
            (300_000, 1468, 16),
            (1468 * 89 * 2, 1468, 64),
            (1468 * 89 * 2, 1468, 1),
            (300_000, 65_464, 3),
            (5000, 8, 64),
        ] {
            let content: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
            let file = tempfile::tempfile().unwrap();
            file.write_all_at(&content, 0).unwrap();
            let disk: Arc<dyn FileBody> = Arc::new(DiskBody::new(Arc::new(file)).unwrap());
            let memory: Arc<dyn FileBody> = Arc::new(MemoryBody(content.clone().into()));
            for body in [disk, memory] {
                let packets = all(body, blksize, window).await;
                assert_eq!(packets.len(), len / usize::from(blksize) + 1);
                let headers = packets.iter().map(|packet| &packet[..DATA_HEADER]);
                assert!((1..).map(data_header).zip(headers).all(|(wanted, header)| wanted == header));
                let joined: Vec<u8> =
                    packets.iter().flat_map(|packet| &packet[DATA_HEADER..]).copied().collect();
                assert!(joined == content, "{len} bytes in blocks of {blksize}, windows of {window}");
            }
        }
    }

    #[tokio::test]
    async fn blocks_of_an_earlier_piece_can_be_sent_again() {
        let mut reader = Reader::new(Arc::new(MemoryBody(vec![7; 400_000].into())), 1468);
        // A piece has 89 blocks. An ACK moves the window past the first piece, and then block 81 turns out to be lost.
        for blocks in [71..=134, 135..=139, 81..=144, 145..=208] {
            reader.load(&blocks).await.unwrap();
            let packets = reader.packets(blocks.clone()).flat_map(|run| run.chunks(reader.packet_len()));
            assert!(
                packets.map(|packet| &packet[..DATA_HEADER]).eq(blocks.clone().map(data_header)),
                "{blocks:?}"
            );
        }
    }

    #[tokio::test]
    async fn a_file_that_is_not_cached_is_read_from_the_disk() {
        let content: Vec<u8> = (0..PIECE).map(|at| (at % 251) as u8).collect();
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&content, 0).unwrap();
        file.sync_all().unwrap();
        posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED).unwrap();
        let body = DiskBody::new(Arc::new(file)).unwrap();
        assert!(read(&body, 0..PIECE).await.unwrap() == content);
    }

    #[tokio::test]
    async fn a_file_that_has_shrunk_is_an_error() {
        let file = Arc::new(tempfile::tempfile().unwrap());
        file.write_all_at(&[7; 1000], 0).unwrap();
        let body = DiskBody::new(Arc::clone(&file)).unwrap();
        file.set_len(600).unwrap();
        assert_matches!(read(&body, 0..1000).await, Err(FileError::Io(_)));
    }
}
