//! Waits until hosts and machines are off, serving or healthy. Only their current state counts.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use model::paths::PROGRAM;
use serde_json::{Value, json};

use super::request::State;
use super::{Daemon, RunningHost, RunningNode};
use crate::boot_watch::{BootWatch, Failure, HEALTH, HEALTH_AGAIN};
use crate::machine::Machine;
use crate::probe::{HEALTH_LIMIT, health_command};

/// Pause between two looks at the events of a node.
const POLL: Duration = Duration::from_millis(200);
/// How long a program takes to fail for a wrong argument or a missing file.
const START: Duration = Duration::from_millis(300);
/// Pause between two health checks of a machine.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// Timeout of a command that checks a machine.
const CHECK_TIMEOUT: Duration = Duration::from_secs(HEALTH_LIMIT);
const HANGS: &str = "it hangs: `bootfabric lab power resume` continues it";

/// Returns the event `name` with the `result` of a health check.
pub(super) fn health_event(name: &str, result: &Result<(), String>) -> Value {
    match result {
        Ok(()) => json!({"event": name, "ok": "yes", "why": ""}),
        Err(why) => json!({"event": name, "ok": "no", "why": why}),
    }
}

impl Daemon {
    /// Waits up to `within` until a machine has booted and found itself healthy. Gives up early if it retries a step for
    /// `retry_timeout`. `rollout_from` is the index of the first event to consider, if a rollout reboots it.
    ///
    /// # Errors
    /// If it is off. The inner error is the reason why it is not healthy.
    pub(crate) fn wait_until_booted(
        &self,
        name: &str,
        rollout_from: Option<u64>,
        within: Duration,
        retry_timeout: Duration,
    ) -> anyhow::Result<Result<(), Failure>> {
        let began = Instant::now();
        loop {
            let (machine, boot) = self.machine_and_boot(name, rollout_from)?;
            let timeout = || (began.elapsed() >= within).then(|| Err(boot.timeout(&machine, within)));
            if let Some(verdict) = boot.verdict(&machine, self.lab.elapsed(), retry_timeout).or_else(timeout)
            {
                return Ok(verdict.map_err(|failure| Failure { console: machine.console_end(), ..failure }));
            }
            std::thread::sleep(POLL);
        }
    }

    fn machine_and_boot(
        &self,
        name: &str,
        rollout_from: Option<u64>,
    ) -> anyhow::Result<(Machine, BootWatch)> {
        let _same_boot = self.powering.lock();
        let machine = self.machine(name)?;
        let Some(from) = rollout_from else { return Ok((machine, self.watched(name))) };
        let mut boot = BootWatch::new(true);
        for event in self.lab.timeline().since(from).iter().filter(|event| event.node == name) {
            boot.handle_event(event);
        }
        Ok((machine, boot))
    }

    /// Checks that the programs of the hosts have survived their start.
    ///
    /// # Errors
    /// The first that has failed, with its messages.
    pub fn check_hosts(&self) -> anyhow::Result<()> {
        std::thread::sleep(START);
        for name in self.topology.host.keys().map(toml::Spanned::get_ref) {
            if let Some(RunningNode::Host(running)) = self.node(name)?.on {
                check_programs(name, &running)?;
            }
        }
        Ok(())
    }

    /// Waits until a node boots others.
    ///
    /// # Errors
    /// If it does not, or is off.
    pub(crate) fn wait_until_serving(&self, name: &str, within: Duration) -> anyhow::Result<()> {
        poll(name, "does not serve", within, || self.check_serving(name))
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
        match state {
            State::Off => poll(name, "is not off", within, || self.check_off(name)),
            State::Healthy if self.host(name).is_none() => {
                let Err(failure) = self.wait_until_healthy(name, within)? else { return Ok(()) };
                let remedy = Some(failure.remedy).filter(|remedy| !remedy.is_empty());
                let remedy = remedy.map_or(String::new(), |remedy| format!("\n  → {remedy}"));
                let console = failure.console.replace('\n', "\n  | ");
                bail!("{name}: {}: {}{remedy}\n  | {console}", failure.phase, failure.why);
            }
            State::Healthy => self.wait_until_serving(name, within),
            State::Serving => poll(name, "does not serve", within, || {
                // Report an injected fault first: a node whose ports the lab blocks would blame its own firewall.
                let node = self.check_serving(name)?;
                Ok(self.cable(name).check_services().and(node))
            }),
        }
    }

