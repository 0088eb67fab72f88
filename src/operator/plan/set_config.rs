//! The rules of `config set` and `config undo`. `configure` signs their heads.
//!
//! | module | owns |
//! |---|---|
//! | `undo` | which configuration `config undo` returns to |
//! | `losses` | the changes of others that the files would undo |
//! | [`encryption`] | the files of the field `encrypted` |
//! | [`list`] | what the list admits |
//! | [`network`] | the subnet, the HTTP port, and the site's own DHCP server |
//! | `repair` | when the active files are signed again, and what machines then overwrite |
//! | [`waves`] | the machines of `--waves`, and the waves that are pending |

pub mod encryption;
pub mod list;
mod losses;
pub mod network;
mod repair;
pub(super) mod undo;
pub mod waves;

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use config::configuration::folder::{Folder, secret_names};
use config::configuration::{Problem, Problems, stored};
use config::review::faults::cause;
use derive_more::Display;
use fabric::heads::Heads;
use fabric::id::ObjectId;
use fabric::trust::{ConfigurationFiles, Head, Settings};
use model::settings::configuration_files;

pub use self::losses::{Loss, Losses, MAX_LISTED, shown_value};
pub use self::undo::Restored;
pub use self::waves::InWaves;
use crate::loaded::LoadedConfig;
use crate::plan::succession::Succession;
use crate::plan::{
    Decided, Harm, Names, Outcome, Plan, Planner, Question, Refused, configure, families, owners,
};
use crate::policy::Forbidden;
use crate::publish::Signature;
use crate::request::{self, Checks, SetConfig, Source};
use crate::view::{ClusterView, Reviewed};

/// A note about the files.
#[derive(Debug, Clone, Display)]
#[expect(missing_docs, reason = "the text of each note describes it")]
pub enum Note {
    #[display("{}", labelled("note", _0))]
    Remarks(Vec<Problem>),
    #[display("{}", labelled("Warning", _0))]
    Faults(Vec<Problem>),
    /// A terminal shows the differences themselves.
    #[display("the files differ from the active ones")]
    Changes(Box<Changes>),
    #[display(
        "Warning: without `strangers = \"no\"`, nodes boot every computer that boots from their network."
    )]
    OpensToUnknownHosts,
    #[display(
        "note: not all of these files are in effect on {_0}: `bootfabric config status` says why. If the files are \
         right, an operator's `bootfabric config set` without waves repairs the machines."
    )]
    NotApplied(Names),
    #[display("the files are the active ones, so {_0} will try again what has failed or was undone")]
    TriesAgain(Names),
    #[display("this overwrites what was changed on {machines}: {entries}")]
    Overwrites { machines: Names, entries: String },
    #[display("and what was changed on {_0}, which `bootfabric config status` lists")]
    OverwritesMore(Names),
    #[display(
        "Note: this is the first configuration. `init` and the first image have used the numbers up to {_0}."
    )]
    First(u64),
    #[display("{_0}")]
    Losses(Box<Losses>),
    #[display("returning to configuration {_0}  {_1}")]
    Returning(u64, Signature),
    #[display(
        "Warning: a revoked key has signed configuration {_0}. If that key was stolen, read \
         `bootfabric config diff {_0}` first."
    )]
    SignerIsRevoked(u64),
    #[display("To correct it, export it with `bootfabric config get DIR --at {_0}`.")]
    ExportToCorrect(u64),
}

fn labelled(label: &str, problems: &[Problem]) -> String {
    let lines = Problems(problems.to_vec()).lines();
    lines.iter().map(|line| format!("{label}: {line}")).collect::<Vec<_>>().join("\n")
}

/// The active configuration, and its successor.
#[derive(Debug, Clone)]
pub struct Changes {
    /// The active configuration.
    pub now: LoadedConfig,
    /// The configuration that replaces the active one.
    pub next: LoadedConfig,
    /// Whether files are encrypted again.
    pub is_encrypted_again: bool,
}

/// The details of a planned `config set` or `config undo`.
#[derive(Debug)]
pub struct Configured {
    /// The operator's file or directory, if the files are from there.
    pub path: Option<PathBuf>,
    /// The files.
    pub config: LoadedConfig,
    /// The id of the settings that contain the files in the end.
    pub id: ObjectId,
    /// The settings with the id `id`.
    pub settings: Settings,
    /// What the new settings replace; `None` if the files are the active ones already.
    pub replaced: Option<Replaced>,
    /// The waves that roll out the files, or that roll back pending waves.
    pub waves: Option<InWaves>,
    /// The configuration that `config undo` returns to.
    pub restored: Option<Restored>,
}

