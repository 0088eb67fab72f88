//! Reads and checks an operator's files for the commands of `bootfabric config`.

use std::path::Path;

use compact::SortedMap;
use config::configuration::folder::Folder;
use config::configuration::{Configuration, Problem, Problems};
use config::release::find_release;
use config::review::image::Image;
use config::review::{self, Checks, Findings, Signed};
use fabric::content::BlobRef;
use fabric::trust::{Arch, Release, Settings};
use lab::topology::configuration::keep_own_entries;
use machine::system::trial;
use model::arch;
use model::identity::KeepIdentity;
use model::kernel_line::sealed;
use model::secure_boot::{self, SIGNED_IMAGE};
use model::settings;
use operator::choice::{Chooser, Reason};
use operator::publish::Fabric;
use operator::rollouts::borrowed;

use super::super::failure::Kind;
use super::secrets::SecretArgs;
use super::{LoadedConfig, too_old};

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
    is_thorough: bool,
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
                &too_old::written(&settings::configuration_files(&fabric.store, settings)?),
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
        Ok(Self { folder, loaded, notes, is_thorough: args.all_machines })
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
        let rolled_out = fabric.map(|fabric| self.rolled_out(arch, fabric, settings)).unwrap_or_default();
        let release_of = |image: Option<&str>| {
            let (fabric, image) = fabric.zip(image.or(settings.image.as_deref()))?;
            let image = rolled_out.get(image).map_or(image, String::as_str);
            let id = find_release(&fabric.heads, image, Some(arch))
                .or_else(|_| find_release(&fabric.heads, image, None));
            let release = fabric.release(id.ok()?).ok().flatten()?;
            (!model::foreign::is_release(&release)).then(|| (image.to_owned(), release))
        };
        let root_of = |image: Option<&str>| {
            let (name, release) = release_of(image)?;
            Some((name, open(fabric?, &release)?))
        };
        let signed_of = |image: Option<&str>| signed(fabric?, settings, &release_of(image)?.1);
        let LoadedConfig { files, configuration } = &self.loaded;
        review::faults(configuration, files, &root_of, &signed_of, self.is_thorough)
    }

    /// Returns `NAME@VERSION` for each image of which most machines get their version from a rollout.
    fn rolled_out(&self, arch: Arch, fabric: &Fabric, settings: &Settings) -> SortedMap<String, String> {
        let rollouts = fabric.rollouts();
        let chooser = Chooser::new(&fabric.heads, settings, &self.loaded.configuration, borrowed(&rollouts));
        let mut shares = chooser.shares(rollout::ALL, arch);
        // The largest share of an image comes last, and decides.
        compact::sort_by_key(&mut shares, |share| (share.machines.len(), share.unlisted));
        let mut versions = SortedMap::new();
        for mut share in shares {
            let Some(boot) = share.boots.pop() else { continue };
            match boot.reason {
                Reason::Rollout { .. } => {
                    versions.insert(share.image, boot.image);
                }
                Reason::Released => {
                    versions.remove(&share.image);
                }
                Reason::Order | Reason::Pinned => {}
            }
        }
        versions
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

/// Opens an image, if the store has all of its root.
fn open(fabric: &Fabric, release: &Release) -> Option<anyhow::Result<Box<dyn Image>>> {
    let path = |blob: &BlobRef| Some(fabric.store.blob(&blob.blob).filter(|blob| blob.is_complete())?.path());
    let root = path(&release.root)?;
    let version = &release.kernel_version;
    // If the store lacks the first stage, only the modules of the root are known.
    let first_stage =
        path(&release.first_stage).and_then(|path| image::first_stage_modules(&path, version).ok());
    let kernel = trial::Kernel {
        arch: release.arch,
        version: version.clone(),
        arguments: release.cmdline.clone(),
        first_stage,
    };
    Some(trial::open(&root, kernel))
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
