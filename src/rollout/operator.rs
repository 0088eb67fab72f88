//! Builds the rollouts that an operator's commands sign: new ones, rollbacks, and changes to a running one.
//!
//! A *way back* is the rollback that `rollout back` starts. The version that it leaves is then *abandoned*.
//! A *step* is a machine's report of its progress in a rollout.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use crate::status::{RolloutStatus, RolloutVerdict};
use crate::{Action, Candidate, Generations, Kind, Mac, RestartBy, Rollout, Scope, State, Waves};

/// How many replaced rollouts and abandoned versions a rollout remembers.
const HISTORY: usize = 16;

/// A machine of the group that has the image.
#[derive(Debug, Clone)]
pub struct Participant {
    /// The machine's MAC address.
    pub mac: Mac,
    /// The version that it runs, or ran last.
    pub version: String,
    /// Whether its node answers.
    pub is_online: bool,
}

/// The fabric, as the operator's computer sees it.
#[derive(Debug, Clone, Copy)]
pub struct Situation<'a> {
    /// What the command is about.
    pub scope: &'a Scope,
    /// The latest rollout of each scope.
    pub rollouts: &'a [RolloutStatus],
    /// The group's machines, in the order of their turns.
    pub participants: &'a [Participant],
    /// The image's versions.
    pub versions: &'a [String],
    /// The image's released version.
    pub released: Option<&'a str>,
}

/// A number of machines, or a percentage of a rollout's machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Amount {
    /// This many.
    Count(u32),
    /// This many of a hundred.
    Percent(u32),
}

/// Why a command signs nothing.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The group has no known machine that follows rollouts of the image.
    #[error(
        "no known machine of {group} can take part: `{}` gives that version to all machines of the image that are not pinned",
        release_for_all(target)
    )]
    NoMachines {
        /// The group.
        group: String,
        /// `NAME@VERSION`.
        target: String,
    },
    /// There is no version to return to.
    #[error("no version of {0} is released: use `bootfabric image release` for the first one")]
    NoRelease(String),
    /// The group boots this version.
    #[error("the machines of {group} boot {target} already{}", if *is_open { OPEN } else { "" })]
    Same {
        /// The group.
        group: String,
        /// `NAME@VERSION`.
        target: String,
        /// Whether a rollout has moved some of them to another version.
        is_open: bool,
    },
    /// The rollout is finished.
    #[error("this rollout is finished: `bootfabric rollout start` starts a new one")]
    Finished,
    /// The rollout is withdrawn.
    #[error("this rollout is withdrawn: `bootfabric rollout start` starts a new one")]
    Withdrawn,
}

/// Returns the command that makes all machines of an image boot `label`, a `NAME@VERSION`, whatever rollouts came before.
#[must_use]
pub fn release_for_all(label: &str) -> String {
    format!("bootfabric image release {label} --all")
}

/// Hint for an operator who starts a rollout to the version that an unfinished rollout is replacing.
const OPEN: &str = "; `bootfabric rollout back` returns those that run another version";

impl FromStr for Amount {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let amount = match text.trim().strip_suffix('%') {
            Some(share) => {
                share.trim().parse().ok().filter(|share| (1..=100).contains(share)).map(Self::Percent)
            }
            None => text.trim().parse().ok().filter(|count| *count > 0).map(Self::Count),
        };
        amount.ok_or("use a count, or a percentage such as 10%")
    }
}

impl Amount {
    /// Returns this amount of `all` machines, at least 1. A `round` of 99 rounds a percentage up, and 0 rounds it down.
    #[must_use]
    pub fn of(self, all: usize, round: u64) -> u32 {
        match self {
            Self::Count(count) => count,
            Self::Percent(share) => {
                u32::try_from((all as u64 * u64::from(share) + round) / 100).unwrap_or(u32::MAX).max(1)
            }
        }
    }
}

