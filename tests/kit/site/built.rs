//! Finds out what a store has of a version, from its files.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde_json::Value;

use super::kernel::Kernel;

/// The files of a version, by their paths in a store.
pub struct Built {
    /// The id of its release.
    pub(super) id: String,
    pub(super) is_foreign: bool,
    kernel_path: PathBuf,
    pub(super) root_path: PathBuf,
    root: Vec<u8>,
}

impl Built {
    /// Takes the JSON of `image show`, and the operator's store.
    pub(super) fn new(shown: &Value, store: &Path) -> anyhow::Result<Self> {
        let path = |role: &str| {
            let blob = shown["release"][role]["blob"].as_str().context("`image show` names no blob")?;
            anyhow::Ok(Path::new("blobs").join(blob))
        };
        let root_path = path("root")?;
        let root = fs::read(store.join(&root_path))?;
        let id = shown["id"].as_str().context("`image show` names no release")?.to_owned();
        Ok(Self { id, is_foreign: shown["foreign"] == true, kernel_path: path("kernel")?, root_path, root })
    }

    /// Whether `store` has each byte of the root, or of the files of a foreign image.
    pub fn is_whole_in(&self, store: &Path) -> bool {
        fs::read(store.join(&self.root_path)).is_ok_and(|root| root == self.root)
    }

    /// Whether `store` has a file for the root, whole or not.
    pub fn has_root_in(&self, store: &Path) -> bool {
        store.join(&self.root_path).exists()
    }

    /// Whether its root is the blob `id`, and `store` has a damaged copy of that.
    pub fn is_damaged_in(&self, store: &Path, id: &str) -> bool {
        self.root_path.ends_with(id) && self.has_root_in(store) && !self.is_whole_in(store)
    }

    pub fn has_kernel_in(&self, store: &Path) -> bool {
        fs::read(store.join(&self.kernel_path))
            .is_ok_and(|file| self.is_foreign || Kernel::read(&file).is_some())
    }
}
