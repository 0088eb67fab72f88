//! Encrypts the files of the field `encrypted` for their machines and for all operators.
//!
//! Each encryption takes fresh random bytes. Nothing else in a plan is random.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::PathBuf;

use anyhow::{bail, ensure};
use config::configuration::compare;
use config::list;
use derive_more::Display;
use fabric::id::NodeId;
use fabric::swarm::NodePublicKey;
use fabric::trust::{ConfigurationFiles, Encrypted, Head, Settings};
use model::settings;

use crate::loaded::{History, LoadedConfig};
use crate::members::MemberPresence;
use crate::plan::succession::Succession;
use crate::plan::{self, Decided, Names, Outcome, Plan, Planner, configure, set_config};
use crate::publish::Fabric;
use crate::secrecy::{Access, encrypted_for};

/// A public Ed25519 key.
type Key = [u8; 32];

/// A note about encrypted files.
#[derive(Debug, Clone, Display)]
#[expect(missing_docs, reason = "the text of each note describes it")]
pub enum Note {
    #[display("Files will be encrypted for the present keys of {_0}")]
    NewReaders(Names),
    #[display("Note: these machines get their encrypted files when you admit them: {_0}")]
    NotAdmitted(Names),
    #[display("Warning: {_0} {_1}")]
    NoReaders(SkipReason, Names),
    #[display(
        "Warning: your key cannot read {_0}, so its readers stay as they were. Ask an earlier operator to run \
         `bootfabric config set` again, or replace it with the unencrypted file"
    )]
    Unreadable(String),
    #[display(
        "Warning: cannot compare your files with the encrypted files of the active configuration in {}: {why}. Make \
         sure that `encrypted` names each file that not all members may read",
        store.display()
    )]
    NotCompared { store: PathBuf, why: String },
}

/// Why machines will not get their encrypted files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Display)]
#[expect(missing_docs, reason = "the text of each reason describes it")]
pub enum SkipReason {
    #[display("all members know the keys of the list, so nothing is encrypted for")]
    OwnKey,
    #[display(
        "to encrypt their files, run `bootfabric config set` again beside a node, while these machines run this version:"
    )]
    PublishedKey,
}

/// The files that are signed in another form than the plan sees: the encrypted ones, and withheld secrets.
#[derive(Default)]
pub(super) struct Encryption {
    pub(super) files: ConfigurationFiles,
    /// Whether one of them differs from that of the active configuration.
    pub(super) is_changed: bool,
}

/// Encrypts the files of `next`, and says which machines get them and which cannot.
pub(super) fn encrypt(planner: &mut Planner<'_>, next: &LoadedConfig) -> anyhow::Result<Encryption> {
    let fabric = planner.view.fabric;
    let operator = planner.key()?;
    let active = settings::configuration_files(&fabric.store, &fabric.settings()?).unwrap_or_default();
    let withheld = planner.author.access().withheld(&active);
    let active: BTreeMap<&String, Encrypted> =
        active.iter().filter_map(|(name, content)| Some((name, Encrypted::decode(content)?))).collect();
    let readers = next.configuration.readers();
    let mut encryption = Encryption::default();
    for (name, secret) in withheld.iter().filter(|(name, _)| next.files.contains_key(*name)) {
        secret.keep_in(&mut encryption.files, name);
    }
    if readers.is_empty() {
        return Ok(encryption);
    }
    let presence = planner.view.lookups.presence()?;
    let keys = Keys::new(fabric, &presence, active.values());
    let operators = fabric.heads.keys().into_iter().filter(|key| !key.revoked).map(|key| key.id);
    let operators: BTreeSet<Key> =
        operators.chain([operator.grant().operator()]).map(|id| *id.as_bytes()).collect();
    let mut new_readers = BTreeSet::new();
    for (name, given) in &next.files {
        let Some(machines) = readers.get(name) else { continue };
        let own = machines.iter().filter_map(|machine| keys.of(machine));
        let wanted: BTreeSet<Key> = own.chain(operators.iter().copied()).collect();
        let before = active.get(name);
        let encrypted = match withheld.get(name) {
            Some(secret) => secret.encrypted_for(&wanted, operator)?,
            None => encrypted_for(given, before, &wanted, operator)?,
        };
        if encrypted.readers() != wanted {
            planner.note(Note::Unreadable(name.clone()));
        }
        if before != Some(&encrypted) {
            let had = before.map_or_default(Encrypted::readers);
            let has = encrypted.readers();
            let is_new = |key: Key| has.contains(&key) && !had.contains(&key);
            new_readers
                .extend(machines.iter().copied().filter(|machine| keys.of(machine).is_some_and(is_new)));
            encryption.is_changed = true;
        }
        encryption.files.insert(name.clone(), encrypted.encode()?);
    }
    planner.note_all(Names::from_iter(new_readers).any().map(Note::NewReaders));
    planner.note_all(keys.lacks(&readers.into_values().flatten().collect()));
    Ok(encryption)
}

