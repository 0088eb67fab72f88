//! Finds the changes that `config set` would undo ("losses"), because they were made after the operator's files were copied.

use std::collections::BTreeSet;
use std::fmt;

use anyhow::bail;
use config::configuration::undone::{Part, Undone, is_nearest_to_active, repeats, undone};
use fabric::heads::KnownHead;
use fabric::id::ObjectId;
use fabric::trust::{ConfigurationFiles, Head, OperatorId, Settings, Verified};
use model::settings;
use model::text::Printable;
use serde::Serialize;

use crate::decisions::Reader;
use crate::plan::set_config::Note;
use crate::plan::{Planner, Refused};
use crate::publish::{Fabric, Signature};
use crate::view::View;
use crate::waves;

/// Most changes that are listed one by one.
pub const MAX_LISTED: usize = 40;

/// The changes of one configuration that the operator's files undo. Field names are an interface.
#[derive(Debug, Clone, Serialize)]
pub struct Loss {
    generation: u64,
    id: ObjectId,
    #[serde(flatten)]
    signature: Signature,
    #[serde(skip)]
    proposer: Option<String>,
    /// What happens to each, in the form of `config diff`.
    lines: Vec<String>,
}

/// Returns the head of settings that the node is still fetching.
fn pending(fabric: &Fabric) -> Option<&KnownHead> {
    fabric.heads.get(Head::CONFIG).filter(|known| known.head.object() != fabric.settings_id().ok())
}

/// Fails if the node is still fetching the latest settings.
pub(super) fn refuse_pending(fabric: &Fabric) -> anyhow::Result<()> {
    let Some(KnownHead { operator_name, .. }) = pending(fabric) else { return Ok(()) };
    bail!(Refused::Outdated(format!(
        "`{operator_name}` has signed a configuration that is not here yet, so nothing was changed: try again"
    )))
}

/// Fails unless the active configuration is that of `parent`, a generation or an id.
pub(super) fn expect_parent(view: &View<'_>, parent: &str) -> anyhow::Result<()> {
    let fabric = view.fabric;
    let history = view.lookups.history()?;
    let (_, expected) = history
        .find(parent)
        .map_err(|why| Refused::Outdated(format!("--parent is not the active configuration: {why:#}")))?;
    refuse_pending(fabric)?;
    // The first image of a fabric also makes a generation, with the same configuration.
    let active = fabric.settings()?;
    if active.configuration == expected.configuration {
        return Ok(());
    }
    let chain = history.leading_to(fabric.settings_id()?);
    let same = chain.iter().take_while(|(_, known)| known.statement.configuration == active.configuration);
    let by = same.last().map_or_default(|(_, known)| format!(" by `{}`", known.operator_name));
    bail!(Refused::Outdated(format!(
        "the active configuration is {}{by}, not {parent}, so nothing was changed: `bootfabric config diff {parent}` \
         shows what your files need",
        active.generation
    )))
}

/// What the operator's files undo.
#[derive(Debug, Clone, Default)]
pub struct Losses {
    /// What messages call the files.
    name: String,
    /// The changes that the store still has.
    undone: Vec<Loss>,
    /// Whether the files were copied from a configuration that is older than the stored ones, or is not in force.
    is_unrelated: bool,
    /// The operator who signed settings that the node is still fetching.
    pending: Option<String>,
    /// The other keys whose changes are undone, or may be.
    others: BTreeSet<String>,
    /// The waves whose change the files bring again.
    repeated: Option<TakenBack>,
}

/// Waves that were rolled back before their configuration became active, so `config log` does not list it.
#[derive(Debug, Clone)]
struct TakenBack {
    generation: u64,
    /// Who has taken them back.
    author: String,
    is_own: bool,
}

