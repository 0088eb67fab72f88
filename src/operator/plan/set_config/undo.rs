//! `config undo`: finds an earlier configuration, and plans its files as `config set` does.

use anyhow::{Context, bail, ensure};
use config::configuration::folder::Folder;
use config::configuration::one_text;
use fabric::id::ObjectId;
use fabric::trust::{ConfigurationFiles, Encrypted, Settings};
use model::settings::{MAX_EARLIER, configuration_files};
use model::text::Printable;
use rollout::Rollout;
use serde::Serialize;

use crate::decisions::Reader;
use crate::plan::set_config::{Note, Options, Origin, apply, listed_as, losses};
use crate::plan::{Decided, Outcome, Planner, Question, Refused};
use crate::publish::Fabric;
use crate::request::UndoConfig;

/// The command in the log's entry of an undo.
const COMMAND: &str = "config undo";

/// The configuration whose files are active again. Field names are an interface.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct Restored {
    generation: u64,
    id: ObjectId,
}

/// Plans `config undo`.
pub(in crate::plan) fn undo(planner: &mut Planner<'_>, request: &UndoConfig) -> Decided {
    let view = planner.view;
    let fabric = view.fabric;
    let (id, earlier) = match &request.to {
        Some(wanted) => view.lookups.history()?.find(wanted)?,
        // The last change is the one that goes in waves.
        None if fabric.pending_waves().is_some() => (fabric.settings_id()?, fabric.settings()?),
        None => previous(planner)?,
    };
    introduce(planner, id)?;
    let reverted = if request.to.is_none() { reverted(planner, id)? } else { None };
    let generation = earlier.generation;
    let folder = Folder::of_signed(files(planner, &earlier)?);
    let origin = Origin::Log(id, Box::new(earlier));
    let reviewed = view.lookups.review(folder, &origin.settings(&fabric.settings()?), request.checks);
    let reviewed = reviewed.map_err(|error| {
        planner.note(Note::ExportToCorrect(generation));
        listed_as(&origin.name(), error)
    })?;
    let options = Options {
        origin,
        checks: request.checks,
        parent: request.parent.clone(),
        no_undo: false,
        allowed: request.allowed.clone(),
        waves: None,
    };
    let (mut plan, mut configured) = apply(planner, &options, reviewed)?;
    if let Some(first) = reverted {
        plan.questions.retain(|question| !matches!(question, Question::Sign));
        plan.questions.push(Question::ReturnToReverted { first, reverted: generation });
    }
    configured.restored = Some(Restored { generation, id });
    Ok((plan, Outcome::Configured(Box::new(configured))))
}

/// Returns the settings that first had the active files; `None` if this computer does not know them.
pub(super) fn first_signed(planner: &Planner<'_>) -> Option<ObjectId> {
    let fabric = planner.view.fabric;
    let active = files(planner, &fabric.settings().ok()?).ok()?;
    let has_same_files = |earlier: &Settings| files(planner, earlier).is_ok_and(|files| files == active);
    Some(last_change(fabric, &has_same_files).ok()?.id)
}

/// Returns the settings before the last change.
///
/// Fails if that change was an undo. If two operators react to one outage, the second would restore the bad configuration.
fn previous(planner: &Planner<'_>) -> anyhow::Result<(ObjectId, Settings)> {
    let fabric = planner.view.fabric;
    losses::refuse_pending(fabric)?;
    let active = fabric.settings()?;
    let now = files(planner, &active).ok();
    let has_same_files = |earlier: &Settings| now.is_some() && files(planner, earlier).ok() == now;
    let change = last_change(fabric, &has_same_files);
    refuse_after_waves(fabric, change.as_ref().map_or(active.generation, |change| change.generation))?;
    let LastChange { id: changed, before: (id, earlier), .. } = change?;
    let before = files(planner, &earlier)?;
    ensure!(
        earlier.subnet != active.subnet || !now.is_some_and(|now| may_be_same(&now, &before)),
        "your key cannot read the encrypted files, which are all that configuration {} has changed. They may only have \
         got new readers, so choose a configuration with --to: `bootfabric config log` lists them",
        active.generation
    );
    let log = Reader::new(&fabric.heads, &fabric.store, fabric.trust_root);
    let decision = log.of_settings(changed);
    if let Some(undo) = decision.filter(|decision| decision.command == COMMAND) {
        bail!(Refused::Outdated(format!(
            "`{}` has undone configuration {undone} already, so nothing was changed. To choose a configuration from \
             `bootfabric config log`, add --to: `--to {undone}` would bring the undone one back",
            Printable::line(&undo.operator),
            undone = earlier.generation,
        )));
    }
    Ok((id, earlier))
}

