//! Prints the events of a lab as they happen, in plain lines. One thread does it until [`EventPrinter`] is dropped.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use model::event::text::Report;
use netlab::{Source, Timeline};

/// Interval at which the thread checks whether it should end.
const POLL: Duration = Duration::from_millis(200);

/// Prints a timeline until it is dropped.
pub(crate) struct EventPrinter {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl EventPrinter {
    /// Starts to print `timeline` on standard error.
    #[must_use]
    pub(crate) fn start(timeline: &Timeline) -> Self {
        Self::since(timeline, 0, |line| {
            // The lab continues when the terminal is closed.
            let _ = writeln!(std::io::stderr(), "{line}");
        })
    }

    /// Starts calling `print` for each notable event in `timeline`, beginning at `index`.
    #[must_use]
    pub(crate) fn since(
        timeline: &Timeline,
        index: u64,
        mut print: impl FnMut(&str) + Send + 'static,
    ) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let mut events = timeline.subscribe_from(index);
        let stopped = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            let mut report = Report::default();
            while let Some(event) = next(&mut events, &stopped) {
                if let Some(text) = line(&mut report, &event) {
                    print(&format!("{:7.1} s  {:<7} {text}", event.at.as_secs_f64(), event.node));
                }
            }
        });
        Self { stop, thread: Some(thread) }
    }
}

fn next(events: &mut netlab::Subscription, stopped: &AtomicBool) -> Option<Arc<netlab::Event>> {
    loop {
        // When stopping, print only the events that are already queued.
        let is_last = stopped.load(Ordering::Relaxed);
        let event = events.next_within(if is_last { Duration::ZERO } else { POLL });
        if event.is_some() || is_last {
            return event;
        }
    }
}

impl Drop for EventPrinter {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // A panic of the thread was printed already.
            let _ = thread.join();
        }
    }
}

/// Returns the line for an event, if it should be printed.
fn line(report: &mut Report, event: &netlab::Event) -> Option<String> {
    if event.source != Source::Lab {
        return report.line(&event.node, &event.value.to_string().parse().ok()?);
    }
    let text = match event.name()? {
        "power-on" => "powered on",
        "kill" => "KILLED",
        "delete" => "powered off",
        _ => return None,
    };
    Some(text.to_owned())
}
