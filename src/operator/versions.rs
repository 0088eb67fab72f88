//! The versions of images: listing, choosing, adding, releasing and removing them.
//!
//! Signed heads name them: `version/IMAGE/VERSION/ARCH` is one version, and `image/IMAGE/ARCH` the released one, which
//! the machines of this image boot [by default](crate::choice). Changes are signed here; [`publish`](crate::publish) carries them out.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, bail, ensure};
use fabric::content::BlobRef;
use fabric::id::{Hash, ObjectId};
use fabric::trust::{Arch, Head, Release, SignedRelease};
use model::builds::Twin;
use model::names::version_of;
use model::{arch, builds, foreign};
use rollout::operator::release_for_all;
use serde::Serialize;

use crate::choice::{Cohort, Reason};
use crate::cold_start::{ColdStart, Need, NeedReason};
use crate::publish::{Draft, Fabric, Refusal, Signer};
use crate::rollouts::Choices;

/// The note in the head of a built version. In a fabric without IPv4, 0.6.0 refuses a version that lacks it.
pub(crate) const IPV6_NOTE: &str = "ipv6";

/// A version of an image for one architecture.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Version {
    /// Object id of the signed release.
    pub id: ObjectId,
    /// Name of the image.
    pub name: String,
    /// The version.
    pub version: String,
    /// The version's architecture.
    pub arch: String,
    /// Whether it is the released version of its image.
    pub released: bool,
    /// The machines that boot it from their next start on.
    pub booted_by: BootedBy,
    /// Whether the store has all of its blobs.
    pub complete: bool,
    /// The release; `None` if this store does not have it.
    pub release: Option<Release>,
}

/// Machines that boot a version.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct BootedBy {
    /// Number of machines in the configuration that boot it.
    pub named: usize,
    /// Whether machines that are not in the configuration boot it.
    pub others: bool,
}

impl Version {
    /// Returns the version as it is typed: `NAME@VERSION`.
    #[must_use]
    pub fn label(&self) -> String {
        format!("{}@{}", self.name, self.version)
    }

    /// Returns `NAME@VERSION/ARCH`, which selects only this release.
    #[must_use]
    pub fn full_label(&self) -> String {
        format!("{}/{}", self.label(), self.arch)
    }

    /// Returns the name of its head.
    #[must_use]
    pub fn head(&self) -> String {
        format!("version/{}/{}/{}", self.name, self.version, self.arch)
    }

    /// Whether it is a third-party image, as far as this store has its release.
    #[must_use]
    pub fn is_foreign(&self) -> bool {
        self.release.as_ref().is_some_and(foreign::is_release)
    }

    /// Whether any machine boots it.
    #[must_use]
    pub fn is_booted(&self) -> bool {
        self.booted_by != BootedBy::default()
    }
}

/// Lists all versions by image, the newest first.
///
/// # Errors
/// If the store cannot be read, or has a release that no operator of the fabric signed.
pub fn list(fabric: &Fabric) -> anyhow::Result<Vec<Version>> {
    // Without a readable configuration the versions are still listed.
    list_with(fabric, fabric.choices().ok().as_ref())
}

/// As [`list`], for a caller that has read the fabric's `choices`. These decide which version each machine boots.
pub(crate) fn list_with(fabric: &Fabric, choices: Option<&Choices<'_>>) -> anyhow::Result<Vec<Version>> {
    let mut booted = choices.map_or_default(booted);
    let mut versions = Vec::new();
    for (known, id, version) in builds::with_prefix(&fabric.heads, "version/") {
        // A twin is the second build of a version that `bootfabric upgrade` makes. It is no version of its own.
        if Twin::of(known).is_some() {
            continue;
        }
        let Some((name, _, arch)) = version_of(&known.head) else { continue };
        let release = fabric.release(id)?;
        let is_held = |part: &BlobRef| fabric.store.blob(&part.blob).is_some_and(|blob| blob.is_complete());
        versions.push(Version {
            id,
            name: name.into(),
            version,
            arch: arch.into(),
            released: fabric.heads.object(&format!("image/{name}/{arch}")) == Some(id),
            booted_by: booted.remove(&id).unwrap_or_default(),
            complete: release.as_ref().is_some_and(|release| release.blobs().all(is_held)),
            release,
        });
    }
    let generations = generations(fabric, &versions);
    versions
        .sort_by_cached_key(|version| (version.name.clone(), Reverse(generations.get(&version.id).copied())));
    Ok(versions)
}

