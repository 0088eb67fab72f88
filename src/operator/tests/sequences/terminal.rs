//! Sends a command through the product's [`plan`] and [`commit`], and returns the table that results.

use std::cell::Cell;
use std::rc::Rc;

use anyhow::Context;
use bootfabric_operator::author::{Approver, Author};
use bootfabric_operator::commit::{Approved, Target, commit};
use bootfabric_operator::plan::{Effect, Harm, Outcome, Question, plan};
use bootfabric_operator::policy::Policy;
use bootfabric_operator::publish::{Fabric, Publication, Published, Signer};
use bootfabric_operator::request::Request;
use bootfabric_operator::rollouts;
use bootfabric_operator::view::View;
use fabric::heads::Heads;
use rollout::operator::RolloutChange;

use crate::planted::{self, Planted};
use crate::requests;
use crate::steps::{CI, CONFIG, Command};
use crate::table::{Shared, Table};

/// The refusal of `rollout finish` in a script.
#[derive(Debug, thiserror::Error)]
#[error("it asks: {0}")]
pub struct Asks(String);

/// A command's surroundings.
pub struct Terminal<'a> {
    pub shared: &'a Shared,
    pub table: &'a Rc<Table>,
    /// The entries of `config log`, the newest first.
    pub log: &'a [Rc<Table>],
    pub view: &'a View<'a>,
    pub who: usize,
    pub planted: Option<Planted>,
}

/// A command that has succeeded. No computer has its table yet.
pub struct Done {
    pub after: Rc<Table>,
    /// The command's warnings.
    pub effects: Vec<Effect>,
    pub outcome: Outcome,
    /// What the command has signed.
    pub publication: Publication,
}

impl Done {
    /// Returns the `typed` command with the group that the product has chosen for it.
    pub fn resolved(&self, typed: &Command) -> Command {
        match (typed, &self.outcome) {
            (Command::PlainBack, Outcome::Changed(changed)) => Command::Back(changed[0].scope.to_string()),
            _ => typed.clone(),
        }
    }
}

impl Terminal<'_> {
    /// Carries out a `command` that the owner of the key has typed.
    pub fn run(&self, command: &Command, allowed: &[Harm]) -> anyhow::Result<Done> {
        if *command == Command::OldFinish {
            return self.finish_as_old_program();
        }
        planted::run(self, command, allowed)
    }

    /// As [`Self::run`], without a planted fault.
    pub fn run_faithfully(&self, command: &Command, allowed: &[Harm]) -> anyhow::Result<Done> {
        self.send(command, requests::of(self, command, allowed)?, Approver::Owner)
    }

    /// Carries out `command` as a proposal that `policy` judges.
    pub fn propose(&self, command: &Command, policy: Policy) -> anyhow::Result<Done> {
        let request = requests::proposed(requests::of(self, command, &[])?);
        self.send(command, request, Approver::Policy { proposer: "team".into(), policy: Box::new(policy) })
    }

    fn send(&self, command: &Command, request: Request, approver: Approver) -> anyhow::Result<Done> {
        if let Command::Set(files) | Command::Waves(files) = command {
            self.shared.note_files(files);
        }
        self.shared.is_next_build_slim.set(*command == Command::Build { is_slim: true });
        let key = Ok(self.shared.operators[self.who].clone());
        let author = Author { key, approver, command: command.name().into(), message: String::new() };
        let (plan, outcome) = plan(self.view, &author, request).result?;
        let node = Node { table: self.table, is_script: self.who == CI, delivered: Cell::default() };
        commit(&node, self.view, &author, &plan)?;
        if let (Command::Build { is_slim }, Outcome::Added { id, .. }) = (command, &outcome) {
            self.shared.note_build(*id, *is_slim);
        }
        let publication = node.delivered.take();
        let after = self.shared.publish(self.table, &publication);
        Ok(Done { after, effects: plan.effects().to_vec(), outcome, publication })
    }

    /// Finishes waves as any other rollout, which leaves their configuration inactive.
    pub fn finish_as_old_program(&self) -> anyhow::Result<Done> {
        let finished =
            self.table.fabric.waves().context("there are no waves")?.changed(RolloutChange::Finish)?;
        self.sign_without_plan(|signer| rollouts::sign(signer, &CONFIG.into(), &finished))
    }

    /// Signs heads as only an old program or a planted fault can.
    pub fn sign_without_plan(
        &self,
        sign: impl FnOnce(&mut Signer<'_>) -> anyhow::Result<()>,
    ) -> anyhow::Result<Done> {
        let mut signer = Signer::at(&self.table.fabric, &self.shared.operators[self.who], self.view.moment);
        sign(&mut signer)?;
        let after = self.shared.publish(self.table, &signer.publication);
        Ok(Done { after, effects: Vec::new(), outcome: Outcome::Plain, publication: signer.publication })
    }
}

/// The person or the script that answers questions, and the node that takes a change.
struct Node<'a> {
    table: &'a Table,
    /// A script has `--yes` for all commands but `rollout finish`.
    is_script: bool,
    delivered: Cell<Publication>,
}

impl Target for Node<'_> {
    fn ask(&self, question: &Question) -> anyhow::Result<()> {
        match question {
            Question::FinishAnyway(why) if self.is_script => Err(Asks(why.clone()).into()),
            _ => Ok(()),
        }
    }

    fn heads(&self) -> anyhow::Result<Heads> {
        Ok(self.table.heads().clone())
    }

    fn deliver(&self, _: &Fabric, change: Approved) -> anyhow::Result<Published> {
        self.delivered.set(change.into_publication());
        Ok(Published::default())
    }
}
