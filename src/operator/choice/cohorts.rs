//! Sorts all machines by what they boot, for the commands that talk about many of them.

use std::collections::{HashMap, HashSet};

use config::configuration::names::fold;
use fabric::trust::Arch;
use model::names::split;

use super::{Boot, Chooser};

/// Machines of one image that boot the same, for the same reason.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cohort {
    /// The name of their image.
    pub image: String,
    /// What the machines [may boot](Chooser::possible_boots).
    pub boots: Vec<Boot>,
    /// The names of the machines that the configuration lists.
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

impl<'a> Chooser<'a> {
    /// Returns each machine for which `decide` returns a number, together with that number.
    /// The name `None` stands for unlisted machines.
    ///
    /// Calls `decide` only once for all machines that have the same image, groups and rollouts.
    fn for_each_machine(
        &self,
        decide: &mut dyn FnMut(Option<&'a str>) -> Option<usize>,
    ) -> Vec<(Option<&'a str>, usize)> {
        let mut of_class = Vec::new();
        let mut all = Vec::new();
        for (name, class) in self.configuration.names_with_class() {
            of_class.resize(of_class.len().max(class + 1), None);
            let is_on_trial = self.rollouts.iter().any(|known| known.rollout.is_trial_of(name));
            let decided = match of_class.get_mut(class).filter(|_| !is_on_trial) {
                Some(known) => *known.get_or_insert_with(|| decide(Some(name))),
                None => decide(Some(name)),
            };
            all.extend(decided.map(|number| (Some(name), number)));
        }
        all.extend(decide(None).map(|number| (None, number)));
        all
    }

    /// Returns the groups whose rollouts decide what some machine boots.
    #[must_use]
    pub fn deciding_groups(&self) -> HashSet<&'a str> {
        let mut groups = HashSet::new();
        self.for_each_machine(&mut |machine| {
            groups.extend(self.rollout_of(machine).map(|(group, _)| group));
            None
        });
        groups
    }

    /// Sorts the machines of `group` by what they boot if they have this architecture.
    #[must_use]
    pub fn cohorts(&self, group: &str, arch: Arch) -> Vec<Cohort> {
        let mut cohorts = Vec::<Cohort>::new();
        // Machines with the same image and the same rollout boot the same.
        let mut places = HashMap::new();
        let placed = self.for_each_machine(&mut |machine| {
            let chosen = self.image_of(machine).filter(|_| self.is_in(machine, group))?;
            let rollout = self.rollout_of(machine).map(|(group, _)| group);
            Some(*places.entry((chosen, rollout)).or_insert_with(|| {
                let image = split(chosen).0.to_owned();
                let boots = self.possible_boots(machine, arch);
                cohorts.iter().position(|known| known.image == image && known.boots == boots).unwrap_or_else(
                    || {
                        cohorts.push(Cohort { image, boots, ..Cohort::default() });
                        cohorts.len() - 1
                    },
                )
            }))
        });
        for (machine, place) in placed {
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
