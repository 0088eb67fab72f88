//! The log of a failed boot: the end of the kernel's log, which has the messages of the first stage too.
//!
//! The machine sends the log, compressed and in base64, as the query string of the HTTP request that reports the failure.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::secrets::Redactor;
use crate::text::Printable;

/// The beginning of the query.
const FIELD: &str = "log=";
/// Most bytes of a packed log. With the longest error, the request stays within the 8 KiB that nodes accept.
const MAX_PACKED: usize = 4800;
/// Most bytes of its text.
const MAX_TEXT: usize = 32 << 10;
/// Compression level. Higher ones gain little, and the machine may lack memory.
const LEVEL: i32 = 9;

/// Returns the index of the line at which a crash begins. A panic that follows an oops only says "Fatal exception".
pub fn start_of_crash(lines: &[String]) -> Option<usize> {
    const STARTS: [&str; 6] = [
        "] BUG: ",
        "] kernel BUG at ",
        "] Unable to handle kernel ",
        "] general protection fault",
        "] Oops: ",
        "] Kernel panic - ",
    ];
    lines.iter().position(|line| STARTS.iter().any(|start| line.contains(start)))
}

/// Returns the log of a crash without the secrets that can be recognised.
///
/// With `is_public`, also removes the kernel's addresses, and the lines before the crash, which reveal what users did.
pub fn of_crash(lines: &[String], is_public: bool) -> Vec<String> {
    let mut redactor = Redactor::default();
    redactor.add_command_lines(&lines.join("\n"));
    let first = if is_public { start_of_crash(lines).unwrap_or(lines.len().saturating_sub(1)) } else { 0 };
    let text = redactor.apply(&lines.split_at(first).1.join("\n"));
    text.lines().map(|line| if is_public { without_addresses(line) } else { line.to_owned() }).collect()
}

/// Replaces each number that is long enough for an address or the content of a register.
fn without_addresses(line: &str) -> String {
    const DIGITS: usize = 8;
    let mut result = String::new();
    for part in line.split_inclusive(|letter: char| !letter.is_ascii_alphanumeric()) {
        let word = part.trim_end_matches(|letter: char| !letter.is_ascii_alphanumeric());
        let digits = word.trim_start_matches("0x");
        let is_address = digits.len() >= DIGITS && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
        result.push_str(if is_address { "?" } else { word });
        result.push_str(part.split_at(word.len()).1);
    }
    result
}

/// Returns the query with as many of the last `lines` as fit.
pub fn query(mut lines: &[String]) -> String {
    loop {
        let text = lines.join("\n");
        let packed = (text.len() <= MAX_TEXT)
            .then(|| zstd::bulk::compress(text.as_bytes(), LEVEL).unwrap_or_default());
        match packed.filter(|packed| packed.len() <= MAX_PACKED) {
            Some(packed) => return format!("{FIELD}{}", URL_SAFE_NO_PAD.encode(packed)),
            None => lines = lines.split_at(lines.len().div_ceil(8)).1,
        }
    }
}

/// Returns the lines in a `query`, safe to print; `None` if it has no log.
pub fn lines(query: &str) -> Option<Vec<String>> {
    let packed = URL_SAFE_NO_PAD
        .decode(query.strip_prefix(FIELD)?)
        .ok()
        .filter(|packed| packed.len() <= MAX_PACKED)?;
    let text = zstd::bulk::decompress(&packed, MAX_TEXT).ok()?;
    Some(String::from_utf8_lossy(&text).lines().map(|line| Printable::line(line).to_string()).collect())
}

#[cfg(test)]
mod tests {
    use fabric::id::Hash;

    use super::*;

    #[test]
    fn a_long_log_keeps_its_end() {
        let all: Vec<String> =
            (0..2000_u32).map(|number| Hash::of(&number.to_be_bytes()).to_string()).collect();
        let query = query(&all);
        let kept = lines(&query).unwrap();
        assert!(query.len() <= 6404 && kept.len() > 100 && all.ends_with(&kept), "{} lines", kept.len());
    }

    #[test]
    fn what_a_stranger_sends_is_bounded_and_plain() {
        assert_eq!(lines(&query(&["a\x1b[2Jb".into()])).unwrap(), ["a [2Jb"]);
        let bomb = URL_SAFE_NO_PAD.encode(zstd::bulk::compress(&vec![b'a'; 1 << 20], LEVEL).unwrap());
        assert_eq!([lines(&format!("log={bomb}")), lines("log=%"), lines("")], [None, None, None]);
    }
}
