//! Encrypts the files of the field `encrypted` for their machines and for all operators, and decrypts them again.

use std::collections::BTreeSet;

use anyhow::{bail, ensure};
use compact::{SortedMap, SortedSet};
use config::configuration::{compare, names};
use config::list;
use fabric::id::NodeId;
use fabric::swarm::NodePublicKey;
use fabric::trust::{ConfigurationFiles, Encrypted, Head, Operator, Settings};
use model::identity::KeySource;
use model::settings;
use node::control::Request;
use node::peers::members::MemberPresence;
use operator::publish::Fabric;

use super::super::approval;
use super::super::target::TargetArgs;
use super::LoadedConfig;

/// A public Ed25519 key.
type Key = [u8; 32];

/// Returns `files` with those decrypted that this computer's operator key can read.
pub(in crate::cli) fn opened(target: &TargetArgs, mut files: ConfigurationFiles) -> ConfigurationFiles {
    if files.values().any(|content| Encrypted::is_marked(content))
        && let Ok(operator) = target.home().and_then(|home| home.operator())
    {
        for content in files.values_mut() {
            if let Some(opened) = Encrypted::decode(content).and_then(|it| it.open_as_operator(&operator)) {
                *content = opened;
            }
        }
    }
    files
}

/// The encrypted files of a configuration that is about to be signed.
#[derive(Default)]
pub(super) struct Encryption {
    pub(super) files: ConfigurationFiles,
    /// Whether one of them differs from that of the active configuration.
    pub(super) is_changed: bool,
}

/// Encrypts the files of `next`, and says which machines get them and which cannot.
pub(super) fn encrypt(
    target: &TargetArgs,
    fabric: &Fabric,
    operator: &Operator,
    next: &LoadedConfig,
) -> anyhow::Result<Encryption> {
    let active = settings::configuration_files(&fabric.store, &fabric.settings()?).unwrap_or_default();
    let active: SortedMap<&String, Encrypted> =
        active.iter().filter_map(|(name, content)| Some((name, Encrypted::decode(content)?))).collect();
    let readers = next.configuration.readers();
    let mut encryption = Encryption::default();
    if readers.is_empty() {
        return Ok(encryption);
    }
    let presence: MemberPresence = target.ask_node(fabric, &Request::Members)?.unwrap_or_default();
    let keys = Keys::new(fabric, &presence, active.values());
    let operators = fabric.heads.keys().into_iter().filter(|key| !key.revoked).map(|key| key.id);
    let operators: SortedSet<Key> =
        operators.chain([operator.grant().operator()]).map(|id| *id.as_bytes()).collect();
    let mut new_readers = SortedSet::new();
    for (name, given) in &next.files {
        let Some(machines) = readers.get(name) else { continue };
        let own = machines.iter().filter_map(|machine| keys.of(machine));
        let wanted: BTreeSet<Key> = own.chain(operators.iter().copied()).collect();
        let before = active.get(name);
        let encrypted = renewed(name, given, before, &wanted, operator)?;
        if before != Some(&encrypted) {
            let had = before.map(Encrypted::readers).unwrap_or_default();
            let has = encrypted.readers();
            let is_new = |key: Key| has.contains(&key) && !had.contains(&key);
            new_readers.extend(machines.iter().copied().filter(|it| keys.of(it).is_some_and(is_new)));
            encryption.is_changed = true;
        }
        encryption.files.insert(name.clone(), encrypted.encode()?);
    }
    say(new_readers, "Files will be encrypted for the present keys of");
    keys.warn(&readers.into_values().flatten().collect(), &presence);
    Ok(encryption)
}

/// Whether `machine` is admitted, and this computer's node has not received its key yet.
pub(super) fn awaits_key(target: &TargetArgs, fabric: &Fabric, machine: &str) -> anyhow::Result<bool> {
    let presence: MemberPresence = target.ask_node(fabric, &Request::Members)?.unwrap_or_default();
    let keys = Keys::new(fabric, &presence, std::iter::empty());
    Ok(keys.member(machine).is_some() && keys.of(machine).is_none())
}

