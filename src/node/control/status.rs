//! The state of a node as `bootfabric status` shows it.

pub mod families;
pub(crate) mod reader;
mod replaced;
pub mod versions;

use std::collections::{BTreeSet, HashSet};
use std::net::Ipv4Addr;

use fabric::exchange::{BadChunk, Route, ShareReport};
use fabric::id::{Hash, NodeId, ObjectId};
use fleet::facts::{Condition, MachineStatus};
use model::node_options::DhcpMode;
use pxe::dhcp::core::{AddressConflict, SiteState};
use pxe::dhcp::event::ServiceState;
use pxe::dhcp::lease::{Holder, LeaseState};
use pxe::dhcp::{Authority, LeaseRecord, Mode};
use serde::{Deserialize, Serialize};

use crate::subjects::Options;
pub use crate::subjects::boots::BootStatus;

/// State of a node. Field names are an interface.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Status {
    /// The node's id.
    pub node: Hash,
    /// The node's name.
    pub name: String,
    /// The interface of the boot link.
    pub interface: String,
    /// The node's MAC address.
    pub mac: String,
    /// The node's address.
    pub address: Option<Ipv4Addr>,
    /// Version of the program.
    pub version: String,
    /// Whether the node boots others.
    pub serves_boot: bool,
    /// Whether the fabric is private.
    #[serde(default)]
    pub private: bool,
    /// Why the fabric refuses this node, and what to do; `None` if it does not.
    #[serde(default)]
    pub refused: Option<String>,
    /// The release that this node runs; that of an operator's node is the one that it started with.
    pub release: Option<ReleaseStatus>,
    /// The other nodes that this node sees.
    pub peers: Vec<PeerStatus>,
    /// The banned nodes, online or not.
    #[serde(default)]
    pub bans: Vec<BanStatus>,
    /// The blobs in its store.
    pub blobs: Vec<BlobStatus>,
    /// The DHCP leases that the node knows.
    pub leases: Vec<LeaseStatus>,
    /// The node's DHCP service; `None` if the node does not answer DHCP.
    #[serde(default)]
    pub dhcp: Option<DhcpStatus>,
    /// The machines that boot or booted from it, the latest first.
    #[serde(default)]
    pub boots: Vec<BootStatus>,
    /// All machines of the fabric, by name. The same on every node.
    #[serde(default)]
    pub machines: Vec<MachineEntry>,
    /// The images that machines of the fabric boot.
    #[serde(default)]
    pub images: Vec<ImageStatus>,
}

/// An image that machines of the fabric boot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageStatus {
    /// Object id of the signed release.
    pub release: ObjectId,
    /// Name of the image.
    pub name: String,
    /// Version of the image.
    pub version: String,
    /// Nodes that run it.
    pub machines: usize,
    /// Other nodes that have its whole root, so that it does not go away with the machines.
    pub keepers: usize,
    /// Whether the root should have more keepers, but no other node has enough memory.
    pub lacks_keepers: bool,
    /// All nodes that have its whole root, whether they run it or not.
    #[serde(default)]
    pub copies: usize,
    /// Whether there are copies, and all are on operators' computers.
    #[serde(default)]
    pub only_operator: bool,
}

/// A machine as `status --json` prints it. For output only: no decision is based on this type.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineEntry {
    /// The machine's MAC address.
    pub mac: String,
    /// The machine's name; empty if unknown.
    pub name: String,
    /// The machine's latest address.
    pub address: Option<Ipv4Addr>,
    /// The image that it runs or loads; empty if it runs something else.
    pub image: String,
    /// The version of the image.
    pub version: String,
    /// Object id of the signed release.
    pub release: Option<ObjectId>,
    /// The boot stage: `dhcp`, `loader`, `script`, `kernel`, `first-stage`, `node`, `running`, `foreign`; `waiting` until a
    /// private fabric admits the machine; empty if the machine was not seen yet.
    pub stage: String,
    /// What keeps the machine from booting: `STAGE: REASON`; empty if nothing does.
    pub failure: String,
    /// Whether the machine's node is online.
    pub online: bool,
    /// Whether the machine would boot another release if it started now.
    pub behind: bool,
    /// Memory that the machine can spare for roots that other machines run, in MiB.
    pub spare_mib: u32,
    /// Generation of the settings applied to its system; 0 if none.
    #[serde(default)]
    pub configured: u64,
    /// The first thing that could not be configured; empty if there is none.
    #[serde(default)]
    pub config_problem: String,
    /// Whether a change of its configuration waits for a reboot.
    #[serde(default)]
    pub needs_reboot: bool,
    /// Whether the machine has only a part of its root, and reads the rest from other nodes.
    #[serde(default)]
    pub partial_root: bool,
    /// Seconds since the machine's state was written; `None` if the machine was not seen yet.
    pub seconds: Option<u64>,
    /// Seconds since the kernel started, while the machine is online.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uptime: Option<u64>,
    /// The changes that wait for a reboot, if it has named any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reboot_reason: Option<String>,
    /// The kinds of its node's faults.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub faults: Vec<String>,
}

