//! `bootfabric config undo`: sets the files of an earlier configuration again, as `config set` does.

use anyhow::{Context, ensure};
use config::configuration::folder::Folder;
use config::configuration::{compat, one_text};
use fabric::id::ObjectId;
use fabric::trust::{ConfigurationFiles, Encrypted, Head, Settings};
use model::settings;
use model::text::Printable;
use operator::decisions::Reader;
use operator::publish::Fabric;
use serde::Serialize;

use super::super::allow::AllowArgs;
use super::super::failure::Kind;
use super::super::invocation;
use super::super::target::TargetArgs;
use super::load::{CheckArgs, Checked, listed_as};
use super::set::{self, Options, Origin};
use super::{encrypted, find_earlier, parent};

/// Options of `config undo`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The earlier files are signed again, with the checks and the question of
`config set`. Your own files stay as they are. After an undo, the next one needs
--to. While a change goes in waves, the command takes that one back.

Examples:
  bootfabric config undo           take back the last change
  bootfabric config undo --to 12   return to configuration 12")]
pub(super) struct Args {
    /// A generation or id [default: the one before]
    #[arg(long, value_name = "GENERATION")]
    to: Option<String>,
    #[command(flatten)]
    checks: CheckArgs,
    #[command(flatten)]
    target: TargetArgs,
    /// Skip confirmation
    #[arg(short, long)]
    yes: bool,
    /// Fail unless this id or generation is active
    #[arg(long, value_name = "ID")]
    parent: Option<String>,
    #[command(flatten)]
    allow: AllowArgs,
}

/// The configuration whose files are active again. Field names are an interface.
#[derive(Debug, Serialize)]
pub(super) struct Restored {
    generation: u64,
    id: ObjectId,
}

pub(super) fn run(args: &Args) -> anyhow::Result<()> {
    let target = &args.target;
    let fabric = target.open()?;
    let (id, earlier) = match &args.to {
        Some(wanted) => find_earlier(&fabric, wanted)?,
        // The last change is the one that goes in waves.
        None if fabric.pending_waves().is_some() => (fabric.settings_id()?, fabric.settings()?),
        None => previous(target, &fabric)?,
    };
    introduce(target, &fabric, id)?;
    let origin = Origin::Log(id, &earlier);
    let settings = origin.settings(&fabric.settings()?);
    let folder = Folder::of_signed(files(target, &fabric, &earlier)?);
    let next = Checked::of(folder, Some(&fabric), &settings, args.checks).map_err(|error| {
        eprintln!("To correct it, export it with `bootfabric config get DIR --at {}`.", earlier.generation);
        listed_as(&origin.name(), error)
    })?;
    let options = Options {
        target,
        origin,
        yes: args.yes,
        parent: args.parent.as_deref(),
        no_undo: false,
        retry: false,
        allowed: &args.allow.harms,
        waves: None,
    };
    let mut outcome = set::apply(&options, &fabric, &settings, &next)?;
    outcome.restored = Some(Restored { generation: earlier.generation, id });
    outcome.print(target)?;
    if (outcome.set || outcome.waves.is_some()) && !target.common.json {
        eprintln!(
            "Your own files are unchanged. If they have what was undone, take it back there too, or export the active files \
             with `bootfabric config get DIR`."
        );
    }
    Ok(())
}

/// Returns the settings before the last change.
///
/// Fails if that change was an undo: of two operators who answer one outage, the second would bring it back.
fn previous(target: &TargetArgs, fabric: &Fabric) -> anyhow::Result<(ObjectId, Settings)> {
    parent::refuse_pending(fabric)?;
    refuse_after_waves(fabric)?;
    let active = fabric.settings()?;
    let now = files(target, fabric, &active).ok();
    let has_same_files = |earlier: &Settings| now.is_some() && files(target, fabric, earlier).ok() == now;
    let (id, earlier) = operator::undo::previous(fabric, &has_same_files)?;
    let before = files(target, fabric, &earlier)?;
    ensure!(
        earlier.subnet != active.subnet || !now.is_some_and(|now| may_be_same(&now, &before)),
        "your key cannot read the encrypted files, which are all that configuration {} has changed. They may only have \
         got new readers, so choose a configuration with --to: `bootfabric config log` lists them",
        active.generation
    );
    let latest = Reader::new(&fabric.heads, &fabric.store, fabric.trust_root).latest(Head::CONFIG);
    if let Some(undo) = latest.filter(|it| it.command == invocation::current().command) {
        return Err(Kind::Outdated.error(format!(
            "`{}` has undone configuration {undone} already, so nothing was changed. To choose a configuration from \
             `bootfabric config log`, add --to: `--to {undone}` would bring the undone one back",
            Printable::line(&undo.operator),
            undone = earlier.generation,
        )));
    }
    Ok((id, earlier))
}

/// Fails if the last change went in waves, and was taken back. The active configuration is then not the one at fault.
fn refuse_after_waves(fabric: &Fabric) -> anyhow::Result<()> {
    let active = fabric.settings()?.generation;
    let Some(waves) = fabric.waves().filter(|waves| waves.is_back() && waves.to == active.to_string()) else {
        return Ok(());
    };
    Err(Kind::Outdated.error(format!(
        "configuration {} is taken back already, so nothing was changed. To leave configuration {active} too, choose one \
         from `bootfabric config log` with --to",
        waves.from
    )))
}

/// Whether two configurations differ only in files that this key cannot decrypt.
fn may_be_same(one: &ConfigurationFiles, other: &ConfigurationFiles) -> bool {
    let is_alike =
        |(a, b): (&Vec<u8>, &Vec<u8>)| a == b || Encrypted::is_marked(a) || Encrypted::is_marked(b);
    one.keys().eq(other.keys()) && one.values().zip(other.values()).all(is_alike)
}

/// Says who signed the settings `id`, and warns if that key is revoked.
fn introduce(target: &TargetArgs, fabric: &Fabric, id: ObjectId) -> anyhow::Result<()> {
    let log = settings::earlier_settings(&fabric.store, &fabric.trust_root)?;
    let Some((_, known)) = log.iter().find(|(other, _)| *other == id) else { return Ok(()) };
    let generation = known.statement.generation;
    let signature = fabric.signature(id, known);
    if !target.common.json {
        eprintln!("returning to configuration {generation}  {signature}");
    }
    if signature.revoked {
        eprintln!(
            "Warning: a revoked key has signed configuration {generation}. If that key was stolen, read \
             `bootfabric config diff {generation}` first."
        );
    }
    Ok(())
}

/// Returns the files of `settings`, as `config get` exports them.
fn files(target: &TargetArgs, fabric: &Fabric, settings: &Settings) -> anyhow::Result<ConfigurationFiles> {
    let generation = settings.generation;
    let signed = settings::configuration_files(&fabric.store, settings)
        .with_context(|| format!("cannot read configuration {generation}: `bootfabric up` fetches it"))?;
    ensure!(
        !compat::is_too_new(&signed),
        "a newer bootfabric signed configuration {generation}, and this one would drop some of its fields: upgrade it"
    );
    // A new fabric has no files, and a configuration needs a text.
    if signed.is_empty() {
        return Ok(one_text(""));
    }
    Ok(encrypted::opened(target, compat::as_written(&signed).into_owned()))
}
