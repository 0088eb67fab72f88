//! The metadata stored in a first stage: its contents, and the options of the build that made it.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::cpio::Archive;
use crate::microcode::Update;

/// Path of the file with the [`Facts`].
pub(crate) const FACTS: &str = "etc/bootfabric/image.json";

/// The metadata of a first stage.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Facts {
    pub(crate) kernel_version: String,
    /// The sets of modules and the single ones that were requested.
    pub(crate) modules: Vec<String>,
    #[serde(default)]
    pub(crate) parts: Vec<Part>,
    /// The version and the settings of zstd, if that compresses it.
    pub(crate) compressor: Option<String>,
    /// `None` if the build did not record them.
    pub(crate) options: Option<RecordedOptions>,
}

impl Facts {
    /// Adds their file to `archive`.
    pub(super) fn put_into(&self, archive: &mut Archive) -> anyhow::Result<()> {
        archive.file(FACTS, 0o644, format!("{}\n", serde_json::to_string(self)?).into_bytes())
    }
}

/// The options of a build that its release does not show. Paths that differ between computers are left out.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent flags")]
pub(crate) struct RecordedOptions {
    pub(crate) tools: Vec<PathBuf>,
    pub(crate) disk: bool,
    pub(crate) no_shell: bool,
    pub(crate) no_root_modules: bool,
    pub(crate) no_firmware: bool,
    /// The firmware files and the microcode that came from the operator's directory.
    pub(crate) own_firmware: Vec<String>,
    pub(crate) own_microcode: Vec<Update>,
    /// Whether the kernel did not come from the root.
    pub(crate) own_kernel: bool,
    /// The names of the operator's own loaders.
    pub(crate) loaders: Vec<String>,
    pub(crate) shim: bool,
    /// The root mode that the build chose by itself, because the preferred mode (`Overlay`) could not boot.
    pub(crate) fallback_mode: Option<String>,
    /// Whether the kernel unpacks zstd; `None` if its configuration was missing.
    pub(crate) unpacks_zstd: Option<bool>,
}

/// A part of the first stage and its size before compression.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// The display name of the part.
    pub name: String,
    /// The number of files in the part.
    pub files: usize,
    /// The size of its files in bytes.
    pub bytes: u64,
}

impl Part {
    /// Measures what `add` adds to `archive`.
    pub(super) fn of(
        name: &str,
        archive: &mut Archive,
        add: impl FnOnce(&mut Archive) -> anyhow::Result<()>,
    ) -> anyhow::Result<Self> {
        let (files, bytes) = archive.content();
        add(archive)?;
        let (files_after, bytes_after) = archive.content();
        Ok(Self { name: name.to_owned(), files: files_after - files, bytes: bytes_after - bytes })
    }
}
