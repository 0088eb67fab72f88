//! Compares the configured network with the kernel's state after each netlink notification, and restores what is missing.

use std::time::Duration;

use config::network::attempts::{Attempts, setting};
use config::network::links::{Links, Step};
use linux::command::execute;
use machine::network::State;
use machine::network::netlink::NetlinkError;
use pxe::link_changes::{LinkChanges, rest_for};
use tokio::time::{Instant, sleep_until};

use super::{Network, RELOAD_TIMEOUT, notify_managers};
use crate::subjects::{Nics, Phase};
use crate::supervisor::spawn_change;

/// The wait after a notification. A driver and udev send several in a row.
const SETTLE: Duration = Duration::from_millis(200);
/// Pause between two comparisons while a step fails or is left out.
const RETRY: Duration = Duration::from_secs(5);

/// What the repairs of a node remember.
pub(crate) struct Repairs {
    attempts: Attempts,
    started: Instant,
    /// When the next comparison is due; `None` if none is scheduled.
    due: Option<Instant>,
    /// The least time from a notification to the next comparison.
    rest: Duration,
}

impl Default for Repairs {
    fn default() -> Self {
        Self { attempts: Attempts::default(), started: Instant::now(), due: None, rest: Duration::ZERO }
    }
}

impl Repairs {
    /// Waits until a comparison is due. If none is scheduled, waits for a notification of the kernel first. Cancel safe.
    pub(super) async fn due(&mut self, changes: &LinkChanges) {
        loop {
            tokio::select! {
                biased;
                () = sleep_until(self.due.unwrap_or(self.started)), if self.due.is_some() => return,
                () = changes.any() => {
                    let soon = Instant::now() + SETTLE.max(self.rest);
                    self.due = Some(self.due.map_or(soon, |due| due.min(soon)));
                }
            }
        }
    }

    /// Returns the least time from a notification to anything that lists all interfaces.
    pub(super) fn rest(&self) -> Duration {
        self.rest
    }

    /// Allows the steps again that another program kept undoing.
    pub(super) fn retry(&mut self) {
        self.attempts.forget();
    }
}

impl Network {
    /// Whether the node keeps the network as it is configured. In the first stage, PID 1 owns the boot NIC.
    pub(super) fn keeps_network(&self) -> bool {
        self.options.role.configures_system() && self.phase.get() != Phase::FirstStage
    }

    /// Restores what the kernel has lost, publishes what is still missing, and checks that the node can serve.
    pub(super) async fn repair(&mut self) {
        self.repairs.due = None;
        if self.keeps_network()
            && self.options.mac.is_some()
            && let Err(error) = self.try_to_repair().await
        {
            self.repairs.due = Some(Instant::now() + RETRY);
            self.nics.update(|nics| nics.problems = vec![format!("network: {error:#}")]);
        }
        self.check_serving().await;
    }

    async fn try_to_repair(&mut self) -> anyhow::Result<()> {
        self.revert_half_change().await?;
        let recorded = State::read(&self.options.state);
        let mut state = self.state()?;
        let mut attempts = std::mem::take(&mut self.repairs.attempts);
        let now = self.repairs.started.elapsed();
        let is_withdrawn = self.lease.get().is_withdrawn;
        let work = move || (state.repair(&mut attempts, now, is_withdrawn), state, attempts);
        let (repaired, state, attempts) = spawn_change(work).await?;
        self.repairs.attempts = attempts;
        if repaired.as_ref().is_err_and(NetlinkError::is_interrupted) {
            // An interrupted netlink listing says nothing about this machine's own interfaces, so only retry later.
            self.repairs.rest = self.repairs.rest.max(RETRY);
            self.repairs.due = Some(Instant::now() + self.repairs.rest);
            return Ok(());
        }
        let repaired = repaired?;
        self.repairs.rest = rest_for(repaired.interfaces);
        if recorded.as_ref() != Some(&state) {
            // The kernel forgets the router when the link goes down, so the record must exist before that.
            state.write(&self.options.state)?;
        }
        if recorded.is_some_and(|recorded| !recorded.links.keys().eq(state.links.keys())) {
            notify_managers(&state.links).await;
        }
        if !repaired.steps.is_empty() {
            let settings: Vec<String> = repaired.steps.iter().map(setting).collect();
            tracing::info!("restored {}", settings.join(", "));
        }
        for step in &repaired.steps {
            if let Step::Rename { to, .. } = step {
                apply_parameters(to).await;
            }
        }
        self.repairs.due = repaired.is_pending.then(|| Instant::now() + RETRY);
        self.nics.set(Nics { present: repaired.nics, problems: repaired.problems });
        Ok(())
    }
}

/// Applies the kernel parameters for the NICs that have got the names of their entries between `old` and `new`.
pub(super) async fn apply_parameters_of_renamed(old: &Links, new: &Links) {
    for (name, link) in new {
        if link.nic.is_some() && link.entry.as_ref() == Some(name) && !old.contains_key(name) {
            apply_parameters(name).await;
        }
    }
}

/// Applies the kernel parameters that name an interface. udev has done that only for the interface's first name.
async fn apply_parameters(name: &str) {
    let mut words = vec!["/lib/systemd/systemd-sysctl".to_owned()];
    for directory in ["ipv4/conf", "ipv4/neigh", "ipv6/conf", "ipv6/neigh"] {
        words.push(format!("--prefix=/net/{directory}/{name}"));
    }
    // An image without systemd lacks the program.
    let _ = execute(&words, RELOAD_TIMEOUT).await;
}

/// Waits until udev has named the new NICs. Once the node has taken a NIC, it keeps that name.
pub(super) async fn wait_for_udev() {
    // An image without udev lacks the program. At boot, other devices may keep udev busy for longer.
    let _ = execute(&["udevadm", "settle", "--timeout=5"], 2 * RETRY).await;
}
