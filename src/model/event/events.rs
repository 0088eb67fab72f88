//! Writing events: as lines to files, devices and pipes, and to subscribers in this process.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::broadcast::error::RecvError;

use super::Event;

/// An event with the time since the writer started and the writer's name.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// Milliseconds on the writer's own clock. No event may have a field of this name, nor one called `from`.
    pub at: u64,
    /// Name of the writing node; empty until it is known.
    pub from: String,
    /// The event.
    #[serde(flatten)]
    pub event: Event,
}

/// Parses a line of JSON. The generated parser is large: calling serde directly would copy it into each calling crate.
impl FromStr for Event {
    type Err = serde_json::Error;

    fn from_str(line: &str) -> serde_json::Result<Self> {
        serde_json::from_str(line)
    }
}

/// Reads a line of JSON, with the same code as an [`Event`].
impl FromStr for Record {
    type Err = serde_json::Error;

    fn from_str(line: &str) -> serde_json::Result<Self> {
        serde_json::from_str(line)
    }
}

/// Writes events. Cheap to clone; every clone writes to the same sinks.
#[derive(Clone)]
pub struct Events {
    inner: Arc<Inner>,
}

struct Inner {
    started: Instant,
    state: Mutex<State>,
    recent: tokio::sync::broadcast::Sender<Arc<Record>>,
}

#[derive(Default)]
struct State {
    from: String,
    sinks: Vec<Sink>,
}

struct Sink {
    out: Box<dyn Write + Send>,
    /// Whether the last line may be incomplete.
    torn: bool,
}

impl Sink {
    /// Writes a line; false once the reader is gone.
    fn write(&mut self, line: &[u8]) -> bool {
        let separator: &[u8] = if self.torn { b"\n" } else { b"" };
        let written = self.out.write_all(separator).and_then(|()| self.out.write_all(line));
        let written = written.and_then(|()| self.out.flush());
        self.torn = written.is_err();
        !written.is_err_and(|error| error.kind() == std::io::ErrorKind::BrokenPipe)
    }
}

/// Number of events buffered for a slow subscriber before it loses the oldest. Enough for several boots.
const SUBSCRIBER_BACKLOG: usize = 4096;

impl Default for Events {
    fn default() -> Self {
        Self::new()
    }
}

impl Events {
    /// Creates a writer without sinks.
    #[must_use]
    pub fn new() -> Self {
        let (recent, _) = tokio::sync::broadcast::channel(SUBSCRIBER_BACKLOG);
        Self { inner: Arc::new(Inner { started: Instant::now(), state: Mutex::default(), recent }) }
    }

    /// Adds a sink. It is dropped once its reader is gone; after other errors, such as a full disk, only lines are
    /// lost.
    pub fn add_sink(&self, sink: Box<dyn Write + Send>) {
        self.inner.state.lock().sinks.push(Sink { out: sink, torn: false });
    }

    /// Adds the file or device at `path` as a sink; lines are appended.
    ///
    /// # Errors
    /// If it cannot be opened.
    pub fn add_file(&self, path: &Path) -> anyhow::Result<()> {
        self.add_sink(Box::new(open(path)?));
        Ok(())
    }

    /// Writes `last` to all sinks, and later events only to the file or device at `path`.
    ///
    /// # Errors
    /// If `path` cannot be opened. The sinks are unchanged in that case.
    pub fn continue_in(&self, path: &Path, last: Event) -> anyhow::Result<()> {
        let file = open(path);
        let mut state = self.inner.state.lock();
        let record = self.write(&mut state, last);
        let moved = file.map(|file| state.sinks = vec![Sink { out: Box::new(file), torn: false }]);
        drop(state);
        // Without a subscriber this fails.
        let _ = self.inner.recent.send(record);
        moved
    }

    /// Sets the writer's name for later events.
    pub fn set_from(&self, name: &str) {
        name.clone_into(&mut self.inner.state.lock().from);
    }

    /// Subscribes to all later events.
    #[must_use]
    pub fn subscribe(&self) -> tokio::sync::broadcast::Receiver<Arc<Record>> {
        self.inner.recent.subscribe()
    }

    /// Writes `event` to all sinks and subscribers.
    pub fn emit(&self, event: Event) {
        let record = self.write(&mut self.inner.state.lock(), event);
        // Without a subscriber this fails.
        let _ = self.inner.recent.send(record);
    }

