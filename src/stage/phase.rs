//! Phases of the first stage, and the function that runs them.
//!
//! A phase that fails is reported with its reason and a remedy, and tried again after a growing pause, without end. The
//! runner has neither clock nor console: both belong to the [`Host`].
//!
//! To add a phase:
//!
//! 1. Write `fn name(boot: &mut Boot, deadline: Duration) -> Result<String, PhaseError>` in a file of its own, or
//!    beside related phases. The text that it returns appears on the console. The function runs again after a failure,
//!    so it must be idempotent. Wait only through [`Boot::turn`](crate::boot::Boot::turn) or
//!    [`until`](crate::agent_wait::until), so that PID 1 continues its duties. It also runs when an installed system
//!    starts without a network ([`Boot::is_local`](crate::boot::Boot::is_local)).
//! 2. Add it to [`PHASES`](crate::phases::PHASES), where the order is that of the boot, with a deadline and a remedy.
//! 3. Describe it in the table of `docs/internals/first-stage.md`.
//!
//! What later phases need goes into a field of [`Boot`](crate::boot::Boot).

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

/// One step of the first stage.
pub(crate) struct Phase<C> {
    /// The phase's name on the console and in events. Never changes: programs read it.
    pub(crate) name: &'static str,
    /// Longest time without progress before the phase fails.
    /// The phase itself must enforce it: a system call that hangs is not interrupted.
    pub(crate) deadline: Duration,
    /// The pauses between attempts.
    pub(crate) retry: Retry,
    /// What an administrator can do, unless the error names a better remedy.
    pub(crate) remedy: &'static str,
    /// Runs the phase with its deadline. Returns a short result for the console.
    pub(crate) run: fn(&mut C, Duration) -> Result<String, PhaseError>,
}

/// Pauses between attempts: they double from `first` up to `most`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Retry {
    /// The first pause.
    pub(crate) first: Duration,
    /// The longest pause.
    pub(crate) most: Duration,
}

impl Retry {
    /// Returns the pause after attempt number `attempt`, counted from 1.
    pub(crate) fn delay(self, attempt: u32) -> Duration {
        let doublings = attempt.saturating_sub(1).min(31);
        self.first.saturating_mul(1 << doublings).min(self.most)
    }
}

/// Why a phase failed, with an optional remedy that overrides that of the phase.
#[derive(Debug)]
pub(crate) struct PhaseError {
    cause: anyhow::Error,
    remedy: Option<String>,
}

impl PhaseError {
    /// Makes an error from a text.
    pub(crate) fn message(text: impl Into<String>) -> Self {
        Self { cause: anyhow::Error::msg(text.into()), remedy: None }
    }

    /// Sets the remedy.
    pub(crate) fn with_remedy(mut self, remedy: impl Into<String>) -> Self {
        self.remedy = Some(remedy.into());
        self
    }

    /// Sets the remedy if there is none.
    pub(crate) fn or_remedy(mut self, remedy: &str) -> Self {
        self.remedy.get_or_insert_with(|| remedy.to_owned());
        self
    }

    /// Formats the error and its causes on one line, outermost first.
    pub(crate) fn chain(&self) -> String {
        format!("{:#}", self.cause)
    }
}

/// Converts any error, as `anyhow` does. For that this type must not itself implement `Error`.
impl<E: Into<anyhow::Error>> From<E> for PhaseError {
    fn from(error: E) -> Self {
        Self { cause: error.into(), remedy: None }
    }
}

/// What happens to a phase.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Report<'a> {
    /// The phase starts. Reported once, not for each attempt.
    Started,
    /// The phase is done.
    Done {
        /// Time since the phase started, including failed attempts.
        took: Duration,
        /// The result.
        note: &'a str,
    },
    /// An attempt failed.
    Failed {
        /// Time since the phase started.
        took: Duration,
        /// Causes, outermost first.
        error: &'a str,
        /// What an administrator can do.
        remedy: &'a str,
        /// The pause before the next attempt.
        retry_in: Duration,
    },
}

/// What the runner needs from the machine.
pub(crate) trait Host {
    /// Returns the time since the first stage started.
    fn now(&self) -> Duration;
    /// Reports to the console and as an event.
    fn report(&mut self, phase: &'static str, report: Report<'_>);
    /// Waits for `delay` while PID 1 continues its duties.
    fn pause(&mut self, delay: Duration);
}

/// Runs all phases in order. Returns when the last one is done.
pub(crate) fn run_all<C: Host>(phases: &[Phase<C>], host: &mut C) {
    for phase in phases {
        run(phase, host);
    }
}