/// What new settings replace.
#[derive(Debug)]
pub struct Replaced {
    /// The active configuration; `None` if this program cannot read it.
    pub config: Option<LoadedConfig>,
    /// The heads once the new settings are active, if that is known.
    pub heads_after: Option<Heads>,
    /// The earlier changes that the files undo.
    pub undone: Vec<Loss>,
    /// Whether the operator has asked for waves.
    pub wants_waves: bool,
    /// Whether the operator wants every machine checked.
    pub is_thorough: bool,
}

/// Where the files to sign come from.
enum Origin {
    /// The operator's file or directory, and the id of the settings that it was last exported from or signed as.
    Disk(PathBuf, Option<ObjectId>),
    /// Earlier settings, and their id.
    Log(ObjectId, Box<Settings>),
    Proposal,
}

impl Origin {
    /// Returns what messages call the files.
    fn name(&self) -> String {
        match self {
            Self::Disk(path, _) => path.display().to_string(),
            Self::Log(_, earlier) => format!("configuration {}", earlier.generation),
            Self::Proposal => "the proposal".to_owned(),
        }
    }

    /// Returns the `active` settings with the subnet and the pool that belong to the files.
    fn settings(&self, active: &Settings) -> Settings {
        let mut settings = active.clone();
        if let Self::Log(_, earlier) = self {
            settings.take_subnet(earlier);
        }
        settings
    }
}

/// The operator's options for a change.
struct Options {
    origin: Origin,
    checks: Checks,
    parent: Option<String>,
    no_undo: bool,
    allowed: Vec<Harm>,
    waves: Option<request::Waves>,
}

/// Formats a configuration's errors as one line each, under the heading "`name` has errors".
#[must_use]
pub fn listed_as(name: &str, error: anyhow::Error) -> anyhow::Error {
    match error.downcast::<Problems>() {
        Ok(problems) => {
            let lines = problems.lines().into_iter().map(|line| format!("\n  {line}"));
            anyhow::Error::from(Refused::InvalidConfiguration(lines.collect()))
                .context(format!("{name} has errors"))
        }
        Err(error) => error,
    }
}

/// Plans `config set`.
pub(super) fn set(planner: &mut Planner<'_>, request: SetConfig) -> Decided {
    let (plan, configured) = plan_files(planner, request, |_| Ok(()))?;
    Ok((plan, Outcome::Configured(Box::new(configured))))
}

/// Reviews the files of `request`, and plans to make them active, unless `check` refuses them.
pub(super) fn plan_files(
    planner: &mut Planner<'_>,
    request: SetConfig,
    check: impl FnOnce(&LoadedConfig) -> anyhow::Result<()>,
) -> anyhow::Result<(Plan, Configured)> {
    let view = planner.view;
    let SetConfig { source, checks, parent, no_undo, subnet, allowed, waves } = request;
    waves.as_ref().map_or(Ok(()), waves::check)?;
    let settings = network::assume_subnet(view.fabric.settings()?, subnet)?;
    let (origin, folder) = match source {
        Source::Disk { path, folder, copied } => (Origin::Disk(path, copied), Ok(folder)),
        Source::Proposal(files) => (Origin::Proposal, with_secrets(planner, files, &settings)),
    };
    let reviewed = folder.and_then(|folder| view.lookups.review(folder, &settings, checks));
    let reviewed = reviewed.map_err(|error| listed_as(&origin.name(), error))?;
    check(&reviewed.config)?;
    let options = Options { origin, checks, parent, no_undo, allowed, waves };
    apply(planner, &options, reviewed)
}

/// Returns the configuration that `settings` name.
pub(super) fn load(planner: &Planner<'_>, settings: &Settings) -> anyhow::Result<LoadedConfig> {
    let view = planner.view;
    let files = planner.author.access().open(&configuration_files(&view.fabric.store, settings)?);
    let configuration = match view.choices() {
        Ok(active) if active.settings == *settings => {
            Ok(Arc::new(active.configuration.with_contents(&files)))
        }
        _ => view.lookups.read(&files, settings),
    };
    let configuration = configuration.context("this program is too old for the configuration: update it")?;
    Ok(LoadedConfig { files, configuration })
}

