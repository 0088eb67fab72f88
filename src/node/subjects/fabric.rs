//! What a node knows of its fabric: other nodes, settings, releases and rollouts.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use config::configuration::Configuration;
use fabric::content::{BlobIndex, BlobRef};
use fabric::heads::Heads;
use fabric::id::{NodeId, ObjectId};
use fabric::swarm::{MemberInfo, Refusal};
use fabric::trust::{Arch, Release, Settings};
use fleet::facts::{Obstacle, Symptom};
use linux::mac::Mac;
use model::foreign::{self, Manifest};
use model::identity::admission::{NOT_ADMITTED, REVOKED};
use model::{arch, secure_boot};
use operator::waves::object_id;
use rollout::{Candidate, FabricState, Progress, Reports, Rollout, Scope, Step};

use super::{Reader, Shared};

/// Error for queries about images before the settings have arrived.
pub(crate) const NOT_KNOWN: &str = "the fabric's settings are not known yet: try again";

/// A node that the swarm sees.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Member {
    /// What the member reports about itself.
    pub(crate) info: MemberInfo,
}

/// Returns the machines whose nodes are online: the `members`, and this one.
pub(crate) fn online(members: &[Member], own: Option<Mac>) -> BTreeSet<Mac> {
    members.iter().filter_map(|member| member.info.mac).map(Mac).chain(own).collect()
}

/// An obstacle, such as a firewall, that keeps neighbours from reaching a node, and the nodes that report it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Blockage {
    pub(crate) obstacle: Obstacle,
    /// The names of some nodes that have found it.
    pub(crate) witnesses: Vec<String>,
    /// Whether enough nodes have found it to take the node out of service.
    pub(crate) is_confirmed: bool,
}

impl Blockage {
    pub(crate) fn describe(&self) -> String {
        self.obstacle.describe(&self.witnesses.join(" and "))
    }

    /// Returns the node's fault, if the obstacle stops boots.
    pub(crate) fn symptom(&self) -> Option<Symptom> {
        Some(Symptom::new(self.obstacle.kind()?, self.describe()))
    }
}

/// The nodes that cannot be reached.
pub(crate) type Obstacles = BTreeMap<NodeId, Blockage>;

/// What this node has seen happen.
#[derive(Debug, Clone, Default)]
pub(crate) struct History {
    /// The machines that were online at the last look.
    pub(crate) online: BTreeSet<Mac>,
    /// When the nodes of machines left.
    pub(crate) left: BTreeMap<Mac, Instant>,
    /// When the latest configurations arrived, oldest first, each with its generation.
    pub(crate) changes: VecDeque<(u64, Instant)>,
    /// The latest events that concern the fabric, oldest first: number, time and text.
    pub(crate) notices: VecDeque<(u64, Instant, String)>,
}

impl History {
    /// Returns the seconds since the node of an offline machine has left; `None` if this node did not see that.
    pub(crate) fn offline_for(&self, mac: Mac) -> Option<u64> {
        let has_just_left = self.online.contains(&mac).then_some(0);
        self.left.get(&mac).map(|at| at.elapsed().as_secs()).or(has_just_left)
    }
}

/// The fabric refuses this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.message())]
pub(crate) struct NotAdmitted {
    /// The reason.
    pub(crate) why: Refusal,
    /// This node.
    pub(crate) node: NodeId,
}

impl NotAdmitted {
    fn message(self) -> String {
        match self.why {
            Refusal::NotAdmitted => format!("{NOT_ADMITTED}, its id is {}", self.node),
            Refusal::Withdrawn => format!("{REVOKED}, its id is {}", self.node),
        }
    }

    /// Returns what an operator can do.
    pub(crate) fn remedy(self) -> String {
        format!("on a machine with an operator's key: `bootfabric member admit {}`", self.node)
    }
}

/// The settings in force. After a network partition two of them may have the same generation.
pub(crate) struct ActiveSettings {
    /// The id of their signed object; `None` for earlier settings that are only read to replace entries that a trial has undone.
    pub(crate) id: Option<ObjectId>,
    pub(crate) signed: Settings,
    pub(crate) configuration: Arc<Configuration>,
    /// This machine's name in the configuration.
    pub(crate) own_name: Option<String>,
    pub(crate) uefi: UefiFiles,
    /// When this node read them.
    pub(crate) arrived: Instant,
}

impl ActiveSettings {
    /// Whether `candidate` was made from these settings. A candidate that was made from other settings is void.
    pub(crate) fn is_base_of(&self, candidate: Candidate) -> bool {
        self.id == Some(object_id(candidate.base))
    }

    /// Whether this machine, which has the address `mac`, is [known](config::known).
    pub(crate) fn knows_own(&self, heads: &Heads, mac: Option<linux::mac::Mac>) -> bool {
        config::known::is_known_as(heads, &self.configuration, self.own_name.as_deref(), mac)
    }

    /// Returns the kernel arguments that these settings give to this machine.
    pub(crate) fn own_boot_args(&self) -> String {
        self.configuration.boot_args(self.own_name.as_deref())
    }
}

/// The settings of candidates by their ids, or why this program cannot read them.
pub(crate) type Candidates = BTreeMap<ObjectId, Result<Shared<ActiveSettings>, String>>;