/// Plans the active configuration again, for the keys that members have now. All other files keep their bytes.
pub(in crate::plan) fn again(planner: &mut Planner<'_>) -> Decided {
    let view = planner.view;
    set_config::losses::refuse_pending(view.fabric)?;
    let active = view.fabric.settings()?;
    let config = set_config::load(planner, &active)?;
    let encryption = encrypt(planner, &config)?;
    if !encryption.is_changed {
        return Ok((Plan::nothing(), Outcome::Plain));
    }
    // Signing a new configuration would end the pending waves.
    if let Some(waves) = view.fabric.pending_waves() {
        bail!("configuration {} goes in waves, which must end first", waves.to);
    }
    let mut files = settings::configuration_files(&view.fabric.store, &active)?;
    files.extend(encryption.files);
    let request = configure::Request {
        files,
        configuration: config.configuration,
        subnet: &active,
        first_signed: set_config::undo::first_signed(planner),
        settles: false,
        allowed: &[],
        succession: &Succession::default(),
    };
    Ok((configure::set(view, planner.key()?, request)?.plan, Outcome::Plain))
}

/// Whether `machine` is admitted, and this computer's node has not received its key yet.
#[must_use]
pub fn awaits_key(fabric: &Fabric, presence: &MemberPresence, machine: &str) -> bool {
    let keys = Keys::new(fabric, presence, std::iter::empty());
    keys.member(machine).is_some() && keys.of(machine).is_none()
}

pub(super) fn refuse_exposure(planner: &mut Planner<'_>, next: &LoadedConfig) -> anyhow::Result<()> {
    let view = planner.view;
    let history = || view.lookups.history();
    let note = check_exposure(view.fabric, &history, planner.author.access(), next)?;
    planner.note_all(note);
    Ok(())
}

/// Fails if all members would get a file that is encrypted in `next` or in the active configuration, under any name.
///
/// If the store has lost the active configuration, this only returns a warning, because a new one is the remedy.
///
/// # Errors
/// The error names the file.
pub fn check_exposure(
    fabric: &Fabric,
    history: &dyn Fn() -> anyhow::Result<History>,
    access: Access<'_>,
    next: &LoadedConfig,
) -> anyhow::Result<Option<Note>> {
    let readers = next.configuration.readers();
    if readers.is_empty() {
        refuse_leftovers(fabric, history, &next.files)?;
    }
    let settings = fabric.settings()?;
    let active = secrets_of(fabric, &settings, access);
    let note = active
        .as_ref()
        .err()
        .filter(|_| settings.private)
        .map(|error| Note::NotCompared { store: fabric.store.path().to_owned(), why: format!("{error:#}") });
    let active = active.unwrap_or_default();
    // The latest waves count, unless their configuration has become active.
    let in_waves = fabric.last_candidate().filter(|waves| waves.previous == fabric.settings_id().ok());
    let proposed = in_waves.and_then(|waves| secrets_of(fabric, &waves, access).ok()).unwrap_or_default();
    let (own, shared): (Vec<_>, Vec<_>) =
        next.files.iter().partition(|(name, _)| readers.contains_key(*name));
    let secrets = active.iter().chain(&proposed).chain(own).filter(|(name, _)| access.allows(name));
    let secrets: HashMap<_, _> = secrets.map(|(name, content)| (content, name)).collect();
    for (name, content) in
        shared.into_iter().filter(|(_, content)| !content.is_empty() && !Encrypted::is_marked(content))
    {
        if let Some(secret) = secrets.get(content) {
            bail!(
                "all members would get {name}, which has the content of the encrypted file {secret}: name it in \
                 `encrypted`. If you want to share it, first set a configuration without both"
            );
        }
    }
    Ok(note)
}