    /// Waits until a machine has booted, and passes its health check now.
    ///
    /// A machine that has failed the check after its boot gets only one more, so that a bad image fails quickly.
    fn wait_until_healthy(&self, name: &str, within: Duration) -> anyhow::Result<Result<(), Failure>> {
        let began = Instant::now();
        loop {
            let left = within.saturating_sub(began.elapsed());
            let booted = self.wait_until_booted(name, None, left, within)?;
            if booted.as_ref().is_err_and(|failure| failure.phase != HEALTH) {
                return Ok(booted);
            }
            let (machine, boot) = self.machine_and_boot(name, None)?;
            let result = if boot.is_hung() { Err(HANGS.to_owned()) } else { self.check_health(&machine) };
            if !boot.is_hung() {
                self.lab.timeline().note(name, health_event(HEALTH_AGAIN, &result));
            }
            match result {
                Ok(()) => return Ok(Ok(())),
                Err(_) if booted.is_err() => return Ok(booted),
                Err(why) if began.elapsed() >= within => {
                    return Ok(Err(Failure { console: machine.console_end(), ..Failure::new(HEALTH, why) }));
                }
                Err(_) => std::thread::sleep(ASK_AGAIN),
            }
        }
    }

    /// Runs the health check in a machine, once.
    pub(super) fn check_health(&self, machine: &Machine) -> Result<(), String> {
        self.ask(machine, &health_command(&self.topology.health))
    }

    /// Runs a shell command in a machine. If the command fails, its output is the error.
    fn ask(&self, machine: &Machine, command: &str) -> Result<(), String> {
        let executed = self.execute(machine, command, CHECK_TIMEOUT).map_err(|error| error.to_string())?;
        if executed.status == 0 { Ok(()) } else { Err(executed.output.trim().to_owned()) }
    }

    fn check_off(&self, name: &str) -> anyhow::Result<Result<(), String>> {
        Ok(match self.node(name)?.on {
            Some(RunningNode::Machine(machine)) if !machine.is_running() => Ok(()),
            Some(_) => Err("it is on".to_owned()),
            None => Ok(()),
        })
    }

    /// Checks whether a node serves now. The outer error is permanent; after the inner one, the caller may retry.
    fn check_serving(&self, name: &str) -> anyhow::Result<Result<(), String>> {
        let on = self.on(name)?;
        let boot = self.watched(name);
        match &on {
            RunningNode::Host(running) => {
                check_programs(name, running)?;
                // Other hosts are ready as soon as they are on.
                if !self.host(name).is_some_and(|host| host.node) {
                    return Ok(Ok(()));
                }
            }
            RunningNode::Machine(machine) if !machine.is_running() => bail!("{name} has switched itself off"),
            RunningNode::Machine(_) if boot.is_hung() => return Ok(Err(HANGS.to_owned())),
            RunningNode::Machine(_) => {}
        }
        if self.cable(name).is_down {
            return Ok(Err("its link is down".to_owned()));
        }
        Ok(boot.check_node().and_then(|()| match &on {
            // Until the system has booted, the first stage keeps the node running, so it needs no check.
            RunningNode::Machine(machine) if boot.has_booted() => {
                self.ask(machine, &format!("{PROGRAM} status >/dev/null"))
            }
            _ => Ok(()),
        }))
    }
}

/// Fails if the node of a host has ended, or its command has failed.
fn check_programs(name: &str, host: &RunningHost) -> anyhow::Result<()> {
    for process in &host.processes {
        if process.exit_status()?.is_some_and(|status| !status.success() || process.name() == "up") {
            bail!("{name}: {}", process.describe());
        }
    }
    Ok(())
}

/// Repeats `check` until it succeeds, returns its outer error, or the timeout `within` expires.
/// `lacks` is the wording for the timeout's message, such as "is not off".
fn poll(
    name: &str,
    lacks: &str,
    within: Duration,
    check: impl Fn() -> anyhow::Result<Result<(), String>>,
) -> anyhow::Result<()> {
    let began = Instant::now();
    loop {
        match check()? {
            Ok(()) => return Ok(()),
            Err(why) if began.elapsed() >= within => {
                return Err(anyhow!("{name} {lacks} after {} s: {why}", within.as_secs()));
            }
            Err(_) => std::thread::sleep(POLL),
        }
    }
}
