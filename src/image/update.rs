//! Makes a new version of an image by changing parts of it. Nodes fetch only the blobs that change.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use fabric::trust::{Release, RootMode, Statement};
use model::kernel_features::modes::{Choice, WantedMode};
use model::root_memory;

use crate::build::{BuildInputs, BuildRequest, Built, RootModules, assemble, set_memory_needed};
use crate::build_store::BuildStore;
use crate::earlier::{self, Earlier};
use crate::progress::Progress;
use crate::root::{Root, RootSource};
use crate::shim::ShimSource;
use crate::{Effort, Program, bootable, cross};

/// The changes to an image.
#[derive(Debug, Clone, Default)]
pub struct Update {
    /// The name of the image that a changed root goes to, if that is another one.
    pub name: Option<String>,
    /// The new version.
    pub version: String,
    /// The modules for the first stage of a changed root; empty to keep them.
    pub modules: Vec<String>,
    /// How nodes hold the root.
    pub root_mode: Option<RootMode>,
    /// Kernel arguments.
    pub cmdline: Option<String>,
    /// Whether a first stage that is built again may have secrets.
    pub allows_secrets: bool,
}

/// Returns `release` with the changes of `update`, and notes for the operator.
///
/// `program` is the `bootfabric` binary for the first stage. A new first stage is stored in `place`.
/// If the old root mode cannot boot after the changes, another is chosen, unless `update` names the mode.
///
/// # Errors
/// If the result is invalid or could not boot.
pub fn update(
    mut release: Release,
    update: Update,
    program: &mut Program,
    place: &BuildStore,
) -> anyhow::Result<(Release, Vec<String>)> {
    let unpacked = root_memory::unpacked_arg_of(&release).map(str::to_owned);
    let cmdline = checked_line(&release, &update)?;
    let old_mode = release.root_mode;
    let wanted = update.root_mode.map_or(WantedMode::Kept(old_mode), WantedMode::Named);
    let first_stage = place.existing(&release.first_stage);
    let old_root = place.existing(&release.root);
    let kernel = first_stage.as_deref().map(bootable::features).transpose()?.flatten();
    let mut choice = Choice { mode: update.root_mode.unwrap_or(old_mode), notes: Vec::new() };
    if let (Some(kernel), Some(root)) = (&kernel, &old_root) {
        choice = bootable::choose_packed(kernel, &cmdline, root, wanted)?;
    } else if first_stage.is_none() || old_root.is_none() {
        choice.notes.push("The root mode was not checked, because the image is incomplete here.".to_owned());
    }
    if !program.is_in(&place.fabric_store, &release) {
        program.replace_in(&mut release, None, place)?;
    }
    release.version = update.version;
    release.root_mode = choice.mode;
    release.cmdline = [Some(cmdline), unpacked].into_iter().flatten().collect::<Vec<_>>().join(" ");
    if update.root_mode.is_some() || choice.mode != old_mode {
        set_memory_needed(&mut release);
    }
    Ok((release, choice.notes))
}

/// Returns the kernel arguments after an `update`. Checks them and the version, before any long work.
fn checked_line(release: &Release, update: &Update) -> anyhow::Result<String> {
    let cmdline = update.cmdline.clone().unwrap_or_else(|| earlier::arguments(release));
    Release { version: update.version.clone(), cmdline: cmdline.clone(), ..release.clone() }.to_payload()?;
    cross::check_line(&cmdline, release.arch)?;
    Ok(cmdline)
}

/// Builds a version again with a changed root. It keeps its options, its tools and its loaders.
pub struct Rebuild<'a> {
    earlier: Earlier<'a>,
    program: &'a Program,
    loaders: Vec<(String, Vec<u8>)>,
    place: &'a BuildStore,
}

impl<'a> Rebuild<'a> {
    /// Reads the parts of `release` from the fabric's store. The new version gets `program`, and its blobs go into `place`.
    ///
    /// # Errors
    /// If a part is missing or damaged.
    pub fn prepare(
        release: &'a Release,
        program: &'a Program,
        place: &'a BuildStore,
    ) -> anyhow::Result<Self> {
        let earlier = Earlier::open(&place.fabric_store, release)?;
        let mut loaders = Vec::new();
        for (name, path) in earlier.loaders()? {
            loaders.push((name, fs::read(path)?));
        }
        Ok(Self { earlier, program, loaders, place })
    }

    /// Returns the sets of modules and the single ones that the version was built with.
    #[must_use]
    pub fn modules(&self) -> &[String] {
        self.earlier.modules()
    }

    /// Builds the new version with the root in the directory `path`, and with the other changes of `update`.
    ///
    /// # Errors
    /// As [`build`](crate::build::build).
    pub fn with(self, path: &Path, update: &Update, progress: &dyn Progress) -> anyhow::Result<Built> {
        let Self { earlier, program, loaders, place } = self;
        let release = earlier.release;
        let options = earlier.options();
        let mut base = earlier.base();
        base.set_program(program)?;
        let old_root = earlier.root()?;
        let request = BuildRequest {
            root: RootSource::Directory(path.to_owned()),
            name: update.name.as_ref().unwrap_or(&release.name).clone(),
            version: update.version.clone(),
            cmdline: checked_line(release, update)?,
            root_mode: release.root_mode,
            modules: if update.modules.is_empty() { earlier.modules() } else { &update.modules }.to_vec(),
            // The root already contains the modules that the earlier build added.
            root_modules: RootModules::Leave,
            firmware: earlier.firmware(&options, &place.directory()?)?,
            disk: options.disk,
            private: base.is_private(),
            // With another compression level or another order of files, nodes would fetch unchanged files again.
            effort: Effort::of_root(old_root.level().context("cannot read the image's root")?),
            kernel: None,
            tools: Vec::new(),
            loaders: Vec::new(),
            program: PathBuf::new(),
            shell: false,
            allows_secrets: update.allows_secrets,
        };
        let mut root = Root::survey(&request.root, true, &place.target, progress)?;
        root.order_like(&old_root.offsets());
        let own_kernel =
            options.own_kernel.then(|| earlier.kernel(&options, &root, &place.directory()?)).transpose()?;
        let wanted = update.root_mode.map_or_else(|| earlier.wanted_mode(&options), WantedMode::Named);
        let known = place.known.for_copy(release);
        let inputs = BuildInputs { arch: release.arch, root, own_kernel, base, loaders, options, known };
        assemble(&request, inputs, wanted, &ShimSource::None, place, progress)
    }
}
