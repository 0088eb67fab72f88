//! The status of one machine: all that a node knows about it.
//!
//! The machine's "state" in this file is the replicated record of its latest boot step or report.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use fabric::id::ObjectId;
use fabric::trust::Arch;
use model::drift::Drift;
use model::families::Families;
use model::identity::WAITING;
use model::identity::admission::Request;
use operator::choice::Boot;
use operator::cold_start;
use operator::machines::System;
use operator::marks::{Kind, Mark};

use super::{
    BootStage, Condition, ConfigProblem, ConfigProgress, Failure, FaultKind, LastStep, Lazy, Obstacle,
    OtherFile, Symptom,
};

/// What a machine is doing. All commands, the status web page and the metrics show the same assessment of this.
///
/// All texts are untrusted: they may come from any host on the switch.
#[derive(Debug, Clone, Default)]
pub struct MachineStatus {
    /// The machine's MAC address; if that is unknown, its name or the id of its node.
    pub id: String,
    /// The machine's name.
    pub name: Option<String>,
    /// Whether the configuration lists it.
    pub listed: bool,
    /// Whether the configuration gives the machine a BMC.
    pub has_bmc: bool,
    /// The machine's rack.
    pub rack: Option<String>,
    /// The machine's groups.
    pub groups: Vec<String>,
    /// The machine's latest IPv4 address. Without IPv4, the number from which its IPv6 address follows.
    pub address: Option<Ipv4Addr>,
    /// The kinds of addresses that it has.
    pub families: Families,
    /// The version that the machine runs or loads.
    pub system: Option<System>,
    /// The machine's architecture, if that is known and the fabric has two.
    pub arch: Option<Arch>,
    /// Whether its node is online.
    pub online: bool,
    /// Seconds since its node left; `None` if this node did not see that.
    pub offline_for: Option<u64>,
    /// Seconds since its state was written; `None` if it has none.
    pub age: Option<u64>,
    /// How far it has booted; `None` if it was not seen.
    pub stage: Option<BootStage>,
    /// The DHCP class of its firmware.
    pub class: Option<String>,
    /// The last thing that happened within the stage.
    pub last: Option<LastStep>,
    /// The last file that it has requested in vain during this boot.
    pub missing_file: Option<String>,
    /// The boot file that another DHCP server has given it, unless it has loaded a node's since.
    pub other_file: Option<OtherFile>,
    /// Whether the firmware of this boot is U-Boot.
    pub is_u_boot: bool,
    /// Seconds from its first attempt to boot until its state was written.
    pub booting_for: u64,
    /// Seconds since the machine's kernel started; `None` unless its system runs and reports that.
    pub uptime: Option<u64>,
    /// The machine's last failure, which may be one of an earlier attempt to boot.
    pub failure: Option<Failure>,
    /// The MAC address of the other node that has seen its last step.
    pub seen_by: Option<String>,
    /// How much of its root it has downloaded.
    pub percent: u8,
    /// The nodes that sent the most of its root, each with its part in percent.
    pub sources: Vec<(Ipv4Addr, u8)>,
    /// Whether reads of its root may need the network.
    pub lazy: Lazy,
    /// Memory that it can spare for roots that other machines run, in MiB.
    pub spare_mib: u32,
    /// The generation of the settings that it has applied.
    pub configured: Option<u64>,
    /// Whether it is offline, and the configuration gives it entries that could cut it off at a boot.
    pub has_risky_entries: bool,
    /// How far it has applied those settings.
    pub config: ConfigProgress,
    /// The mark that an operator has set on the machine, unless a boot has ended that.
    pub mark: Option<Mark>,
    /// Seconds since its mark was signed, by two clocks that may differ; `None` if that is not known.
    pub marked_for: Option<u64>,
    /// The third-party image that it is to boot once.
    pub next_boot: Option<String>,
    /// The third-party image that the configuration gives it.
    pub foreign_image: Option<String>,
    /// What it boots next; `None` if there is nothing, or that is not known yet.
    pub boots: Option<Boot>,
    /// All else that holds for it.
    pub conditions: Vec<Condition>,
}

/// Returns `$value` for the first condition of the machine that matches `$pattern`.
macro_rules! find {
    ($machine:expr, $pattern:pat => $value:expr) => {
        $machine
            .conditions
            .iter()
            .find_map(|condition| if let $pattern = condition { Some($value) } else { None })
    };
}

impl MachineStatus {
    /// Returns it with one more condition.
    #[must_use]
    pub fn with(mut self, condition: Condition) -> Self {
        self.conditions.push(condition);
        self
    }

    /// Whether it has a condition.
    #[must_use]
    pub fn has(&self, condition: &Condition) -> bool {
        self.conditions.contains(condition)
    }

