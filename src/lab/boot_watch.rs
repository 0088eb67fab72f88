//! Follows a machine by its events, until it is healthy or has failed.

use std::time::{Duration, Instant};

use netlab::{Event, Machine, Timeline};
use serde::{Deserialize, Serialize};

/// Polling interval for a machine that emits no events.
const POLL: Duration = Duration::from_millis(500);
/// Name of the event with the result of the health check.
const HEALTH: &str = "health";
/// Number of console lines to include in a failure.
const CONSOLE_LINES: usize = 12;
/// What a kernel prints when it panics.
const PANIC: &str = "Kernel panic";

/// Why a machine failed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// What the machine was doing: a phase of the first stage, or for example `kernel`, `health` or `rollout`.
    pub phase: String,
    /// The reason.
    pub why: String,
    /// What to do about it; empty if that is not known.
    pub remedy: String,
    /// The end of the machine's console.
    pub console: String,
}

impl Failure {
    fn new(phase: impl Into<String>, why: impl Into<String>) -> Self {
        Self { phase: phase.into(), why: why.into(), ..Self::default() }
    }
}

/// A machine's boot progress.
#[derive(Debug, Clone, Default)]
pub(crate) struct BootWatch {
    /// Whether a rollout decides when the machine is healthy.
    in_rollout: bool,
    /// A phase of the first stage, or what comes before or after those.
    phase: String,
    /// The machine's address, once it serves as a node.
    address: String,
    /// The step that the machine is retrying, and since when.
    failing: Option<(Duration, Failure)>,
    /// Bytes of a download in progress.
    bytes: Option<u64>,
    outcome: Option<Result<(), Failure>>,
}

impl BootWatch {
    /// Watches a machine that is powered on, or one that a rollout restarts.
    #[must_use]
    pub(crate) fn new(in_rollout: bool) -> Self {
        Self { in_rollout, phase: "firmware".to_owned(), ..Self::default() }
    }

    /// Returns its current phase.
    #[must_use]
    pub(crate) fn phase(&self) -> &str {
        match self.outcome {
            Some(Ok(())) => "healthy",
            Some(Err(_)) => "failed",
            None => &self.phase,
        }
    }

    /// Returns its address; empty until it serves as a node.
    #[must_use]
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Returns why it failed, or what it is retrying.
    #[must_use]
    pub(crate) fn problem(&self) -> Option<&Failure> {
        match &self.outcome {
            Some(outcome) => outcome.as_ref().err(),
            None => self.failing.as_ref().map(|(_, failure)| failure),
        }
    }

    /// Handles an event from this machine.
    pub(crate) fn handle_event(&mut self, event: &Event) {
        let text = |name: &str| event.text(name).unwrap_or_default().to_owned();
        match event.name().unwrap_or_default() {
            "power-on" => *self = Self::new(self.in_rollout),
            "kill" => {
                self.phase = "off".to_owned();
                self.outcome = None;
            }
            "rollout-step" if self.in_rollout => match event.text("state").unwrap_or_default() {
                "healthy" => self.outcome = Some(Ok(())),
                "returned" | "unable" => self.outcome = Some(Err(Failure::new("rollout", text("why")))),
                step => self.phase = format!("rollout, {step}"),
            },
            // The rollout has a check of its own.
            HEALTH if self.in_rollout => {}
            HEALTH if event.text("ok") == Some("yes") => self.outcome = Some(Ok(())),
            HEALTH => self.outcome = Some(Err(Failure::new(HEALTH, text("why")))),
            "phase-started" => {
                self.phase = text("phase");
                self.outcome = None;
            }
            "phase-failed" => {
                let known = self.failing.take().filter(|(_, known)| known.phase == text("phase"));
                let since = known.map_or(event.at, |(since, _)| since);
                let failure =
                    Failure { remedy: text("remedy"), ..Failure::new(text("phase"), text("error")) };
                self.failing = Some((since, failure));
            }
            "phase-done" | "blob-complete" => self.failing = None,
            "progress" if event.number("bytes") != self.bytes => {
                self.bytes = event.number("bytes");
                self.failing = None;
            }
            "node-started" => self.address = text("address"),
            "handed-over" => {
                self.phase = "start of the system".to_owned();
                self.failing = None;
            }
            _ => {}
        }
    }

    /// Returns whether the machine is healthy or has failed, once that is clear.
    fn outcome(&self, now: Duration, retry_timeout: Duration) -> Option<Result<(), Failure>> {
        let stuck = self.failing.as_ref().filter(|(since, _)| now.saturating_sub(*since) >= retry_timeout);
        self.outcome.clone().or_else(|| stuck.map(|(_, failure)| Err(failure.clone())))
    }
}

