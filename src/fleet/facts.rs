//! What one node knows about the fabric at one moment: the only input of the model.

mod condition;
mod difference;
mod failure;
mod machine;
mod stage;
mod symptom;
mod system;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use fabric::id::ObjectId;
use operator::conflicts::Conflict;
use rollout::status::RolloutStatus;

pub use self::condition::Condition;
pub use self::difference::{Difference, Reason};
pub use self::failure::{Failure, FailureKind, ROLLOUT};
pub use self::machine::MachineStatus;
pub use self::stage::{BootStage, LastStep, OtherFile};
pub use self::symptom::{FaultKind, Impact, Obstacle, Symptom};
pub use self::system::{ConfigProblem, ConfigProgress, Lazy, ProblemKind};
use crate::Time;
use crate::cold_start::Unbootable;
use crate::images::ImageCopies;

/// What a node knows.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// The time.
    pub now: Time,
    /// Name of the fabric.
    pub fabric: String,
    /// Name of the node.
    pub node: String,
    /// The URLs of some other nodes that serve the status web page.
    pub others: Vec<String>,
    /// Generation of the settings.
    pub generation: u64,
    /// The id of those settings.
    pub settings: Option<ObjectId>,
    /// The latest configurations that the node saw arrive, oldest first: the generation, and the seconds since.
    pub changes: Vec<(u64, u64)>,
    /// Why machines may get no answer to DHCP.
    pub dhcp: DhcpFacts,
    /// The MAC addresses of the last unknown hosts that the node has ignored, each with the seconds since.
    pub ignored: Vec<(String, u64)>,
    /// The addresses that clients have by DHCP, by MAC address.
    pub leases: BTreeMap<String, Ipv4Addr>,
    /// The machines and devices that do not have their fixed address.
    pub addresses: Vec<Difference>,
    /// Whether the node is alone, but has had peers.
    pub lost_peers: bool,
    /// Whether the node has found a fault in its own network, such as a missing link.
    pub has_network_fault: bool,
    /// All machines.
    pub machines: Vec<MachineStatus>,
    /// All rollouts.
    pub rollouts: Vec<RolloutStatus>,
    /// The changes that operators made without knowing of each other.
    pub conflicts: Vec<Conflict>,
    /// The images in use.
    pub images: Vec<ImageCopies>,
    /// The machines that would not come back after a power failure.
    pub cold_start: Vec<Unbootable>,
    /// What only some firmware would refuse to boot.
    pub boot_warnings: Vec<String>,
    /// The latest events of the node that concern the fabric, oldest first.
    pub notices: Vec<Notice>,
}

/// What keeps nodes from answering DHCP.
#[derive(Debug, Clone, Copy, Default)]
pub struct DhcpFacts {
    /// No node boots machines.
    pub no_responder: bool,
    /// An operator has stopped DHCP on all nodes.
    pub is_stopped: bool,
    /// Nodes answer only the machines that the configuration lists.
    pub listed_only: bool,
    /// The reason for `listed_only` is another fabric, which was on the switch first.
    pub defers_to_fabric: bool,
    /// Every address of the pool is held.
    pub pool_full: bool,
    /// Another server assigns the addresses.
    pub proxy: bool,
    /// Machines ask for addresses, and get none from the site's DHCP server.
    pub waits_for_site: bool,
    /// Another server gives addresses, and the nodes do not yield to it.
    pub rival: Option<std::net::Ipv4Addr>,
    /// How many addresses have several holders.
    pub address_conflicts: usize,
    /// The router that machines get, if no host answers for it. Only an operator's node checks that.
    pub silent_router: Option<Ipv4Addr>,
    /// This node assigns addresses.
    pub gives_addresses: bool,
    /// A subnet has an IPv6 prefix.
    pub has_ipv6: bool,
    /// Machines have no IPv4.
    pub ipv6_only: bool,
}

/// An event of the node, for people.
#[derive(Debug, Clone)]
pub struct Notice {
    /// Counts the notices of the node, from 1.
    pub number: u64,
    /// Seconds since it happened.
    pub age: u64,
    /// What happened.
    pub text: String,
}
