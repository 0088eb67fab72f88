//! Reads what a node says about a machine into the type that the rules of commands use.

use config::configuration::progress::has_undone_entries;
use fleet::facts::BootStage;
use fleet::{self, State};
use operator::machines::{Machine, Stage, System};

use super::MachineStatus;

impl MachineStatus {
    /// Returns the machine. `described` is its entry in the model of the fabric, if it has one.
    #[must_use]
    pub fn typed(&self, described: Option<&fleet::Machine>) -> Machine {
        let is_running = self.stage == BootStage::Running.name();
        let stage = match described.map(|it| it.state) {
            _ if self.stage.is_empty() && !self.online => Stage::Unseen,
            _ if is_running && self.image.is_empty() && self.configured == 0 => Stage::Operator,
            _ if is_running => Stage::Running,
            Some(State::Foreign) => Stage::Foreign,
            _ if self.stage == BootStage::Foreign.name() => Stage::Foreign,
            Some(State::Booting | State::Upgrading | State::Waiting) | None => Stage::Booting,
            Some(_) => Stage::Stalled,
        };
        let system = System {
            image: self.image.clone(),
            version: self.version.clone(),
            release: self.release,
            is_partial: self.partial_root,
        };
        Machine {
            name: self.name.clone(),
            mac: self.mac.parse().ok(),
            address: self.address,
            arch: described.and_then(|it| it.arch),
            stage,
            is_online: self.online,
            system: Some(system).filter(|system| !system.image.is_empty()),
            mark: described.and_then(|it| it.mark.as_ref()).map(|mark| mark.kind),
            configured: self.configured,
            has_config_problem: !self.config_problem.is_empty(),
            has_undone_entries: has_undone_entries(&self.config_problem),
            is_behind: self.behind,
            order: described.map(|it| it.next_boot.clone()).filter(|image| !image.is_empty()),
        }
    }
}
