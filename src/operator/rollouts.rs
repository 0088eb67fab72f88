//! Reads the rollouts in a fabric's store, and all else that decides what machines boot.

use config::configuration::Configuration;
use fabric::heads::Heads;
use fabric::trust::Settings;
use rollout::{HEAD, Rollout};

use crate::choice::Chooser;
use crate::publish::Fabric;

/// What operators have signed about the versions of machines. A command may change it to see what a change would do.
#[derive(Debug)]
pub struct Choices<'a> {
    heads: &'a Heads,
    settings: Settings,
    /// The configuration.
    pub configuration: Configuration,
    /// The latest rollout of each group.
    pub rollouts: Vec<(String, Rollout)>,
}

impl Choices<'_> {
    /// Returns the chooser for these data.
    #[must_use]
    pub fn chooser(&self) -> Chooser<'_> {
        Chooser::new(self.heads, &self.settings, &self.configuration, borrowed(&self.rollouts))
    }

    /// Replaces the rollout of a group.
    pub fn set_rollout(&mut self, group: &str, rollout: &Rollout) {
        self.rollouts.retain(|(other, _)| other != group);
        self.rollouts.push((group.to_owned(), rollout.clone()));
    }
}

/// Returns rollouts in the form that [`Chooser::new`] takes.
pub fn borrowed(rollouts: &[(String, Rollout)]) -> impl Iterator<Item = (&str, &Rollout)> {
    rollouts.iter().map(|(group, rollout)| (group.as_str(), rollout))
}

impl Fabric {
    /// Returns all rollouts that operators have signed, with their groups.
    pub fn rollouts(&self) -> Vec<(String, Rollout)> {
        let known = self.heads.below(HEAD).filter_map(|known| {
            let group = known.head.name.strip_prefix(HEAD)?.to_owned();
            Some((group, Rollout::decode(&self.store.object(&known.head.object()?)?).ok()?))
        });
        known.collect()
    }

    /// Reads what decides which versions machines boot.
    ///
    /// # Errors
    /// If the store lacks the settings or the configuration, or this program does not understand them.
    pub fn choices(&self) -> anyhow::Result<Choices<'_>> {
        let settings = self.settings()?;
        let configuration = self.configuration(&settings)?;
        Ok(Choices { heads: &self.heads, settings, configuration, rollouts: self.rollouts() })
    }
}
