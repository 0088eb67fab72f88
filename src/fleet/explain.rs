//! Answers "why does it not boot?": how far a machine came, the likely causes, and what to do.

mod addresses;

use std::net::{Ipv4Addr, Ipv6Addr};

use linux::mac::Mac;
use operator::cold_start::Obstacle as BootObstacle;
use operator::marks::{Kind, Mark};
use rollout::Proof;
use serde::{Deserialize, Serialize};

use crate::advice::command_name;
pub use crate::advice::{Cause, Command, is_plain};
use crate::boots::Boots;
use crate::facts::{BootStage, Facts, Failure, FaultKind, MachineFacts, Obstacle};
use crate::finding::{Finding, Findings, Gap, Pace};
use crate::{Machine, State, Time, causes, network_faults, rollouts, unknown_hosts};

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

/// Explains the machine with this name, hardware address or IP address.
///
/// # Errors
/// If no machine has this name or IP address. An unknown hardware address is a machine that no node has seen.
pub fn explain(facts: &Facts, wanted: &str) -> Result<Explanation, String> {
    if let Some(device) = addresses::explain_device(&facts.addresses, wanted, facts.now) {
        return Ok(device);
    }
    let mac = wanted.parse::<Mac>().ok().map(|mac| mac.to_string());
    let address = wanted.parse::<Ipv4Addr>().ok();
    let ipv6 = wanted.parse::<Ipv6Addr>().ok();
    let latest = |is: &dyn Fn(&MachineFacts) -> bool| {
        facts.machines.iter().filter(|it| is(it)).min_by_key(|it| (!it.online, it.age.unwrap_or(u64::MAX)))
    };
    let known = latest(&|it| it.id == wanted || Some(&it.id) == mac.as_ref())
        .or_else(|| latest(&|it| !it.name.is_empty() && it.name.eq_ignore_ascii_case(wanted)))
        .or_else(|| latest(&|it| address.is_some() && it.address == address))
        .or_else(|| latest(&|it| ipv6.is_some() && it.ipv6() == ipv6));
    match (known, &mac) {
        (Some(machine), _) => Ok(explanation(facts, machine)),
        (None, Some(mac)) => {
            Ok(explanation(facts, &MachineFacts { id: mac.clone(), ..MachineFacts::default() }))
        }
        (None, None) => Err(format!(
            "no machine is called `{}`: `bootfabric status` lists the names; a machine that has none yet goes by its MAC address",
            wanted.escape_debug()
        )),
    }
}

fn explanation(facts: &Facts, machine: &MachineFacts) -> Explanation {
    let findings = Findings::new(facts);
    let shown = findings.of(machine);
    let unmarked = findings.unmarked(machine);
    // A machine that is switched off after a failure keeps its explanation.
    let has_failed = matches!(unmarked.state(), State::Failed | State::Silent | State::Misconfigured);
    let finding = if has_failed { unmarked } else { shown };
    let mut described = Machine::new(machine, &shown, facts.now);
    described.detail = finding.detail(machine);
    let name = |address: Ipv4Addr| {
        let owners = facts.machines.iter().filter(|it| it.address == Some(address));
        owners.max_by_key(|it| it.online).map_or_else(|| address.to_string(), |it| it.label().to_owned())
    };
    let mut explanation = Explanation {
        now: facts.now,
        machine: described,
        gap: gap(&finding),
        reached: match shown {
            Finding::Marked(_) if has_failed => {
                format!("{} Before that, it {}.", reached(&shown, machine), unmarked.note(machine))
            }
            _ => reached(&finding, machine),
        },
        reached_at: machine.age.map(|age| facts.now.saturating_sub_unsigned(age)),
        causes: causes::of(&finding, machine, facts.dhcp),
        commands: commands(&shown, machine),
        sources: machine.sources.iter().map(|(address, percent)| (name(*address), *percent)).collect(),
        log: None,
        boots: machine.boots.as_ref().map(|boot| Boots::new(boot, shown.state().needs_person())),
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
    // Nodes have offered the machine no boot file, which leaves no room for guesses.
    let lacks_loader = |obstacle: &BootObstacle| matches!(obstacle, BootObstacle::NoLoader { class, .. } if *class == machine.class);
    if matches!(finding, Finding::Booting(..)) && machine.boot_obstacles.iter().any(lacks_loader) {
        explanation.causes.clear();
    }
    explanation.causes.splice(..0, network_faults::own(machine));
    let change = causes::recent_change(&finding, machine, &facts.changes);
    explanation.causes.splice(..0, change.or_else(|| causes::recent_boot(&finding, machine)));
    // These come first, because no other remedy helps while they last.
    let is_known = |obstacle: &&BootObstacle| match obstacle {
        // The causes of the finding cover these already.
        BootObstacle::NoBootServer | BootObstacle::DhcpStopped => !machine.online,
        BootObstacle::NoVersion(_) => matches!(finding, Finding::OtherArch),
        BootObstacle::UndoneEntries => matches!(finding, Finding::Misconfigured),
        _ => false,
    };
    explanation.causes.splice(..0, machine.boot_obstacles.iter().filter(|it| !is_known(it)).map(cause_of));
    addresses::add_cause(&mut explanation, &facts.addresses);
    if let Some(firewall) = network_faults::firewall_of_server(&finding, machine, facts) {
        explanation.causes.retain(|cause| !causes::is_guessed_firewall(cause));
        explanation.causes.insert(0, firewall);
    }
    explanation.causes.splice(..0, network_faults::of_servers(&finding, machine, facts));
    explanation
}

fn cause_of(obstacle: &BootObstacle) -> Cause {
    let when = if matches!(obstacle, BootObstacle::Stranded(_)) { "It" } else { "At its next boot, it" };
    let remedy = obstacle.remedy().unwrap_or("Correct the configuration, or choose another version");
    Cause { cause: format!("{when} {}.", obstacle.consequence()), remedy: format!("{remedy}.") }
}

fn gap(finding: &Finding<'_>) -> String {
    let word = match finding {
        Finding::Operator
        | Finding::Marked(_)
        | Finding::Foreign
        | Finding::Running { .. }
        | Finding::Upgrading(_) => "",
        Finding::Unseen | Finding::Down => "discover",
        Finding::Misconfigured => "configuration",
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
            Gap::Address => "offer",
            Gap::Request | Gap::Proxy => "request",
            Gap::OtherFile => "boot-file",
            Gap::Loader => "loader",
            Gap::Script => "script",
            Gap::Kernel => "kernel",
            Gap::FirstStageFile => "first-stage-file",
            Gap::FirstStage => "first-stage",
            Gap::Node => "node",
            Gap::Root => "root",
        },
    };
    word.to_owned()
}

