//! The rules that differ between the machines of one rollout: commands, soak times and limits.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Mac, Rollout, Summary};

/// The shell commands and the soak time of a machine's turn.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Rules {
    /// The command that takes the machine out of service.
    pub drain: String,
    /// The command that checks its health.
    pub health: String,
    /// The command that returns it to service.
    pub resume: String,
    /// How long it must stay healthy, in seconds.
    pub soak: u32,
}

/// Machines that have other rules than the fields of their rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnRules {
    /// The machines.
    pub machines: BTreeSet<Mac>,
    /// The machines' rules.
    pub rules: Rules,
}

/// The resume command that some machines had in a replaced rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnResume {
    rollout: u32,
    machines: BTreeSet<Mac>,
    resume: String,
}

/// How many machines of a group may be down at once. A machine may be in several groups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limit {
    /// The name of the group, for people.
    pub group: String,
    /// The group's machines.
    pub machines: BTreeSet<Mac>,
    /// The most that are down at once.
    pub max_down: u32,
}

impl Rollout {
    /// Gives each set of machines its rules.
    ///
    /// One set of rules goes into the rollout's own fields, and the others into `own_rules`. The fields get the set with the
    /// longest soak time, because [`Self::is_proven_by`] reads only the field. In a tie they get a set with a drain command,
    /// because nodes of 0.6.0 read only these fields.
    pub fn set_rules(&mut self, machines: BTreeMap<Rules, BTreeSet<Mac>>) {
        let mut all: Vec<OwnRules> =
            machines.into_iter().map(|(rules, machines)| OwnRules { machines, rules }).collect();
        all.sort_by_key(|own| Reverse((own.rules.soak, !own.rules.drain.is_empty(), own.machines.len())));
        let mut all = all.into_iter();
        if let Some(common) = all.next() {
            Rules { drain: self.drain, health: self.health, resume: self.resume, soak: self.soak } =
                common.rules;
        }
        self.own_rules = all.collect();
    }

    fn own_rules_of(&self, mac: Mac) -> Option<&Rules> {
        self.own_rules.iter().find(|own| own.machines.contains(&mac)).map(|own| &own.rules)
    }

    /// Returns the rules of a machine.
    #[must_use]
    pub fn rules_of(&self, mac: Mac) -> Rules {
        self.own_rules_of(mac).cloned().unwrap_or_else(|| Rules {
            drain: self.drain.clone(),
            health: self.health.clone(),
            resume: self.resume.clone(),
            soak: self.soak,
        })
    }

    /// Returns the soak time of a machine, in seconds.
    #[must_use]
    pub fn soak_of(&self, mac: Mac) -> u32 {
        self.own_rules_of(mac).map_or(self.soak, |rules| rules.soak)
    }

    /// Whether a machine has a drain command.
    #[must_use]
    pub fn drains(&self, mac: Mac) -> bool {
        !self.own_rules_of(mac).map_or(&self.drain, |rules| &rules.drain).is_empty()
    }

    /// Whether a machine gives up its turn while it has jobs or a shutdown inhibitor.
    #[must_use]
    pub fn waits_for_jobs(&self, mac: Mac) -> bool {
        !self.ends_jobs && !self.undisturbed.contains(&mac)
    }

    /// Replaces each health command by what `change` makes of it.
    pub fn change_health(&mut self, change: impl Fn(&str) -> String) {
        self.health = change(&self.health);
        for own in &mut self.own_rules {
            own.rules.health = change(&own.rules.health);
        }
    }

    /// Returns what the machine `mac` needs to know about the rollout `id`, if that is this one or one that it replaced.
    #[must_use]
    pub fn summary_for(&self, id: u32, mac: Mac) -> Option<Summary> {
        let mut summary = self.summary_of(id)?;
        if id == self.id {
            return Some(self.own_summary(mac));
        }
        let is_its_own = |own: &&OwnResume| own.rollout == id && own.machines.contains(&mac);
        if let Some(own) = self.replaced_resumes.iter().find(is_its_own) {
            summary.resume.clone_from(&own.resume);
        }
        Some(summary)
    }

    /// Returns what the machine `mac` needs to know if this rollout has drained it.
    #[must_use]
    pub fn own_summary(&self, mac: Mac) -> Summary {
        let resume = self.own_rules_of(mac).map_or(&self.resume, |rules| &rules.resume).clone();
        Summary { resume, ..self.summary() }
    }

    /// Returns the per-machine resume commands that differ from the rollout's `resume` field.
    pub(crate) fn own_resumes(&self) -> impl Iterator<Item = OwnResume> {
        self.own_rules.iter().filter(|own| own.rules.resume != self.resume).map(|own| OwnResume {
            rollout: self.id,
            machines: own.machines.clone(),
            resume: own.rules.resume.clone(),
        })
    }

    /// Forgets all but the `count` newest of the rollouts that it has replaced.
    pub(crate) fn truncate_replaced(&mut self, count: usize) {
        self.replaced.truncate(count);
        self.replaced_resumes.retain(|own| self.replaced.iter().any(|earlier| earlier.id == own.rollout));
    }
}
