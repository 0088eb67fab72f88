//! Which versions are in use, and why.

use std::collections::BTreeSet;

use config::configuration::Configuration;
use fabric::id::ObjectId;
use fabric::trust::{Arch, Head};
use model::decision::Decision;
use model::foreign::{self, once};
use model::names::split;
use model::{arch, builds};
use rollout::{ALL, Action, Kind};

use super::ColdStart;
use crate::choice::{Cohort, Reason, resolve_release};

/// A reason for a version to exist.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Need {
    /// The release.
    pub release: ObjectId,
    /// The release's `NAME@VERSION`.
    pub label: String,
    /// The reason.
    pub why: NeedReason,
}

impl Need {
    /// Whether `other` is the same choice of the same release, for whichever machines.
    #[must_use]
    pub fn is_same_choice(&self, other: &Self) -> bool {
        let is_same_reason = match (&self.why, &other.why) {
            (NeedReason::Booted(own, _), NeedReason::Booted(others, _)) => own.boots == others.boots,
            (own, others) => own == others,
        };
        self.release == other.release && is_same_reason
    }
}

/// Why a version is needed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NeedReason {
    /// These machines boot the version. Unlisted machines count even if nodes ignore them: one may still have a lease.
    Booted(Cohort, Reason),
    /// An operator has ordered the version for one boot.
    Ordered,
    /// A rollout that is not finished may give the version to a machine.
    RollingOut,
    /// The version is the released version of a third-party image, which an operator can order at any time.
    Orderable,
    /// A machine that is given the image boots this version.
    Released,
    /// A group of the configuration pins the version, whether or not it has machines.
    Pinned,
    /// `rollout back` returns this group to the version.
    WayBack(String),
    /// The last `rollout back` has moved machines off the version. An operator may want to examine it, or to try it again.
    Abandoned,
}

impl NeedReason {
    /// Whether nodes must be able to boot the version. Otherwise it only has to exist on an operator's computer.
    #[must_use]
    pub fn is_use(&self) -> bool {
        match self {
            Self::Booted(..) | Self::Ordered | Self::RollingOut | Self::Orderable => true,
            Self::Released | Self::Pinned | Self::WayBack(_) | Self::Abandoned => false,
        }
    }
}

