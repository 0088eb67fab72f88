//! Core: which releases machines still need after operators have replaced them.

use std::time::Duration;

use crate::peers::machine_states::KnownState;
use crate::subjects::boots::BootStage;

/// How long a machine that has started a foreign image may fetch its files: longer than an installation takes.
const INSTALLATION: Duration = Duration::from_secs(6 * 3600);
/// How long a machine may take from its last step in the firmware until its node joins.
const BOOT: Duration = Duration::from_secs(600);

/// Whether a machine may still download something of the release in its state. `is_online` is about its node.
pub(super) fn still_downloads(known: &KnownState, is_online: bool) -> bool {
    let state = &known.state;
    match BootStage::named(&state.stage) {
        Some(BootStage::Foreign) => known.age < INSTALLATION,
        Some(BootStage::Running) => is_online && (state.lazy.is_arriving || state.lazy.is_cached),
        Some(BootStage::Node) => is_online,
        _ => known.age < BOOT,
    }
}

#[cfg(test)]
mod tests {
    use fabric::id::{Hash, NodeId};

    use super::*;
    use crate::peers::machine_states::MachineState;
    use crate::subjects::Lazy;

    fn known(stage: BootStage, minutes: u64, lazy: Lazy) -> KnownState {
        let mut state = MachineState::default();
        state.stage = stage.name().to_owned();
        state.lazy = lazy;
        KnownState { state, age: Duration::from_secs(60 * minutes), author: NodeId(Hash::of(b"node")) }
    }

    #[test]
    fn installers_boots_and_lazy_roots_keep_their_release() {
        let whole = Lazy::default();
        let cached = Lazy { is_cached: true, ..whole };
        assert!(still_downloads(&known(BootStage::Foreign, 90, whole), false));
        assert!(!still_downloads(&known(BootStage::Foreign, 400, whole), false));
        assert!(still_downloads(&known(BootStage::Kernel, 2, whole), false));
        assert!(!still_downloads(&known(BootStage::Kernel, 20, whole), false));
        assert!(still_downloads(&known(BootStage::Node, 20, whole), true));
        assert!(!still_downloads(&known(BootStage::Node, 0, whole), false));
        assert!(still_downloads(&known(BootStage::Running, 400, cached), true));
        assert!(!still_downloads(&known(BootStage::Running, 0, cached), false));
        assert!(!still_downloads(&known(BootStage::Running, 0, whole), true));
    }
}