/// Returns the generations of the `versions`. A node fetches only the releases that are in use, so a version's head
/// repeats the generation of its release.
///
/// If the release is missing and its head has no generation, the version follows those of its image that were signed earlier.
fn generations(fabric: &Fabric, versions: &[Version]) -> BTreeMap<ObjectId, u64> {
    let mut generations: BTreeMap<ObjectId, u64> = versions
        .iter()
        .filter_map(|version| Some((version.id, version.release.as_ref()?.generation)))
        .collect();
    let mut heads: Vec<_> = builds::with_prefix(&fabric.heads, "version/").collect();
    heads.sort_by_key(|(known, ..)| known.signed_at);
    let mut newest = BTreeMap::<&str, u64>::new();
    for (known, id, _) in heads {
        let Some((image, ..)) = version_of(&known.head) else { continue };
        let newest = newest.entry(image).or_default();
        let signed = Some(known.basis.number).filter(|number| *number > 0);
        let guessed = if known.signed_at.is_some() { newest.saturating_add(1) } else { 0 };
        let generation = *generations.entry(id).or_insert(signed.unwrap_or(guessed));
        *newest = generation.max(*newest);
    }
    generations
}

/// Counts the machines that boot each release.
fn booted(choices: &Choices<'_>) -> BTreeMap<ObjectId, BootedBy> {
    let mut booted: BTreeMap<ObjectId, BootedBy> = BTreeMap::new();
    for need in ColdStart::of(choices).booted() {
        if let NeedReason::Booted(cohort, _) = need.why {
            let booted_by = booted.entry(need.release).or_default();
            booted_by.named += cohort.machines.len();
            booted_by.others |= cohort.unlisted;
        }
    }
    booted
}

/// Groups the machines by what they boot, once for each architecture that has an image.
///
/// # Errors
/// If the configuration cannot be read.
pub fn cohorts(fabric: &Fabric) -> anyhow::Result<Vec<Cohort>> {
    let choices = fabric.choices()?;
    let chooser = choices.chooser();
    let in_use = arch::ALL.into_iter().filter(|arch| arch::has_image(&fabric.heads, *arch));
    Ok(in_use.flat_map(|arch| chooser.cohorts(rollout::ALL, arch)).collect())
}

/// Returns the versions that `selector` names, at least one, and all others.
/// A selector is `NAME` (all versions), `NAME@VERSION` or `NAME#GENERATION`, and may end with `/ARCH`.
fn select(all: Vec<Version>, selector: &str) -> anyhow::Result<(Vec<Version>, Vec<Version>)> {
    let (label, arch) =
        selector.split_once('/').map_or((selector, None), |(label, arch)| (label, Some(arch)));
    let arch = arch.map(|name| arch::parse(name).map_or_else(|_| name.to_owned(), |arch| arch.to_string()));
    let is_selected = |version: &Version| {
        let numbered =
            version.release.as_ref().map(|release| format!("{}#{}", version.name, release.generation));
        let exact = builds::exact(&version.label(), version.id);
        (version.name == label
            || version.label() == label
            || exact == label
            || numbered.is_some_and(|name| name == label))
            && arch.as_ref().is_none_or(|arch| version.arch == *arch)
    };
    let (selected, others): (Vec<_>, Vec<_>) = all.into_iter().partition(is_selected);
    if selected.is_empty() {
        let label = |version: &Version| if arch.is_some() { version.full_label() } else { version.label() };
        let known: BTreeSet<String> = others.iter().map(label).collect();
        let known = known.into_iter().collect::<Vec<_>>().join(", ");
        bail!(
            "there is no image `{selector}` ({})",
            if known.is_empty() { "there are none" } else { &known }
        );
    }
    Ok((selected, others))
}

