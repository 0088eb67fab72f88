//! Computes the download size of an update from one image to another. Reads indexes only.

use anyhow::Context;
use fabric::content::{BlobIndex, BlobRef, Difference};
use fabric::id::BlobId;
use fabric::store::Store;
use fabric::trust::Release;
use serde::Serialize;

/// The download for each blob of an image, and in total.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ImageDiff {
    /// In the order in which a node fetches them: boot blobs, then the root.
    pub blobs: Vec<BlobDiff>,
    /// The sum.
    pub total: DownloadSize,
}

/// The download for one blob.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct BlobDiff {
    /// The blob's role: a loader's name, `kernel`, `first-stage` or `root`.
    pub role: String,
    /// The blob.
    pub blob: BlobId,
    /// The size of the download.
    #[serde(flatten)]
    pub download: DownloadSize,
}

/// Bytes and chunks to download.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct DownloadSize {
    /// Bytes and chunks.
    #[serde(flatten)]
    pub difference: Difference,
    /// Bytes that the node copies from its blobs.
    pub shared_bytes: u64,
    /// Bytes to download, with the index.
    pub moved_bytes: u64,
    /// Percentage of copied bytes.
    pub shared_percent: f64,
}

/// Computes what a node with the image `from` downloads to get `to`.
/// Like a node, it reuses chunks of earlier blobs of `to` for later ones.
///
/// # Errors
/// If the store has lost an index.
pub fn diff(store: &Store, from: &Release, to: &Release) -> anyhow::Result<ImageDiff> {
    let index = |(role, reference): (&str, &BlobRef)| {
        let blob = reference.blob;
        store.index(reference).with_context(|| {
            format!("the store has lost the index of blob {blob} ({role}): build the image again")
        })
    };
    let mut held = from.roles().map(index).collect::<Result<Vec<_>, _>>()?;
    let mut blobs = Vec::new();
    let mut total = Difference::default();
    for (role, reference) in to.roles() {
        let wanted = index((role, reference))?;
        let difference = Difference::of(&wanted, held.iter().map(|held| -> &BlobIndex { held }));
        total += difference;
        blobs.push(BlobDiff { role: role.to_owned(), blob: reference.blob, download: difference.into() });
        held.push(wanted);
    }
    Ok(ImageDiff { blobs, total: total.into() })
}

impl From<Difference> for DownloadSize {
    fn from(difference: Difference) -> Self {
        let shared_bytes = difference.shared_bytes();
        let moved_bytes = difference.moved_bytes();
        #[expect(clippy::cast_precision_loss, reason = "a percentage for people")]
        let shared_percent = 100.0 * shared_bytes as f64 / difference.bytes.max(1) as f64;
        Self { difference, shared_bytes, moved_bytes, shared_percent }
    }
}
