//! Resolves a version's name to its builds. Two operators who do not see each other's heads can give one name to two builds.
//!
//! A build is one `Release`, the signed description of an image's blobs. In a conflict one head wins, and the other is "lost".
//!
//! `NAME@VERSION` is the build whose head is in force. Each build is also `NAME@VERSION+ID`, with the start of its id.
//! The head of a rollout, of the configuration or of a one-time boot (a "decision") records which build its signer meant.
//!
//! `bootfabric upgrade` gives a version a second head, its [`Twin`], for a build that has another bootfabric program.
//! This has nothing to do with the twin of the lab.

use fabric::heads::{Heads, KnownHead};
use fabric::id::{Hash, ObjectId};
use fabric::trust::{Arch, Build, Head, Release};

use crate::names::version_of;

/// Digits of a release's id that tell builds apart.
const DIGITS: usize = 8;

/// The suffix of a new build's version, until `bootfabric upgrade` gives that build the name of the old one.
pub const ON_TRIAL: &str = "+upgraded";

/// The prefix of the note in the head of a build that an upgrade has replaced.
/// The name `VERSION+ID` alone does not identify such a build, because a build that has lost a conflict has that name too.
pub const REPLACED: &str = "replaced ";

/// Another build of a version, which differs only in its program. Listings leave it out.
///
/// A new build has the name from [`on_trial`], for all architectures alike. The build that it has replaced is called by its
/// [`exact`] version, so that a decision which still names that build finds it.
#[derive(Debug, Clone, Copy)]
pub struct Twin<'a> {
    /// The build's head.
    pub known: &'a KnownHead,
    /// The build's release.
    pub release: ObjectId,
    /// The image.
    pub image: &'a str,
    /// The version whose twin it is.
    pub version: &'a str,
    /// The architecture.
    pub arch: &'a str,
    /// Whether the twin is the new build, and not the replaced one.
    pub is_on_trial: bool,
}

impl<'a> Twin<'a> {
    /// Returns the twin that a head names, if it names one.
    pub fn of(known: &'a KnownHead) -> Option<Self> {
        let release = known.head.object()?;
        let (image, name, arch) = version_of(&known.head)?;
        let new = name.strip_suffix(ON_TRIAL);
        let replaced = name.strip_suffix(&exact("", release)).filter(|_| known.note.starts_with(REPLACED));
        let version = new.or(replaced)?;
        Some(Self { known, release, image, version, arch, is_on_trial: new.is_some() })
    }

    /// Returns the name of the head of the version whose twin it is.
    pub fn version_head(&self) -> String {
        format!("version/{}/{}/{}", self.image, self.version, self.arch)
    }
}

/// Returns a hash that is equal for all builds of a version that differ only in their first stage.
pub fn system_of(Release { name, version, kernel, root, cmdline, .. }: &Release) -> Hash {
    Hash::of(format!("{name}\0{version}\0{}\0{}\0{cmdline}", kernel.blob, root.blob).as_bytes())
}

/// Whether two releases are builds of one version that differ at most in their first stage, and in what contains that.
pub fn is_same_system(one: &Release, other: &Release) -> bool {
    system_of(one) == system_of(other)
}

/// Returns all twins.
pub fn twins(heads: &Heads) -> impl Iterator<Item = Twin<'_>> {
    heads.below("version/").filter_map(Twin::of)
}

/// Returns what the new build of `version` is called while machines try it.
pub fn on_trial(version: &str) -> String {
    format!("{version}{ON_TRIAL}")
}

/// What became of the build that a decision is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BuildLookup {
    /// The build exists.
    Release(ObjectId),
    /// An operator has removed the build. Its name may now be that of another build.
    Removed,
    /// Another build has the name, and the head of the wanted build has not arrived here yet.
    NotReceived,
}

/// Returns `VERSION+ID`, which names only the build `release` of `version`.
pub fn exact(version: &str, release: ObjectId) -> String {
    let digits: String = release.to_string().chars().take(DIGITS).collect();
    format!("{version}+{digits}")
}

/// Strips the `+ID` suffix that [`exact`] adds for `release`. Returns any other `version` unchanged.
pub fn plain(version: &str, release: ObjectId) -> &str {
    version.strip_suffix(&exact("", release)).unwrap_or(version)
}

/// Returns the heads of all builds whose names begin with `prefix`, each with its release and the version that names it.
pub fn with_prefix<'a>(
    heads: &'a Heads,
    prefix: &'a str,
) -> impl Iterator<Item = (&'a KnownHead, ObjectId, String)> {
    heads.below(prefix).flat_map(|winner| {
        let lost = heads.lost_of(&winner.head.name).iter().map(|known| (known, true));
        [(winner, false)].into_iter().chain(lost).filter_map(|(known, is_lost)| {
            let release = known.head.object()?;
            let (_, version, _) = version_of(&known.head)?;
            Some((known, release, if is_lost { exact(version, release) } else { version.to_owned() }))
        })
    })
}

/// Returns the releases of all versions, and those that are released.
pub fn releases(heads: &Heads) -> impl Iterator<Item = ObjectId> {
    let built = with_prefix(heads, "version/").map(|(_, release, _)| release);
    built.chain(heads.below("image/").filter_map(|known| known.head.object()))
}

/// Returns the builds that have been called `version`, and have not been removed.
fn builds_named(heads: &Heads, image: &str, version: &str, arch: Arch) -> Vec<ObjectId> {
    let prefix = format!("version/{image}/{version}");
    let end = format!("/{arch}");
    let mut all = Vec::new();
    for (known, release, name) in with_prefix(heads, &prefix) {
        if known.head.name.ends_with(&end) && (name == version || name == exact(version, release)) {
            all.push(release);
        }
    }
    all
}

/// Returns the release that a version names now.
pub fn find(heads: &Heads, image: &str, version: &str, arch: Arch) -> Option<ObjectId> {
    heads.object(&Head::version(image, version, arch)).or_else(|| {
        let (plain, _) = version.rsplit_once('+')?;
        builds_named(heads, image, plain, arch).into_iter().find(|release| exact(plain, *release) == version)
    })
}

/// Returns the build that the head called `decision` names for a version, if it names one.
pub fn named_by(heads: &Heads, decision: &str, image: &str, version: &str, arch: Arch) -> Option<Build> {
    let name = Head::version(image, version, arch);
    heads.get(decision)?.basis.builds.iter().copied().find(|build| build.is_for(&name))
}

/// Returns the release that the signer of the head called `decision` meant by a version.
/// `None` if the head does not say: the version then means what it names now.
pub fn look_up(heads: &Heads, decision: &str, image: &str, version: &str, arch: Arch) -> Option<BuildLookup> {
    let build = named_by(heads, decision, image, version, arch)?;
    let usual = find(heads, image, version, arch).filter(|release| build.is(*release));
    let other = || builds_named(heads, image, version, arch).into_iter().find(|release| build.is(*release));
    if let Some(release) = usual.or_else(other) {
        return Some(BuildLookup::Release(release));
    }
    let name = Head::version(image, version, arch);
    let mut known = heads.get(&name).into_iter().chain(heads.lost_of(&name)).peekable();
    let is_unseen = known.peek().is_some() && known.all(|head| head.basis.history.never_had(&build.release));
    Some(if is_unseen { BuildLookup::NotReceived } else { BuildLookup::Removed })
}

/// Returns the version that names `release`, if it is a build of `image`.
pub fn version(heads: &Heads, image: &str, release: ObjectId) -> Option<String> {
    let prefix = format!("version/{image}/");
    with_prefix(heads, &prefix).find(|(_, id, _)| *id == release).map(|(_, _, version)| version)
}
