//! `bootfabric config`: manages the configuration of all machines.
//!
//! The operator's key signs it here, and all nodes apply it.

mod assign;
mod basis;
mod effects;
mod images;
mod import;
mod load;
mod print;
mod render;
mod replace;
mod restarts;
mod set;
mod skeleton;
mod status;
mod undo;
mod waves;

use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clap::Subcommand;
use config::configuration::directory::Directory;
use config::configuration::explain::explain;
use config::configuration::system::Os;
use config::configuration::{Configuration, Problems, folder};
use fabric::id::ObjectId;
use fabric::trust::{ConfigurationFiles, Encrypted, Settings};
use model::settings;
use model::units::counted;
use operator::loaded::{History, LoadedConfig};
use operator::plan::set_config::{Loss, Restored, encryption};
use operator::publish::Fabric;
use operator::request::{Request, Source};
use operator::secrecy::Access;
use operator::view::Reviewed;

use super::allow::AllowArgs;
use super::failure::Kind;
use super::invocation::message_option;
use super::output::{print_json, print_line};
use super::propose::{self, Draft};
use super::secret_command::{PreviewSecretArgs, SecretArgs};
use super::session::Session;
use super::target::TargetArgs;
use basis::{Basis, BasisArgs};
pub(super) use images::Roots;
use load::{CheckArgs, listed};
pub(super) use load::{review, signed};
pub(super) use restarts::restarting;
pub(super) use set::{present, print_changes};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Sign a configuration and apply it on all machines
    #[command(after_help = "\
PATH is a TOML file, or a directory of TOML files, templates and other files. It
replaces the whole configuration. See docs/03-configuration/01-basics.md.

If PATH lacks changes that were made since it was copied, the command names them
and their operator. On a terminal it then asks, even with --yes. Without one it
undoes a colleague's change only with --parent.

With --waves, the machines change in turns, as in `bootfabric rollout start`. A
machine that is not healthy goes back, and the others keep what they have. The
command waits, and then makes the configuration active. `rollout status`,
`hold`, `resume`, `skip`, `back` and `finish` apply, with --group @config.

Example:
  [all]
  timezone = \"Europe/Berlin\"
  users.ann = {uid = 1001, admin = true, ssh-keys = \"ssh-ed25519 AAAA… ann\"}
  [group.compute]
  image = \"debian@12\"                 # or \"debian\": its released version
  files.\"/etc/motd\".text = \"hello\\n\"
  [node.n1]
  mac = \"52:54:00:00:00:01\"           # or uuid, or client-id
  address = \"10.77.0.10\"
  group = \"compute\"")]
    #[command(args = propose::options())]
    Set {
        #[command(flatten)]
        args: SetArgs,
        #[command(flatten)]
        waves: Option<waves::WaveArgs>,
    },
    /// Return to the configuration before, or to an earlier one
    #[command(args = propose::options())]
    Undo(undo::Args),
    /// Check a configuration without applying it
    Check(CheckOnlyArgs),
    /// Show the active configuration, or one machine's settings
    Show(ShowArgs),
    /// Print the files that a machine gets, or one of them
    Render(render::Args),
    /// Compare the active configuration with files, or with an earlier one
    Diff(DiffArgs),
    /// List recent configurations, including lost ones
    #[command(visible_alias = "ls")]
    Log(TargetArgs),
    /// Export a configuration to a new directory
    Get(GetArgs),
    /// Show which machines have the active configuration
    Status(status::Args),
    /// Name unknown hosts in the order in which they are powered on
    Name(assign::Args),
    /// Convert a CSV list or another tool's hosts to a configuration
    Import(import::Args),
    /// Give a machine's name and settings to new hardware
    #[command(arg = message_option())]
    Replace(replace::Args),
    /// Print a JSON Schema for editor completion and validation
    Schema,
}

#[derive(Debug, Clone, clap::Args)]
struct FileArgs {
    /// TOML file or directory
    #[arg(value_name = "PATH")]
    path: PathBuf,
    #[command(flatten)]
    checks: CheckArgs,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, clap::Args)]
