//! Fetches the candidate settings, which roll out in waves. Every node has them, so that the operator's node can leave.
//!
//! [`CandidateFetcher`] reads `settings`, `rollouts` and `wanted`. It alone writes `candidates`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use config::configuration::Configuration;
use fabric::id::ObjectId;
use fabric::trust::SignedSettings;
use model::settings::configuration_files;
use operator::waves::object_id;
use rollout::Rollout;
use tokio::time::sleep;

use super::settings::activate;
use crate::content::fetch::Fetcher;
use crate::subjects::{
    ActiveSettings, Candidates, Options, Reader, Rollouts, Shared, UefiFiles, Wanted, Writer, any_change,
};
use crate::supervisor::{OnFailure, Stops, Task};

/// Prefix of the store's own heads that keep a candidate: `proposal.GENERATION.ID`. Earlier releases read them too.
const STORE_HEAD_PREFIX: &str = "proposal.";
/// Suffix of the head that keeps its configuration.
const FILES: &str = ".files";
/// How many candidates stay in the store. A trial may return to the entries of one that was replaced.
const MAX_STORED: usize = 4;
/// Pause after a candidate could not be fetched.
const RETRY: Duration = Duration::from_secs(2);

pub(crate) struct CandidateFetcher {
    pub(crate) options: Arc<Options>,
    pub(crate) fetcher: Fetcher,
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
    pub(crate) rollouts: Reader<Rollouts>,
    pub(crate) wanted: Reader<Wanted>,
    pub(crate) candidates: Writer<Candidates>,
}

impl Task for CandidateFetcher {
    // Events call the task by this name.
    const NAME: &'static str = "proposals";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::Last;

    async fn run(&mut self) -> anyhow::Result<()> {
        loop {
            let needed = self.needed();
            self.candidates.update(|candidates| candidates.retain(|id, _| needed.contains(id)));
            let known = self.candidates.get();
            let mut is_complete = true;
            for id in needed.iter().filter(|id| !known.contains_key(id)) {
                match self.fetch(*id).await {
                    Ok(read) => {
                        self.candidates.update(|candidates| drop(candidates.insert(*id, read)));
                        self.free_oldest(&needed)?;
                    }
                    Err(error) => {
                        tracing::warn!("the configuration that goes in waves has not arrived yet: {error:#}");
                        is_complete = false;
                    }
                }
            }
            if is_complete {
                any_change([&mut self.settings, &mut self.rollouts, &mut self.wanted]).await;
            } else {
                sleep(RETRY).await;
            }
        }
    }
}

impl CandidateFetcher {
    /// Returns the candidates of the latest waves and of this machine, if based on the active settings.
    fn needed(&self) -> BTreeSet<ObjectId> {
        let Some(active) = self.settings.get() else { return BTreeSet::new() };
        let latest = self.rollouts.read(|rollouts| rollouts.waves().and_then(Rollout::target_candidate));
        let all = latest.into_iter().chain(self.wanted.get().candidate());
        all.filter(|candidate| active.is_base_of(*candidate))
            .map(|candidate| object_id(candidate.settings))
            .collect()
    }

    /// Fetches and keeps the settings `id` with their configuration. The inner error says why they are of no use here.
    async fn fetch(&self, id: ObjectId) -> anyhow::Result<Result<Shared<ActiveSettings>, String>> {
        let store = self.fetcher.store.clone();
        let signed =
            SignedSettings::decode(&self.fetcher.object(id).await?)?.verify(&self.options.trust_root)?;
        let name = format!("{STORE_HEAD_PREFIX}{:08}.{id}", signed.generation);
        store.set_head(&name, &id)?;
        if let Some(files) = signed.configuration {
            self.fetcher.configuration(files).await?;
            store.set_head(&format!("{name}{FILES}"), &files)?;
        }
        let options = Arc::clone(&self.options);
        let known = self.settings.get().map(|active| Arc::clone(active.configuration.machine_list()));
        let read = tokio::task::spawn_blocking(move || {
            let files = configuration_files(&store, &signed)?;
            let configuration = Configuration::read_with(&files, &signed, known.as_ref())?;
            anyhow::Ok(activate(Some(id), signed, configuration, UefiFiles::default(), &options))
        });
        Ok(read.await?.map_err(|error| format!("its node cannot read the configuration: {error:#}")))
    }

    /// Deletes all but the newest candidates, and those that are `needed`. An operator's computer leaves that to `store gc`.
    fn free_oldest(&self, needed: &BTreeSet<ObjectId>) -> anyhow::Result<()> {
        let store = &self.fetcher.store;
        let mut heads = store.heads()?;
        heads.retain(|(name, _)| name.starts_with(STORE_HEAD_PREFIX));
        let newest_first = heads.iter().rev().filter(|(name, _)| !name.ends_with(FILES));
        let mut freed = Vec::new();
        for (oldest, _) in newest_first.skip(MAX_STORED).filter(|(_, id)| !needed.contains(id)) {
            for (name, object) in heads.iter().filter(|(name, _)| name.starts_with(oldest)) {
                store.remove_head(name)?;
                freed.push(*object);
            }
        }
        if !freed.is_empty() && !self.options.role.is_operator() {
            store.gc_objects(&freed)?;
        }
        Ok(())
    }
}
