//! Makes a new version of an image by changing parts of it. Nodes fetch only the blobs that change.

use std::path::{Path, PathBuf};

use anyhow::Context;
use fabric::trust::{Release, RootMode, Statement};
use linux::file_head;
use linux::squashfs::excerpt::Excerpt;
use model::kernel_features::modes::{Choice, WantedMode};
use model::root_memory;

use crate::build::{pack_root, set_memory_needed};
use crate::build_store::BuildStore;
use crate::kernel::arm64;
use crate::progress::Progress;
use crate::root::{Root, RootSource};
use crate::{Effort, bootable, cross, microcode};

/// The changes to an image.
#[derive(Debug, Clone, Default)]
pub struct Update {
    /// The new version.
    pub version: String,
    /// How nodes hold the root.
    pub root_mode: Option<RootMode>,
    /// Kernel arguments.
    pub cmdline: Option<String>,
    /// A directory with its new root.
    pub root: Option<PathBuf>,
}

/// Returns `release` with the changes of `update`. A new root goes into `place`.
///
/// # Errors
/// If the result is invalid or could not boot, or the new root cannot be packed.
pub fn update(
    release: Release,
    update: Update,
    place: &BuildStore,
    progress: &dyn Progress,
) -> anyhow::Result<Release> {
    update_with_notes(release, update, place, progress).map(|(release, _)| release)
}

/// As [`update`], and also returns sentences for the operator. Unless `update` names a root mode, one that cannot boot
/// after the changes is replaced.
///
/// # Errors
/// As [`update`].
pub fn update_with_notes(
    mut release: Release,
    update: Update,
    place: &BuildStore,
    progress: &dyn Progress,
) -> anyhow::Result<(Release, Vec<String>)> {
    let mut unpacked = root_memory::unpacked_arg_of(&release).map(str::to_owned);
    let words = model::kernel_line::words(&release.cmdline).filter(|word| Some(*word) != unpacked.as_deref());
    let cmdline = update.cmdline.unwrap_or_else(|| words.collect::<Vec<_>>().join(" "));
    let old_mode = release.root_mode;
    let has_new_root = update.root.is_some();
    let wanted = update.root_mode.map_or(WantedMode::Kept(old_mode), WantedMode::Named);
    release.version = update.version;
    release.root_mode = update.root_mode.unwrap_or(release.root_mode);
    release.cmdline = cmdline.clone();
    // Checked before the long work.
    release.to_payload()?;
    cross::check_line(&cmdline, release.arch)?;
    let first_stage = place.existing(&release.first_stage);
    let old_root = place.existing(&release.root);
    let kernel = first_stage.as_deref().map(bootable::features).transpose()?.flatten();
    let mut choice = Choice { mode: release.root_mode, notes: Vec::new() };
    if let Some(path) = update.root {
        let mut root = Root::survey(&RootSource::Directory(path), false, &place.target, progress)?;
        root.check_arch(release.arch)?;
        if let Some(kernel) = &kernel {
            choice = bootable::choose(kernel, &cmdline, &root, false, wanted)?;
        }
        let effort = old_root.map(|old| pack_like(&old, &mut root)).transpose()?;
        let known = place.known.for_copy(&release);
        let packed = pack_root(place, &known, &root, None, effort.unwrap_or(Effort::Full), progress)?;
        choice.notes.extend(packed.notes);
        choice.notes.extend(root.label_notes());
        if let Some(first_stage) = &first_stage {
            choice.notes.extend(microcode_note(&root, first_stage, &release)?);
        }
        release.root = packed.blob;
        let head =
            place.existing(&release.kernel).map(|path| file_head::read(&path, arm64::HEAD)).transpose()?;
        unpacked = Some(packed.content.argument(arm64::page_size(&head.unwrap_or_default())));
    } else if let (Some(kernel), Some(root)) = (&kernel, &old_root) {
        choice = bootable::choose_packed(kernel, &cmdline, root, wanted)?;
    } else if first_stage.is_none() || old_root.is_none() {
        choice.notes.push("The root mode was not checked, because the image is incomplete here.".to_owned());
    }
    release.root_mode = choice.mode;
    release.cmdline = [Some(cmdline), unpacked].into_iter().flatten().collect::<Vec<_>>().join(" ");
    if has_new_root || update.root_mode.is_some() || choice.mode != old_mode {
        set_memory_needed(&mut release);
    }
    Ok((release, choice.notes))
}

/// Returns a note if `root` has other microcode than the `first_stage`, which an update keeps.
fn microcode_note(root: &Root, first_stage: &Path, release: &Release) -> anyhow::Result<Option<String>> {
    let of_root = microcode::archive(&[&root.kernel_directory()], &release.kernel_version, release.arch)?;
    if of_root.is_empty() || of_root == machine::microcode::read(first_stage)? {
        return Ok(None);
    }
    let Release { name, version, .. } = release;
    Ok(Some(format!(
        "Machines do not load the microcode of this root, because only a build puts it into the first stage. \
         Use `bootfabric image export {name}@{version}`, and build the image from that tar."
    )))
}

/// Orders `root` like the squashfs `old`, and returns the effort that this was made with. Nodes would fetch unchanged
/// files again if either differed.
fn pack_like(old: &Path, root: &mut Root) -> anyhow::Result<Effort> {
    let context = "cannot read the image's root";
    // Nothing is copied, so it needs no directory.
    let old = Excerpt::open(old, Path::new("")).context(context)?;
    root.order_like(&old.offsets());
    Ok(Effort::of_root(old.level().context(context)?))
}
