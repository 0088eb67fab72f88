//! Finds the machines to which a change gives other versions. Only x86-64 has shims, so only that counts.

use std::collections::{BTreeMap, HashMap};

use fabric::heads::Heads;
use fabric::id::ObjectId;
use fabric::trust::Arch;
use model::builds;
use model::foreign::once;
use model::names::{split, version_of};

use crate::choice::{Chooser, Cohort, resolve_release};

/// Versions, each with its `NAME@VERSION`.
pub(super) type Versions = BTreeMap<ObjectId, String>;

/// The versions that a machine may boot before a change, and after it.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Move {
    pub(super) old: Versions,
    pub(super) new: Versions,
}

/// What each machine may boot. `None` stands for those that are not listed.
#[derive(Default)]
pub(super) struct Boots(BTreeMap<Option<String>, Versions>);

impl Boots {
    pub(super) fn of(chooser: &Chooser<'_>) -> Self {
        let mut boots = BTreeMap::new();
        for cohort in chooser.cohorts(rollout::ALL, Arch::X86_64) {
            let versions: Versions =
                cohort.boots.into_iter().filter_map(|boot| Some((boot.release?, boot.image))).collect();
            for machine in cohort.machines.into_iter().map(Some).chain(cohort.unlisted.then_some(None)) {
                boots.insert(machine, versions.clone());
            }
        }
        Self(boots)
    }

    fn versions(&self, machine: Option<&str>) -> Versions {
        let own = self.0.get(&machine.map(str::to_owned));
        own.or_else(|| self.0.get(&None)).cloned().unwrap_or_default()
    }

    /// Adds the orders to boot once that are new in `after`.
    pub(super) fn add_orders(&mut self, before: &Heads, after: &Heads, now: Option<u64>) {
        let known = once::signed(before, now);
        let listed: HashMap<String, String> =
            self.0.keys().flatten().map(|name| (once::head(name), name.clone())).collect();
        for (head, order) in once::signed(after, now) {
            if known.get(&head) != Some(&order)
                && let Ok(release) = resolve_release(after, &head, &order.image, Arch::X86_64)
            {
                let name = listed.get(&head).map_or(head.trim_start_matches(once::HEAD), String::as_str);
                let mut versions = self.versions(Some(name));
                versions.insert(release, order.image);
                self.0.insert(Some(name.to_owned()), versions);
            }
        }
    }

    /// Adds each version that is new in `after` for the machines of its image, so that its build already warns.
    pub(super) fn add_versions(&mut self, before: &Heads, after: &Heads) {
        for (head, release, new) in all_versions(after) {
            if before.object(head) == after.object(head) {
                continue;
            }
            for versions in self.0.values_mut() {
                if versions.values().any(|label| split(label).0 == split(&new).0) {
                    versions.insert(release, new.clone());
                }
            }
        }
    }

    /// Groups the machines whose versions differ in `after`.
    pub(super) fn moves_to(&self, after: &Self) -> BTreeMap<Move, Cohort> {
        let mut moves = BTreeMap::<Move, Cohort>::new();
        let removed = self.0.keys().filter(|machine| !after.0.contains_key(machine));
        for machine in after.0.keys().chain(removed) {
            let old = self.versions(machine.as_deref());
            let new = after.versions(machine.as_deref());
            if new.is_empty() || old.keys().eq(new.keys()) {
                continue;
            }
            let cohort = moves.entry(Move { old, new }).or_default();
            cohort.machines.extend(machine.clone());
            cohort.unlisted |= machine.is_none();
        }
        moves
    }
}

/// Returns the versions for x86-64: the name of the head, the release, and `NAME@VERSION`.
pub(super) fn all_versions(heads: &Heads) -> impl Iterator<Item = (&str, ObjectId, String)> {
    builds::with_prefix(heads, "version/").filter_map(|(known, release, version)| {
        let (image, _, arch) = version_of(&known.head)?;
        (arch == Arch::X86_64.to_string())
            .then(|| (known.head.name.as_str(), release, format!("{image}@{version}")))
    })
}
