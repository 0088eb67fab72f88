//! `bootfabric config set`: shows what a configuration changes, then signs and publishes it.

use std::path::Path;

use anyhow::{Context, ensure};
use config::configuration::folder::Folder;
use config::configuration::{Problem, Problems};
use config::list::Secret;
use fabric::id::ObjectId;
use fabric::trust::{Head, Settings};
use operator::plan::Harm;
use operator::plan::configure::{self, Configured, Request};
use operator::publish::Fabric;

use super::super::compat::{editions, v0_1_1, v0_1_4};
use super::super::output::{confirm, has_terminal};
use super::super::target::{TargetArgs, warn_of_conflicts};
use super::super::{approval, families, member, owners};
use super::effects::{Effects, Side};
use super::load::{CheckArgs, Checked, listed_as, warn};
use super::waves::{self, WaveArgs};
use super::{
    FileArgs, LoadedConfig, Outcome, SetArgs, encrypted, http_port, parent, print, proposed, site_server,
    subnet,
};

/// Where the files to sign come from.
#[derive(Clone, Copy)]
pub(super) enum Origin<'a> {
    /// The operator's file or directory.
    Disk(&'a Path),
    /// Earlier settings, and their id.
    Log(ObjectId, &'a Settings),
    /// The proposal that this process approves.
    Proposal,
}

impl Origin<'_> {
    /// Returns what messages call the files.
    pub(super) fn name(self) -> String {
        match self {
            Self::Disk(path) => path.display().to_string(),
            Self::Log(_, earlier) => format!("configuration {}", earlier.generation),
            Self::Proposal => "the proposal".to_owned(),
        }
    }

    /// Returns the `active` settings with the subnet and the pool that belong to the files.
    pub(super) fn settings(self, active: &Settings) -> Settings {
        let mut settings = active.clone();
        if let Self::Log(_, earlier) = self {
            settings.take_subnet(earlier);
        }
        settings
    }
}

/// What the operator has said about a change.
pub(super) struct Options<'a> {
    pub(super) target: &'a TargetArgs,
    pub(super) origin: Origin<'a>,
    pub(super) yes: bool,
    pub(super) parent: Option<&'a str>,
    pub(super) no_undo: bool,
    pub(super) retry: bool,
    pub(super) allowed: &'a [Harm],
    pub(super) waves: Option<&'a WaveArgs>,
}

/// Runs the command, and leaves it to the caller to print the outcome.
pub(super) fn run(args: &SetArgs, waves: Option<&WaveArgs>) -> anyhow::Result<Outcome> {
    waves.map_or(Ok(()), WaveArgs::check)?;
    let FileArgs { path, checks, target } = &args.files;
    let fabric = target.open()?;
    let settings = subnet::assume(fabric.settings()?, args.subnet)?;
    let (origin, next) = match approval::current().and_then(|approval| approval.files.as_ref()) {
        Some(files) => (Origin::Proposal, proposed::read(args, files, &fabric, &settings)),
        None => (Origin::Disk(path), Checked::read(path, &args.secrets, Some(&fabric), &settings, *checks)),
    };
    let next = next.map_err(|error| listed_as(&origin.name(), error))?;
    let options = Options {
        target,
        origin,
        yes: args.yes,
        parent: args.parent.as_deref(),
        no_undo: args.no_undo,
        retry: args.retry,
        allowed: &args.allow.harms,
        waves,
    };
    apply(&options, &fabric, &settings, &next)
}

/// Warns of the faults of `next`, which was read with `settings`, and signs it.
pub(super) fn apply(
    options: &Options<'_>,
    fabric: &Fabric,
    settings: &Settings,
    next: &Checked,
) -> anyhow::Result<Outcome> {
    let findings = next.faults(Some(fabric), settings);
    warn("note", &findings.notes);
    // Nobody reads a warning there, and the proposer lacks the images for `config check`.
    if approval::policy().is_some() {
        let new = without_active_faults(options.target, fabric, findings.problems.clone())?;
        if !new.is_empty() {
            return Err(listed_as(&options.origin.name(), Problems(new).into()));
        }
    }
    warn("warning", &findings.problems);
    sign(options, fabric, next)
}

