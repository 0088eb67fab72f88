//! The plan of `image keep`: which old versions and rollouts the rules remove.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, HashSet};

use anyhow::ensure;
use fabric::heads::Heads;
use fabric::id::ObjectId;
use fabric::trust::Head;
use model::builds;

use crate::cold_start::ColdStart;
use crate::machines::Machine;
use crate::obsolete::is_orphan;
use crate::plan::{CommitAction, Decided, Outcome, Plan, Planner, Question, Refused, images, list};
use crate::publish::{Retention, Signer};
use crate::versions::{self, Version};
use crate::view::{ClusterView, View};

/// What the rules remove.
#[derive(Debug, Default)]
pub struct Retired {
    /// The versions, as `NAME@VERSION`.
    pub versions: Vec<String>,
    /// The groups that are gone, and whose finished rollouts end.
    pub rollouts: Vec<String>,
}

impl Retired {
    /// Names all of it; `None` if that is nothing.
    #[must_use]
    pub fn names(&self) -> Option<String> {
        let rollouts = self.rollouts.iter().map(|group| format!("the rollout of the former group {group}"));
        let all: Vec<String> = rollouts.chain(self.versions.iter().cloned()).collect();
        (!all.is_empty()).then(|| list(all.into_iter()))
    }
}

/// Plans a new `rule` for `image`, or for all images, with the removal that follows from it.
pub(super) fn keep(planner: &Planner<'_>, rule: Option<Retention>, image: Option<&str>) -> Decided {
    let view = planner.view;
    let Some(rule) = rule else { return Ok((Plan::nothing(), Outcome::Retired(Retired::default()))) };
    let mut signer = planner.signer()?;
    if let Some(image) = image {
        ensure!(!image.contains('@'), "--image takes the name of an image, without a version");
        let exists = builds::with_prefix(&view.fabric.heads, &format!("version/{image}/")).next().is_some();
        ensure!(exists, "there is no image `{image}`: `bootfabric image ls` lists them");
    }
    rule.sign(&mut signer, image)?;
    if rule == Retention::All {
        return Ok((Plan::new(view, signer, &[])?, Outcome::Retired(Retired::default())));
    }
    let mut rules = view.fabric.heads.clone();
    signer.publication.merge_into(&mut rules)?;
    let (plan, retired) = remove(view, signer, &rules)?;
    Ok((plan.asking(retired.names().map(Question::RemoveVersions)), Outcome::Retired(retired)))
}

/// Plans the removal of what the signed rules do not keep.
pub(super) fn after_build(planner: &Planner<'_>) -> Decided {
    let view = planner.view;
    let (plan, retired) = remove(view, planner.signer()?, &view.fabric.heads)?;
    let plan = plan.with_commit_action(CommitAction::Rule).unless_empty();
    Ok((plan.ending_with(retired.names().map(images::Note::Retired)), Outcome::Plain))
}

/// Removes unneeded versions beyond the retention `rules`, and finished rollouts of deleted groups.
fn remove(view: &View<'_>, mut signer: Signer<'_>, rules: &Heads) -> anyhow::Result<(Plan, Retired)> {
    let fabric = view.fabric;
    let choices = view.choices()?;
    let signed = fabric.heads.below(rollout::HEAD).filter(|known| known.head.target.is_some());
    let is_complete = signed.count() == choices.rollouts.len()
        && fabric.heads.object(Head::CONFIG) == Some(fabric.settings_id()?);
    ensure!(
        is_complete,
        "a rollout or the configuration has not arrived here: run `bootfabric up`, and try again"
    );
    ensure!(
        fabric.heads.lost().next().is_none(),
        "a change in conflict may need any version: see `bootfabric conflict ls`"
    );

    let all = versions::list_with(fabric, Some(choices))?;
    let mut old = beyond_rules(&all, rules);
    let mut orphans = choices.rollouts.clone();
    orphans.retain(|(scope, rollout)| is_orphan(&choices.configuration, scope, rollout));
    // The active configuration may be a mistake. What an earlier one needs stays until that has left the log.
    let mut log = Vec::new();
    if !old.is_empty() || !orphans.is_empty() {
        log = view.log()?;
        // Finished waves make their configuration the active one.
        log.extend(view.candidate()?);
    }
    orphans.retain(|(scope, rollout)| log.iter().all(|earlier| is_orphan(earlier, scope, rollout)));
    if !old.is_empty() {
        let cold_start = ColdStart::of(choices);
        let mut needs = cold_start.needs(view.moment.seconds);
        needs.extend(log.iter().flat_map(|earlier| cold_start.needs_with(earlier)));
        let mut needed = running(view)?;
        needed.extend(needs.iter().map(|need| need.release));
        // A version stays for all architectures, or goes for all.
        let labels: HashSet<String> =
            all.iter().filter(|version| needed.contains(&version.id)).map(Version::label).collect();
        old.retain(|version| !labels.contains(&version.label()));
    }

    for (scope, _) in &orphans {
        signer.head(scope.head(), None)?;
    }
    versions::sign_removal(&mut signer, Some(choices), &old)?;
    let mut versions: Vec<String> = old.iter().map(Version::label).collect();
    versions.dedup();
    let rollouts = orphans.into_iter().map(|(scope, _)| scope.into()).collect();
    Ok((Plan::new(view, signer, &[])?, Retired { versions, rollouts }))
}

/// Returns the versions that are not among the newest of their image and architecture. `all` has the newest first.
fn beyond_rules(all: &[Version], rules: &Heads) -> Vec<Version> {
    // A version must also be old by its time: an operator who was cut off gives a new build a low number.
    let mut by_time = all.to_vec();
    by_time
        .sort_by_cached_key(|version| Reverse(rules.get(&version.head()).and_then(|known| known.signed_at)));
    let old = &beyond_count(all, rules) & &beyond_count(&by_time, rules);
    all.iter().filter(|version| old.contains(&version.id)).cloned().collect()
}

fn beyond_count(newest_first: &[Version], rules: &Heads) -> BTreeSet<ObjectId> {
    let mut seen = HashMap::<(&str, &str), usize>::new();
    let mut old = BTreeSet::new();
    for version in newest_first {
        let place = seen.entry((&version.name, &version.arch)).or_default();
        *place += 1;
        if Retention::of(rules, Some(&version.name)).count().is_some_and(|count| *place > count) {
            old.insert(version.id);
        }
    }
    old
}

/// Returns the releases that machines run or boot, or ran until they stopped answering.
fn running(view: &View<'_>) -> Result<BTreeSet<ObjectId>, Refused> {
    const UNKNOWN: &str = "only a node with peers knows which versions machines run";
    match view.cluster_view {
        ClusterView::CutOff => Err(Refused::CutOff(format!("{UNKNOWN}: check this computer's link"))),
        ClusterView::NoNode => Err(Refused::NoNode(format!("{UNKNOWN}: run `bootfabric up`"))),
        ClusterView::Current | ClusterView::NoMachines => {
            Ok(view.machines.iter().filter_map(Machine::release).collect())
        }
    }
}