struct CheckOnlyArgs {
    #[command(flatten)]
    files: FileArgs,
    #[command(flatten)]
    secrets: PreviewSecretArgs,
    #[command(flatten)]
    basis: BasisArgs,
}

#[derive(Debug, Clone, clap::Args)]
struct SetArgs {
    #[command(flatten)]
    files: FileArgs,
    #[command(flatten)]
    secrets: SecretArgs,
    /// Skip confirmation
    #[arg(short, long)]
    yes: bool,
    /// Fail unless this id or generation is active
    #[arg(long, value_name = "ID")]
    parent: Option<String>,
    /// Fail if this would undo a change by another key
    #[arg(long, conflicts_with = "parent")]
    no_undo: bool,
    /// Make this the fabric's own subnet
    #[arg(long, value_name = "A.B.C.D/N", value_parser = linux::interface::parse_cidr)]
    subnet: Option<ipnet::Ipv4Net>,
    #[command(flatten)]
    allow: AllowArgs,
}

#[derive(Debug, clap::Args)]
struct ShowArgs {
    /// Machine name
    #[arg(value_name = "NODE")]
    node: Option<String>,
    /// Show the file and line of each value
    #[arg(long, requires = "node")]
    why: bool,
    /// Include settings for a distribution, such as debian-12
    #[arg(long, value_name = "ID", requires = "node")]
    os: Option<String>,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, clap::Args)]
struct DiffArgs {
    /// TOML file, directory, or generation from `config log`
    #[arg(value_name = "PATH|GENERATION")]
    other: String,
    /// Compare with these earlier files, not with the active configuration
    #[arg(long, value_name = "PATH")]
    from: Option<PathBuf>,
    #[command(flatten)]
    secrets: PreviewSecretArgs,
    #[command(flatten)]
    basis: BasisArgs,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, clap::Args)]
struct GetArgs {
    /// Directory to create
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    /// Earlier generation or id from `config log`
    #[arg(long, value_name = "GENERATION")]
    at: Option<String>,
    #[command(flatten)]
    target: TargetArgs,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    match &args.command {
        Command::Set { args, waves } => {
            let session = args.session();
            let request = args.request(args.read(&session)?, waves.as_ref())?;
            session.run(Request::SetConfig(Box::new(request)))
        }
        Command::Undo(args) => Session::new(&args.target, args.yes).run(args.request()),
        Command::Check(args) => check(args),
        Command::Show(args) => show(args),
        Command::Render(args) => render::run(args),
        Command::Diff(args) => diff(args),
        Command::Log(target) => log(target),
        Command::Get(args) => get(args),
        Command::Status(args) => status::run(args),
        Command::Name(args) => assign::run(args),
        Command::Import(args) => import::run(args),
        Command::Replace(args) => replace::run(args),
        Command::Schema => print_line(include_str!("config/schema.json").trim_end()),
    }
}

/// Returns the request of a proposed `config set` with its `files`, or of a `config undo` without files; otherwise `None`.
pub(super) fn request(args: &Args, files: Option<ConfigurationFiles>) -> anyhow::Result<Option<Request>> {
    Ok(match (&args.command, files) {
        (Command::Set { args, waves }, Some(files)) => {
            let mut request = args.request(Source::Proposal(files), waves.as_ref())?;
            // Without --parent, a proposal must not undo what its proposer has not seen.
            request.no_undo = request.parent.is_none();
            Some(Request::SetConfig(Box::new(request)))
        }
        (Command::Undo(args), None) => Some(args.request()),
        _ => None,
    })
}

/// Writes the proposal for a command.
pub(super) fn propose(args: &Args, draft: Draft) -> anyhow::Result<()> {
    match &args.command {
        Command::Set { args, .. } => set::propose(&args.files.path, draft),
        _ => draft.write(),
    }
}

/// Loads the configuration at the path `from`, or the active configuration if there is no path.
fn chosen(
    target: &TargetArgs,
    from: Option<&Path>,
    secrets: &PreviewSecretArgs,
    Basis { fabric, settings }: &Basis,
) -> anyhow::Result<LoadedConfig> {
    match (from, fabric) {
        (Some(path), _) => load::preview(path, &secrets.chosen(target), fabric.as_ref(), settings),
        (None, Some(fabric)) => load::signed(target, fabric, settings),
        (None, None) => {
            bail!("without a fabric there is no active configuration: name its files with --from")
        }
    }
}

