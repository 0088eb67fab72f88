//! Drafts the heads that switch a version to another build, and that point each reference to the old build at the new one.
//!
//! A twin is a hidden second build of a version that differs only in its program: the new build before the switch, and the
//! old build after it. A draft is a head that is not signed yet.

use std::collections::{BTreeMap, HashMap};

use anyhow::Context;
use fabric::heads::KnownHead;
use fabric::id::ObjectId;
use fabric::trust::{Build, Head, Release, SignedRelease};
use model::builds::{self, is_same_system};
use rollout::{Rollout, Scope};

use crate::plan::Refused;
use crate::publish::{Draft, Intent, Signer};
use crate::request::NewBuild;
use crate::rollouts;
use crate::versions::IPV6_NOTE;

/// A version that changes from one build to another.
#[derive(Debug, Clone)]
pub(super) struct Switch {
    pub(super) old: ObjectId,
    pub(super) new: ObjectId,
    /// The new release.
    pub(super) release: Release,
    /// The note in the head of the new build.
    note: String,
    /// The heads that record its signed image.
    records: Vec<Draft>,
    /// Whether machines can install the old build on their disks.
    pub(super) is_for_disks: bool,
}

impl Switch {
    /// Returns the version as `NAME@VERSION`.
    pub(super) fn label(&self) -> String {
        format!("{}@{}", self.release.name, self.release.version)
    }

    /// Returns the name of the head of `version`, for the same image and architecture.
    fn head(&self, version: &str) -> String {
        Head::version(&self.release.name, version, self.release.arch)
    }

    /// Returns the head that calls the new build `version`.
    fn draft(&self, signer: &Signer<'_>, version: &str) -> Draft {
        let draft = signer.draft(self.head(version), Some(self.new.0));
        Draft { note: self.note.clone(), number: self.release.generation, ..draft }
    }
}

/// The heads of one change, in their order. A later head takes the place of an earlier one with the same name.
#[derive(Debug, Default)]
pub(super) struct Drafts {
    all: Vec<Draft>,
    places: HashMap<String, usize>,
}

impl Drafts {
    pub(super) fn add(&mut self, draft: Draft) {
        let place = *self.places.entry(draft.head.name.clone()).or_insert(self.all.len());
        match self.all.get_mut(place) {
            Some(earlier) => *earlier = draft,
            None => self.all.push(draft),
        }
    }

    /// Adds the next rollout of `scope`. Its versions keep the builds that the scope's head names.
    pub(super) fn rollout(
        &mut self,
        signer: &mut Signer<'_>,
        scope: &Scope,
        rollout: &Rollout,
    ) -> anyhow::Result<()> {
        self.add(rollouts::draft(signer, scope, rollout)?);
        Ok(())
    }

    pub(super) fn sign(self, signer: &mut Signer<'_>) -> anyhow::Result<()> {
        self.all.into_iter().try_for_each(|draft| signer.sign_draft(draft))
    }
}

/// Returns a `Switch` for each of the new `builds`, except where the version has that build already.
/// Signs each build's release, unless an earlier step has done so.
pub(super) fn to_new_builds(signer: &mut Signer<'_>, builds: &[NewBuild]) -> anyhow::Result<Vec<Switch>> {
    let fabric = signer.fabric;
    let twins: BTreeMap<(String, bool), ObjectId> = builds::twins(&fabric.heads)
        .map(|twin| ((twin.version_head(), twin.is_on_trial), twin.release))
        .collect();
    let mut switches = Vec::new();
    for NewBuild { old, release, signed, is_for_disks } in builds {
        let name = Head::version(&release.name, &release.version, release.arch);
        let is_new_build = |id: &ObjectId| fabric.release(*id).ok().flatten().as_ref() == Some(release);
        match fabric.heads.object(&name) {
            Some(current) if is_new_build(&current) => continue,
            Some(current) if current == *old => {}
            _ => {
                let label = format!("{}@{}", release.name, release.version);
                return Err(Refused::Outdated(format!(
                    "{label} has changed while this command ran: run it again"
                ))
                .into());
            }
        }
        let known =
            [true, false].into_iter().filter_map(|is_on_trial| twins.get(&(name.clone(), is_on_trial)));
        let new = match known.copied().find(is_new_build) {
            Some(id) => id,
            None => signer.object(SignedRelease::sign(signer.operator, release)?.bytes()),
        };
        let mut records = Vec::new();
        if let Some((image, certificate)) = signed
            && fabric.heads.object(&image.head()).is_none()
        {
            records.push(signer.draft(image.head(), Some(image.sha256)));
            records.push(signer.draft(image.signer_head(), *certificate));
        }
        let note = IPV6_NOTE.to_owned();
        switches.push(Switch {
            old: *old,
            new,
            release: release.clone(),
            note,
            records,
            is_for_disks: *is_for_disks,
        });
    }
    Ok(switches)
}