    fn write(&self, state: &mut State, event: Event) -> Arc<Record> {
        let at = millis(self.inner.started.elapsed());
        let record = Record { at, from: state.from.clone(), event };
        // There may be thousands of events a second: without a sink they are not encoded.
        if !state.sinks.is_empty()
            && let Ok(mut line) = serde_json::to_vec(&record)
        {
            line.push(b'\n');
            state.sinks.retain_mut(|sink| sink.write(&line));
        }
        Arc::new(record)
    }
}

fn open(path: &Path) -> anyhow::Result<File> {
    // A terminal must not become the process's controlling terminal: closing it would end the node.
    let file = File::options().create(true).append(true).custom_flags(nix::libc::O_NOCTTY).open(path);
    file.with_context(|| format!("cannot write events to {}", path.display()))
}

/// Returns a subscriber's next event, skipping those that it has lost; `None` at the end.
pub async fn next<T: Clone>(events: &mut tokio::sync::broadcast::Receiver<T>) -> Option<T> {
    loop {
        match events.recv().await {
            Err(RecvError::Lagged(_)) => {}
            received => return received.ok(),
        }
    }
}

/// Converts a time to the unit of events.
pub fn millis(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file whose disk fills up in the middle of a line, so that one write fails.
    struct FullOnce(Arc<Mutex<Vec<u8>>>, bool);

    impl Write for FullOnce {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            let mut written = self.0.lock();
            if written.len() == 5 && !std::mem::replace(&mut self.1, true) {
                return Err(std::io::ErrorKind::StorageFull.into());
            }
            let taken = if written.is_empty() { 5 } else { bytes.len() };
            written.extend(&bytes[..taken]);
            Ok(taken)
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_disk_that_was_full_gets_later_events() {
        let events = Events::new();
        let written = Arc::default();
        events.add_sink(Box::new(FullOnce(Arc::clone(&written), false)));
        for phase in ["lost", "kept"] {
            events.emit(Event::PhaseStarted { phase: phase.into() });
        }
        let written = String::from_utf8(written.lock().clone()).unwrap();
        let (torn, line) = written.split_once('\n').unwrap();
        assert_eq!(torn.len(), 5);
        assert!(serde_json::from_str::<Record>(line).is_ok(), "{written}");
    }

    /// The first file ends with the last event, and the second begins with the next one.
    #[test]
    fn events_continue_in_a_file_after_the_last_one() {
        let phases = |path: &Path| -> Vec<String> {
            let text = std::fs::read_to_string(path).unwrap();
            let records = text.lines().map(|line| serde_json::from_str::<Record>(line).unwrap());
            records.map(|record| format!("{:?}", record.event)).collect()
        };
        let started = |phase: &str| Event::PhaseStarted { phase: phase.into() };
        let directory = tempfile::tempdir().unwrap();
        let [first, second] = ["first", "second"].map(|name| directory.path().join(name));
        let events = Events::new();
        events.add_file(&first).unwrap();
        assert!(events.continue_in(&directory.path().join("no/file"), started("a")).is_err());
        events.continue_in(&second, started("b")).unwrap();
        events.emit(started("c"));
        assert_eq!(phases(&first), ["a", "b"].map(|phase| format!("{:?}", started(phase))));
        assert_eq!(phases(&second), [format!("{:?}", started("c"))]);
    }

    #[test]
    fn a_record_is_one_flat_object() {
        let record = Record {
            at: 12,
            from: "a".into(),
            event: Event::RootHashed { computed: "x".into(), expected: "x".into(), matches: true },
        };
        let text = serde_json::to_string(&record).unwrap();
        assert_eq!(
            text,
            r#"{"at":12,"from":"a","event":"root-hashed","computed":"x","expected":"x","matches":true}"#
        );
        assert_eq!(serde_json::from_str::<Record>(&text).unwrap(), record);
    }

    #[test]
    fn a_record_has_no_duplicate_field() {
        let served = Event::FileServed {
            service: "http".into(),
            name: "boot.ipxe".into(),
            client: "10.77.0.30:1024".into(),
            bytes: 9,
            status: "200".into(),
            millis: 3,
        };
        for event in [served, Event::PhaseDone { phase: "link".into(), millis: 8 }] {
            let record = Record { at: 1, from: "a".into(), event };
            let text = serde_json::to_string(&record).unwrap();
            assert_eq!(serde_json::from_str::<Record>(&text).unwrap(), record, "{text}");
        }
    }
}
