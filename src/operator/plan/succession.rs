//! Carries marks and rollouts over when a configuration renames a machine or a group, or ends them for replaced hardware.
//!
//! Marks and one-time boots belong to a machine's name, a rollout to a group's name, and a turn to a MAC address.
//! So the plan that makes a configuration active also signs the heads of its `Succession`.

mod lineage;

use std::collections::{BTreeMap, BTreeSet, HashSet};

use config::configuration::Configuration;
use derive_more::Display;
use fabric::id::Hash;
use fabric::trust::Head;
use model::foreign::once;
use model::names::split;
use rollout::operator::RolloutChange;
use rollout::status::{RolloutMachine, RolloutStatus};
use rollout::{ALL, Action, Rollout, Scope};

use self::lineage::Lineage;
use crate::choice::Chooser;
use crate::machines::{Machine, Stage};
use crate::marks::{self, Kind};
use crate::plan::Names;
use crate::policy::{Policy, Right, may_skip};
use crate::publish::{Draft, Intent, Signer};
use crate::rollouts::{self, Choices, borrowed};
use crate::view::{ClusterView, View};

/// What happens to a machine's mark, one-time boot or turn (its "fate"). `Note` adds the machines' names.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Display)]
#[expect(missing_docs, reason = "the text of each fate describes it")]
pub enum NoteKind {
    #[display("note: the mark `{}` moves to the new name", _0.word())]
    MarkMoves(Kind),
    #[display("note: the mark `{}` ends with the old hardware", _0.word())]
    MarkEnds(Kind),
    #[display("Warning: the mark `{}` applies to the new hardware, until `bootfabric mark clear`", _0.word())]
    MarkStays(Kind),
    #[display(
        "Warning: the mark `off` ends, because only a connected node knows whether it still holds. Repeat \
         `bootfabric mark off` if it does"
    )]
    MarkIsUnknown,
    #[display(
        "Warning: this cancels the one-time boot. If you still want it, repeat `bootfabric boot once {_0}`"
    )]
    BootIsCancelled(String),
    #[display("note: the rollout of {_0} continues without the old hardware")]
    TurnEnds(Scope),
    #[display(
        "Warning: the rollout of {_0} waits for the old hardware, until an operator runs `bootfabric rollout skip`"
    )]
    TurnStays(Scope),
    #[display(
        "Warning: the group {former} is gone, so its rollout no longer decides the next boot. To keep {label}, run \
         `bootfabric rollout start {label} --group {group}`"
    )]
    VersionIsLost { former: String, label: String, group: String },
}

/// A note about a new name, or about new hardware.
#[derive(Debug, Clone, Display)]
#[expect(missing_docs, reason = "the text of each note describes it")]
pub enum Note {
    #[display("{_0}: {_1}")]
    Machines(NoteKind, Names),
    #[display("note: the rollout of {former} becomes that of {scope}, so its machines keep their version")]
    RolloutMoves { former: Scope, scope: Scope },
}

/// The next head of a mark.
#[derive(Debug, Default)]
struct NextMark {
    kind: Option<Kind>,
    reason: String,
    /// The generation of the mark that the machine had under its former name.
    former_generation: u64,
}

/// The next head of a group's rollout.
#[derive(Debug)]
struct NextRollout {
    rollout: Rollout,
    /// The former name of the group, if it had another one.
    former: Option<Scope>,
}

/// The heads that follow from a new configuration.
#[derive(Debug, Default)]
pub(crate) struct Succession {
    /// By the names of the machines in lower case.
    marks: BTreeMap<String, NextMark>,
    /// The heads of the one-time boots that end.
    cancelled: BTreeSet<String>,
    rollouts: BTreeMap<Scope, NextRollout>,
    /// The MAC addresses that waves need not wait for, if the configuration ends them.
    pub(super) retired: BTreeSet<rollout::Mac>,
    fates: BTreeMap<NoteKind, BTreeSet<String>>,
}

impl Succession {
    /// Compares the active configuration with `next`. Nothing follows if the active one cannot be read.
    ///
    /// Under a `policy` that lacks the right to mark, no mark ends, and no unfinished turn: a changed `mac` would
    /// otherwise stand in for that right.
    pub(crate) fn to(next: &Configuration, view: &View<'_>, policy: Option<&Policy>) -> Self {
        let mut succession = Self::default();
        let Ok(before) = view.choices() else { return succession };
        let lineage = Lineage::between(&before.configuration, next, &view.machines);
        let may_mark = policy.is_none_or(|policy| policy.rights.contains(&Right::Mark));
        succession.follow_marks(view, &lineage, may_mark);
        succession.cancel_boots(view, &lineage);
        for known in &view.rollouts {
            let may_skip =
                |machine: &RolloutMachine| may_mark && (policy.is_none() || may_skip(known, machine));
            succession.follow_rollout(view, &lineage, known, &may_skip);
        }
        succession.note_lost_versions(before, next, &lineage);
        if policy.is_none() {
            succession.retired = lineage.retired.into_keys().collect();
        }
        succession
    }

