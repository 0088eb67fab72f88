//! Finds content in a store by the name of an image or a head, or by a hash.

use anyhow::{Context, bail};
use fabric::store::{Item, Store};
use image::versions;
use operator::publish::Fabric;

use super::FabricArgs;

/// Minimum length of a hash prefix.
const MIN_DIGITS: usize = 6;
/// Digits of a hash in the name of its pin.
const NAME_DIGITS: usize = 16;

/// Finds the item that `word` names in the store, and a name for its pin.
pub(super) fn find(common: &FabricArgs, word: &str) -> anyhow::Result<(Item, String)> {
    let store = &common.read()?;
    // Images have names only where the fabric's key is known.
    if let Ok(home) = common.home()
        && let Ok(trust_root) = home.trust_root()
        && let fabric =
            (Fabric { cache: Some(home.cache(trust_root)), ..Fabric::of(store.clone(), trust_root)? })
        && let Ok((version, _)) = versions::find(&fabric, word)
    {
        return Ok((Item::Object(version.id), word.replace(['@', '/'], "-")));
    }
    // An invalid name of a head may still be a hash.
    if let Ok(Some(object)) = store.head(word) {
        return Ok((Item::Object(object), word.to_owned()));
    }
    let item = by_hash(store, word)?.with_context(|| unknown(store, word))?;
    let hash = match item {
        Item::Blob(blob) => blob.to_string(),
        Item::Object(object) => object.to_string(),
    };
    Ok((item, hash.chars().take(NAME_DIGITS).collect()))
}

fn by_hash(store: &Store, digits: &str) -> anyhow::Result<Option<Item>> {
    let digits = digits.to_ascii_lowercase();
    if digits.len() < MIN_DIGITS || !digits.chars().all(|c| c.is_ascii_hexdigit()) {
        return Ok(None);
    }
    let blobs = store.blobs().into_iter().map(|info| info.reference.blob);
    let blobs = blobs.filter(|blob| blob.to_string().starts_with(&digits)).map(Item::Blob);
    let objects = store.objects()?.into_iter();
    let objects = objects.filter(|object| object.to_string().starts_with(&digits)).map(Item::Object);
    let found: Vec<Item> = blobs.chain(objects).collect();
    match (found.first(), found.len()) {
        (Some(one), 1) => Ok(Some(*one)),
        (None, _) => Ok(None),
        (_, count) => bail!("{count} hashes begin with `{digits}`: give more digits"),
    }
}

fn unknown(store: &Store, word: &str) -> String {
    let heads = store.heads().unwrap_or_default();
    let names: Vec<_> = heads.iter().map(|(name, _)| name.as_str()).collect();
    format!(
        "there is no image, head, blob or object `{}` in the store {} (heads: {}); `bootfabric store ls` lists what there is",
        word.escape_default(),
        store.path().display(),
        if names.is_empty() { "none".to_owned() } else { names.join(", ") }
    )
}