fn run<C: Host>(phase: &Phase<C>, host: &mut C) {
    let began = host.now();
    host.report(phase.name, Report::Started);
    for attempt in 1_u32.. {
        let outcome = catch_unwind(AssertUnwindSafe(|| (phase.run)(host, phase.deadline)));
        let took = host.now().saturating_sub(began);
        let error = match outcome {
            Ok(Ok(note)) => return host.report(phase.name, Report::Done { took, note: &note }),
            Ok(Err(error)) => error,
            Err(payload) => PhaseError::message(format!("a fault in the program: {}", panic_text(&*payload)))
                .with_remedy("please report this; the first stage tries again"),
        };
        let retry_in = phase.retry.delay(attempt);
        let remedy = error.remedy.as_deref().unwrap_or(phase.remedy);
        host.report(phase.name, Report::Failed { took, error: &error.chain(), remedy, retry_in });
        host.pause(retry_in);
    }
}

/// Returns the message of a panic.
pub(crate) fn panic_text(payload: &(dyn Any + Send)) -> &str {
    payload
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| payload.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("no message")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("outer")]
    struct Outer(#[source] std::io::Error);

    /// A host whose clock advances only while it pauses.
    #[derive(Default)]
    struct FakeHost {
        now: Duration,
        log: Vec<String>,
        failures: u32,
    }

    impl Host for FakeHost {
        fn now(&self) -> Duration {
            self.now
        }
        fn report(&mut self, phase: &'static str, report: Report<'_>) {
            self.log.push(format!("{phase} {report:?}"));
        }
        fn pause(&mut self, delay: Duration) {
            self.now += delay;
        }
    }

    const RETRY: Retry = Retry { first: Duration::from_secs(1), most: Duration::from_secs(5) };

    fn phase(
        name: &'static str,
        run: fn(&mut FakeHost, Duration) -> Result<String, PhaseError>,
    ) -> Phase<FakeHost> {
        Phase { name, deadline: Duration::from_secs(9), retry: RETRY, remedy: "the phase's advice", run }
    }

    fn succeeds_at_the_third_attempt(bench: &mut FakeHost, _: Duration) -> Result<String, PhaseError> {
        bench.now += Duration::from_millis(10);
        bench.failures += 1;
        match bench.failures {
            1 => Err(Outer(std::io::Error::other("inner")).into()),
            2 => Err(PhaseError::message("still not").with_remedy("better advice")),
            _ => Ok("at last".into()),
        }
    }

    #[test]
    fn a_phase_is_tried_again_until_it_succeeds() {
        let mut bench = FakeHost::default();
        run_all(
            &[phase("link", succeeds_at_the_third_attempt), phase("next", |_, _| Ok(String::new()))],
            &mut bench,
        );
        assert_eq!(
            bench.log,
            [
                "link Started",
                "link Failed { took: 10ms, error: \"outer: inner\", remedy: \"the phase's advice\", retry_in: 1s }",
                "link Failed { took: 1.02s, error: \"still not\", remedy: \"better advice\", retry_in: 2s }",
                "link Done { took: 3.03s, note: \"at last\" }",
                "next Started",
                "next Done { took: 0ns, note: \"\" }",
            ]
        );
    }

    #[test]
    fn a_panic_is_a_failure() {
        let mut bench = FakeHost::default();
        run_all(
            &[phase("odd", |bench, _| {
                bench.failures += 1;
                assert!(bench.failures > 1, "first attempt");
                Ok(String::new())
            })],
            &mut bench,
        );
        assert!(bench.log[1].contains("a fault in the program: first attempt"), "{:?}", bench.log);
        assert!(bench.log[2].starts_with("odd Done"), "{:?}", bench.log);
    }

    #[test]
    fn a_phase_gets_its_deadline() {
        let mut bench = FakeHost::default();
        run_all(&[phase("p", |_, deadline| Ok(format!("{deadline:?}")))], &mut bench);
        assert!(bench.log[1].contains("9s"), "{:?}", bench.log);
    }

    #[test]
    fn pauses_double_up_to_the_longest() {
        let seconds: Vec<u64> = (1..=5).map(|attempt| RETRY.delay(attempt).as_secs()).collect();
        assert_eq!(seconds, [1, 2, 4, 5, 5]);
        assert_eq!(RETRY.delay(u32::MAX), RETRY.most);
        assert_eq!(RETRY.delay(0), RETRY.first);
    }
}
