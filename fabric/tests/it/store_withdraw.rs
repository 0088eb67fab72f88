//! Withdrawing chunks from a blob while others read and write it.

use std::assert_matches;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use fabric::bitfield::Run;
use fabric::store::{Blob, Store, StoreError};

use crate::store_support::{assert_claims_hold, blob, fast, noise, open_fast, run_bytes};

const MIB: usize = 1 << 20;

/// Creates a directory in memory, where a booted machine keeps its store.
fn directory() -> tempfile::TempDir {
    let shm = Path::new("/dev/shm");
    if shm.is_dir() { tempfile::tempdir_in(shm).unwrap() } else { tempfile::tempdir().unwrap() }
}

fn room(blob: &Blob) -> u64 {
    blob.file().metadata().unwrap().blocks() * 512
}

/// Returns every other run of sixteen chunks.
fn half(blob: &Blob) -> Vec<Run> {
    let count = blob.index().count();
    (0..count).step_by(32).map(|first| Run { first, count: 16.min(count - first) }).collect()
}

#[test]
fn withdrawn_chunks_are_not_held_and_their_space_is_freed_after_the_last_reader() {
    let dir = directory();
    let bytes = noise(1, 8 * MIB);
    let store = open_fast(dir.path());
    let blob = store.blob(&store.add_bytes(&bytes).unwrap().blob).unwrap();
    let full = room(&blob);
    assert!(full >= bytes.len() as u64);
    let first = blob.index().entry(0).unwrap().range();
    let reader = blob.held_file(first.clone()).unwrap();
    let runs = half(&blob);
    blob.withdraw(&runs).unwrap();
    assert!(!blob.is_complete() && blob.held_file(first.clone()).is_none());
    assert_eq!(blob.have().count(), blob.index().count() - runs.iter().map(|run| run.count).sum::<u32>());
    assert!(!blob.trim().unwrap(), "a reader still has the file open");
    let mut read = vec![0; first.end as usize];
    reader.read_exact_at(&mut read, 0).unwrap();
    assert_eq!(read, bytes[..first.end as usize]);
    drop(reader);
    assert!(blob.trim().unwrap());
    let held = blob.held_bytes();
    let left = room(&blob);
    // A page at each end of a run may belong to a held chunk too.
    assert!(left >= held && left <= held + runs.len() as u64 * 2 * 4096, "{left} bytes for {held} of {full}");
    assert_claims_hold(&blob, &bytes);

    // Fetching the chunks again completes the blob.
    for run in runs {
        blob.write_run(run.first, run_bytes(&bytes, blob.index(), run.first, run.count)).unwrap();
    }
    assert!(blob.is_complete());
    assert_claims_hold(&blob, &bytes);
    assert!(store.verify(&|_| ()).unwrap().is_clean());
}

/// A lab gets a copy of the operator's fabric, with hard links to its blobs.
#[test]
fn changing_a_blob_does_not_affect_a_hard_link_in_another_store() {
    let dir = directory();
    let bytes = noise(4, 8 * MIB);
    let store = open_fast(dir.path());
    let blob = store.blob(&store.add_bytes(&bytes).unwrap().blob).unwrap();
    let other = dir.path().join("other store");
    let link = || std::fs::hard_link(blob.path(), &other).unwrap();
    let is_whole = || {
        let metadata = other.metadata().unwrap();
        let same = std::fs::read(&other).unwrap() == bytes && metadata.mode() & 0o222 == 0;
        std::fs::remove_file(&other).unwrap();
        same && metadata.blocks() * 512 >= bytes.len() as u64
    };

    link();
    let reader = blob.file();
    blob.withdraw(&half(&blob)).unwrap();
    drop(reader);
    assert!(blob.trim().unwrap() && room(&blob) < bytes.len() as u64);
    assert_claims_hold(&blob, &bytes);
    assert!(is_whole(), "withdrawing chunks changes the other file");
    for run in half(&blob) {
        blob.write_run(run.first, run_bytes(&bytes, blob.index(), run.first, run.count)).unwrap();
    }
    assert!(blob.is_complete());

    // The index is lost, so the next process looks for the chunks in the file.
    link();
    let id = blob.id();
    let index = blob.index().clone();
    drop((blob, store));
    std::fs::remove_file(dir.path().join("indexes").join(id.to_string())).unwrap();
    let store = open_fast(dir.path());
    assert!(store.begin((*index).clone()).unwrap().is_complete());
    assert!(is_whole(), "verifying a file changes the other one");
}

#[test]
fn the_next_process_can_free_the_space_of_withdrawn_chunks() {
    let dir = directory();
    let bytes = noise(2, 4 * MIB);
    let (id, held) = {
        let store = open_fast(dir.path());
        let blob = store.blob(&store.add_bytes(&bytes).unwrap().blob).unwrap();
        blob.withdraw(&half(&blob)).unwrap();
        (blob.id(), blob.have())
    };
    let store = open_fast(dir.path());
    let blob = store.blob(&id).unwrap();
    assert_eq!(blob.have(), held);
    assert!(room(&blob) >= bytes.len() as u64, "not freed yet");
    assert!(blob.trim().unwrap());
    assert!(room(&blob) < blob.held_bytes() * 5 / 4);
    assert_claims_hold(&blob, &bytes);
    let reader = Store::open_reader(dir.path(), fast()).unwrap();
    assert_eq!(reader.blob(&id).unwrap().have(), held);
    assert_matches!(reader.blob(&id).unwrap().withdraw(&half(&blob)), Err(StoreError::ReadOnly { .. }));
}

#[test]
fn a_lent_file_is_not_changed() {
    let dir = directory();
    let bytes = noise(3, MIB);
    let path = dir.path().join("file");
    std::fs::write(&path, &bytes).unwrap();
    let store = open_fast(&dir.path().join("store"));
    let blob = store.blob(&store.lend_file(&path, &|_| ()).unwrap().blob).unwrap();
    blob.withdraw(&half(&blob)).unwrap();
    assert!(blob.trim().unwrap() && blob.is_complete());
    assert_eq!(std::fs::read(&path).unwrap(), bytes);
}

#[test]
fn held_chunks_survive_concurrent_withdrawals() {
    let dir = directory();
    let (bytes, index) = blob(4, 4 * MIB);
    let store = open_fast(dir.path());
    let blob = store.begin(index).unwrap();
    let end = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for offset in 0..2 {
            let blob = &blob;
            let bytes = &bytes;
            let end = &end;
            scope.spawn(move || {
                let count = blob.index().count();
                for round in 0.. {
                    let first = (offset * 7 + round * 8) % count;
                    let run = Run { first, count: 8.min(count - first) };
                    blob.write_run(run.first, run_bytes(bytes, blob.index(), run.first, run.count)).unwrap();
                    if end.load(Ordering::Relaxed) {
                        break;
                    }
                }
            });
        }
        for round in 0..60 {
            let first = round * 37 % blob.index().count();
            blob.withdraw(&[Run { first, count: 24.min(blob.index().count() - first) }]).unwrap();
            blob.trim().unwrap();
        }
        end.store(true, Ordering::Relaxed);
    });
    assert!(store.verify(&|_| ()).unwrap().is_clean());
    assert_claims_hold(&blob, &bytes);
}
