//! Judges rollouts for `rollout status`, without the marked machines.
//!
//! `mark` skips a machine in the rollouts that it knows. A rollout may still list it, as when a colleague has marked it.

use operator::marks::Kind;
use rollout::State;
use rollout::status::{RolloutMachine, RolloutStatus, RolloutVerdict};

use crate::cli::excused::Excused;

/// Returns the worst verdict of the `rollouts`. One that a marked machine blocks for others still needs attention.
pub(super) fn of(rollouts: &[RolloutStatus], excused: &Excused) -> RolloutVerdict {
    let mut worst = RolloutVerdict::Done;
    for known in rollouts {
        let mut known = known.clone();
        for machine in &mut known.machines {
            machine.skipped |= is_excused(machine, excused.mark_of(&machine.name));
        }
        worst = worst.max(known.verdict());
    }
    worst
}

/// A machine that was switched off in the middle of its turn, or after a failure, may have shown a fault of the version.
fn is_excused(machine: &RolloutMachine, mark: Option<Kind>) -> bool {
    let is_in_service = matches!(machine.state, State::Waiting | State::Staged) && !machine.unhealthy;
    mark == Some(Kind::Repair) || mark == Some(Kind::Off) && is_in_service
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rollout_is_done_when_only_marked_machines_are_left() {
        for (state, mark, other, expected) in [
            (State::Staged, Kind::On, State::Healthy, RolloutVerdict::NeedsAttention),
            (State::Staged, Kind::Off, State::Healthy, RolloutVerdict::Done),
            (State::Returned, Kind::Off, State::Healthy, RolloutVerdict::NeedsAttention),
            (State::Returned, Kind::Repair, State::Healthy, RolloutVerdict::Done),
            (State::Staged, Kind::Repair, State::Staged, RolloutVerdict::NeedsAttention),
        ] {
            let machines = vec![
                RolloutMachine { name: "n1".into(), state, ..RolloutMachine::default() },
                RolloutMachine { name: "n2".into(), state: other, online: true, ..RolloutMachine::default() },
            ];
            let known = RolloutStatus { machines, blocked: true, ..RolloutStatus::default() };
            let excused = [("n1", mark)].into_iter().collect();
            assert_eq!(of(&[known], &excused), expected, "{state:?}, {mark:?}, {other:?}");
        }
    }
}