/// Leaves out the `problems` that the active configuration has too. A proposer may be unable to correct those.
fn without_active_faults(
    target: &TargetArgs,
    fabric: &Fabric,
    mut problems: Vec<Problem>,
) -> anyhow::Result<Vec<Problem>> {
    if problems.is_empty() {
        return Ok(problems);
    }
    let settings = fabric.settings()?;
    let folder = Folder::of_signed(LoadedConfig::of(target, fabric, &settings)?.files);
    if let Ok(active) = Checked::of(folder, Some(fabric), &settings, CheckArgs::PREVIEW) {
        let known = active.faults(Some(fabric), &settings).problems;
        problems.retain(|new| !known.iter().any(|old| old.field == new.field && old.why == new.why));
    }
    Ok(problems)
}

/// Shows the changes, asks for confirmation, then signs and publishes the configuration.
fn sign(options: &Options<'_>, fabric: &Fabric, checked: &Checked) -> anyhow::Result<Outcome> {
    let next = &checked.loaded;
    let Options { target, origin, .. } = *options;
    let settings = fabric.settings()?;
    let home = target.home()?;
    let remember = |id| {
        if let Origin::Disk(path) = origin {
            parent::remember(&home, path, id);
        }
    };
    let nodes = next.configuration.len();
    let operator = home.operator()?;
    encrypted::refuse_exposure(target, fabric, next)?;
    let encryption = encrypted::encrypt(target, fabric, &operator, next)?;
    // This version may be unable to read the active configuration; then no changes are shown.
    let now = LoadedConfig::of(target, fabric, &settings).ok();
    let moved = subnet::follow(&settings, &origin.settings(&settings), &next.configuration)?;
    if let Some(now) = &now {
        let is_same = now.files == next.files
            && moved == settings
            && !encryption.is_changed
            && fabric
                .choices()
                .is_ok_and(|active| configure::is_in_force(&fabric.heads, &active.configuration));
        // Machines take the same settings under a new generation as the request.
        ensure!(
            is_same || !options.retry,
            "--retry needs the active configuration: set these files without it first"
        );
        if is_same && !options.retry {
            remember(fabric.settings_id()?);
            warn_of_conflicts(fabric);
            let waves = fabric.pending_waves().map(|_| waves::take_back(options, fabric)).transpose()?;
            return Ok(Outcome { waves, ..Outcome::unchanged(Some(fabric), &settings, nodes)? });
        }
        if !target.common.json && !options.retry && (moved == settings || now.files != next.files) {
            print_changes(now, next, encryption.is_changed)?;
        }
        site_server::warn(target, fabric, &now.configuration, &next.configuration);
        if !now.configuration.allows_strangers() && next.configuration.allows_strangers() {
            eprintln!(
                "Warning: without `strangers = \"no\"`, nodes boot every computer that boots from their network."
            );
        }
    }
    // With --parent the operator has reviewed the active configuration, so undoing its changes needs no warning.
    let losses = if let Some(parent) = options.parent {
        target.require_contact("--parent cannot be checked", "")?;
        parent::expect(fabric, parent)?;
        parent::Losses::default()
    } else {
        match origin {
            Origin::Disk(path) => parent::Losses::find(target, fabric, home.copy_at(path), &next.files)?,
            Origin::Proposal => parent::Losses::find(target, fabric, None, &next.files)?,
            Origin::Log(id, _) => parent::Losses::find(target, fabric, Some(id), &next.files)?.of_others(),
        }
    };
    let mut files = editions::signable(target, fabric, &next.files, &next.configuration)?;
    files.extend(encryption.files);
    http_port::warn(fabric, &next.configuration)?;
    v0_1_1::warn_of_templates(target, fabric, &next.configuration)?;
    v0_1_4::warn_of_foreign_images(target, fabric, &next.configuration)?;

    let view = target.view(fabric)?;
    let request = Request {
        files,
        configuration: next.configuration.clone(),
        subnet: &moved,
        settles: is_lost(target, fabric, next),
        new_secret: Secret::generate()?,
        allowed: options.allowed,
    };
    let configured = configure::set(&view, &operator, request)?;
    let Configured { plan, settings: signed, memberships, .. } = &configured;
    member::describe_list(target, fabric, &next.configuration, memberships)?;
    let note = families::check(target, &view, plan)?;
    let effects = now.as_ref().zip(plan.after.as_ref()).map(|(now, after)| {
        let old = Side { heads: &fabric.heads, settings: &settings, config: now };
        let new = Side { heads: &after.heads, settings: signed, config: next };
        Effects::new(fabric, &old, &new, &checked.roots, checked.is_thorough)
    });
    if !target.common.json {
        let lines = effects.iter().flat_map(|effects| effects.lines(options.waves.is_some()));
        lines.for_each(|line| eprintln!("{line}"));
    }
    target.announce(&plan.effects);

    if let (Ok(before), Some(after)) = (view.choices(), &plan.after) {
        let after = after.chooser();
        target.warn_once(super::super::boot_warnings::preview(fabric, &after));
        match owners::problems(fabric, &before.configuration, &before.chooser(), &after) {
            Ok(problems) => {
                for problem in problems {
                    eprintln!(
                        "Warning: {problem} Ignore this if those machines have never run that version."
                    );
                }
            }
            Err(error) => eprintln!("Warning: the owners of kept data are not checked: {error:#}"),
        }
    }

    let mut in_waves = None;
    if let Some(args) = options.waves {
        let now = now.as_ref().context("this program is too old for the active configuration: update it")?;
        in_waves = args.plan(options, &view, [now, next], &configured)?;
    }
    waves::warn_of_pending(options, &view, in_waves.is_none())?;
    let undoes = losses.warn(&origin.name());
    if options.no_undo {
        losses.refuse_others(settings.generation)?;
    }
    let question = if undoes { "Undo these changes, and sign it?" } else { "Sign it?" };
    // `--yes` was typed before the warning, so it is no answer to it.
    let asks = !options.yes || (undoes && has_terminal());
    ensure!(!asks || confirm(question)?, "nothing was changed");
    let Configured { plan, id, settings: signed, .. } = configured;
    let (plan, mut waves) = match in_waves {
        Some((plan, waves)) => (plan, Some(waves)),
        None => (plan, None),
    };
    target.carry_out(fabric, plan)?;
    remember(id);
    if let Some((args, waves)) = options.waves.zip(waves.as_mut()) {
        args.follow(options, waves)?;
    }
    if let Some(note) = note {
        eprintln!("{note}");
    }
    Ok(Outcome {
        generation: signed.generation,
        id: Some(id),
        set: waves.as_ref().is_none_or(|waves| waves.done),
        waves,
        nodes,
        undone: losses.undone,
        effects,
        restored: None,
    })
}