/// Fails if all members would get a file that is encrypted in `next` or in the active configuration, under any name.
pub(super) fn refuse_exposure(
    target: &TargetArgs,
    fabric: &Fabric,
    next: &LoadedConfig,
) -> anyhow::Result<()> {
    let readers = next.configuration.readers();
    if readers.is_empty() {
        refuse_leftovers(fabric, &next.files)?;
    }
    let active = opened(target, active_secrets(fabric)?);
    let proposed = opened(target, proposed_secrets(fabric));
    let (own, shared): (Vec<_>, Vec<_>) =
        next.files.iter().partition(|(name, _)| readers.contains_key(*name));
    // The answer would let a proposer test guesses.
    let is_known = |(name, _): &(&String, _)| approval::policy().is_none_or(|it| it.has_secret(name));
    let secrets = active.iter().chain(&proposed).chain(own).filter(is_known);
    let secrets: SortedMap<_, _> = secrets.map(|(name, content)| (content, name)).collect();
    for (name, content) in shared.into_iter().filter(|(_, it)| !it.is_empty() && !Encrypted::is_marked(it)) {
        if let Some(secret) = secrets.get(content) {
            bail!(
                "all members would get {name}, which has the content of the encrypted file {secret}: name it in \
                 `encrypted`. If you want to share it, first set a configuration without both"
            );
        }
    }
    Ok(())
}

/// Returns the encrypted files of the active configuration.
///
/// If the store has lost it, this only warns, because a new configuration is the remedy.
fn active_secrets(fabric: &Fabric) -> anyhow::Result<ConfigurationFiles> {
    let in_force = fabric.settings()?;
    match settings::configuration_files(&fabric.store, &in_force) {
        Ok(mut files) => {
            files.retain(|_, content| Encrypted::is_marked(content));
            Ok(files)
        }
        Err(error) => {
            if in_force.private {
                eprintln!(
                    "Warning: cannot compare your files with the encrypted files of the active configuration in {}: \
                     {error:#}. Make sure that `encrypted` names each file that not all members may read",
                    fabric.store.path().display()
                );
            }
            Ok(ConfigurationFiles::new())
        }
    }
}

/// Returns the encrypted files of the latest waves, unless that configuration has become active.
fn proposed_secrets(fabric: &Fabric) -> ConfigurationFiles {
    let has_active_base = |it: &Settings| it.previous == fabric.settings_id().ok();
    let proposed = fabric.last_proposed().filter(has_active_base);
    let files = proposed.and_then(|it| settings::configuration_files(&fabric.store, &it).ok());
    let mut files = files.unwrap_or_default();
    files.retain(|_, content| Encrypted::is_marked(content));
    files
}

/// Refuses `files` that no field names, if a recent configuration had encrypted files: they may be those secrets.
/// This is for a configuration without the field `encrypted`. With that field, its review finds such files.
fn refuse_leftovers(fabric: &Fabric, files: &ConfigurationFiles) -> anyhow::Result<()> {
    let is_plain =
        |(name, content): &(&String, &Vec<u8>)| !name.ends_with(".toml") && !Encrypted::is_marked(content);
    let mut left: Vec<String> = files.iter().filter(is_plain).map(|(name, _)| name.clone()).collect();
    if left.is_empty() || !fabric.settings()?.private {
        return Ok(());
    }
    let shared = compare::shared(files);
    left.retain(|name| !shared.contains(name));
    let history = super::parent::in_force(fabric)?.into_iter().map(|(_, known)| known.statement);
    let mut history = history
        .chain(fabric.last_proposed())
        .filter_map(|settings| settings::configuration_files(&fabric.store, &settings).ok());
    ensure!(
        left.is_empty() || !history.any(|files| files.values().any(|content| Encrypted::is_marked(content))),
        "no field names these files, and they may be secrets that all members would get unencrypted: {}. Move them out of the directory, or begin their names with a dot",
        crate::cli::output::list(left.into_iter())
    );
    Ok(())
}

