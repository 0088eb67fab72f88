//! Lets a phase of the first stage wait for a result from the agent, and detects an agent that is stuck.

use std::time::Duration;

use linux::interface::{SLOWEST_LINK, SLOWEST_PORT};
use machine::network::State;
use model::paths::STATE;

use crate::admission;
use crate::agent_view::{AgentView, Failure};
use crate::boot::Boot;
use crate::phase::{Host, PhaseError};

/// Number of deadlines without progress after which the agent is restarted.
/// One is not enough: an agent that waits for a peer may be serving others.
const MAX_STALLS: u32 = 3;

/// How often the agent's events are read.
const POLL: Duration = Duration::from_millis(200);

/// How long the agent may wait for other nodes after a change of the network, before it undoes the change.
const LONGEST_TRIAL: Duration = SLOWEST_LINK.saturating_add(SLOWEST_PORT);

/// Waits until `question` returns `Some`.
/// Fails if the agent reports a failure, dies, or makes no progress for `deadline`. Waiting to be admitted does not count,
/// nor does the trial of a new network.
pub(crate) fn until<T>(
    boot: &mut Boot,
    deadline: Duration,
    question: impl Fn(&AgentView) -> Option<T>,
) -> Result<T, PhaseError> {
    let mut steps = boot.view.steps;
    let mut since = boot.now();
    loop {
        if let Some(answer) = question(&boot.view) {
            boot.stalls = 0;
            return Ok(answer);
        }
        if let Some(Failure { phase, error, remedy }) = boot.view.take_failure() {
            // The agent does several things at once, so the failure may belong to another phase.
            let error = if phase == boot.phase() { error } else { format!("{phase}: {error}") };
            return Err(PhaseError::message(error).with_remedy(remedy));
        }
        // A machine with its root on a disk starts in any case.
        if boot.view.waiting.is_some() && !boot.is_local() {
            admission::wait(boot)?;
            since = boot.now();
            continue;
        }
        if boot.view.steps != steps {
            steps = boot.view.steps;
            since = boot.now();
            boot.stalls = 0;
        }
        let quiet = boot.now().saturating_sub(since);
        if quiet >= deadline && (quiet >= deadline + LONGEST_TRIAL || !is_trying_network()) {
            return Err(stalled(boot, deadline));
        }
        boot.show_waiting(boot.phase(), quiet, "the agent");
        boot.turn(POLL);
    }
}

fn is_trying_network() -> bool {
    State::read(STATE.as_ref()).is_some_and(|state| state.trial.is_some())
}

/// Counts a stall and returns its error. Kills the agent after `MAX_STALLS` stalls in a row, so that it restarts.
fn stalled(boot: &mut Boot, deadline: Duration) -> PhaseError {
    boot.stalls += 1;
    let mut error = format!("the agent made no progress for {} s", deadline.as_secs());
    if boot.stalls >= MAX_STALLS {
        boot.stalls = 0;
        boot.agent.kill();
        error.push_str(" again; restarting it");
    }
    PhaseError::message(error)
}
