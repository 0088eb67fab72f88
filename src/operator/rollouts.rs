//! Reads and signs the rollouts in a fabric's store, and reads all else that decides what machines boot.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use config::configuration::Configuration;
use fabric::heads::Heads;
use fabric::id::{Hash, ObjectId};
use fabric::trust::{Head, Settings, SignedSettings, decode_configuration};
use rollout::status::{Details, RolloutMachine, RolloutStatus};
use rollout::{Action, FabricState, HEAD, Kind, Progress, Reports, Rollout, Scope};

use crate::choice::Chooser;
use crate::publish::{Draft, Fabric, Intent, LEAP, Publication, Signer, leap};
use crate::waves::settings_id;

/// Added to the generation of a pause or a rollback, so that it outranks 16 concurrent decisions about the rollout.
const CAREFUL: u64 = 16 * LEAP;

/// What operators have signed about the versions of machines: now, or [after](Self::after) a change.
#[derive(Debug, Clone)]
pub struct Choices<'a> {
    /// The signed heads.
    pub heads: Cow<'a, Heads>,
    /// The settings.
    pub settings: Settings,
    /// The configuration.
    pub configuration: Arc<Configuration>,
    /// The latest rollout of each scope.
    pub rollouts: Vec<(Scope, Rollout)>,
}

impl Choices<'_> {
    /// Returns the chooser for these data.
    #[must_use]
    pub fn chooser(&self) -> Chooser<'_> {
        Chooser::new(&self.heads, &self.settings, &self.configuration, borrowed(&self.rollouts))
    }

    /// Replaces the rollout of a scope.
    pub fn set_rollout(&mut self, scope: &Scope, rollout: &Rollout) {
        self.rollouts.retain(|(other, _)| other != scope);
        self.rollouts.push((scope.clone(), rollout.clone()));
    }

    /// Returns what will be in force after `publication`. `next` is its configuration, if the caller has read that already.
    /// `before` saves reading what stays the same.
    ///
    /// # Errors
    /// If the settings or the configuration are missing, or this program does not understand them.
    pub fn after(
        fabric: &Fabric,
        before: Option<&Choices<'_>>,
        publication: &Publication,
        next: Option<Arc<Configuration>>,
    ) -> anyhow::Result<Choices<'static>> {
        let mut heads = fabric.heads.clone();
        for head in &publication.heads {
            // Ignore a failed merge here. Publishing reports it, if the head must not lose.
            let _ = heads.merge(head);
        }
        let new_object = |id: ObjectId| publication.objects.iter().find(|object| Hash::of(object) == id.0);
        let id = heads.object(Head::CONFIG);
        let settings = match (id.and_then(new_object), before) {
            (Some(signed), _) => SignedSettings::decode(signed)?.verify(&fabric.trust_root)?,
            (None, Some(before)) => before.settings.clone(),
            (None, None) => fabric.settings()?,
        };
        let is_same = |before: &&Choices<'_>| {
            before.settings.configuration == settings.configuration
                && before.settings.subnet == settings.subnet
        };
        let configuration = match (next, before.filter(is_same), settings.configuration.and_then(new_object))
        {
            (Some(next), ..) => next,
            (None, Some(before), _) => before.configuration.clone(),
            (None, None, Some(object)) => Arc::new(fabric.read(&decode_configuration(object)?, &settings)?),
            (None, None, None) => fabric.configuration(&settings)?,
        };
        let object = |id| new_object(id).cloned().map(Bytes::from).or_else(|| fabric.store.object(&id));
        let rollouts = read(&heads, object);
        Ok(Choices { heads: Cow::Owned(heads), settings, configuration, rollouts })
    }
}

