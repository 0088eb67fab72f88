//! Decides which machines of a rollout hang, so that only a reset helps them. Has no I/O.

use rollout::status::{RolloutMachine, RolloutStatus};
use rollout::{Action, State};

/// Shortest wait for a machine, in seconds: a healthy boot is silent for a while, too.
const MIN_TIMEOUT: u64 = 60;

/// Whether a machine is booting or checking the new version, and so is out of service.
/// Such a machine is neither healthy nor rolling back yet.
pub fn is_on_trial(machine: &RolloutMachine) -> bool {
    matches!(machine.state, State::Starting | State::Checking) && !machine.skipped
}

/// Returns the machines of a rollout that hang. `is_own` recognises this computer, which always answers.
pub fn hung(
    status: &RolloutStatus,
    is_own: fn(&RolloutMachine) -> bool,
) -> impl Iterator<Item = &RolloutMachine> {
    let is_paused = status.rollout.action == Action::Hold || status.held_by_member;
    // If no other machine answers, this computer may be cut off, and `status` may be stale.
    let is_connected = status.machines.len() == 1
        || status.machines.iter().any(|machine| machine.online && !is_own(machine));
    let timeout = u64::from(status.rollout.patience).max(MIN_TIMEOUT);
    // A node that answers rolls its machine back by itself.
    status.machines.iter().filter(move |machine| {
        !is_paused && is_connected && is_on_trial(machine) && !machine.online && machine.seconds > timeout
    })
}