impl ColdStart<'_> {
    /// Returns the releases that are in use. `now` is in seconds since 1970.
    #[must_use]
    pub fn in_use(&self, now: Option<u64>) -> BTreeSet<ObjectId> {
        self.needs(now).into_iter().filter(|need| need.why.is_use()).map(|need| need.release).collect()
    }

    /// Returns each reason for a version to exist. `now` is in seconds since 1970.
    #[must_use]
    pub fn needs(&self, now: Option<u64>) -> Vec<Need> {
        let mut needs = self.booted();
        for (head, order) in once::signed(self.heads, now) {
            for release in arch::ALL
                .into_iter()
                .filter_map(|arch| resolve_release(self.heads, &head, &order.image, arch).ok())
            {
                needs.push(Need { release, label: order.image.clone(), why: NeedReason::Ordered });
            }
        }
        needs.extend(self.of_rollouts());
        needs.extend(self.pinned());
        needs.extend(self.released());
        needs
    }

    /// Returns the versions that would be needed if `configuration` were set again.
    #[must_use]
    pub fn needs_with(&self, configuration: &Configuration) -> Vec<Need> {
        let other = ColdStart::new(self.heads, self.settings, configuration, self.rollouts.iter().copied());
        let mut needs = other.booted();
        needs.extend(other.of_rollouts());
        needs.extend(other.pinned());
        needs
    }

    /// Returns the releases that machines boot, each with a [`NeedReason::Booted`].
    #[must_use]
    pub fn booted(&self) -> Vec<Need> {
        let mut needs = Vec::new();
        for arch in arch::ALL.into_iter().filter(|arch| arch::has_image(self.heads, *arch)) {
            let mut cohorts = self.chooser.cohorts(ALL, arch);
            cohorts.extend(self.unknown_cohort(arch));
            for cohort in cohorts {
                for boot in &cohort.boots {
                    let Some(release) = boot.release else { continue };
                    let why = NeedReason::Booted(cohort.clone(), boot.reason.clone());
                    needs.push(Need { release, label: boot.image.clone(), why });
                }
            }
        }
        needs
    }

    /// Returns the unknown machines, if they boot the default image instead of a third-party one.
    fn unknown_cohort(&self, arch: Arch) -> Option<Cohort> {
        self.chooser.withheld_image().filter(|_| self.configuration.allows_strangers())?;
        let chooser = self.chooser.for_unknown();
        let image = chooser.image_of(None)?.to_owned();
        Some(Cohort {
            image,
            boots: chooser.possible_boots(None, arch),
            machines: Vec::new(),
            unlisted: true,
        })
    }

    /// Returns the versions that groups pin. `config set` refuses a pin of a version that does not exist.
    fn pinned(&self) -> Vec<Need> {
        let mut needs = Vec::new();
        for label in self.configuration.group_images().filter(|image| split(image).1.is_some()) {
            for arch in arch::ALL {
                if let Ok(release) = resolve_release(self.heads, Head::CONFIG, label, arch) {
                    needs.push(Need { release, label: label.to_owned(), why: NeedReason::Pinned });
                }
            }
        }
        needs
    }

    fn of_rollouts(&self) -> Vec<Need> {
        let deciding = self.chooser.deciding_groups();
        let mut needs = Vec::new();
        for (group, rollout) in &self.rollouts {
            let mut labels = Vec::new();
            if rollout.action != Action::Finished {
                labels.extend(rollout.versions().map(|label| (label, NeedReason::RollingOut)));
            }
            // The rollout of all machines also decides for those that get its image later.
            if rollout.moved_image().is_some() && *group == ALL {
                labels.extend(rollout.versions().map(|label| (label, NeedReason::Released)));
            }
            if deciding.contains(group) || *group == ALL {
                let from = format!("{}@{}", rollout.image, rollout.from);
                match rollout.kind {
                    Kind::Upgrade => labels.push((from, NeedReason::WayBack((*group).to_owned()))),
                    Kind::Back => labels.push((from, NeedReason::Abandoned)),
                    Kind::Reboot { .. } | Kind::Config { .. } | Kind::Withdrawn { .. } => {}
                }
            }
            for (label, why) in labels {
                for release in self.rolled_out(group, &label) {
                    needs.push(Need { release, label: label.clone(), why: why.clone() });
                }
            }
        }
        needs
    }

    /// Returns the released versions that no rollout of all machines has replaced.
    fn released(&self) -> Vec<Need> {
        let mut needs = Vec::new();
        for known in self.heads.below("image/") {
            let (Decision::Released { image, arch }, Some(release)) =
                (Decision::of(&known.head), known.head.object())
            else {
                continue;
            };
            if self.successor(image, arch).is_some() {
                continue;
            }
            let version = builds::version(self.heads, image, release).unwrap_or_default();
            let why = if foreign::is_image(self.heads, image) {
                NeedReason::Orderable
            } else {
                NeedReason::Released
            };
            needs.push(Need { release, label: format!("{image}@{version}"), why });
        }
        needs
    }

    /// Returns the release that the rollout of all machines has put in the place of the released version of `image`.
    #[must_use]
    pub fn successor(&self, image: &str, arch: &str) -> Option<ObjectId> {
        let (_, rollout) = self
            .rollouts
            .iter()
            .find(|(group, rollout)| *group == ALL && rollout.moved_image() == Some(image))?;
        let head = Decision::Rollout(ALL).to_string();
        let arch = arch::parse(arch).ok()?;
        let find =
            |version: &str| resolve_release(self.heads, &head, &format!("{image}@{version}"), arch).ok();
        // If the architecture lacks either version, its machines fall back to the released one.
        find(&rollout.to).and(find(rollout.safe_version()))
    }
}
