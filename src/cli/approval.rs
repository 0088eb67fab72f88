//! The approval that this process carries out, as the commands see it.
//!
//! `approve` runs a proposal's command in this process. A person or a policy judges each plan before it is
//! published, and each use of `power` before it switches.

use std::sync::OnceLock;

use anyhow::ensure;
use config::configuration::Configuration;
use fabric::trust::ConfigurationFiles;
use model::text::Printable;
use operator::decisions;
use operator::plan::Plan;
use operator::policy::{Policy, Right};
use operator::publish::Fabric;

use super::output::confirm;

static CURRENT: OnceLock<Approval> = OnceLock::new();

/// A proposal that is being approved.
#[derive(Debug)]
pub(super) struct Approval {
    /// The name in the policy. Without a policy, what the proposer calls itself.
    pub(super) proposer: String,
    pub(super) policy: Option<Policy>,
    /// The proposed configuration, without its secrets.
    pub(super) files: Option<ConfigurationFiles>,
    /// The person's answer. It also holds for what the command signs later, such as the end of its waves.
    pub(super) answer: OnceLock<bool>,
}

/// Returns the approval that this process carries out, if any.
pub(super) fn current() -> Option<&'static Approval> {
    CURRENT.get()
}

/// Returns its policy, if it has one.
pub(super) fn policy() -> Option<&'static Policy> {
    current()?.policy.as_ref()
}

impl Approval {
    /// Makes it the approval of this process.
    pub(super) fn begin(self) {
        CURRENT.get_or_init(|| self);
    }

    /// Asks the person about a `plan` for `fabric`.
    pub(super) fn confirm_plan(&self, fabric: &Fabric, plan: &Plan) -> anyhow::Result<()> {
        if plan.publication().heads.is_empty() {
            return Ok(());
        }
        let what = decisions::describe(plan.publication(), fabric);
        if !what.is_empty() {
            eprintln!("Effect: {}", Printable::line(&what));
        }
        self.ask()
    }

    /// Lets the policy judge the switching of `machines`, or asks the person. `what` describes it.
    pub(super) fn check_power(
        &self,
        configuration: &Configuration,
        machines: &[String],
        what: &str,
    ) -> anyhow::Result<()> {
        if let Some(policy) = &self.policy {
            policy.check_right(Right::Power)?;
            return policy.check_machines(configuration, machines.iter().map(String::as_str));
        }
        eprintln!("Effect: {what}");
        self.ask()
    }

    fn ask(&self) -> anyhow::Result<()> {
        let answer = match self.answer.get() {
            Some(answer) => *answer,
            None => confirm("Approve it?")?,
        };
        ensure!(*self.answer.get_or_init(|| answer), "nothing was changed");
        Ok(())
    }
}
