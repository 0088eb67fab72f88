//! Says which versions the machines of an image boot, why, and how an operator changes that.
//!
//! A cohort is a set of machines that boot the same versions for the same reason. A `label` is a `NAME@VERSION`.

use config::release::find_release;
use fabric::trust::Arch;
use model::arch;
use rollout::operator::release_for_all;

use crate::choice::{Cohort, Reason};
use crate::publish::Fabric;
use crate::rollouts::Choices;

/// What the machines of one image boot, apart from orders to boot once.
#[derive(Debug)]
pub struct Outlook {
    by_arch: Vec<(Arch, Vec<Cohort>)>,
    /// Whether it covers all machines of the image, and not only a group.
    is_of_all: bool,
}

/// Returns the architectures for which `label`, a `NAME@VERSION`, exists.
pub fn architectures(fabric: &Fabric, label: &str) -> Vec<Arch> {
    arch::ALL.into_iter().filter(|arch| find_release(&fabric.heads, label, Some(*arch)).is_ok()).collect()
}

impl Outlook {
    /// Looks at the machines of `group` that have `image`, once for each of the `architectures`.
    pub fn new(choices: &Choices<'_>, image: &str, group: &str, architectures: &[Arch]) -> Self {
        let chooser = choices.chooser();
        let mut by_arch = Vec::new();
        for arch in architectures {
            let mut cohorts = chooser.cohorts(group, *arch);
            cohorts.retain(|cohort| cohort.image == image);
            by_arch.push((*arch, cohorts));
        }
        Self { by_arch, is_of_all: group == rollout::ALL }
    }

    fn cohorts(&self) -> impl Iterator<Item = &Cohort> {
        self.by_arch.iter().flat_map(|(_, cohorts)| cohorts)
    }

    /// Whether any of the machines has a version to boot.
    pub fn has_boots(&self) -> bool {
        self.cohorts().any(|cohort| !cohort.boots.is_empty())
    }

    /// Whether each of the machines boots `label`, and nothing else.
    pub fn all_boot(&self, label: &str) -> bool {
        self.cohorts().all(|cohort| cohort.boots_only(label))
    }

    /// Returns one sentence for each set of machines. `adverb` stands before the verb, and ends with a space.
    pub fn sentences(&self, adverb: &str) -> Vec<String> {
        let mut by_arch = Vec::new();
        for (arch, cohorts) in &self.by_arch {
            let is_sole = self.is_of_all && cohorts.len() == 1;
            by_arch.push((
                arch,
                cohorts.iter().map(|cohort| sentence(cohort, is_sole, adverb)).collect::<Vec<_>>(),
            ));
        }
        by_arch.dedup_by(|(_, one), (_, other)| one == other);
        let differ = by_arch.len() > 1;
        let mut all = Vec::new();
        for (arch, sentences) in by_arch {
            let prefix = if differ { format!("On {arch}: ") } else { String::new() };
            all.extend(sentences.iter().map(|sentence| format!("{prefix}{sentence}")));
        }
        all
    }

    /// Says how to give `label` to the machines that boot something else.
    pub fn remedies(&self, label: &str) -> Vec<String> {
        let mut has_rollout = false;
        let mut needs_release = false;
        let mut remedies = Vec::new();
        for cohort in self.cohorts().filter(|cohort| !cohort.boots_only(label)) {
            match cohort.boots.last().map(|boot| &boot.reason) {
                Some(Reason::Rollout { .. }) => has_rollout = true,
                Some(Reason::Pinned) => {
                    let remedy = format!("For {}, change `image` in the configuration.", cohort.names());
                    if !remedies.contains(&remedy) {
                        remedies.push(remedy);
                    }
                }
                Some(Reason::Order | Reason::Released) | None => needs_release = true,
            }
        }
        if has_rollout {
            remedies.insert(0, format!("To change that for all machines: {}", release_for_all(label)));
        } else if needs_release {
            remedies.insert(0, format!("To change that: bootfabric image release {label}"));
        }
        remedies
    }

    /// Whether some machines boot another version than `label`, and are not pinned to that version.
    pub fn could_roll_out(&self, label: &str) -> bool {
        let others = self.cohorts().filter(|cohort| !cohort.boots_only(label));
        others.filter_map(|cohort| cohort.boots.last()).any(|boot| boot.reason != Reason::Pinned)
    }

    /// Says what the machines boot and the remedies; nothing if all of them boot `label`.
    pub fn unless_all_boot(&self, label: &str) -> Vec<String> {
        if self.all_boot(label) {
            return Vec::new();
        }
        [self.sentences(""), self.remedies(label)].concat()
    }
}

fn sentence(cohort: &Cohort, is_sole: bool, adverb: &str) -> String {
    let who = if is_sole { "Machines".to_owned() } else { cohort.names() };
    let is_one = !is_sole && !cohort.unlisted && cohort.machines.len() == 1;
    let Some(last) = cohort.boots.last() else {
        return format!(
            "{who} {} no version of `{}` to boot.",
            if is_one { "has" } else { "have" },
            cohort.image
        );
    };
    let images: Vec<&str> = cohort.boots.iter().map(|boot| boot.image.as_str()).collect();
    format!(
        "{who} {adverb}{} {} ({}).",
        if is_one { "boots" } else { "boot" },
        images.join(" or "),
        last.reason
    )
}
