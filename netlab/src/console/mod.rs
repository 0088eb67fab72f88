//! The serial console of a machine: searches its output and types input.
//!
//! One thread per console reads the output, writes it to a file unchanged, and ends with the machine.

mod plain;
mod screen;

use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use screen::{Found, Screen};

use crate::events::Timeline;
use crate::{Error, Result, process};

/// Timeout for sending input: a guest that reads its input does so at once.
const SEND_WAIT: Duration = Duration::from_secs(10);

/// A machine's console. Clones are handles to the same one and share the position of the search.
#[derive(Clone)]
pub struct Console(Arc<Inner>);

struct Inner {
    machine: String,
    transcript: PathBuf,
    timeline: Timeline,
    /// The *failure texts*: output that makes a wait fail at once.
    failures: Vec<String>,
    stream: UnixStream,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    screen: Screen,
    closed: bool,
}

impl Console {
    /// Creates a console. Also returns the socket that becomes the machine's serial port.
    pub(crate) fn open(
        machine: &str,
        transcript: &Path,
        timeline: &Timeline,
        failures: Vec<String>,
    ) -> Result<(Console, OwnedFd)> {
        let (stream, port) = UnixStream::pair().map_err(Error::system("make a socket pair for a console"))?;
        stream.set_write_timeout(Some(SEND_WAIT)).map_err(Error::system("prepare a console"))?;
        let reader = stream.try_clone().map_err(Error::system("prepare a console"))?;
        let file = File::create(transcript).map_err(Error::file("create", transcript))?;
        let console = Console(Arc::new(Inner {
            machine: machine.into(),
            transcript: transcript.into(),
            timeline: timeline.clone(),
            failures,
            stream,
            state: Mutex::default(),
            changed: Condvar::new(),
        }));
        let thread = console.clone();
        std::thread::Builder::new()
            .name(format!("console-{machine}"))
            .spawn(move || thread.read_all(reader, file))
            .map_err(Error::system("start the thread of a console"))?;
        Ok((console, port.into()))
    }

    /// Waits until the machine prints `text`.
    /// The search continues where the last one ended. Returns the time since the start of the lab.
    ///
    /// # Errors
    /// [`Error::Timeout`]; [`Error::Hopeless`] as soon as the machine has stopped or printed a failure text.
    pub fn wait_for(&self, text: &str, within: Duration) -> Result<Duration> {
        let deadline = Instant::now() + within;
        let mut state = self.0.state.lock();
        loop {
            // `text` comes first, so that it can itself be a failure text.
            let texts = std::iter::once(text).chain(self.0.failures.iter().map(String::as_str));
            let problem = match state.screen.find_next(texts) {
                Some(Found { index: 0, .. }) => return Ok(self.0.timeline.elapsed()),
                Some(failure) => Some(format!("it printed a failure: {}; ", failure.line)),
                None => state.closed.then(|| "the machine has stopped; ".to_owned()),
            };
            let what = || format!("{text:?} on the console of {}", self.0.machine);
            let end = |state: &State| {
                let lines = process::last_lines(&state.screen.text());
                format!("the end of {}:\n{lines}", self.0.transcript.display())
            };
            if let Some(problem) = problem {
                return Err(Error::Hopeless { what: what(), state: problem + &end(&state) });
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(Error::Timeout { what: what(), within, state: end(&state) });
            }
            self.0.changed.wait_for(&mut state, left);
        }
    }

    /// Makes later waits ignore everything that was printed so far.
    pub fn skip(&self) {
        self.0.state.lock().screen.skip();
    }

    /// Types text. Lines end with `\r` for firmware and `\n` for Linux.
    ///
    /// # Errors
    /// When the machine is off or does not read its input.
    pub fn send(&self, text: &str) -> Result<()> {
        let mut stream = &self.0.stream;
        stream
            .write_all(text.as_bytes())
            .map_err(Error::system(format!("type on the console of {}", self.0.machine)))
    }

    /// Returns the last few MiB of the output, without escape sequences.
    #[must_use]
    pub fn text(&self) -> String {
        self.0.state.lock().screen.text()
    }