    /// Returns the id with which it has asked a member to be admitted.
    #[must_use]
    pub fn applicant_id(&self) -> Option<&str> {
        find!(self, Condition::AwaitsAdmission(id) => id.as_str())
    }

    /// Returns why members do not vouch for it.
    pub(crate) fn refusal(&self) -> Option<model::identity::voucher::Refusal> {
        find!(self, Condition::NotVouchedFor(refusal) => *refusal)
    }

    pub(crate) fn key_problem(&self) -> Option<&str> {
        find!(self, Condition::CannotKeepKey(why) => why.as_str())
    }

    pub(crate) fn obstacle(&self) -> Option<(&Obstacle, &str)> {
        find!(self, Condition::Unreachable(obstacle, found) => (obstacle, found.as_str()))
    }

    pub(crate) fn no_release(&self) -> Option<&str> {
        find!(self, Condition::NoRelease(why) => why.as_str())
    }

    /// Returns what the fabric withholds from the machine because it is neither listed nor accepted.
    pub(crate) fn withheld(&self) -> Option<&[cold_start::Withheld]> {
        find!(self, Condition::Unknown(withheld) => withheld.as_slice())
    }

    pub(crate) fn frequent_reboots(&self) -> Option<u8> {
        find!(self, Condition::RebootsOften(count) => *count)
    }

    /// Whether a change of its configuration waits for a reboot.
    #[must_use]
    pub fn needs_reboot(&self) -> bool {
        self.conditions.iter().any(|condition| matches!(condition, Condition::NeedsReboot(_)))
    }

    /// Returns the changes that wait for a reboot, if it has named any.
    #[must_use]
    pub fn reboot_reason(&self) -> Option<&str> {
        find!(self, Condition::NeedsReboot(Some(changes)) => changes.as_str())
    }

    /// Returns how it differs from its configuration, while it runs.
    pub(crate) fn drift(&self) -> Option<&Drift> {
        find!(self, Condition::Differs(drift) => drift).filter(|_| self.online && self.is_running())
    }

    /// Returns the faults of its node, the worst first.
    pub fn faults(&self) -> impl Iterator<Item = &Symptom> {
        self.conditions.iter().filter_map(|condition| match condition {
            Condition::Fault(symptom) => Some(symptom),
            _ => None,
        })
    }

    /// Returns what would keep it from booting after a power failure.
    pub(crate) fn boot_obstacles(&self) -> impl Iterator<Item = &cold_start::Obstacle> {
        self.conditions.iter().filter_map(|condition| match condition {
            Condition::WouldNotBoot(obstacle) => Some(obstacle),
            _ => None,
        })
    }

    /// Returns the address at which programs reach it.
    #[must_use]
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

    /// Returns the release that it runs or loads.
    #[must_use]
    pub fn release(&self) -> Option<ObjectId> {
        self.system.as_ref()?.release
    }

    /// Returns its request, if its first stage has reported that it waits to be admitted.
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
        self.faults().any(|fault| fault.kind == FaultKind::Revoked)
    }

    /// Whether it was revoked, and has not booted since.
    pub(crate) fn has_run_since_revoked(&self) -> bool {
        self.is_revoked() && (self.is_running() || self.stage.is_none())
    }

    /// Whether it is an operator's computer: it runs no image and has no configuration.
    #[must_use]
    pub fn is_operator(&self) -> bool {
        self.is_running() && self.system.is_none() && self.configured.is_none()
    }

    /// Returns the part of its configuration that it has failed to apply, if it is up and in service.
    pub(crate) fn config_error(&self) -> Option<&ConfigProblem> {
        self.config.problem().filter(|_| self.online && self.is_running() && !self.is_marked(Kind::Repair))
    }

    /// Whether the DHCP class of its firmware begins with `start`, such as `uefi-`.
    pub(crate) fn has_class(&self, start: &str) -> bool {
        self.class.as_ref().is_some_and(|class| class.starts_with(start))
    }

    /// Whether its last DHCP request came from iPXE.
    pub(crate) fn runs_ipxe(&self) -> bool {
        self.class.as_ref().is_some_and(|class| class.ends_with("-ipxe"))
    }

    /// Whether UEFI firmware itself has loaded the kernel. That is a signed file with the first stage in it.
    pub(crate) fn has_signed_file(&self) -> bool {
        self.stage == Some(BootStage::Kernel) && self.has_class("uefi-") && !self.runs_ipxe()
    }

    /// Whether it is called `name`.
    #[must_use]
    pub fn has_name(&self, name: &str) -> bool {
        self.name.as_deref() == Some(name)
    }

    /// Returns its name, if the configuration lists it.
    #[must_use]
    pub fn listed_name(&self) -> Option<&str> {
        self.name.as_deref().filter(|_| self.listed)
    }

    /// Returns its name, else its id.
    #[must_use]
    pub fn label(&self) -> &str {
        self.name.as_ref().unwrap_or(&self.id)
    }
}
