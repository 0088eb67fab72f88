//! Reads a backup file: to restore it, or to check one that was just written.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use fabric::codec;
use fabric::content::{BlobIndex, BlobRef, IndexObject};
use fabric::id::{BlobId, Hash};
use fabric::store::{Store, WriteError};
use fabric::trust::TrustRoot;

use super::layout::{Layout, Piece};
use super::{Contents, FORMAT, MAGIC, Manifest, SIGNED_HEADS, WHOLE_BLOBS};
use crate::home::Bars;
use crate::home::restore::{KeyFiles, Restore};

/// Longest member that is read into memory (bytes): a full table of signed heads has a third of it.
const MAX_SMALL: u64 = 64 << 20;
/// A tar archive consists of blocks of this length, and ends with two empty ones.
const BLOCK: u64 = 512;

type Archive = tar::Archive<BufReader<File>>;

pub(super) fn open(path: &Path) -> anyhow::Result<Archive> {
    let file = File::open(path).with_context(|| format!("cannot open {}", path.display()))?;
    Ok(tar::Archive::new(BufReader::new(file)))
}

/// Unpacks the backup at `path` into `restore`. Returns its fabric, and when it was made in seconds since 1970.
pub fn unpack(
    path: &Path,
    restore: &mut Restore,
    bars: Bars<'_>,
) -> anyhow::Result<(TrustRoot, Option<u64>)> {
    ensure!(
        !path.is_dir(),
        "{} is a directory: to restore from keys, use --keys DIR --peer ADDRESS",
        path.display()
    );
    let store = restore.store();
    let add_keys = |contents: &Contents| restore.add_keys(contents.manifest.trust_root, &contents.keys);
    let Contents { manifest, signed, .. } =
        read(path, Some(store), add_keys, &|total| bars("reading images", total))?;
    store.keep_signed_heads(&signed)?;
    for (name, object) in &manifest.heads {
        store.set_head(name, object)?;
    }
    for pin in &manifest.pins {
        store.pin(pin)?;
    }
    store.set_limit(manifest.limit)?;
    restore.copies = manifest.copies;
    Ok((manifest.trust_root, manifest.created))
}

/// Reads and verifies the whole backup at `path`.
pub(super) fn verify(path: &Path, bars: Bars<'_>) -> anyhow::Result<Contents> {
    read(path, None, |_| Ok(()), &|total| bars("checking the file", total))
}

/// Reads and verifies the whole backup at `path`, and puts its objects and blobs into `store`.
///
/// `before_blobs` runs before the blobs are read, and its error aborts the read. `bar` starts a progress bar for so many bytes.
pub(super) fn read(
    path: &Path,
    store: Option<&Store>,
    before_blobs: impl FnOnce(&Contents) -> anyhow::Result<()>,
    bar: &dyn Fn(u64) -> Box<dyn Fn(u64)>,
) -> anyhow::Result<Contents> {
    let mut archive = open(path)?;
    let mut members = Members::of(path, &mut archive)?;
    let manifest = members.manifest()?;
    let contents = members.contents(manifest)?;
    before_blobs(&contents)?;
    if let Some(store) = store {
        for object in contents.objects.values() {
            store.put_object(object)?;
        }
    }
    let total = contents.manifest.blobs.iter().fold(0, |sum, blob| blob.size.saturating_add(sum));
    members.blobs(&contents, store, &bar(total))?;
    let is_last = members.entries.next().is_none();
    check_end(path, is_last, archive)?;
    Ok(contents)
}

/// Checks that the archive ends with tar's two empty blocks, by reading the second.
/// `is_last` says that the search for another member has found none, and so has read the first.
fn check_end(path: &Path, is_last: bool, archive: Archive) -> anyhow::Result<()> {
    let rest = io::copy(&mut archive.into_inner().take(BLOCK), &mut io::sink())?;
    ensure!(is_last && rest == BLOCK, damaged(path, "its end is missing"));
    Ok(())
}

impl Contents {
    /// Decodes the object that has the index of a blob, or that of its index blob.
    fn index_object(&self, reference: &BlobRef) -> Option<IndexObject> {
        reference.index_from(self.objects.get(&reference.index)?).ok()
    }

    /// Returns the blobs that are the index of another.
    fn index_blobs(&self) -> HashSet<BlobId> {
        let mut found = HashSet::new();
        for reference in &self.manifest.blobs {
            if let Some(IndexObject::IndexBlob(index)) = self.index_object(reference) {
                found.insert(index.blob());
            }
        }
        found
    }

    /// Returns the original index of a blob, which this program might compute differently.
    fn index(&self, reference: &BlobRef, index_blobs: &HashMap<BlobId, Vec<u8>>) -> Option<BlobIndex> {
        match self.index_object(reference)? {
            IndexObject::Index(index) => Some(index),
            IndexObject::IndexBlob(outer) => reference.index_in(&outer, index_blobs.get(&outer.blob())?).ok(),
        }
    }
}

/// Whether `bytes` are the chunks of `piece`.
fn is_intact(index: &BlobIndex, piece: &Piece, mut bytes: &[u8]) -> bool {
    for number in piece.run.first..piece.run.first + piece.run.count {
        let Some(chunk) = index.entry(number) else { return false };
        let Some(content) = bytes.split_off(..chunk.len as usize) else { return false };
        if Hash::of(content) != chunk.id.0 {
            return false;
        }
    }
    true
}

