//! Copies the part of a store that is installed on a disk: one release with its blobs, and the signed objects that
//! every node needs.
//!
//! Uses hard links on the same filesystem, which cost no space, and which do not change while the store is in use.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::Path;

use anyhow::{Context, ensure};
use fabric::content::BlobIndex;
use fabric::id::{BlobId, ObjectId};
use fabric::store::{Store, StoreOptions};
use model::settings::RELEASE_HEAD;

/// Directories whose files are named after blobs.
const BY_BLOB: [&str; 2] = ["blobs", "indexes"];
/// Small directories that are copied completely.
const WHOLE: [&str; 2] = ["objects", "heads"];
/// Bytes read at a time.
const PIECE: usize = 1 << 18;
/// The file with the version of the store's format.
const FORMAT: &str = "format";
/// The file with the heads that operators have signed.
const SIGNED_HEADS: &str = "signed-heads";

/// Makes a store at `to` with `release` and its `blobs` from the one at `from`.
pub(super) fn snapshot(from: &Path, to: &Path, release: &str, blobs: &[String]) -> anyhow::Result<()> {
    let indexes: Vec<String> = blobs.iter().filter_map(|blob| index_blob(from, blob)).collect();
    // Remove duplicates, as two loaders can be the same blob. A second `link` would copy the file onto itself and empty it.
    let all: BTreeSet<&String> = blobs.iter().chain(&indexes).collect();
    for name in BY_BLOB {
        make(&to.join(name))?;
        for blob in &all {
            let source = from.join(name).join(blob);
            ensure!(source.exists(), "the store does not hold all of the image: the blob {blob} is missing");
            link(&source, &to.join(name).join(blob))?;
        }
    }
    blobs.iter().try_for_each(|blob| verify(&to.join("blobs").join(blob), blob))?;
    for name in WHOLE {
        make(&to.join(name))?;
        let directory = from.join(name);
        let entries = fs::read_dir(&directory).with_context(|| cannot_copy(&directory))?;
        for entry in entries.flatten() {
            copy(&entry.path(), &to.join(name).join(entry.file_name()))?;
        }
    }
    copy(&from.join(FORMAT), &to.join(FORMAT))?;
    copy(&from.join(SIGNED_HEADS), &to.join(SIGNED_HEADS))?;
    let id: ObjectId = release.parse()?;
    let store = Store::open(to, StoreOptions { durable: false, ..StoreOptions::default() })?;
    store.set_head(RELEASE_HEAD, &id)?;
    Ok(())
}

/// Checks that the file at `path` has the content of `blob`. No peer repairs the kernel that a disk boots.
pub(super) fn verify(path: &Path, blob: &str) -> anyhow::Result<()> {
    let mut hasher = blake3::Hasher::new();
    fs::File::open(path)
        .and_then(|file| io::copy(&mut io::BufReader::with_capacity(PIECE, file), &mut hasher))
        .with_context(|| cannot_copy(path))?;
    ensure!(
        BlobId(hasher.finalize().into()).to_string() == blob,
        "the blob {blob} is damaged in the store, so nothing was written: `bootfabric store verify` shows what can be repaired"
    );
    Ok(())
}

/// Returns the blob that contains the index of `blob`: a long index is a blob itself.
fn index_blob(store: &Path, blob: &str) -> Option<String> {
    let object = fs::read_to_string(store.join("indexes").join(blob)).ok()?;
    let index = BlobIndex::decode(&fs::read(store.join("objects").join(object.trim_end())).ok()?).ok()?;
    Some(index.blob().to_string()).filter(|id| id != blob)
}

fn make(path: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(path).with_context(|| cannot_copy(path))
}

fn link(from: &Path, to: &Path) -> anyhow::Result<()> {
    fs::hard_link(from, to).or_else(|_| copy(from, to))
}

/// Copies a small file. A link would not do: the store may write to the file in place.
fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    match fs::copy(from, to) {
        // The store has deleted it since the directory was read.
        Err(error) if error.kind() == io::ErrorKind::NotFound && !from.ends_with(FORMAT) => Ok(()),
        copied => copied.map(drop).with_context(|| cannot_copy(from)),
    }
}

fn cannot_copy(path: &Path) -> String {
    format!("cannot copy `{}` of the store", path.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blob_with_a_long_index_is_complete_in_the_copy() {
        let dir = tempfile::tempdir().unwrap();
        let from = dir.path().join("from");
        let to = dir.path().join("to");
        let store = Store::open(&from, StoreOptions { durable: false, ..StoreOptions::default() }).unwrap();
        // Some thousand chunks.
        let mut noise = vec![0; 40 << 20];
        blake3::Hasher::new().finalize_xof().fill(&mut noise);
        let blob = store.add_bytes(&noise).unwrap().blob;
        assert!(index_blob(&from, &blob.to_string()).is_some());
        let release = store.put_object(b"a release").unwrap();
        store.keep_signed_heads(&[]).unwrap();
        drop(store);
        snapshot(&from, &to, &release.to_string(), &[blob.to_string()]).unwrap();
        let copy = Store::open(&to, StoreOptions::default()).unwrap();
        assert!(copy.blob(&blob).is_some_and(|blob| blob.is_complete()));
    }
}