impl TakenBack {
    /// Finds the latest waves if they were taken back, `files` have all their changes, and no later configuration had those.
    ///
    /// `chain` has the active settings and their predecessors, and `history` their files.
    fn find(
        planner: &Planner<'_>,
        chain: &[(ObjectId, Verified<Settings>)],
        history: &[ConfigurationFiles],
        files: &ConfigurationFiles,
    ) -> Option<Self> {
        let fabric = planner.view.fabric;
        let candidate = fabric.last_candidate()?;
        let changed =
            planner.author.access().open(&settings::configuration_files(&fabric.store, &candidate).ok()?);
        let age = chain.iter().position(|(id, _)| Some(*id) == candidate.previous)?;
        let (later, earlier) = history.split_at_checked(age)?;
        let base = earlier.first()?;
        if !repeats(base, &changed, files) || later.iter().any(|since| repeats(base, &changed, since)) {
            return None;
        }
        let log = Reader::new(&fabric.heads, &fabric.store, fabric.trust_root);
        let (operator, proposer, author) = if fabric.waves()?.is_back() {
            let head = fabric.heads.get(&waves::head())?;
            let decision = log.latest(&head.head.name)?;
            (head.operator, decision.proposer.clone(), decision.parties())
        } else {
            // The files from before the waves also end them if they are signed again, as when they pin a removed build.
            let (id, known) = chain.get(age.checked_sub(1)?).filter(|_| later.last() == Some(base))?;
            let proposer = log.proposer_of(*id);
            let author = author(&known.operator_name, proposer.as_deref());
            (known.operator, proposer, author)
        };
        let is_own = planner.author.has_made(operator, proposer.as_deref());
        Some(Self { generation: candidate.generation, author, is_own })
    }
}

impl Losses {
    /// Returns what `files` undo. `copied` is the id of the settings that they were last exported from or signed as.
    pub(super) fn find(
        planner: &Planner<'_>,
        name: String,
        copied: Option<ObjectId>,
        files: &ConfigurationFiles,
    ) -> anyhow::Result<Self> {
        let fabric = planner.view.fabric;
        // Without a key, the operator's own changes would look like those of others.
        planner.key()?;
        let logged = planner.view.lookups.history()?;
        let copy = logged.0.iter().find(|(id, _)| Some(*id) == copied).map(|(_, known)| known.clone());
        let chain = logged.leading_to(fabric.settings_id()?);
        let read = |(_, known): &(ObjectId, Verified<Settings>)| {
            let signed = settings::configuration_files(&fabric.store, &known.statement).ok()?;
            Some(planner.author.access().open(&signed))
        };
        let history: Vec<ConfigurationFiles> = chain.iter().map_while(read).collect();
        let is_copied = |(id, known): &(ObjectId, Verified<Settings>)| {
            Some(*id) == copied || copy.as_ref().is_some_and(|copy| settings::takes_place_of(known, copy))
        };
        let seen = chain.iter().take(history.len()).position(is_copied);
        // Files that git has brought up to date differ least from the active configuration, and undo nothing.
        let is_unrelated = copied.is_some() && seen.is_none() && !is_nearest_to_active(&history, files);
        let seen = if is_unrelated { history.len().checked_sub(1) } else { seen };
        let repeated = TakenBack::find(planner, &chain, &history, files);
        let mut losses = Self { name, is_unrelated, repeated, ..Self::default() };
        let log = Reader::new(&fabric.heads, &fabric.store, fabric.trust_root);
        let mut note_key = |id: Option<ObjectId>, key: OperatorId, name: &str| {
            let proposer = id.and_then(|id| log.proposer_of(id));
            // A revoked key may be the one that this computer had before.
            let may_be_former_key = planner.author.proposer().is_none() && fabric.heads.is_revoked(key);
            if !planner.author.has_made(key, proposer.as_deref()) && !may_be_former_key {
                losses.others.insert(author(name, proposer.as_deref()));
            }
        };
        if is_unrelated {
            chain.iter().for_each(|(id, known)| note_key(Some(*id), known.operator, &known.operator_name));
        }
        if let Some(known) = pending(fabric) {
            note_key(None, known.operator, &known.operator_name);
            losses.pending = Some(known.operator_name.clone());
        }
        for changes in undone(&history, seen, files).chunk_by(|a, b| a.by == b.by) {
            let Some((id, known)) = changes.first().and_then(|first| chain.get(first.by)) else { continue };
            note_key(Some(*id), known.operator, &known.operator_name);
            losses.undone.push(Loss {
                generation: known.statement.generation,
                id: *id,
                signature: fabric.signature(*id, known),
                proposer: log.proposer_of(*id),
                lines: changes.iter().map(line).collect(),
            });
        }
        Ok(losses)
    }

    /// Returns only the changes of other keys, for an operator who undoes changes on purpose.
    pub(super) fn of_others(mut self) -> Self {
        self.undone.retain(|loss| self.others.contains(&loss.signature.operator));
        Self { is_unrelated: false, repeated: None, ..self }
    }

    /// Whether the files undo nothing, as far as this computer knows.
    pub(super) fn is_empty(&self) -> bool {
        self.undone.is_empty() && !self.is_unrelated && self.pending.is_none() && self.repeated.is_none()
    }

