//! Checks that an image can boot, and chooses its root mode. Collects the facts; the rules are
//! [`model::kernel_features::modes`].

use std::path::Path;

use anyhow::Context;
use linux::root_dir::RootDir;
use linux::selinux::{self, Mode};
use linux::squashfs::excerpt::Excerpt;
use model::kernel_features::modes::{Choice, Conditions, WantedMode};
use model::kernel_features::{self, Features};
use tempfile::TempDir;

use crate::first_stage;
use crate::root::Root;
use crate::space::TemporaryError;

/// Chooses the root mode for `root` with this kernel and kernel command line. `disk`: machines may install the image.
pub(crate) fn choose(
    kernel: &Features,
    line: &str,
    root: &Root,
    disk: bool,
    wanted: WantedMode,
) -> anyhow::Result<Choice> {
    let has_attributes = kernel.drops_attributes() && root.has_attributes();
    let mut conditions = Conditions { kernel, line, selinux: root.selinux(), has_attributes };
    if conditions.selinux_mode() == Some(Mode::Enforcing) {
        root.check_policy()?;
    } else if !root.has_policy() {
        conditions.selinux = None;
    }
    if disk {
        conditions.check_disk().map_err(anyhow::Error::msg)?;
    }
    conditions.choose(wanted).map_err(anyhow::Error::msg)
}

/// Chooses the root mode for the packed root `squashfs`.
pub(crate) fn choose_packed(
    kernel: &Features,
    line: &str,
    squashfs: &Path,
    wanted: WantedMode,
) -> anyhow::Result<Choice> {
    let directory = TempDir::new().map_err(TemporaryError::from)?;
    let mut excerpt = Excerpt::open(squashfs, directory.path()).context("cannot read the image's root")?;
    excerpt.add(selinux::CONFIG, true).map_err(TemporaryError::from)?;
    let config = RootDir::open(directory.path())?.selinux_config();
    let config = config.map(|config| config.with_module(|path| excerpt.has(path)));
    let has_policy = config.as_ref().is_some_and(|config| excerpt.has(&config.file_contexts()));
    let mut conditions =
        Conditions { kernel, line, selinux: config.as_ref(), has_attributes: excerpt.has_attributes() };
    if !has_policy {
        let is_needed = conditions.selinux_mode() == Some(Mode::Enforcing);
        anyhow::ensure!(
            !is_needed,
            "SELinux would be enforcing, and the root has no policy: install one in the image"
        );
        conditions.selinux = None;
    }
    conditions.choose(wanted).map_err(anyhow::Error::msg)
}

/// Reads the kernel's features from `first_stage`. Returns `None` if an older bootfabric built it and recorded none.
pub(crate) fn features(first_stage: &Path) -> anyhow::Result<Option<Features>> {
    let read = || -> anyhow::Result<_> {
        let bytes = first_stage::read_file(first_stage, kernel_features::FILE.trim_start_matches('/'))?;
        Ok(bytes.map(|bytes| serde_json::from_slice(&bytes)).transpose()?)
    };
    read().context("cannot read the image's first stage")
}
