//! Decides whether a new backup may overwrite an existing file. That is allowed only if no data is lost.

use std::path::Path;

use anyhow::{Context, bail, ensure};
use fabric::heads::Heads;
use fabric::id::Hash;
use fabric::store::Item;

use super::read::{Members, open};
use super::{MAGIC, Manifest, Snapshot};
use crate::home::gaps;
use crate::home::restore::ROOT_KEY;

/// Whether the file at `path` is empty, or begins like a backup.
pub fn is_replaceable(path: &Path) -> std::io::Result<bool> {
    let start = linux::file_head::read(path, MAGIC.len() as u64)?;
    Ok(start.is_empty() || start == MAGIC.as_bytes())
}

impl Snapshot {
    /// Refuses to replace the file at `path`, unless it is missing, empty, or a backup that this one supersedes:
    /// no key, no content that a head names, and no newer change may be lost.
    pub fn check_replaces(&self, path: &Path) -> anyhow::Result<()> {
        if !path.try_exists()? || path.metadata()?.len() == 0 {
            return Ok(());
        }
        let mut archive = open(path)?;
        let mut members = Members::of(path, &mut archive)?;
        let old = members.manifest().context("its list of contents cannot be read")?;
        let new = &self.contents.manifest;
        ensure!(
            old.trust_root == new.trust_root,
            "it is the backup of another fabric ({}, not {})",
            old.trust_root.fingerprint(),
            new.trust_root.fingerprint()
        );
        let keys: Vec<&str> = old
            .keys
            .iter()
            .filter(|(name, hash)| loses_key(new, name, hash))
            .map(|(name, _)| name.as_str())
            .collect();
        ensure!(keys.is_empty(), "it holds {}, which the new backup would lack", keys.join(", "));
        let has = |item: Item| match item {
            Item::Blob(id) => old.blobs.iter().any(|blob| blob.blob == id),
            Item::Object(id) => old.objects.contains(&id),
        };
        let held: Vec<_> = self.gaps.iter().filter(|gap| gap.item.is_some_and(has)).collect();
        ensure!(held.is_empty(), "it holds {}, which the new backup would lack", gaps::list(&held));
        // Nobody can restore a backup whose heads are damaged.
        let Ok(old) = members.contents(old) else { return Ok(()) };
        let mut heads = Heads::of(new.trust_root, &self.contents.signed);
        for signed in &old.signed {
            if let Ok(Some(newer)) = heads.merge(signed) {
                bail!("it holds a change of `{}` that this directory does not have", newer.head.name);
            }
        }
        Ok(())
    }
}

/// Whether the file `name` of an old backup is needed to sign, and is missing from the `new` backup.
fn loses_key(new: &Manifest, name: &str, content: &Hash) -> bool {
    // `key replace` gives the old key another name.
    if new.keys.values().any(|other| other == content) {
        return false;
    }
    // A fabric has one root key, however an editor has saved it.
    let is_same = name == ROOT_KEY && new.keys.contains_key(name);
    !is_same && (name.contains(".key") || name.starts_with("secure-boot-"))
}
