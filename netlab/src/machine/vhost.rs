//! Requests of QEMU to a process that implements a device for it (vhost-user; QEMU, docs/interop/vhost-user.rst).

use std::fs::File;
use std::io::{self, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::os::unix::net::UnixStream;

use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};

/// Request number, flags, and length of the content: 32 bits each.
const HEADER: usize = 12;
/// Longest content: a table of [`MAX_FILES`] regions has 264 bytes.
const MAX_CONTENT: usize = 4096;
/// Maximum number of file descriptors in a request.
const MAX_FILES: usize = 8;
/// Flags of a reply: version 1, and the reply bit.
const REPLY_FLAGS: u32 = 0b101;

/// A request.
pub(super) struct Request {
    number: u32,
    /// The request's payload. Two numbers of 32 bits share a word.
    pub(super) words: Vec<u64>,
    pub(super) files: Vec<File>,
}

/// The type of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    GetFeatures,
    SetFeatures,
    SetMemory,
    SetQueueSize,
    SetQueueAddresses,
    SetQueueBase,
    GetQueueBase,
    SetQueueKick,
    SetQueueCall,
    GetProtocolFeatures,
    /// Any other request; it is ignored and gets no reply.
    Other,
}

impl Request {
    /// Waits for the next request; `None` if QEMU has ended.
    pub(super) fn receive(mut stream: &UnixStream) -> io::Result<Option<Request>> {
        let mut header = [0; HEADER];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_FILES))];
        let mut ancillary = RecvAncillaryBuffer::new(&mut space);
        let flags = RecvFlags::CMSG_CLOEXEC | RecvFlags::WAITALL;
        let received = recvmsg(stream, &mut [IoSliceMut::new(&mut header)], &mut ancillary, flags)?;
        if received.bytes < HEADER {
            return Ok(None);
        }
        let files = ancillary.drain().flat_map(|message| match message {
            RecvAncillaryMessage::ScmRights(files) => files.map(File::from).collect(),
            _ => Vec::new(),
        });
        let files = files.collect();
        let [number, _, length] = [0, 4, 8].map(|at| u32_at(&header, at));
        let mut content = vec![0; length as usize];
        if content.len() > MAX_CONTENT {
            return Err(io::ErrorKind::InvalidData.into());
        }
        stream.read_exact(&mut content)?;
        let words = content.as_chunks().0.iter().map(|word| u64::from_ne_bytes(*word)).collect();
        Ok(Some(Request { number, words, files }))
    }

    pub(super) fn kind(&self) -> Kind {
        match self.number {
            1 => Kind::GetFeatures,
            2 => Kind::SetFeatures,
            5 => Kind::SetMemory,
            8 => Kind::SetQueueSize,
            9 => Kind::SetQueueAddresses,
            10 => Kind::SetQueueBase,
            11 => Kind::GetQueueBase,
            12 => Kind::SetQueueKick,
            13 => Kind::SetQueueCall,
            15 => Kind::GetProtocolFeatures,
            _ => Kind::Other,
        }
    }

    /// Returns a word of the content; 0 beyond its end.
    pub(super) fn word(&self, at: usize) -> u64 {
        self.words.get(at).copied().unwrap_or_default()
    }

    /// Answers with one word.
    pub(super) fn answer(&self, mut stream: &UnixStream, word: u64) -> io::Result<()> {
        let header = [self.number, REPLY_FLAGS, 8].map(u32::to_ne_bytes);
        stream.write_all(&[header.as_flattened(), &word.to_ne_bytes()].concat())
    }
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    bytes.get(at..).and_then(<[u8]>::first_chunk).map_or(0, |bytes| u32::from_ne_bytes(*bytes))
}
