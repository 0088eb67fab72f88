//! Resets this machine if it hangs on the new version during a rollout.
//!
//! After a panic the kernel reboots by itself. A machine that hangs would need a manual reset, so the running system's
//! node feeds the hardware's watchdog until the version is healthy (Linux, Documentation/watchdog/watchdog-api.rst).
//! If the feeding stops, the hardware resets the machine, which then boots the old version from its neighbours.
//!
//! A healthy machine must never be reset. So the watchdog is stopped whenever this node exits cleanly. If the node was
//! killed, the next one finds a marker file, and stops the watchdog before anything else.
//!
//! [`TrialWatchdog`] reads `phase`, `release`, `step` and `rollouts`. It writes no subject (state that the node's tasks share).

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use model::builds;
use rollout::{Action, Rollout, Step};
use tokio::time::sleep;

use crate::subjects::{KnownRelease, Options, OwnStep, Phase, Reader, Rollouts, Shared, any_change};
use crate::supervisor::{OnFailure, Stops, Task};

/// The first watchdog. Opening it starts it.
const DEVICE: &str = "/dev/watchdog";
/// Contains 1 if the watchdog cannot be stopped.
const NO_WAY_OUT: &str = "/sys/class/watchdog/watchdog0/nowayout";
/// Programs of images that use the watchdog themselves.
const OTHERS: [&str; 4] =
    ["/usr/sbin/sbd", "/usr/sbin/watchdog", "/usr/sbin/watchdogd", "/usr/sbin/wd_keepalive"];
/// How often the watchdog is fed.
const FEED: Duration = Duration::from_secs(5);
/// Shortest and longest timeout, in seconds. Some hardware supports at most ten minutes.
const LEAST: u32 = 60;
const MOST: u32 = 300;

nix::ioctl_readwrite!(
    /// Sets the time until the reset, in seconds (linux/watchdog.h).
    set_timeout,
    b'W',
    6,
    i32
);

/// A running watchdog. Dropping it stops it.
struct Watchdog {
    device: File,
    mark: PathBuf,
}

impl Watchdog {
    /// Starts the watchdog, if there is one that no other program uses.
    #[expect(unsafe_code, reason = "an ioctl of watchdogs")]
    fn start(mark: &Path, seconds: u32) -> io::Result<Self> {
        let is_endless = fs::read_to_string(NO_WAY_OUT).is_ok_and(|text| text.trim() != "0");
        if is_endless || OTHERS.iter().any(|program| Path::new(program).exists()) {
            return Err(io::ErrorKind::ResourceBusy.into());
        }
        fs::write(mark, "")?;
        let device = File::options().write(true).open(DEVICE).inspect_err(|_| {
            let _ = fs::remove_file(mark);
        })?;
        let watchdog = Self { device, mark: mark.to_owned() };
        let mut seconds = seconds.cast_signed();
        // SAFETY: the kernel reads and writes one integer, which lives until the call returns.
        unsafe { set_timeout(watchdog.device.as_raw_fd(), &raw mut seconds) }?;
        Ok(watchdog)
    }

    fn feed(&mut self) -> io::Result<()> {
        self.device.write_all(b" ")
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        // The magic close character: the device is being closed on purpose.
        match self.device.write_all(b"V") {
            Ok(()) => {
                let _ = fs::remove_file(&self.mark);
            }
            Err(error) => tracing::error!("cannot stop the watchdog, which will reset this machine: {error}"),
        }
    }
}

pub(crate) struct TrialWatchdog {
    pub(crate) options: Arc<Options>,
    pub(crate) phase: Reader<Phase>,
    pub(crate) release: Reader<Option<Shared<KnownRelease>>>,
    pub(crate) step: Reader<OwnStep>,
    pub(crate) rollouts: Reader<Rollouts>,
}

impl Task for TrialWatchdog {
    const NAME: &'static str = "watchdog";
    // A panic drops the watchdog, which stops it.
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        let mark = self.options.state.join("watchdog");
        if mark.exists() {
            // The node before this one was killed. Opening and dropping the watchdog stops it.
            drop(Watchdog::start(&mark, MOST));
        }
        self.phase.until(|phase| *phase != Phase::FirstStage).await;
        let mut running: Option<Watchdog> = None;
        loop {
            let trial = self.trial();
            running = match (trial, running.take()) {
                (Some(seconds), None) => Watchdog::start(&mark, seconds).ok(),
                (Some(_), Some(mut watchdog)) => watchdog.feed().is_ok().then_some(watchdog),
                (None, _) => None,
            };
            tokio::select! {
                // Also if the watchdog has not started: its driver may load late.
                () = sleep(FEED), if trial.is_some() => {}
                () = any_change([&mut self.release, &mut self.step, &mut self.rollouts]) => {}
            }
        }
    }
}

impl TrialWatchdog {
    /// Returns the watchdog timeout in seconds, if this machine is trying a new version.
    fn trial(&self) -> Option<u32> {
        let runs = self.release.get()?;
        let rollouts = self.rollouts.get();
        let step = self.step.get().step.or_else(|| rollouts.step_of(self.options.mac?))?;
        let mut own = rollouts
            .by_scope
            .values()
            .filter(|known| known.rollout.moved_image() == Some(&runs.release.name));
        let version = &runs.release.version;
        let names = [version.clone(), builds::exact(version, runs.id), builds::on_trial(version)];
        own.find_map(|known| names.iter().find_map(|version| timeout_of(&known.rollout, step, version)))
    }
}

/// Returns the watchdog timeout in seconds, if a reset would take a machine that runs `version` back to a safe one.
fn timeout_of(rollout: &Rollout, step: Step, version: &str) -> Option<u32> {
    let tried = rollout.summary_of(step.rollout)?;
    let is_on_trial = tried.to == version && step.state.is_trial();
    let is_final = rollout.action == Action::Finished && rollout.to == version;
    (is_on_trial && !is_final).then(|| rollout.patience.clamp(LEAST, MOST))
}

#[cfg(test)]
mod tests {
    use rollout::State;

    use super::*;

    #[test]
    fn the_watchdog_runs_until_the_trial_ends_whatever_the_operator_pauses_or_undoes() {
        let go = Rollout { id: 7, from: "1".into(), to: "2".into(), patience: 90, ..Rollout::default() };
        let step = |state| Step { rollout: 7, state, ..Step::default() };
        let held = Rollout { action: Action::Hold, ..go.clone() };
        let back = Rollout { id: 8, to: "1".into(), replaced: vec![go.summary()], ..go.clone() };
        for rollout in [&go, &held, &back] {
            assert_eq!(timeout_of(rollout, step(State::Checking), "2"), Some(90));
            assert_eq!(timeout_of(rollout, step(State::Restarting), "1"), None);
            assert_eq!(timeout_of(rollout, step(State::Healthy), "2"), None);
            assert_eq!(timeout_of(rollout, Step { alarm: Some(0), ..step(State::Failed) }, "2"), None);
        }
        assert_eq!(timeout_of(&Rollout { action: Action::Finished, ..go }, step(State::Checking), "2"), None);
    }
}
