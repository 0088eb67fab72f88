//! Blobs whose index is too long for an object.

use std::assert_matches;
use std::fs;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::Path;

use fabric::content::{BlobRef, IndexObject};
use fabric::id::BlobId;
use fabric::store::Store;

use crate::store_support::{files, naming, noise, open_fast};

/// Returns `chunks` KiB, each of which begins like a zstd frame and so is a chunk.
fn framed(chunks: usize) -> Vec<u8> {
    let mut bytes = noise(1, chunks << 10);
    bytes.chunks_mut(1 << 10).for_each(|chunk| chunk[..4].copy_from_slice(&[0x28, 0xb5, 0x2f, 0xfd]));
    bytes
}

fn index_blob(store: &Store, reference: &BlobRef) -> BlobId {
    store.blob(&reference.blob).unwrap().index().index_blob().expect("a long index")
}

fn damage(store: &Path, blob: BlobId) {
    let path = store.join("blobs").join(blob.to_string());
    fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
    let file = fs::File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, 9_000).unwrap();
    file.write_all_at(&[!byte[0]], 9_000).unwrap();
}

#[test]
fn a_long_index_is_kept_and_removed_with_its_blob() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_fast(dir.path());
    let bytes = framed(1000);
    let reference = store.add_bytes(&bytes).unwrap();
    let index = store.index(&reference).unwrap();
    store.set_head("image", &store.put_object(&naming("image", &[reference])).unwrap()).unwrap();
    drop(store);

    let store = open_fast(dir.path());
    assert_eq!(store.index(&reference), Some(index.clone()));
    assert!(store.blob(&index_blob(&store, &reference)).unwrap().is_complete());
    assert_eq!(store.gc().unwrap().freed, []);
    store.remove_head("image").unwrap();
    store.gc().unwrap();
    assert!(files(dir.path()).is_empty(), "{:?}", files(dir.path()));
    store.add_bytes(&bytes).unwrap();
    assert!(store.forget(&reference.blob).unwrap());
    assert!(files(dir.path()).is_empty(), "{:?}", files(dir.path()));

    // The store holds the index of a lent file and removes it together with the blob.
    let lent = tempfile::NamedTempFile::new().unwrap();
    fs::write(lent.path(), &bytes).unwrap();
    assert_eq!(store.lend_file(lent.path(), &|_| ()).unwrap(), reference);
    assert_matches!(
        reference.index_from(&store.object(&reference.index).unwrap()),
        Ok(IndexObject::IndexBlob(_))
    );
    store.forget(&reference.blob).unwrap();
    assert!(files(dir.path()).is_empty(), "{:?}", files(dir.path()));
}

#[test]
fn the_index_of_a_lent_file_is_not_garbage() {
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path().join("store");
    let file = dir.path().join("file");
    fs::write(&file, framed(1000)).unwrap();
    // The second time, the store has the index already.
    for _ in 0..2 {
        let store = open_fast(&home);
        let reference = store.lend_file(&file, &|_| ()).unwrap();
        assert_eq!(store.gc().unwrap().freed, []);
        assert!(store.object(&reference.index).is_some());
    }
}

#[test]
fn a_long_index_counts_towards_the_size_limit() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_fast(dir.path());
    let bytes = framed(1000);
    store.set_limit(Some(bytes.len() as u64 + 1000)).unwrap();
    assert!(store.add_bytes(&bytes).unwrap_err().is_full());
    assert_eq!(store.used().unwrap(), 0);
}

#[test]
fn a_damaged_index_blob_is_repaired() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_fast(dir.path());
    let reference = store.add_bytes(&framed(1000)).unwrap();
    let id = index_blob(&store, &reference);
    let index = store.index(&reference).unwrap();
    damage(dir.path(), id);
    let report = store.verify(&|_| ()).unwrap();
    assert_eq!(report.damaged.iter().map(|damage| damage.blob).collect::<Vec<_>>(), [id]);
    assert!(store.blob(&id).unwrap().is_complete(), "the index is still in memory");
    damage(dir.path(), id);
    drop(store);

    let store = open_fast(dir.path());
    assert!(store.blob(&reference.blob).is_none() && store.index(&reference).is_none());
    let partial = store.blob(&id).unwrap();
    assert!(!partial.is_complete(), "the damaged chunk must be missing until it is fetched again");
    partial.write_run(0, &index.encode()).unwrap();
    assert_eq!(store.index(&reference), Some(index.clone()));
    assert!(store.begin(index.as_ref().clone()).unwrap().is_complete());
}
