//! Chunks that other blobs of the store have are copied; peers send only the others.

use std::assert_matches;
use std::os::unix::fs::PermissionsExt;

use fabric::content::{BlobIndex, ChunkEntry, Difference, index_bytes};
use fabric::exchange::{Fetch, FetchError, Priority};
use fabric::id::{BlobId, Hash};

use crate::exchange_support::{Switch, TIMEOUT, arrives, connect, noise};

const MIB: usize = 1024 * 1024;

/// Returns two versions of a blob: bytes are changed in place, inserted, removed and appended.
fn versions(len: usize) -> (Vec<u8>, Vec<u8>) {
    let old = noise(1, len);
    let mut new = old.clone();
    new[len / 2..len / 2 + 5000].copy_from_slice(&noise(2, 5000));
    new.splice(len / 3..len / 3, noise(3, 300_000));
    new.drain(len / 7..len / 7 + 70_000);
    new.extend(noise(4, 123_456));
    (old, new)
}

/// Returns the bytes that peers sent and those that were copied, for a complete fetch.
fn moved(fetch: &Fetch) -> (u64, u64) {
    let progress = fetch.progress();
    let progress = progress.borrow();
    (progress.sources.values().sum(), progress.reused)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_version_transfers_only_changed_chunks() {
    let switch = Switch::default();
    let seeder = switch.node("seeder").await;
    let node = switch.node("node").await;
    let (old, new) = versions(24 * MIB);
    let blob = seeder.seed(&new).await;
    node.seed(&old).await;
    connect(&[&seeder, &node]).await;
    let difference = Difference::of(&index_bytes(&new).unwrap(), [&index_bytes(&old).unwrap()]);
    assert!((400_000..1_000_000).contains(&difference.fetched_bytes), "{difference:?}");

    let fetch = node.fetch(&seeder, &blob, Priority::Root).await;
    arrives(&fetch, &new).await;
    assert_eq!(moved(&fetch), (difference.fetched_bytes, difference.shared_bytes()));
    assert_eq!(node.bytes_from(&seeder).await, difference.fetched_bytes);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn chunks_of_a_partial_blob_are_reused() {
    let switch = Switch::default();
    let seeder = switch.node("seeder").await;
    let node = switch.node("node").await;
    let (old, new) = versions(8 * MIB);
    let blob = seeder.seed(&new).await;
    let index = index_bytes(&old).unwrap();
    let partial = node.store.begin(index.clone()).unwrap();
    let (held, rest): (Vec<_>, Vec<_>) = (0..).zip(index.chunks()).partition(|(number, _)| number % 3 > 0);
    for (number, chunk) in held {
        partial.write_run(number, &old[chunk.offset as usize..chunk.range().end as usize]).unwrap();
    }
    assert!(!rest.is_empty() && !partial.is_complete());
    // An index of the old version's chunks that are in the store.
    let entries: Vec<_> = (0..)
        .zip(index.chunks())
        .filter(|(number, _)| partial.have().has(*number))
        .map(|(_, chunk)| ChunkEntry { id: chunk.id, len: chunk.len })
        .collect();
    let held = BlobIndex::new(BlobId(Hash::of(b"held")), &entries).unwrap();
    let difference = Difference::of(&index_bytes(&new).unwrap(), [&held]);

    connect(&[&seeder, &node]).await;
    let fetch = node.fetch(&seeder, &blob, Priority::Root).await;
    arrives(&fetch, &new).await;
    assert_eq!(moved(&fetch), (difference.fetched_bytes, difference.shared_bytes()));
    assert_eq!(node.bytes_from(&seeder).await, difference.fetched_bytes);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blob_whose_chunks_are_all_in_the_store_needs_no_peer() {
    let switch = Switch::default();
    let node = switch.node("alone").await;
    let bytes = noise(5, 4 * MIB);
    node.seed(&bytes).await;
    let mut entries = Vec::new();
    let mut reversed = Vec::new();
    let chunks: Vec<_> = index_bytes(&bytes).unwrap().chunks().collect();
    for chunk in chunks.iter().rev() {
        entries.push(ChunkEntry { id: chunk.id, len: chunk.len });
        reversed.extend_from_slice(&bytes[chunk.offset as usize..chunk.range().end as usize]);
    }
    let index = BlobIndex::new(BlobId(Hash::of(&reversed)), &entries).unwrap();
    arrives(&node.handle.fetch(index, Priority::Root).await.unwrap(), &reversed).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_chunks_are_not_copied() {
    let switch = Switch::default();
    let seeder = switch.node("seeder").await;
    let node = switch.node("node").await;
    let (old, new) = versions(8 * MIB);
    let blob = seeder.seed(&new).await;
    let held = node.seed(&old).await;
    let path = node.store.blob(&held).unwrap().path();
    let mut damaged = old.clone();
    for at in [0, 3 * MIB, 3 * MIB + 1, 6 * MIB] {
        damaged[at] ^= 1;
    }
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).unwrap();
    // Simulates a failing device that changes bytes and a filesystem that truncates the file.
    damaged.truncate(old.len() - 200_000);
    std::fs::write(&path, &damaged).unwrap();

    connect(&[&seeder, &node]).await;
    let fetch = node.fetch(&seeder, &blob, Priority::Root).await;
    arrives(&fetch, &new).await;
    let difference = Difference::of(&index_bytes(&new).unwrap(), [&index_bytes(&old).unwrap()]);
    let (fetched, reused) = moved(&fetch);
    assert_eq!(fetched + reused, new.len() as u64);
    assert!(fetched > difference.fetched_bytes && reused > new.len() as u64 / 2, "{fetched} and {reused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copying_can_be_stopped_and_resumed() {
    let switch = Switch::default();
    let seeder = switch.node("seeder").await;
    let node = switch.node("node").await;
    let (old, new) = versions(48 * MIB);
    let blob = seeder.seed(&new).await;
    node.seed(&old).await;
    // Without peers the fetch cannot end by itself.
    let fetch = node.fetch(&seeder, &blob, Priority::Root).await;
    let mut progress = fetch.progress();
    let begun = progress.wait_for(|progress| progress.reused > 0);
    tokio::time::timeout(TIMEOUT, begun).await.unwrap().unwrap();
    node.handle.forget(blob).await;
    let stopped = tokio::time::timeout(TIMEOUT, fetch.wait()).await.unwrap();
    assert_matches!(stopped, Err(FetchError::Stopped));

    connect(&[&seeder, &node]).await;
    arrives(&node.fetch(&seeder, &blob, Priority::Root).await, &new).await;
    let difference = Difference::of(&index_bytes(&new).unwrap(), [&index_bytes(&old).unwrap()]);
    assert_eq!(node.bytes_from(&seeder).await, difference.fetched_bytes);
}
