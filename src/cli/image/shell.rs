//! `bootfabric image shell`: changes the root of an image in a shell.

mod changes;

use std::io::IsTerminal;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use fabric::id::ObjectId;
use fabric::trust::{Release, Statement};
use image::Program;
use image::build::Built;
use image::build_store::BuildStore;
use image::inside::PreparedRoot;
use image::overlay::{Changes, changes};
use image::secure_boot::{self, Keys};
use image::tree::{Tree, verified_root};
use image::update::{Rebuild, Update};
use image::versions::{self, Version};

use self::changes::Unsaved;
use super::progress::Bars;
use super::report::Report;
use super::{add, default_version, last_version, print_what_boots};
use crate::cli::output::{print_json, print_line};
use crate::cli::session::Session;
use crate::cli::target::TargetArgs;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  bootfabric image shell debian
  bootfabric image shell debian --name gpu
  bootfabric image shell debian -- sh -c 'apt-get update &&
    apt-get -y upgrade && apt-get clean && rm -r /var/lib/apt/lists/*'

If the shell or command succeeds, its changes become the next version of the
image; use `image release` to activate it. Otherwise they are discarded.
If no version can be made of them, they are kept for --resume.
It uses the network of this machine. Needs root.")]
pub(super) struct ShellArgs {
    /// NAME (the newest version) or NAME@VERSION; /ARCH may follow
    #[arg(value_name = "IMAGE")]
    name: String,
    /// Save the result as this other image
    #[arg(long = "name", value_name = "NAME", conflicts_with = "discard")]
    new_name: Option<String>,
    /// New version [default: the next number]
    #[arg(long, conflicts_with = "discard")]
    version: Option<String>,
    /// Discard all changes
    #[arg(long)]
    discard: bool,
    /// Continue with changes that could not be saved
    #[arg(long, value_name = "CHANGES")]
    resume: Option<String>,
    /// The program for the first stage [default: this one]
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Publish keys and passwords that anybody can read
    #[arg(long)]
    allow_private_keys: bool,
    /// Command to run instead of a shell
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
    #[command(flatten)]
    target: TargetArgs,
}

pub(super) fn run(args: &ShellArgs) -> anyhow::Result<()> {
    ensure!(nix::unistd::geteuid().is_root(), "mounting an image needs root: run this with sudo");
    let session = Session::new(&args.target, false);
    session.author.key()?;
    let fabric = session.open()?;
    let (found, release) = versions::find_built(&fabric, &args.name)?;
    ensure!(found.complete, "{} is incomplete in the store", args.name);
    let derived_image = args.new_name.as_ref().filter(|name| **name != found.name);
    let name = derived_image.unwrap_or(&found.name);
    let version = match &args.version {
        Some(version) => version.clone(),
        None if derived_image.is_some() => default_version(&fabric, name, release.arch)?,
        None => versions::version_after(&fabric, &release)?,
    };
    versions::check_new(&fabric, name, &version, release.arch)?;
    versions::check_kind(&fabric, name, false)?;
    super::warn_of_older_source(&fabric, &args.name, &found, &version)?;
    // Fail early, before the operator begins to work. Encoding the release validates its name and version.
    Release { name: name.clone(), version: version.clone(), ..release.clone() }.to_payload()?;
    secure_boot::check(&fabric, &Keys::of(&args.target.home()?), &release.cmdline)?;
    secure_boot::check_arch(&fabric, release.arch)?;
    let blob = verified_root(&fabric.store, &release)?;
    let _temporary = image::gather_temporary_files()?;
    let build_store = BuildStore::create(&fabric)?;
    let program =
        (!args.discard).then(|| Program::choose(release.arch, args.program.as_deref())).transpose()?;
    let rebuild =
        program.as_ref().map(|program| Rebuild::prepare(&release, program, &build_store)).transpose()?;
    // With `--resume`, `check_colleagues` treats any version newer than the changed one as another operator's work.
    let last = if args.resume.is_some() { None } else { last_version(&fabric, name, release.arch)? };
    if let Some(last) = last.as_ref().filter(|_| derived_image.is_some()) {
        eprintln!(
            "Warning: {name}@{version} starts from {}, without the changes of {}. To keep those: bootfabric image shell {name}",
            found.label(),
            last.label()
        );
    }
    let unsaved = match &args.resume {
        Some(changes) => Unsaved::open(&fabric, changes, &found, derived_image)?,
        None => Unsaved::create(&fabric, &found, derived_image)?,
    };
    for earlier in Unsaved::all(&fabric) {
        eprintln!(
            "An earlier shell has unsaved changes. To continue or --discard them: {}",
            earlier.command()
        );
    }
    // Unmounted before `unsaved` is removed.
    let tree = Tree::on_disk(&blob, unsaved.directory.path())?;
    if args.resume.is_none() {
        tree.join_hard_links(&blob)?;
    }
    if args.command.is_empty() && !args.discard {
        let otherwise = if args.resume.is_some() { "keeps them unsaved" } else { "discards them" };
        eprintln!("`exit 0` saves your changes as {name}@{version}, and `exit 1` {otherwise}.");
        // Keep the changes for `--resume`, in case the operator's connection breaks.
        unsaved.directory.keep()?;
    }
    let had_terminal = args.command.is_empty() && std::io::stdin().is_terminal();
    let worked = work_in(&tree.root(), &args.command, &release);
    // A shell that loses its terminal ends with the status of its last command, which decides nothing.
    ensure!(!had_terminal || std::io::stdin().is_terminal(), "the terminal has hung up");
    if let Err(error) = worked {
        if args.resume.is_some() && !args.discard {
            return Err(anyhow!(
                "{error:#}: the changes are still kept. To continue with them: {}",
                unsaved.command()
            ));
        }
        unsaved.directory.discard()?;
        return Err(anyhow!("{error:#}: its changes are discarded"));
    }
    if !args.discard {
        if let Err(error) = tree.flush() {
            // A later --resume could not tell which files are damaged.
            unsaved.directory.discard()?;
            return Err(anyhow!("{error:#}: they are discarded"));
        }
        unsaved.directory.keep()?;
    }
    let changes = changes(&tree.upper(), &tree.lower())?;
    let has_result = derived_image.is_some() || changes != Changes::default();
    // With --discard, no rebuild was prepared.
    let Some(rebuild) = rebuild.filter(|_| has_result) else {
        unsaved.directory.discard()?;
        return report_nothing(args, &changes);
    };
    let modules = rebuild.modules().to_vec();
    let saving = VersionWriter {
        args,
        session: &session,
        build_store: &build_store,
        last: last.as_ref(),
        base: &found,
    };
    let (id, built) = saving.run(rebuild, &tree.root(), version).map_err(|error| {
        anyhow!(
            "{error:#}\nNo version was made, and your changes are kept. To try again: {}",
            unsaved.command()
        )
    })?;
    unsaved.directory.discard()?;
    let report = Report { id, built: &built, modules: &modules, last: Some(&found), wants_shell: false };
    if args.target.common.json {
        let mut value = report.json()?;
        value["changes"] = serde_json::to_value(changes)?;
        session.print_json(&value)?;
    } else {
        print_line(&format!("{changes} in {}", args.name))?;
    }
    report.print(&args.target)?;
    print_what_boots(&args.target, id)
}

/// Runs `command`, or a shell, in the `root` of `release`.
fn work_in(root: &Path, command: &[String], release: &Release) -> anyhow::Result<()> {
    let status = PreparedRoot::prepare(root)?.run(command)?;
    let arch = release.arch;
    // With these codes, `unshare` says that it could not start the command.
    let has_started = !matches!(status.code(), Some(126 | 127));
    ensure!(
        has_started || arch == model::arch::OWN,
        "the command did not start ({status}). Programs for {arch} need an emulator here ({})",
        image::cross::INSTALL_EMULATOR
    );
    ensure!(status.success(), "the command failed ({status})");
    Ok(())
}

/// Makes a version of a changed root.
struct VersionWriter<'a> {
    args: &'a ShellArgs,
    session: &'a Session,
    build_store: &'a BuildStore,
    /// The version that was changed.
    base: &'a Version,
    /// The newest version when the shell began, if that is known.
    last: Option<&'a Version>,
}

impl VersionWriter<'_> {
    fn run(&self, rebuild: Rebuild<'_>, root: &Path, version: String) -> anyhow::Result<(ObjectId, Built)> {
        let bars = Bars::default();
        let update = Update {
            name: self.args.new_name.clone(),
            version,
            allows_secrets: self.args.allow_private_keys,
            ..Update::default()
        };
        let mut built = rebuild.with(root, &update, &bars).context("the changes give no new version")?;
        self.check_colleagues(&built.release)?;
        let id = add(self.session, self.build_store, &mut built.release, None, &bars)?;
        Ok((id, built))
    }

    /// Fails if a colleague has built a version during the shell. If the operator has named a version, it only warns.
    fn check_colleagues(&self, release: &Release) -> anyhow::Result<()> {
        let newest = last_version(&self.args.target.open()?, &release.name, release.arch)?;
        let is_new =
            |newest: &Version| self.last.is_none_or(|last| last.id != newest.id) && newest.id != self.base.id;
        let Some(newest) = newest.filter(is_new) else { return Ok(()) };
        let loss = format!(
            "{} has appeared meanwhile, and a copy of {} lacks its changes",
            newest.label(),
            self.base.label()
        );
        // The operator has named a version with `NAME@VERSION` or `NAME#GENERATION`.
        ensure!(
            self.args.name.contains(['@', '#']),
            "{loss}. Repeat your work with `bootfabric image shell {}`, or save it without those changes",
            release.name
        );
        eprintln!("Warning: {loss}.");
        Ok(())
    }
}

fn report_nothing(args: &ShellArgs, changes: &Changes) -> anyhow::Result<()> {
    if args.target.common.json {
        return print_json(&serde_json::json!({ "changes": changes }));
    }
    let what = if args.discard { "discarded" } else { "no new version" };
    // Standard output has the output of the command, which the operator may be saving.
    eprintln!("{changes} in {}: {what}", args.name);
    Ok(())
}
