//! Follows a machine by its events, until it is healthy or has failed.

use std::time::Duration;

use netlab::Event;
use serde::{Deserialize, Serialize};

use crate::machine::Machine;

/// How long an emulator that has ended may take to report its status.
const END: Duration = Duration::from_millis(500);
/// Name of the event with the result of the health check after a boot, and of the phase of its failures.
pub(crate) const HEALTH: &str = "health";
/// Name of the lab's event with the result of a later check.
pub(crate) const HEALTH_AGAIN: &str = "health-again";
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
    pub(crate) fn new(phase: impl Into<String>, why: impl Into<String>) -> Self {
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
    /// The result of the boot's own health check, or of the rollout; `None` until there is one.
    outcome: Option<Result<(), Failure>>,
    /// The result of the latest health check after `outcome`.
    later: Option<Result<(), Failure>>,
    is_hung: bool,
    /// Why its node cannot serve.
    obstacle: Option<String>,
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
        match self.later.as_ref().or(self.outcome.as_ref()) {
            _ if self.is_hung => "hung",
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
        match self.later.as_ref().or(self.outcome.as_ref()) {
            Some(outcome) => outcome.as_ref().err(),
            None => self.failing.as_ref().map(|(_, failure)| failure),
        }
    }

    /// Whether the lab has stopped its processors.
    pub(crate) fn is_hung(&self) -> bool {
        self.is_hung
    }

    /// Whether its system has started and checked itself.
    pub(crate) fn has_booted(&self) -> bool {
        self.outcome.is_some()
    }

    /// Checks that the machine's node has started, and reports nothing that keeps it from serving.
    pub(crate) fn check_node(&self) -> Result<(), String> {
        match &self.obstacle {
            _ if self.address.is_empty() => Err("its node has not started".to_owned()),
            Some(cause) => Err(cause.clone()),
            None => Ok(()),
        }
    }

    /// Handles an event from this machine.
    pub(crate) fn handle_event(&mut self, event: &Event) {
        let text = |name: &str| event.text(name).unwrap_or_default().to_owned();
        let health = || if text("ok") == "yes" { Ok(()) } else { Err(Failure::new(HEALTH, text("why"))) };
        match event.name().unwrap_or_default() {
            "power-on" => *self = Self::new(self.in_rollout),
            "kill" | "delete" => *self = Self { phase: "off".to_owned(), ..Self::new(self.in_rollout) },
            "pause" => self.is_hung = true,
            "resume" => self.is_hung = false,
            "cannot-serve" => self.obstacle = Some(text("cause")),
            "can-serve" => self.obstacle = None,
            "rollout-step" if self.in_rollout => match event.text("state").unwrap_or_default() {
                "healthy" => self.outcome = Some(Ok(())),
                "returned" | "unable" => self.outcome = Some(Err(Failure::new("rollout", text("why")))),
                step => self.phase = format!("rollout, {step}"),
            },
            // The rollout has a check of its own.
            HEALTH if self.in_rollout => {}
            HEALTH => self.outcome = Some(health()),
            HEALTH_AGAIN if self.outcome.is_some() => self.later = Some(health()),
            "phase-started" => {
                if self.outcome.is_some() {
                    // It has rebooted.
                    *self = Self::new(self.in_rollout);
                }
                self.phase = text("phase");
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

    /// Returns how the boot of `machine` has ended, once it has. A step that it retries for `retry_timeout` is a failure.
    pub(crate) fn verdict(
        &self,
        machine: &Machine,
        now: Duration,
        retry_timeout: Duration,
    ) -> Option<Result<(), Failure>> {
        if !machine.is_running() {
            return Some(Err(self.why_ended(machine)));
        }
        let panic = match machine {
            Machine::Emulated(machine) => machine.failure(),
            Machine::Light(_) => None,
        };
        self.outcome(now, retry_timeout).or(panic.map(|line| Err(Failure::new("kernel", line))))
    }

    fn why_ended(&self, machine: &Machine) -> Failure {
        let error = match machine {
            Machine::Emulated(machine) if machine.wait_for_end(END).is_ok_and(|status| !status.success()) => {
                let log = std::fs::read_to_string(machine.log_path()).unwrap_or_default();
                let last = log.lines().rfind(|line| !line.trim().is_empty());
                Some(last.unwrap_or("the emulator was killed").to_owned())
            }
            Machine::Emulated(_) => None,
            Machine::Light(machine) => machine.progress().error,
        };
        match error {
            Some(error) => Failure::new("the lab itself", error),
            None => Failure::new("off", "the machine has switched itself off"),
        }
    }

    /// Explains why `machine` is not healthy after the time `waited`.
    pub(crate) fn timeout(&self, machine: &Machine, waited: Duration) -> Failure {
        let tail = machine.console_tail();
        let panic = tail.lines().find(|line| line.contains(PANIC));
        match (panic, self.problem()) {
            (Some(line), _) => Failure::new("kernel", line.trim()),
            (None, Some(failure)) => failure.clone(),
            (None, None) => Failure {
                remedy: "give it more time, or look at its console".to_owned(),
                ..Failure::new(self.phase(), format!("it is not healthy after {} s", waited.as_secs()))
            },
        }
    }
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
