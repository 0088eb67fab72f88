//! What `config set` says about changes that others have made since the operator's files were copied.

use std::path::Path;

use compact::SortedSet;
use config::configuration::compat;
use config::configuration::undone::{Part, Undone, is_nearest_to_active, undone};
use fabric::heads::KnownHead;
use fabric::id::ObjectId;
use fabric::trust::{ConfigurationFiles, Head, OperatorId, Settings, Verified};
use model::settings;
use model::text::Printable;
use operator::decisions::Reader;
use operator::home::Home;
use operator::publish::{Fabric, Signature};
use serde::Serialize;

use super::super::approval;
use super::super::failure::Kind;
use super::super::target::TargetArgs;
use super::find_earlier;
use super::print::{MAX_LISTED, value};

/// The changes of one configuration that the operator's files undo. Field names are an interface.
#[derive(Debug, Serialize)]
pub(super) struct Loss {
    generation: u64,
    id: ObjectId,
    #[serde(flatten)]
    signature: Signature,
    #[serde(skip)]
    proposer: Option<String>,
    /// What happens to each, in the form of `config diff`.
    lines: Vec<String>,
}

/// Returns the active settings and their predecessors, as far as the store has them.
pub(super) fn in_force(fabric: &Fabric) -> anyhow::Result<Vec<(ObjectId, Verified<Settings>)>> {
    let mut all = settings::earlier_settings(&fabric.store, &fabric.trust_root)?;
    let mut chain = Vec::new();
    let mut next = Some(fabric.settings_id()?);
    while let Some(at) = all.iter().position(|(id, _)| Some(*id) == next) {
        let (id, known) = all.swap_remove(at);
        next = known.statement.previous;
        chain.push((id, known));
    }
    Ok(chain)
}

/// Returns the head of settings that the node is still fetching.
fn pending(fabric: &Fabric) -> Option<&KnownHead> {
    fabric.heads.get(Head::CONFIG).filter(|known| known.head.object() != fabric.settings_id().ok())
}

/// Fails if the node is still fetching the latest settings.
pub(super) fn refuse_pending(fabric: &Fabric) -> anyhow::Result<()> {
    let Some(KnownHead { operator_name, .. }) = pending(fabric) else { return Ok(()) };
    Err(Kind::Outdated.error(format!(
        "`{operator_name}` has signed a configuration that is not here yet, so nothing was changed: try again"
    )))
}

/// Fails unless the active configuration is that of `parent`, a generation or an id.
pub(super) fn expect(fabric: &Fabric, parent: &str) -> anyhow::Result<()> {
    let (_, expected) = find_earlier(fabric, parent)
        .map_err(|why| Kind::Outdated.error(format!("--parent is not the active configuration: {why:#}")))?;
    refuse_pending(fabric)?;
    // The first image of a fabric also makes a generation, with the same configuration.
    let active = fabric.settings()?;
    if active.configuration == expected.configuration {
        return Ok(());
    }
    let chain = in_force(fabric)?;
    let same = chain.iter().take_while(|(_, known)| known.statement.configuration == active.configuration);
    let by = same.last().map(|(_, known)| format!(" by `{}`", known.operator_name)).unwrap_or_default();
    Err(Kind::Outdated.error(format!(
        "the active configuration is {}{by}, not {parent}, so nothing was changed: `bootfabric config diff {parent}` \
         shows what your files need",
        active.generation
    )))
}

/// What the operator's files undo.
#[derive(Debug, Default)]
pub(super) struct Losses {
    /// The changes that the store still has.
    pub(super) undone: Vec<Loss>,
    /// Whether the files come from a configuration that is older than those, or is not in force.
    is_unrelated: bool,
    /// The operator who signed settings that the node is still fetching.
    pending: Option<String>,
    /// The other keys whose changes are undone, or may be.
    others: SortedSet<String>,
}

