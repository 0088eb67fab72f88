//! The backup file: a fabric's keys and store in one tar archive.
//!
//! | member, in this order | content |
//! |---|---|
//! | `bootfabric-backup-2/HASH` | the `Manifest` as JSON; the name has the format and the manifest's hash |
//! | `keys/NAME` | the files of the directory `keys` |
//! | `signed-heads` | the signed heads |
//! | `objects/ID` | the objects |
//! | `blobs/ID` | the complete blobs, index blobs first. The others lack the chunks that came earlier in the file |
//!
//! An index blob holds the index of another blob, if that index is too long for an object. Format 1 has every blob whole.
//!
//! The manifest leads to a hash of every member, so a restore finds any damage and any missing part.

#[doc(hidden)]
pub mod fuzz;
mod layout;
mod read;
mod replace;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufWriter, Read, Write};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, ensure};
use bytes::{Buf, Bytes};
use fabric::codec;
use fabric::content::BlobRef;
use fabric::id::{Hash, ObjectId};
use fabric::store::{Blob, Item, Pin, Store, StoreOptions};
use fabric::trust::{KeyDir, TrustRoot};
use model::settings::SETTINGS_HEAD;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use serde::{Deserialize, Serialize};

use super::copies::KnownCopy;
use super::gaps::{self, Gap, Inventory};
use super::restore::{KeyFiles, OPERATOR_KEY, ROOT_KEY, read_key_files};
use super::{Bars, Home};
use crate::publish::now;
use layout::{Layout, Piece};
pub use read::unpack;
pub use replace::is_replaceable;

/// Start of the first member's name; the format follows.
const MAGIC: &str = model::secrets::BACKUP;
/// The format that this program writes.
const FORMAT: &str = "2";
/// The earlier format, which this program reads too.
const WHOLE_BLOBS: &str = "1";
/// Name of the member with the signed heads.
const SIGNED_HEADS: &str = "signed-heads";

/// What a backup contains.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Manifest {
    trust_root: TrustRoot,
    /// Seconds since 1970.
    created: Option<u64>,
    keys: BTreeMap<String, Hash>,
    signed_heads: Hash,
    objects: Vec<ObjectId>,
    blobs: Vec<BlobRef>,
    /// The store's own heads, pins and size limit.
    heads: Vec<(String, ObjectId)>,
    pins: Vec<Pin>,
    limit: Option<u64>,
    #[serde(default)]
    copies: Vec<KnownCopy>,
}

/// All of a backup but its blobs.
#[derive(PartialEq)]
struct Contents {
    manifest: Manifest,
    keys: KeyFiles,
    signed: Vec<Bytes>,
    objects: BTreeMap<ObjectId, Bytes>,
}

/// A fabric at one moment. Its blobs stay readable when a node removes them.
pub struct Snapshot {
    contents: Contents,
    blobs: Vec<Arc<Blob>>,
    gaps: Vec<Gap>,
}

impl Snapshot {
    /// Reads the keys of `home` and the store at `path`, which a node may be writing to.
    pub fn take(home: &Home, path: &Path) -> anyhow::Result<Self> {
        let trust_root = home.trust_root()?;
        let keys = read_key_files(home.keys().path())?;
        check_keys(home, &keys)?;
        // A node writes content before the heads and pins that name it. Reading those first ensures that the
        // second reader sees their content.
        let names = Store::open_reader(path, StoreOptions::default())?;
        let signed = names.signed_heads()?;
        let mut heads = names.heads()?;
        let mut pins = names.pins()?;
        let store = Store::open_reader(path, StoreOptions::default())?;
        let objects = gaps::objects_of(&store)?;

        let listed = store.blobs().into_iter();
        let listed = listed.filter(|info| info.complete && objects.contains_key(&info.reference.index));
        let held: BTreeSet<_> = listed.map(|info| info.reference.blob).collect();
        let mut blobs: Vec<Arc<Blob>> = held.iter().filter_map(|id| store.blob(id)).collect();
        blobs.retain(|blob| blob.index().index_blob().is_none_or(|index| held.contains(&index)));
        blobs.sort_by_key(|blob| blob.index().index_blob().is_some());

        let held = blobs.iter().map(|blob| blob.id()).collect();
        let holdings = Inventory {
            trust_root,
            signed: &signed,
            heads: &heads,
            pins: &pins,
            objects: &objects,
            blobs: held,
        };
        let gaps = holdings.gaps(&|blob| store.has_files_of(blob));
        heads.retain(|(_, object)| objects.contains_key(object));
        pins.retain(|pin| match pin.item {
            Item::Blob(id) => blobs.iter().any(|blob| blob.id() == id),
            Item::Object(id) => objects.contains_key(&id),
        });
        ensure!(
            heads.iter().any(|(name, _)| name == SETTINGS_HEAD),
            "cannot read the fabric's settings in {}: `bootfabric store verify` checks the store",
            path.display()
        );
        let manifest = Manifest {
            trust_root,
            created: now(),
            keys: keys.iter().map(|(name, content)| (name.clone(), Hash::of(content))).collect(),
            signed_heads: Hash::of(&encode_heads(&signed)?),
            objects: objects.keys().copied().collect(),
            blobs: blobs.iter().map(|blob| blob.reference()).collect(),
            heads,
            pins,
            limit: store.limit(),
            copies: home.copies(),
        };
        Ok(Self { contents: Contents { manifest, keys, signed, objects }, blobs, gaps })
    }

