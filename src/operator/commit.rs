//! The only way to apply a [`Plan`] to a fabric: asks its questions, gets its approval, logs it, and publishes it.
//!
//! A node takes only what is [`Approved`], and only [`commit`] makes such a value.

use config::configuration::names::fold;
use fabric::heads::Heads;
use serde::{Deserialize, Serialize};

use crate::author::{Approver, Author};
use crate::plan::{CommitAction, Plan, Question, Refused};
use crate::publish::{Fabric, Publication, Published};
use crate::view::View;
use crate::{decisions, judge};

/// Signed heads that have passed [`commit`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Approved(Publication);

impl Approved {
    /// Returns the heads, to store them.
    #[must_use]
    pub fn into_publication(self) -> Publication {
        self.0
    }
}

/// The operator's terminal, and the node or the store that takes a change.
pub trait Target {
    /// Puts a `question` to the operator.
    ///
    /// # Errors
    /// Unless the answer is yes.
    fn ask(&self, question: &Question) -> anyhow::Result<()>;

    /// Returns the heads as they are now.
    ///
    /// # Errors
    /// If they cannot be read.
    fn heads(&self) -> anyhow::Result<Heads>;

    /// Puts `change`, which was planned for `fabric`, in force.
    ///
    /// # Errors
    /// If the node or the store refuses it.
    fn deliver(&self, fabric: &Fabric, change: Approved) -> anyhow::Result<Published>;
}

/// Publishes a `plan` that was made for `view`, if the approver of `author` agrees. Returns `None` if it signs nothing.
///
/// # Errors
/// If a person says no, the policy forbids it, another operator was quicker, or the delivery fails.
pub fn commit(
    target: &dyn Target,
    view: &View<'_>,
    author: &Author,
    plan: &Plan,
) -> anyhow::Result<Option<Published>> {
    for question in &plan.questions {
        target.ask(question)?;
    }
    match &plan.commit_action {
        CommitAction::Nothing => return Ok(None),
        CommitAction::Switching(machines) => {
            return approve_switching(target, view, author, machines).map(|()| None);
        }
        CommitAction::Decision | CommitAction::Unlogged => approve(target, view, author, plan)?,
        CommitAction::Rule => {}
    }

    let fabric = view.fabric;
    let mut publication = plan.publication().clone();
    publication.check_conflicts(fabric, &target.heads()?)?;
    if plan.commit_action != CommitAction::Unlogged {
        decisions::record(&mut publication, fabric, author, view.moment)?;
    }
    match target.deliver(fabric, Approved(publication)) {
        Ok(published) => Ok(Some(published)),
        // A node's answer is only a text. A command that is outdated now gets an error of that kind.
        Err(error) => match plan.publication().check_conflicts(fabric, &target.heads()?) {
            Ok(()) => Err(error),
            Err(_) => Err(Refused::Outdated(format!("{error:#}")).into()),
        },
    }
}

fn approve(target: &dyn Target, view: &View<'_>, author: &Author, plan: &Plan) -> anyhow::Result<()> {
    match &author.approver {
        Approver::Owner => Ok(()),
        Approver::Person { .. } if plan.publication().heads.is_empty() => Ok(()),
        Approver::Person { .. } => {
            target.ask(&Question::Approve(decisions::describe(plan.publication(), view.fabric)))
        }
        Approver::Policy { policy, .. } => judge::check_plan(policy, view, author.key()?, plan),
    }
}

/// Gets the approval for switching the power of `machines`.
fn approve_switching(
    target: &dyn Target,
    view: &View<'_>,
    author: &Author,
    machines: &[String],
) -> anyhow::Result<()> {
    let names = machines.iter().map(String::as_str);
    match &author.approver {
        Approver::Owner => Ok(()),
        Approver::Person { .. } => {
            target.ask(&Question::Approve(format!("{} for {}", author.command, fold(names))))
        }
        Approver::Policy { policy, .. } => policy.check_switching(view.configuration()?, names),
    }
}