/// Returns the switches to the builds that the last upgrade has replaced.
pub(super) fn to_earlier_builds(signer: &Signer<'_>) -> anyhow::Result<Vec<Switch>> {
    let fabric = signer.fabric;
    let mut switches = Vec::new();
    for twin in builds::twins(&fabric.heads).filter(|twin| !twin.is_on_trial) {
        let Some(current) = fabric.heads.object(&twin.version_head()) else { continue };
        let release = fabric.release(twin.release)?.with_context(|| {
            format!(
                "this computer lacks the earlier build of {}@{}: go back on the computer that ran `bootfabric upgrade`",
                twin.image, twin.version
            )
        })?;
        // An older command may have removed the version without its twin, and built another.
        if fabric.release(current)?.is_some_and(|current| is_same_system(&current, &release)) {
            let note = twin.known.note.trim_prefix(builds::REPLACED).to_owned();
            switches.push(Switch {
                old: current,
                new: twin.release,
                release,
                note,
                records: Vec::new(),
                is_for_disks: false,
            });
        }
    }
    Ok(switches)
}

/// Makes the new builds the twins that machines can try.
pub(super) fn add_twins(signer: &Signer<'_>, switches: &[Switch], drafts: &mut Drafts) {
    let mut first = Drafts::default();
    for switch in switches {
        let draft = switch.draft(signer, &builds::on_trial(&switch.release.version));
        if signer.fabric.heads.object(&draft.head.name) != Some(switch.new) {
            switch.records.iter().cloned().chain([draft]).for_each(|draft| first.add(draft));
        }
    }
    put_first(first, drafts);
}

/// Gives each version its new build, in all decisions. The old builds become the only twins.
///
/// A node may receive only the first heads, so their order keeps each decision's build findable.
pub(super) fn apply(signer: &Signer<'_>, switches: &[Switch], drafts: &mut Drafts) {
    if switches.is_empty() {
        return;
    }
    let heads = &signer.fabric.heads;
    let mut versions = Drafts::default();
    let mut replaced = BTreeMap::new();
    for switch in switches {
        let Release { name, version, arch, .. } = &switch.release;
        let head = switch.head(version);
        if let Some(old) = heads.get(&head) {
            let twin = signer.draft(switch.head(&builds::exact(version, switch.old)), Some(switch.old.0));
            let note = format!("{}{}", builds::REPLACED, old.note);
            versions.add(Draft { note, number: switch.release.generation, ..twin });
        }
        switch
            .records
            .iter()
            .cloned()
            .chain([switch.draft(signer, version)])
            .for_each(|draft| versions.add(draft));
        let released = Head::image(name, *arch);
        if heads.object(&released) == Some(switch.old) {
            versions.add(signer.draft(released, Some(switch.new.0)));
        }
        replaced.insert(Build::new(&head, switch.old), Build::new(&head, switch.new));
    }
    let names_old = |known: &&KnownHead| known.basis.builds.iter().any(|build| replaced.contains_key(build));
    for known in heads.below("").filter(names_old) {
        if known.head.target.is_some() && !drafts.places.contains_key(&known.head.name) {
            drafts.add(Draft::repeating(known, heads.next_generation(&known.head.name), Intent::Decide));
        }
    }
    for build in drafts.all.iter_mut().flat_map(|draft| &mut draft.builds) {
        *build = replaced.get(build).copied().unwrap_or(*build);
    }
    for twin in builds::twins(heads).filter(|twin| !versions.places.contains_key(&twin.known.head.name)) {
        drafts.add(signer.draft(twin.known.head.name.clone(), None));
    }
    put_first(versions, drafts);
}

/// Puts the heads of `first` before those of `drafts`.
fn put_first(mut first: Drafts, drafts: &mut Drafts) {
    std::mem::take(drafts).all.into_iter().for_each(|draft| first.add(draft));
    *drafts = first;
}
