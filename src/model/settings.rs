//! Reads and writes the fabric's signed settings in a store: the current ones, their configuration, and the log.
//!
//! The log is the history of earlier settings. Store heads protect its entries from garbage collection.

use std::path::Path;

use anyhow::Context;
use fabric::heads::Heads;
use fabric::id::ObjectId;
use fabric::store::Store;
use fabric::trust::{
    ConfigurationFiles, Settings, SignedSettings, TrustRoot, Verified, decode_configuration,
};

/// Name of the store's head that points to the signed settings.
pub const SETTINGS_HEAD: &str = "config";
/// Name of the store's head that points to the node's own release.
pub const RELEASE_HEAD: &str = "release";

/// Name of the store's head that points to the configuration.
pub const CONFIGURATION_HEAD: &str = "machines";
/// Signed head whose every new generation makes the nodes check whether the site's DHCP server is gone.
pub const DHCP_RESUME: &str = "dhcp/resume";
/// Signed head that keeps all nodes from answering DHCP, until it is withdrawn.
pub const DHCP_STOP: &str = "dhcp/stop";
/// Prefix of the heads that keep settings for the log: `settings.GENERATION.ID`.
const EARLIER: &str = "settings.";
/// Suffix of the heads that keep their configurations.
const FILES: &str = ".files";
/// Maximum number of settings kept for the log.
pub const MAX_EARLIER: usize = 16;

/// Whether an operator has stopped DHCP on all nodes.
pub fn is_dhcp_stopped(heads: &Heads) -> bool {
    heads.object(DHCP_STOP).is_some()
}

/// Returns how often operators have asked the nodes to take over from the site's DHCP server.
pub fn dhcp_takeovers(heads: &Heads) -> u64 {
    heads.next_generation(DHCP_RESUME).saturating_sub(1)
}

/// Returns the error message for the directory `path`, which lacks the data of its fabric.
pub fn not_restored(path: &Path) -> String {
    format!(
        "there are no settings in {}: fetch the fabric from a running machine with `bootfabric restore --peer ADDRESS`, \
         or from a backup with `bootfabric restore FILE`",
        path.display()
    )
}

/// The error of a store that names settings which it does not have.
pub const LOST: &str = "the store has lost the fabric's settings: restore into a new directory, with `bootfabric \
                               restore BACKUP --fabric DIR`; `--peer` fetches what is newer than the backup";

/// Returns the settings in `store`, verified.
///
/// # Errors
/// If the store has lost them, or `trust_root` did not sign them.
pub fn read(store: &Store, trust_root: &TrustRoot) -> anyhow::Result<Option<Settings>> {
    let Some(id) = store.head(SETTINGS_HEAD)? else { return Ok(None) };
    let bytes = store.object(&id).context(LOST)?;
    Ok(Some(SignedSettings::decode(&bytes)?.verify(trust_root)?))
}

/// Returns the files of the configuration that `settings` name; none if they name none.
///
/// # Errors
/// If the store has lost it.
pub fn configuration_files(store: &Store, settings: &Settings) -> anyhow::Result<ConfigurationFiles> {
    let Some(id) = settings.configuration else { return Ok(ConfigurationFiles::new()) };
    let object = store.object(&id).context("the store has lost the configuration of the settings")?;
    Ok(decode_configuration(&object)?)
}

/// Makes the signed settings `id` current. The store must already contain them and their configuration.
/// Returns the objects that have left the log.
///
/// # Errors
/// If the store cannot be written.
pub fn protect_settings(store: &Store, id: ObjectId, settings: &Settings) -> anyhow::Result<Vec<ObjectId>> {
    // In this order a crash leaves no settings without their configuration.
    if let Some(configuration) = settings.configuration {
        store.set_head(CONFIGURATION_HEAD, &configuration)?;
    }
    store.set_head(SETTINGS_HEAD, &id)?;
    if settings.configuration.is_none() {
        store.remove_head(CONFIGURATION_HEAD)?;
    }
    remember_settings(store, id, settings)
}

