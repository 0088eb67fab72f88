//! Rebuilds each image version with the new bootfabric program, for `bootfabric upgrade`.
//!
//! A *stamp* says which program a build contains.
//! Here a *twin* is not a lab, but a second build of a version, with another program.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use fabric::trust::{Arch, Release};
use image::build_store::BuildStore;
use image::progress::{Progress, Step};
use image::secure_boot::{self, Keys};
use image::versions::{self, Version};
use image::{Program, cross};
use model::builds::{self, is_same_system};
use model::secure_boot::{certificate, is_signed, signed_image_of};
use operator::publish::Fabric;
use operator::request::NewBuild;

use crate::cli::image::progress::Bars;
use crate::cli::session::Session;

/// The versions that lack the program.
#[derive(Debug, Default)]
pub(super) struct Builds {
    /// The new builds of the versions that lack the program.
    pub(super) new: Vec<NewBuild>,
    /// The versions that cannot get a new build, by reason.
    pub(super) left_out: BTreeMap<String, Vec<String>>,
}

impl Builds {
    /// Rebuilds the versions in `store`, with the programs `named` by `--program`, or else with this one.
    pub(super) fn make(
        session: &Session,
        fabric: &Fabric,
        named: &[PathBuf],
        store: &BuildStore,
    ) -> anyhow::Result<Self> {
        let maker =
            Rebuilder { fabric, keys: Keys::of(&session.target.home()?), store, bars: Bars::default() };
        let mut all = versions::list(fabric)?;
        all.retain(|version| !model::foreign::is_image(&fabric.heads, &version.name));
        let mut builds = Self::default();
        for arch in model::arch::ALL {
            let mut program = read_program(arch, named)?;
            for version in all.iter().filter(|version| version.arch == arch.to_string()) {
                let made = match &mut program {
                    Ok(program) => maker.build(version, program)?,
                    Err(missing) => Err(missing.clone()),
                };
                match made {
                    Ok(build) => builds.new.extend(build),
                    Err(reason) => builds.left_out.entry(reason).or_default().push(version.full_label()),
                }
            }
        }
        maker.bars.end();
        Ok(builds)
    }
}

/// Reads the program for `arch`. An unusable file from `--program` is the outer error, which ends the command.
/// A missing installed program is the inner error, which only leaves out that architecture.
fn read_program(arch: Arch, named: &[PathBuf]) -> anyhow::Result<Result<Program, String>> {
    match named.iter().filter(|path| cross::of_program(path) == arch).collect::<Vec<_>>().as_slice() {
        [] => Ok(Program::choose(arch, None).map_err(|error| format!("{error:#}"))),
        [path] => Program::choose(arch, Some(path)).map(Ok),
        _ => bail!("--program names two programs for {arch}: leave one out"),
    }
}

struct Rebuilder<'a> {
    fabric: &'a Fabric,
    keys: Keys,
    store: &'a BuildStore,
    bars: Bars,
}

impl Rebuilder<'_> {
    /// Rebuilds `version` with `program`. Returns `Ok(Ok(None))` if the version has that program already.
    /// The inner error says why this version is left out. The outer error ends the command.
    fn build(
        &self,
        version: &Version,
        program: &mut Program,
    ) -> anyhow::Result<Result<Option<NewBuild>, String>> {
        let Fabric { store, heads, .. } = self.fabric;
        let old = version.release.as_ref();
        if let Some(stamp) = old.and_then(|old| image::stamp(store, old).ok().flatten()) {
            if stamp.hash == program.stamp.hash {
                return Ok(Ok(None));
            }
            if let Some((own, later)) = program.stamp.version.as_ref().zip(stamp.version) {
                ensure!(
                    !later.is_later_than(own),
                    "{} has bootfabric {later}, and this is {own}, so nothing was changed: install that release. To \
                     downgrade, name this program with --program",
                    version.label()
                );
            }
        }
        let Some(old) = old.filter(|_| version.complete) else {
            return Ok(Err(
                "this computer has only a part of it: upgrade it where it was built, or remove it".to_owned(),
            ));
        };
        if old.version != version.version {
            return Ok(Err(
                "another build has its name: make a new version of it with `bootfabric image set`".to_owned(),
            ));
        }
        let mut build = NewBuild {
            old: version.id,
            release: old.clone(),
            signed: None,
            is_for_disks: image::is_for_disks(store, old),
        };
        if let Some(release) = self.twin(version, old, program) {
            return Ok(Ok(Some(NewBuild { release, ..build })));
        }
        let was_signed = old.loaders.iter().any(is_signed);
        if signed_image_of(heads, old).is_some_and(|image| image.enrols) {
            return Ok(Err(
                "it enrols keys: make a new version with `bootfabric secure-boot enrol`".to_owned()
            ));
        }
        if was_signed && let Err(error) = secure_boot::check(self.fabric, &self.keys, &old.cmdline) {
            return Ok(Err(format!("{error:#}")));
        }
        let label = version.label();
        self.bars.begin(Step::Program, None);
        program
            .replace_in(&mut build.release, Some(version.id), self.store)
            .with_context(|| format!("cannot upgrade {label}"))?;
        if was_signed {
            let signed = secure_boot::sign(self.fabric, &self.keys, &mut build.release, None, self.store);
            build.signed = signed
                .with_context(|| format!("cannot sign {label}"))?
                .map(|image| (image, certificate(heads)));
        }
        Ok(Ok(Some(build)))
    }

    /// Finds a build with `program` from an earlier `upgrade`. Machines may have tested that build already, so it is reused.
    fn twin(&self, version: &Version, old: &Release, program: &Program) -> Option<Release> {
        let Fabric { store, heads, .. } = self.fabric;
        let twins = builds::twins(heads).filter(|twin| twin.version_head() == version.head());
        twins.filter_map(|twin| self.fabric.release(twin.release).ok().flatten()).find(|release| {
            let is_complete =
                release.blobs().all(|part| store.blob(&part.blob).is_some_and(|blob| blob.is_complete()));
            is_complete && is_same_system(old, release) && program.is_in(store, release)
        })
    }
}