fn reached(finding: &Finding<'_>, machine: &MachineFacts) -> String {
    let text = match *finding {
        Finding::Operator => "It is an operator's computer: it runs a node, but no image of the fabric.",
        Finding::Marked(Mark { kind, operator, .. }) => {
            return match kind {
                Kind::Off => {
                    format!("The operator `{operator}` has marked it as off. Its next boot ends that.")
                }
                Kind::On => format!(
                    "The operator `{operator}` has switched it on. It has not asked for an address yet."
                ),
                Kind::Repair => format!("The operator `{operator}` has marked it as in repair."),
            };
        }
        Finding::Foreign if machine.stage.is_none() => {
            "The configuration gives it a foreign image. No node has seen it boot in the last three days."
        }
        Finding::Foreign if machine.image.is_empty() => {
            "It runs a loader of `up --files`, and no node. Only its console shows what it does now."
        }
        Finding::Foreign => {
            "It started a foreign image, which runs no node. Only its console shows what it does now."
        }
        Finding::Unseen => {
            "No node remembers a DHCP DISCOVER from it. Nodes forget one after three days, and when all of them are off."
        }
        Finding::Down if machine.lazy.is_cached || machine.lazy.is_arriving => {
            "It booted and ran. Its node does not answer. If its link is down, its programs wait for parts of the root."
        }
        Finding::Down => {
            "It booted and ran. Its node does not answer, and no DHCP DISCOVER has come from it since."
        }
        Finding::Running { .. } if machine.lazy.is_arriving => {
            return format!(
                "Its system runs while the rest of its root arrives. It has at least {} %.",
                machine.percent
            );
        }
        Finding::Running { .. } if !machine.reboot_reason.is_empty() => {
            return format!(
                "Its system runs. These changes take effect at its next boot: {}.",
                machine.reboot_reason
            );
        }
        Finding::Running { .. } | Finding::OtherAddress(_) => "It booted, and its system runs.",
        Finding::Misconfigured => "It booted and runs, but a part of its configuration failed.",
        Finding::RootMissing => {
            "Its system runs, and a program waits for a part of the root that is not on the machine."
        }
        Finding::FewHolders => "Its system runs, and reads its root from other nodes.",
        Finding::Unreachable { .. } => "Its node runs, but a neighbour's test of its ports failed.",
        Finding::Sick { .. } if machine.is_not_serving => {
            "Its node runs, but reports a fault. It leaves the booting of machines to other nodes."
        }
        Finding::Sick { .. } => "Its node runs, but reports a fault.",
        Finding::Waiting { .. } if machine.has_run_since_revoked() => {
            "Its node still runs, and asks to be admitted again. It boots no machines."
        }
        Finding::Waiting { .. } => "Its node started, and asked to be admitted to the private fabric.",
        Finding::OtherArch => "It has an address, and has asked for its boot files.",
        Finding::Upgrading(_) => "A rollout has taken it out of service.",
        Finding::StuckInRollout(status, _) if status.rollout.is_reboot() => "It did not complete its reboot.",
        Finding::StuckInRollout(status, _) => {
            let image = status.rollout.signed_image();
            let to = &status.rollout.to;
            return match status.rollout.proof() {
                Proof::Booted => format!("It booted, but did not complete the rollout of {image} {to}."),
                Proof::Applied => format!("It runs, but did not complete its change to configuration {to}."),
            };
        }
        Finding::Rebooting => "Its system starts, and reboots within an hour each time.",
        Finding::Failed(failure @ Failure { step, .. }) => match failure.stage() {
            Some(BootStage::Dhcp) => "It sent a DHCP DISCOVER, and the node could not answer.",
            Some(BootStage::Foreign) => "iPXE got the script of a foreign image, and could not start it.",
            Some(_) => {
                return format!("It requested the {}, and the transfer failed.", step.replace('-', " "));
            }
            None => return format!("Its first stage runs, and tries the phase `{step}` again and again."),
        },
        Finding::Booting(gap, _) => match gap {
            Gap::Address => "It asked for an address over DHCP, and has none.",
            Gap::Request => "A node offered it an address. No DHCP REQUEST followed.",
            Gap::Proxy => {
                "A node offered it a boot file; another server assigns the addresses. Nothing followed."
            }
            Gap::OtherFile => {
                "A node offered it a boot file, and so did another DHCP server. It has not loaded the node's."
            }
            Gap::Loader => "It has an address. It has not loaded the loader.",
            Gap::Script if machine.stage == Some(BootStage::Loader) => {
                "It loaded the loader. The loader has not asked for an address or for the boot script."
            }
            Gap::Script => "iPXE runs, and has an address. It has not loaded the boot script.",
            Gap::Kernel => "It loaded the boot script. It has not loaded the kernel.",
            Gap::FirstStageFile => "It loaded the kernel. It has not loaded the first stage.",
            Gap::FirstStage if machine.has_signed_file() => {
                "It loaded boot.efi, with kernel and first stage. The first stage has not reached the network."
            }
            Gap::FirstStage => {
                "It loaded kernel and first stage. The first stage has not reached the network."
            }
            Gap::Node => "Its first stage runs. Its node has not joined the fabric.",
            Gap::Root => "Its node joined the fabric to download the root. Its init has not started.",
        },
    };
    text.to_owned()
}

