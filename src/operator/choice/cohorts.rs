//! Sorts all machines by what they boot, for the commands that talk about many of them.

use std::collections::HashMap;

use config::configuration::names::fold;
use fabric::trust::Arch;
use model::names::split;

use super::{Boot, Chooser};

/// Machines of one image that boot the same, for the same reason.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cohort {
    /// The name of their image.
    pub image: String,
    /// What they [may boot](Chooser::possible_boots).
    pub boots: Vec<Boot>,
    /// Those that the configuration lists.
    pub machines: Vec<String>,
    /// Whether the machines that it does not list are among them.
    pub unlisted: bool,
}

impl Cohort {
    /// Returns the names of the machines, as ranges.
    #[must_use]
    pub fn names(&self) -> String {
        let listed = fold(self.machines.iter().map(String::as_str));
        match (listed.is_empty(), self.unlisted) {
            (_, false) => listed,
            (true, true) => "unlisted machines".to_owned(),
            (false, true) => format!("{listed} and unlisted machines"),
        }
    }

    /// Whether the machines boot `label`, a `NAME@VERSION`, and nothing else.
    #[must_use]
    pub fn boots_only(&self, label: &str) -> bool {
        matches!(self.boots.as_slice(), [boot] if boot.image == label)
    }
}

impl Chooser<'_> {
    /// Sorts the machines of `group` by what they boot if they have this architecture.
    #[must_use]
    pub fn cohorts(&self, group: &str, arch: Arch) -> Vec<Cohort> {
        let mut cohorts = Vec::<Cohort>::new();
        // Machines with the same image and the same rollout boot the same.
        let mut places = HashMap::new();
        for machine in self.configuration.names().map(Some).chain([None]) {
            if !self.is_in(machine, group) {
                continue;
            }
            let Some(chosen) = self.image_of(machine) else { continue };
            let rollout = self.rollout_of(machine).map(|(group, _)| group);
            let place = *places.entry((chosen, rollout)).or_insert_with(|| {
                let image = split(chosen).0.to_owned();
                let boots = self.possible_boots(machine, arch);
                cohorts.iter().position(|it| it.image == image && it.boots == boots).unwrap_or_else(|| {
                    cohorts.push(Cohort { image, boots, ..Cohort::default() });
                    cohorts.len() - 1
                })
            });
            let Some(cohort) = cohorts.get_mut(place) else { continue };
            match machine {
                Some(name) => cohort.machines.push(name.to_owned()),
                None => cohort.unlisted = true,
            }
        }
        cohorts.sort_by(|one, other| (&one.image, &one.boots).cmp(&(&other.image, &other.boots)));
        cohorts
    }
}
