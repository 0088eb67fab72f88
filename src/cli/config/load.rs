//! Reads and checks an operator's files for the commands of `bootfabric config`.
//!
//! The files are first checked by themselves. Then they are checked against the roots of their images, which finds
//! *faults*: entries that machines could not apply. A *release* is one version of an image.

use std::path::Path;

use anyhow::Context;
use config::configuration::folder::Folder;
use config::configuration::{Configuration, Problem, Problems, stored};
use config::review::{self, Faults, Findings, Signed};
use fabric::trust::{Arch, ConfigurationFiles, Release, Settings};
use lab::topology::configuration::keep_own_entries;
use model::arch;
use model::identity::KeepIdentity;
use model::identity::policy::Admit;
use model::kernel_cmdline::sealed;
use model::secure_boot::{self, SIGNED_IMAGE};
use model::settings;
use operator::loaded::LoadedConfig;
use operator::plan::set_config::listed_as;
use operator::publish::Fabric;
use operator::request::Checks;
use operator::secrecy::opened;
use operator::view::Reviewed;

use super::images::{Releases, Roots};
use crate::cli::rollout::commands::check_syntax;
use crate::cli::secret_command::SecretArgs;
use crate::cli::target::TargetArgs;

/// The environment variable that a lab sets on its hosts.
const IN_LAB: &str = "BOOTFABRIC_IN_LAB";

/// Options of the commands that check files.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(super) struct CheckArgs {
    /// Check every machine, however long it takes
    #[arg(long)]
    all_machines: bool,
    /// Publish keys and passwords that anybody can read
    #[arg(long)]
    allow_private_keys: bool,
}

impl From<CheckArgs> for Checks {
    fn from(args: CheckArgs) -> Self {
        Self { is_thorough: args.all_machines, allows_private_keys: args.allow_private_keys }
    }
}

/// Converts the `signed` files, as they are stored, back to the files that the operator wrote.
pub(super) fn written(signed: &ConfigurationFiles) -> ConfigurationFiles {
    stored::as_written(signed).into_owned()
}

/// Returns the configuration files that `settings` refer to. Decrypts each one that this computer's key can read.
pub(super) fn signed_files(
    target: &TargetArgs,
    fabric: &Fabric,
    settings: &Settings,
) -> anyhow::Result<ConfigurationFiles> {
    let files = written(&settings::configuration_files(&fabric.store, settings)?);
    let key = target.home().and_then(|home| home.operator()).ok();
    Ok(opened(&files, key.as_ref()))
}

/// Returns the configuration that `settings` name.
pub(in crate::cli) fn signed(
    target: &TargetArgs,
    fabric: &Fabric,
    settings: &Settings,
) -> anyhow::Result<LoadedConfig> {
    let files = signed_files(target, fabric, settings)?;
    let configuration = fabric.read(&files, settings);
    let configuration = configuration.context("this program is too old for the configuration: update it")?;
    Ok(LoadedConfig { files, configuration: configuration.into() })
}

/// Reads the operator's files for a command that only shows what would happen, and reports all errors in them.
pub(super) fn preview(
    path: &Path,
    secrets: &SecretArgs,
    fabric: Option<&Fabric>,
    settings: &Settings,
) -> anyhow::Result<LoadedConfig> {
    let checks = Checks { is_thorough: false, allows_private_keys: true };
    let checked = secrets.read(path).and_then(|folder| CheckedConfig::of(folder, fabric, settings, checks));
    Ok(checked.map_err(|error| listed(path, error))?.loaded)
}

/// Checks the files of a `folder`, also against the roots of their images. Without a `fabric`, each image is taken to exist.
///
/// # Errors
/// [`Problems`] with all errors in them.
pub(in crate::cli) fn review(
    folder: Folder,
    fabric: Option<&Fabric>,
    settings: &Settings,
    checks: Checks,
    roots: &Roots,
) -> anyhow::Result<Reviewed> {
    let checked = CheckedConfig::of(folder, fabric, settings, checks)?;
    let Faults { errors, others } = checked.faults(fabric, settings, roots);
    Ok(Reviewed { config: checked.loaded, errors, faults: others.problems, remarks: others.notes })
}

/// A valid configuration.
struct CheckedConfig {
    folder: Folder,
    loaded: LoadedConfig,
    notes: Vec<Problem>,
    is_thorough: bool,
}