    /// Whether it has the root key.
    pub fn has_root_key(&self) -> bool {
        self.contents.keys.contains_key(ROOT_KEY)
    }

    /// Returns what the heads name and the snapshot lacks.
    pub fn gaps(&self) -> &[Gap] {
        &self.gaps
    }

    /// Writes the backup beside `path` with mode 0600, reads it back, and renames it. Returns its length.
    ///
    /// # Errors
    /// If a blob is damaged, the file does not hold the snapshot, or there is a file at `path` that it may not
    /// `replace`. That file then stays as it is.
    pub fn save(&self, path: &Path, replace: bool, bars: Bars<'_>) -> anyhow::Result<u64> {
        let directory =
            path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let unfinished = tempfile::Builder::new().prefix("unfinished-backup-").tempfile_in(directory)?;
        self.write(unfinished.as_file(), bars)?;
        // Read from the medium, not from the cache. A filesystem that refuses the advice is read all the same.
        let _ = posix_fadvise(unfinished.as_file(), 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
        self.read_back(unfinished.path(), bars)?;
        let file = if replace {
            // Another backup may have been written there meanwhile.
            self.check_replaces(path)?;
            unfinished.persist(path)?
        } else {
            unfinished.persist_noclobber(path)?
        };
        File::open(directory)?.sync_all()?;
        Ok(file.metadata()?.len())
    }

    /// Checks that the file at `path` holds exactly this snapshot.
    fn read_back(&self, path: &Path, bars: Bars<'_>) -> anyhow::Result<()> {
        const WRONG: &str = "the file reads back differently from what was written: use another disk";
        ensure!(read::verify(path, bars).context(WRONG)? == self.contents, WRONG);
        Ok(())
    }

    /// Writes the backup to `file`. Every blob is verified on the way.
    fn write(&self, file: &File, bars: Bars<'_>) -> anyhow::Result<()> {
        let Contents { manifest, keys, signed, objects } = &self.contents;
        let mut archive = tar::Builder::new(BufWriter::new(file));
        let mut add = |name: &str, len: u64, content: &mut dyn Read| {
            let mut header = tar::Header::new_gnu();
            header.set_size(len);
            header.set_mode(0o600);
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(manifest.created.unwrap_or(0));
            archive.append_data(&mut header, name, content)
        };
        let list = serde_json::to_vec(manifest)?;
        let signed = encode_heads(signed)?;
        let mut add_bytes = |name: &str, mut content: &[u8]| add(name, content.len() as u64, &mut content);
        add_bytes(&format!("{MAGIC}{FORMAT}/{}", Hash::of(&list)), &list)?;
        for (name, content) in keys {
            add_bytes(&format!("keys/{name}"), content)?;
        }
        add_bytes(SIGNED_HEADS, &signed)?;
        for (id, content) in objects {
            add_bytes(&format!("objects/{id}"), content)?;
        }
        let bar = bars("writing images", manifest.blobs.iter().map(|blob| blob.size).sum());
        let mut done = 0;
        let mut layout =
            Layout::new(self.blobs.iter().filter_map(|blob| blob.index().index_blob()).collect());
        for blob in &self.blobs {
            let pieces = layout.pieces(blob.index());
            let stored = pieces.iter().map(Piece::stored).sum();
            let progress = |bytes| bar(done + bytes);
            let mut reader =
                BlobReader { blob, pieces: pieces.iter(), read: Bytes::new(), progress: &progress };
            add(&format!("blobs/{}", blob.id()), stored, &mut reader)?;
            done += blob.index().size();
        }
        archive.into_inner()?.flush()?;
        Ok(file.sync_all()?)
    }
}

fn encode_heads(signed: &[Bytes]) -> anyhow::Result<Vec<u8>> {
    Ok(codec::encode(SIGNED_HEADS, &signed.iter().map(|head| &head[..]).collect::<Vec<_>>())?)
}

/// Checks that the `files` of the keys of `home` have a private key, and that each is this fabric's.
fn check_keys(home: &Home, files: &KeyFiles) -> anyhow::Result<()> {
    let keys = KeyDir::backup(home.keys().path());
    let path = keys.path().display();
    ensure!(
        files.contains_key(OPERATOR_KEY) || files.contains_key(ROOT_KEY),
        "{path} has no private key that can be read, so a backup would be useless: is a link's target missing?"
    );
    let damaged = || format!("a key in {path} is damaged: copy it from a backup, or move it away");
    if files.contains_key(ROOT_KEY) {
        keys.root_key(None).with_context(damaged)?;
    }
    if files.contains_key(OPERATOR_KEY) {
        keys.operator().with_context(damaged)?;
    }
    Ok(())
}

/// Reads the pieces of a blob that the file stores, and verifies them.
struct BlobReader<'a> {
    blob: &'a Blob,
    /// The pieces after `read`.
    pieces: std::slice::Iter<'a, Piece>,
    read: Bytes,
    progress: &'a dyn Fn(u64),
}

