//! Reads the log that a crashed kernel has left in the firmware (Documentation/ABI/testing/pstore).
//!
//! The kernel saves the end of its log as a dump of several records. Each is a file `dmesg-BACKEND-ID` with the time
//! at which it was written, and begins with a line like `Panic#1 Part2`. Part 1 has the last messages. The ids differ
//! between backends, so only those lines and times tell which records belong together.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

/// Where the filesystem is mounted.
pub const MOUNT_POINT: &str = "/sys/fs/pstore";
/// The reasons of dumps that mean a crash. A kernel may be set to save its log at each shutdown too.
const CRASHES: [&str; 2] = ["Panic", "Oops"];

/// The last crash of this machine's kernel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Crash {
    /// Seconds from the crash to the start of the running kernel. Unlike a date, this stays true if the clock is set.
    seconds_before_start: i64,
    /// The end of the kernel's log, as `dmesg` prints it.
    pub lines: Vec<String>,
}

impl Crash {
    /// Returns the last crash of which `directory` has records. `started` is when the running kernel booted.
    pub fn last(directory: &Path, started: SystemTime) -> Option<Self> {
        let records: Vec<Record> = files(directory).iter().filter_map(|path| Record::read(path)).collect();
        // The kernel writes part 1 first. Slow firmware takes many seconds for the rest.
        let firsts = records.iter().filter(|record| record.part == 1);
        let newest = firsts.max_by_key(|record| (record.time, record.count))?;
        let mut parts = BTreeMap::new();
        for record in &records {
            if record.count == newest.count && record.time >= newest.time {
                parts.insert(record.part, record.text.as_str());
            }
        }
        let lines = parts.values().rev().flat_map(|text| text.lines());
        Some(Self {
            seconds_before_start: seconds(started) - seconds(newest.time),
            lines: lines.map(|line| without_level(line).to_owned()).collect(),
        })
    }

    /// Returns how long ago it was, if the kernel has run for `uptime`.
    pub fn age(&self, uptime: Duration) -> Duration {
        Duration::from_secs(uptime.as_secs().saturating_add_signed(self.seconds_before_start))
    }
}

/// Returns the files in `directory` that have parts of a kernel's log. Removing one erases it from the firmware.
pub fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with("dmesg-"))
        .map(|entry| entry.path())
        .collect()
}

/// A part of the dump of a crash.
struct Record {
    time: SystemTime,
    /// Counts the dumps of one kernel: a panic may follow an oops.
    count: u32,
    part: u32,
    text: String,
}

impl Record {
    /// Returns `None` for other dumps, and for a record that this kernel could not decompress (`*.enc.z`).
    fn read(path: &Path) -> Option<Self> {
        let content = String::from_utf8_lossy(&fs::read(path).ok()?).into_owned();
        let (head, text) = content.split_once('\n')?;
        let (_, numbers) = head.split_once('#').filter(|(reason, _)| CRASHES.contains(reason))?;
        let (count, part) = numbers.split_once(" Part")?;
        Some(Self {
            time: fs::metadata(path).ok()?.modified().ok()?,
            count: count.parse().ok()?,
            part: part.parse().ok()?,
            text: text.to_owned(),
        })
    }
}

fn seconds(time: SystemTime) -> i64 {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs().cast_signed()
}

/// Removes the `<6>` at the start of a message.
fn without_level(line: &str) -> &str {
    let split = line.strip_prefix('<').and_then(|rest| rest.split_once('>'));
    split.filter(|(level, _)| level.parse::<u16>().is_ok()).map_or(line, |(_, message)| message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
    }

    #[test]
    fn the_parts_of_the_last_crash_are_joined_in_the_order_of_the_log() {
        let directory = tempfile::tempdir().unwrap();
        let put = |name: &str, seconds, content: &[u8]| {
            let path = directory.path().join(name);
            fs::write(&path, content).unwrap();
            fs::File::open(path).unwrap().set_modified(at(seconds)).unwrap();
        };
        let last = || Crash::last(directory.path(), at(5_099));
        put("dmesg-efi-1.enc.z", 9_000, b"\xc5\x96\xff");
        put("dmesg-efi-2", 9_000, b"Shutdown#1 Part1\n<6>a reboot\n");
        put("console-ramoops-0", 9_000, b"Panic#1 Part1\nthe console\n");
        assert_eq!(last(), None);

        put("dmesg-erst-9", 1_000, b"Panic#2 Part3\n<6>an earlier boot\n");
        put("dmesg-erst-8", 4_999, b"Oops#1 Part4\n<6>the oops before the panic\n");
        put("dmesg-erst-3", 4_999, b"Panic#2 Part1\n<0>[ 3.0] third\n<0>[ 4.0] <fourth>\n");
        put("dmesg-erst-5", 4_999, b"Panic#2 Part2\n<14>[ 2.0] second");
        put("dmesg-erst-4", 5_040, b"Panic#2 Part10\n<TASK>\n");
        let crash = last().unwrap();
        assert_eq!(crash.lines, ["<TASK>", "[ 2.0] second", "[ 3.0] third", "[ 4.0] <fourth>"]);
        assert_eq!(crash.age(Duration::from_secs(40)), Duration::from_secs(140));
    }
}