fn commands(finding: &Finding<'_>, machine: &MachineFacts) -> Vec<Command> {
    let name = command_name(&machine.name, &machine.id);
    let on_machine = |purpose, command| {
        let address = machine.main_address().filter(|_| machine.online && machine.is_running())?;
        Some(Command::new(purpose, format!("ssh root@{address} {command}")))
    };
    let mut commands = match *finding {
        Finding::Operator => return Vec::new(),
        Finding::Waiting { id: "", .. } => {
            vec![Command::new("List the waiting machines", "sudo bootfabric member ls")]
        }
        Finding::Waiting { id, .. } => {
            vec![Command::new("Admit it", format!("sudo bootfabric member admit {id}"))]
        }
        Finding::StuckInRollout(status, step) => rollouts::remedies(status, step),
        Finding::Marked(Mark { kind: Kind::Repair, .. }) => {
            vec![Command::new("End the repair", format!("sudo bootfabric mark clear {name}"))]
        }
        Finding::Upgrading(_) => vec![Command::new("Show the rollout", "sudo bootfabric rollout status")],
        Finding::Misconfigured => {
            vec![Command::new(
                "Show where each value is set",
                format!("sudo bootfabric config show {name} --why"),
            )]
        }
        _ => Vec::new(),
    };
    commands.extend(on_machine("Read the log of its node", "journalctl -u bootfabric"));
    let would_boot = !machine.boot_obstacles.iter().any(BootObstacle::stops_reboot);
    let is_due = (machine.needs_reboot || machine.behind) && would_boot;
    if is_due && machine.has_last_copy {
        let purpose = "Before you reboot it: it has the only copy of an image";
        commands.push(Command::new(purpose, "sudo bootfabric status"));
    } else if is_due {
        commands.extend(on_machine("Reboot it", "systemctl reboot"));
    }
    if machine.has_bmc {
        commands.push(Command::new("Watch its console", format!("sudo bootfabric console {name}")));
        let is_stopped = matches!(finding, Finding::Booting(_, Pace::Silent) | Finding::Down)
            || matches!(finding, Finding::StuckInRollout(..)) && !machine.online;
        if matches!(finding, Finding::Unseen | Finding::Marked(Mark { kind: Kind::Off, .. })) {
            commands
                .push(Command::new("Power it on", format!("sudo bootfabric power on {name} --network-boot")));
        } else if is_stopped {
            commands.push(Command::new("Reset it", format!("sudo bootfabric power cycle {name}")));
        }
    }
    commands
}