/// Completes the `files` of a proposal. A secret that `--secret-command` does not provide stays as it is.
fn with_secrets(
    planner: &Planner<'_>,
    files: ConfigurationFiles,
    settings: &Settings,
) -> anyhow::Result<Folder> {
    let view = planner.view;
    let active = load(planner, &view.fabric.settings()?)?;
    let active_secrets = secret_names(&active.files);
    let secret = |name: &str| {
        let is_allowed = planner.author.access().allows(name);
        if is_allowed && let Some(content) = view.lookups.secret(name)? {
            return Ok(content);
        }
        let shown = name.escape_debug();
        let known = active.files.get(name).filter(|_| active_secrets.contains(name));
        if known.is_none() && !is_allowed {
            bail!(Forbidden(format!("its `secrets` lack \"{shown}\"")));
        }
        known
            .cloned()
            .with_context(|| format!("the secret {shown} is new, so `approve` needs --secret-command"))
    };
    config::review::check_size_of(&files)?;
    let folder = Folder::of_proposal(files, &secret)?;
    // The policy is checked before the review, which would render the proposer's templates for all machines,
    // and report faults that are beside the point.
    if let Some(policy) = planner.author.policy() {
        let configuration = view.lookups.read(&folder.files, settings)?;
        policy.check_configuration(&active, &LoadedConfig { files: folder.files.clone(), configuration })?;
    }
    Ok(folder)
}

/// Returns the plan that makes the `reviewed` files active, and warns of their faults.
/// A fault here is an entry that machines could not apply.
fn apply(
    planner: &mut Planner<'_>,
    options: &Options,
    reviewed: Reviewed,
) -> anyhow::Result<(Plan, Configured)> {
    let Reviewed { config: next, errors, faults, remarks } = reviewed;
    let view = planner.view;
    let active = view.fabric.settings()?;
    if !remarks.is_empty() {
        planner.note(Note::Remarks(remarks));
    }
    // This program may be unable to read the active configuration. Then no changes are shown.
    let now = load(planner, &active).ok();
    let mut faults = [errors.clone(), faults].concat();
    faults.sort();
    let refused = match options.origin {
        // A policy signs without a person who reads warnings, and the proposer lacks the images for `config check`.
        _ if planner.author.policy().is_some() => faults.clone(),
        // `config undo` must not fail because of checks that are newer than the files that it restores.
        Origin::Log(..) => Vec::new(),
        Origin::Disk(..) | Origin::Proposal => errors,
    };
    refuse_new_faults(planner, now.as_ref(), &options.origin, refused)?;
    if !faults.is_empty() {
        planner.note(Note::Faults(faults));
    }
    planner.key()?;
    encryption::refuse_exposure(planner, &next)?;
    let encryption = encryption::encrypt(planner, &next)?;
    let moved =
        network::follow_subnet(planner, &active, &options.origin.settings(&active), &next.configuration)?;
    let path = if let Origin::Disk(path, _) = &options.origin { Some(path.clone()) } else { None };

    if let Some(now) = &now {
        let is_same = now.files == next.files
            && moved == active
            && !encryption.is_changed
            && view.configuration().is_ok_and(|own| configure::is_in_force(&view.fabric.heads, own));
        if is_same && !repair::is_due(planner, options) {
            let (plan, waves) = waves::take_back(planner, options)?;
            planner.note_all(
                Names::of(repair::concerned(view)).any().filter(|_| waves.is_none()).map(Note::NotApplied),
            );
            let id = view.fabric.settings_id()?;
            let configured = Configured {
                path,
                config: next,
                id,
                settings: active,
                replaced: None,
                waves,
                restored: None,
            };
            return Ok((plan, configured));
        }
        if is_same {
            repair::note_retries(planner);
        } else if moved == active || now.files != next.files {
            let changes =
                Changes { now: now.clone(), next: next.clone(), is_encrypted_again: encryption.is_changed };
            planner.note(Note::Changes(Box::new(changes)));
        }
        network::note_site_server(planner, &now.configuration, &next.configuration);
        if !now.configuration.allows_strangers() && next.configuration.allows_strangers() {
            planner.note(Note::OpensToUnknownHosts);
        }
    }

    repair::note_overwritten(planner, &next.configuration);
    if active.configuration.is_none() && active.image.is_some() {
        planner.note(Note::First(active.generation));
    }
    let losses = find_losses(planner, options, &next)?;
    let mut files = stored::as_written(&next.files).into_owned();
    files.extend(encryption.files);
    network::note_http_port(planner, &active, &next.configuration);
    let succession = Succession::to(&next.configuration, view, planner.author.policy());
    let repeats_active = moved == active && now.as_ref().is_some_and(|now| now.files == next.files);
    let request = configure::Request {
        files,
        configuration: next.configuration.clone(),
        subnet: &moved,
        first_signed: repeats_active.then(|| undo::first_signed(planner)).flatten(),
        settles: has_lost(planner, &next),
        allowed: &options.allowed,
        succession: &succession,
    };
    let signed = configure::set(view, planner.key()?, request)?;
    planner.note_all(succession.notes());
    planner.note_all(signed.acceptance.note());
    list::describe(planner, &next.configuration, &signed.memberships)?;
    planner.note_all(signed.notes.clone());
    let epilogue = families::check(planner, &signed.plan)?;
    owners::warn(planner, &signed.plan);

    let in_waves = waves::start(planner, options, now.as_ref(), &next, &signed)?;
    waves::note_pending(planner, options, in_waves.is_none())?;
    if options.no_undo {
        losses.refuse_others(planner, active.generation)?;
    }
    let replaced = Replaced {
        config: now,
        heads_after: signed.plan.after.as_ref().map(|after| after.heads.clone().into_owned()),
        undone: losses.undone().to_vec(),
        wants_waves: options.waves.is_some(),
        is_thorough: options.checks.is_thorough,
    };
    let configure::Signed { plan, id, settings, .. } = signed;
    let (plan, waves) = match in_waves {
        Some((mut own, waves)) => {
            // The last wave makes the configuration active, with all its effects.
            own.effects.splice(..0, plan.effects);
            (own, Some(waves))
        }
        None => (plan, None),
    };
    let question = if losses.is_empty() { Question::Sign } else { Question::SignUndoing(Box::new(losses)) };
    let configured =
        Configured { path, config: next, id, settings, replaced: Some(replaced), waves, restored: None };
    Ok((plan.asking([question]).ending_with(epilogue), configured))
}

