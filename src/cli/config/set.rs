//! `bootfabric config set`: shows what a configuration changes, then signs and publishes it.

use std::collections::BTreeSet;

use anyhow::ensure;
use config::configuration::Configuration;
use fabric::heads::Heads;
use fabric::trust::{Head, encode_configuration};
use model::arch;
use model::builds::{self, Meant};
use model::names::split;
use operator::choice::Chooser;
use operator::publish::{Fabric, Intent, Signer};
use operator::rollouts::borrowed;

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
            && member::matches_list(fabric, &next.configuration)
            && !pins_removed_build(&fabric.heads, &next.configuration);
        if is_same {
            parent::remember(&home, path, fabric.settings_id()?);
            warn_of_conflicts(fabric);
            return Outcome::unchanged(Some(fabric), &settings, nodes);
        }
        if !target.common.json && (moved == settings || now.files != next.files) {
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
    super::super::arch::warn(target, fabric, &next.configuration)?;
    v0_1_4::warn_of_foreign_images(target, fabric, &next.configuration)?;
    let members = member::listed_members(target, fabric, &next.configuration, &mut files)?;

    let mut signer = Signer::new(fabric, &operator);
    let object = signer.object(&encode_configuration(&files)?);
    let mut draft = signer.config_draft();
    draft.builds.clear();
    if is_lost(target, fabric, next) {
        draft.intent = Intent::Settle;
    }
    for label in pins(&next.configuration) {
        draft.builds.extend(signer.builds(label, Some(Head::CONFIG))?);
    }
    let (id, signed) = signer.next_settings_with(draft, |settings| {
        settings.configuration = Some(object);
        settings.take_subnet(&moved);
    })?;
    let mut heads = fabric.heads.clone();
    for head in &signer.publication.heads {
        // Only an entry of the log can lose here.
        let _ = heads.merge(head);
    }
    for head in members {
        signer.sign(head)?;
    }
    let active = now.as_ref().map(|now| &*now.configuration);
    let note = families::check(target, fabric, &signer.publication, active, &next.configuration)?;
    let effects = now.as_ref().map(|now| {
        let old = Side { heads: &fabric.heads, settings: &settings, config: now };
        Effects::new(fabric, &old, &Side { heads: &heads, settings: &signed, config: next })
    });
    if !target.common.json {
        effects.iter().flat_map(Effects::lines).for_each(|line| eprintln!("{line}"));
    }

    if let Ok(before) = fabric.choices() {
        let after = Chooser::new(&heads, &signed, &next.configuration, borrowed(&before.rollouts));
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
    target.publish(fabric, signer.publication)?;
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

/// Returns the versions that `configuration` pins, as `NAME@VERSION`.
fn pins(configuration: &Configuration) -> BTreeSet<&str> {
    let images =
        configuration.names().map(Some).chain([None]).filter_map(|name| configuration.image_of(name));
    images.filter(|image| split(image).1.is_some()).collect()
}

/// Whether a version that `configuration` pins was removed and built again since the active one was signed.
fn pins_removed_build(heads: &Heads, configuration: &Configuration) -> bool {
    let is_removed = |label: &str, arch| {
        let (image, version) = split(label);
        builds::meant(heads, Head::CONFIG, image, version.unwrap_or_default(), arch) == Some(Meant::Removed)
    };
    pins(configuration).into_iter().any(|label| arch::ALL.into_iter().any(|arch| is_removed(label, arch)))
}