/// Whether `next` has the files of a configuration that has lost a conflict. Setting them again settles it.
fn is_lost(target: &TargetArgs, fabric: &Fabric, next: &LoadedConfig) -> bool {
    let lost = fabric.heads.lost_of(Head::CONFIG).iter();
    let mut lost = lost.filter_map(|known| fabric.settings_at(known.head.object()?).ok());
    lost.any(|settings| LoadedConfig::of(target, fabric, &settings).is_ok_and(|it| it.files == next.files))
}

fn print_changes(now: &LoadedConfig, next: &LoadedConfig, is_encrypted_again: bool) -> anyhow::Result<()> {
    let changes = now.changes_to(next);
    if !changes.fields.is_empty() || !changes.files.is_empty() {
        if approval::current().is_some_and(|approval| approval.policy.is_none()) {
            print::in_full(&changes, &now.files, &next.files, std::io::stderr().lock())?;
        } else {
            print::difference(&changes, std::io::stderr().lock())?;
        }
    } else if is_encrypted_again {
        eprintln!("the settings stay the same, and files are encrypted again");
    } else if now.files == next.files {
        eprintln!("the settings stay the same, and the listed members and pinned versions are signed again");
    } else {
        eprintln!("the settings stay the same, and only their text changes");
    }
    Ok(())
}
