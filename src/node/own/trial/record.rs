//! Saves the trials for a successor process, and keeps the configurations that they can return to.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::Context;
use config::configuration::Configuration;
use fabric::id::{Hash, ObjectId};
use fabric::store::Store;
use fabric::trust::Settings;
use model::paths::replace_file;
use model::settings::configuration_files;
use serde::{Deserialize, Serialize};

use super::rules::{Scope, Trial};
use crate::peers::settings::activate;
use crate::subjects::{ActiveSettings, Options, Shared, UefiFiles};

/// File in the state directory.
const FILE: &str = "trials.json";
/// Prefix of the store's heads that keep a configuration after it has left the log.
const HEAD: &str = "before-undone.";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) network: Trial,
    pub(super) system: Trial,
    /// The settings that were wanted last.
    pub(super) wanted: Option<Settings>,
    /// The settings that entries come from.
    sources: BTreeMap<Hash, Settings>,
}

impl Record {
    fn new() -> Self {
        Self {
            network: Trial::new(Scope::Network),
            system: Trial::new(Scope::System),
            wanted: None,
            sources: BTreeMap::new(),
        }
    }

    pub(super) fn trial(&mut self, scope: Scope) -> &mut Trial {
        match scope {
            Scope::Network => &mut self.network,
            Scope::System => &mut self.system,
        }
    }

    /// Remembers `settings`, and returns the hash that stands for them.
    pub(super) fn add_source(&mut self, settings: &Settings) -> Hash {
        let source = Hash::of(&serde_json::to_vec(settings).unwrap_or_default());
        self.sources.insert(source, settings.clone());
        source
    }
}

/// Reads and writes the [`Record`].
pub(super) struct Storage {
    options: Arc<Options>,
    store: Store,
    saved: Record,
    /// The configurations that have a head; `None` until the store was read.
    protected: Option<BTreeSet<ObjectId>>,
}

impl Storage {
    pub(super) fn open(options: Arc<Options>, store: Store) -> (Self, Record) {
        let text = std::fs::read(options.state.join(FILE)).unwrap_or_default();
        let saved = serde_json::from_slice(&text).unwrap_or_else(|_| Record::new());
        (Self { options, store, saved: saved.clone(), protected: None }, saved)
    }

    /// Drops the settings that `record` no longer needs, and saves it if it has changed.
    pub(super) fn save(&mut self, record: &mut Record) {
        let needed = record.system.sources();
        record.sources.retain(|source, _| needed.contains(source));
        let text = serde_json::to_vec(record).unwrap_or_default();
        if text == serde_json::to_vec(&self.saved).unwrap_or_default() {
            return;
        }
        let done = replace_file(&self.options.state.join(FILE), &text);
        match done.and_then(|()| self.protect_configurations(record)) {
            Ok(()) => self.saved = record.clone(),
            Err(error) => {
                tracing::warn!("cannot save the trial; a restart of the node will lose it: {error:#}");
            }
        }
    }

    /// Protects from garbage collection exactly those configurations whose entries replace undone ones.
    fn protect_configurations(&mut self, record: &Record) -> anyhow::Result<()> {
        let versions = record.system.withheld().into_values().flatten();
        let needed: BTreeSet<ObjectId> =
            versions.filter_map(|version| record.sources.get(&version.source)?.configuration).collect();
        if self.protected.as_ref() == Some(&needed) {
            return Ok(());
        }
        for id in &needed {
            self.store.set_head(&format!("{HEAD}{id}"), id)?;
        }
        for (name, id) in self.store.heads()? {
            if name.starts_with(HEAD) && !needed.contains(&id) {
                self.store.remove_head(&name)?;
                self.store.gc_objects(&[id])?;
            }
        }
        self.protected = Some(needed);
        Ok(())
    }

    /// Reads earlier settings with their configuration.
    pub(super) async fn settings(
        &self,
        record: &Record,
        source: Hash,
    ) -> anyhow::Result<Shared<ActiveSettings>> {
        let signed = record.sources.get(&source).context("its settings are not recorded")?.clone();
        let store = self.store.clone();
        let options = Arc::clone(&self.options);
        let read = tokio::task::spawn_blocking(move || {
            let configuration = Configuration::read(&configuration_files(&store, &signed)?, &signed)?;
            Ok(activate(None, signed, configuration, UefiFiles::default(), &options))
        });
        read.await?
    }
}