    fn note(&mut self, fate: NoteKind, machine: &str) {
        self.fates.entry(fate).or_default().insert(machine.to_owned());
    }

    fn follow_marks(&mut self, view: &View<'_>, lineage: &Lineage<'_>, may_mark: bool) {
        let heads = &view.fabric.heads;
        let in_force = |name: &str| mark_in_force(view, name, lineage.machines.get(name).copied());
        let ended = lineage.replaced.iter().filter(|_| may_mark);
        for name in lineage.machines.keys().chain(ended).filter(|name| marks::kind(heads, name).is_some()) {
            self.marks.insert(name.to_ascii_lowercase(), NextMark::default());
        }
        for name in lineage.replaced.iter().filter(|name| !lineage.machines.contains_key(**name)) {
            if let Some(kind) = in_force(name) {
                self.note(if may_mark { NoteKind::MarkEnds(kind) } else { NoteKind::MarkStays(kind) }, name);
            }
        }
        for (former, name) in &lineage.machines {
            let kind = in_force(former);
            let key = name.to_ascii_lowercase();
            let own = if self.marks.contains_key(&key) { None } else { in_force(name) };
            if let Some(own) = own.filter(|_| kind != Some(Kind::Repair)) {
                self.note(NoteKind::MarkStays(own), name);
                continue;
            }
            match kind {
                Some(kind) => self.note(NoteKind::MarkMoves(kind), name),
                None if !knows_boots(view) && marks::kind(heads, former) == Some(Kind::Off) => {
                    self.note(NoteKind::MarkIsUnknown, name);
                }
                None => {}
            }
            // The machine's state has the generation under which it last booted. A mark with that number would count as
            // ended, so the new name continues the count, also without a mark.
            let former_generation = marks::generation(heads, former);
            if former_generation > 0 || marks::kind(heads, name).is_some() {
                let reason = kind.and_then(|_| marks::of(heads, former, 0)).map(|mark| mark.reason);
                self.marks
                    .insert(key, NextMark { kind, reason: reason.unwrap_or_default(), former_generation });
            }
        }
    }

    /// Cancels the one-time boots of names that change their hardware.
    ///
    /// A one-time boot does not move to the new name. The machine may boot while the command waits for confirmation, and
    /// would then run an installer twice.
    fn cancel_boots(&mut self, view: &View<'_>, lineage: &Lineage<'_>) {
        let signed = once::signed(&view.fabric.heads, view.moment.seconds);
        for former in lineage.machines.keys().chain(&lineage.replaced) {
            let head = once::head(former);
            let Some(order) = signed.get(&head) else { continue };
            let is_pending = |machine: &Machine| machine.name == *former && machine.order.is_some();
            if !knows_boots(view) || view.machines.iter().any(is_pending) {
                let name = lineage.machines.get(former).unwrap_or(former);
                self.note(NoteKind::BootIsCancelled(order.image.clone()), name);
            }
            self.cancelled.insert(head);
        }
    }

    /// Lets the rollout `known` skip replaced hardware, and gives it the new name of its group.
    ///
    /// A turn that is over is skipped too. When the old machine's own state is revoked, an earlier one takes its place.
    fn follow_rollout(
        &mut self,
        view: &View<'_>,
        lineage: &Lineage<'_>,
        known: &RolloutStatus,
        may_skip: &dyn Fn(&RolloutMachine) -> bool,
    ) {
        let RolloutStatus { scope, .. } = known;
        // A new configuration ends unfinished waves, with a head of their own.
        if *scope == Scope::Waves && view.fabric.waves().is_none_or(|waves| waves.action != Action::Finished)
        {
            return;
        }
        let mut rollout = known.rollout.clone();
        for (place, (mac, machine)) in (0..).zip(known.rollout.machines.iter().zip(&known.machines)) {
            let Some(name) = lineage.retired.get(mac).filter(|_| !rollout.skipped.contains(&place)) else {
                continue;
            };
            let is_awaited = known.is_pending(machine) || known.is_stuck(machine);
            if is_awaited && !may_skip(machine) && rollout.action != Action::Finished {
                self.note(NoteKind::TurnStays(scope.clone()), name);
            } else if let Ok(next) = rollout.changed(RolloutChange::Skip(place)) {
                rollout = next;
                if is_awaited {
                    self.note(NoteKind::TurnEnds(scope.clone()), name);
                }
            }
        }
        let is_settled = |scope: &Scope| view.fabric.heads.lost_of(&scope.head()).is_empty();
        let renamed = scope
            .group()
            .and_then(|group| lineage.groups.get(group))
            .map(|new| Scope::Group((*new).to_owned()));
        if let Some(new) = renamed.filter(|new| is_settled(scope) && is_settled(new)) {
            self.rollouts.insert(new, NextRollout { rollout, former: Some(scope.clone()) });
        } else if rollout != known.rollout && !self.rollouts.contains_key(scope) {
            self.rollouts.insert(scope.clone(), NextRollout { rollout, former: None });
        }
    }

