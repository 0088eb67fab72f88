//! The fabric's settings while the node runs: newer ones are fetched, checked, stored and applied.
//!
//! The signed head `config` names the active settings. The configuration ([`Configuration`]) is checked before they are
//! applied. A node that cannot read the configuration keeps the previous settings; without previous ones it answers no
//! unknown machine.
//!
//! [`SettingsSync`] reads `heads` and `services`, and takes requests to apply settings at once. It alone writes
//! `settings` and `settings_problem`.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use config::configuration::Configuration;
use fabric::id::ObjectId;
use fabric::trust::{ConfigurationFiles, Head, Settings, SignedSettings, decode_configuration};
use fleet::facts::{ConfigProblem, ProblemKind};
use model::event::{Event, Events};
use model::settings;
use parking_lot::Mutex;

use super::heads::HeadsLock;
use crate::content::fetch::{Fetcher, lacks_room};
use crate::subjects::{
    ActiveSettings, Client, Options, Reader, Requests, Revision, Services, Shared, UefiFiles, Writer,
};
use crate::supervisor::{OnFailure, Stops, Task};

/// Initial delay before new settings are requested again; it doubles up to the maximum.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// A failure that lasts until the pause is this long is reported. Peers may not have had the settings at first.
const REPORTED_PAUSE: Duration = Duration::from_secs(8);
/// Longest pause.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// Asks for the signed settings with this id to be applied, and gets the answer when they are.
pub(crate) type SettingsClient = Client<ObjectId, anyhow::Result<()>>;

pub(crate) struct SettingsSync {
    pub(crate) requests: Requests<ObjectId, anyhow::Result<()>>,
    pub(crate) applier: Applier,
}

/// Applies settings, for the heads that arrive and for requests.
pub(crate) struct Applier {
    pub(crate) options: Arc<Options>,
    pub(crate) fetcher: Fetcher,
    pub(crate) events: Events,
    pub(crate) lock: HeadsLock,
    pub(crate) heads: Reader<Revision>,
    pub(crate) services: Reader<Services>,
    pub(crate) settings: Writer<Option<Shared<ActiveSettings>>>,
    pub(crate) problem: Writer<Option<ConfigProblem>>,
    /// The signed settings that were applied or refused last.
    pub(crate) last: Mutex<Option<ObjectId>>,
}

impl Task for SettingsSync {
    const NAME: &'static str = "settings";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::Last;

    async fn run(&mut self) -> anyhow::Result<()> {
        // Side by side, so that an operator does not wait for the history of earlier settings.
        let answer = async {
            while let Some((id, answer)) = self.requests.recv().await {
                // The client may be gone.
                let _ = answer.send(self.applier.apply(id).await);
            }
        };
        tokio::join!(answer, self.applier.follow(), self.applier.follow_dhcp_resume());
        Ok(())
    }
}

impl Applier {
    /// Returns the settings that the signed heads name.
    fn signed(&self) -> Option<ObjectId> {
        self.fetcher.swarm.heads(|heads| heads.object(Head::CONFIG))
    }

    fn last(&self) -> Option<ObjectId> {
        *self.last.lock()
    }

    /// Applies new settings whenever an operator signs some. Never returns.
    async fn follow(&self) {
        let mut pause = FIRST_PAUSE;
        // If newer settings interrupt the download of a history: the settings that were active before it.
        let mut unchecked = None;
        loop {
            let id = tokio::select! {
                id = self.heads.wait(|_| self.signed().filter(|id| self.last() != Some(*id))) => id,
                () = self.heads.until(|_| self.with_new_uefi_files().is_some()) => {
                    self.switch_uefi_files().await;
                    continue;
                }
            };
            let before = self.last();
            match self.apply(id).await {
                Ok(()) => {
                    pause = FIRST_PAUSE;
                    let before = unchecked.take().or(before);
                    tokio::select! {
                        biased;
                        done = self.remember_earlier(id, before) => if let Err(error) = done {
                            tracing::warn!("cannot fetch the history of the settings: {error:#}");
                        },
                        // Peers that have applied the newer settings have dropped the oldest of this history.
                        () = self.heads.until(|_| self.signed() != Some(id)) => unchecked = before,
                    }
                }
                Err(error) => {
                    tracing::warn!("new settings are not usable yet: {error:#}");
                    if lacks_room(&error) || pause >= REPORTED_PAUSE {
                        self.report(&error);
                    }
                    let _ =
                        tokio::time::timeout(pause, self.heads.until(|_| self.signed() != Some(id))).await;
                    pause = (pause * 2).min(LONGEST_PAUSE);
                }
            }
        }
    }

