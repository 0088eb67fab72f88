//! Finds the releases from which machines still download, so that nodes keep them after operators have replaced them.
//!
//! [`Downloaders`] reads `members`, `foreign_clients` and the states of machines, and writes no subject (state that the node's
//! tasks share). It works only on request, because it reads the states of all machines.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use fabric::id::ObjectId;
use fabric::swarm::SwarmHandle;
use fabric::trust::Head;
use fleet::facts::BootStage;
use linux::mac::Mac;
use model::arch;

use super::machine_states::{KnownState, MachineState, States};
use crate::subjects::boots::{BOOT, INSTALLATION};
use crate::subjects::foreign_clients::ForeignClients;
use crate::subjects::{Member, Reader, Requests, online};
use crate::supervisor::{OnFailure, Stops, Task};
use crate::tables::Topic;

pub(crate) struct Downloaders {
    pub(crate) swarm: SwarmHandle,
    pub(crate) mac: Option<Mac>,
    /// The release that this machine has booted.
    pub(crate) booted: Option<ObjectId>,
    pub(crate) members: Reader<Arc<[Member]>>,
    pub(crate) foreign_clients: Reader<ForeignClients>,
    pub(crate) requests: Requests<(), BTreeSet<ObjectId>>,
    pub(crate) states: Topic<States>,
}

impl Task for Downloaders {
    const NAME: &'static str = "downloaders";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::Last;

    async fn run(&mut self) -> anyhow::Result<()> {
        while let Some(((), answer)) = self.requests.recv().await {
            let online = online(&self.members.get(), self.mac);
            // A machine that has not used DHCP has no state.
            let mut releases: BTreeSet<ObjectId> = self
                .foreign_clients
                .read(|clients| clients.started_within(INSTALLATION, Instant::now()).collect());
            for (mac, known) in self.states.read().await {
                if still_downloads(&known, online.contains(&mac)) {
                    let mut named = self.releases_of(&known.state);
                    if let Some(booted) = self.booted.filter(|_| Some(mac) == self.mac) {
                        // This machine's own state may still be that of a boot that a reset has ended.
                        named.retain(|id| *id == booted);
                    }
                    releases.extend(named);
                }
            }
            // Fails if the asking task has stopped.
            let _ = answer.send(releases);
        }
        Ok(())
    }
}

impl Downloaders {
    /// Returns the releases that a state may mean. For a third-party image, the state has only the name and the version.
    fn releases_of(&self, state: &MachineState) -> Vec<ObjectId> {
        if let Some(release) = state.release {
            return vec![release];
        }
        let names = arch::ALL.map(|arch| Head::version(&state.image, &state.version, arch));
        self.swarm.heads(|heads| names.iter().filter_map(|name| heads.object(name)).collect())
    }
}

/// Whether a machine may still download something of the release in its state. `is_online` is about its node.
fn still_downloads(known: &KnownState, is_online: bool) -> bool {
    let state = &known.state;
    match state.stage {
        BootStage::Foreign => known.age < INSTALLATION,
        BootStage::Running => is_online && (state.lazy.is_arriving || state.lazy.is_cached),
        BootStage::Node => is_online,
        _ => known.age < BOOT,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use fabric::id::{Hash, NodeId};
    use fleet::facts::Lazy;

    use super::*;

    fn known(stage: BootStage, minutes: u64, lazy: Lazy) -> KnownState {
        let mut state = MachineState::default();
        state.stage = stage;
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
