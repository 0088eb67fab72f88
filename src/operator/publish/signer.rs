//! The one place where an operator's heads are signed.
//!
//! Each head carries a `Basis`, which records the earlier decisions about its name that the signer knew and replaces.
//! A head "loses" when another head of the same name outranks it.

use fabric::heads::KnownHead;
use fabric::id::{Hash, NodeId, ObjectId};
use fabric::trust::{
    Basis, Build, ChangeId, DatedHead, Head, History, Operator, Settings, Signed, SignedSettings,
};
use model::arch;
use model::builds::{self, BuildLookup};
use model::names::split;

use super::{Fabric, Moment, Publication, Refusal, signature};
use crate::subject::subject;

/// A head that [leaps](leap) outranks this many others.
pub(crate) const LEAP: u64 = 256;

/// Rounds `generation` up to a multiple of [`LEAP`].
/// Nodes of all releases prefer such a head to concurrent heads that have each raised the generation only by one.
pub(crate) fn leap(generation: u64) -> u64 {
    generation.div_ceil(LEAP).saturating_mul(LEAP)
}

/// Why a head is signed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Intent {
    /// An operator decides about the head's name. That is refused while the name is in conflict.
    Decide,
    /// An operator chooses between the heads that are in conflict.
    Settle,
    /// The head adapts the last decision to a change of something else. Losing this head is no conflict.
    Adjust,
    /// The head says what has happened, and decides nothing. Losing this head is no conflict.
    Record,
    /// As [`Self::Record`], and the head starts an empty history. The heads that it replaces are no conflict either.
    Renew,
}

/// A head that is about to be signed.
#[derive(Debug, Clone)]
pub struct Draft {
    /// The statement.
    pub head: Head,
    /// Why the head is signed.
    pub intent: Intent,
    /// A text for people.
    pub note: String,
    /// See [`Basis::builds`].
    pub builds: Vec<Build>,
    /// See [`Basis::number`].
    pub number: u64,
}

impl From<Head> for Draft {
    fn from(head: Head) -> Self {
        Self { head, intent: Intent::Decide, note: String::new(), builds: Vec::new(), number: 0 }
    }
}

impl Draft {
    /// Returns a draft that says what `known` says.
    #[must_use]
    pub fn repeating(known: &KnownHead, generation: u64, intent: Intent) -> Self {
        Self {
            head: Head { generation, ..known.head.clone() },
            intent,
            note: known.note.clone(),
            builds: known.basis.builds.clone(),
            number: known.basis.number,
        }
    }
}

/// Signs heads and objects for a [`Publication`].
#[derive(Debug)]
pub struct Signer<'a> {
    /// The fabric's state before this publication.
    pub fabric: &'a Fabric,
    /// The operator who signs.
    pub operator: &'a Operator,
    /// What was signed so far.
    pub publication: Publication,
    moment: Moment,
}

impl<'a> Signer<'a> {
    /// Returns a signer with an empty publication.
    #[must_use]
    pub fn new(fabric: &'a Fabric, operator: &'a Operator) -> Self {
        Self::at(fabric, operator, Moment::now())
    }

    /// As [`Self::new`], without reading a clock.
    #[must_use]
    pub fn at(fabric: &'a Fabric, operator: &'a Operator, moment: Moment) -> Self {
        Self { fabric, operator, publication: Publication::default(), moment }
    }

    /// Returns the next decision about `name`. `None` withdraws the name.
    #[must_use]
    pub fn draft(&self, name: String, target: Option<Hash>) -> Draft {
        Head { generation: self.fabric.heads.next_generation(&name), name, target }.into()
    }

    /// Signs a head that points `name` to `target`. `None` withdraws the name.
    ///
    /// # Errors
    /// If the name is invalid or in conflict, or the operator's key is revoked.
    pub fn head(&mut self, name: String, target: Option<Hash>) -> anyhow::Result<()> {
        self.sign_draft(self.draft(name, target))
    }

    /// Signs `head` with the generation that it has.
    pub fn sign(&mut self, head: Head) -> anyhow::Result<()> {
        self.sign_draft(head.into())
    }

