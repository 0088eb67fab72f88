//! Chooses the settings that this machine applies: the active ones, or a candidate once its turn in a rollout has come.
//!
//! The node serves other machines by the active settings alone. A candidate is *void* if it was not made from those settings.
//!
//! [`OwnSettings`] reads `settings`, `candidates`, `wanted`, `rollouts` and `heads`. It alone writes `own_settings`.

use std::time::Duration;

use linux::mac::Mac;
use operator::waves::object_id;
use rollout::{Rollout, Scope};
use tokio::time::timeout;

use crate::content::choice::Catalog;
use crate::subjects::{ActiveSettings, Candidates, Reader, Shared, Wanted, Writer, any_change};
use crate::supervisor::{OnFailure, Stops, Task};

/// How long a node that starts during waves waits for its rollout progress and its candidate. Then the active settings apply.
const START_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) struct OwnSettings {
    pub(crate) mac: Option<Mac>,
    pub(crate) catalog: Catalog,
    pub(crate) candidates: Reader<Candidates>,
    pub(crate) wanted: Reader<Wanted>,
    pub(crate) own_settings: Writer<Option<Shared<ActiveSettings>>>,
}

impl Task for OwnSettings {
    const NAME: &'static str = "own-settings";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::Last;

    async fn run(&mut self) -> anyhow::Result<()> {
        self.catalog.settings.known().await;
        // Otherwise a machine with a candidate would apply the active settings first, and restart its units twice.
        let _ = timeout(START_TIMEOUT, self.until_certain()).await;
        loop {
            let active = self.catalog.settings.known().await;
            let candidate = self.candidate(&active).and_then(Result::ok);
            self.own_settings.set(Some(candidate.unwrap_or(active)));
            any_change([&mut self.catalog.settings, &mut self.candidates, &mut self.wanted]).await;
        }
    }
}

impl OwnSettings {
    /// Returns the candidate that this machine wants, if it has arrived and is not void.
    fn candidate(&self, active: &ActiveSettings) -> Option<Result<Shared<ActiveSettings>, String>> {
        let candidate = self.wanted.get().candidate().filter(|candidate| active.is_base_of(*candidate))?;
        self.candidates.read(|candidates| candidates.get(&object_id(candidate.settings)).cloned())
    }

    async fn until_certain(&mut self) {
        while !self.is_certain() {
            tokio::select! {
                () = self.catalog.changed() => {}
                () = any_change([&mut self.candidates, &mut self.wanted]) => {}
            }
        }
    }

    /// Whether the node knows which settings this machine wants, and has those settings.
    fn is_certain(&self) -> bool {
        let Some(active) = self.catalog.settings.get() else { return false };
        let may_have_turn = |waves: &Rollout| {
            waves.can_return() && self.mac.is_some_and(|mac| waves.number_of(mac.0).is_some())
        };
        match self.wanted.get() {
            Wanted::Active => true,
            Wanted::Candidate(candidate) => {
                !active.is_base_of(candidate) || self.candidate(&active).is_some()
            }
            Wanted::Unknown => self
                .catalog
                .read(|choice| {
                    choice.has_rollout(&Scope::Waves) && !choice.rollouts.waves().is_some_and(may_have_turn)
                })
                .unwrap_or(false),
        }
    }
}
