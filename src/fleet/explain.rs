//! Answers "why does it not boot?": how far a machine came, the likely causes, and what to do.

mod addresses;

use std::net::{Ipv4Addr, Ipv6Addr};

use linux::mac::Mac;
use model::drift::Difference;
use operator::cold_start::Obstacle as BootObstacle;
use serde::{Deserialize, Serialize};

pub use crate::advice::{Cause, Command, is_plain};
use crate::assess::{Finding, Findings, MissingStep};
use crate::boots::Boots;
use crate::facts::{BootStage, Facts, FaultKind, MachineStatus, Obstacle};
use crate::text::explained::{cause_of, commands, reached};
use crate::text::{causes, network_faults, unknown_hosts, withheld};
use crate::{Machine, State, Time};

/// Everything about one machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explanation {
    /// The time.
    pub now: Time,
    /// The machine.
    pub machine: Machine,
    /// What is missing or wrong, as a word for scripts; empty if nothing is.
    pub gap: String,
    /// How far the machine came.
    pub reached: String,
    /// When the machine came that far; `None` if no node has seen it.
    pub reached_at: Option<Time>,
    /// The likely causes, the most likely first. For a boot that advances: those to check if it stops.
    pub causes: Vec<Cause>,
    /// Commands that help.
    pub commands: Vec<Command>,
    /// The nodes that sent the most of the machine's root, each with its part in percent.
    pub sources: Vec<(String, u8)>,
    /// The log of the machine's last failed boot, if the machine has not run since; else that of the crash before this boot.
    #[serde(default)]
    pub log: Option<Log>,
    /// What the machine boots next; `None` if there is nothing, or that is not known.
    #[serde(default)]
    pub boots: Option<Boots>,
    /// How the machine differs from its configuration, if it has answered.
    #[serde(default)]
    pub differences: Vec<Difference>,
}

/// The messages of the kernel and the first stage until a failure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Log {
    /// When the machine failed.
    pub at: Time,
    /// Whether the machine's kernel crashed. Otherwise a phase of the first stage failed.
    #[serde(default)]
    pub crash: bool,
    /// The messages, oldest first.
    pub lines: Vec<String>,
}

/// Explains the machine with this name, MAC address or IP address.
///
/// # Errors
/// If no machine has this name or IP address. An unknown MAC address is a machine that no node has seen.
pub fn explain(facts: &Facts, wanted: &str) -> Result<Explanation, String> {
    if let Some(device) = addresses::explain_device(&facts.addresses, wanted, facts.now) {
        return Ok(device);
    }
    let mac = wanted.parse::<Mac>().ok().map(|mac| mac.to_string());
    let address = wanted.parse::<Ipv4Addr>().ok();
    let ipv6 = wanted.parse::<Ipv6Addr>().ok();
    let latest = |is: &dyn Fn(&MachineStatus) -> bool| {
        facts
            .machines
            .iter()
            .filter(|machine| is(machine))
            .min_by_key(|machine| (!machine.online, machine.age.unwrap_or(u64::MAX)))
    };
    let known = latest(&|machine| machine.id == wanted || Some(&machine.id) == mac.as_ref())
        .or_else(|| {
            latest(&|machine| machine.name.as_ref().is_some_and(|name| name.eq_ignore_ascii_case(wanted)))
        })
        .or_else(|| latest(&|machine| address.is_some() && machine.address == address))
        .or_else(|| latest(&|machine| ipv6.is_some() && machine.ipv6() == ipv6));
    match (known, &mac) {
        (Some(machine), _) => Ok(explanation(facts, machine)),
        (None, Some(mac)) => {
            Ok(explanation(facts, &MachineStatus { id: mac.clone(), ..MachineStatus::default() }))
        }
        (None, None) => Err(format!(
            "no machine is called `{}`: `bootfabric status` lists the names; a machine that has none yet goes by its MAC address",
            wanted.escape_debug()
        )),
    }
}

