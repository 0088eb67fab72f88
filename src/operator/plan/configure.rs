//! Signs the heads of `config set`: the settings, the builds of pinned versions, and the memberships of listed machines.
//!
//! "The list" means `admit = "listed"`: listed machines are members, with keys that derive from a secret in the configuration.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use config::configuration::Configuration;
use config::list::{self, Secret};
use fabric::heads::Heads;
use fabric::id::ObjectId;
use fabric::trust::{Build, ConfigurationFiles, Head, Operator, Settings, encode_configuration};
use model::arch;
use model::builds::{self, BuildLookup};
use model::names::split;

use super::known::{Acceptance, Since, accept_running};
use super::succession::Succession;
use super::{Harm, Plan, Planner, admission};
use crate::publish::{Draft, Intent, Signer};
use crate::revoked;
use crate::rollouts::{Choices, supersede_waves};
use crate::view::View;

/// A configuration to set.
pub(super) struct Request<'a> {
    /// The configuration's files as they are signed, without the secret of the list.
    pub(super) files: ConfigurationFiles,
    /// What the files say.
    pub(super) configuration: Arc<Configuration>,
    /// Settings with the fabric's own subnet as it is to be.
    pub(super) subnet: &'a Settings,
    /// The settings that first had these files, if they are the active ones. The history then skips those in between.
    pub(super) first_signed: Option<ObjectId>,
    /// Whether these files have lost a conflict. Setting them again settles it.
    pub(super) settles: bool,
    /// The harms that the operator has allowed.
    pub(super) allowed: &'a [Harm],
    /// The changes of marks and rollouts that follow from renamed machines and groups, and from replaced hardware.
    pub(super) succession: &'a Succession,
}

/// The plan for a new configuration.
#[derive(Debug)]
pub(super) struct Signed {
    /// The plan.
    pub(super) plan: Plan,
    /// The id of the new settings.
    pub(super) id: ObjectId,
    /// The new settings.
    pub(super) settings: Settings,
    /// The memberships that it signs or withdraws.
    pub(super) memberships: Vec<Head>,
    /// What it changes about vouchers.
    pub(super) notes: Vec<admission::Note>,
    /// The running machines that it accepts.
    pub(super) acceptance: Acceptance,
}

/// Plans `config set`.
///
/// # Errors
/// If the change does a harm that is not allowed, or its subject is in conflict.
pub(super) fn set(view: &View<'_>, operator: &Operator, request: Request<'_>) -> anyhow::Result<Signed> {
    let Request { mut files, configuration, subnet, first_signed, settles, allowed, succession } = request;
    let mut secret = None;
    if configuration.admits_listed() {
        secret = Some(lasting_secret(view)?.map_or_else(|| view.lookups.new_secret(), Ok)?);
    }
    if let Some(secret) = &secret {
        secret.add_to(&mut files);
    }
    let mut signer = view.signer(operator);
    let object = signer.object(&encode_configuration(&files)?);
    let mut draft = head_for(view, &mut signer, &configuration)?;
    if settles {
        draft.intent = Intent::Settle;
    }
    let (id, settings) = signer.next_settings_with(draft, |settings| {
        settings.configuration = Some(object);
        settings.take_subnet(subnet);
        settings.previous = first_signed.or(settings.previous);
    })?;
    let memberships = follow_list(view, &mut signer, &configuration, secret.as_ref())?;
    let notes = admission::follow(view, &mut signer, &configuration)?;
    succession.sign(&mut signer)?;
    // The configuration and its waves have one conflict.
    if settles && !view.fabric.heads.lost_of(&crate::waves::head()).is_empty() {
        crate::conflicts::settle_waves(&mut signer, None, &view.rollouts)?;
    } else {
        supersede_waves(&mut signer, &succession.retired)?;
    }
    let acceptance = accept_running(view, &mut signer, Some(Arc::clone(&configuration)), Since::Present)?;
    let plan = Plan::with(view, signer, Some(configuration), allowed)?;
    Ok(Signed { plan, id, settings, memberships, notes, acceptance })
}