/// Reads the rollouts that `heads` name.
fn read(heads: &Heads, object: impl Fn(ObjectId) -> Option<Bytes>) -> Vec<(Scope, Rollout)> {
    let mut rollouts = Vec::new();
    for known in heads.below(HEAD) {
        // The object may not have arrived yet, or may be from a later version of this program.
        if let Some(scope) = Scope::of_head(&known.head.name)
            && let Some(object) = known.head.object().and_then(&object)
            && let Ok(rollout) = Rollout::decode(&object)
        {
            rollouts.push((scope, rollout.beside(heads.object(Head::CONFIG).map(settings_id))));
        }
    }
    rollouts
}

/// Returns the rollouts of groups in the form that [`Chooser::new`] takes.
pub fn borrowed(rollouts: &[(Scope, Rollout)]) -> impl Iterator<Item = (&str, &Rollout)> {
    rollouts.iter().filter_map(|(scope, rollout)| Some((scope.group()?, rollout)))
}

impl Fabric {
    /// Returns all rollouts that operators have signed, with their scopes.
    pub fn rollouts(&self) -> Vec<(Scope, Rollout)> {
        read(&self.heads, |id| self.store.object(&id))
    }

    /// Returns the signed rollouts with the progress that a node has `seen`. In all others, no machine has begun.
    pub fn rollout_statuses(&self, seen: &[RolloutStatus]) -> Vec<RolloutStatus> {
        let mut statuses = Vec::new();
        for (scope, rollout) in self.rollouts() {
            let nothing = FabricState { rollouts: &[], reports: &Reports::new(), online: &BTreeSet::new() };
            let mut status =
                RolloutStatus::new(scope, &Progress::new(&rollout, false, nothing), |_| Details::default());
            if let Some(seen) =
                seen.iter().find(|seen| seen.scope == status.scope && seen.rollout.id == rollout.id)
            {
                add_progress(&mut status, seen);
            }
            status.in_conflict = !self.heads.lost_of(&status.scope.head()).is_empty();
            statuses.push(status);
        }
        statuses
    }

    /// Reads what decides which versions machines boot.
    ///
    /// # Errors
    /// If the store lacks the settings or the configuration, or this program does not understand them.
    pub fn choices(&self) -> anyhow::Result<Choices<'_>> {
        let settings = self.settings()?;
        let configuration = self.configuration(&settings)?;
        Ok(Choices { heads: Cow::Borrowed(&self.heads), settings, configuration, rollouts: self.rollouts() })
    }
}

/// Signs a change of the rollout of a scope. Its versions keep their builds.
pub fn sign(signer: &mut Signer<'_>, scope: &Scope, rollout: &Rollout) -> anyhow::Result<()> {
    let draft = draft(signer, scope, rollout)?;
    signer.sign_draft(draft)?;
    if rollout.as_waves().is_some() {
        signer.keep_settings(Intent::Decide)?;
    }
    if rollout.kind == Kind::Back && rollout.action == Action::Go {
        take_over_machines(signer, rollout)
    } else {
        Ok(())
    }
}

/// Signs a new rollout. `previous` is the scope whose rollout has decided so far what these machines boot.
pub fn start(
    signer: &mut Signer<'_>,
    scope: &Scope,
    rollout: &Rollout,
    previous: Option<&Scope>,
) -> anyhow::Result<()> {
    let Rollout { image, from, to, .. } = rollout;
    let earlier = previous.map(Scope::head);
    let mut builds = signer.builds(&format!("{image}@{to}"), None)?;
    builds.extend(signer.builds(&format!("{image}@{from}"), earlier.as_deref())?);
    let draft = Draft { builds, ..draft(signer, scope, rollout)? };
    signer.sign_draft(draft)?;
    take_over_machines(signer, rollout)
}

