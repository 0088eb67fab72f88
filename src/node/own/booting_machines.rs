//! Counts the machines that wait for a kernel, for the rules of [`model::crowd::demand`]. No I/O.

use std::time::Duration;

use fleet::facts::BootStage;

use crate::peers::machine_states::KnownState;

/// Maximum age of a machine's state. A machine with an older state has given up, or is off.
const STILL_WAITS: Duration = Duration::from_secs(600);

/// The machines whose firmware still needs a server.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct BootingMachines {
    /// Machines without a kernel. They may still go to a new server.
    pub(super) waiting: usize,
    /// Machines without a first stage, the waiting ones included.
    pub(super) loading: usize,
}

impl BootingMachines {
    pub(super) fn of<'a>(states: impl IntoIterator<Item = &'a KnownState>) -> Self {
        let mut demand = Self::default();
        for known in states.into_iter().filter(|known| known.age < STILL_WAITS) {
            let waits = matches!(known.state.stage, BootStage::Dhcp | BootStage::Loader | BootStage::Script);
            demand.waiting += usize::from(waits);
            demand.loading += usize::from(waits || known.state.stage == BootStage::Kernel);
        }
        demand
    }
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
        let demand = |stage, age| BootingMachines::of(&machines(9, stage, age));
        assert_eq!(demand(BootStage::Script, Duration::ZERO), BootingMachines { waiting: 9, loading: 9 });
        assert_eq!(demand(BootStage::Kernel, Duration::ZERO), BootingMachines { waiting: 0, loading: 9 });
        assert_eq!(demand(BootStage::FirstStage, Duration::ZERO), BootingMachines::default());
        assert_eq!(demand(BootStage::Script, STILL_WAITS), BootingMachines::default());
    }
}