/// Finds out whether the last change was a revert of the settings `id`, which `config undo` would thus bring back.
/// If so, returns the generation that first had the active files.
///
/// Old files that were set by mistake look the same, and there the undo is right. So a person decides.
fn reverted(planner: &Planner<'_>, id: ObjectId) -> anyhow::Result<Option<u64>> {
    let fabric = planner.view.fabric;
    let Ok(active) = files(planner, &fabric.settings()?) else { return Ok(None) };
    let target = files(planner, &fabric.settings_at(id)?)?;
    // Every fabric begins without files, and nobody reverts to that.
    if active.values().all(Vec::is_empty) || active == target {
        return Ok(None);
    }
    let chain = planner.view.lookups.history()?.leading_to(fabric.settings_id()?);
    for (_, known) in chain.iter().rev() {
        match files(planner, &known.statement) {
            Ok(logged) if logged == active => return Ok(Some(known.statement.generation)),
            Ok(logged) if logged == target => break,
            _ => {}
        }
    }
    Ok(None)
}

/// Fails if the last change went in waves, and was taken back. The active configuration is then not the one at fault.
/// Its files are active `since` this generation.
fn refuse_after_waves(fabric: &Fabric, since: u64) -> anyhow::Result<()> {
    let active = fabric.settings()?.generation;
    let waves = fabric.waves().filter(Rollout::is_back);
    let generations = waves.as_ref().and_then(Rollout::as_waves).map(|waves| waves.generations);
    let Some(generations) = generations.filter(|numbers| (since..=active).contains(&numbers.base)) else {
        return Ok(());
    };
    bail!(Refused::Outdated(format!(
        "configuration {} is taken back already, so nothing was changed. To leave configuration {active} too, choose one \
         from `bootfabric config log` with --to",
        generations.candidate
    )))
}

/// Whether two configurations differ only in files that this key cannot decrypt.
fn may_be_same(one: &ConfigurationFiles, other: &ConfigurationFiles) -> bool {
    let is_alike =
        |(a, b): (&Vec<u8>, &Vec<u8>)| a == b || Encrypted::is_marked(a) || Encrypted::is_marked(b);
    one.keys().eq(other.keys()) && one.values().zip(other.values()).all(is_alike)
}

/// The settings that first had the active files.
struct LastChange {
    id: ObjectId,
    generation: u64,
    /// The settings that they have replaced, with their id.
    before: (ObjectId, Settings),
}

/// Returns the last change of the configuration.
///
/// The first image, a new reader of a secret and a repair of the members each make a generation too, but do not count as a
/// change. `has_same_files` says whether settings with other signed bytes have the same files as the active settings.
fn last_change(fabric: &Fabric, has_same_files: &dyn Fn(&Settings) -> bool) -> anyhow::Result<LastChange> {
    let active = fabric.settings()?;
    let mut later = active.clone();
    let mut later_id = fabric.settings_id()?;
    for _ in 1..MAX_EARLIER {
        let id = later.previous.context("there is nothing to undo: the configuration has never changed")?;
        let earlier = fabric.settings_at(id).ok().with_context(|| {
            format!(
                "this computer lacks the configuration before {}: `bootfabric up` fetches it, and \
                 `bootfabric config log` lists those that are here",
                later.generation
            )
        })?;
        let is_same = earlier.subnet == active.subnet
            && (earlier.configuration == active.configuration || has_same_files(&earlier));
        if !is_same {
            return Ok(LastChange { id: later_id, generation: later.generation, before: (id, earlier) });
        }
        later = earlier;
        later_id = id;
    }
    bail!("there is nothing to undo: the last {MAX_EARLIER} configurations have the same files")
}

/// Says who signed the settings `id`, and warns if that key is revoked.
fn introduce(planner: &mut Planner<'_>, id: ObjectId) -> anyhow::Result<()> {
    let history = planner.view.lookups.history()?;
    let Some((_, known)) = history.0.iter().find(|(other, _)| *other == id) else { return Ok(()) };
    let generation = known.statement.generation;
    let signature = planner.view.fabric.signature(id, known);
    let is_revoked = signature.revoked;
    planner.note(Note::Returning(generation, signature));
    if is_revoked {
        planner.note(Note::SignerIsRevoked(generation));
    }
    Ok(())
}

/// Returns the files of `settings`, as `config get` exports them.
fn files(planner: &Planner<'_>, settings: &Settings) -> anyhow::Result<ConfigurationFiles> {
    let generation = settings.generation;
    let signed = configuration_files(&planner.view.fabric.store, settings)
        .with_context(|| format!("cannot read configuration {generation}: `bootfabric up` fetches it"))?;
    // A new fabric has no files, and a configuration needs a text.
    if signed.is_empty() {
        return Ok(one_text(""));
    }
    Ok(planner.author.access().open(&signed))
}