/// Keeps the signed settings `id` and their configuration for the log, in place of the oldest ones.
/// Returns the objects that have left the log. They stay in the store.
///
/// # Errors
/// If the store cannot be written.
pub fn remember_settings(store: &Store, id: ObjectId, settings: &Settings) -> anyhow::Result<Vec<ObjectId>> {
    let name = format!("{EARLIER}{:08}.{id}", settings.generation);
    if store.head(&name)?.is_some() {
        return Ok(Vec::new());
    }
    // The configuration's head has the same name plus a suffix, so it sorts after its settings.
    if let Some(configuration) = settings.configuration {
        store.set_head(&format!("{name}{FILES}"), &configuration)?;
    }
    store.set_head(&name, &id)?;
    let names = store.heads()?.into_iter().map(|(name, _)| name).filter(|name| name.starts_with(EARLIER));
    let (files, mut settings): (Vec<_>, Vec<_>) = names.partition(|name| name.ends_with(FILES));
    // Evict generations above the active one first: only a revoked key leaves them, and they would stay for ever.
    // Then evict settings that were replaced by signing them again, and then the oldest.
    let generation = |name: &str| name.split('.').nth(1).and_then(|digits| digits.parse::<u64>().ok());
    let active = store.head(SETTINGS_HEAD)?.map(|id| id.to_string());
    let active = settings.iter().find(|name| active.as_ref().is_some_and(|id| name.ends_with(id)));
    let active = active.and_then(|name| generation(name)).unwrap_or(u64::MAX);
    let forgotten = settings.len().saturating_sub(MAX_EARLIER);
    let repeated = if forgotten > 0 { signed_again(store, &settings) } else { Vec::new() };
    settings.sort_by_cached_key(|name| {
        (generation(name) <= Some(active), !repeated.contains(name), generation(name))
    });
    let mut objects = Vec::new();
    for name in settings.iter().take(forgotten) {
        let files = files.iter().find(|files| files.strip_suffix(FILES) == Some(name));
        for name in std::iter::once(name).chain(files) {
            objects.extend(store.head(name)?);
            store.remove_head(name)?;
        }
    }
    Ok(objects)
}

/// Whether `later` takes the place of `earlier` in the history.
///
/// Settings that only sign the active files again name the last change as their predecessor, and so skip each other.
pub fn takes_place_of(later: &Verified<Settings>, earlier: &Verified<Settings>) -> bool {
    later.operator == earlier.operator
        && later.statement.previous == earlier.statement.previous
        && later.statement.generation > earlier.statement.generation
}

/// Returns the log's heads among `names` whose place other settings have taken.
fn signed_again(store: &Store, names: &[String]) -> Vec<String> {
    let read = |name: &String| {
        let signed = SignedSettings::decode(&store.object(&store.head(name).ok()??)?).ok()?;
        // They were verified before they came into the log.
        Some((name.clone(), signed.verify_signer(&signed.claimed_root()).ok()?))
    };
    let all: Vec<_> = names.iter().filter_map(read).collect();
    let is_replaced =
        |earlier: &Verified<Settings>| all.iter().any(|(_, later)| takes_place_of(later, earlier));
    all.iter().filter(|(_, known)| is_replaced(known)).map(|(name, _)| name.clone()).collect()
}

/// Returns the settings that the store keeps for the log, the newest first.
///
/// # Errors
/// If the store cannot be read.
pub fn earlier_settings(
    store: &Store,
    trust_root: &TrustRoot,
) -> anyhow::Result<Vec<(ObjectId, Verified<Settings>)>> {
    let heads = store.heads()?.into_iter().rev();
    let kept = heads.filter(|(name, _)| name.starts_with(EARLIER) && !name.ends_with(FILES));
    let read = |(_, id): (String, ObjectId)| {
        let settings = SignedSettings::decode(&store.object(&id)?).ok()?.verify_signer(trust_root).ok()?;
        Some((id, settings))
    };
    Ok(kept.filter_map(read).collect())
}
