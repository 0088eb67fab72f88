//! The interface to the store for the tasks that keep replicas of roots.

use async_trait::async_trait;
use fabric::content::BlobRef;
use fabric::id::BlobId;
use linux::memory;
use operator::store_plan::Amount;

use super::fetch::{Fetcher, RESERVE};

/// Downloads, measures and deletes roots.
#[async_trait]
pub(crate) trait RootStore: Send + Sync {
    /// Returns how much of a root is here.
    fn amount(&self, root: BlobId) -> Amount;
    /// Returns how many bytes of a root are here.
    fn held_bytes(&self, root: BlobId) -> u64;
    /// Returns how many more bytes the store can take.
    fn free_bytes(&self) -> anyhow::Result<u64>;
    /// Downloads a root with the lowest priority.
    async fn download(&self, root: &BlobRef) -> anyhow::Result<()>;
    /// Deletes a root, but not the object that begins its index: every node has that.
    async fn delete(&self, root: &BlobRef) -> anyhow::Result<()>;
    /// Deletes a root with its index.
    async fn forget(&self, root: BlobId) -> anyhow::Result<()>;
}

#[async_trait]
impl RootStore for Fetcher {
    fn amount(&self, root: BlobId) -> Amount {
        match self.store.blob(&root) {
            None => Amount::Nothing,
            Some(stored) if stored.is_complete() => Amount::Whole,
            Some(_) => Amount::Part,
        }
    }

    fn held_bytes(&self, root: BlobId) -> u64 {
        self.store.blob(&root).map_or(0, |stored| stored.held_bytes())
    }

    fn free_bytes(&self) -> anyhow::Result<u64> {
        let space = self.store.space()?.available;
        if self.role.stores_on_disk() {
            return Ok(space);
        }
        Ok(space.min(memory::available()?.saturating_sub(RESERVE)))
    }

    async fn download(&self, root: &BlobRef) -> anyhow::Result<()> {
        self.prefetch(root).await
    }

    async fn delete(&self, root: &BlobRef) -> anyhow::Result<()> {
        let index = self.store.object(&root.index);
        Self::forget(self, root.blob).await?;
        if let Some(index) = index {
            self.store.put_object(&index)?;
        }
        Ok(())
    }

    async fn forget(&self, root: BlobId) -> anyhow::Result<()> {
        Self::forget(self, root).await
    }
}
