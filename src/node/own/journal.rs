//! Sends the journal to a log server: RFC 5424 over TCP, with the length before each message (RFC 6587 section 3.4.1).
//!
//! The journal is the buffer. The protocol has no acknowledgements, so after an interruption the last lines are sent
//! again: all that were sent recently or could still be in network buffers.

use std::collections::VecDeque;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;
use config::configuration::progress::retrying;
use futures::future::OptionFuture;
use linux::cpus::unpin_child;
use model::paths::replace_file;
use rustix::net::sockopt::{set_socket_send_buffer_size, set_tcp_user_timeout, socket_send_buffer_size};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::time::{Instant, sleep_until};

/// File in the state directory with the cursor of the last line that the server certainly has.
const CURSOR: &str = "journal-cursor";
/// If `/var/log/journal` exists, the journal survives a reboot. The cursor is then kept in `/var/lib/bootfabric`.
const PERSISTENT: [&str; 2] = ["/var/lib/bootfabric", "/var/log/journal"];
/// Maximum length of a `journalctl` line in bytes, which bounds memory use.
const MAX_LINE: usize = 1 << 20;
/// Maximum length of a message in bytes. rsyslog splits one above 8096 bytes, and syslog-ng closes the connection at 64 KB.
const MAX_MESSAGE: usize = 8000;
/// Ends a message that was cut.
const CUT: &str = " [cut: see the journal of the machine]";
/// How many attempts must fail in a row before that is reported, and how long a connection must last to count as working.
const REPORT_AFTER: u32 = 3;
const WORKS_AFTER: Duration = Duration::from_secs(5);
/// The fields that a message is made of.
const FIELDS: &str =
    "--output-fields=MESSAGE,PRIORITY,SYSLOG_FACILITY,SYSLOG_IDENTIFIER,SYSLOG_PID,_COMM,_PID,_HOSTNAME";
/// Size of the socket's send buffer.
const BUFFER: usize = 16 << 10;
/// How long the server may take to read what it has received. If it exits before then, the data is lost.
const READ_WITHIN: Duration = Duration::from_secs(30);
/// Shortest time between two writes of the cursor.
const CURSOR_INTERVAL: Duration = Duration::from_secs(3);
/// How long sent bytes may stay without an acknowledgement.
const ACK_TIMEOUT: Duration = Duration::from_secs(20);
/// Connection timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum and maximum delay for exponential backoff.
const PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));

/// Sends the journal to `server` (`HOST:PORT`) from where the last call stopped, else from boot. `report` gets the
/// reason if that keeps failing, and `None` while it works. Never returns.
pub(super) async fn send(server: &str, state: &Path, report: impl Fn(Option<String>)) {
    let [persistent, journal] = PERSISTENT.map(Path::new);
    let is_persistent = journal.is_dir() && std::fs::create_dir_all(persistent).is_ok();
    let state = if is_persistent { persistent } else { state };
    let mut pause = PAUSES.0;
    let mut failures = 0;
    loop {
        let began = Instant::now();
        let works = || {
            failures = 0;
            report(None);
        };
        if let Err(error) = send_until_error(server, state, works).await {
            let why =
                format!("syslog: {}", retrying(format!("cannot send the journal to {server}: {error:#}")));
            tracing::debug!("{why}");
            failures += 1;
            if failures == REPORT_AFTER {
                report(Some(why));
            }
        }
        if began.elapsed() > PAUSES.1 {
            pause = PAUSES.0;
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSES.1);
    }
}

