//! The short note for each `Finding` (the diagnosis of one machine), and the details that the machine itself has reported.

use operator::marks::{Kind, Mark};
use rollout::State as Step;

use super::{faults, withheld};
use crate::addresses::{self, Difference};
use crate::assess::{Finding, MissingStep, Pace, is_busy};
use crate::facts::{
    BootStage, Condition, ConfigProblem, ConfigProgress, FaultKind, MachineStatus, Obstacle, ProblemKind,
};

/// How the note about drift begins.
pub(crate) const DIFFERS: &str = "differs: ";

impl Finding<'_> {
    /// Returns the [note](crate::Machine::note).
    pub(crate) fn note(&self, machine: &MachineStatus) -> String {
        let note = match *self {
            Self::Marked(Mark { kind: Kind::On, .. }) => "starting its firmware",
            Self::Marked(mark) => mark.reason.as_str(),
            Self::Running { .. } | Self::Foreign | Self::Unseen if let Some(image) = &machine.next_boot => {
                return format!("next boot: {image}");
            }
            Self::Foreign if let (None, Some(image)) = (machine.stage, &machine.foreign_image) => {
                return format!("assigned {image}, no boot seen in three days");
            }
            Self::Running { .. } if machine.is_marked(Kind::Off) => "marked as off",
            Self::Running { .. } if machine.lazy.is_arriving => "downloading the rest of the root",
            Self::Running { is_applying: true } => "applying the configuration",
            Self::Running { .. } if machine.withheld().is_some() => withheld::NOTE,
            Self::Running { .. } if machine.needs_reboot() => "reboot needed",
            Self::Running { .. } if machine.key_problem().is_some() => "cannot keep its key",
            Self::Unseen if machine.has(&Condition::MarkHasEnded) => "its mark has ended",
            Self::Operator | Self::Unseen | Self::Foreign | Self::Running { .. } => "",
            Self::Down => "went down",
            Self::Rebooting => "rebooted again and again",
            Self::OtherArch => "found no image to boot",
            Self::RootMissing => "waited for a part of the root that no node sends",
            Self::FewHolders => "had fewer than two nodes to read the root from",
            Self::Unreachable { obstacle, .. } => match obstacle {
                Obstacle::Firewall { tcp, udp } => {
                    let ports: Vec<String> = tcp.iter().chain(udp).map(u16::to_string).collect();
                    let noun = if ports.len() == 1 { "port" } else { "ports" };
                    return format!(
                        "could not boot others because of a firewall on {noun} {}",
                        ports.join(", ")
                    );
                }
                Obstacle::Isolation => "could not boot others because of port isolation",
                Obstacle::Mtu(_) => "lost large packets because of a wrong MTU",
                Obstacle::PortTaken(_) => faults::note(FaultKind::PortTaken),
            },
            Self::Sick { symptom, .. } => faults::note(symptom.kind),
            Self::Misconfigured(ConfigProblem { kind: ProblemKind::NotTaken { .. }, .. }) => {
                "could not take the new configuration"
            }
            Self::Misconfigured(_) => "could not apply the configuration",
            Self::Differs(drift) => return format!("{DIFFERS}{drift}"),
            Self::OtherAddress(Difference { observed: None, .. }) => "could not get the configured address",
            Self::OtherAddress(_) => addresses::NOTE,
            Self::Waiting { .. } if machine.has_run_since_revoked() => faults::note(FaultKind::Revoked),
            Self::Waiting { is_revoked: true, .. } => "came back with a revoked key",
            Self::Waiting { .. } => "asked to be admitted",
            Self::Booting(_, Pace::Advancing) if is_busy(machine) => "waiting for a busy node",
            Self::Booting(..) if is_busy(machine) => "waited too long for busy nodes",
            Self::Booting(MissingStep::Kernel | MissingStep::FirstStageFile, Pace::Looping) => {
                "tried too long to load the kernel"
            }
            Self::Booting(MissingStep::OtherFile, _) if let Some(file) = &machine.other_file => {
                return format!("got {file}");
            }
            Self::Booting(gap, Pace::Advancing) => gap.awaited(),
            Self::Booting(gap, Pace::Silent) => gap.missed(machine),
            Self::Booting(_, Pace::Looping) => "started to boot again and again",
            Self::Failed(failure) => {
                let step = &failure.step;
                return match failure.stage() {
                    Some(BootStage::Dhcp) => "got no answer to DHCP".to_owned(),
                    Some(BootStage::Foreign) => format!(
                        "could not start {}",
                        machine.system.as_ref().map_or("its loader", |system| &system.image)
                    ),
                    Some(_) => format!("could not load the {}", step.replace('-', " ")),
                    None => format!("failed in the phase {step}"),
                };
            }
            Self::Upgrading(status, _) if status.rollout.hands_over() => "changing its program",
            Self::Upgrading(_, step) => return step.state.to_string().to_lowercase(),
            Self::StuckInRollout(status, step) => match step.state {
                _ if step.unhealthy => "failed the health check",
                _ if step.cannot_resume() => "could not return to service",
                Step::Returned if status.rollout.hands_over() => "returned to the earlier program",
                Step::Returned => return format!("fell back to {}", status.rollout.terms().fallback),
                Step::Unable => "could not take part in the rollout",
                Step::Waiting => "could not download the new version",
                _ => "did not come back from the rollout",
            },
        };
        note.to_owned()
    }

    /// Returns the error in the machine's own words.
    pub(crate) fn detail(&self, machine: &MachineStatus) -> String {
        match *self {
            Self::Failed(failure) => failure.reason.clone(),
            Self::Unreachable { detail, .. } => detail.to_owned(),
            Self::Sick { symptom, .. } => symptom.detail.clone(),
            Self::OtherAddress(difference) => difference.detail.clone(),
            Self::Rebooting => format!("{} reboots in a row", machine.frequent_reboots().unwrap_or(0)),
            Self::OtherArch => machine.no_release().unwrap_or_default().to_owned(),
            Self::Waiting { .. } => match &machine.failure {
                Some(failure) if failure.admission().is_some() => failure.reason.clone(),
                _ => String::new(),
            },
            Self::Running { is_applying: false } if let Some(changes) = machine.reboot_reason() => {
                format!("the next boot applies: {changes}")
            }
            Self::Running { .. } if machine.config == ConfigProgress::Done => {
                machine.key_problem().unwrap_or_default().to_owned()
            }
            Self::Misconfigured(_) | Self::Running { .. } => machine.config.text(),
            Self::Upgrading(_, step) | Self::StuckInRollout(_, step) => step.why.clone(),
            _ => String::new(),
        }
    }
}