/// Returns the selected version and its release. `NAME` alone selects the newest version.
/// Prefers this machine's architecture, unless the selector names another.
///
/// # Errors
/// If there is none, or this store does not have its release.
pub fn find(fabric: &Fabric, selector: &str) -> anyhow::Result<(Version, Release)> {
    let (mut selected, _) = select(list(fabric)?, selector)?;
    let own = selected.iter().position(|version| version.arch == std::env::consts::ARCH);
    let version = selected.swap_remove(own.unwrap_or(0));
    let release = version.release.clone();
    let release = release.with_context(|| format!("this store does not have {}", version.label()))?;
    Ok((version, release))
}

/// As [`find`], for commands that need the root or the kernel of an image that was built here.
///
/// # Errors
/// If [`find`] fails, or the image is a third-party image.
pub fn find_built(fabric: &Fabric, selector: &str) -> anyhow::Result<(Version, Release)> {
    let (version, release) = find(fabric, selector)?;
    ensure!(
        !version.is_foreign(),
        "{} is a foreign image, and this command needs one from `image build`. `image add` makes a new version of it",
        version.label()
    );
    Ok((version, release))
}

/// Refuses a version that exists already: machines could not return to the build that it would replace.
///
/// # Errors
/// If it exists, or cannot be a version.
pub fn check_new(fabric: &Fabric, name: &str, version: &str, arch: Arch) -> anyhow::Result<()> {
    ensure!(!version.contains(['/', '@']), "the version `{version}` must not contain `/` or `@`");
    let reserved = builds::ON_TRIAL;
    ensure!(
        !version.ends_with(reserved),
        "`bootfabric upgrade` uses the versions that end in `{reserved}`: choose another"
    );
    let exists = |arch| fabric.heads.object(&Head::version(name, version, arch)).is_some();
    let only = if arch::ALL.into_iter().all(exists) { format!("/{arch}") } else { String::new() };
    ensure!(
        !exists(arch),
        "the image `{name}` has a version {version} already: choose another with --version, or remove it first with \
         `bootfabric image rm {name}@{version}{only}`"
    );
    Ok(())
}

/// Refuses a third-party version of an image that was built, and the reverse.
///
/// # Errors
/// If the image `name` has versions of the other kind.
pub fn check_kind(fabric: &Fabric, name: &str, is_foreign: bool) -> anyhow::Result<()> {
    let exists = fabric.heads.below(&format!("version/{name}/")).any(|known| known.head.target.is_some());
    let other = if is_foreign { "comes from `image build`" } else { "is a foreign image" };
    ensure!(
        !exists || foreign::is_image(&fabric.heads, name) == is_foreign,
        "`{name}` {other}: choose another name"
    );
    Ok(())
}

/// Returns the version after the newest one of the image `name`, or 1.
///
/// # Errors
/// The same as for [`list`].
pub fn default_version(fabric: &Fabric, name: &str) -> anyhow::Result<String> {
    let newest = list_with(fabric, None)?.into_iter().find(|version| version.name == name);
    Ok(newest.map_or_else(
        || "1".to_owned(),
        |newest| next_version(fabric, name, builds::plain(&newest.version, newest.id)),
    ))
}

/// Returns the version after `version` that does not exist yet: its last number is increased, or `.1` appended.
#[must_use]
pub fn next_version(fabric: &Fabric, name: &str, version: &str) -> String {
    let mut next = after(version);
    while fabric.heads.below(&format!("version/{name}/{next}/")).any(|known| known.head.target.is_some()) {
        next = after(&next);
    }
    next
}

