//! `bootfabric image`: build, list, show, release, compare, change, export and remove images.
//!
//! A `Release` is the signed description of one version for one architecture. A `Cohort` is a set of machines of one image
//! that boot the same version for the same reason.

use clap::Subcommand;
use fabric::id::ObjectId;
use fabric::trust::{Arch, Release};
use image::build_store::BuildStore;
use image::parts;
use image::progress::{Progress, Step};
use image::secure_boot::{self, Enrolment, Keys};
use image::versions::{self, BootedBy, Version};
use model::text::Table;
use model::units::human_bytes;
use operator::choice::{Cohort, Reason};
use operator::outlook::Outlook;
use operator::plan::Outcome;
use operator::publish::{Fabric, Retention};
use operator::request::{AddVersion, Request};

use super::invocation::message_option;
use super::output::{print_json, print_line, print_table};
use super::propose::{self, Draft};
use super::session::Session;
use super::target::TargetArgs;
use listed::{Listed, uses};
use report::{others, print_parts, row};

mod build;
mod cache;
mod derived;
mod diff;
mod export;
mod foreign;
pub(crate) mod install;
pub(super) mod keep;
mod listed;
mod parts;
pub(super) mod progress;
pub(super) mod proposed;
pub(super) mod release;
pub(super) mod remove;
mod report;
mod set;
mod shell;
mod uki;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Build an image and sign it
    #[command(args = propose::options())]
    Build(Box<build::BuildArgs>),
    /// Add a foreign image: a memory test, an installer, another system
    #[command(arg = message_option())]
    Add(Box<foreign::AddArgs>),
    /// List images, and which versions machines boot
    Ls(ListArgs),
    /// Release a version; machines use it from their next boot
    #[command(args = propose::options())]
    Release(release::ReleaseArgs),
    /// Show the parts of an image
    Show(NameArgs),
    /// Show what an update from A to B changes, and its download size
    Diff(diff::DiffArgs),
    /// Install an image on a disk of this machine
    Install(install::InstallArgs),
    /// Export the root as a tar, or a part as a file
    Export(export::ExportArgs),
    /// Create a new version by editing the root in a shell
    #[command(arg = message_option())]
    Shell(shell::ShellArgs),
    /// Create a new version with different settings
    #[command(arg = message_option())]
    Set(set::SetArgs),
    /// Make a unified kernel image for UEFI
    Uki(uki::UkiArgs),
    /// Remove an image or a version from the whole fabric
    #[command(args = propose::options())]
    Rm(remove::RemoveArgs),
    /// Remove old versions now, and after each build
    #[command(args = propose::options())]
    Keep(keep::KeepArgs),
    /// List or remove the installed systems that recipes reuse
    Cache(cache::CacheArgs),
}