fn check(CheckOnlyArgs { files: args, secrets, basis }: &CheckOnlyArgs) -> anyhow::Result<()> {
    let Basis { fabric, settings } = basis.open(&args.target)?;
    let folder = secrets.chosen(&args.target).read(&args.path);
    let reviewed = folder
        .and_then(|folder| review(folder, fabric.as_ref(), &settings, args.checks.into(), &Roots::default()));
    let checked = reviewed.and_then(|Reviewed { config, errors, mut faults, remarks }| {
        for line in Problems(remarks).lines() {
            eprintln!("note: {line}");
        }
        faults.extend(errors);
        faults.sort();
        ensure!(faults.is_empty(), Problems(faults));
        if let Some(fabric) = &fabric {
            let key = args.target.home().and_then(|home| home.operator()).ok();
            let history = || History::of(fabric);
            let access = Access { key: key.as_ref(), policy: None };
            if let Some(warning) = encryption::check_exposure(fabric, &history, access, &config)? {
                eprintln!("{warning}");
            }
        }
        Ok(config.configuration)
    });
    match checked {
        Ok(configuration) => Outcome::unchanged(fabric.as_ref(), &settings, configuration.len())?
            .print(&Session::new(&args.target, false)),
        Err(error) => {
            if args.target.common.json
                && let Some(Problems(problems)) = error.downcast_ref()
            {
                let error = serde_json::json!({ "kind": Kind::InvalidConfiguration, "message": format!("{} has errors", args.path.display()) });
                print_json(&serde_json::json!({ "error": error, "problems": problems }))?;
            }
            Err(listed(&args.path, error))
        }
    }
}

/// The result of `config set`, `config undo` and `config check`. Field names are an interface.
#[derive(serde::Serialize)]
struct Outcome {
    generation: u64,
    /// `None` without a fabric.
    id: Option<ObjectId>,
    /// Whether the command has made a new configuration active.
    set: bool,
    nodes: usize,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    undone: Vec<Loss>,
    #[serde(skip_serializing_if = "Option::is_none")]
    effects: Option<effects::Effects>,
    #[serde(skip_serializing_if = "Option::is_none")]
    restored: Option<Restored>,
    #[serde(skip_serializing_if = "Option::is_none")]
    waves: Option<waves::Waves>,
}

impl Outcome {
    fn unchanged(fabric: Option<&Fabric>, settings: &Settings, nodes: usize) -> anyhow::Result<Self> {
        Ok(Self {
            generation: settings.generation,
            id: fabric.map(Fabric::settings_id).transpose()?,
            set: false,
            nodes,
            undone: Vec::new(),
            effects: None,
            restored: None,
            waves: None,
        })
    }

    fn print(&self, session: &Session) -> anyhow::Result<()> {
        if session.wants_json() {
            return session.print_json(self);
        }
        if let Some(waves) = self.waves.as_ref().filter(|_| !self.set) {
            let next = if waves.rollout.is_back() {
                ""
            } else {
                ", and `bootfabric rollout finish` makes it active"
            };
            return print_line(&if waves.done {
                format!(
                    "configuration {} is taken back, and {} stays active",
                    waves.rollout.from, self.generation
                )
            } else {
                format!(
                    "configuration {} goes in waves: `bootfabric rollout status --follow` shows them{next}",
                    waves.rollout.to
                )
            });
        }
        let what = if self.set {
            format!("configuration {} is active", self.generation)
        } else if self.restored.is_some() {
            "the active configuration has these files already; nothing was changed".to_owned()
        } else {
            "the configuration is valid; nothing was changed".to_owned()
        };
        print_line(&format!("{what} ({})", counted(self.nodes, "machine")))
    }
}