/// Calls `works` once the connection has lasted for [`WORKS_AFTER`].
async fn send_until_error(server: &str, state: &Path, mut works: impl FnMut()) -> anyhow::Result<()> {
    let stream =
        tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(server)).await.context("no answer")??;
    set_socket_send_buffer_size(&stream, BUFFER)?;
    // A dead server must be detected before its lines are considered received.
    set_tcp_user_timeout(&stream, u32::try_from(ACK_TIMEOUT.as_millis()).unwrap_or(u32::MAX))?;
    let buffered = socket_send_buffer_size(&stream)?;
    let (mut answers, mut stream) = stream.into_split();
    let file = state.join(CURSOR);
    let from = match std::fs::read_to_string(&file) {
        Ok(cursor) => format!("--after-cursor={cursor}"),
        Err(_) => "--boot".to_owned(),
    };
    let mut journal = unpin_child(&mut Command::new("journalctl"))
        // Without `--all`, journalctl leaves out messages of more than 4 KB.
        .args(["--follow", "--no-tail", "--output=json", "--all", FIELDS, &from])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .context("cannot start journalctl")?;
    let output = journal.stdout.take().context("no output")?;
    let mut lines = Lines { from: BufReader::new(output), line: Vec::new() };
    let mut sent = Sent::default();
    let mut works_at = Some(Instant::now() + WORKS_AFTER);
    let mut written = Instant::now();
    loop {
        let write_at = sent.next_received(buffered as u64).map(|at| at.max(written + CURSOR_INTERVAL));
        let line = tokio::select! {
            line = lines.next() => line.context("journalctl exited")?,
            // Log servers send nothing, so any read result means that the connection has ended.
            end = answers.read_u8() => {
                end.context("the connection has ended")?;
                anyhow::bail!("the server answers, so it is not a log server");
            }
            Some(()) = OptionFuture::from(works_at.map(sleep_until)) => {
                works_at = None;
                works();
                continue;
            }
            Some(()) = OptionFuture::from(write_at.map(sleep_until)) => {
                written = Instant::now();
                if let Some(cursor) = sent.received(written, buffered as u64) {
                    replace_file(&file, cursor.as_bytes())?;
                }
                continue;
            }
        };
        let entry = serde_json::from_slice::<Value>(&line).unwrap_or_default();
        let message = message(&entry);
        let frame = format!("{} {message}", message.len());
        stream.write_all(frame.as_bytes()).await?;
        if let Some(cursor) = entry["__CURSOR"].as_str() {
            sent.push(cursor.to_owned(), frame.len() as u64, Instant::now());
        }
    }
}

/// Reads lines, and at most [`MAX_LINE`] bytes of each.
struct Lines<R> {
    from: BufReader<R>,
    /// The partial next line.
    line: Vec<u8>,
}

impl<R: AsyncRead + Unpin> Lines<R> {
    /// Returns the next line. If this is cancelled, nothing is lost.
    async fn next(&mut self) -> std::io::Result<Vec<u8>> {
        loop {
            let bytes = self.from.fill_buf().await?;
            if bytes.is_empty() {
                return Err(std::io::ErrorKind::UnexpectedEof.into());
            }
            let end = bytes.iter().position(|byte| *byte == b'\n');
            let used = end.map_or(bytes.len(), |end| end + 1);
            let content = bytes.iter().take(end.unwrap_or(used));
            self.line.extend(content.take(MAX_LINE.saturating_sub(self.line.len())));
            self.from.consume(used);
            if end.is_some() {
                return Ok(std::mem::take(&mut self.line));
            }
        }
    }
}

/// Lines that the server may not have read yet.
#[derive(Debug, Default)]
struct Sent {
    /// For each line: its cursor, the stream offset of its end, and when it was sent.
    lines: VecDeque<(String, u64, Instant)>,
    bytes: u64,
}

impl Sent {
    fn push(&mut self, cursor: String, bytes: u64, now: Instant) {
        self.bytes += bytes;
        self.lines.push_back((cursor, self.bytes, now));
    }

    /// Returns the cursor of the last line that now counts as received, if any. `buffered` bytes may be in flight.
    fn received(&mut self, now: Instant, buffered: u64) -> Option<String> {
        let count = self.lines.iter().take_while(|line| self.received_at(line, buffered) <= now).count();
        self.lines.drain(..count).next_back().map(|(cursor, ..)| cursor)
    }

    /// Returns when the next line counts as received, unless more are sent.
    fn next_received(&self, buffered: u64) -> Option<Instant> {
        self.lines.front().map(|line| self.received_at(line, buffered))
    }

    fn received_at(&self, (_, end, at): &(String, u64, Instant), buffered: u64) -> Instant {
        // Old lines are no longer buffered, unless the server hangs, in which case the connection times out.
        *at + if *end <= self.bytes.saturating_sub(buffered) { READ_WITHIN } else { 10 * READ_WITHIN }
    }
}