impl Situation<'_> {
    /// Returns a new rollout. `requested` has the image, the target, the canaries, the times and the commands.
    /// The id of `requested` identifies the build of the target, because two builds may have one name.
    ///
    /// Machines that are off get no turn, so they are no canaries and do not count as down. If all are off, none can try
    /// the version first, and the old one may be what keeps them from booting. The rollout is then finished at once.
    ///
    /// # Errors
    /// If there is no machine, or there is no other version to return to.
    pub fn start(&self, requested: Rollout, wave: Amount) -> Result<Rollout, Refusal> {
        let group = self.scope.to_string();
        if self.participants.is_empty() {
            return Err(Refusal::NoMachines {
                group,
                target: format!("{}@{}", requested.image, requested.to),
            });
        }
        let previous = self.previous(&requested.image);
        let mut abandoned = self.abandoned(&requested.image);
        let from = self
            .old_version(previous, &abandoned, &requested.to)
            .ok_or(Refusal::NoRelease(requested.image.clone()))?;
        if from == requested.to {
            return Err(Refusal::Same {
                group,
                target: format!("{}@{from}", requested.image),
                is_open: previous.is_some_and(is_open),
            });
        }
        abandoned.retain(|version| *version != requested.to);
        let unfinished = self.unfinished();
        let are_all_off = self.participants.iter().all(|machine| !machine.is_online);
        let is_awaited = |machine: &Participant| unfinished.get(&machine.mac).is_some_and(|counts| *counts);
        let mut listed: Vec<&Participant> = self
            .participants
            .iter()
            .filter(|machine| machine.is_online || are_all_off || is_awaited(machine))
            .collect();
        listed.sort_by_key(|machine| !machine.is_online);
        let machines: Vec<Mac> = listed.iter().map(|machine| machine.mac).collect();
        let rollout = self.renew(Rollout {
            number: self.next_number(),
            from: from.to_owned(),
            wave: wave.of(machines.len(), 99),
            machines,
            abandoned,
            ..requested
        });
        Ok(if are_all_off { Rollout { action: Action::Finished, ..rollout } } else { rollout })
    }

    /// Returns the rollout that undoes `known`. If that is a way back already, its machines try again.
    #[must_use]
    pub fn back(&self, known: &RolloutStatus) -> Rollout {
        // The old version is proven, so machines do not wait on the bad one for canaries or a soak time. They reboot
        // fully, because the bad one may have changed their kernel.
        let waves = known.rollout.as_waves();
        let kind = waves.map_or(Kind::Back, |Waves { candidate, generations, .. }| Kind::Config {
            candidate,
            generations,
            is_back: true,
        });
        let mut back = Rollout { kind, canary: 0, soak: 0, soft: false, ..known.rollout.clone() };
        for own in &mut back.own_rules {
            own.rules.soak = 0;
        }
        if !known.rollout.is_back() {
            std::mem::swap(&mut back.from, &mut back.to);
            if back.moved_image().is_some() {
                back.abandoned.insert(0, back.from.clone());
                back.abandoned.truncate(HISTORY);
            }
        }
        // Newer rollouts of single groups stay in force.
        if !self.scope.is_all() {
            back.number = self.next_number();
        }
        let online = self.participants.iter().filter(|machine| machine.is_online);
        let mut machines: Vec<&Participant> = online.collect();
        // Machines that have nothing to do must not be ahead of the others.
        machines.sort_by_key(|machine| machine.version == back.to);
        let listed = || known.rollout.machines.iter().zip(&known.machines);
        let is_online: BTreeSet<Mac> = machines.iter().map(|machine| machine.mac).collect();
        let offline = || listed().filter(|(mac, machine)| !is_online.contains(*mac) && !machine.online);
        let skipped: BTreeSet<Mac> =
            offline().filter(|(_, machine)| machine.skipped).map(|(mac, _)| *mac).collect();
        back.machines =
            machines.iter().map(|machine| machine.mac).chain(offline().map(|(mac, _)| *mac)).collect();
        back.skipped = numbers(&back.machines, |mac| skipped.contains(mac));
        self.renew(back)
    }

    /// Returns a rollout that reboots the participants. `requested` has the times and the commands.
    /// `boots` has the ids of the machines' current boots.
    #[must_use]
    pub fn reboot(&self, requested: Rollout, boots: &[u32]) -> Rollout {
        let machines: Vec<Mac> = self.participants.iter().map(|machine| machine.mac).collect();
        self.renew(Rollout {
            number: self.next_number(),
            kind: Kind::Reboot { boots: boots.to_vec() },
            from: "running".to_owned(),
            to: "rebooted".to_owned(),
            canary: 1,
            wave: Amount::Percent(100).of(machines.len(), 0),
            restart: RestartBy::Firmware,
            // The id distinguishes this reboot from one that somebody else starts meanwhile.
            id: boots.first().copied().unwrap_or_default(),
            machines,
            ..requested
        })
    }

    /// Returns a rollout that gives a `candidate` to the participants. `requested` has the canaries and the times.
    #[must_use]
    pub fn start_waves(
        &self,
        requested: Rollout,
        candidate: Candidate,
        generations: Generations,
        wave: Amount,
    ) -> Rollout {
        let machines: Vec<Mac> = self.participants.iter().map(|machine| machine.mac).collect();
        let [a, b, c, d, ..] = candidate.settings;
        self.renew(Rollout {
            number: self.next_number(),
            kind: Kind::Config { candidate, generations, is_back: false },
            from: generations.base.to_string(),
            to: generations.candidate.to_string(),
            wave: wave.of(machines.len(), 99),
            id: u32::from_le_bytes([a, b, c, d]),
            machines,
            ..requested
        })
    }

    /// Returns what replaces the group's rollout and the `lost` ones that conflict with it. `chosen` is one of these.
    ///
    /// Each of them may have drained machines, so the result keeps all their resume commands.
    /// The machines keep their progress only if `chosen` is the rollout in force.
    #[must_use]
    pub fn settle(&self, chosen: &Rollout, lost: &[Rollout]) -> Rollout {
        let in_force =
            self.rollouts.iter().find(|known| known.scope == *self.scope).map(|known| &known.rollout);
        let mut settled = chosen.clone();
        if let Some(same) = in_force.filter(|rollout| rollout.id == chosen.id) {
            settled.revision = same.revision.max(chosen.revision).wrapping_add(1);
            settled.resumed = same.resumed.max(chosen.resumed);
        } else {
            // Newer rollouts of single groups stay in force.
            if !self.scope.is_all() {
                settled.number = self.next_number();
            }
            settled = Rollout { action: chosen.action, ..self.renew(settled) };
        }
        for other in lost {
            if settled.summary_of(other.id).is_none() {
                settled.replaced.insert(0, other.summary());
                settled.replaced_resumes.extend(other.own_resumes());
            }
        }
        settled.truncate_replaced(HISTORY);
        settled
    }

    /// Returns the rollout that decides which version of `image` the group boots.
    #[must_use]
    pub fn previous(&self, image: &str) -> Option<&RolloutStatus> {
        self.newest(|rollout| rollout.moved_image() == Some(image))
    }

    /// Returns the versions of `image` that operators have gone back from. A withdrawn rollout remembers them too.
    #[must_use]
    pub fn abandoned(&self, image: &str) -> Vec<String> {
        let newest = self.newest(|rollout| rollout.image == image);
        newest.map_or_default(|known| known.rollout.abandoned.clone())
    }

    /// Returns the newest selected rollout of this scope or of all machines.
    fn newest(&self, is_selected: impl Fn(&Rollout) -> bool) -> Option<&RolloutStatus> {
        let applies = |known: &&RolloutStatus| {
            (known.scope == *self.scope || known.scope.is_all()) && is_selected(&known.rollout)
        };
        self.rollouts.iter().filter(applies).max_by_key(|known| known.rollout.number)
    }

    /// Returns the version that machines return to if the new one fails.
    fn old_version<'a>(
        &'a self,
        previous: Option<&'a RolloutStatus>,
        abandoned: &[String],
        new: &str,
    ) -> Option<&'a str> {
        if let Some(open) = previous.filter(|known| is_open(known)) {
            return Some(open.rollout.safe_version());
        }
        let mut running =
            self.participants.iter().filter(|machine| machine.is_online).map(|machine| &machine.version);
        let common = running.next().filter(|first| running.all(|other| other == *first));
        let common = common.filter(|version| self.versions.contains(version) && !abandoned.contains(version));
        // Machines that run the new version may still boot another one next, which the rollout then replaces.
        let common = common.filter(|version| *version != new);
        if let Some(version) = common.or(previous.map(|known| &known.rollout.to)) {
            return Some(version);
        }
        if self.released != Some(new) {
            return self.released;
        }
        // The new version is released, and machines that have not rebooted run several others.
        let mut counts = BTreeMap::<&str, usize>::new();
        for Participant { version, .. } in self.participants.iter().filter(|machine| machine.is_online) {
            if version != new && self.versions.contains(version) && !abandoned.contains(version) {
                *counts.entry(version).or_default() += 1;
            }
        }
        counts.into_iter().max_by_key(|(_, count)| *count).map(|(version, _)| version).or(self.released)
    }

    /// Returns the machines that an earlier rollout has taken down or may still take down.
    /// The value is true if such a rollout still waits for the machine.
    fn unfinished(&self) -> BTreeMap<Mac, bool> {
        let mut unfinished = BTreeMap::new();
        for known in self.rollouts {
            for (mac, machine) in known.rollout.machines.iter().zip(&known.machines) {
                if !machine.state.is_done() && machine.state != State::Returned && !machine.unhealthy {
                    *unfinished.entry(*mac).or_default() |=
                        known.is_pending(machine) || known.is_stuck(machine);
                }
            }
        }
        unfinished
    }

    fn next_number(&self) -> u32 {
        self.rollouts.iter().map(|known| known.rollout.number).max().unwrap_or(0).saturating_add(1)
    }

    /// Gives a rollout a new id, so that earlier steps of its machines do not count, and records what it replaces.
    pub(crate) fn renew(&self, rollout: Rollout) -> Rollout {
        let old = self.rollouts.iter().find(|known| known.scope == *self.scope).map(|known| &known.rollout);
        let replaced =
            old.into_iter().flat_map(|old| [old.summary()].into_iter().chain(old.replaced.clone()));
        let resumes = old.into_iter().flat_map(|old| old.own_resumes().chain(old.replaced_resumes.clone()));
        let Rollout { id, number, from, to, .. } = &rollout;
        let image = rollout.signed_image();
        // The id hashes more than the number, because two operators may sign different rollouts with the same number.
        let name =
            format!("{} {id} {number} {image} {from} {to} {}", self.scope, old.map_or(0, |old| old.id));
        let [a, b, c, d, ..] = *blake3::hash(name.as_bytes()).as_bytes();
        let unfinished = self.unfinished();
        let mut renewed = Rollout {
            id: u32::from_le_bytes([a, b, c, d]).max(1),
            revision: 0,
            action: Action::Go,
            resumed: 0,
            unfinished: numbers(&rollout.machines, |mac| unfinished.contains_key(mac)),
            replaced: replaced.collect(),
            replaced_resumes: resumes.collect(),
            ..rollout
        };
        renewed.truncate_replaced(HISTORY);
        renewed
    }
}

