//! Unpacks a compressed file, so that it can be searched.

use std::io::{Read, Seek, Write};
use std::process::{Command, Stdio};

use linux::file_head::is_zstd;

/// How much of a compressed file is searched, in bytes.
const MAX_UNPACKED: u64 = 64 << 20;

/// Returns the beginning of a compressed file's content, if this computer can unpack it.
pub fn unpack(content: &[u8]) -> Option<Vec<u8>> {
    if is_zstd(content) {
        return Some(read(zstd::Decoder::new(content).ok()?));
    }
    let program = match content {
        [0x1f, 0x8b, ..] => "gzip",
        [0xfd, b'7', b'z', b'X', b'Z', ..] => "xz",
        [b'B', b'Z', b'h', b'1'..=b'9', b'1', b'A', b'Y', ..] => "bzip2",
        _ => return None,
    };
    let mut file = tempfile::tempfile().ok()?;
    file.write_all(content).and_then(|()| file.rewind()).ok()?;
    let mut command = Command::new(program);
    let mut child =
        command.arg("-dc").stdin(file).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().ok()?;
    // Closing the pipe ends the program.
    let unpacked = child.stdout.take().map(read);
    let _ = child.wait();
    unpacked
}

fn read(from: impl Read) -> Vec<u8> {
    let mut unpacked = Vec::new();
    // What precedes an error is searched as well.
    let _ = from.take(MAX_UNPACKED).read_to_end(&mut unpacked);
    unpacked
}
