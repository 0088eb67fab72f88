//! What a node knows of the machine that it runs on.

use std::net::Ipv4Addr;

use fabric::id::ObjectId;
use fabric::swarm::OwnRoot;
use fleet::facts::ConfigProgress;
use machine::network::netlink::LinkIndex;
use machine::network::ports::Port;
use model::drift::Difference;
use rollout::upgrade::Applied;
use rollout::{Baseline, Candidate, Part, Step};
use serde::{Deserialize, Serialize};

/// Whether the machine's own system runs, and who looks after it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The first stage runs.
    #[default]
    FirstStage,
    /// The system runs, and its service will take over from this process.
    AwaitsService,
    /// The system runs, and this process stays its node.
    Running,
}

/// How much of this machine's release is here.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Downloaded {
    #[default]
    Nothing,
    BootBlobs,
    Root,
}

/// The download of a machine's root. It is a part of the machine's replicated state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fetched {
    /// How much has arrived.
    pub(crate) percent: u8,
    /// The nodes that sent the most, each with its part of the whole root in percent.
    pub(crate) sources: Vec<(Ipv4Addr, u8)>,
}

impl Fetched {
    /// Most sources: each takes five bytes on every node.
    pub(crate) const MAX_SOURCES: usize = 8;
}

/// A network interface.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) name: String,
    /// A recreated interface has the same name, but sockets that are bound to the old one receive nothing.
    pub(crate) index: Option<LinkIndex>,
}

impl Link {
    /// Returns the interface that has this name now.
    pub(crate) fn named(name: &str) -> Self {
        Self { name: name.to_owned(), index: LinkIndex::of(name).ok() }
    }
}

/// The result of the last comparison of the machine's network with the kernel.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Nics {
    /// All NICs, also those that no entry names.
    pub(crate) present: Vec<Port>,
    /// The settings that could not be restored.
    pub(crate) problems: Vec<String>,
}

/// What other nodes need to know to choose the keepers of a root.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Offer {
    /// The release that this node runs.
    pub(crate) release: Option<ObjectId>,
    /// How much this node has of the root of that release.
    pub(crate) own_root: OwnRoot,
    /// Memory for roots that this node does not run.
    pub(crate) room_mib: u32,
}

/// How far the configuration is applied here.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Configured {
    /// Generation of the settings; 0 if none.
    pub(crate) generation: u64,
    pub(crate) progress: ConfigProgress,
    /// The changes that wait for a reboot.
    pub(crate) until_reboot: Vec<String>,
    /// What somebody has changed since it was applied.
    pub(crate) differences: Vec<Difference>,
    /// The mounts, scratch entries and units that do not work; `None` until the running system has been examined.
    pub(crate) broken: Option<Vec<Part>>,
    /// What the waves of a configuration need to know; `None` while the system changes to other settings.
    pub(crate) applied: Option<Applied>,
}

/// The settings that a machine wants, by its turns in the waves of a configuration.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Wanted {
    /// The machine does not know its step yet.
    #[default]
    Unknown,
    Active,
    Candidate(Candidate),
}

impl Wanted {
    pub(crate) fn of(candidate: Option<Candidate>) -> Self {
        candidate.map_or(Self::Active, Self::Candidate)
    }

    pub(crate) fn candidate(self) -> Option<Candidate> {
        if let Self::Candidate(candidate) = self { Some(candidate) } else { None }
    }
}

/// This machine's progress in a rollout.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct OwnStep {
    /// `None` until the machine knows its step.
    pub(crate) step: Option<Step>,
    /// The failure that the machine reports; empty if there is none.
    pub(crate) why: String,
    /// The kind of the failure in `why`.
    pub(crate) trouble: Option<rollout::upgrade::Trouble>,
    /// Why the machine's last drain was busy.
    pub(crate) busy: String,
    /// Whether the machine has its turn, and waits until another node has a root that the machine holds.
    pub(crate) waits_for_copy: bool,
    /// What did not work when the machine's turn began.
    pub(crate) baseline: Option<Baseline>,
    /// How much of the new version has arrived, in percent, while the machine downloads it.
    pub(crate) downloaded: u8,
}

impl OwnStep {
    /// Whether a rollout may reboot the machine at any moment, which then loses the roots in its memory.
    pub(crate) fn is_leaving(&self) -> bool {
        self.waits_for_copy || self.step.is_some_and(Step::is_down)
    }
}
