//! Deletes the root's blob after unpacking, and records that in a marker file for later processes.

use std::path::Path;

use anyhow::Context;
use fabric::id::BlobId;
use model::event::Event;
use model::paths::replace_file;

use super::fetch::Fetcher;

/// File in the state directory with the id of the root's blob, once it was deleted in whole or in part.
const FILE: &str = "root-given-back";

/// Deletes the root's blob: the node neither keeps nor serves it any longer. `state` is the state directory.
pub(crate) async fn drop_root(fetcher: &Fetcher, state: &Path) -> anyhow::Result<()> {
    let root = fetcher.releases.own.get().context("no release is known")?.release.root;
    note_dropped(state, &root.blob)?;
    fetcher.forget(root.blob).await?;
    fetcher.events.emit(Event::RootDropped { blob: root.blob.to_string(), bytes: root.size });
    Ok(())
}

/// Records that the root is unpacked, so that missing chunks of its `blob` are not fetched again.
pub(crate) fn note_dropped(state: &Path, blob: &BlobId) -> anyhow::Result<()> {
    replace_file(&state.join(FILE), blob.to_string().as_bytes())
}

/// Whether the marker file says that the root's `blob` was deleted, in whole or in part.
pub(crate) fn is_dropped(state: &Path, blob: &BlobId) -> bool {
    std::fs::read_to_string(state.join(FILE)).is_ok_and(|text| text == blob.to_string())
}