/// What the signed heads say about the boot files of UEFI firmware.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct UefiFiles {
    /// Whether x86-64 gets signed images.
    pub(crate) are_signed: bool,
    /// Whether some image has had a shim.
    pub(crate) has_shim: bool,
    /// Whether some image has a loader for arm64.
    pub(crate) has_arm64: bool,
}

impl UefiFiles {
    pub(crate) fn of(heads: &Heads) -> Self {
        Self {
            are_signed: secure_boot::certificate(heads).is_some(),
            has_shim: heads.get(secure_boot::SHIM_HEAD).is_some(),
            has_arm64: arch::has_image(heads, Arch::Aarch64),
        }
    }
}

/// A verified release and the id of its signed object.
#[derive(Debug)]
pub(crate) struct KnownRelease {
    pub(crate) id: ObjectId,
    pub(crate) release: Release,
}

/// A foreign image, with what a node needs to serve its files.
pub(crate) struct ForeignImage {
    pub(crate) known: Shared<KnownRelease>,
    pub(crate) manifest: Manifest,
    /// The index of the blob with the files.
    pub(crate) index: BlobIndex,
}

/// Foreign images by the id of their release.
pub(crate) type ForeignReleases = BTreeMap<ObjectId, Shared<ForeignImage>>;

/// Releases by id.
pub(crate) type ReleaseMap = BTreeMap<ObjectId, Shared<KnownRelease>>;

/// Reads the releases into which this node can boot machines: their boot blobs are here, or on the way.
#[derive(Clone)]
pub(crate) struct Releases {
    pub(crate) own: Reader<Option<Shared<KnownRelease>>>,
    pub(crate) held: Reader<ReleaseMap>,
}

impl Releases {
    pub(crate) fn get(&self, id: ObjectId) -> Option<Shared<KnownRelease>> {
        self.own.get().filter(|own| own.id == id).or_else(|| self.held.read(|held| held.get(&id).cloned()))
    }

    /// Returns the loader `name`. Foreign images come last: they have only the default one, which an operator may have replaced.
    pub(crate) fn loader(&self, name: &str) -> Option<BlobRef> {
        let all = self.all();
        let found = all
            .values()
            .filter_map(|known| Some((&known.release, *secure_boot::loader(&known.release, name)?)));
        found
            .min_by_key(|(release, _)| (foreign::is_release(release), release.arch != Arch::X86_64))
            .map(|(_, blob)| blob)
    }

    pub(crate) fn all(&self) -> ReleaseMap {
        let mut all = self.held.get();
        all.extend(self.own.get().map(|own| (own.id, own)));
        all
    }
}

/// A rollout that a node knows, and its object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KnownRollout {
    pub(crate) object: ObjectId,
    pub(crate) rollout: Arc<Rollout>,
    /// Whether a member has paused the rollout.
    pub(crate) is_held: bool,
    /// Whether the rollout's head has replaced one that its signer did not know.
    pub(crate) in_conflict: bool,
}

impl KnownRollout {
    pub(crate) fn progress(&self, knowledge: FabricState<'_>) -> Progress<'_> {
        Progress::new(&self.rollout, self.is_held || self.in_conflict, knowledge)
    }
}

/// The rollouts and the steps of all machines. They are one subject, because a machine decides by both.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Rollouts {
    pub(crate) by_scope: BTreeMap<Scope, KnownRollout>,
    /// Objects of rollouts that this program does not understand.
    pub(crate) ignored: BTreeSet<ObjectId>,
    pub(crate) steps: Arc<Reports>,
    /// The signed settings [beside](Rollout::beside) which the rollouts were read.
    pub(crate) settings: Option<ObjectId>,
}

impl Rollouts {
    /// Returns the rollout of each group.
    pub(crate) fn of_groups(&self) -> impl Iterator<Item = (&str, &Rollout)> {
        self.by_scope.iter().filter_map(|(scope, known)| Some((scope.group()?, &*known.rollout)))
    }

    /// Returns the latest rollout of a configuration.
    pub(crate) fn waves(&self) -> Option<&Rollout> {
        self.by_scope.get(&Scope::Waves).map(|known| &*known.rollout)
    }

    /// Whether `other` is equal in everything but the steps of the machines.
    pub(crate) fn has_same_plans(&self, other: &Self) -> bool {
        let Self { by_scope, ignored, steps: _, settings } = self;
        *by_scope == other.by_scope && *ignored == other.ignored && *settings == other.settings
    }

    /// Returns the step that other nodes know of a machine.
    pub(crate) fn step_of(&self, mac: Mac) -> Option<Step> {
        self.steps.get(&mac.0).map(|report| report.step).filter(|step| *step != Step::default())
    }

    /// Calls `read` with what this node knows about all machines.
    pub(crate) fn with_knowledge<T>(
        &self,
        online: &BTreeSet<Mac>,
        read: impl FnOnce(FabricState<'_>) -> T,
    ) -> T {
        let rollouts: Vec<&Rollout> = self.by_scope.values().map(|known| &*known.rollout).collect();
        let online = online.iter().map(|mac| mac.0).collect();
        read(FabricState { rollouts: &rollouts, reports: &self.steps, online: &online })
    }
}