    /// Signs `draft`, with the decisions that it replaces.
    ///
    /// # Errors
    /// The same as for [`Self::head`].
    pub fn sign_draft(&mut self, draft: Draft) -> anyhow::Result<()> {
        let Draft { head, intent, note, builds, number } = draft;
        self.check(&head, intent)?;
        let heads = &self.fabric.heads;
        let known = heads.get(&head.name);
        let mut basis = Basis::default();
        basis.change = known
            .filter(|_| intent == Intent::Adjust)
            .map_or_else(|| self.change(), |known| known.basis.change);
        basis.builds = builds;
        basis.number = number;
        if let Some(known) = known {
            basis.history = known.basis.history.clone();
        } else if heads.is_archived(&head.name) {
            basis.history = History::empty_since(head.generation);
        }
        let mut signed_at = self.moment.seconds;
        match (intent, known) {
            (Intent::Decide, _) => basis.history.add(&head, basis.change),
            (Intent::Settle, _) => {
                heads.lost_of(&head.name).iter().for_each(|lost| basis.history.join(&lost.basis.history));
                basis.history.add(&head, basis.change);
            }
            (Intent::Adjust, Some(known)) => signed_at = known.signed_at,
            (Intent::Renew, _) => basis.history = History::empty_since(head.generation),
            (Intent::Adjust | Intent::Record, _) => {}
        }
        let mut dated = DatedHead::new(head, signed_at);
        dated.note = note;
        dated.basis = Some(basis);
        dated.shorten();
        self.publication.heads.push(Signed::sign(self.operator, &dated)?.bytes().to_vec());
        Ok(())
    }

    fn check(&self, head: &Head, intent: Intent) -> anyhow::Result<()> {
        let heads = &self.fabric.heads;
        let grant = self.operator.grant();
        heads.check_key(grant.operator(), grant.name())?;
        // Only a misused key signs such a high generation. If a valid key signed the next one, that generation would
        // stay in force after the misused key is revoked.
        if let Some(known) = heads.get(&head.name)
            && head.generation > heads.highest_generation()
        {
            anyhow::bail!(
                "the key `{}` signed `{}` with the generation {}, which no command does. The key may be stolen: see \
                 `bootfabric key revoke --help`",
                known.operator_name,
                head.name,
                known.head.generation
            );
        }
        if intent == Intent::Decide && !heads.lost_of(&head.name).is_empty() {
            return Err(Refusal::Conflict(subject(&[head])).into());
        }
        Ok(())
    }

    /// Returns the id of this change.
    fn change(&self) -> ChangeId {
        let Moment { seconds, nonce } = self.moment;
        ChangeId::of(&format!("{} {seconds:?} {nonce}", self.operator.grant().operator()))
    }

    /// Returns the builds that `label`, a `NAME@VERSION`, stands for: one for each architecture.
    ///
    /// The head called `earlier` may have named the same label. Its builds then count, as long as they exist.
    ///
    /// # Errors
    /// If two builds have that label, and `earlier` does not say which is meant.
    pub fn builds(&mut self, label: &str, earlier: Option<&str>) -> anyhow::Result<Vec<Build>> {
        let heads = &self.fabric.heads;
        let (image, Some(version)) = split(label) else { return Ok(Vec::new()) };
        let mut all = Vec::new();
        for arch in arch::ALL {
            let name = Head::version(image, version, arch);
            let lookup = earlier.and_then(|earlier| builds::look_up(heads, earlier, image, version, arch));
            if let Some(BuildLookup::Release(_) | BuildLookup::NotReceived) = lookup {
                all.extend(
                    earlier.and_then(|earlier| builds::named_by(heads, earlier, image, version, arch)),
                );
            } else if let Some(release) = builds::find(heads, image, version, arch) {
                self.use_version(&name)?;
                all.push(Build::new(&name, release));
            }
        }
        Ok(all)
    }

    /// Re-signs the head `name` of a version that machines will boot, with a leap in its generation.
    /// The version then keeps its name, even if somebody else has removed it or built one with that name.
    /// That protects nodes of earlier releases too, which know a build only by its name.
    ///
    /// # Errors
    /// If two builds have that name already.
    pub fn use_version(&mut self, name: &str) -> anyhow::Result<()> {
        let heads = &self.fabric.heads;
        let Some(known) = heads.get(name) else { return Ok(()) };
        if !heads.lost_of(name).is_empty() {
            return Err(Refusal::Conflict(subject(&[&known.head])).into());
        }
        let generation = leap(heads.next_generation(name));
        if !self.publication.read().any(|dated| dated.head.name == name) {
            self.sign_draft(Draft::repeating(known, generation, Intent::Adjust))?;
        }
        Ok(())
    }