/// Returns what replaces the rollout `known`, one of `rollouts`, so that its machines boot the `released` version.
///
/// Withdrawing its head would lose the resume commands, and leave drained machines out of service. So the replacement
/// keeps those, and gives no machine a version. Machines end their turns without a reboot.
#[must_use]
pub fn withdrawal(rollouts: &[RolloutStatus], known: &RolloutStatus, released: &str) -> Rollout {
    let mut rollout = known.rollout.clone();
    rollout.kind = Kind::Withdrawn { was_back: rollout.kind == Kind::Back };
    rollout.abandoned.retain(|version| version != released);
    let situation =
        Situation { scope: &known.scope, rollouts, participants: &[], versions: &[], released: None };
    Rollout { action: Action::Finished, ..situation.renew(rollout) }
}

/// Returns the indexes of the machines for which `is_selected` is true.
fn numbers(machines: &[Mac], is_selected: impl Fn(&Mac) -> bool) -> BTreeSet<u32> {
    (0..).zip(machines).filter(|(_, mac)| is_selected(mac)).map(|(number, _)| number).collect()
}

/// Whether no operator has finished a rollout, and it is not done or has no healthy machine.
#[must_use]
pub fn is_open(known: &RolloutStatus) -> bool {
    known.rollout.action != Action::Finished
        && (known.verdict() != RolloutVerdict::Done || known.healthy() == 0)
}

