//! Derives from a machine's status and its assessment (`Finding`) how far it has applied the active configuration.

use rollout::Action;
use serde::{Deserialize, Serialize};

use super::{Finding, Findings};
use crate::State;
use crate::facts::{BootStage, ConfigProgress, MachineStatus, ProblemKind};

/// How far a machine has applied the active configuration. The names are an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ConfigState {
    /// The machine runs the configuration.
    Done,
    /// The machine runs the configuration, but a part takes effect at the next boot.
    NeedsReboot,
    /// The machine has applied the configuration, and somebody has changed a part since.
    Differs,
    /// The machine has an earlier configuration, or a step has not ended.
    Applying,
    /// The machine applies the configuration before its init starts.
    Booting,
    /// A step has failed, or the machine cannot boot without a person.
    Failed,
    /// The machine is off, out of reach, or was never seen.
    Offline,
    /// The machine has a later configuration, which is not active yet.
    InWaves,
    /// The machine runs a third-party image, which takes no configuration.
    Foreign,
}

/// The configuration of a machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigStatus {
    /// How far the machine is.
    pub state: ConfigState,
    /// The generation that it has applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<u64>,
    /// The first step that has failed, or for which it waits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// A number that stands for the failed step, if the machine tries that again by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retries: Option<u16>,
    /// Whether a change waits for a reboot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_reboot: bool,
    /// The changes that wait for a reboot, if the machine has named them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reboot_reason: Option<String>,
    /// The entries that somebody has changed on the machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub differs: Option<String>,
}

impl Findings<'_> {
    /// Returns the configuration of a machine with this `finding`; `None` for operators' computers and other DHCP clients.
    pub(crate) fn config(&self, machine: &MachineStatus, finding: &Finding<'_>) -> Option<ConfigStatus> {
        if machine.configured.is_none()
            && machine.system.is_none()
            && (!machine.listed || machine.is_running())
        {
            return None;
        }
        Some(ConfigStatus {
            state: self.config_state(machine, finding),
            generation: machine.configured,
            problem: (machine.config != ConfigProgress::Done).then(|| machine.config.text()),
            retries: match machine.config.problem().map(|problem| &problem.kind) {
                Some(ProblemKind::Retrying(step)) => Some(*step),
                Some(ProblemKind::NotTaken { .. }) => Some(u16::MAX),
                _ => None,
            },
            needs_reboot: machine.needs_reboot(),
            reboot_reason: machine.reboot_reason().map(str::to_owned),
            differs: machine.drift().map(ToString::to_string),
        })
    }

    fn config_state(&self, machine: &MachineStatus, finding: &Finding<'_>) -> ConfigState {
        if machine.stage == Some(BootStage::Foreign) || !machine.online && machine.foreign_image.is_some() {
            return ConfigState::Foreign;
        }
        if !machine.online || !machine.is_running() {
            return match finding.state() {
                State::Booting | State::Upgrading | State::Running => ConfigState::Booting,
                State::Failed | State::Waiting if !machine.is_running() => ConfigState::Failed,
                _ => ConfigState::Offline,
            };
        }
        let own = machine.configured.unwrap_or(0);
        if let Some(waves) = self.waves.filter(|_| own > self.generation) {
            let is_withdrawn = waves.is_back() && waves.action == Action::Finished;
            return if is_withdrawn { ConfigState::Applying } else { ConfigState::InWaves };
        }
        match &machine.config {
            ConfigProgress::Failed(problem) if matches!(problem.kind, ProblemKind::NotTaken { .. }) => {
                ConfigState::Failed
            }
            // Any other problem that the machine reports belongs to an earlier configuration.
            _ if own < self.generation => ConfigState::Applying,
            ConfigProgress::Waits(_) => ConfigState::Applying,
            ConfigProgress::Failed(_) => ConfigState::Failed,
            ConfigProgress::Done if machine.drift().is_some() => ConfigState::Differs,
            ConfigProgress::Done if machine.needs_reboot() => ConfigState::NeedsReboot,
            ConfigProgress::Done => ConfigState::Done,
        }
    }
}