/// Returns the newest version of the image `name` if only other architectures have it, so that `arch` can join it.
///
/// # Errors
/// The same as for [`list`].
pub fn version_to_join(fabric: &Fabric, name: &str, arch: Arch) -> anyhow::Result<Option<String>> {
    let newest = list_with(fabric, None)?.into_iter().find(|version| version.name == name);
    let newest = newest.map(|newest| builds::plain(&newest.version, newest.id).to_owned());
    Ok(newest.filter(|newest| fabric.heads.object(&Head::version(name, newest, arch)).is_none()))
}

/// Returns the version for a changed copy of `release`.
///
/// # Errors
/// The same as for [`list`].
pub fn version_after(fabric: &Fabric, release: &Release) -> anyhow::Result<String> {
    let joined = version_to_join(fabric, &release.name, release.arch)?;
    Ok(joined.unwrap_or_else(|| next_version(fabric, &release.name, &release.version)))
}

/// Increments the number at the end of `version`, or appends `.1` if there is none.
fn after(version: &str) -> String {
    let words = version.trim_end_matches(|letter: char| letter.is_ascii_digit());
    let number = version.strip_prefix(words).and_then(|digits| digits.parse::<u64>().ok());
    match number.and_then(|number| number.checked_add(1)) {
        Some(next) => format!("{words}{next}"),
        None => format!("{version}.1"),
    }
}

/// Signs `release` as a new version. The first version of an image is released at once, and so is the first release for
/// an architecture if it joins the released version. The first built image of a fabric becomes the default image.
///
/// # Errors
/// If [`check_new`] fails, or the release is invalid.
pub fn add(signer: &mut Signer<'_>, release: &mut Release) -> anyhow::Result<ObjectId> {
    let fabric = signer.fabric;
    check_new(fabric, &release.name, &release.version, release.arch)?;
    let is_foreign = foreign::is_release(release);
    check_kind(fabric, &release.name, is_foreign)?;
    let mut same_image = list_with(fabric, None)?;
    same_image.retain(|version| version.name == release.name);
    let joined = same_image.iter().find(|other| other.version == release.version);
    let generations = generations(fabric, &same_image);
    let generation = |version: &Version| generations.get(&version.id).copied();
    let newest = same_image.iter().filter_map(generation).max();
    // An old version does not become the newest one when another architecture joins it.
    release.generation = joined.and_then(generation).unwrap_or(newest.unwrap_or(0) + 1);
    let id = signer.object(SignedRelease::sign(signer.operator, release)?.bytes());
    let draft = signer.draft(Head::version(&release.name, &release.version, release.arch), Some(id.0));
    let note = if is_foreign { String::new() } else { IPV6_NOTE.to_owned() };
    signer.sign_draft(Draft { note, number: release.generation, ..draft })?;
    let mark = foreign::head(&release.name);
    let released = Head::image(&release.name, release.arch);
    if fabric.heads.object(&mark).is_some() != is_foreign {
        signer.head(mark, is_foreign.then(|| Hash::of(foreign::MARK.as_bytes())))?;
    }
    let is_default = !is_foreign && fabric.settings()?.image.is_none();
    let is_due = is_foreign || same_image.is_empty() || joined.is_some_and(|other| other.released);
    if is_default || is_due && fabric.heads.object(&released).is_none() {
        signer.head(released, Some(id.0))?;
    }
    if is_default {
        signer.change_settings(|settings| settings.image = Some(release.name.clone()))?;
    }
    Ok(id)
}

/// Releases the version that `selector` names, so that the machines of its image boot it. Returns it per architecture.
///
/// # Errors
/// If there is none.
pub fn release(signer: &mut Signer<'_>, selector: &str) -> anyhow::Result<Vec<Version>> {
    release_among(signer, list(signer.fabric)?, selector)
}

