//! Decides when it is a machine's turn to upgrade. No I/O, no clock.
//!
//! Every machine has a position: its round, then its index in the operator's list. A machine proceeds if fewer than
//! `max_down` machines ahead of it are not yet healthy. The healthy state is never revoked during a rollout, so stale data
//! can only undercount healthy machines and cause a wait. At most `max_down` machines are therefore down, whatever the
//! network does: if one more were, the one with the highest position would have seen `max_down` unfinished machines ahead of
//! it, and could not have proceeded.

use super::{Action, Rollout, State, Step};

/// Whether it is a machine's turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Turn {
    Go,
    Wait(WaitReason),
}

/// Why a machine waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WaitReason {
    Held,
    Finished,
    Skipped,
    /// This many machines have not finished their download.
    Staging(usize),
    /// This many machines with earlier turns are not healthy.
    Before(usize),
    /// The current wave must be healthy first.
    Wave,
    /// This many machines are unreachable.
    Missing(usize),
}

/// Completes a sentence that starts with "waiting".
impl std::fmt::Display for WaitReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let machines = |count: &usize| format!("{count} machine{}", if *count == 1 { "" } else { "s" });
        match self {
            Self::Held => f.write_str("until the rollout is resumed"),
            Self::Finished => f.write_str("for nothing: the rollout is finished"),
            Self::Skipped => f.write_str("for its next boot: an operator skipped it"),
            Self::Staging(count) => {
                write!(f, "for {} to download the new version", machines(count))
            }
            Self::Before(count) => write!(f, "for {} before it", machines(count)),
            Self::Wave => f.write_str("until the machines before it are healthy"),
            Self::Missing(count) => write!(f, "for {} to come back online", machines(count)),
        }
    }
}

impl Rollout {
    /// Returns how many machines may have started once `healthy` ones have proven themselves.
    pub(crate) fn horizon(&self, healthy: usize) -> usize {
        let (canary, down) = (self.canary.max(1) as usize, self.max_down.max(1) as usize);
        let wave = (self.wave as usize).max(down);
        match healthy.checked_sub(canary) {
            None => canary,
            Some(more) => canary + wave * (1 + (more + down - 1) / wave),
        }
    }

    /// Whether an operator has skipped this machine.
    pub(crate) fn is_skipped(&self, number: usize) -> bool {
        u32::try_from(number).is_ok_and(|number| self.skipped.contains(&number))
    }

    /// Decides for machine number `me`. `step_of` returns the last known step of each machine, itself included; `missing`
    /// is how many machines of the list do not answer now.
    pub(crate) fn turn(&self, me: usize, step_of: impl Fn(usize) -> Step, missing: usize) -> Turn {
        match self.action {
            Action::Go => {}
            Action::Hold => return Turn::Wait(WaitReason::Held),
            Action::Finished => return Turn::Wait(WaitReason::Finished),
        }
        // The other machines do not count a skipped one against `max_down`.
        if self.is_skipped(me) {
            return Turn::Wait(WaitReason::Skipped);
        }
        let max_down = self.max_down.max(1) as usize;
        let place = (step_of(me).round, me);
        let (mut done, mut settled, mut before, mut staging) = (0, 0, 0, 0);
        for number in 0..self.machines.len() {
            let step = step_of(number);
            if step.state.is_done() {
                done += 1;
                settled += usize::from(step.state == State::Settled || self.soak == 0);
            } else if number != me && step.state != State::Unable && !self.is_skipped(number) {
                before += usize::from((step.round, number) < place);
                staging += usize::from(step.state == State::Waiting);
            }
        }
        if done == 0 && staging >= max_down {
            Turn::Wait(WaitReason::Staging(staging))
        } else if before >= max_down {
            Turn::Wait(WaitReason::Before(before))
        } else if done + before >= self.horizon(settled) {
            Turn::Wait(WaitReason::Wave)
        } else if missing >= max_down {
            Turn::Wait(WaitReason::Missing(missing))
        } else {
            Turn::Go
        }
    }
}

#[cfg(test)]
#[path = "simulation.rs"]
mod simulation;
