//! Reads *the waves* from the store: the rollout that applies a new configuration. `plan::waves` plans changes to it.

use anyhow::Context;
use fabric::id::{Hash, ObjectId};
use fabric::trust::{Head, Settings};
use model::settings::configuration_files;
use rollout::{Action, Candidate, Rollout, Scope, SettingsId};

use crate::publish::Fabric;

/// Returns the id of signed settings as a rollout has it.
#[must_use]
pub fn settings_id(id: ObjectId) -> SettingsId {
    *id.0.as_bytes()
}

/// The reverse of [`settings_id`].
#[must_use]
pub fn object_id(id: SettingsId) -> ObjectId {
    ObjectId(Hash::from_bytes(id))
}

/// Returns the name of the head of the waves.
#[must_use]
pub fn head() -> String {
    Scope::Waves.head()
}

impl Fabric {
    /// Returns the latest waves as they were signed.
    pub fn waves(&self) -> Option<Rollout> {
        Rollout::decode(&self.store.object(&self.heads.object(&head())?)?).ok()
    }

    /// Returns the waves, if machines may still have a candidate from them in place of the active settings.
    pub fn pending_waves(&self) -> Option<Rollout> {
        let waves = self.waves()?;
        let has_active_base =
            Some(object_id(waves.as_waves()?.candidate.base)) == self.heads.object(Head::CONFIG);
        let is_withdrawn = waves.is_back() && waves.action == Action::Finished;
        (has_active_base && !is_withdrawn).then_some(waves)
    }

    /// Returns the highest generation of settings that are not active: those of waves, and those that have lost a conflict.
    pub(crate) fn highest_other_generation(&self) -> u64 {
        let name = head();
        let waves = self.heads.get(&name).into_iter().chain(self.heads.lost_of(&name));
        let candidates = waves.filter_map(|known| {
            Rollout::decode(&self.store.object(&known.head.object()?)?).ok()?.candidate_generation()
        });
        let lost = self.heads.lost_of(Head::CONFIG).iter();
        let lost = lost.filter_map(|known| Some(self.settings_at(known.head.object()?).ok()?.generation));
        candidates.chain(lost).max().unwrap_or(0)
    }

    /// Returns the candidate of the latest waves, even if they have ended. Machines may have received its secrets.
    pub fn last_candidate(&self) -> Option<Settings> {
        self.candidate(self.waves()?.as_waves()?.candidate).ok()
    }

    /// Returns the settings of a candidate.
    ///
    /// # Errors
    /// If the store lacks them, or their configuration.
    pub fn candidate(&self, candidate: Candidate) -> anyhow::Result<Settings> {
        let settings = self.settings_at(object_id(candidate.settings)).ok();
        let settings = settings.filter(|settings| configuration_files(&self.store, settings).is_ok());
        settings.context(
            "the configuration that goes in waves has not arrived on this computer: run this command beside a connected node",
        )
    }
}
