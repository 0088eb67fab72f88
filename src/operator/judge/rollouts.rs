//! Judges the head of a rollout, of a reboot, or of a configuration's waves.

use std::collections::{BTreeSet, HashSet};

use config::configuration::names::fold;
use model::decision::Decision;
use rollout::operator::finish_warning;
use rollout::status::RolloutStatus;
use rollout::{ALL, Action, Kind, Rollout, Scope};

use crate::judge::Judge;
use crate::plan::rollouts::{is_unfinished, without_excused};
use crate::plan::rules::Limits;
use crate::policy::{Right, may_skip, require};
use crate::waves::object_id;

impl Judge<'_> {
    /// Checks that the policy allows the `encoded` rollout as the next one of `scope`.
    pub(super) fn rollout(&self, scope: &Scope, encoded: &[u8]) -> anyhow::Result<()> {
        let new = Rollout::decode(encoded)?;
        let known = self.view.rollouts.iter().find(|known| known.scope == *scope);
        if let Some(known) =
            known.filter(|known| known.rollout.id == new.id && known.rollout.skipped != new.skipped)
        {
            return self.skips(known, &new);
        }
        if known.is_some_and(|known| only_closes(known, &new)) {
            return Ok(());
        }
        // `image release` may withdraw a rollout that is over. `Judge::versions` limits the effect to the policy's groups.
        let is_released = self.has_head(|decision| matches!(decision, Decision::Released { .. }));
        if is_released && new.is_withdrawn() && known.is_some_and(RolloutStatus::is_over) {
            self.policy.check_right(Right::Release)?;
            return self.policy.check_image(&new.image);
        }
        self.reach(scope, &new)?;
        self.pauses(scope, &new)?;
        if known.is_none_or(|known| known.rollout.id != new.id) {
            self.takes_over(scope, &new)?;
        }
        if let Some(known) = known {
            require(new.is_back() || new.resumed <= known.rollout.resumed, || {
                format!("only a person can resume the stopped rollout of {scope}")
            })?;
            if known.rollout.id == new.id {
                return self.end(known, &new);
            }
            if is_unfinished(known) || new.is_back() {
                self.reach(scope, &known.rollout)?;
            }
            // A group has one rollout, so the machines of that image lose their version.
            known.rollout.moved_image().map_or(Ok(()), |image| self.policy.check_image(image))?;
        }
        if new.is_withdrawn() {
            return Ok(());
        }
        if new.is_back() {
            // The new rollout has the limits of the one that it takes back, which may be a person's.
            return self.limits(scope, &new, known.map_or(0, |known| known.machines.len()));
        }
        self.care(scope, &new)?;
        new.target_candidate().map_or(Ok(()), |proposal| self.settings(object_id(proposal.settings).0))
    }

    /// Returns the name of a machine in a rollout; its MAC address if it has none.
    fn name_of(&self, mac: rollout::Mac) -> String {
        let nics = || self.before.configuration.by_hardware();
        let listed = nics().find(|(key, _)| key.mac() == Some(mac)).map(|(_, name)| name.to_owned());
        let seen = || self.view.machines.iter().find(|machine| machine.mac.is_some_and(|own| own.0 == mac));
        // The configuration may have given its last name to other hardware.
        let is_own = |label: &String| nics().all(|(_, name)| name != label);
        listed
            .or_else(|| Some(seen()?.label()).filter(is_own))
            .unwrap_or_else(|| linux::mac::Mac(mac).to_string())
    }

    /// Checks that the policy covers the kind, the group, the image and the machines of `rollout`.
    fn reach(&self, scope: &Scope, rollout: &Rollout) -> anyhow::Result<()> {
        let policy = self.policy;
        match rollout.kind {
            Kind::Reboot { .. } => policy.check_right(Right::Reboot)?,
            Kind::Config { .. } => policy.check_right(Right::Config)?,
            Kind::Upgrade | Kind::Back | Kind::Withdrawn { .. } => {
                policy.check_right(Right::Rollout)?;
                policy.check_image(&rollout.image)?;
                let has_group =
                    scope.group().into_iter().chain([ALL]).any(|group| policy.groups.contains(group));
                require(has_group, || format!("its `groups` lack \"{scope}\""))?;
            }
        }
        if policy.groups.contains(ALL) {
            return Ok(());
        }
        let names: Vec<String> = rollout.machines.iter().map(|mac| self.name_of(*mac)).collect();
        policy.check_machines(&self.before.configuration, names.iter().map(String::as_str))
    }

    /// Requires `new` to be paused if a rollout of `scope`, or one that shares a machine, is paused.
    fn pauses(&self, scope: &Scope, new: &Rollout) -> anyhow::Result<()> {
        let is_paused =
            |status: &&RolloutStatus| status.rollout.action == Action::Hold || status.held_by_member;
        let overlaps = |status: &RolloutStatus| {
            is_unfinished(status) && status.rollout.machines.iter().any(|mac| new.number_of(*mac).is_some())
        };
        let mut paused = self.view.rollouts.iter().filter(is_paused);
        match paused.find(|status| status.scope == *scope || overlaps(status)) {
            Some(paused) => require(new.action == Action::Hold, || {
                format!(
                    "only a person can resume, replace or take back the paused rollout of {}",
                    paused.scope
                )
            }),
            None => Ok(()),
        }
    }

    /// Checks that `new` does not unblock another rollout by taking over the machine that blocks it.
    fn takes_over(&self, scope: &Scope, new: &Rollout) -> anyhow::Result<()> {
        for known in self.view.rollouts.iter().filter(|known| known.scope != *scope) {
            let all = known.rollout.machines.iter().zip(&known.machines);
            let pending = all.filter(|(_, machine)| known.is_pending(machine));
            let (taken, left): (Vec<_>, Vec<_>) =
                pending.partition(|(mac, _)| new.number_of(**mac).is_some());
            if let Some((_, machine)) = taken.iter().find(|(_, machine)| !may_skip(known, machine)) {
                require(left.is_empty(), || {
                    format!(
                        "only a person can let the rollout of {} continue without {}",
                        known.scope, machine.name
                    )
                })?;
            }
        }
        Ok(())
    }

    /// Whether the plan has a rollout of an image with the machine `mac`.
    fn moves(&self, mac: rollout::Mac) -> bool {
        let heads = self.publication.read().map(|dated| dated.head);
        let ids = heads
            .filter_map(|head| head.target.filter(|_| matches!(Decision::of(&head), Decision::Rollout(_))));
        let mut rollouts = ids.filter_map(|id| Rollout::decode(&self.object(id).ok()?).ok());
        rollouts.any(|rollout| !rollout.keeps_version() && rollout.number_of(mac).is_some())
    }

    /// Allows that any rollout skips the machines that get a mark, and that a reboot or waves skip those that get another
    /// version. Those heads are judged themselves.
    fn skips(&self, known: &RolloutStatus, new: &Rollout) -> anyhow::Result<()> {
        for place in new.skipped.symmetric_difference(&known.rollout.skipped) {
            let machine = known.machines.get(*place as usize);
            let name = machine.map_or("", |machine| &machine.name);
            let is_marked = self.has_head(|decision| decision == Decision::Mark(&name.to_ascii_lowercase()));
            let mac = new.machines.get(*place as usize);
            let is_moved = new.keeps_version() && mac.is_some_and(|mac| self.moves(*mac));
            require(
                (is_marked || is_moved) && machine.is_some_and(|machine| may_skip(known, machine)),
                || format!("only a person can let a rollout continue without {name}"),
            )?;
            let by_hardware = mac.map(|mac| self.name_of(*mac));
            self.policy.check_machines(&self.before.configuration, by_hardware.as_deref())?;
        }
        let Rollout { skipped, ordered, revision, .. } = new.clone();
        require(*new == Rollout { skipped, ordered, revision, ..known.rollout.clone() }, || {
            format!("it changes more of the rollout of {} than the marks need", known.scope)
        })
    }

    /// Judges a change of the existing rollout `known`, such as a pause or a finish.
    /// Finishing gives a change to all machines at once, so they must have been healthy with it.
    fn end(&self, known: &RolloutStatus, new: &Rollout) -> anyhow::Result<()> {
        let is_adopted = new.target_candidate().is_some()
            && self.has_settings()
            && new.candidate_generation() == Some(self.after.settings.generation);
        let spreads = new.action == Action::Finished && (new.kind == Kind::Upgrade || is_adopted);
        let warning = finish_warning(&without_excused(self.view, known)).filter(|_| spreads);
        require(warning.is_none(), || warning.unwrap_or_default())
    }

    /// Checks a new rollout against the policy's limits: `max-down`, draining, soak time and canaries.
    fn care(&self, scope: &Scope, new: &Rollout) -> anyhow::Result<()> {
        let policy = self.policy;
        require(new.action != Action::Finished, || {
            "no machine is online to try the version first".to_owned()
        })?;
        self.limits(scope, new, 0)?;
        // A reboot has neither option.
        if new.is_reboot() {
            return Ok(());
        }
        let has_soak = new.machines.iter().all(|mac| new.soak_of(*mac) >= policy.soak);
        require(has_soak, || format!("it wants at least --soak {}", policy.soak))?;
        require(new.canary >= policy.canary, || format!("it wants at least --canary {}", policy.canary))?;
        // Canaries wait for no soak time.
        let most = policy.canary.max(self.most_down(&new.machines, 0)?);
        require(new.canary <= most, || format!("it allows at most --canary {most}"))
    }

    /// Returns how many of these `machines` may be down at once.
    /// A percentage in the policy refers to their count, or to `earlier` if that is larger.
    fn most_down(&self, machines: &[rollout::Mac], earlier: usize) -> anyhow::Result<u32> {
        Ok(match self.policy.max_down {
            Some(most) => most.of(machines.len().max(earlier), 0),
            None => Limits::configured(self.view, machines, &BTreeSet::new())?.total,
        })
    }

    /// Checks the policy's `max-down` and draining. `earlier` is the size of the rollout that `new` rolls back, or 0.
    fn limits(&self, scope: &Scope, new: &Rollout, earlier: usize) -> anyhow::Result<()> {
        let most = self.most_down(&new.machines, earlier)?;
        require(new.max_down <= most, || {
            format!("its `max-down` allows {most} of these machines down at once")
        })?;
        self.beside_others(scope, new)?;
        let is_careful = |mac: &rollout::Mac| new.drains(*mac) || new.undisturbed.contains(mac);
        require(self.policy.commands.drain.is_empty() || new.machines.iter().all(is_careful), || {
            "it wants machines drained, and this rollout has no --drain".to_owned()
        })
    }

    /// Checks that `max-down` also holds for the `new` rollout of `scope` together with all others.
    fn beside_others(&self, scope: &Scope, new: &Rollout) -> anyhow::Result<()> {
        // A rollout waits for no machine that it skips.
        let awaited = new.machines.iter().enumerate().filter(|(number, _)| !new.is_skipped(*number));
        let mut counted: HashSet<&rollout::Mac> = awaited.map(|(_, mac)| mac).collect();
        let mut machines = new.machines.clone();
        let mut down = machines.len().min(new.max_down as usize);
        let mut busy = Vec::new();
        for known in &self.view.rollouts {
            let mut names = Vec::new();
            let mut is_down = Vec::new();
            for (mac, machine) in known.rollout.machines.iter().zip(&known.machines) {
                let is_covered = self.policy.covers(&self.before.configuration, Some(&machine.name));
                if is_covered && known.may_take_down(machine) && counted.insert(mac) {
                    names.push(machine.name.as_str());
                    is_down.extend(machine.is_down().then_some(machine.name.as_str()));
                }
            }
            if known.scope == *scope {
                // `new` replaces this rollout, so the next proposal would not count the machines that are still down.
                require(is_down.is_empty(), || {
                    format!(
                        "{} is still down from the last rollout of {scope}",
                        fold(is_down.iter().copied())
                    )
                })?;
            } else if !names.is_empty() {
                machines.extend(&known.rollout.machines);
                down += names.len().min(known.rollout.max_down as usize).max(is_down.len());
                busy.extend(names);
            }
        }
        let most = self.most_down(&machines, 0)?;
        require(busy.is_empty() || down <= most as usize, || {
            format!(
                "its `max-down` allows {most} machines down at once, and another rollout still has {}",
                fold(busy)
            )
        })
    }
}

/// Whether `new` only says that the rollout `known` is over, which changes no machine.
fn only_closes(known: &RolloutStatus, new: &Rollout) -> bool {
    let closed = Rollout { action: Action::Finished, revision: new.revision, ..known.rollout.clone() };
    known.is_over() && *new == closed
}