impl From<&MachineStatus> for MachineEntry {
    fn from(machine: &MachineStatus) -> Self {
        let failure = machine.failure.as_ref().filter(|failure| !failure.is_delay());
        let system = machine.system.clone().unwrap_or_default();
        Self {
            mac: machine.id.clone(),
            name: machine.name.clone().unwrap_or_default(),
            address: machine.address,
            image: system.image,
            version: system.version,
            release: system.release,
            stage: machine.stage_name().to_owned(),
            failure: failure.map_or_default(ToString::to_string),
            online: machine.online,
            behind: machine.has(&Condition::Behind),
            spare_mib: machine.spare_mib,
            configured: machine.configured.unwrap_or(0),
            config_problem: machine.config.text(),
            needs_reboot: machine.needs_reboot(),
            partial_root: machine.lazy.is_cached || machine.lazy.is_arriving,
            seconds: machine.age,
            uptime: machine.uptime.filter(|_| machine.online),
            reboot_reason: machine.reboot_reason().map(str::to_owned),
            faults: machine.faults().map(|fault| fault.kind.name().to_owned()).collect(),
        }
    }
}

/// A summary of a release.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ReleaseStatus {
    /// Object id of the signed release.
    pub id: ObjectId,
    /// Name of the image.
    pub name: String,
    /// Version of the image.
    pub version: String,
    /// Generation number.
    pub generation: u64,
}

/// A node that this one sees.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PeerStatus {
    /// The peer's id.
    pub node: NodeId,
    /// The peer's name.
    pub name: String,
    /// The peer's address.
    pub address: Ipv4Addr,
    /// The name of its rack; empty if unknown.
    #[serde(default)]
    pub rack: String,
    /// Whether there is a direct connection.
    pub connected: bool,
    /// Whether the peer boots other machines.
    pub serves_boot: bool,
    /// Verified bytes that came from it.
    pub fetched: u64,
    /// Transport of chunks while the peer is connected: `http`, or `swarm` if its HTTP service is unreachable.
    #[serde(default)]
    pub route: Option<Route>,
}

/// A banned node: it is not asked for chunks.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BanStatus {
    /// The banned node's id.
    pub node: NodeId,
    /// The node's name, while it is online.
    pub name: Option<String>,
    /// The reason for the ban.
    pub why: String,
    /// The hashes that prove it, if it sent a wrong chunk.
    pub proof: Option<BadChunk>,
}

/// A blob of the store.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BlobStatus {
    /// The blob's role in the current release, else `other`.
    pub role: String,
    /// The blob's id.
    pub blob: Hash,
    /// The blob's size in bytes.
    pub size: u64,
    /// Bytes of the blob that are stored and verified.
    pub held: u64,
    /// The share that the node keeps, if it does not keep the whole blob.
    #[serde(default)]
    pub share: Option<ShareStatus>,
}

/// The share of a blob that a node keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareStatus {
    /// How many nodes share the blob, as far as this one sees, itself included.
    pub sharers: u32,
    /// How many of them should hold each chunk.
    pub copies: u8,
    /// Bytes that this node ought to hold and lacks.
    pub lacking: u64,
    /// Bytes of these for which it has no memory.
    pub no_room: u64,
}

impl From<ShareReport> for ShareStatus {
    fn from(report: ShareReport) -> Self {
        let ShareReport { sharers, copies, lacking, no_room, .. } = report;
        Self { sharers, copies, lacking, no_room }
    }
}

/// The state of a node's DHCP service.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DhcpStatus {
    /// Whether the service assigns addresses. Otherwise it offers boot files only, unless DHCP is stopped.
    pub gives_addresses: bool,
    /// Why the service assigns no addresses; empty if it does.
    pub reason: String,
    /// Whether machines ask for addresses, and get none from the site's server.
    #[serde(default)]
    pub waiting_for_site: bool,
    /// Addresses in the pool of the fabric's subnet.
    pub pool_size: u32,
    /// Addresses of the pool that are offered, leased, or used by an unknown host.
    pub pool_held: u32,
    /// Requests without an answer because every address was held, since the start.
    pub pool_full: u64,
    /// The addresses that have several holders.
    #[serde(default)]
    pub conflicts: Vec<ConflictStatus>,
}

