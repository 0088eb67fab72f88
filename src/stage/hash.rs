//! The phase `hash`: verifies the hash of the whole root.
//!
//! Runs if the store was on a disk before this boot, or if the kernel command line asks for it. A store in memory holds only
//! chunks that this boot has verified.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use model::event::Event;
use model::paths::STORE;

use crate::boot::{Boot, FROM_DISK};
use crate::phase::PhaseError;
use crate::progress::mebibytes;

/// Hashes the root and compares the result with the release.
pub(crate) fn hash(boot: &mut Boot, _: Duration) -> Result<String, PhaseError> {
    if boot.is_local() {
        return Ok(FROM_DISK.to_owned());
    }
    if !boot.line.hash.unwrap_or(boot.disks.store && boot.disks.target.is_none()) {
        return Ok("each chunk was verified on arrival".to_owned());
    }
    let mounted = boot.root.as_ref().map(|root| &root.blob);
    let blob = mounted.or(boot.view.root.as_ref());
    let blob = blob.context("the root is not complete")?.clone();
    let expected = blob.id;
    let total = blob.bytes;
    let computed = compute(boot, &expected, total)?;
    let matches = computed == expected;
    boot.emit(Event::RootHashed { computed: computed.clone(), expected: expected.clone(), matches });
    if matches {
        Ok(format!("{:.1} MiB, matches the release", mebibytes(total)))
    } else {
        Err(PhaseError::message(format!("the root has the hash {computed} instead of {expected}")))
    }
}

/// Hashes the blob in the store while PID 1 continues its duties.
fn compute(boot: &mut Boot, id: &str, total: u64) -> anyhow::Result<String> {
    // Not the loop device over it, which ends with the last whole block of 512 bytes.
    let blob = File::open(Path::new(STORE).join("blobs").join(id)).context("cannot read the root")?;
    let hash = boot.wait_for_thread("the root's hash", || {
        let mut hasher = blake3::Hasher::new();
        hasher.update_reader((&blob).take(total))?;
        Ok(hasher)
    });
    let hasher = hash.context("cannot read the root")?;
    ensure!(hasher.count() >= total, "the root is truncated: expected {total} bytes");
    Ok(hasher.finalize().to_hex().to_string())
}