/// Returns what an operator must know before finishing a rollout; `None` if all machines have proven the version.
#[must_use]
pub fn finish_warning(known: &RolloutStatus) -> Option<String> {
    let target = known.rollout.title(&known.rollout.to);
    let follow = known.rollout.terms().after_finish;
    let healthy = known.healthy();
    let all = known.machines.len();
    if healthy == 0 {
        Some(format!("no machine is healthy on {target}, and all will {follow}"))
    } else if healthy < all {
        Some(format!("only {healthy} of {all} machines are healthy on {target}; the others {follow}"))
    } else {
        let is_soaking = known.machines.iter().any(|machine| known.is_pending(machine));
        is_soaking.then(|| format!("the soak time of {target} is not over"))
    }
}

/// A change of a rollout that keeps its machines' steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RolloutChange {
    /// No further machine goes down.
    Hold,
    /// Ends a pause, and lets unhealthy machines try again.
    Resume,
    /// The others do not wait for the machine with this index, and it does not go down.
    Skip(u32),
    /// Skips the machine with this index because of a one-time boot, which [`Self::Rejoin`] can undo.
    SkipForOrder(u32),
    /// The machine takes part again, at the end of the list.
    Rejoin(Mac),
    /// All machines boot the new version.
    Finish,
}

impl Rollout {
    /// Returns the next revision. It is always a new object, because a member's hold applies to the old one.
    ///
    /// # Errors
    /// If a finished or withdrawn rollout would continue.
    pub fn changed(&self, change: RolloutChange) -> Result<Self, Refusal> {
        let mut next = Self { revision: self.revision.wrapping_add(1), ..self.clone() };
        match change {
            RolloutChange::Hold | RolloutChange::Resume | RolloutChange::Finish if self.is_withdrawn() => {
                return Err(Refusal::Withdrawn);
            }
            RolloutChange::Hold | RolloutChange::Resume if self.action == Action::Finished => {
                return Err(Refusal::Finished);
            }
            RolloutChange::Hold => next.action = Action::Hold,
            RolloutChange::Resume => {
                next.action = Action::Go;
                next.resumed = self.resumed.wrapping_add(1);
            }
            RolloutChange::Skip(number) => {
                next.skipped.insert(number);
                next.ordered.retain(|mac| self.machines.get(number as usize) != Some(mac));
            }
            RolloutChange::SkipForOrder(number) => {
                next.skipped.insert(number);
                next.ordered.extend(self.machines.get(number as usize));
            }
            RolloutChange::Rejoin(mac) => next.rejoin(mac),
            RolloutChange::Finish => next.action = Action::Finished,
        }
        Ok(next)
    }

