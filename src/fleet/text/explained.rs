//! The texts of `explain`: how far a machine came, and the commands that help.

use operator::cold_start::Obstacle as BootObstacle;
use operator::marks::{Kind, Mark};
use rollout::HealthCriterion;

use super::rollout_summary;
use crate::advice::{Cause, Command, command_name};
use crate::assess::{Finding, MissingStep, Pace};
use crate::facts::{BootStage, Condition, ConfigProblem, Failure, MachineStatus, ProblemKind};

pub(crate) fn cause_of(obstacle: &BootObstacle) -> Cause {
    let when = if matches!(obstacle, BootObstacle::Stranded(_)) { "It" } else { "At its next boot, it" };
    let remedy = obstacle.remedy().unwrap_or("Correct the configuration, or choose another version");
    Cause { cause: format!("{when} {}.", obstacle.consequence()), remedy: format!("{remedy}.") }
}

/// Describes how far a machine has come, given its assessment `finding`.
pub(crate) fn reached(finding: &Finding<'_>, machine: &MachineStatus) -> String {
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
        Finding::Foreign if machine.system.is_none() => {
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
        Finding::Running { .. } if let Some(changes) = machine.reboot_reason() => {
            return format!("Its system runs. These changes take effect at its next boot: {changes}.");
        }
        Finding::Running { .. } | Finding::OtherAddress(_) => "It booted, and its system runs.",
        Finding::Misconfigured(ConfigProblem { kind: ProblemKind::NotTaken { .. }, .. }) => {
            "It booted and runs, with an earlier configuration."
        }
        Finding::Misconfigured(_) => "It booted and runs, but a part of its configuration failed.",
        Finding::Differs(_) => "It booted and runs. Somebody has changed what its configuration sets.",
        Finding::RootMissing => {
            "Its system runs, and a program waits for a part of the root that is not on the machine."
        }
        Finding::FewHolders => "Its system runs, and reads its root from other nodes.",
        Finding::Unreachable { .. } => "Its node runs, but a neighbour's test of its ports failed.",
        Finding::Sick { .. } if machine.has(&Condition::NotServing) => {
            "Its node runs, but reports a fault. It leaves the booting of machines to other nodes."
        }
        Finding::Sick { .. } => "Its node runs, but reports a fault.",
        Finding::Waiting { .. } if machine.has_run_since_revoked() => {
            "Its node still runs, and asks to be admitted again. It boots no machines."
        }
        Finding::Waiting { .. } => "Its node started, and asked to be admitted.",
        Finding::OtherArch => "It has an address, and has asked for its boot files.",
        Finding::Upgrading(status, _) if status.rollout.hands_over() => {
            "Its system runs, while its node changes to another program."
        }
        Finding::Upgrading(..) => "A rollout has taken it out of service.",
        Finding::StuckInRollout(status, _) if status.rollout.hands_over() => {
            "Its node did not complete the change to another program."
        }
        Finding::StuckInRollout(status, _) if status.rollout.is_reboot() => "It did not complete its reboot.",
        Finding::StuckInRollout(status, _) => {
            let image = status.rollout.signed_image();
            let to = &status.rollout.to;
            return match status.rollout.proof() {
                HealthCriterion::Booted => {
                    format!("It booted, but did not complete the rollout of {image} {to}.")
                }
                HealthCriterion::Applied => {
                    format!("It runs, but did not complete its change to configuration {to}.")
                }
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
            MissingStep::Address => "It asked for an address over DHCP, and has none.",
            MissingStep::Request => "A node offered it an address. No DHCP REQUEST followed.",
            MissingStep::Proxy => {
                "A node offered it a boot file; another server assigns the addresses. Nothing followed."
            }
            MissingStep::OtherFile => {
                "A node offered it a boot file, and so did another DHCP server. It has not loaded the node's."
            }
            MissingStep::Loader => "It has an address. It has not loaded the loader.",
            MissingStep::Script if machine.stage == Some(BootStage::Loader) => {
                "It loaded the loader. The loader has not asked for an address or for the boot script."
            }
            MissingStep::Script => "iPXE runs, and has an address. It has not loaded the boot script.",
            MissingStep::Kernel => "It loaded the boot script. It has not loaded the kernel.",
            MissingStep::FirstStageFile => "It loaded the kernel. It has not loaded the first stage.",
            MissingStep::FirstStage if machine.has_signed_file() => {
                "It loaded boot.efi, with kernel and first stage. The first stage has not reached the network."
            }
            MissingStep::FirstStage => {
                "It loaded kernel and first stage. The first stage has not reached the network."
            }
            MissingStep::Node => "Its first stage runs. Its node has not joined the fabric.",
            MissingStep::Root => "Its node joined the fabric to download the root. Its init has not started.",
        },
    };
    text.to_owned()
}

/// Returns the commands that help. A machine that `awaits_turn` in a rollout must not be rebooted out of its turn.
pub(crate) fn commands(finding: &Finding<'_>, machine: &MachineStatus, awaits_turn: bool) -> Vec<Command> {
    let name = command_name(machine.label(), &machine.id);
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
        Finding::StuckInRollout(status, step) => rollout_summary::remedies(status, step),
        Finding::Marked(Mark { kind: Kind::Repair, .. }) => {
            vec![Command::new("End the repair", format!("sudo bootfabric mark clear {name}"))]
        }
        Finding::Upgrading(..) => vec![Command::new("Show the rollout", "sudo bootfabric rollout status")],
        Finding::Misconfigured(_) | Finding::Differs(_) => {
            vec![Command::new(
                "Show where each value is set",
                format!("sudo bootfabric config show {name} --why"),
            )]
        }
        _ => Vec::new(),
    };
    commands.extend(on_machine("Read the log of its node", "journalctl -u bootfabric"));
    let would_boot = !machine.boot_obstacles().any(BootObstacle::stops_reboot);
    let is_due = (machine.needs_reboot() || machine.has(&Condition::Behind)) && would_boot && !awaits_turn;
    if is_due && machine.has(&Condition::HasLastCopy) {
        let purpose = "Before you reboot it: it has the only copy of an image";
        commands.push(Command::new(purpose, "sudo bootfabric status"));
    } else if is_due && machine.online && machine.is_running() {
        commands.push(Command::new("Reboot it when it has no job", format!("sudo bootfabric reboot {name}")));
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