/// Lets an unfinished reboot, and the waves of a configuration, skip the machines of `rollout`. They would otherwise
/// continue with those machines after the rollout.
fn take_over_machines(signer: &mut Signer<'_>, rollout: &Rollout) -> anyhow::Result<()> {
    let taken: HashSet<&rollout::Mac> = rollout.machines.iter().collect();
    let is_open = |rollout: &Rollout| rollout.keeps_version() && rollout.action != Action::Finished;
    for (scope, known) in signer.fabric.rollouts().into_iter().filter(|(_, known)| is_open(known)) {
        let mut next = known.clone();
        next.skipped.extend(
            (0..).zip(&known.machines).filter(|(_, mac)| taken.contains(mac)).map(|(number, _)| number),
        );
        if next != known {
            next.revision = known.revision.wrapping_add(1);
            adjust(signer, &scope, &next)?;
        }
    }
    Ok(())
}

/// Finishes the waves, because `signer` makes other settings active. Only nodes that do not know waves need that.
/// The finished waves also skip the `retired` hardware.
pub(crate) fn supersede_waves(
    signer: &mut Signer<'_>,
    retired: &BTreeSet<rollout::Mac>,
) -> anyhow::Result<()> {
    let Some(mut waves) = signer.fabric.waves().filter(|waves| waves.action != Action::Finished) else {
        return Ok(());
    };
    let places = (0..).zip(&waves.machines).filter(|(_, mac)| retired.contains(*mac));
    waves.skipped.extend(places.map(|(place, _)| place));
    let revision = waves.revision.wrapping_add(1);
    adjust(signer, &Scope::Waves, &Rollout { action: Action::Finished, revision, ..waves })
}

/// Signs that the `rollout` of the group `former` is now that of `scope`. Its versions keep their builds.
pub(crate) fn rename(
    signer: &mut Signer<'_>,
    former: &Scope,
    scope: &Scope,
    rollout: &Rollout,
) -> anyhow::Result<()> {
    let former = former.head();
    let builds = signer.fabric.heads.get(&former).map(|known| known.basis.builds.clone());
    let draft = Draft { builds: builds.unwrap_or_default(), ..draft(signer, scope, rollout)? };
    signer.sign_draft(draft)?;
    signer.head(former, None)
}

/// Signs a change that only follows from another decision, such as a mark. It loses against any decision about the rollout.
pub(crate) fn adjust(signer: &mut Signer<'_>, scope: &Scope, rollout: &Rollout) -> anyhow::Result<()> {
    let mut draft = Draft { intent: Intent::Adjust, ..draft(signer, scope, rollout)? };
    draft.head.generation = signer.fabric.heads.next_generation(&draft.head.name);
    signer.sign_draft(draft)
}

/// Returns the head for a rollout. If two operators sign one at the same time, a pause or a way back wins.
pub(crate) fn draft(signer: &mut Signer<'_>, scope: &Scope, rollout: &Rollout) -> anyhow::Result<Draft> {
    let object = signer.object(&rollout.encode()?);
    let mut draft = signer.draft(scope.head(), Some(object.0));
    let is_back = rollout.is_back() || rollout.kind == Kind::Withdrawn { was_back: true };
    let is_careful = rollout.action == Action::Hold || is_back;
    draft.head.generation = leap(draft.head.generation).saturating_add(if is_careful { CAREFUL } else { 0 });
    if let Some(known) = signer.fabric.heads.get(&draft.head.name) {
        draft.builds.clone_from(&known.basis.builds);
    }
    Ok(draft)
}

/// Copies the progress from `seen`. That may be of an earlier revision, which lists and skips other machines.
fn add_progress(status: &mut RolloutStatus, seen: &RolloutStatus) {
    status.held_by_member = seen.held_by_member;
    status.blocked = seen.blocked;
    let listed = seen.rollout.machines.iter().zip(seen.machines.iter().enumerate());
    let by_mac: HashMap<_, _> = listed.collect();
    for (mac, machine) in status.rollout.machines.iter().zip(&mut status.machines) {
        if let Some((number, known)) = by_mac.get(mac).copied() {
            let is_taken_over = known.skipped && !seen.rollout.is_skipped(number);
            *machine = RolloutMachine { skipped: machine.skipped || is_taken_over, ..known.clone() };
        }
    }
}