/// As [`release`], for a caller that has listed `all` versions.
pub(crate) fn release_among(
    signer: &mut Signer<'_>,
    all: Vec<Version>,
    selector: &str,
) -> anyhow::Result<Vec<Version>> {
    let (mut selected, _) = select(all, selector)?;
    let newest = selected.first().map(|version| version.version.clone());
    selected.retain(|version| Some(&version.version) == newest.as_ref());
    for version in selected.iter().filter(|version| !version.released) {
        // Two builds can have the same version. A selector with the exact name has chosen one of them.
        if !selector.starts_with(&builds::exact(&version.label(), version.id)) {
            signer.use_version(&version.head())?;
        }
        signer.head(format!("image/{}/{}", version.name, version.arch), Some(version.id.0))?;
    }
    let is_foreign = selected.iter().any(|version| foreign::is_image(&signer.fabric.heads, &version.name));
    if !is_foreign && signer.fabric.settings()?.image.is_none() {
        let image = selected.first().map(|version| version.name.clone());
        signer.change_settings(|settings| settings.image = image)?;
    }
    Ok(selected)
}

/// Signs the removal of the versions that `selector` names, and returns them.
///
/// # Errors
/// If there is none, or machines may boot one and `force` is not set.
pub fn remove(signer: &mut Signer<'_>, selector: &str, force: bool) -> anyhow::Result<Vec<Version>> {
    remove_with(signer, signer.fabric.choices().as_ref(), selector, force)
}

/// As [`remove`], for a caller that has read the `choices` of the fabric.
pub(crate) fn remove_with(
    signer: &mut Signer<'_>,
    choices: Result<&Choices<'_>, &anyhow::Error>,
    selector: &str,
    force: bool,
) -> anyhow::Result<Vec<Version>> {
    let (gone, others) = select(list_with(signer.fabric, choices.ok())?, selector)?;
    match choices {
        _ if force => {}
        Ok(choices) => {
            ColdStart::of(choices).booted().iter().try_for_each(|need| check_unused(need, &gone))?;
        }
        Err(error) => bail!(
            "cannot find out which versions machines boot: repair the configuration, or use --force: {error:#}"
        ),
    }
    sign_removal(signer, choices.ok(), &gone)?;
    let image = signer.fabric.settings()?.image;
    if image.is_some_and(|image| others.iter().all(|version| version.name != image)) {
        // The next image that is built becomes the default.
        signer.change_settings(|settings| settings.image = None)?;
    }
    Ok(gone)
}

/// Withdraws the heads of `versions`. If a rollout of all machines has replaced a released one, releases its successor.
pub(crate) fn sign_removal(
    signer: &mut Signer<'_>,
    choices: Option<&Choices<'_>>,
    versions: &[Version],
) -> anyhow::Result<()> {
    for version @ Version { name, arch, released, .. } in versions {
        if signer.fabric.heads.object(&version.head()) != Some(version.id) {
            let plain = builds::plain(&version.version, version.id);
            return Err(Refusal::Conflict(format!("the version {name}@{plain}")).into());
        }
        signer.head(version.head(), None)?;
        for twin in builds::twins(&signer.fabric.heads).filter(|twin| twin.version_head() == version.head()) {
            signer.head(twin.known.head.name.clone(), None)?;
        }
        if *released {
            let successor = choices.and_then(|choices| ColdStart::of(choices).successor(name, arch));
            let successor = successor.filter(|id| versions.iter().all(|removed| removed.id != *id));
            signer.head(format!("image/{name}/{arch}"), successor.map(|id| id.0))?;
        }
    }
    Ok(())
}

/// Refuses to remove one of the `versions` if machines boot it.
fn check_unused(need: &Need, versions: &[Version]) -> anyhow::Result<()> {
    let NeedReason::Booted(cohort, reason) = &need.why else { return Ok(()) };
    if versions.iter().all(|version| version.id != need.release) {
        return Ok(());
    }
    let remedy = match reason {
        Reason::Pinned => format!("change `image` for {} first", cohort.names()),
        Reason::Rollout { .. } => {
            let command = release_for_all(&format!("{}@VERSION", cohort.image));
            format!("give them another version with `{command}`")
        }
        Reason::Order | Reason::Released => "release another version first".to_owned(),
    };
    bail!("machines boot {} ({reason}): {remedy}, or remove it with --force", need.label)
}