/// Returns the encrypted files of `settings`, as far as `access` opens them.
fn secrets_of(
    fabric: &Fabric,
    settings: &Settings,
    access: Access<'_>,
) -> anyhow::Result<ConfigurationFiles> {
    let signed = settings::configuration_files(&fabric.store, settings)?;
    let mut files = access.open(&signed);
    files.retain(|name, _| signed.get(name).is_some_and(|content| Encrypted::is_marked(content)));
    Ok(files)
}

/// Refuses `files` that no field names, if a recent configuration had encrypted files: they may be those secrets.
/// This is for a configuration without the field `encrypted`. With that field, its review finds such files.
fn refuse_leftovers(
    fabric: &Fabric,
    history: &dyn Fn() -> anyhow::Result<History>,
    files: &ConfigurationFiles,
) -> anyhow::Result<()> {
    let is_plain =
        |(name, content): &(&String, &Vec<u8>)| !name.ends_with(".toml") && !Encrypted::is_marked(content);
    let mut left: Vec<String> = files.iter().filter(is_plain).map(|(name, _)| name.clone()).collect();
    if left.is_empty() || !fabric.settings()?.private {
        return Ok(());
    }
    let shared = compare::shared(files);
    left.retain(|name| !shared.contains(name));
    let history = history()?.leading_to(fabric.settings_id()?).into_iter().map(|(_, known)| known.statement);
    let mut history = history
        .chain(fabric.last_candidate())
        .filter_map(|settings| settings::configuration_files(&fabric.store, &settings).ok());
    ensure!(
        left.is_empty() || !history.any(|files| files.values().any(|content| Encrypted::is_marked(content))),
        "no field names these files, and they may be secrets that all members would get unencrypted: {}. Move them out of the directory, or begin their names with a dot",
        plan::list(left.into_iter())
    );
    Ok(())
}

/// The public keys of members. A membership names only the hash of a key, so each key is found by its hash.
struct Keys<'a> {
    fabric: &'a Fabric,
    by_node: HashMap<NodeId, Key>,
}

impl<'a> Keys<'a> {
    /// Collects the keys that members have published, and those that can read the `active` files.
    fn new<'b>(
        fabric: &'a Fabric,
        presence: &MemberPresence,
        active: impl Iterator<Item = &'b Encrypted>,
    ) -> Self {
        let all: BTreeSet<Key> =
            active.flat_map(Encrypted::readers).chain(presence.public_keys.clone()).collect();
        let with_node = |key: Key| Some((NodePublicKey::from_bytes(key).node_id()?, key));
        Self { fabric, by_node: all.into_iter().filter_map(with_node).collect() }
    }

    fn member(&self, name: &str) -> Option<NodeId> {
        self.fabric.heads.get(&Head::member(&name.to_ascii_lowercase()))?.head.membership()?.1
    }

    /// Returns the key that an operator has admitted as `machine`.
    /// Keys from `admit = "listed"` do not count, because all members know them.
    fn of(&self, machine: &str) -> Option<Key> {
        self.by_node.get(&self.member(machine)?).copied()
    }

    /// Names those of the `machines` that will not get their files.
    fn lacks(&self, machines: &BTreeSet<&str>) -> Vec<Note> {
        let mut by_lack = BTreeMap::<SkipReason, Vec<&str>>::new();
        let mut not_admitted = Vec::new();
        for &machine in machines {
            match (self.member(machine), self.of(machine)) {
                (None, _) if self.member(&list::member_name(machine)).is_some() => {
                    by_lack.entry(SkipReason::OwnKey).or_default().push(machine);
                }
                (None, _) => not_admitted.push(machine),
                (_, None) => by_lack.entry(SkipReason::PublishedKey).or_default().push(machine),
                _ => {}
            }
        }
        let lacks =
            by_lack.into_iter().map(|(lack, names)| Note::NoReaders(lack, names.into_iter().collect()));
        lacks.chain(Names::from_iter(not_admitted).any().map(Note::NotAdmitted)).collect()
    }
}