fn show(args: &ShowArgs) -> anyhow::Result<()> {
    let fabric = args.target.open()?;
    let settings = fabric.settings()?;
    let files = load::written(&settings::configuration_files(&fabric.store, &settings)?);
    let Some(node) = &args.node else {
        return print::files(&args.target, settings.generation, &files);
    };
    let os = args.os.as_deref().map_or_default(Os::named);
    let values = |name: &str| explain(&files, name, &os).map_err(|problem| anyhow::anyhow!("{problem}"));
    // Try the name as typed first: resolving it reads the whole configuration, which takes seconds for thousands of machines.
    let (node, mut explained) = if let Some(explained) = values(node)? {
        (node.clone(), explained)
    } else {
        let name = listed_name(&load::signed(&args.target, &fabric, &settings)?.configuration, node)?;
        let explained = values(&name)?.unwrap_or_default();
        (name, explained)
    };
    if explained.iter().any(|value| value.field.starts_with("network."))
        && let Ok(configuration) = fabric.read(&files, &settings)
    {
        configuration.add_derived_addresses(&node, &mut explained);
    }
    print::explained(&args.target, &explained, args.why)
}

/// Returns the name of the listed machine that `typed` means.
fn listed_name(configuration: &Configuration, typed: &str) -> anyhow::Result<String> {
    let directory = Directory::of(configuration);
    directory.find(typed).map(str::to_owned).with_context(|| {
        let advice = directory.advice(typed, "`bootfabric inventory` lists all");
        format!("the configuration has no machine `{}`: {advice}", typed.escape_debug())
    })
}

fn diff(args: &DiffArgs) -> anyhow::Result<()> {
    let basis = args.basis.open(&args.target)?;
    let now = chosen(&args.target, args.from.as_deref(), &args.secrets, &basis)?;
    let path = Path::new(&args.other);
    let (old, new) = match &basis.fabric {
        Some(fabric) if args.from.is_none() && !path.exists() => {
            let (_, earlier) = History::of(fabric)?.find(&args.other)?;
            (load::signed(&args.target, fabric, &earlier)?, now)
        }
        _ => (now, chosen(&args.target, Some(path), &args.secrets, &basis)?),
    };
    if let Some(waves) =
        basis.fabric.as_ref().and_then(Fabric::pending_waves).filter(|waves| !waves.is_back())
    {
        eprintln!(
            "note: this leaves out configuration {}, which goes in waves and is not active yet",
            waves.to
        );
    }
    let difference = old.changes_to(&new);
    let effects = basis.fabric.as_ref().map(|fabric| {
        let side = |config| effects::Side { heads: &fabric.heads, settings: &basis.settings, config };
        effects::Effects::new(fabric, &side(&old), &side(&new), &Roots::default(), false)
    });
    if args.target.common.json {
        let mut json = serde_json::to_value(difference)?;
        json["effects"] = serde_json::to_value(effects)?;
        return print_json(&json);
    }
    print::difference(&difference, std::io::stdout().lock())?;
    effects.iter().flat_map(|effects| effects.lines(false)).try_for_each(|line| print_line(&line))
}

fn log(target: &TargetArgs) -> anyhow::Result<()> {
    let fabric = target.open()?;
    let history = History::of(&fabric)?;
    let in_force = history.clone().leading_to(fabric.settings_id()?);
    let in_force: Vec<ObjectId> = in_force.into_iter().map(|(id, _)| id).collect();
    print::log(target, &fabric, &history.0, &in_force)
}

fn get(args: &GetArgs) -> anyhow::Result<()> {
    let fabric = args.target.open()?;
    let (id, settings) = match &args.at {
        Some(wanted) => History::of(&fabric)?.find(wanted)?,
        None => (fabric.settings_id()?, fabric.settings()?),
    };
    let files = load::signed_files(&args.target, &fabric, &settings)?;
    folder::write(&args.folder, &files)?;
    let closed = files.values().filter(|content| Encrypted::is_marked(content)).count();
    if closed > 0 {
        eprintln!("note: this computer has no key for {closed} of the files, so they stay encrypted");
    }
    set::remember(&args.target.home()?, &args.folder, id);
    let count = files.len();
    let generation = settings.generation;
    if args.target.common.json {
        return print_json(&serde_json::json!({ "generation": generation, "id": id, "files": count }));
    }
    print_line(&format!("{count} files of configuration {generation} are in {}", args.folder.display()))
}
