//! Texts that people and other programs write.

use std::fs::File;
use std::io::Write;
use std::time::{Duration, SystemTime};

use image::oci::Platform;
use linux::pstore::Crash;
use model::secrets;

/// Longest input (bytes). The time for the arguments and the script of a foreign image grows with the square of it.
const MAX_TEXT: usize = 2048;

/// The first byte chooses the parser, and the rest is its text.
pub(crate) fn run(bytes: &[u8]) -> Option<()> {
    let (&parser, text) = bytes.split_first()?;
    if text.len() > MAX_TEXT {
        return None;
    }
    match parser {
        b'a' => image::fuzz::foreign_arguments(&String::from_utf8_lossy(text)),
        b'c' => crash(text),
        b'f' => file_with_secret(text),
        b'p' => platform(&String::from_utf8_lossy(text)),
        b's' => image::fuzz::foreign_script(&String::from_utf8_lossy(text)),
        _ => None,
    }
}

/// Reads the log of a crashed kernel. Each part is a record of pstore.
fn crash(bytes: &[u8]) -> Option<()> {
    let directory = tempfile::tempdir().unwrap();
    for (number, record) in crate::parts(bytes).into_iter().take(4).enumerate() {
        let mut file = File::create(directory.path().join(format!("dmesg-efi-{number}"))).unwrap();
        file.write_all(record).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(number as u64)).unwrap();
    }
    let crash = Crash::last(directory.path(), SystemTime::UNIX_EPOCH)?;
    assert!(crash.lines.iter().all(|line| !line.contains('\n')));
    Some(())
}

/// Searches a file for secrets. The first line is its path. A secret must be in one of the file's lines.
fn file_with_secret(bytes: &[u8]) -> Option<()> {
    let end = memchr::memchr(b'\n', bytes)?;
    let path = String::from_utf8_lossy(&bytes[..end]);
    let content = &bytes[end + 1..];
    // With a compressed file, `find_unpacked` would start a program.
    let is_utf16 = matches!(content, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]);
    let found =
        if is_utf16 { secrets::find_unpacked(&path, content)? } else { secrets::find(&path, content)? };
    let lines = 1 + memchr::memchr_iter(b'\n', content).count();
    assert!((1..=lines).contains(&found.line), "{found:?}");
    Some(())
}

/// Parses the platform of a container image. It must survive a round trip.
fn platform(text: &str) -> Option<()> {
    let platform: Platform = text.parse().ok()?;
    assert_eq!(platform.to_string().parse::<Platform>(), Ok(platform));
    Some(())
}
