//! `bootfabric config set`: shows what a configuration changes, then signs and publishes it.

use anyhow::ensure;
use config::list::Secret;
use fabric::trust::Head;
use operator::plan::configure::{self, Configured, Request};
use operator::publish::Fabric;

use super::super::compat::{v0_1_1, v0_1_4};
use super::super::output::{confirm, has_terminal};
use super::super::target::{TargetArgs, warn_of_conflicts};
use super::super::{families, member, owners};
use super::effects::{Effects, Side};
use super::load::{Checked, listed, warn};
use super::{
    FileArgs, LoadedConfig, Outcome, SetArgs, encrypted, fixed_addresses, http_port, parent, print, subnet,
    too_old,
};

/// Runs the command, and leaves it to the caller to print the outcome.
pub(super) fn run(args: &SetArgs) -> anyhow::Result<Outcome> {
    let FileArgs { path, checks, target } = &args.files;
    let fabric = target.open()?;
    let settings = subnet::assume(fabric.settings()?, args.subnet)?;
    let next = Checked::read(path, &args.secrets, Some(&fabric), &settings, *checks);
    let next = next.map_err(|error| listed(path, error))?;
    let findings = next.faults(Some(&fabric), &settings);
    warn("note", &findings.notes);
    warn("warning", &findings.problems);
    sign(args, &fabric, &next.loaded)
}

/// Shows the changes, asks for confirmation, then signs and publishes the configuration.
fn sign(args: &SetArgs, fabric: &Fabric, next: &LoadedConfig) -> anyhow::Result<Outcome> {
    let FileArgs { path, target, .. } = &args.files;
    let settings = fabric.settings()?;
    let home = target.home()?;
    let nodes = next.configuration.len();
    let operator = home.operator()?;
    encrypted::refuse_exposure(target, fabric, next)?;
    let encryption = encrypted::encrypt(target, fabric, &operator, next)?;
    // This version may be unable to read the active configuration; then no changes are shown.
    let now = LoadedConfig::of(target, fabric, &settings).ok();
    let moved = subnet::follow(&settings, &next.configuration)?;
    if let Some(now) = &now {
        let is_same = now.files == next.files
            && moved == settings
            && !encryption.is_changed
            && fabric
                .choices()
                .is_ok_and(|active| configure::is_in_force(&fabric.heads, &active.configuration));
        // Machines take the same settings under a new generation as the request.
        ensure!(
            is_same || !args.retry,
            "--retry needs the active configuration: set these files without it first"
        );
        if is_same && !args.retry {
            parent::remember(&home, path, fabric.settings_id()?);
            warn_of_conflicts(fabric);
            return Outcome::unchanged(Some(fabric), &settings, nodes);
        }
        if !target.common.json && !args.retry && (moved == settings || now.files != next.files) {
            print_changes(now, next, encryption.is_changed)?;
        }
        fixed_addresses::warn(target, fabric, &now.configuration, &next.configuration);
        if !now.configuration.allows_strangers() && next.configuration.allows_strangers() {
            eprintln!(
                "Warning: without `strangers = \"no\"`, nodes boot every computer that boots from their network."
            );
        }
    }
    // With --parent the operator has reviewed the active configuration, so undoing its changes needs no warning.
    let losses = if let Some(parent) = &args.parent {
        target.require_contact("--parent cannot be checked", "")?;
        parent::expect(fabric, parent)?;
        parent::Losses::default()
    } else {
        parent::Losses::find(target, fabric, path, &next.files)?
    };
    let mut files = too_old::signable(target, fabric, &next.files, &next.configuration)?;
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
        allowed: &args.allow.harms,
    };
    let Configured { plan, id, settings: signed, memberships } = configure::set(&view, &operator, request)?;
    member::describe_list(target, fabric, &next.configuration, &memberships)?;
    let note = families::check(target, &view, &plan)?;
    let effects = now.as_ref().zip(plan.after.as_ref()).map(|(now, after)| {
        let old = Side { heads: &fabric.heads, settings: &settings, config: now };
        Effects::new(fabric, &old, &Side { heads: &after.heads, settings: &signed, config: next })
    });
    if !target.common.json {
        effects.iter().flat_map(Effects::lines).for_each(|line| eprintln!("{line}"));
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

    let undoes = losses.warn(path);
    if args.no_undo {
        losses.refuse_others(settings.generation)?;
    }
    let question = if undoes { "Undo these changes, and sign it?" } else { "Sign it?" };
    // `--yes` was typed before the warning, so it is no answer to it.
    let asks = !args.yes || (undoes && has_terminal());
    ensure!(!asks || confirm(question)?, "nothing was changed");
    target.carry_out(fabric, plan)?;
    if let Some(note) = note {
        eprintln!("{note}");
    }
    parent::remember(&home, path, id);
    Ok(Outcome {
        generation: signed.generation,
        id: Some(id),
        set: true,
        nodes,
        undone: losses.undone,
        effects,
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
        print::difference(&changes, std::io::stderr().lock())?;
    } else if is_encrypted_again {
        eprintln!("the settings stay the same, and files are encrypted again");
    } else if now.files == next.files {
        eprintln!("the settings stay the same, and the listed members and pinned versions are signed again");
    } else {
        eprintln!("the settings stay the same, and only their text changes");
    }
    Ok(())
}
