//! All events of a lab, in the order in which the lab read them.
//!
//! Readers keep a position and wait for the timeline to grow, so that no channel can fill.

use std::collections::VecDeque;
use std::fs::File;
use std::io::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use serde_json::Value;

use super::event::{Event, Source};
use crate::{Error, Result};

/// Events kept in memory. A long demo has a few thousand. Older ones are in the file only.
const KEPT_EVENTS: usize = 1 << 16;

/// The events of a lab. Clones are handles to the same timeline.
#[derive(Clone)]
pub struct Timeline(Arc<Inner>);

struct Inner {
    started: Instant,
    state: Mutex<State>,
    grown: Condvar,
}

#[derive(Default)]
struct State {
    events: VecDeque<Arc<Event>>,
    /// Index of the next event.
    next: u64,
    file: Option<File>,
}

impl Timeline {
    /// Starts a timeline now, which writes each event to `file` as a line of JSON.
    pub(crate) fn new(file: Option<File>) -> Timeline {
        let state = Mutex::new(State { file, ..State::default() });
        Timeline(Arc::new(Inner { started: Instant::now(), state, grown: Condvar::new() }))
    }

    /// Returns the time since the lab started: the clock of all events.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.0.started.elapsed()
    }

    /// Returns all events so far (the newest 65,536).
    #[must_use]
    pub fn events(&self) -> Vec<Arc<Event>> {
        self.since(0)
    }

    /// Returns the events from index `from` on.
    #[must_use]
    pub fn since(&self, from: u64) -> Vec<Arc<Event>> {
        self.0.state.lock().since(from).cloned().collect()
    }

    /// Returns the index of the next event.
    #[must_use]
    pub fn next_index(&self) -> u64 {
        self.0.state.lock().next
    }

    /// Subscribes to all events, those in the past first.
    #[must_use]
    pub fn subscribe(&self) -> Subscription {
        self.subscribe_from(0)
    }

    /// Subscribes to the events from `index` on.
    #[must_use]
    pub fn subscribe_from(&self, index: u64) -> Subscription {
        Subscription { timeline: self.clone(), next: index }
    }

    /// Returns the first event that `wanted` accepts; waits for it if needed.
    ///
    /// # Errors
    /// [`Error::Timeout`] with the last events.
    pub fn wait_for(
        &self,
        what: &str,
        within: Duration,
        mut wanted: impl FnMut(&Event) -> bool,
    ) -> Result<Arc<Event>> {
        let deadline = Instant::now() + within;
        let mut next = 0;
        while let Some(event) = self.wait_past(next, deadline) {
            if wanted(&event) {
                return Ok(event);
            }
            next = event.index + 1;
        }
        Err(Error::Timeout { what: what.into(), within, state: self.describe_tail(|_| true) })
    }

    /// Adds something that the lab did to a node. `value` is an object whose field `event` names it.
    pub fn note(&self, node: &str, value: Value) {
        self.push(node, Source::Lab, value);
    }

    pub(crate) fn push(&self, node: &str, source: Source, value: Value) {
        let mut state = self.0.state.lock();
        let event =
            Arc::new(Event { index: state.next, at: self.elapsed(), node: node.into(), source, value });
        state.write(&event);
        state.next += 1;
        if state.events.len() == KEPT_EVENTS {
            state.events.pop_front();
        }
        state.events.push_back(event);
        drop(state);
        self.0.grown.notify_all();
    }

    /// Returns the first event from index `from` on; waits for it until `deadline`.
    pub(crate) fn wait_past(&self, from: u64, deadline: Instant) -> Option<Arc<Event>> {
        let mut state = self.0.state.lock();
        loop {
            if let Some(event) = state.since(from).next() {
                return Some(event.clone());
            }
            let left = deadline.checked_duration_since(Instant::now()).filter(|left| !left.is_zero())?;
            self.0.grown.wait_for(&mut state, left);
        }
    }

    /// Formats the last events that `of` accepts, for error messages.
    pub(crate) fn describe_tail(&self, of: impl Fn(&Event) -> bool) -> String {
        const SHOWN: usize = 8;
        let state = self.0.state.lock();
        let mut last: Vec<_> = state.events.iter().rev().filter(|event| of(event)).take(SHOWN).collect();
        last.reverse();
        if last.is_empty() {
            return "there is no event at all".into();
        }
        let lines: Vec<_> = last.iter().map(|event| format!("  {event}")).collect();
        format!("the last events are\n{}", lines.join("\n"))
    }
}

impl State {
    fn since(&self, from: u64) -> impl Iterator<Item = &Arc<Event>> {
        let first = self.events.front().map_or(self.next, |event| event.index);
        let skip = usize::try_from(from.saturating_sub(first)).unwrap_or(usize::MAX);
        self.events.iter().skip(skip)
    }

    fn write(&mut self, event: &Event) {
        let Some(file) = &mut self.file else { return };
        let written = serde_json::to_vec(event).map_err(std::io::Error::from).and_then(|mut line| {
            line.push(b'\n');
            file.write_all(&line)
        });
        if let Err(error) = written {
            tracing::warn!(%error, "cannot write the timeline file");
            self.file = None;
        }
    }
}

/// A reader's position in a [`Timeline`].
pub struct Subscription {
    timeline: Timeline,
    next: u64,
}

impl Subscription {
    /// Returns the next event; waits for it at most `within`.
    pub fn next_within(&mut self, within: Duration) -> Option<Arc<Event>> {
        let event = self.timeline.wait_past(self.next, Instant::now() + within)?;
        self.next = event.index + 1;
        Some(event)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    #[test]
    fn a_subscriber_gets_past_and_new_events() {
        let timeline = Timeline::new(None);
        timeline.note("a", json!({"event": "one"}));
        let mut subscription = timeline.subscribe();
        assert!(subscription.next_within(LONG).unwrap().is("one"));
        assert!(subscription.next_within(Duration::ZERO).is_none());
        std::thread::scope(|scope| {
            scope.spawn(|| timeline.note("b", json!({"event": "two"})));
            assert!(subscription.next_within(LONG).unwrap().is("two"));
        });
    }

    #[test]
    fn a_wait_finds_past_events_and_a_timeout_names_the_missing_one() {
        let timeline = Timeline::new(None);
        timeline.note("a", json!({"event": "one"}));
        assert_eq!(timeline.wait_for("one", LONG, |event| event.is("one")).unwrap().index, 0);
        let error =
            timeline.wait_for("event two", Duration::ZERO, |event| event.is("two")).unwrap_err().to_string();
        assert!(error.contains("event two") && error.contains("one"), "{error}");
    }

    #[test]
    fn memory_is_bounded_and_indexes_continue() {
        let timeline = Timeline::new(None);
        for _ in 0..KEPT_EVENTS + 3 {
            timeline.note("a", json!({}));
        }
        let events = timeline.events();
        assert_eq!(events.len(), KEPT_EVENTS);
        assert_eq!(events.first().unwrap().index, 3);
        assert_eq!(timeline.since(timeline.next_index() - 1).len(), 1);
    }

    #[test]
    fn the_file_holds_one_object_per_line() {
        let mut file = tempfile::tempfile().unwrap();
        let timeline = Timeline::new(Some(file.try_clone().unwrap()));
        timeline.note("a", json!({"event": "one"}));
        timeline.note("a", json!({"event": "two"}));
        std::io::Seek::rewind(&mut file).unwrap();
        let text = std::io::read_to_string(file).unwrap();
        let lines: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!(lines[1]["value"]["event"], "two");
        assert_eq!(lines[1]["source"], "lab");
    }
}