/// An address that several clients or nodes hold.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ConflictStatus {
    /// The address.
    pub address: Ipv4Addr,
    /// The MAC addresses of its holders.
    pub clients: Vec<String>,
}

impl From<&AddressConflict> for ConflictStatus {
    fn from(conflict: &AddressConflict) -> Self {
        Self {
            address: conflict.address,
            clients: conflict.clients.iter().map(ToString::to_string).collect(),
        }
    }
}

impl DhcpStatus {
    fn new(
        state: &ServiceState,
        site: SiteState,
        conflicts: &[AddressConflict],
        options: &Options,
        is_stopped: bool,
    ) -> Self {
        let address = options.address;
        let reason = match (state.acting, state.yielded_to) {
            _ if is_stopped => "an operator has stopped DHCP on all nodes".to_owned(),
            (Mode::Full, _) => String::new(),
            _ if site.authority == Authority::Site => {
                "the configuration leaves the addresses to the site's DHCP server (`dhcp = \"site\"`)"
                    .to_owned()
            }
            (_, Some(server)) if options.dhcp == DhcpMode::Auto => {
                format!("the DHCP server {server} assigns the addresses")
            }
            (_, None) if options.dhcp == DhcpMode::Auto => {
                format!("the fabric has no pool for {address}, and leaves that subnet to another DHCP server")
            }
            _ => "it was started with --dhcp proxy".to_owned(),
        };
        Self {
            gives_addresses: state.acting == Mode::Full && !is_stopped,
            reason,
            waiting_for_site: site.has_waiting_clients,
            pool_size: state.pool_size,
            pool_held: state.pool_held,
            pool_full: state.counters.pool_full,
            conflicts: conflicts.iter().map(ConflictStatus::from).collect(),
        }
    }
}

/// A lease.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LeaseStatus {
    /// The address.
    pub address: Ipv4Addr,
    /// The client's MAC address.
    pub client: String,
    /// `offered`, `bound`, …
    pub state: String,
}

impl From<&LeaseRecord> for LeaseStatus {
    fn from(lease: &LeaseRecord) -> Self {
        Self {
            address: lease.address,
            client: lease.holder.to_string(),
            state: format!("{:?}", lease.state).to_lowercase(),
        }
    }
}

/// Returns the leases to show. Omits a declined address if a known client or node has it.
fn leases(records: &[LeaseRecord], nodes: &BTreeSet<Ipv4Addr>) -> Vec<LeaseStatus> {
    let is_client = |lease: &&LeaseRecord| matches!(lease.holder, Holder::Client(_));
    let ours: HashSet<_> = records.iter().filter(is_client).map(|lease| lease.address).collect();
    let is_shown = |lease: &&LeaseRecord| {
        lease.state != LeaseState::Declined
            || !ours.contains(&lease.address) && !nodes.contains(&lease.address)
    };
    records.iter().filter(is_shown).map(LeaseStatus::from).collect()
}

#[cfg(test)]
mod tests {
    use fleet::facts::{Failure, FailureKind};
    use pxe::dhcp::{ClientKey, MemberId};

    use super::*;

    #[test]
    fn an_address_of_a_fabric_machine_is_not_shown_as_taken_by_a_stranger() {
        let record = |holder, state, last: u8| LeaseRecord {
            holder,
            address: [10, 77, 0, last].into(),
            state,
            counter: 1,
            author: MemberId::new([0; 32]),
            since: 1,
            remaining_ms: 1000,
        };
        let client = Holder::Client(ClientKey::ethernet([2; 6]));
        let taken = |last: u8| record(Holder::Foreign([10, 77, 0, last].into()), LeaseState::Declined, last);
        let records = [record(client, LeaseState::Bound, 20), taken(20), taken(1), taken(99)];
        let nodes = BTreeSet::from([[10, 77, 0, 1].into()]);
        let shown = leases(&records, &nodes);
        let shown: Vec<_> =
            shown.iter().map(|lease| (lease.address.octets()[3], lease.state.as_str())).collect();
        assert_eq!(shown, [(20, "bound"), (99, "declined")]);
    }

    #[test]
    fn the_status_has_no_failure_for_a_machine_that_waits_for_a_busy_node() {
        let shown = |kind, reason| {
            let failure = Some(Failure::new(kind, "kernel", reason));
            MachineEntry::from(&MachineStatus { failure, ..MachineStatus::default() }).failure
        };
        assert_eq!(shown(FailureKind::Busy, "refused: 503 busy"), "");
        assert_eq!(shown(FailureKind::Refused, "refused: 404 none"), "kernel: refused: 404 none");
    }
}
