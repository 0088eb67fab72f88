//! Converts assessed machines to the form that the planners of commands and the cold start check read.

use operator::machines::{Machine, Stage};

use super::Findings;
use crate::State;
use crate::facts::{BootStage, Condition, Facts, MachineStatus, ProblemKind};

/// Returns the machines of `facts`, by name.
#[must_use]
pub fn for_plans(facts: &Facts) -> Vec<Machine> {
    let findings = Findings::new(facts);
    let mut machines = Vec::new();
    // A machine that has only asked to be admitted is not known by its MAC address.
    let is_known = |machine: &&MachineStatus| machine.applicant_id() != Some(&machine.id);
    for machine in facts.machines.iter().filter(is_known) {
        let stage = match (machine.stage, findings.of(machine).state()) {
            (None, _) if !machine.online => Stage::Unseen,
            _ if machine.is_operator() => Stage::Operator,
            (Some(BootStage::Running), _) => Stage::Running,
            (Some(BootStage::Foreign), _) | (_, State::Foreign) => Stage::Foreign,
            (_, State::Booting | State::Upgrading | State::Waiting) => Stage::Booting,
            _ => Stage::Stalled,
        };
        machines.push(Machine {
            name: machine.name.clone().unwrap_or_default(),
            mac: machine.id.parse().ok(),
            address: machine.address,
            arch: machine.arch,
            stage,
            is_online: machine.online,
            system: machine.system.clone(),
            mark: machine.mark.as_ref().map(|mark| mark.kind),
            order: machine.next_boot.clone(),
            configured: machine.configured.unwrap_or(0),
            is_behind: machine.has(&Condition::Behind),
            has_config_problem: machine.config.problem().is_some(),
            drift: machine.drift().cloned(),
            has_undone_entries: machine
                .config
                .problem()
                .is_some_and(|problem| problem.kind == ProblemKind::UndoneEntries),
        });
    }
    machines.sort_by_cached_key(|machine| (machine.name.is_empty(), machine.name.clone(), machine.mac));
    machines
}