/// Returns the `given` file encrypted for the `wanted` keys. If it is as it was `before`, its bytes stay the same.
fn renewed(
    name: &str,
    given: &[u8],
    before: Option<&Encrypted>,
    wanted: &BTreeSet<Key>,
    operator: &Operator,
) -> anyhow::Result<Encrypted> {
    let mut content = given.to_vec();
    if let Some(closed) = Encrypted::decode(given) {
        let Some(opened) = closed.open_as_operator(operator) else {
            if closed.readers() != *wanted {
                eprintln!(
                    "Warning: your key cannot read {name}, so its readers stay as they were. Ask an earlier operator \
                     to run `bootfabric config set` again, or replace it with the unencrypted file"
                );
            }
            return Ok(closed);
        };
        content = opened;
    }
    if let Some(before) = before
        && before.readers() == *wanted
        && before.open_as_operator(operator).as_ref() == Some(&content)
    {
        return Ok(before.clone());
    }
    Ok(Encrypted::new(&content, wanted)?)
}

/// The public keys of members. A membership names only the hash of a key, so each key is found by its hash.
struct Keys<'a> {
    fabric: &'a Fabric,
    by_node: SortedMap<NodeId, Key>,
}

impl<'a> Keys<'a> {
    /// Collects the keys that members have published, and those that can read the `active` files.
    fn new<'b>(
        fabric: &'a Fabric,
        presence: &MemberPresence,
        active: impl Iterator<Item = &'b Encrypted>,
    ) -> Self {
        let all: SortedSet<Key> =
            active.flat_map(Encrypted::readers).chain(presence.public_keys.clone()).collect();
        let with_node = |key: Key| Some((NodePublicKey::from_bytes(key).node_id()?, key));
        Self { fabric, by_node: all.into_iter().filter_map(with_node).collect() }
    }

    fn member(&self, name: &str) -> Option<NodeId> {
        self.fabric.heads.get(&Head::member(&name.to_ascii_lowercase()))?.head.membership()?.1
    }

    /// Returns the key that an operator has admitted as `machine`. Keys from the list do not count: all members know them.
    fn of(&self, machine: &str) -> Option<Key> {
        self.by_node.get(&self.member(machine)?).copied()
    }

    /// Names those of the `machines` that will not get their files, or will lose them.
    fn warn(&self, machines: &SortedSet<&str>, presence: &MemberPresence) {
        let mut by_reason = SortedMap::<&str, Vec<&str>>::new();
        for &machine in machines {
            let is_in_memory =
                |node| presence.identities.get(&node).is_some_and(|it| it.source == KeySource::Memory);
            let reason = match (self.member(machine), self.of(machine)) {
                (None, _) if self.member(&list::member_name(machine)).is_some() => {
                    "Warning: all members know the keys of the list, so nothing is encrypted for"
                }
                (None, _) => {
                    "Warning: to encrypt their files, admit these machines and run this command again:"
                }
                (_, None) => {
                    "Warning: to encrypt their files, run this command again beside a node, while these machines run \
                     this version:"
                }
                (Some(node), _) if is_in_memory(node) => {
                    "Warning: without a lasting key, these machines lose their encrypted files at the next reboot:"
                }
                _ => continue,
            };
            by_reason.entry(reason).or_default().push(machine);
        }
        for (reason, machines) in by_reason {
            say(machines, reason);
        }
    }
}

/// Prints `text` and the `machines`, if there are any.
fn say<'a>(machines: impl IntoIterator<Item = &'a str>, text: &str) {
    let machines = names::fold(machines);
    if !machines.is_empty() {
        eprintln!("{text} {machines}");
    }
}