    /// Tells the operator, through this machine's state, why it keeps its settings.
    fn report(&self, error: &anyhow::Error) {
        let lacks_space = lacks_room(error);
        let text = if lacks_space {
            "its store has no space for the new configuration".to_owned()
        } else {
            format!("cannot take the new configuration: {error:#}")
        };
        self.problem.set(Some(ConfigProblem { kind: ProblemKind::NotTaken { lacks_space }, text }));
    }

    /// Makes the DHCP service look for the site's own DHCP server whenever an operator declares it gone. Never returns.
    async fn follow_dhcp_resume(&self) {
        let takeovers = || self.fetcher.swarm.heads(settings::dhcp_takeovers);
        self.services.until(|services| services.dhcp.is_some()).await;
        loop {
            let known = takeovers();
            if let Some(dhcp) = self.services.get().dhcp {
                // Fails if the service has ended.
                let _ = dhcp.handle.set_takeovers(known).await;
            }
            self.heads.until(|_| takeovers() != known).await;
        }
    }

    fn uefi_files(&self) -> UefiFiles {
        self.fetcher.swarm.heads(UefiFiles::of)
    }

    /// Returns new active settings, if the boot files of UEFI have changed since they were made.
    pub(crate) fn with_new_uefi_files(&self) -> Option<Shared<ActiveSettings>> {
        let uefi = self.uefi_files();
        let active = self.settings.get().filter(|active| active.uefi != uefi)?;
        Some(Shared::new(ActiveSettings {
            id: active.id,
            signed: active.signed.clone(),
            configuration: Arc::clone(&active.configuration),
            own_name: active.own_name.clone(),
            uefi,
            arrived: active.arrived,
        }))
    }

    async fn switch_uefi_files(&self) {
        let _lock = self.lock.lock().await;
        if let Some(active) = self.with_new_uefi_files()
            && let Err(error) = self.put_in_force(active).await
        {
            tracing::warn!("{error:#}");
        }
    }

    async fn put_in_force(&self, active: Shared<ActiveSettings>) -> anyhow::Result<()> {
        self.settings.set(Some(active.clone()));
        // A service that starts after this line reads the new settings itself.
        let Services { dhcp: Some(dhcp), http_port, .. } = self.services.get() else { return Ok(()) };
        // A service that has ended needs no configuration.
        let Ok(done) = dhcp.handle.configure(dhcp.options.config(&active, http_port)).await else {
            return Ok(());
        };
        done.context("the DHCP service refuses the configuration")
    }

    /// Fetches the ancestors of the settings `id`, for `config log`. Emits an event if the previously active settings
    /// `before` are not among them, which means that a concurrent change superseded them.
    async fn remember_earlier(&self, id: ObjectId, before: Option<ObjectId>) -> anyhow::Result<()> {
        let mut next = Some(id);
        let mut lost = before;
        let mut oldest = u64::MAX;
        let mut history = Vec::new();
        for _ in 0..settings::MAX_EARLIER {
            let Some(id) = next else { break };
            let signed = SignedSettings::decode(&self.fetcher.object(id).await?)?;
            let verified = signed.verify_signer(&self.options.trust_root)?;
            let settings = verified.statement.clone();
            history.push(verified);
            if let Some(configuration) = settings.configuration {
                self.fetcher.configuration(configuration).await?;
            }
            self.free(&settings::remember_settings(&self.fetcher.store, id, &settings)?);
            if lost == Some(id) {
                lost = None;
            }
            oldest = settings.generation;
            next = settings.previous;
        }
        let Some(lost) = lost.and_then(|id| self.fetcher.store.object(&id)) else { return Ok(()) };
        let lost = SignedSettings::decode(&lost)?.verify_signer(&self.options.trust_root)?;
        if history.iter().any(|later| settings::takes_place_of(later, &lost)) {
            return Ok(());
        }
        // The fetched history does not go back as far as `before`. This node may simply have missed many changes.
        if next.is_some() && lost.statement.generation < oldest {
            return Ok(());
        }
        self.events.emit(Event::SettingsNotInForce {
            generation: lost.statement.generation,
            operator: lost.operator_name,
        });
        Ok(())
    }

