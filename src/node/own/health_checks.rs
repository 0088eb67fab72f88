//! Runs the image's health checks after a boot and at an interval, if the configuration says so. [`rules`] decides
//! when, and what other nodes learn.
//!
//! [`HealthChecker`] reads `phase`, `settings`, `configured` and `step`. It alone writes its part of `faults`. It runs no
//! check while a rollout has taken the machine out of service, or runs the checks itself.

mod rules;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use config::configuration::layer::HealthChecks;
use fleet::facts::ConfigProgress;
use futures::future::OptionFuture;
use linux::command::{Job, Runner};
use linux::kexec::has_systemd;
use machine::system::distribution;
use machine::system::live::is_booting;
use model::event::{Event, Events};
use rollout::Step;
use tokio::time::{sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use self::rules::{Failure, Results};
use super::init;
use super::upgrade::health;
use crate::subjects::{
    ActiveSettings, Configured, Fault, FaultOutput, Options, OwnStep, Phase, Reader, Shared, any_change,
};
use crate::supervisor::{OnFailure, Stops, Task};

/// The systemd unit of the checks. Starting it kills checks that a previous process of the node has left running.
const UNIT: &str = "bootfabric-health";
/// Longest wait for the system to start and to apply its configuration. A start that hangs is worth checking too.
const START_TIMEOUT: Duration = Duration::from_secs(600);
/// Pause between two questions whether systemd has started everything.
const START_POLL: Duration = Duration::from_secs(2);

pub(crate) struct HealthChecker {
    pub(crate) options: Arc<Options>,
    pub(crate) events: Events,
    pub(crate) phase: Reader<Phase>,
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
    pub(crate) configured: Reader<Configured>,
    pub(crate) step: Reader<OwnStep>,
    pub(crate) health_fault: FaultOutput,
}

impl Task for HealthChecker {
    const NAME: &'static str = "health-checks";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        if !init::stays_node(&self.phase).await {
            return Ok(());
        }
        let mut results = Results::default();
        let mut awaited = None;
        loop {
            let settings = self.settings.known().await;
            let wanted = settings
                .configuration
                .health_checks(settings.own_name.as_deref(), &distribution(Path::new("/")));
            if wanted == HealthChecks::Off {
                results = Results::default();
                self.health_fault.set(None);
            }
            let now = Instant::now();
            let due = if self.step.read(is_in_rollout) { None } else { results.due(wanted, now) };
            if due.is_none_or(|due| due > now) {
                tokio::select! {
                    Some(()) = OptionFuture::from(due.map(|due| sleep_until(due.into()))) => {}
                    () = any_change([&mut self.settings, &mut self.step]) => {}
                }
            } else if awaited != Some(settings.signed.generation) {
                // The configuration may bring the checks, or what they test.
                let _ = timeout(START_TIMEOUT, self.started(settings.signed.generation)).await;
                awaited = Some(settings.signed.generation);
            } else if let Some(result) = self.check_unless_rollout(&settings).await {
                results.note(result, Instant::now());
                self.publish(results.shown());
            }
        }
    }
}

impl HealthChecker {
    /// Waits until the system has started, and has applied the settings of this `generation`.
    async fn started(&self, generation: u64) {
        init::started().await;
        while has_systemd() && is_booting().await {
            sleep(START_POLL).await;
        }
        self.configured
            .until(|configured| {
                configured.generation >= generation
                    && !matches!(configured.progress, ConfigProgress::Waits(_))
            })
            .await;
    }

    /// Runs the checks. Returns `None` if a rollout takes the machine out of service meanwhile.
    async fn check_unless_rollout(&self, settings: &ActiveSettings) -> Option<Result<(), Failure>> {
        let name = settings.own_name.as_ref().unwrap_or(&self.options.name);
        let runner = Runner::new(&self.options.state, has_systemd());
        let cancel = CancellationToken::new();
        let _running = health::RUNNING.lock().await;
        let work = check(&runner, health::DIRECTORY.as_ref(), name, health::timeout(Some(settings)), &cancel);
        tokio::pin!(work);
        tokio::select! {
            biased;
            () = self.step.until(is_in_rollout) => {}
            result = &mut work => return Some(result),
        }
        cancel.cancel();
        let _ = work.await;
        None
    }

    fn publish(&self, failure: Option<&Failure>) {
        let fault = failure.cloned().map(|Failure { check, line }| Fault::HealthCheck { check, line });
        if self.health_fault.set(fault) {
            self.events.emit(match failure.cloned() {
                Some(Failure { check, line }) => Event::HealthCheckFailed { check, line },
                None => Event::HealthChecksPassed,
            });
        }
    }
}

/// Whether a rollout has taken the machine out of service. A drain may have stopped what the checks test.
fn is_in_rollout(own: &OwnStep) -> bool {
    own.step.is_some_and(Step::is_down)
}

/// Runs the checks in `directory` on the machine `node`, until one fails or takes longer than `limit`.
async fn check(
    runner: &Runner,
    directory: &Path,
    node: &str,
    limit: Duration,
    cancel: &CancellationToken,
) -> Result<(), Failure> {
    let programs = health::programs(directory).map_err(|why| Failure::new(directory, &why))?;
    if programs.is_empty() {
        return Err(Failure::new(directory, "there are no checks: add one, or set health-checks = false"));
    }
    for path in programs {
        let job = Job {
            unit: UNIT.to_owned(),
            words: health::words(&path),
            variables: vec![("BOOTFABRIC_NODE", node.to_owned())],
            timeout: limit,
            uses_journal: false,
        };
        runner.run(&job, cancel).await.map_err(|failed| Failure::new(path.as_ref(), &failed.why))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_first_check_that_fails_or_hangs_is_named() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("health.d");
        std::fs::create_dir(&directory).unwrap();
        let runner = Runner::new(root.path(), false);
        let run = async |seconds| {
            let limit = Duration::from_secs(seconds);
            let result = check(&runner, &directory, "n1", limit, &CancellationToken::new()).await;
            result.map_err(|failure| format!("{}: {}", failure.check, failure.line))
        };
        let put = |name: &str, text: &str| {
            fabric::whole_file::replace(&directory.join(name), text.as_bytes(), 0o755).unwrap();
        };
        assert!(run(60).await.unwrap_err().starts_with("health.d: there are no checks"));
        put("30 fan", "true");
        assert_eq!(run(60).await, Ok(()));
        put("40-disk", "echo first; echo $BOOTFABRIC_NODE is full; false");
        put("50-later", "false");
        assert_eq!(run(60).await.unwrap_err(), "40-disk: n1 is full");
        put("10-hangs", "sleep 600");
        assert_eq!(run(1).await.unwrap_err(), "10-hangs: timed out after 1 s");
    }
}