impl Read for BlobReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.read.is_empty()
            && let Some(piece) = self.pieces.find(|piece| piece.earlier.is_none())
        {
            let Ok(Some(bytes)) = self.blob.read_verified(piece.range.clone()) else {
                let path = self.blob.path();
                let why = format!("{} is damaged: `bootfabric store verify` says what to do", path.display());
                return Err(io::Error::other(why));
            };
            self.read = bytes.into();
            (self.progress)(piece.range.end);
        }
        (&mut self.read).reader().read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use fabric::trust::Settings;

    use super::*;

    #[test]
    fn a_file_that_reads_back_differently_is_found() {
        let directory = tempfile::tempdir().unwrap();
        let home = Home(directory.path().join("fabric"));
        let path = directory.path().join("backup");
        home.init(&Settings::default_for_bare_switch("test")).unwrap();
        home.store().unwrap().add_bytes(b"the bytes of a blob").unwrap();
        let snapshot = Snapshot::take(&home, &home.store_path()).unwrap();
        let bars: Bars<'_> = &|_, _| Box::new(|_| ());
        snapshot.save(&path, false, bars).unwrap();
        let whole = std::fs::read(&path).unwrap();
        for text in [&b"of a blob"[..], b"root key", b"BFSIGNED"] {
            let mut damaged = whole.clone();
            damaged[whole.windows(text.len()).position(|window| window == text).unwrap()] ^= 1;
            std::fs::write(&path, damaged).unwrap();
            assert!(snapshot.read_back(&path, bars).is_err());
        }
        std::fs::write(&path, &whole[..whole.len() - 512]).unwrap();
        assert!(snapshot.read_back(&path, bars).is_err());
    }

    #[test]
    fn two_nearly_equal_blobs_take_the_room_of_one() {
        let directory = tempfile::tempdir().unwrap();
        let home = Home(directory.path().join("fabric"));
        home.init(&Settings::default_for_bare_switch("test")).unwrap();
        // Large enough for an index blob.
        let mut first = vec![0; 24 << 20];
        blake3::Hasher::new().finalize_xof().fill(&mut first);
        let second = [&first[..1 << 20], b"a change", &first[..]].concat();
        let store = home.store().unwrap();
        let blobs = [&first, &second].map(|bytes| store.add_bytes(bytes).unwrap());
        assert!(store.index(&blobs[0]).unwrap().index_blob().is_some());
        let path = directory.path().join("backup");
        let bars: Bars<'_> = &|_, _| Box::new(|_| ());
        let length = Snapshot::take(&home, &home.store_path()).unwrap().save(&path, false, bars).unwrap();
        assert!(length < 25 << 20, "{length}");

        let restored = Store::open(&directory.path().join("restored"), StoreOptions::default()).unwrap();
        read::read(&path, Some(&restored), |_| Ok(()), &|_| Box::new(drop::<u64>)).unwrap();
        for (blob, bytes) in blobs.iter().zip([first, second]) {
            assert!(std::fs::read(restored.blob(&blob.blob).unwrap().path()).unwrap() == bytes);
        }
    }
}
