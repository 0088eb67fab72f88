//! Says which versions the machines of an image boot, why, and how an operator changes that.

use config::release::find_release;
use fabric::trust::Arch;
use model::arch;
use operator::choice::{Reason, Share};
use operator::publish::Fabric;
use operator::rollouts::Choices;
use rollout::operator::release_for_all;

/// What the machines of one image boot, apart from orders to boot once.
pub(super) struct Outlook {
    by_arch: Vec<(Arch, Vec<Share>)>,
    /// Whether it covers all machines of the image, and not only a group.
    is_of_all: bool,
}

/// Returns the architectures for which `label`, a `NAME@VERSION`, exists.
pub(super) fn architectures(fabric: &Fabric, label: &str) -> Vec<Arch> {
    arch::ALL.into_iter().filter(|arch| find_release(&fabric.heads, label, Some(*arch)).is_ok()).collect()
}

impl Outlook {
    /// Looks at the machines of `group` that have `image`, once for each of the `architectures`.
    pub(super) fn new(choices: &Choices<'_>, image: &str, group: &str, architectures: &[Arch]) -> Self {
        let chooser = choices.chooser();
        let mut by_arch = Vec::new();
        for arch in architectures {
            let mut shares = chooser.shares(group, *arch);
            shares.retain(|share| share.image == image);
            by_arch.push((*arch, shares));
        }
        Self { by_arch, is_of_all: group == rollout::ALL }
    }

    fn shares(&self) -> impl Iterator<Item = &Share> {
        self.by_arch.iter().flat_map(|(_, shares)| shares)
    }

    /// Whether any of the machines has a version to boot.
    pub(super) fn has_boots(&self) -> bool {
        self.shares().any(|share| !share.boots.is_empty())
    }

    /// Whether each of the machines boots `label`, and nothing else.
    pub(super) fn all_boot(&self, label: &str) -> bool {
        self.shares().all(|share| share.boots_only(label))
    }

    /// Returns one sentence for each set of machines. `adverb` stands before the verb, and ends with a space.
    pub(super) fn sentences(&self, adverb: &str) -> Vec<String> {
        let mut by_arch = Vec::new();
        for (arch, shares) in &self.by_arch {
            let is_sole = self.is_of_all && shares.len() == 1;
            by_arch.push((
                arch,
                shares.iter().map(|share| sentence(share, is_sole, adverb)).collect::<Vec<_>>(),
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
    pub(super) fn remedies(&self, label: &str) -> Vec<String> {
        let mut has_rollout = false;
        let mut needs_release = false;
        let mut remedies = Vec::new();
        for share in self.shares().filter(|share| !share.boots_only(label)) {
            match share.boots.last().map(|boot| &boot.reason) {
                Some(Reason::Rollout { .. }) => has_rollout = true,
                Some(Reason::Pinned) => {
                    let remedy = format!("For {}, change `image` in the configuration.", share.names());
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

    /// Prints what the machines boot and the remedies, unless all of them boot `label`.
    pub(super) fn print_unless_all_boot(&self, label: &str) {
        if !self.all_boot(label) {
            for line in self.sentences("").into_iter().chain(self.remedies(label)) {
                eprintln!("{line}");
            }
        }
    }
}

fn sentence(share: &Share, is_sole: bool, adverb: &str) -> String {
    let who = if is_sole { "Machines".to_owned() } else { share.names() };
    let is_one = !is_sole && !share.unlisted && share.machines.len() == 1;
    let Some(last) = share.boots.last() else {
        return format!(
            "{who} {} no version of `{}` to boot.",
            if is_one { "has" } else { "have" },
            share.image
        );
    };
    let images: Vec<&str> = share.boots.iter().map(|boot| boot.image.as_str()).collect();
    format!(
        "{who} {adverb}{} {} ({}).",
        if is_one { "boots" } else { "boot" },
        images.join(" or "),
        last.reason
    )
}
