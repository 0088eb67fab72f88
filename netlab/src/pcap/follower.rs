//! Reads a capture file while tcpdump writes it.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use pcap_file::pcap::{PcapParseError, PcapParser};

use super::trace::Trace;
use crate::{Error, Result};

/// Bytes read at once.
const PIECE: u64 = 256 * 1024;

/// Longest record of a valid file: libpcap keeps at most this much of a frame.
const MAX_RECORD: usize = 256 * 1024;

/// A capture file and what was found in it so far.
pub(crate) struct Follower {
    path: PathBuf,
    file: Option<File>,
    parser: Option<PcapParser>,
    /// Bytes of a record whose end is still to come.
    buffer: Vec<u8>,
    trace: Trace,
}

impl Follower {
    /// Starts at the beginning of a file that need not exist yet.
    pub(crate) fn new(path: &Path) -> Follower {
        Follower { path: path.into(), file: None, parser: None, buffer: Vec::new(), trace: Trace::default() }
    }

    /// Returns what was found so far.
    pub(crate) fn trace(&self) -> &Trace {
        &self.trace
    }

    /// Reads what has been added to the file.
    ///
    /// # Errors
    /// When the file cannot be read, or is not a capture.
    pub(crate) fn read_new(&mut self) -> Result<()> {
        loop {
            let file = match &mut self.file {
                Some(file) => file,
                none => none.insert(File::open(&self.path).map_err(Error::file("open", &self.path))?),
            };
            let read = file.take(PIECE).read_to_end(&mut self.buffer);
            if read.map_err(Error::file("read", &self.path))? == 0 {
                return Ok(());
            }
            let rest = self.parse().map_err(|source| Error::Capture { path: self.path.clone(), source })?;
            self.buffer.drain(..self.buffer.len() - rest);
        }
    }

    /// Adds the complete records of the buffer to the trace. Returns how many bytes are left.
    fn parse(&mut self) -> std::result::Result<usize, PcapParseError> {
        let mut rest = self.buffer.as_slice();
        loop {
            let parsed = match &self.parser {
                None => PcapParser::new(rest).map(|(rest, parser)| {
                    self.parser = Some(parser);
                    rest
                }),
                Some(parser) => parser.next_packet(rest).map(|(rest, record)| {
                    self.trace.add(record.timestamp(), record.orig_len(), record.data());
                    rest
                }),
            };
            match parsed {
                Ok(after) => rest = after,
                Err(PcapParseError::IncompleteBuffer(needed, _)) if needed <= MAX_RECORD => {
                    return Ok(rest.len());
                }
                Err(error) => return Err(error),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::io::Write;
    use std::time::Duration;

    use pcap_file::pcap::{PcapPacket, PcapWriter};

    use super::*;
    use crate::pcap::packet::tests::{A, B, tcp};

    fn capture(frames: &[&[u8]]) -> Vec<u8> {
        let mut writer = PcapWriter::new(Vec::new()).unwrap();
        for frame in frames {
            let length = u32::try_from(frame.len()).unwrap();
            writer.write_packet(&PcapPacket::new(Duration::from_secs(1), length, *frame).unwrap()).unwrap();
        }
        writer.into_inner()
    }

    #[test]
    fn a_growing_file() {
        let whole = capture(&[&tcp((A, 80), (B, 5000), &[1; 100]), &tcp((A, 80), (B, 5000), &[1; 100])]);
        let (first, second) = whole.split_at(whole.len() - 50);
        let mut written = tempfile::NamedTempFile::new().unwrap();
        let mut follower = Follower::new(written.path());
        follower.read_new().unwrap();
        written.write_all(first).unwrap();
        follower.read_new().unwrap();
        assert_eq!(follower.trace().tcp_payload(A, B), 100);
        written.write_all(second).unwrap();
        follower.read_new().unwrap();
        assert_eq!(follower.trace().tcp_payload(A, B), 200);
    }

    #[test]
    fn garbage_and_damaged_records_are_errors() {
        let mut damaged = capture(&[b"frame"]);
        // The length of the record.
        damaged[24 + 8..24 + 12].fill(0xff);
        for bytes in [vec![b'x'; 100], damaged] {
            let mut written = tempfile::NamedTempFile::new().unwrap();
            written.write_all(&bytes).unwrap();
            let error = Follower::new(written.path()).read_new().unwrap_err();
            assert_matches!(error, Error::Capture { .. });
        }
        assert!(Follower::new(Path::new("/nowhere")).read_new().is_err());
    }
}
