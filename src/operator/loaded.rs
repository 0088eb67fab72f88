//! A configuration together with its files, and the configurations of `config log`.

use std::sync::Arc;

use anyhow::bail;
use config::configuration::Configuration;
use config::configuration::compare::{Difference, compare};
use fabric::id::ObjectId;
use fabric::trust::{ConfigurationFiles, Settings, Verified};
use model::settings;

use crate::publish::Fabric;

/// A configuration with its files as the operator wrote them.
#[derive(Debug, Clone)]
pub struct LoadedConfig {
    /// The files. Those that this computer's key can read are decrypted.
    pub files: ConfigurationFiles,
    /// What they say.
    pub configuration: Arc<Configuration>,
}

impl LoadedConfig {
    /// Compares it with `next`.
    #[must_use]
    pub fn changes_to(&self, next: &Self) -> Difference {
        compare((&self.files, &self.configuration), (&next.files, &next.configuration))
    }
}

/// The settings of `config log`, the newest first.
#[derive(Debug, Clone, Default)]
pub struct History(pub Vec<(ObjectId, Verified<Settings>)>);

impl History {
    /// Reads what the store of `fabric` has.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn of(fabric: &Fabric) -> anyhow::Result<Self> {
        settings::earlier_settings(&fabric.store, &fabric.trust_root).map(Self)
    }

    /// Finds settings by their generation, or by a prefix of their id.
    ///
    /// # Errors
    /// If there are none or two of them.
    pub fn find(&self, wanted: &str) -> anyhow::Result<(ObjectId, Settings)> {
        let is_wanted = |id: &ObjectId, settings: &Settings| {
            let is_id = wanted.len() >= 4 && id.to_string().starts_with(wanted);
            is_id || settings.generation.to_string() == wanted
        };
        let mut found = self.0.iter().filter(|(id, known)| is_wanted(id, &known.statement));
        match (found.next(), found.next()) {
            (Some((id, known)), None) => Ok((*id, known.statement.clone())),
            (Some(_), Some(_)) => {
                bail!("there are two configurations {wanted}: select one by id (`config log`)")
            }
            (None, _) => bail!("there is no configuration {wanted}: `config log` lists them"),
        }
    }

    /// Returns the settings `active` and their predecessors.
    #[must_use]
    pub fn leading_to(self, active: ObjectId) -> Vec<(ObjectId, Verified<Settings>)> {
        let mut all = self.0;
        let mut chain = Vec::new();
        let mut next = Some(active);
        while let Some(at) = all.iter().position(|(id, _)| Some(*id) == next) {
            let (id, known) = all.swap_remove(at);
            next = known.statement.previous;
            chain.push((id, known));
        }
        chain
    }
}