/// Makes the `proposed` settings active, with all that [`set`] would have signed beside them.
pub(super) fn adopt(
    planner: &Planner<'_>,
    signer: &mut Signer<'_>,
    proposed: &Settings,
) -> anyhow::Result<Succession> {
    let view = planner.view;
    let configuration = view.fabric.configuration(proposed)?;
    let draft = head_for(view, signer, &configuration)?;
    signer.sign_settings(proposed, draft)?;
    follow_list(view, signer, &configuration, Secret::of(&configuration).as_ref())?;
    admission::follow(view, signer, &configuration)?;
    let succession = Succession::to(&configuration, view, planner.author.policy());
    succession.sign(signer)?;
    Ok(succession)
}

/// Returns the head for settings with this `configuration`, without its target. It names the builds of pinned versions.
fn head_for(
    view: &View<'_>,
    signer: &mut Signer<'_>,
    configuration: &Configuration,
) -> anyhow::Result<Draft> {
    let mut draft = signer.config_draft();
    draft.builds.clear();
    for label in pins(configuration) {
        draft.builds.extend(signer.builds(label, Some(Head::CONFIG))?);
    }
    for build in renamed_builds_of_log(view)? {
        if !draft.builds.contains(&build) {
            draft.builds.push(build);
        }
    }
    Ok(draft)
}

/// Signs the memberships that the list of `next` changes, and returns their heads.
fn follow_list(
    view: &View<'_>,
    signer: &mut Signer<'_>,
    next: &Configuration,
    secret: Option<&Secret>,
) -> anyhow::Result<Vec<Head>> {
    let mut memberships = Vec::new();
    for draft in list_changes(view, next, secret)? {
        memberships.push(draft.head.clone());
        signer.sign_draft(draft)?;
    }
    Ok(memberships)
}

/// Whether setting the active `configuration` again would change nothing.
///
/// A conflict or an older program can leave the memberships behind, and a pinned version may have been built again.
#[must_use]
pub fn is_in_force(heads: &Heads, configuration: &Configuration) -> bool {
    matches_list(heads, configuration) && !pins_removed_build(heads, configuration)
}

/// Whether the memberships are those of the active `configuration`.
#[must_use]
pub fn matches_list(heads: &Heads, configuration: &Configuration) -> bool {
    let secret = Secret::of(configuration);
    secret.is_some() == configuration.admits_listed()
        && admission::matches(heads, configuration)
        && list::changes(heads, configuration, secret.as_ref()).is_ok_and(|changes| changes.is_empty())
}

/// Signs the memberships for the configuration that `signer` has kept in a conflict.
///
/// The other configuration may have withdrawn some, which is no conflict by itself.
pub(super) fn repair_list(view: &View<'_>, signer: &mut Signer<'_>) -> anyhow::Result<()> {
    let Ok(kept) = Choices::after(view.fabric, view.choices().ok(), &signer.publication, None) else {
        return Ok(());
    };
    let secret = Secret::of(&kept.configuration);
    for draft in list_changes(view, &kept.configuration, secret.as_ref())? {
        // A membership in conflict follows the change that an operator keeps for it.
        if view.fabric.heads.lost_of(&draft.head.name).is_empty() {
            signer.sign_draft(draft)?;
        }
    }
    if view.fabric.heads.lost_of(Head::ADMISSION_KEY).is_empty() {
        admission::follow(view, signer, &kept.configuration)?;
    }
    Ok(())
}

/// Returns the list's secret: the active one, or the one from before an empty configuration dropped it.
///
/// A configuration that lists machines and does not admit them ends the secret. That is how an operator replaces all keys.
fn lasting_secret(view: &View<'_>) -> anyhow::Result<Option<Secret>> {
    let Ok(active) = view.choices() else { return Ok(None) };
    if let Some(secret) = Secret::of(&active.configuration) {
        return Ok(Some(secret));
    }
    let log = view.log()?;
    let mut newest_first = [&active.configuration].into_iter().chain(&log);
    Ok(newest_first
        .find(|configuration| configuration.admits_listed() || !list::machines(configuration).is_empty())
        .and_then(|configuration| Secret::of(configuration)))
}