impl MissingStep {
    /// Describes what a booting machine is doing while this step is not yet overdue.
    fn awaited(self) -> &'static str {
        match self {
            Self::Address | Self::Request | Self::Proxy => "getting an address",
            Self::OtherFile | Self::Loader => "loading the loader",
            Self::Script => "starting the loader",
            Self::Kernel => "loading the kernel",
            Self::FirstStageFile => "loading the first stage",
            Self::FirstStage => "starting the kernel",
            Self::Node => "joining the fabric",
            Self::Root => "downloading or unpacking the root",
        }
    }

    /// Says where a machine has stopped.
    fn missed(self, machine: &MachineStatus) -> &'static str {
        match self {
            Self::Address => "got no address",
            Self::Request => "did not take the DHCP offer",
            Self::Proxy | Self::OtherFile | Self::Loader => "went silent after DHCP",
            Self::Script => "went silent after the loader",
            Self::Kernel if machine.no_release().is_some() => "found no image to boot",
            Self::Kernel => "went silent after the boot script",
            Self::FirstStageFile => "went silent after the kernel",
            Self::FirstStage if machine.has_signed_file() => "went silent after boot.efi",
            Self::FirstStage => "went silent after kernel and first stage",
            Self::Node => "went silent in the first stage",
            Self::Root => "went silent while downloading the root",
        }
    }
}