/// Formats a journal entry as an RFC 5424 message of at most [`MAX_MESSAGE`] bytes.
fn message(entry: &Value) -> String {
    let text = |names: &[&str]| {
        let value = names.iter().find_map(|name| entry[name].as_str());
        // A field of the header is one printable word.
        let word: String = value.unwrap_or("-").chars().filter(char::is_ascii_graphic).take(48).collect();
        if word.is_empty() { "-".to_owned() } else { word }
    };
    let number =
        |name: &str, usual: u8| entry[name].as_str().and_then(|text| text.parse().ok()).unwrap_or(usual);
    let severity = number("PRIORITY", 6).min(7);
    let facility = number("SYSLOG_FACILITY", 3).min(23);
    let micros = entry["__REALTIME_TIMESTAMP"].as_str().and_then(|text| text.parse().ok()).unwrap_or(0);
    let content = match &entry["MESSAGE"] {
        // journald encodes non-UTF-8 data as an array of bytes.
        Value::Array(bytes) => {
            let bytes = bytes.iter().filter_map(|byte| byte.as_u64()?.try_into().ok());
            String::from_utf8_lossy(&bytes.collect::<Vec<u8>>()).into_owned()
        }
        Value::Null => "(a message of more than 1 MB: see the journal of the machine)".to_owned(),
        other => other.as_str().unwrap_or_default().to_owned(),
    };
    let mut message = format!(
        "<{}>1 {} {} {} {} - - {content}",
        u16::from(facility) * 8 + u16::from(severity),
        timestamp(micros),
        text(&["_HOSTNAME"]),
        text(&["SYSLOG_IDENTIFIER", "_COMM"]),
        text(&["SYSLOG_PID", "_PID"]),
    );
    if message.len() > MAX_MESSAGE {
        message.truncate(message.floor_char_boundary(MAX_MESSAGE - CUT.len()));
        message.push_str(CUT);
    }
    message
}

/// Formats microseconds since 1970 (RFC 3339). Returns `-` if the clock is not set.
fn timestamp(micros: u64) -> String {
    /// 2020-01-01: an earlier time means that the clock is not set.
    const SET: u64 = 1_577_836_800;
    let seconds = micros / 1_000_000;
    let micros = micros % 1_000_000;
    if seconds < SET {
        return "-".to_owned();
    }
    format!("{}.{micros:06}Z", model::calendar::utc(seconds).trim_end_matches('Z'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_have_their_dates() {
        for (seconds, date) in [
            (1_577_836_800, "2020-01-01T00:00:00"),
            (1_582_934_400, "2020-02-29T00:00:00"),
            (1_709_251_199, "2024-02-29T23:59:59"),
            (1_709_251_200, "2024-03-01T00:00:00"),
            (4_107_542_399, "2100-02-28T23:59:59"),
            (4_107_542_400, "2100-03-01T00:00:00"),
        ] {
            assert_eq!(timestamp(seconds * 1_000_000 + 7), format!("{date}.000007Z"));
        }
        assert_eq!(timestamp(86_400_000_000), "-");
    }

    #[test]
    fn a_line_of_the_journal_becomes_a_message() {
        let entry = serde_json::json!({
            "PRIORITY": "4", "SYSLOG_FACILITY": "1", "__REALTIME_TIMESTAMP": "1709251200000000",
            "_HOSTNAME": "n1", "_COMM": "my daemon", "_PID": "7", "MESSAGE": "it's\nfine",
        });
        assert_eq!(message(&entry), "<12>1 2024-03-01T00:00:00.000000Z n1 mydaemon 7 - - it's\nfine");
        let odd = serde_json::json!({ "PRIORITY": "99", "MESSAGE": [104, 255, 105] });
        assert_eq!(message(&odd), "<31>1 - - - - - - h\u{fffd}i");
        assert!(message(&Value::Null).starts_with("<30>1"));
    }

    #[tokio::test]
    async fn only_the_beginning_of_an_endless_line_is_kept() {
        let text = [b"one\n".to_vec(), vec![b'x'; 2 * MAX_LINE], b"\n\ntwo\nthr".to_vec()].concat();
        let mut lines = Lines { from: BufReader::new(text.as_slice()), line: Vec::new() };
        assert_eq!(lines.next().await.unwrap(), b"one");
        assert_eq!(lines.next().await.unwrap().len(), MAX_LINE);
        assert_eq!((lines.next().await.unwrap(), lines.next().await.unwrap()), (Vec::new(), b"two".to_vec()));
        assert!(lines.next().await.is_err());
    }

    #[test]
    fn lines_that_may_be_in_buffers_are_sent_again() {
        let mut sent = Sent::default();
        let start = Instant::now();
        for n in 0..4 {
            sent.push(n.to_string(), 100, start);
        }
        assert_eq!(sent.received(start, 250), None);
        assert_eq!(sent.received(start + READ_WITHIN, 250).as_deref(), Some("0"));
        assert_eq!(sent.received(start + READ_WITHIN, 250), None);
        assert_eq!(sent.received(start + 10 * READ_WITHIN, 250).as_deref(), Some("3"));
    }
}