    /// Adds an object and returns its id.
    pub fn object(&mut self, bytes: &[u8]) -> ObjectId {
        self.publication.objects.push(bytes.to_vec());
        ObjectId(Hash::of(bytes))
    }

    /// Signs `settings`.
    ///
    /// # Errors
    /// If they are invalid.
    pub fn settings(&mut self, settings: &Settings) -> anyhow::Result<()> {
        self.sign_settings(settings, self.config_draft()).map(drop)
    }

    /// Signs the membership of this computer's own `node`, which is no decision.
    ///
    /// # Errors
    /// If `name` is not valid.
    pub fn own_membership(&mut self, name: &str, node: NodeId) -> anyhow::Result<()> {
        let mut draft = Draft { intent: Intent::Renew, ..self.draft(Head::member(name), Some(node.0)) };
        // A backup or an old copy of the directory lacks the generations that the name has had since, and members refuse a
        // lower one. So the current time serves as the generation, because it is higher than those.
        if let Some(now) = self.moment.seconds.filter(|now| *now < self.fabric.heads.highest_generation()) {
            draft.head.generation = draft.head.generation.max(now);
        }
        self.sign_draft(draft)
    }

    /// Returns the next head of the settings, without a target. Its pinned versions keep their builds.
    #[must_use]
    pub fn config_draft(&self) -> Draft {
        let builds = self.fabric.heads.get(Head::CONFIG).map(|known| known.basis.builds.clone());
        Draft { builds: builds.unwrap_or_default(), ..self.draft(Head::CONFIG.into(), None) }
    }

    /// Signs that the active settings stay, unless this change has a head for them already.
    ///
    /// A decision about waves thereby joins the history of the configuration, and conflicts with changes of that.
    pub(crate) fn keep_settings(&mut self, intent: Intent) -> anyhow::Result<()> {
        let heads = &self.fabric.heads;
        let Some(known) = heads.get(Head::CONFIG) else { return Ok(()) };
        if self.publication.read().any(|dated| dated.head.name == Head::CONFIG) {
            return Ok(());
        }
        self.sign_draft(Draft::repeating(known, heads.next_generation(Head::CONFIG), intent))
    }

    pub(crate) fn sign_settings(
        &mut self,
        settings: &Settings,
        mut draft: Draft,
    ) -> anyhow::Result<ObjectId> {
        let id = self.object(SignedSettings::sign(self.operator, settings)?.bytes());
        draft.head.target = Some(id.0);
        // New settings win against the heads that only repeat the active ones, for a decision about waves.
        draft.head.generation = leap(draft.head.generation);
        self.sign_draft(draft)?;
        let log = signature::log_head(settings.generation, self.operator.grant().operator());
        self.sign_draft(Draft { intent: Intent::Record, ..self.draft(log, Some(id.0)) })?;
        Ok(id)
    }

    /// Applies `change` to the current settings, and signs the result as the next generation.
    ///
    /// # Errors
    /// If the current settings are missing, or the new ones are invalid.
    pub fn change_settings(&mut self, change: impl FnOnce(&mut Settings)) -> anyhow::Result<Settings> {
        self.next_settings(change).map(|(_, settings)| settings)
    }

    /// As [`Self::change_settings`], and also returns the id of the signed settings.
    ///
    /// # Errors
    /// If the current settings are missing, or the new ones are invalid.
    pub fn next_settings(
        &mut self,
        change: impl FnOnce(&mut Settings),
    ) -> anyhow::Result<(ObjectId, Settings)> {
        self.next_settings_with(self.config_draft(), change)
    }

    /// As [`Self::next_settings`], with `draft` for their head.
    ///
    /// # Errors
    /// If the current settings are missing, or the new ones are invalid.
    pub fn next_settings_with(
        &mut self,
        draft: Draft,
        change: impl FnOnce(&mut Settings),
    ) -> anyhow::Result<(ObjectId, Settings)> {
        let previous = self.fabric.settings_id()?;
        let mut settings = self.fabric.settings()?;
        // Machines report only the generation, so a generation must never be reused.
        settings.generation =
            settings.generation.max(self.fabric.highest_other_generation()).saturating_add(1);
        settings.previous = Some(previous);
        change(&mut settings);
        Ok((self.sign_settings(&settings, draft)?, settings))
    }
}
