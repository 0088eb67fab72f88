//! Reads and checks an operator's files for the commands of `bootfabric config`.

use std::path::Path;

use config::configuration::folder::Folder;
use config::configuration::{Configuration, Problem, Problems};
use config::review::{self, Checks, Findings, Signed};
use fabric::trust::{Arch, Release, Settings};
use lab::topology::configuration::keep_own_entries;
use model::arch;
use model::identity::KeepIdentity;
use model::kernel_line::sealed;
use model::secure_boot::{self, SIGNED_IMAGE};
use model::settings;
use operator::publish::Fabric;

use super::super::failure::Kind;
use super::LoadedConfig;
use super::images::{Releases, Roots};
use super::secrets::SecretArgs;
use crate::cli::compat::editions;

/// The environment variable that a lab sets on its hosts.
const IN_LAB: &str = "BOOTFABRIC_IN_LAB";

/// Options of the commands that check files.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(super) struct CheckArgs {
    /// Check every machine, however long it takes
    #[arg(long)]
    all_machines: bool,
    /// Accept private keys in an open fabric, where anybody can read them
    #[arg(long)]
    allow_private_keys: bool,
}

impl CheckArgs {
    /// As without options.
    pub(super) const DEFAULT: Self = Self { all_machines: false, allow_private_keys: false };
    /// For commands that only show what would happen.
    pub(super) const PREVIEW: Self = Self { all_machines: false, allow_private_keys: true };
}

/// A valid configuration from an operator's disk.
pub(super) struct Checked {
    folder: Folder,
    pub(super) loaded: LoadedConfig,
    notes: Vec<Problem>,
    pub(super) is_thorough: bool,
    pub(super) roots: Roots,
}

impl Checked {
    /// Reads the operator's files. Without a `fabric`, each image is taken to exist.
    ///
    /// # Errors
    /// [`Problems`] with all errors in them, or why they cannot be read.
    pub(super) fn read(
        path: &Path,
        secrets: &SecretArgs,
        fabric: Option<&Fabric>,
        settings: &Settings,
        args: CheckArgs,
    ) -> anyhow::Result<Self> {
        Self::of(secrets.read(path)?, fabric, settings, args)
    }

    /// Checks the files of a `folder`, as [`Self::read`] does.
    pub(super) fn of(
        mut folder: Folder,
        fabric: Option<&Fabric>,
        settings: &Settings,
        args: CheckArgs,
    ) -> anyhow::Result<Self> {
        if let Some(fabric) = fabric.filter(|_| std::env::var_os(IN_LAB).is_some()) {
            keep_own_entries(
                &mut folder.files,
                &editions::written(&settings::configuration_files(&fabric.store, settings)?),
            );
        }
        let checks = Checks {
            settings,
            image: &|image| fabric.map_or(Ok(()), |fabric| has_image(fabric, image)),
            allows_private_keys: args.allow_private_keys,
            is_thorough: args.all_machines,
        };
        let (configuration, notes) = Configuration::review(&folder.files, &checks).map_err(|mut error| {
            if let Some(Problems(problems)) = error.downcast_mut() {
                folder.name_as_given(problems);
            }
            error
        })?;
        let mut problems = review::foreign_images(&configuration, &folder.files, &|image| {
            fabric?.foreign_image(image, &configuration)
        });
        folder.name_as_given(&mut problems);
        anyhow::ensure!(problems.is_empty(), Problems(problems));
        let loaded = LoadedConfig { files: folder.files.clone(), configuration };
        Ok(Self { folder, loaded, notes, is_thorough: args.all_machines, roots: Roots::default() })
    }

    /// Finds the entries that machines could not apply, with the images that the store has.
    pub(super) fn faults(&self, fabric: Option<&Fabric>, settings: &Settings) -> Findings {
        let mut findings = self.faults_on(Arch::X86_64, fabric, settings);
        if fabric.is_some_and(|it| arch::ALL.into_iter().all(|arch| arch::has_image(&it.heads, arch))) {
            findings = Findings::of_both(findings, self.faults_on(Arch::Aarch64, fabric, settings));
        }
        findings.notes.extend(self.notes.iter().cloned());
        self.folder.name_as_given(&mut findings.problems);
        self.folder.name_as_given(&mut findings.notes);
        findings
    }

    /// Finds the faults with the releases for `arch`. An image without one is checked with the release that it has.
    fn faults_on(&self, arch: Arch, fabric: Option<&Fabric>, settings: &Settings) -> Findings {
        let LoadedConfig { files, configuration } = &self.loaded;
        let releases = fabric.map(|fabric| Releases::new(fabric, settings, configuration, arch));
        let release_of = |image: Option<&str>| releases.as_ref()?.of(image).filter(|it| !it.is_foreign());
        let root_of = |image: Option<&str>| {
            let found = release_of(image)?;
            Some((found.name.clone(), self.roots.open(fabric?, &found)?))
        };
        let signed_of = |image: Option<&str>| signed(fabric?, settings, &release_of(image)?.release);
        review::faults(configuration, files, &root_of, &signed_of, self.is_thorough)
    }
}

/// Checks that machines can get a version of `image`. A rollout gives them one even if none is released.
fn has_image(fabric: &Fabric, image: &str) -> Result<(), String> {
    let is_rolled_out = || {
        fabric.rollouts().iter().any(|(_, it)| {
            it.moved_image() == Some(image)
                && it.versions().all(|label| review::has_image(&fabric.heads, &label).is_ok())
        })
    };
    review::has_image(&fabric.heads, image).or_else(|why| if is_rolled_out() { Ok(()) } else { Err(why) })
}

/// Describes how firmware starts a release, if it is signed for Secure Boot.
fn signed(fabric: &Fabric, settings: &Settings, release: &Release) -> Option<Signed> {
    secure_boot::loader(release, SIGNED_IMAGE).map(|_| Signed {
        line: sealed::line(release, settings, &fabric.heads),
        is_private: settings.private,
        keep_identity: KeepIdentity::of(&fabric.heads),
    })
}

/// Prints each problem behind `label` to standard error.
pub(super) fn warn(label: &str, problems: &[Problem]) {
    Problems(problems.to_vec()).lines().iter().for_each(|line| eprintln!("{label}: {line}"));
}

/// Puts each error in the files at `path` on a line of its own.
pub(super) fn listed(path: &Path, error: anyhow::Error) -> anyhow::Error {
    listed_as(&path.display().to_string(), error)
}

/// The same for files that have this `name`.
pub(super) fn listed_as(name: &str, error: anyhow::Error) -> anyhow::Error {
    match error.downcast::<Problems>() {
        Ok(problems) => {
            let lines = problems.lines().into_iter().map(|line| format!("\n  {line}"));
            Kind::InvalidConfiguration.error(lines.collect::<String>()).context(format!("{name} has errors"))
        }
        Err(error) => error,
    }
}
