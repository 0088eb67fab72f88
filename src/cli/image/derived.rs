//! `bootfabric image build` for a recipe with `from`: applies the recipe to the root of an existing image, the *base*.

use anyhow::{Context, ensure};
use fabric::trust::{Release, Statement};
use image::Program;
use image::build::Built;
use image::build_store::BuildStore;
use image::options::Options;
use image::recipe::{Recipe, derive};
use image::tree::{Tree, verified_root};
use image::update::{Rebuild, Update};
use image::versions;
use model::kernel_features::modes::WantedMode;
use operator::publish::Fabric;

use super::progress::Bars;

/// A build whose base and options are checked.
pub(super) struct Derived<'a> {
    recipe: &'a Recipe,
    base: Release,
    update: Update,
    program: Program,
}

impl<'a> Derived<'a> {
    /// Finds the base `from`. `update` has the name and the version of the result.
    pub(super) fn check(
        fabric: &Fabric,
        recipe: &'a Recipe,
        from: &str,
        options: Options,
        mut update: Update,
    ) -> anyhow::Result<Self> {
        let Options { cmdline, root_mode, modules, program, .. } = options.clone();
        let others =
            Options { cmdline: None, root_mode: None, modules: Vec::new(), program: None, ..options };
        ensure!(
            others == Options::default(),
            "an image with `from` has the kernel, the loaders and the options of `{from}`, except `cmdline`, `root-mode`, \
             `modules` and `program`: leave out the others, such as --fast, or set them when you build `{from}`"
        );
        ensure!(
            nix::unistd::geteuid().is_root(),
            "a recipe with `from` mounts that image, which needs root: use sudo"
        );
        let (found, base) = versions::find_built(fabric, &format!("{from}/{}", recipe.arch))
            .with_context(|| format!("from = \"{from}\""))?;
        ensure!(
            found.complete,
            "{} is incomplete in the store: build on a computer that has it",
            found.label()
        );
        update.cmdline = cmdline;
        update.modules = modules;
        if let Some(WantedMode::Named(mode)) = root_mode {
            update.root_mode = Some(mode);
        }
        let name = update.name.clone().unwrap_or_default();
        ensure!(
            name != found.name || from.contains('@'),
            "each build would change its own result again: give the image another name, or write `from = \"{}\"`",
            found.label()
        );
        // Encoding validates the new name and version.
        Release { name, version: update.version.clone(), ..base.clone() }.to_payload()?;
        eprintln!("Derives the image from {}.", found.label());
        Ok(Self { recipe, program: Program::choose(base.arch, program.as_deref())?, base, update })
    }

    /// Returns the kernel arguments that the result will have.
    pub(super) fn cmdline(&self) -> &str {
        self.update.cmdline.as_ref().unwrap_or(&self.base.cmdline)
    }

    /// Returns the new image, and the modules of its first stage.
    pub(super) fn build(
        &self,
        fabric: &Fabric,
        place: &BuildStore,
        bars: &Bars,
    ) -> anyhow::Result<(Built, Vec<String>)> {
        let blob = verified_root(&fabric.store, &self.base)?;
        let rebuild = Rebuild::prepare(&self.base, &self.program, place)?;
        let modules =
            if self.update.modules.is_empty() { rebuild.modules() } else { &self.update.modules }.to_vec();
        let tree = Tree::on_disk(&blob, &place.private_directory()?)?;
        tree.join_hard_links(&blob)?;
        derive::apply(self.recipe, &tree.root())?;
        tree.flush()?;
        Ok((rebuild.with(&tree.root(), &self.update, bars)?, modules))
    }
}