impl CheckedConfig {
    /// Checks the files of a `folder`, without looking into roots.
    fn of(
        mut folder: Folder,
        fabric: Option<&Fabric>,
        settings: &Settings,
        Checks { is_thorough, allows_private_keys }: Checks,
    ) -> anyhow::Result<Self> {
        if let Some(fabric) = fabric.filter(|_| std::env::var_os(IN_LAB).is_some()) {
            keep_own_entries(
                &mut folder.files,
                &written(&settings::configuration_files(&fabric.store, settings)?),
            );
        }
        let checks = review::Checks {
            settings,
            image: &|image| fabric.map_or(Ok(()), |fabric| has_image(fabric, image)),
            members_vouch: fabric.is_none_or(|fabric| Admit::default_of(&fabric.heads) == Admit::Members),
            allows_private_keys,
            is_thorough,
        };
        let (configuration, mut notes) =
            Configuration::review(&folder.files, &checks).map_err(|mut error| {
                if let Some(Problems(problems)) = error.downcast_mut() {
                    folder.name_as_given(problems);
                }
                error
            })?;
        let mut problems = review::foreign_images(&configuration, &folder.files, &|image| {
            fabric?.foreign_image(image, &configuration)
        });
        let active = || fabric?.configuration(&fabric?.settings().ok()?).ok();
        let secrets =
            (!allows_private_keys).then(|| review::public_secrets(&configuration, &folder.files, &active));
        for found in
            secrets.into_iter().chain([review::undecided_scratch(&configuration, &folder.files, &active)])
        {
            problems.extend(found.problems);
            notes.extend(found.notes);
        }
        folder.name_as_given(&mut problems);
        anyhow::ensure!(problems.is_empty(), Problems(problems));
        for (section, field, command) in configuration.commands() {
            check_syntax(&format!("`{field}` of {section}"), command)?;
        }
        let loaded = LoadedConfig { files: folder.files.clone(), configuration };
        Ok(Self { folder, loaded, notes, is_thorough })
    }

    /// Finds the entries that machines could not apply, with the images that the store has.
    fn faults(&self, fabric: Option<&Fabric>, settings: &Settings, roots: &Roots) -> Faults {
        let Faults { mut errors, others: mut findings } =
            self.faults_on(Arch::X86_64, fabric, settings, roots);
        if fabric.is_some_and(|fabric| arch::ALL.into_iter().all(|arch| arch::has_image(&fabric.heads, arch)))
        {
            findings =
                Findings::of_both(findings, self.faults_on(Arch::Aarch64, fabric, settings, roots).others);
        }
        findings.notes.extend(self.notes.iter().cloned());
        self.folder.name_as_given(&mut errors);
        self.folder.name_as_given(&mut findings.problems);
        self.folder.name_as_given(&mut findings.notes);
        findings.notes.extend(self.folder.notes());
        Faults { errors, others: findings }
    }

    /// Finds the faults with the releases for `arch`. An image without one is checked with the release that it has.
    fn faults_on(&self, arch: Arch, fabric: Option<&Fabric>, settings: &Settings, roots: &Roots) -> Faults {
        let LoadedConfig { files, configuration } = &self.loaded;
        let releases = fabric.map(|fabric| Releases::new(fabric, settings, configuration, arch));
        let release_of =
            |image: Option<&str>| releases.as_ref()?.of(image).filter(|release| !release.is_foreign());
        let root_of = |image: Option<&str>| {
            let found = release_of(image)?;
            Some((found.name.clone(), roots.open(fabric?, &found)?))
        };
        let signed_of = |image: Option<&str>| signed_start(fabric?, settings, &release_of(image)?.release);
        review::faults(configuration, files, &root_of, &signed_of, self.is_thorough)
    }
}

/// Checks that machines can get a version of `image`. A rollout gives them one even if none is released.
fn has_image(fabric: &Fabric, image: &str) -> Result<(), String> {
    let is_rolled_out = || {
        fabric.rollouts().iter().any(|(_, rollout)| {
            rollout.moved_image() == Some(image)
                && rollout.versions().all(|label| review::has_image(&fabric.heads, &label).is_ok())
        })
    };
    review::has_image(&fabric.heads, image).or_else(|why| if is_rolled_out() { Ok(()) } else { Err(why) })
}

/// Describes how firmware starts a release, if it is signed for Secure Boot.
fn signed_start(fabric: &Fabric, settings: &Settings, release: &Release) -> Option<Signed> {
    secure_boot::loader(release, SIGNED_IMAGE).map(|_| Signed {
        line: sealed::line(release, settings, &fabric.heads),
        is_private: settings.private,
        keep_identity: KeepIdentity::of(&fabric.heads),
    })
}

/// Puts each error in the files at `path` on a line of its own.
pub(super) fn listed(path: &Path, error: anyhow::Error) -> anyhow::Error {
    listed_as(&path.display().to_string(), error)
}