    /// Warns of the machines that lose their version with a group that is split, merged or dropped.
    fn note_lost_versions(&mut self, before: &Choices<'_>, next: &Configuration, lineage: &Lineage<'_>) {
        let moved: HashSet<String> =
            self.rollouts.values().filter_map(|next| next.former.clone().map(String::from)).collect();
        let remaining = next.group_names();
        let old = before.chooser();
        let new = Chooser::new(&before.heads, &before.settings, next, borrowed(&before.rollouts));
        for former in before.configuration.names() {
            let Some((group, rollout)) = old.rollout_of(Some(former)) else { continue };
            let name = lineage.machines.get(former).copied().unwrap_or(former);
            if group == ALL || remaining.contains(group) || moved.contains(group) || !next.lists(name) {
                continue;
            }
            let label = format!("{}@{}", rollout.image, rollout.to);
            let has_image = new.image_of(Some(name)).map(split) == Some((rollout.image.as_str(), None));
            let mut boots =
                model::arch::ALL.into_iter().flat_map(|arch| new.possible_boots(Some(name), arch));
            if has_image && !boots.any(|boot| boot.image == label) {
                let own = next.groups_of(Some(name)).last().map_or(ALL, String::as_str).to_owned();
                self.note(NoteKind::VersionIsLost { former: group.to_owned(), label, group: own }, name);
            }
        }
    }

    /// Returns what the operator should know.
    pub(super) fn notes(&self) -> Vec<Note> {
        let mut notes = Vec::new();
        for (scope, next) in &self.rollouts {
            notes.extend(
                next.former.clone().map(|former| Note::RolloutMoves { former, scope: scope.clone() }),
            );
        }
        for (fate, machines) in &self.fates {
            notes.push(Note::Machines(fate.clone(), machines.iter().collect()));
        }
        notes
    }

    /// Signs the heads.
    pub(super) fn sign(&self, signer: &mut Signer<'_>) -> anyhow::Result<()> {
        for (machine, next) in &self.marks {
            let mut draft = signer.draft(marks::head_name(machine), next.kind.map(Kind::target));
            draft.head.generation = draft.head.generation.max(next.former_generation.saturating_add(1));
            signer.sign_draft(Draft { intent: Intent::Record, note: next.reason.clone(), ..draft })?;
        }
        for head in &self.cancelled {
            signer.sign_draft(Draft { intent: Intent::Record, ..signer.draft(head.clone(), None) })?;
        }
        for (scope, NextRollout { rollout, former }) in &self.rollouts {
            match former {
                Some(former) => rollouts::rename(signer, former, scope, rollout)?,
                None => rollouts::adjust(signer, scope, rollout)?,
            }
        }
        Ok(())
    }

    /// Whether `head` is one of those that [`Self::sign`] signs.
    pub(crate) fn has(&self, head: &Head) -> bool {
        if let Some(machine) = head.name.strip_prefix(marks::HEAD) {
            return self.marks.get(machine).is_some_and(|next| head.target == next.kind.map(Kind::target));
        }
        let Some(scope) = Scope::of_head(&head.name) else {
            return head.target.is_none() && self.cancelled.contains(&head.name);
        };
        let Some(target) = head.target else {
            return self.rollouts.values().any(|next| next.former.as_ref() == Some(&scope));
        };
        let encoded = self.rollouts.get(&scope).and_then(|next| next.rollout.encode().ok());
        encoded.is_some_and(|encoded| Hash::of(&encoded) == target)
    }
}

/// Whether this computer knows which machines have booted since they got a mark or a one-time boot.
fn knows_boots(view: &View<'_>) -> bool {
    matches!(view.cluster_view, ClusterView::Current | ClusterView::NoMachines)
}

/// Returns the mark of the machine `name`, unless a boot may have ended it. `new_name` is its next name, if it gets one.
fn mark_in_force(view: &View<'_>, name: &str, new_name: Option<&str>) -> Option<Kind> {
    let kind = marks::kind(&view.fabric.heads, name)?;
    if kind == Kind::Repair {
        return Some(kind);
    }
    let machine = view.machines.iter().find(|machine| machine.name == name)?;
    // A machine that has had its turn in waves reports the new name already.
    let has_new_name = |other: &Machine| other.is_online && Some(other.name.as_str()) == new_name;
    let has_had_turn = machine.stage == Stage::Unseen && view.machines.iter().any(has_new_name);
    machine.mark.filter(|_| knows_boots(view) && !has_had_turn)
}