#[derive(Debug, clap::Args)]
struct ListArgs {
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, clap::Args)]
struct NameArgs {
    /// NAME (the newest version) or NAME@VERSION; /ARCH may follow
    #[arg(value_name = "IMAGE")]
    name: String,
    #[command(flatten)]
    target: TargetArgs,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<()> {
    match args.command {
        Command::Build(args) => build::run(*args, None),
        Command::Add(args) => foreign::run(*args),
        Command::Ls(args) => list(&args),
        Command::Show(args) => show(&args),
        Command::Release(args) => Session::new(&args.target, false).run(args.request()),
        Command::Diff(args) => diff::run(&args),
        Command::Install(args) => install::run(&args),
        Command::Export(args) => export::run(&args),
        Command::Shell(args) => shell::run(&args),
        Command::Set(args) => set::run(args),
        Command::Uki(args) => uki::run(args),
        Command::Rm(args) => Session::new(&args.target, false).run(args.request()),
        Command::Keep(args) => Session::new(&args.target, args.yes).run(args.request()),
        Command::Cache(args) => cache::run(&args),
    }
}

/// Returns what the command asks to sign; `None` if it only reads, or makes a version from this computer's files.
pub(super) fn request(args: &Args) -> Option<Request> {
    match &args.command {
        Command::Release(args) => Some(args.request()),
        Command::Rm(args) => Some(args.request()),
        Command::Keep(args) => Some(args.request()),
        _ => None,
    }
}

/// Writes the proposal for a command.
pub(super) fn propose(args: Args, draft: Draft) -> anyhow::Result<()> {
    match args.command {
        Command::Build(args) => build::run(*args, Some(draft)),
        _ => draft.write(),
    }
}

/// Chooses the version of a new build of the image `name` for `arch`, if the operator names none.
/// If the newest version exists only for other architectures, the build joins that version.
fn default_version(fabric: &Fabric, name: &str, arch: Arch) -> anyhow::Result<String> {
    match versions::version_to_join(fabric, name, arch)? {
        Some(version) => Ok(version),
        None => versions::default_version(fabric, name),
    }
}

/// Returns the newest version of the image `name` for `arch`, ignoring third-party (foreign) versions.
fn last_version(fabric: &Fabric, name: &str, arch: Arch) -> anyhow::Result<Option<Version>> {
    let is_meant = |candidate: &Version| {
        candidate.name == name && candidate.arch == arch.to_string() && !candidate.is_foreign()
    };
    Ok(versions::list(fabric)?.into_iter().find(is_meant))
}

/// Warns if version `new` is copied from an old `source`, because newer versions lack its architecture.
/// Does not warn if the `selector` that the operator typed names a version.
fn warn_of_older_source(fabric: &Fabric, selector: &str, source: &Version, new: &str) -> anyhow::Result<()> {
    let all = versions::list(fabric)?;
    let mut newer = all
        .iter()
        .filter(|version| version.name == source.name)
        .take_while(|version| version.version != source.version);
    if let Some(newer) =
        newer.find(|version| version.version != new).filter(|_| !selector.contains(['@', '#']))
    {
        eprintln!(
            "Warning: this is a copy of {}, because {} does not exist for {}.",
            source.label(),
            newer.label(),
            source.arch
        );
    }
    Ok(())
}

/// Returns the released version of the same image for each architecture for which `new` does not exist.
fn left_behind<'a>(all: &'a [Version], new: &'a Version) -> impl Iterator<Item = &'a Version> {
    let has_new =
        |arch: &str| all.iter().any(|version| version.arch == arch && version.label() == new.label());
    all.iter().filter(move |version| version.released && version.name == new.name && !has_new(&version.arch))
}

/// Signs `release` as a new version, and publishes it with the blobs in `build_store`.
pub(super) fn add(
    session: &Session,
    build_store: &BuildStore,
    release: &mut Release,
    enrolment: Option<&Enrolment>,
    progress: &dyn Progress,
) -> anyhow::Result<ObjectId> {
    let before = session.open()?;
    let mut signed = None;
    if !model::foreign::is_release(release) {
        let keys = Keys::of(&session.target.home()?);
        signed = secure_boot::sign(&before, &keys, release, enrolment, build_store)?;
    }
    let request = AddVersion {
        release: release.clone(),
        signed: signed.map(|image| (image, model::secure_boot::certificate(&before.heads))),
        blobs: Some(build_store.path().to_owned()),
    };
    progress.begin(Step::Publish, None);
    let outcome = session.sign_quietly(Request::AddVersion(Box::new(request)));
    progress.end();
    session.report_reach();
    let Outcome::Added { id, release: added } = outcome? else { anyhow::bail!("the plan adds no version") };
    *release = *added;
    // The version is signed, so a failure here is only a warning.
    if Retention::is_set(&before.heads)
        && let Err(error) = session.sign_quietly(Request::RetireVersions)
    {
        eprintln!("Warning: the new version is signed, but no old one is removed: {error:#}");
    }
    Ok(id)
}

/// Returns which versions the machines boot that have the image and the architecture of `version`.
/// Returns `None` if the configuration cannot be read.
fn outlook(fabric: &Fabric, version: &Version) -> Option<Outlook> {
    let arch = model::arch::parse(&version.arch).ok()?;
    Some(Outlook::new(&fabric.choices().ok()?, &version.name, rollout::ALL, &[arch]))
}

/// Prints which machines boot the new version `id`, and how to change that.
pub(super) fn print_what_boots(target: &TargetArgs, id: ObjectId) -> anyhow::Result<()> {
    if target.common.json {
        return Ok(());
    }
    let fabric = target.open()?;
    let versions = versions::list(&fabric)?;
    let Some(new) = versions.iter().find(|version| version.id == id) else { return Ok(()) };
    let name = &new.name;
    let label = new.label();
    let released =
        versions.iter().find(|other| other.released && (&other.name, &other.arch) == (name, &new.arch));
    let words = match (outlook(&fabric, new), released) {
        (None, _) => format!(
            "Cannot read the configuration. To release this version: bootfabric image release {label}"
        ),
        (Some(outlook), _) if outlook.has_boots() && outlook.all_boot(&label) => {
            format!("Machines will use {label} from their next boot.")
        }
        (Some(outlook), _) if outlook.has_boots() => {
            let mut lines = [outlook.sentences("still "), outlook.remedies(&label)].concat();
            if outlook.could_roll_out(&label) && !new.is_foreign() {
                lines.push(format!(
                    "To reboot running machines into it, in waves: bootfabric rollout start {label}"
                ));
            }
            lines.join("\n")
        }
        (_, Some(old)) if old.id == id => format!("{label} is released for {}.", new.arch),
        (_, None) if versions.iter().any(|other| other.released && other.name == *name) => format!(
            "No version is released for {}. To change that: bootfabric image release {}",
            new.arch,
            new.full_label()
        ),
        _ => format!(
            "No machine boots the image `{name}`. To change that: bootfabric image release {label}, and write \
             image = \"{name}\" in the configuration"
        ),
    };
    if let Some(other) = versions.iter().find(|other| other.label() == label && other.id != id) {
        eprintln!("This release for {} joins that for {} in {label}.", new.arch, other.arch);
    }
    eprintln!("{words}");
    for Version { arch, .. } in left_behind(&versions, new) {
        eprintln!("{label} does not exist for {arch} yet.");
    }
    Ok(())
}

fn print_notes(notes: &[String]) {
    for note in notes {
        eprintln!("{note}");
    }
}

fn list(args: &ListArgs) -> anyhow::Result<()> {
    let fabric = args.target.open()?;
    let versions = versions::list(&fabric)?;
    let cohorts = versions::cohorts(&fabric).unwrap_or_default();
    if args.target.common.json {
        return print_json(
            &versions.iter().map(|one| Listed::new(one, &versions, &cohorts)).collect::<Vec<_>>(),
        );
    }
    if versions.is_empty() {
        eprintln!("There are no images: `bootfabric image build` makes one.");
        return Ok(());
    }
    let mut table = Table::titled(&["NAME", "VERSION", "ARCH", "SIZE", "STATE"]).right(&[3]);
    for version in versions {
        let bytes = version.release.iter().flat_map(Release::blobs).map(|blob| blob.size).sum();
        table.row(&[
            &version.name,
            &version.version,
            &version.arch,
            &human_bytes(bytes),
            &state(&version, &cohorts),
        ]);
    }
    print_table(&table)
}

/// Describes which machines boot a version, and why. It gives no count if unlisted machines boot the version too.
fn state(version: &Version, cohorts: &[Cohort]) -> String {
    let BootedBy { named, others } = version.booted_by;
    let uses = uses(version, cohorts);
    let is_certain = uses.iter().any(|usage| usage.certain);
    let (one, many) = if is_certain { ("boots", "boot") } else { ("may boot", "may boot") };
    let mut why = String::new();
    if uses.iter().any(|usage| *usage.reason != Reason::Released) {
        let reasons: Vec<String> = uses.iter().map(|usage| usage.reason.to_string()).collect();
        why = format!(" ({})", reasons.join("; "));
    }
    let mut words = match (named, others) {
        (_, true) => vec![format!("machines {many} it{why}")],
        (0, false) if version.released => vec!["released".to_owned()],
        (0, false) => vec![],
        (1, false) => vec![format!("1 machine {one} it{why}")],
        (named, false) => vec![format!("{named} machines {many} it{why}")],
    };
    if version.is_foreign() {
        words.push("foreign".to_owned());
    }
    if !version.complete {
        words.push("incomplete here".to_owned());
    }
    words.join(", ")
}

fn show(args: &NameArgs) -> anyhow::Result<()> {
    let fabric = args.target.open()?;
    let (version, release) = versions::find(&fabric, &args.name)?;
    for other in versions::list(&fabric)? {
        if other.label() == version.label() && other.arch != version.arch {
            eprintln!(
                "note: this version also exists for {}: `bootfabric image show {}`",
                other.arch,
                other.full_label()
            );
        }
    }
    if version.is_foreign() {
        return foreign::show(&args.target, &fabric, &version, &release);
    }
    let cohorts = versions::cohorts(&fabric).unwrap_or_default();
    let first_stage = fabric.store.blob(&release.first_stage.blob).filter(|blob| blob.is_complete());
    // A first stage may lack the list of its parts.
    let parts = first_stage.and_then(|blob| parts(&blob.path()).ok()).unwrap_or_default();
    if args.target.common.json {
        let mut value = serde_json::to_value(Listed::new(&version, &versions::list(&fabric)?, &cohorts))?;
        value["first_stage"] = serde_json::to_value(&parts)?;
        return print_json(&value);
    }
    print_line(format!("{} {}  {}", release.name, release.version, state(&version, &cohorts)).trim_end())?;
    print_line(&format!("release      {}", version.id))?;
    print_line(&format!("kernel       {} for {}", release.kernel_version, release.arch))?;
    print_line(&format!("arguments    {}", release.cmdline))?;
    print_line(&format!(
        "root mode    {}, needs {} MiB of memory in the first stage",
        release.root_mode,
        model::root_memory::declared_mib(&release)
    ))?;
    let mut table = Table::default().right(&[1]);
    for (name, blob) in release.roles() {
        table.row(&[&name, &human_bytes(blob.size), &blob.blob]);
    }
    print_table(&table)?;
    if !parts.is_empty() {
        print_line("first stage, uncompressed:")?;
    }
    print_parts(&parts)
}

#[cfg(test)]
mod tests {
    use image::SETS;

    use super::*;

    #[derive(clap::Parser)]
    struct TestCli {
        #[command(flatten)]
        args: Args,
    }

    #[test]
    fn help_names_all_sets_and_fits_80_columns() {
        use clap::CommandFactory;
        let mut command = TestCli::command();
        command.build();
        command.clone().debug_assert();
        let build = command.find_subcommand_mut("build").unwrap();
        let help = build.render_long_help().to_string();
        assert!(SETS.iter().all(|set| help.contains(set.name)), "{help}");
        for subcommand in command.get_subcommands_mut() {
            let help = subcommand.clone().term_width(0).render_long_help().to_string();
            for line in help.lines().filter(|line| !line.contains("--fabric ")) {
                assert!(line.chars().count() <= 80, "{}: {line}", subcommand.get_name());
            }
        }
    }
}