/// Returns the heads that make the memberships match the list of `next`.
fn list_changes(
    view: &View<'_>,
    next: &Configuration,
    secret: Option<&Secret>,
) -> anyhow::Result<Vec<Draft>> {
    let heads = &view.fabric.heads;
    let mut drafts = Vec::new();
    let mut returning = None;
    for head in list::changes(heads, next, secret)? {
        let mut draft = Draft::from(head.clone());
        match head.membership() {
            // The withdrawal records the key's generation, so that listing the machine again can restore the same key.
            Some((_, None)) => draft.number = heads.get(&head.name).map_or(0, list::key_generation),
            Some((member, Some(_))) => {
                let earlier = secret.and_then(|secret| secret.restored(heads, member));
                if let Some((node, generation)) =
                    earlier.filter(|(node, _)| !revoked::is_revoked(heads, *node))
                {
                    if returning.is_none() {
                        returning = Some(with_same_hardware(view, next)?);
                    }
                    if returning.as_ref().is_some_and(|all| all.contains(member)) {
                        draft.head.target = Some(node.0);
                        draft.number = generation;
                    }
                }
            }
            None => {}
        }
        drafts.push(draft);
    }
    Ok(drafts)
}

/// Returns the members of `next` that have the same hardware as when the list last admitted them.
fn with_same_hardware(view: &View<'_>, next: &Configuration) -> anyhow::Result<BTreeSet<String>> {
    let mut earlier = HashMap::new();
    for configuration in view.log()?.iter().rev().filter(|configuration| configuration.admits_listed()) {
        let admitted: HashSet<String> =
            list::machines(configuration).into_iter().map(list::member_name).collect();
        earlier.extend(
            list::hardware(configuration).into_iter().filter(|(member, _)| admitted.contains(member)),
        );
    }
    let same =
        list::hardware(next).into_iter().filter(|(member, hardware)| earlier.get(member) == Some(hardware));
    Ok(same.map(|(member, _)| member).collect())
}

/// Returns the versions that `configuration` pins, as `NAME@VERSION`.
fn pins(configuration: &Configuration) -> BTreeSet<&str> {
    let images =
        configuration.names().map(Some).chain([None]).filter_map(|name| configuration.image_of(name));
    images.filter(|image| split(image).1.is_some()).collect()
}

/// Returns the builds that pins in `config log` meant, and that have lost their names in a conflict.
///
/// The head of each configuration passes them on, so that the earlier files get the same builds again.
fn renamed_builds_of_log(view: &View<'_>) -> anyhow::Result<Vec<Build>> {
    let heads = &view.fabric.heads;
    let mut renamed = Vec::new();
    // Reading the log is slow in a large fabric.
    let mut versions = builds::with_prefix(heads, "version/");
    if versions.all(|(_, release, version)| builds::plain(&version, release) == version) {
        return Ok(renamed);
    }
    let log = view.log()?;
    let active = view.choices().ok().map(|choices| &choices.configuration);
    for label in active.into_iter().chain(&log).flat_map(|configuration| pins(configuration)) {
        let (image, Some(version)) = split(label) else { continue };
        for arch in arch::ALL {
            if let Some(BuildLookup::Release(release)) =
                builds::look_up(heads, Head::CONFIG, image, version, arch)
                && builds::find(heads, image, version, arch) != Some(release)
            {
                renamed.push(Build::new(&Head::version(image, version, arch), release));
            }
        }
    }
    Ok(renamed)
}

/// Whether a version that `configuration` pins was removed and built again since the active one was signed.
fn pins_removed_build(heads: &Heads, configuration: &Configuration) -> bool {
    let is_removed = |label: &str, arch| {
        let (image, version) = split(label);
        builds::look_up(heads, Head::CONFIG, image, version.unwrap_or_default(), arch)
            == Some(BuildLookup::Removed)
    };
    pins(configuration).into_iter().any(|label| arch::ALL.into_iter().any(|arch| is_removed(label, arch)))
}