/// Refuses those of the `faults` that the active configuration does not have. Old faults must not hold up an urgent change.
fn refuse_new_faults(
    planner: &Planner<'_>,
    now: Option<&LoadedConfig>,
    origin: &Origin,
    mut faults: Vec<Problem>,
) -> anyhow::Result<()> {
    if faults.is_empty() {
        return Ok(());
    }
    let active = &planner.view.fabric.settings()?;
    let checks = Checks { is_thorough: false, allows_private_keys: true };
    let review = |now: &LoadedConfig| {
        planner.view.lookups.review(Folder::of_signed(now.files.clone()), active, checks).ok()
    };
    if let Some(known) = now.and_then(review) {
        let known = [known.errors, known.faults].concat();
        faults.retain(|new| !known.iter().any(|old| old.field == new.field && cause(old) == cause(new)));
    }
    if faults.is_empty() {
        return Ok(());
    }
    Err(listed_as(&origin.name(), Problems(faults).into()))
}

fn find_losses(planner: &Planner<'_>, options: &Options, next: &LoadedConfig) -> anyhow::Result<Losses> {
    // With --parent the operator has reviewed the active configuration, so undoing its changes needs no warning.
    if let Some(parent) = &options.parent {
        ensure!(
            planner.view.cluster_view != ClusterView::CutOff,
            Refused::cut_off("--parent cannot be checked", "")
        );
        losses::expect_parent(planner.view, parent)?;
        return Ok(Losses::default());
    }
    let name = options.origin.name();
    match options.origin {
        Origin::Disk(_, copied) => Losses::find(planner, name, copied, &next.files),
        Origin::Proposal => Losses::find(planner, name, None, &next.files),
        Origin::Log(id, _) => Ok(Losses::find(planner, name, Some(id), &next.files)?.of_others()),
    }
}

/// Whether `next` has the files of a configuration that has lost a conflict. Setting them again settles it.
fn has_lost(planner: &Planner<'_>, next: &LoadedConfig) -> bool {
    let fabric = planner.view.fabric;
    let lost = fabric.heads.lost_of(Head::CONFIG).iter();
    let mut lost = lost.filter_map(|known| fabric.settings_at(known.head.object()?).ok());
    lost.any(|settings| load(planner, &settings).is_ok_and(|config| config.files == next.files))
}