/// Waits up to `patience` for a machine to become healthy. Gives up early if it retries a failed step for `retry_timeout`.
/// Ignores events before index `from`.
///
/// # Errors
/// The reason why the machine is not healthy.
pub(crate) fn watch(
    timeline: &Timeline,
    machine: &Machine,
    from: u64,
    in_rollout: bool,
    patience: Duration,
    retry_timeout: Duration,
) -> Result<(), Failure> {
    let began = Instant::now();
    let mut boot = BootWatch::new(in_rollout);
    let mut events = timeline.subscribe_from(from);
    let mut see = |within: Duration, boot: &mut BootWatch| {
        let event = events.next_within(within);
        if let Some(event) = event.as_ref().filter(|event| event.node == machine.name()) {
            boot.handle_event(event);
        }
        event.is_some()
    };
    let failure = loop {
        // Use the latest event: the machine may have rebooted in the meantime.
        while see(Duration::ZERO, &mut boot) {}
        match boot.outcome(timeline.elapsed(), retry_timeout) {
            Some(Ok(())) => return Ok(()),
            Some(Err(failure)) => break failure,
            None => {}
        }
        if let Some(line) = machine.failure() {
            break Failure::new("kernel", line);
        }
        if !machine.is_running() {
            let log = std::fs::read_to_string(machine.log_path()).unwrap_or_default();
            break match log.lines().rfind(|line| !line.trim().is_empty()) {
                Some(line) if machine.wait_for_end(POLL).is_ok_and(|status| !status.success()) => {
                    Failure::new("the lab itself", line)
                }
                _ => Failure::new(boot.phase(), "the machine switched itself off or rebooted"),
            };
        }
        if began.elapsed() >= patience {
            let why = format!("it is not healthy after {} s", patience.as_secs());
            let remedy = "give it more time with --patience, or look at its console".to_owned();
            let tail = console_tail(machine);
            let panic = tail.lines().find(|line| line.contains(PANIC));
            break match (panic, boot.problem()) {
                (Some(line), _) => Failure::new("kernel", line.trim()),
                (None, Some(failure)) => failure.clone(),
                (None, None) => Failure { remedy, ..Failure::new(boot.phase(), why) },
            };
        }
        see(POLL, &mut boot);
    };
    Err(Failure { console: console_end(machine), ..failure })
}

/// Returns the last lines of a machine's serial console, or its screen if it has none.
pub(crate) fn console_tail(machine: &Machine) -> String {
    if machine.has_serial_console() {
        return machine.console().tail();
    }
    machine.screen().map_or_else(|error| error.to_string(), |screen| screen.visible.trim_end().to_owned())
}

/// Returns the last lines of the console, without the progress of the first stage.
fn console_end(machine: &Machine) -> String {
    if !machine.has_serial_console() {
        return console_tail(machine);
    }
    let text = machine.console().text();
    let is_relevant = |line: &&str| !line.trim().is_empty() && !line.starts_with("[    ]");
    let lines: Vec<&str> = text.lines().filter(is_relevant).collect();
    lines.get(lines.len().saturating_sub(CONSOLE_LINES)..).unwrap_or_default().join("\n")
}

#[cfg(test)]
mod tests {
    use netlab::Source;
    use serde_json::json;

    use super::*;

    const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

    fn event(seconds: u64, value: serde_json::Value) -> Event {
        Event { index: 0, at: Duration::from_secs(seconds), node: "a".into(), source: Source::Node, value }
    }

    #[test]
    fn a_persistently_failing_step_is_reported_as_the_reason() {
        let mut boot = BootWatch::new(false);
        let failed =
            |why: &str| json!({"event": "phase-failed", "phase": "root", "error": why, "remedy": "r"});
        boot.handle_event(&event(0, json!({"event": "phase-started", "phase": "root"})));
        boot.handle_event(&event(5, failed("no peer")));
        boot.handle_event(&event(20, failed("still no peer")));
        assert_eq!((boot.phase(), boot.outcome(Duration::from_secs(34), RETRY_TIMEOUT)), ("root", None));
        let failure = boot.outcome(Duration::from_secs(35), RETRY_TIMEOUT).unwrap().unwrap_err();
        assert_eq!((failure.why.as_str(), failure.remedy.as_str()), ("still no peer", "r"));
        boot.handle_event(&event(40, json!({"event": "progress", "bytes": 1})));
        assert_eq!(boot.outcome(Duration::from_secs(99), RETRY_TIMEOUT), None);
    }

    #[test]
    fn a_healthy_machine_that_restarts_is_not_healthy() {
        let mut boot = BootWatch::new(false);
        boot.handle_event(&event(1, json!({"event": "health", "ok": "yes"})));
        assert_eq!(boot.outcome(Duration::ZERO, RETRY_TIMEOUT), Some(Ok(())));
        boot.handle_event(&event(2, json!({"event": "phase-started", "phase": "link"})));
        assert_eq!((boot.phase(), boot.outcome(Duration::ZERO, RETRY_TIMEOUT)), ("link", None));
    }
}