impl Losses {
    /// Returns what `files` undo. `copied` names the settings whose configuration they were last.
    pub(super) fn find(
        target: &TargetArgs,
        fabric: &Fabric,
        copied: Option<ObjectId>,
        files: &ConfigurationFiles,
    ) -> anyhow::Result<Self> {
        let own = target.home()?.operator()?.grant().operator();
        let chain = in_force(fabric)?;
        let read = |(_, known): &(ObjectId, Verified<Settings>)| {
            let signed = settings::configuration_files(&fabric.store, &known.statement).ok()?;
            Some(super::encrypted::opened(target, compat::as_written(&signed).into_owned()))
        };
        let history: Vec<ConfigurationFiles> = chain.iter().map_while(read).collect();
        let seen = copied.and_then(|seen| chain.iter().take(history.len()).position(|it| it.0 == seen));
        // Files that git has brought up to date differ least from the active configuration, and undo nothing.
        let is_unrelated = copied.is_some() && seen.is_none() && !is_nearest_to_active(&history, files);
        let seen = if is_unrelated { history.len().checked_sub(1) } else { seen };
        let mut losses = Self { is_unrelated, ..Self::default() };
        let log = Reader::new(&fabric.heads, &fabric.store, fabric.trust_root);
        let proposer = approval::current().map(|approval| &approval.proposer);
        let mut note_key = |id: Option<ObjectId>, key: OperatorId, name: &str| {
            let is_own = match proposer {
                // The approver's key signs for many.
                Some(proposer) => id.and_then(|id| log.proposer_of(id)).as_ref() == Some(proposer),
                // A revoked key may be the one that this computer had before.
                None => key == own || fabric.heads.is_revoked(key),
            };
            if !is_own {
                losses.others.insert(author(name, id.and_then(|id| log.proposer_of(id)).as_deref()));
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
        Self { is_unrelated: false, ..self }
    }

    /// Prints them for the files that have this `name`. Returns whether any change would be undone.
    pub(super) fn warn(&self, name: &str) -> bool {
        for Loss { generation, signature, proposer, lines, .. } in &self.undone {
            let time = signature.signed_at.as_ref().map(|time| format!(", {time}")).unwrap_or_default();
            eprintln!(
                "warning: {name} undoes what `{}` changed in configuration {generation}{time}:",
                author(&signature.operator, proposer.as_deref())
            );
            lines.iter().take(MAX_LISTED).for_each(|line| eprintln!("  {line}"));
            if lines.len() > MAX_LISTED {
                eprintln!("  and {} more", lines.len() - MAX_LISTED);
            }
        }
        if self.is_unrelated {
            eprintln!(
                "warning: {name} is a copy of a configuration that is lost, or older than those in `bootfabric config log`. \
                 Any difference above may undo a change that was made since."
            );
        }
        if let Some(Loss { generation, .. }) = self.undone.first() {
            eprintln!("To keep these changes, copy them from `bootfabric config get DIR --at {generation}`.");
        }
        if let Some(operator) = &self.pending {
            eprintln!("warning: this undoes a configuration by `{operator}` that is not here yet");
        }
        !self.undone.is_empty() || self.is_unrelated || self.pending.is_some()
    }

    /// Refuses to undo what other keys have changed, for a script. `active` is the active generation.
    pub(super) fn refuse_others(&self, active: u64) -> anyhow::Result<()> {
        if self.others.is_empty() {
            return Ok(());
        }
        let others: Vec<String> = self.others.iter().map(|name| format!("`{name}`")).collect();
        Err(Kind::Outdated.error(format!(
            "this would undo changes by {}, so nothing was changed: add them to your files, or undo them with \
             --parent {active}{}",
            others.join(" and "),
            if approval::current().is_some() { " in a new proposal" } else { " instead of --no-undo" }
        )))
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
            format!("{field} = {} (was {})", value(new), value(old))
        }
        (Part::Field(field), Some(only), None) | (Part::Field(field), None, Some(only)) => {
            format!("{field} = {}", value(only))
        }
        (Part::Line { file, text }, ..) => format!("{file}: {text}"),
        (Part::Field(name) | Part::File(name), ..) => name.clone(),
    };
    format!("{sign} {}", Printable::line(&text))
}

/// Records that the files at `path` are the configuration of the settings `id`. A failure is only a warning.
pub(super) fn remember(home: &Home, path: &Path, id: ObjectId) {
    if let Err(error) = home.remember_copy(path, id) {
        eprintln!("warning: {error:#}");
    }
}
