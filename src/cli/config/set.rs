//! `bootfabric config set`: reads the files, and prints what they change. The rules are in `operator::plan::set_config`.

use std::io::IsTerminal;
use std::path::Path;

use config::configuration::folder::Folder;
use fabric::id::{Hash, ObjectId};
use fabric::trust::encode_configuration;
use operator::author::Approver;
use operator::home::Home;
use operator::plan::set_config::{Changes, Configured, Replaced};
use operator::proposal::Attachment;
use operator::request::{SetConfig, Source};

use super::effects::{Effects, Side};
use super::load::listed;
use super::waves::{self, WaveArgs};
use super::{Outcome, SetArgs, print};
use crate::cli::propose::Draft;
use crate::cli::session::{Pending, Session};
use crate::cli::target::warn_of_conflicts;

impl SetArgs {
    /// Creates the session that signs for this command.
    pub(super) fn session(&self) -> Session {
        Session::new(&self.files.target, self.yes).with_secrets(&self.secrets)
    }

    /// Reads the operator's files, with their secrets.
    pub(super) fn read(&self, session: &Session) -> anyhow::Result<Source> {
        let path = &self.files.path;
        let folder = session.secrets.read(path).map_err(|error| listed(path, error))?;
        Ok(Source::Disk { path: path.clone(), folder, copied: self.files.target.home()?.copy_at(path) })
    }

    pub(super) fn request(&self, source: Source, waves: Option<&WaveArgs>) -> anyhow::Result<SetConfig> {
        Ok(SetConfig {
            source,
            checks: self.files.checks.into(),
            parent: self.parent.clone(),
            // Without a terminal nobody would read a warning about undoing another operator's change, so that is an error.
            no_undo: self.no_undo || self.parent.is_none() && !std::io::stdin().is_terminal(),
            subnet: self.subnet,
            allowed: self.allow.harms.clone(),
            waves: waves.map(WaveArgs::request).transpose()?,
        })
    }
}

/// Writes the files at `path` into a proposal, without their secrets. The approver adds the secrets.
pub(super) fn propose(path: &Path, draft: Draft) -> anyhow::Result<()> {
    let files = Folder::read_without_secrets(path).map_err(|error| listed(path, error))?;
    let encoded = encode_configuration(&files)?;
    let attachment = Attachment::Configuration { size: encoded.len() as u64, hash: Hash::of(&encoded) };
    draft.write_with(Some(attachment), |output| Ok(output.write_all(&encoded)?))
}

/// Publishes the plan of `config set` or `config undo`, and prints the result.
pub(in crate::cli) fn present(pending: &Pending<'_>, configured: Configured) -> anyhow::Result<()> {
    let session = pending.session;
    let outcome = commit(pending, configured)?;
    outcome.print(session)?;
    if outcome.restored.is_some() && (outcome.set || outcome.waves.is_some()) && !session.wants_json() {
        eprintln!(
            "Your own files are unchanged. If they have what was undone, take it back there too, or export the active files \
             with `bootfabric config get DIR`."
        );
    }
    Ok(())
}

/// Shows what the plan does to machines, publishes it, and follows its waves. The caller prints the result.
pub(super) fn commit(pending: &Pending<'_>, configured: Configured) -> anyhow::Result<Outcome> {
    let session = pending.session;
    let effects = effects(pending, &configured)?;
    let Configured { path, config, id, settings, replaced, waves, restored } = configured;
    if let Some(replaced) = replaced.as_ref().filter(|_| session.describes_changes()) {
        for line in effects.iter().flat_map(|effects| effects.lines(replaced.wants_waves)) {
            eprintln!("{line}");
        }
        waves.iter().for_each(|waves| waves::describe(session, waves));
    }
    if pending.commit()?.is_none() {
        warn_of_conflicts(pending.fabric());
    }
    session.secrets.remember();
    if let Some(path) = path {
        remember(&session.target.home()?, &path, id);
    }
    let waves = waves.map(|waves| waves::follow(session, waves, &settings)).transpose()?;
    Ok(Outcome {
        generation: settings.generation,
        id: Some(id),
        set: replaced.is_some() && waves.as_ref().is_none_or(|waves| waves.done),
        nodes: config.configuration.len(),
        undone: replaced.map_or_default(|replaced| replaced.undone),
        effects,
        restored,
        waves,
    })
}

/// Compares the new configuration with the active one, if there is a new one and both can be read.
fn effects(pending: &Pending<'_>, configured: &Configured) -> anyhow::Result<Option<Effects>> {
    let Some(Replaced { config: Some(now), heads_after: Some(heads), is_thorough, .. }) =
        &configured.replaced
    else {
        return Ok(None);
    };
    let fabric = pending.fabric();
    let old = Side { heads: &fabric.heads, settings: &fabric.settings()?, config: now };
    let new = Side { heads, settings: &configured.settings, config: &configured.config };
    Ok(Some(Effects::new(fabric, &old, &new, &pending.session.roots, *is_thorough)))
}

/// Prints how the new configuration differs from the active one. Nothing is shortened for a person who approves a proposal.
pub(in crate::cli) fn print_changes(session: &Session, changes: &Changes) -> anyhow::Result<()> {
    let Changes { now, next, is_encrypted_again } = changes;
    let changes = now.changes_to(next);
    if !changes.fields.is_empty() || !changes.files.is_empty() {
        if matches!(session.author.approver, Approver::Person { .. }) {
            print::in_full(&changes, &now.files, &next.files, std::io::stderr().lock())?;
        } else {
            print::difference(&changes, std::io::stderr().lock())?;
        }
    } else if *is_encrypted_again {
        eprintln!("the settings stay the same, and files are encrypted again");
    } else if now.files == next.files {
        eprintln!("the settings stay the same, and the listed members and pinned versions are signed again");
    } else {
        eprintln!("the settings stay the same, and only their text changes");
    }
    Ok(())
}

/// Records that the files at `path` are the configuration of the settings `id`. A failure is only a warning.
pub(super) fn remember(home: &Home, path: &Path, id: ObjectId) {
    if let Err(error) = home.remember_copy(path, id) {
        eprintln!("Warning: {error:#}");
    }
}
