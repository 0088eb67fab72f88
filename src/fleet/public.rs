//! Reduces the facts to what everybody may read: the state of machines, without the output of their programs.
//!
//! That output can quote a file of the configuration or of a root.

use crate::facts::{Condition, ConfigProgress, Facts, FailureKind, FaultKind, MachineStatus};
use crate::text::sentence::FOR_MEMBERS;

impl Facts {
    /// Returns the facts without the texts that only members may read.
    #[must_use]
    pub fn for_everybody(mut self) -> Self {
        self.notices.clear();
        self.machines.iter_mut().for_each(withhold_from);
        for machine in self.rollouts.iter_mut().flat_map(|rollout| &mut rollout.machines) {
            withhold(&mut machine.why);
            withhold(&mut machine.busy_reason);
        }
        self
    }
}

fn withhold_from(machine: &mut MachineStatus) {
    match &mut machine.config {
        ConfigProgress::Done => {}
        ConfigProgress::Waits(step) => withhold(step),
        ConfigProgress::Failed(problem) => withhold(&mut problem.text),
    }
    if let Some(failure) = &mut machine.failure
        && matches!(failure.kind, FailureKind::Rollout(_))
    {
        withhold(&mut failure.reason);
    }
    for condition in &mut machine.conditions {
        match condition {
            Condition::Fault(symptom) if symptom.kind == FaultKind::HealthCheck => {
                withhold(&mut symptom.detail);
            }
            Condition::NeedsReboot(changes) => *changes = None,
            Condition::Differs(drift) => while drift.shorten() {},
            _ => {}
        }
    }
}

fn withhold(text: &mut String) {
    if !text.is_empty() {
        FOR_MEMBERS.clone_into(text);
    }
}

#[cfg(test)]
mod tests {
    use rollout::upgrade::Trouble;

    use super::*;
    use crate::facts::{Failure, Notice, Symptom};

    #[test]
    fn no_output_of_a_machine_is_left() {
        const SECRET: &str = "chestnut";
        let machine = MachineStatus {
            config: ConfigProgress::Failed(SECRET.into()),
            failure: Some(Failure::in_rollout(SECRET, None::<Trouble>)),
            conditions: vec![
                Condition::Fault(Symptom::new(FaultKind::HealthCheck, SECRET.into())),
                Condition::NeedsReboot(Some(SECRET.into())),
                Condition::Differs(model::drift::Drift { named: vec![SECRET.into()], more: 0 }),
            ],
            ..MachineStatus::default()
        };
        let waiting =
            MachineStatus { config: ConfigProgress::Waits(SECRET.into()), ..MachineStatus::default() };
        let notices = vec![Notice { number: 1, age: 0, text: SECRET.into() }];
        let facts = Facts { machines: vec![machine, waiting], notices, ..Facts::default() }.for_everybody();
        assert!(!format!("{facts:?}").contains(SECRET), "{facts:?}");
        assert!(facts.machines[0].config.problem().is_some());
    }
}