fn damaged(path: &Path, why: &str) -> anyhow::Error {
    anyhow!(
        "the backup {} is truncated or damaged ({why}): copy it again, or use another backup",
        path.display()
    )
}

/// The members of a backup that are still to be read.
pub(super) struct Members<'a> {
    path: &'a Path,
    entries: tar::Entries<'a, BufReader<File>>,
    /// Whether the format stores repeated chunks again.
    has_whole_blobs: bool,
}

impl<'a> Members<'a> {
    pub(super) fn of(path: &'a Path, archive: &'a mut Archive) -> anyhow::Result<Self> {
        Ok(Self { path, entries: archive.entries()?, has_whole_blobs: false })
    }

    /// Reads and verifies the members between the `manifest` and the blobs.
    pub(super) fn contents(&mut self, manifest: Manifest) -> anyhow::Result<Contents> {
        let mut keys = KeyFiles::new();
        for (name, hash) in &manifest.keys {
            keys.insert(name.clone(), self.small(&format!("keys/{name}"), *hash)?);
        }
        let signed: Vec<Vec<u8>> =
            codec::decode(SIGNED_HEADS, &self.small(SIGNED_HEADS, manifest.signed_heads)?)?;
        let mut objects = BTreeMap::new();
        for id in &manifest.objects {
            objects.insert(*id, self.small(&format!("objects/{id}"), id.0)?.into());
        }
        Ok(Contents { manifest, keys, signed: signed.into_iter().map(Bytes::from).collect(), objects })
    }

    pub(super) fn manifest(&mut self) -> anyhow::Result<Manifest> {
        let first = self.entries.next().and_then(Result::ok);
        let name = first.as_ref().map(|entry| String::from_utf8_lossy(&entry.path_bytes()).into_owned());
        let parts = name.as_deref().and_then(|name| name.strip_prefix(MAGIC)?.split_once('/'));
        let path = self.path.display();
        let (Some(entry), Some((format, hash))) = (first, parts) else {
            bail!(
                "{path} is not a file from `bootfabric backup`, or is truncated. If you compressed it, decompress it"
            );
        };
        ensure!(
            [FORMAT, WHOLE_BLOBS].contains(&format),
            "a later version of bootfabric wrote {path}: restore it with that version"
        );
        self.has_whole_blobs = format == WHOLE_BLOBS;
        Ok(serde_json::from_slice(&self.read("the list of contents", entry, hash.parse().ok())?)?)
    }

    fn next(&mut self, name: &str) -> anyhow::Result<tar::Entry<'a, BufReader<File>>> {
        let entry =
            self.entries.next().and_then(Result::ok).filter(|entry| *entry.path_bytes() == *name.as_bytes());
        entry.ok_or_else(|| damaged(self.path, &format!("{name} is missing")))
    }

    fn small(&mut self, name: &str, hash: Hash) -> anyhow::Result<Vec<u8>> {
        let entry = self.next(name)?;
        self.read(name, entry, Some(hash))
    }

    fn read(&self, name: &str, entry: impl Read, hash: Option<Hash>) -> anyhow::Result<Vec<u8>> {
        let mut content = Vec::new();
        let read = entry.take(MAX_SMALL).read_to_end(&mut content);
        read.with_context(|| format!("cannot read {}", self.path.display()))?;
        ensure!(
            Some(Hash::of(&content)) == hash,
            damaged(self.path, &format!("{name} has a wrong checksum"))
        );
        Ok(content)
    }

    /// Verifies the members that are blobs, and adds them to `store`. `progress` takes the bytes that are done.
    fn blobs(
        &mut self,
        contents: &Contents,
        store: Option<&Store>,
        progress: &dyn Fn(u64),
    ) -> anyhow::Result<()> {
        let references = &contents.manifest.blobs;
        let index_blobs = contents.index_blobs();
        let mut layout = if self.has_whole_blobs {
            Layout::new(references.iter().map(|reference| reference.blob).collect())
        } else {
            Layout::new(index_blobs.clone())
        };
        let mut indexes: HashMap<BlobId, Vec<u8>> = HashMap::new();
        let mut done: u64 = 0;
        for reference in references {
            let name = format!("blobs/{}", reference.blob);
            let mut entry = self.next(&name)?;
            let bad = |why: &str| damaged(self.path, &format!("{name} {why}"));
            let index = contents.index(reference, &indexes).ok_or_else(|| bad("has no index"))?;
            let blob = store.map(|store| store.begin(index.clone())).transpose()?;
            for piece in layout.pieces(&index) {
                let mut bytes = vec![0; usize::try_from(piece.stored())?];
                entry.read_exact(&mut bytes).map_err(|_| bad("is incomplete"))?;
                if let (Some((from, range)), Some(store)) = (&piece.earlier, store) {
                    let from = store.blob(from).context("a restored blob has disappeared")?;
                    bytes =
                        from.read_verified(range.clone())?.context("the disk has damaged a restored blob")?;
                }
                let is_intact = match blob.as_ref().map(|blob| blob.write_run(piece.run.first, &bytes)) {
                    Some(Err(WriteError::Store(error))) => return Err(error.into()),
                    Some(written) => written.is_ok(),
                    None => piece.earlier.is_some() || is_intact(&index, &piece, &bytes),
                };
                ensure!(is_intact, bad("has a wrong checksum"));
                if index_blobs.contains(&reference.blob) {
                    indexes.entry(reference.blob).or_default().extend(bytes);
                }
                progress(done.saturating_add(piece.range.end));
            }
            done = done.saturating_add(reference.size);
        }
        Ok(())
    }
}