    /// Checks whether `text` was printed.
    #[must_use]
    pub fn contains(&self, text: &str) -> bool {
        self.0.state.lock().screen.contains(text)
    }

    /// Returns the last lines, for error messages.
    #[must_use]
    pub fn tail(&self) -> String {
        process::last_lines(&self.text())
    }

    /// Returns the file with the unchanged output.
    #[must_use]
    pub fn transcript_path(&self) -> &Path {
        &self.0.transcript
    }

    /// Returns the failure text that was printed, if any.
    pub(crate) fn failure(&self) -> Option<String> {
        let state = self.0.state.lock();
        self.0.failures.iter().find(|failure| state.screen.contains(failure)).cloned()
    }

    /// Checks whether the machine is off.
    pub(crate) fn is_closed(&self) -> bool {
        self.0.state.lock().closed
    }

    /// Ends the thread, even if the machine's side is open.
    pub(crate) fn close(&self) {
        // Fails only when the machine has closed it.
        let _ = self.0.stream.shutdown(std::net::Shutdown::Both);
    }

    fn read_all(&self, mut reader: UnixStream, mut transcript: File) {
        let mut buffer = vec![0; 16 * 1024];
        loop {
            let read = match reader.read(&mut buffer) {
                Ok(0) => break,
                Ok(length) => buffer.get(..length).unwrap_or_default(),
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(_) => break,
            };
            if let Err(error) = transcript.write_all(read) {
                tracing::warn!(path = %self.0.transcript.display(), %error, "a part of the console's output could not be written");
            }
            self.0.state.lock().screen.feed(read);
            self.0.changed.notify_all();
        }
        self.0.state.lock().closed = true;
        self.0.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    fn console() -> (tempfile::TempDir, Console, UnixStream) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("console");
        let failures = vec!["Kernel panic".to_owned()];
        let (console, port) = Console::open("a", &path, &Timeline::new(None), failures).unwrap();
        (directory, console, UnixStream::from(port))
    }

    #[test]
    fn a_wait_continues_where_the_last_one_ended() {
        let (_directory, console, mut machine) = console();
        machine.write_all(b"\x1b[2Jone login: ").unwrap();
        console.wait_for("login:", LONG).unwrap();
        assert_matches!(console.wait_for("login:", Duration::ZERO), Err(Error::Timeout { .. }));
        machine.write_all(b"\r\ntwo log").unwrap();
        machine.write_all(b"in: ").unwrap();
        console.wait_for("login:", LONG).unwrap();
        assert!(console.contains("one login: \ntwo"));
    }

    #[test]
    fn input_arrives_and_the_file_is_unchanged() {
        let (_directory, console, mut machine) = console();
        console.send("yes\n").unwrap();
        let mut typed = [0; 4];
        machine.read_exact(&mut typed).unwrap();
        assert_eq!(&typed, b"yes\n");
        machine.write_all(b"\x1b[1mbold\r\n").unwrap();
        console.wait_for("bold", LONG).unwrap();
        assert_eq!(std::fs::read(console.transcript_path()).unwrap(), b"\x1b[1mbold\r\n");
    }

    #[test]
    fn a_failure_text_or_the_end_ends_the_wait() {
        let (_directory, console, mut machine) = console();
        machine.write_all(b"Kernel panic - not syncing\r\n").unwrap();
        let error = console.wait_for("login:", LONG).unwrap_err().to_string();
        assert!(error.contains("not syncing"), "{error}");
        assert_eq!(console.failure().as_deref(), Some("Kernel panic"));
        drop(machine);
        let error = console.wait_for("login:", LONG).unwrap_err();
        assert_matches!(error, Error::Hopeless { .. });
    }

    #[test]
    fn a_test_can_wait_for_a_failure_text() {
        let (_directory, console, mut machine) = console();
        machine.write_all(b"Kernel panic - not syncing\r\n").unwrap();
        console.wait_for("Kernel panic", LONG).unwrap();
    }
}
