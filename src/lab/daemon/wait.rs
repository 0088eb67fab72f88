//! Waits until hosts and machines are off, serve or are healthy.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use netlab::wait_until;

use super::request::State;
use super::{Daemon, On};
use crate::boot_watch::{Failure, watch};

impl Daemon {
    /// Waits up to `within` for a machine to become healthy. Gives up early if it retries a step for `retry_timeout`.
    /// `rollout_from` is the index of the first event to consider, if a rollout reboots it.
    ///
    /// # Errors
    /// If it is off. The inner error is the reason why it is not healthy.
    pub(crate) fn wait_until_healthy(
        &self,
        name: &str,
        rollout_from: Option<u64>,
        within: Duration,
        retry_timeout: Duration,
    ) -> anyhow::Result<Result<(), Failure>> {
        let machine = self.machine(name)?;
        let since = self.node(name)?.since;
        let from = rollout_from.unwrap_or(since);
        Ok(watch(self.lab.timeline(), &machine, from, rollout_from.is_some(), within, retry_timeout))
    }

    /// Waits until a node boots others.
    ///
    /// # Errors
    /// If it does not, or is off.
    pub(crate) fn wait_until_serving(&self, name: &str, within: Duration) -> anyhow::Result<()> {
        self.wait_for(State::Serving, name, within)
    }

    pub(super) fn wait(
        self: &Arc<Self>,
        state: State,
        names: &[String],
        within: Duration,
    ) -> anyhow::Result<()> {
        let names = self.select(names, false)?;
        // In threads, so that the first failure ends the wait.
        let (done, results) = std::sync::mpsc::channel();
        for name in &names {
            let daemon = Arc::clone(self);
            let name = name.clone();
            let done = done.clone();
            std::thread::spawn(move || done.send(daemon.wait_for(state, &name, within)));
        }
        drop(done);
        for _ in &names {
            results.recv().context("a waiting thread exited")??;
        }
        Ok(())
    }

    fn wait_for(&self, state: State, name: &str, within: Duration) -> anyhow::Result<()> {
        let what = format!("{name} to be {state:?}").to_lowercase();
        match (state, self.node(name)?.on) {
            (State::Off, None) => {}
            (State::Off, Some(On::Machine(machine))) => {
                machine.wait_for_end(within)?;
            }
            (State::Off, Some(On::Host(..))) => {
                wait_until(&what, within, || self.node(name).ok()?.on.is_none().then_some(()))?;
            }
            (State::Healthy, Some(On::Machine(_))) => {
                if let Err(failure) = self.wait_until_healthy(name, None, within, within)? {
                    let remedy = Some(failure.remedy).filter(|remedy| !remedy.is_empty());
                    let remedy = remedy.map_or(String::new(), |remedy| format!("\n  → {remedy}"));
                    let console = failure.console.replace('\n', "\n  | ");
                    bail!("{name}: {}: {}{remedy}\n  | {console}", failure.phase, failure.why);
                }
            }
            (State::Serving | State::Healthy, Some(on)) => {
                let since = self.node(name)?.since;
                let is_node = |event: &netlab::Event| {
                    event.index >= since && event.node == name && event.is("node-started")
                };
                match &on {
                    // Other hosts are ready as soon as they are on.
                    On::Host(..) if !self.host(name).is_some_and(|host| host.node) => {}
                    On::Host(_, processes) => wait_until(&what, within, || {
                        if self.lab.timeline().events().iter().any(|event| is_node(event)) {
                            return Some(Ok(()));
                        }
                        let ended = processes.iter().find(|process| !process.is_running())?;
                        Some(Err(anyhow!("{name}: {}", ended.describe())))
                    })??,
                    On::Machine(_) => {
                        self.lab.timeline().wait_for(&what, within, is_node)?;
                    }
                }
            }
            (_, None) => bail!("{name} is off: `bootfabric lab power on {name}`"),
        }
        Ok(())
    }
}
