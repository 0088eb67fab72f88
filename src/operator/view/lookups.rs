//! Queries that the plan of a command makes only on demand, because they are slow, ask the node, or run another program.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use config::configuration::folder::Folder;
use config::configuration::system::Os;
use config::configuration::{Configuration, Problem};
use config::list::Secret;
use config::review::boot::BootSettings;
use fabric::id::{NodeId, ObjectId};
use fabric::trust::{ConfigurationFiles, Release, Settings};
use linux::mac::Mac;
use model::identity::Identity;

use crate::cold_start::shims::Chain;
use crate::loaded::{History, LoadedConfig};
use crate::members::{MemberPresence, WaitingStatus};
use crate::request::Checks;

/// Valid files of a configuration.
#[derive(Debug)]
pub struct Reviewed {
    /// The files, and what they say.
    pub config: LoadedConfig,
    /// The entries that cannot work with any image.
    pub errors: Vec<Problem>,
    /// The further entries that machines could not apply, with the images that the store has.
    pub faults: Vec<Problem>,
    /// What is only worth a remark.
    pub remarks: Vec<Problem>,
}

/// The roots of an old and a new version.
pub trait RootPair {
    /// Returns the distribution of the old root.
    fn os(&self) -> &Os;

    /// Describes the owners of files below `path` whose numeric ids differ in the new root.
    fn shifts_in(&self, path: &str) -> Vec<String>;
}

/// The questions that a plan may put to this computer. None of them changes anything.
pub trait Lookups {
    /// Says why a release cannot boot with a machine's `settings`; `None` if it can, or if that is not known.
    fn defect(&self, release: ObjectId, settings: &BootSettings<'_>) -> Option<String>;

    /// Returns the edition of the program of `release`; `None` if its first stage is not here.
    fn edition(&self, release: &Release) -> Option<u32>;

    /// Whether a node serves this `file` of `loaders` with `up --files`, or may do so. Only a view with a node asks.
    fn serves_file(&self, file: &str) -> bool;

    /// Reads the shim and the GRUB of `release`; `None` if they are not here. `new_blobs` is the store of a build.
    fn shim(&self, release: &Release, new_blobs: Option<&Path>) -> Option<Chain>;

    /// Opens the roots of two releases; `None` if the store lacks one.
    fn roots(&self, old: ObjectId, new: ObjectId) -> anyhow::Result<Option<Box<dyn RootPair>>>;

    /// Says why no soft reboot leads from one release to the other; `None` if it does, as far as the store knows.
    fn soft_reboot_obstacle(&self, old: &Release, new: &Release) -> Option<String>;

    /// Returns the machines on which the change from `now` to `next` restarts a unit; `None` if that is not known.
    /// A `None` among them stands for unlisted machines.
    fn restarting(&self, now: &LoadedConfig, next: &LoadedConfig) -> Option<BTreeSet<Option<String>>>;

    /// Returns the settings of `config log`.
    fn history(&self) -> anyhow::Result<History>;

    /// Reads `files` that were signed before.
    fn read(&self, files: &ConfigurationFiles, settings: &Settings) -> anyhow::Result<Arc<Configuration>>;

    /// Reads and checks files that are to be signed. Errors in them are [`config::configuration::Problems`].
    fn review(&self, folder: Folder, settings: &Settings, checks: Checks) -> anyhow::Result<Reviewed>;

    /// Returns the secret file `name` from `--secret-command`; `None` without that option.
    fn secret(&self, name: &str) -> anyhow::Result<Option<Vec<u8>>>;

    /// Returns a random secret, for use as an admission key or to derive the keys of listed machines.
    fn new_secret(&self) -> anyhow::Result<Secret>;

    /// Explains why the view has no node.
    fn why_no_node(&self) -> anyhow::Error;

    /// Returns the id of each machine's current boot.
    fn boots(&self) -> anyhow::Result<BTreeMap<Mac, u32>>;

    /// Returns what the node sees of members; nothing without a node.
    fn presence(&self) -> anyhow::Result<MemberPresence>;

    /// Returns what machines reported about their keys when they were admitted.
    fn remembered_identities(&self) -> anyhow::Result<BTreeMap<NodeId, Identity>>;

    /// Returns what `waiting` machines say about their keys.
    fn identities(&self, waiting: &[&WaitingStatus]) -> anyhow::Result<BTreeMap<NodeId, Identity>>;
}
