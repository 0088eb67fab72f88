//! What one node knows about the fabric at one moment: the only input of the model.

mod difference;
mod failure;
mod stage;
mod symptom;
mod system;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use fabric::id::ObjectId;
use fabric::trust::Arch;
use model::families::Families;
use model::identity::WAITING;
use model::identity::admission::Request;
use operator::choice::Boot;
use operator::conflicts::Conflict;
use operator::marks::{Kind, Mark};
use rollout::status::RolloutStatus;

pub use self::difference::{Difference, Reason};
pub use self::failure::{Failure, FailureKind, ROLLOUT};
pub use self::stage::{BootStage, LastStep, OtherFile};
pub use self::symptom::{FaultKind, Impact, Obstacle, Symptom};
pub use self::system::{ConfigProgress, Lazy};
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
    /// The URLs of some other nodes that serve the page.
    pub others: Vec<String>,
    /// Generation of the settings.
    pub generation: u64,
    /// The latest configurations that the node saw arrive, oldest first: the generation, and the seconds since.
    pub changes: Vec<(u64, u64)>,
    /// Why machines may get no answer to DHCP.
    pub dhcp: DhcpFacts,
    /// The MAC addresses of the last unknown hosts that the node has ignored, each with the seconds since.
    pub ignored: Vec<(String, u64)>,
    /// The addresses that clients have by DHCP, by hardware address.
    pub leases: BTreeMap<String, Ipv4Addr>,
    /// The machines and devices that do not have their fixed address.
    pub addresses: Vec<Difference>,
    /// Whether the node is alone, but has had peers.
    pub lost_peers: bool,
    /// All machines.
    pub machines: Vec<MachineFacts>,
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
    /// Every address of the pool is held.
    pub pool_full: bool,
    /// Another server assigns the addresses.
    pub proxy: bool,
    /// Machines ask for addresses, and get none from that server.
    pub waits_for_site: bool,
    /// Another server gives addresses, although the configuration leaves them to the nodes.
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

/// What a node knows about a machine. The status, the page and the explanations all derive from it.
///
/// All texts may come from anybody on the switch.
#[derive(Debug, Clone, Default)]
pub struct MachineFacts {
    /// Its hardware address; if that is unknown, its name or the id of its node.
    pub id: String,
    /// Its name; empty if unknown.
    pub name: String,
    /// Whether the configuration lists it.
    pub listed: bool,
    /// Whether the configuration gives it a BMC.
    pub has_bmc: bool,
    /// Its rack; empty if unknown.
    pub rack: String,
    /// Its groups.
    pub groups: Vec<String>,
    /// Its latest IPv4 address, or without IPv4 its number.
    pub address: Option<Ipv4Addr>,
    /// The kinds of addresses that it has.
    pub families: Families,
    /// The image that it runs or loads.
    pub image: String,
    /// The version of the image.
    pub version: String,
    /// The release of that version.
    pub release: Option<ObjectId>,
    /// Whether it would boot another release now.
    pub behind: bool,
    /// Why there is no release for it; empty if there is one.
    pub no_release: String,
    /// Whether the reason is that its image is for another architecture.
    pub lacks_arch: bool,
    /// Its architecture, if that is known and the fabric has two.
    pub arch: Option<Arch>,
    /// Whether its node is online.
    pub online: bool,
    /// Seconds since its node left; `None` if this node did not see that.
    pub offline_for: Option<u64>,
    /// Seconds since its state was written; `None` if it has none.
    pub age: Option<u64>,
    /// How far it has booted; `None` if it was not seen.
    pub stage: Option<BootStage>,
    /// The DHCP class of its firmware; empty if unknown.
    pub class: String,
    /// The last thing that happened within the stage.
    pub last: Option<LastStep>,
    /// The last file that it has requested in vain during this boot; empty if there is none.
    pub missing_file: String,
    /// The boot file that another DHCP server has given it, unless it has loaded a node's since.
    pub other_file: Option<OtherFile>,
    /// Whether the firmware of this boot is U-Boot.
    pub is_u_boot: bool,
    /// Seconds from its first attempt to boot until its state was written.
    pub booting_for: u64,
    /// Seconds since its kernel started; `None` unless its system runs and reports that.
    pub uptime: Option<u64>,
    /// How often it has rebooted in a row, if it does so again and again; else 0.
    pub frequent_reboots: u8,
    /// Its last failure, which may be one of an earlier attempt to boot.
    pub failure: Option<Failure>,
    /// The id with which it waits to be admitted; empty if it does not.
    pub waiting: String,
    /// Why its key will not last until its next boot, with the remedy; empty if there is no problem.
    pub key_problem: String,
    /// What keeps a neighbour from reaching its node, and that in words.
    pub obstacle: Option<(Obstacle, String)>,
    /// The faults of its node, the worst first.
    pub faults: Vec<Symptom>,
    /// How much of its root it has downloaded.
    pub percent: u8,
    /// The nodes that sent the most of its root, each with its part in percent.
    pub sources: Vec<(Ipv4Addr, u8)>,
    /// Whether reads of its root may need the network.
    pub lazy: Lazy,
    /// Memory that it can spare for roots that other machines run, in MiB.
    pub spare_mib: u32,
    /// Whether it has the only copy of an image in use.
    pub has_last_copy: bool,
    /// Whether its node is online, and boots no machines.
    pub is_not_serving: bool,
    /// Whether it only caches its root, and too few nodes keep all of that.
    pub lacks_holders: bool,
    /// Whether no node has the root of the image that it runs or loads.
    pub is_image_lost: bool,
    /// Generation of the settings applied to its system; 0 if none.
    pub configured: u64,
    /// How far the machine has applied those settings.
    pub config: ConfigProgress,
    /// Whether a change of its configuration waits for a reboot.
    pub needs_reboot: bool,
    /// Which changes wait; empty if that is not known.
    pub reboot_reason: String,
    /// The MAC address of the other node that has seen its last step; empty if there is none.
    pub seen_by: String,
    /// What an operator has said about it, unless a boot has ended that.
    pub mark: Option<Mark>,
    /// Whether it had a mark, which a boot has ended or may have ended.
    pub has_ended_mark: bool,
    /// Seconds since its mark was signed, by two clocks that may differ; `None` if that is not known.
    pub marked_for: Option<u64>,
    /// The foreign image that it is to boot once; empty if there is none.
    pub next_boot: String,
    /// The foreign image that the configuration gives it; empty if there is none.
    pub foreign_image: String,
    /// What it boots next; `None` if there is nothing, or that is not known yet.
    pub boots: Option<Boot>,
    /// What would keep it from booting, as far as that needs a person.
    pub boot_obstacles: Vec<operator::cold_start::Obstacle>,
}