    /// Deletes settings and configurations that have left the log. An operator's computer keeps them.
    fn free(&self, objects: &[ObjectId]) {
        if !self.options.role.is_operator()
            && !objects.is_empty()
            && let Err(error) = self.fetcher.store.gc_objects(objects)
        {
            tracing::warn!(%error, "cannot remove old configurations");
        }
    }

    /// Fetches, checks, stores and applies the signed settings `id`, unless newer ones arrive meanwhile.
    async fn apply(&self, id: ObjectId) -> anyhow::Result<()> {
        let mut settings =
            SignedSettings::decode(&self.fetcher.object(id).await?)?.verify(&self.options.trust_root)?;
        // These settings may be older than the head that has made the fabric private.
        settings.private |= self.options.private;
        let text = match settings.configuration {
            Some(object) => Some(self.fetcher.configuration(object).await?),
            None => None,
        };
        let files = match &text {
            Some(text) => decode_configuration(text)?,
            None => ConfigurationFiles::default(),
        };
        let _lock = self.lock.lock().await;
        if self.signed() != Some(id) || self.last() == Some(id) {
            return Ok(());
        }
        let generation = settings.generation;
        let active = self.settings.get();
        let known = active.as_ref().map(|active| active.configuration.machine_list());
        let configuration = match Configuration::read_with(&files, &settings, known) {
            Ok(configuration) => configuration,
            Err(error) => {
                self.events.emit(Event::MachinesRefused { generation, error: error.to_string() });
                if active.is_some() {
                    *self.last.lock() = Some(id);
                    self.report(&error);
                    return Ok(());
                }
                Configuration::known_only(&settings)?
            }
        };
        // A change may return to the oldest configuration of the log, which can have left it meanwhile.
        if let Some(text) = &text {
            self.fetcher.store.put_object(text)?;
        }
        self.free(&settings::protect_settings(&self.fetcher.store, id, &settings)?);
        let nodes = configuration.len();
        let active = activate(Some(id), settings, configuration, self.uefi_files(), &self.options);
        *self.last.lock() = Some(id);
        self.problem.set(None);
        self.put_in_force(active).await?;
        self.events.emit(Event::MachinesSet { generation, nodes });
        Ok(())
    }
}

/// Builds the `ActiveSettings` of the node with these `options`.
pub(crate) fn activate(
    id: Option<ObjectId>,
    signed: Settings,
    configuration: Configuration,
    uefi: UefiFiles,
    options: &Options,
) -> Shared<ActiveSettings> {
    Shared::new(ActiveSettings {
        id,
        own_name: options.name_in(&configuration),
        signed,
        configuration: Arc::new(configuration),
        uefi,
        arrived: std::time::Instant::now(),
    })
}

/// Reads the configuration of a store's settings when the node starts.
pub(crate) fn stored(
    store: &fabric::store::Store,
    settings: &Settings,
    events: &Events,
) -> anyhow::Result<Configuration> {
    let read = settings::configuration_files(store, settings)
        .and_then(|files| Configuration::read(&files, settings));
    read.or_else(|error| {
        events.emit(Event::MachinesRefused { generation: settings.generation, error: format!("{error:#}") });
        Configuration::known_only(settings)
    })
}

#[cfg(test)]
mod tests {
    use config::configuration::one_text;
    use fabric::store::{Store, StoreOptions};
    use fabric::trust::encode_configuration;

    use super::*;

    /// A later version of the program may have signed it.
    #[test]
    fn a_configuration_that_is_not_understood_answers_only_known_machines() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path(), StoreOptions::default()).unwrap();
        let text = encode_configuration(&one_text("of-a-later-version = 1\n")).unwrap();
        let configuration = Some(store.put_object(&text).unwrap());
        let settings = Settings { configuration, ..Settings::default_for_bare_switch("test") };
        let events = Events::new();
        let mut seen = events.subscribe();
        let read = stored(&store, &settings, &events).unwrap();
        assert!(!read.is_understood());
        let Event::MachinesRefused { error, .. } = &seen.try_recv().unwrap().event else {
            panic!("another event")
        };
        assert!(error.contains("of-a-later-version"), "{error}");
    }
}