fn explanation(facts: &Facts, machine: &MachineStatus) -> Explanation {
    let findings = Findings::new(facts);
    let shown = findings.of(machine);
    let unmarked = findings.unmarked(machine);
    // A machine that is switched off after a failure keeps its explanation.
    let has_failed = matches!(unmarked.state(), State::Failed | State::Silent | State::Misconfigured);
    let finding = if has_failed { unmarked } else { shown };
    let mut described = Machine::assessed(machine, &findings, facts.now);
    described.detail = finding.detail(machine);
    let name = |address: Ipv4Addr| {
        let owners = facts.machines.iter().filter(|owner| owner.address == Some(address));
        owners
            .max_by_key(|owner| owner.online)
            .map_or_else(|| address.to_string(), |owner| owner.label().to_owned())
    };
    let firewall = network_faults::firewall_of_server(&finding, machine, facts);
    let cannot_boot = matches!(shown.state(), State::Failed | State::Silent);
    let mut explanation = Explanation {
        now: facts.now,
        machine: described,
        gap: gap_keyword(&finding),
        reached: match shown {
            Finding::Marked(_) if has_failed => {
                format!("{} Before that, it {}.", reached(&shown, machine), unmarked.note(machine))
            }
            _ => reached(&finding, machine),
        },
        reached_at: machine.age.map(|age| facts.now.saturating_sub_unsigned(age)),
        causes: causes::of(&finding, machine, facts.dhcp, firewall.is_some()),
        commands: commands(&shown, machine, findings.awaits_turn(machine)),
        sources: machine.sources.iter().map(|(address, percent)| (name(*address), *percent)).collect(),
        log: None,
        differences: Vec::new(),
        boots: machine.boots.as_ref().map(|boot| Boots::new(boot, cannot_boot)),
    };
    if let (Finding::Unseen, Some(address)) = (shown, facts.leases.get(&machine.id)) {
        explanation.gap = "loader".to_owned();
        let address = machine.families.main(*address);
        explanation.reached =
            format!("It has {address} by DHCP. No node remembers that it asked for a boot file.");
        explanation.causes = causes::of_lease_without_boot(facts.dhcp);
    } else if matches!(finding, Finding::Unseen) {
        unknown_hosts::add_cause(&mut explanation.causes, machine, facts);
    }
    // Without a loader for its firmware, the machine gets no boot file. That cause is certain, so drop the guesses.
    let lacks_loader = |obstacle: &BootObstacle| matches!(obstacle, BootObstacle::NoLoader { class, .. } if machine.class.as_ref() == Some(class));
    if matches!(finding, Finding::Booting(..)) && machine.boot_obstacles().any(lacks_loader) {
        explanation.causes.clear();
    }
    explanation.causes.splice(..0, network_faults::own(machine));
    // A node that has lost all its peers may have signed a change that no machine has.
    let change =
        causes::recent_change(&finding, machine, &facts.changes).filter(|_| !facts.has_network_fault);
    if change.is_none() {
        // Most machines that are lost after a boot have lost their power.
        explanation.causes.extend(causes::recent_boot(&finding, machine));
    }
    explanation.causes.splice(..0, change);
    explanation.causes.extend(withheld::cause(machine));
    // Boot obstacles come first, because no other remedy helps while they last.
    let is_known = |obstacle: &&BootObstacle| match obstacle {
        // The causes of the finding cover these already.
        BootObstacle::NoBootServer | BootObstacle::DhcpStopped => !machine.online,
        BootObstacle::NoVersion(_) => matches!(finding, Finding::OtherArch),
        BootObstacle::UndoneEntries => matches!(finding, Finding::Misconfigured(_)),
        _ => false,
    };
    explanation
        .causes
        .splice(..0, machine.boot_obstacles().filter(|obstacle| !is_known(obstacle)).map(cause_of));
    addresses::add_cause(&mut explanation, &facts.addresses);
    explanation.causes.splice(..0, firewall);
    explanation.causes.splice(..0, network_faults::of_servers(&finding, machine, facts));
    explanation
}

/// Returns the value of `Explanation::gap`.
fn gap_keyword(finding: &Finding<'_>) -> String {
    let word = match finding {
        Finding::Operator
        | Finding::Marked(_)
        | Finding::Foreign
        | Finding::Running { .. }
        | Finding::Upgrading(..) => "",
        Finding::Unseen | Finding::Down => "discover",
        Finding::Misconfigured(_) => "configuration",
        Finding::Differs(_) => "drift",
        Finding::OtherAddress(_) => addresses::GAP,
        Finding::RootMissing => "root",
        Finding::OtherArch => "kernel",
        Finding::FewHolders => "holders",
        Finding::Unreachable { obstacle: Obstacle::Firewall { .. }, .. } => "firewall",
        Finding::Unreachable { obstacle: Obstacle::Isolation, .. } => "isolation",
        Finding::Unreachable { obstacle: Obstacle::Mtu(_), .. } => "mtu",
        Finding::Unreachable { obstacle: Obstacle::PortTaken(_), .. } => FaultKind::PortTaken.name(),
        Finding::Sick { symptom, .. } if symptom.kind == FaultKind::Blocked => "firewall",
        Finding::Sick { symptom, .. } => symptom.kind.name(),
        Finding::Waiting { .. } => "admission",
        Finding::StuckInRollout(..) => "rollout",
        Finding::Rebooting => "reboots",
        Finding::Failed(failure) => {
            return match failure.stage() {
                Some(BootStage::Dhcp) => "offer".to_owned(),
                Some(BootStage::FirstStage) => "first-stage-file".to_owned(),
                Some(stage) => stage.name().to_owned(),
                None => format!("phase:{}", failure.step),
            };
        }
        Finding::Booting(gap, _) => match gap {
            MissingStep::Address => "offer",
            MissingStep::Request | MissingStep::Proxy => "request",
            MissingStep::OtherFile => "boot-file",
            MissingStep::Loader => "loader",
            MissingStep::Script => "script",
            MissingStep::Kernel => "kernel",
            MissingStep::FirstStageFile => "first-stage-file",
            MissingStep::FirstStage => "first-stage",
            MissingStep::Node => "node",
            MissingStep::Root => "root",
        },
    };
    word.to_owned()
}