impl MachineFacts {
    /// Returns the address at which programs reach it.
    pub fn main_address(&self) -> Option<IpAddr> {
        Some(self.families.main(self.address?))
    }

    pub(crate) fn ipv6(&self) -> Option<Ipv6Addr> {
        self.families.ipv6(self.address?)
    }

    /// Whether its own init has started. It may have gone down since.
    pub(crate) fn is_running(&self) -> bool {
        self.stage == Some(BootStage::Running)
    }

    /// Returns its request, if it has reported that it waits to be admitted.
    pub(crate) fn admission(&self) -> Option<&Request> {
        self.failure.as_ref()?.admission()
    }

    /// Returns its stage as JSON has it; empty if it was not seen.
    pub fn stage_name(&self) -> &'static str {
        if self.admission().is_some() { WAITING } else { self.stage.map_or("", BootStage::name) }
    }

    pub(crate) fn is_marked(&self, kind: Kind) -> bool {
        self.mark.as_ref().is_some_and(|mark| mark.kind == kind)
    }

    pub(crate) fn is_revoked(&self) -> bool {
        self.faults.iter().any(|fault| fault.kind == FaultKind::Revoked)
    }

    /// Whether it was revoked, and has not booted since.
    pub(crate) fn has_run_since_revoked(&self) -> bool {
        self.is_revoked() && (self.is_running() || self.stage.is_none())
    }

    /// Whether it is an operator's computer: it runs no image and has no configuration.
    pub fn is_operator(&self) -> bool {
        self.is_running() && self.image.is_empty() && self.configured == 0
    }

    /// Whether it is up, and has failed to apply a part of its configuration.
    pub(crate) fn has_config_error(&self) -> bool {
        self.online
            && self.is_running()
            && !self.is_marked(Kind::Repair)
            && matches!(self.config, ConfigProgress::Failed(_))
    }

    /// Whether UEFI firmware itself has loaded the kernel. That is a signed file with the first stage in it.
    pub(crate) fn has_signed_file(&self) -> bool {
        self.stage == Some(BootStage::Kernel)
            && self.class.starts_with("uefi-")
            && !self.class.ends_with("-ipxe")
    }

    /// Returns its name, else its id.
    pub(crate) fn label(&self) -> &str {
        if self.name.is_empty() { &self.id } else { &self.name }
    }
}