    pub(super) fn undone(&self) -> &[Loss] {
        &self.undone
    }

    /// Refuses to undo what other keys have changed, for a script. `active` is the active generation.
    pub(super) fn refuse_others(&self, planner: &mut Planner<'_>, active: u64) -> anyhow::Result<()> {
        let place = if planner.author.proposer().is_some() { " in a new proposal" } else { "" };
        let why = match &self.repeated {
            Some(TakenBack { generation, author, is_own: false }) => format!(
                "`{author}` has taken this change back as configuration {generation}, so nothing was changed: correct \
                 or revert it in your files, or bring it again with --parent {active}{place}"
            ),
            _ if self.others.is_empty() => return Ok(()),
            _ => {
                let others: Vec<String> = self.others.iter().map(|name| format!("`{name}`")).collect();
                format!(
                    "this would undo changes by {}, so nothing was changed: add them to your files, or undo them with \
                     --parent {active}{place}",
                    others.join(" and ")
                )
            }
        };
        planner.note(Note::Losses(Box::new(self.clone())));
        bail!(Refused::Outdated(why))
    }
}

impl fmt::Display for Losses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        let mut text = Vec::new();
        for Loss { generation, signature, proposer, lines, .. } in &self.undone {
            let time = signature.signed_at.as_ref().map_or_default(|time| format!(", {time}"));
            let author = author(&signature.operator, proposer.as_deref());
            text.push(format!(
                "Warning: {name} undoes what `{author}` changed in configuration {generation}{time}:"
            ));
            text.extend(lines.iter().take(MAX_LISTED).map(|line| format!("  {line}")));
            if lines.len() > MAX_LISTED {
                text.push(format!("  and {} more", lines.len() - MAX_LISTED));
            }
        }
        if self.is_unrelated {
            text.push(format!(
                "Warning: {name} is a copy of a configuration that is lost, or older than those in `bootfabric config log`. \
                 Any difference above may undo a change that was made since."
            ));
        }
        if let Some(Loss { generation, .. }) = self.undone.first() {
            text.push(format!(
                "To keep these changes, copy them from `bootfabric config get DIR --at {generation}`."
            ));
        }
        if let Some(operator) = &self.pending {
            text.push(format!("Warning: this undoes a configuration by `{operator}` that is not here yet"));
        }
        if let Some(TakenBack { generation, author, .. }) = &self.repeated {
            text.push(format!(
                "Warning: {name} has the change of configuration {generation}, whose waves `{author}` has taken back"
            ));
        }
        f.write_str(&text.join("\n"))
    }
}

/// Names the author of a change as the log does.
fn author(operator: &str, proposer: Option<&str>) -> String {
    proposer.map_or_else(|| operator.to_owned(), |proposer| format!("{operator} for {proposer}"))
}

fn line(Undone { part, active, copy, .. }: &Undone) -> String {
    let sign = match (active, copy) {
        (Some(_), Some(_)) => '~',
        (Some(_), None) => '-',
        (None, _) => '+',
    };
    let text = match (part, active, copy) {
        (Part::Field(field), Some(old), Some(new)) => {
            format!("{field} = {} (was {})", shown_value(new), shown_value(old))
        }
        (Part::Field(field), Some(only), None) | (Part::Field(field), None, Some(only)) => {
            format!("{field} = {}", shown_value(only))
        }
        (Part::Line { file, text }, ..) => format!("{file}: {text}"),
        (Part::Field(name) | Part::File(name), ..) => name.clone(),
    };
    format!("{sign} {}", Printable::line(&text))
}

/// Returns a value of the configuration in one line.
#[must_use]
pub fn shown_value(value: &toml::Value) -> String {
    let text = match value {
        toml::Value::String(text) => text.clone(),
        toml::Value::Array(all) => all.iter().map(shown_value).collect::<Vec<_>>().join(" "),
        toml::Value::Integer(number) => number.to_string(),
        toml::Value::Float(number) => number.to_string(),
        toml::Value::Boolean(is) => is.to_string(),
        toml::Value::Datetime(time) => time.to_string(),
        toml::Value::Table(_) => "{}".to_owned(),
    };
    match text.split_once('\n') {
        Some((first, rest)) if !rest.is_empty() => format!("{} …", Printable::line(first)),
        _ => Printable::line(text.trim_end()).to_string(),
    }
}