    /// Moves a machine to the end of the list. In its old place it would not count the machines that have overtaken it.
    fn rejoin(&mut self, mac: Mac) {
        let macs = |numbers: &BTreeSet<u32>| -> BTreeSet<Mac> {
            numbers.iter().filter_map(|number| self.machines.get(*number as usize).copied()).collect()
        };
        let skipped = macs(&self.skipped);
        let unfinished = macs(&self.unfinished);
        self.machines.retain(|other| *other != mac);
        self.machines.push(mac);
        self.skipped = numbers(&self.machines, |other| *other != mac && skipped.contains(other));
        self.unfinished = numbers(&self.machines, |other| unfinished.contains(other));
        self.ordered.remove(&mac);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::example;
    use crate::progress::reports;
    use crate::status::Details;
    use crate::{FabricState, Progress, Reports};

    fn status(rollout: &Rollout, reports: &Reports) -> RolloutStatus {
        let known = FabricState { rollouts: &[], reports, online: &BTreeSet::new() };
        RolloutStatus::new(Scope::all(), &Progress::new(rollout, false, known), |_| Details::default())
    }

    /// Starts a rollout of version 8 with two canaries. The machines are those of the example, and run version 6.
    fn start(rollouts: &[RolloutStatus], online: [bool; 3]) -> Rollout {
        let participant = |(mac, is_online)| Participant { mac, version: "6".into(), is_online };
        let participants: Vec<_> = example(3).machines.into_iter().zip(online).map(participant).collect();
        let situation = Situation {
            scope: &Scope::all(),
            rollouts,
            participants: &participants,
            versions: &[],
            released: Some("6"),
        };
        let requested = Rollout { image: "debian".into(), to: "8".into(), canary: 2, ..Rollout::default() };
        situation.start(requested, Amount::Count(1)).unwrap()
    }

    #[test]
    fn machines_that_are_off_are_no_canaries() {
        let macs = example(3).machines;
        let rollout = start(&[], [false, true, false]);
        assert_eq!((rollout.action, rollout.machines.as_slice()), (Action::Go, &macs[1..2]));
        assert_eq!(rollout.version_for(Some(macs[0]), true, &Reports::new()), "6");
        assert_eq!(rollout.version_for(Some(macs[0]), true, &reports(&rollout, &[State::Healthy])), "8");

        let open = status(&example(1), &reports(&example(1), &[State::Starting]));
        assert_eq!(
            start(&[open], [false, true, false]).machines,
            [macs[1], macs[0]],
            "the awaited one is last"
        );
    }

    #[test]
    fn the_released_version_is_rolled_out_to_machines_that_run_several_others() {
        let versions = ["6", "7", "8"].map(str::to_owned);
        let old_version = |running: [&str; 4]| {
            let participants =
                running.map(|machine| Participant { mac: [2; 6], version: machine.into(), is_online: true });
            let situation = Situation {
                scope: &Scope::all(),
                rollouts: &[],
                participants: &participants,
                versions: &versions,
                released: Some("8"),
            };
            situation.old_version(None, &[], "8").map(str::to_owned)
        };
        assert_eq!(old_version(["6", "6", "7", "8"]).unwrap(), "6");
        assert_eq!(old_version(["8"; 4]).unwrap(), "8");
    }

    #[test]
    fn a_group_that_is_all_off_boots_the_new_version_at_once() {
        let steps = reports(&example(3), &[State::Starting]);
        let rollout = start(&[status(&example(3), &steps)], [false; 3]);
        assert_eq!(rollout.machines.len(), 3);
        assert!(rollout.machines.iter().all(|mac| rollout.version_for(Some(*mac), true, &steps) == "8"));
    }

    #[test]
    fn a_withdrawn_rollout_keeps_its_resume_command_and_shows_who_is_still_down() {
        let old =
            Rollout { resume: "uncordon".into(), abandoned: vec!["4".into(), "5".into()], ..example(2) };
        let steps = reports(&old, &[State::Draining, State::Staged]);
        let known = [status(&old, &steps)];
        let withdrawn = withdrawal(&known, &known[0], "4");
        assert!(
            withdrawn.is_withdrawn() && withdrawn.moved_image().is_none() && withdrawn.image == old.image
        );
        assert_eq!(withdrawn.summary_of(old.id), Some(old.summary()));
        assert_eq!(withdrawn.changed(RolloutChange::Resume), Err(Refusal::Withdrawn));
        assert_eq!(status(&withdrawn, &steps).verdict(), RolloutVerdict::Running);
        assert_eq!(status(&withdrawn, &reports(&old, &[State::Staged; 2])).verdict(), RolloutVerdict::Done);

        let next = start(&[status(&withdrawn, &steps)], [true; 3]);
        assert_eq!(next.summary_of(old.id), Some(old.summary()));
        assert_eq!((next.abandoned, next.unfinished), (vec!["5".to_owned()], [0, 1].into()));
    }

    #[test]
    fn a_machine_that_an_order_has_taken_out_returns_with_the_last_turn() {
        let macs = example(3).machines;
        let mut rollout = Rollout { unfinished: [0].into(), ..example(3) };
        for change in [RolloutChange::SkipForOrder(0), RolloutChange::SkipForOrder(2), RolloutChange::Skip(2)]
        {
            rollout = rollout.changed(change).unwrap();
        }
        assert_eq!(macs.iter().map(|mac| rollout.can_rejoin(*mac)).collect::<Vec<_>>(), [true, false, false]);
        assert!(!rollout.changed(RolloutChange::Finish).unwrap().can_rejoin(macs[0]));
        let rollout = rollout.changed(RolloutChange::Rejoin(macs[0])).unwrap();
        assert_eq!(rollout.machines, [macs[1], macs[2], macs[0]]);
        assert_eq!((rollout.skipped, rollout.unfinished), ([1].into(), [2].into()));
    }

    #[test]
    fn a_settled_rollout_keeps_the_resume_commands_of_both_sides() {
        let winner = Rollout { resume: "uncordon".into(), ..example(2) };
        let lost = Rollout { id: 9, resume: "undrain".into(), action: Action::Hold, ..example(2) };
        let rollouts = [status(&winner, &Reports::new())];
        let situation = Situation {
            scope: &Scope::all(),
            rollouts: &rollouts,
            participants: &[],
            versions: &[],
            released: None,
        };
        for chosen in [&winner, &lost] {
            let settled = situation.settle(chosen, std::slice::from_ref(&lost));
            assert_eq!(settled.action, chosen.action);
            assert_eq!(settled.id == winner.id, chosen.id == winner.id, "only the steps in force count");
            assert_eq!([7, 9].map(|id| settled.summary_of(id).unwrap().resume), ["uncordon", "undrain"]);
        }
    }

    #[test]
    fn an_amount_is_a_number_or_a_share() {
        let of = |text: &str, all, round| text.parse::<Amount>().unwrap().of(all, round);
        assert_eq!([of("10%", 64, 99), of("10 %", 64, 0), of("10%", 3, 0), of("3", 64, 0)], [7, 6, 1, 3]);
        for wrong in ["0", "0%", "101%", "-1", "many", "", "1.5"] {
            assert!(wrong.parse::<Amount>().is_err(), "{wrong}");
        }
    }
}
