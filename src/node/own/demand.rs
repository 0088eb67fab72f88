//! Counts the machines that wait for a kernel, for the rules of [`model::crowd::demand`]. No I/O.

use std::time::Duration;

use crate::peers::machine_states::KnownState;
use crate::subjects::boots::BootStage;

/// A machine whose state is older has given up, or is off.
const STILL_WAITS: Duration = Duration::from_secs(600);

/// Returns how many machines have no kernel yet.
pub(super) fn waiting<'a>(states: impl IntoIterator<Item = &'a KnownState>) -> usize {
    states.into_iter().filter(|known| awaits_kernel(known)).count()
}

fn awaits_kernel(known: &KnownState) -> bool {
    matches!(known.state.stage, BootStage::Dhcp | BootStage::Loader | BootStage::Script)
        && known.age < STILL_WAITS
}

#[cfg(test)]
mod tests {
    use fabric::id::{Hash, NodeId};

    use super::*;
    use crate::peers::machine_states::MachineState;

    fn machines(count: usize, stage: BootStage, age: Duration) -> Vec<KnownState> {
        let mut state = MachineState::default();
        state.stage = stage;
        vec![KnownState { state, age, author: NodeId(Hash::of(b"n")) }; count]
    }

    #[test]
    fn only_machines_that_recently_asked_for_a_kernel_wait() {
        assert_eq!(waiting(&machines(9, BootStage::Script, Duration::ZERO)), 9);
        assert_eq!(waiting(&machines(9, BootStage::Node, Duration::ZERO)), 0);
        assert_eq!(waiting(&machines(9, BootStage::Script, STILL_WAITS)), 0);
    }
}
