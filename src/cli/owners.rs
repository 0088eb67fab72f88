//! The option `--new-ids`, which accepts a version in which the owners of persistent data have other ids.

use fabric::id::ObjectId;
use image::accounts::PackedRoot;
use operator::publish::Fabric;

/// The option of the commands that give machines another version.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(super) struct OwnerArgs {
    /// Accept other ids for the owners of kept data
    #[arg(long)]
    pub(super) new_ids: bool,
}

/// Reads the root of a release; `None` if this store lacks it.
pub(super) fn open(fabric: &Fabric, release: ObjectId) -> anyhow::Result<Option<PackedRoot>> {
    let root = fabric.release(release)?.and_then(|release| fabric.store.blob(&release.root.blob));
    root.filter(|blob| blob.is_complete()).map(|blob| PackedRoot::open(&blob.path())).transpose()
}
