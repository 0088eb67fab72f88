//! Executes a [`Request`]: collects the fabric's state, prints the plan's notes, asks for confirmation, and commits.
//!
//! No rule is here. `operator::plan` decides, and `operator::commit` publishes.
//!
//! A *plan* is the change that a request leads to. The `present` function of each command commits it, and prints the outcome.
//! The *reach* of a change is how many machines have received it.

mod delivery;
mod lookups;
mod reach;
mod view;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::fs::File;
use std::time::Duration;

use anyhow::ensure;
use model::text::Printable;
use node::peers::publish::Contact;
use operator::author::{Approver, Author};
use operator::commit::commit;
use operator::plan::{self, Asked, Note, Outcome, Plan, Planned, Question, archive, set_config};
use operator::publish::{Fabric, Published, now};
use operator::request::Request;
use operator::view::View;

use self::reach::Delivery;
use crate::cli::config::Roots;
use crate::cli::output::{confirm, has_terminal};
use crate::cli::rollout::commands::check_syntax;
use crate::cli::secret_command::SecretArgs;
use crate::cli::target::{TargetArgs, warn_of_conflicts};
use crate::cli::{boot, config, conflict, dhcp, image, invocation, mark, member, power, rollout};

/// Timeout for the node to fetch what its peers know. The node's own timeout is shorter.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// One command that signs, from its first look at the fabric to its last change.
pub(super) struct Session {
    pub(super) target: TargetArgs,
    pub(super) author: Author,
    /// The roots that the command has opened.
    pub(super) roots: Roots,
    pub(super) secrets: SecretArgs,
    /// Whether the command has `--yes`, or stands for a proposal, whose approval takes the place of its questions.
    yes: bool,
    /// Whether a person has approved the proposal.
    is_approved: Cell<bool>,
    /// Whether the node had caught up when the command began; holds `None` if the node gave no answer.
    contact: RefCell<OnceCell<Option<Contact>>>,
    /// What became of the command's last change.
    delivery: RefCell<Option<Delivery>>,
    /// The warnings that the command has printed.
    warned: RefCell<BTreeSet<String>>,
    /// The proposer's lock, held from a plan to its commit if a policy approves.
    /// Two proposals at once could each stay within the policy's limits, and exceed them together.
    turn: RefCell<Option<File>>,
}

impl Session {
    /// Begins the command that the owner of this computer's key has typed.
    pub(super) fn new(target: &TargetArgs, yes: bool) -> Self {
        let typed = invocation::current();
        let author = Author {
            key: target.home().and_then(|home| home.operator()),
            approver: Approver::Owner,
            command: typed.command.clone(),
            message: typed.message.clone(),
        };
        Self {
            target: target.clone(),
            author,
            roots: Roots::default(),
            secrets: SecretArgs::default(),
            yes,
            is_approved: Cell::new(false),
            contact: RefCell::default(),
            delivery: RefCell::default(),
            warned: RefCell::default(),
            turn: RefCell::default(),
        }
    }

    /// Begins the command of a proposal. `is_approved` says that `approve` has `--yes`.
    pub(super) fn of_proposal(target: &TargetArgs, author: Author, is_approved: bool) -> Self {
        Self { author, is_approved: Cell::new(is_approved), ..Self::new(target, true) }
    }

    /// Lets the secrets of a configuration come from `secrets`.
    pub(super) fn with_secrets(self, secrets: &SecretArgs) -> Self {
        Self { secrets: secrets.of(&self.target), ..self }
    }

    /// Ends the command, and returns its author. The proposer's next command may then begin.
    pub(super) fn end(self) -> Author {
        self.author
    }

    pub(super) fn wants_json(&self) -> bool {
        self.target.common.json
    }

    /// Whether the command describes a change in words. A proposer's `--json` hides nothing from the person who approves.
    pub(super) fn describes_changes(&self) -> bool {
        !self.wants_json() || matches!(self.author.approver, Approver::Person { .. })
    }

    /// Whether the command has published anything.
    pub(super) fn has_published(&self) -> bool {
        self.delivery.borrow().is_some()
    }

    /// Reads the fabric as it is now. The first time, the node fetches what its peers know.
    pub(super) fn open(&self) -> anyhow::Result<Fabric> {
        self.target.open_after(|| {
            let catch_up = node::control::Request::CatchUp;
            self.contact
                .borrow()
                .get_or_init(|| self.target.node.ask(&catch_up, Some(CATCH_UP_TIMEOUT)).ok());
        })
    }

    /// Makes the node fetch what its peers know again, when the fabric is read next.
    pub(super) fn catch_up_again(&self) {
        self.contact.take();
    }

    /// Carries out the `request` of a whole command, and prints its result.
    pub(super) fn run(&self, request: Request) -> anyhow::Result<()> {
        for (option, command) in request.commands().named() {
            check_syntax(&format!("--{option}"), command)?;
        }
        self.plan(request, |pending, outcome| match outcome {
            Outcome::Configured(configured) => config::present(&pending, *configured),
            Outcome::Released(versions) => image::release::present(&pending, &versions),
            Outcome::Removed(versions) => image::remove::present(&pending, &versions),
            Outcome::Retired(retired) => image::keep::present(&pending, &retired),
            Outcome::Started(started) => rollout::sign::present_start(&pending, &started),
            Outcome::Rebooting(rebooting) => rollout::reboot::present(&pending, &rebooting),
            Outcome::Changed(changed) => rollout::sign::present_changes(&pending, &changed),
            Outcome::Marked { machines, kind, reason } => {
                mark::present(&pending, &machines, kind, reason.as_deref())
            }
            Outcome::Switching(switching) => power::present(&pending, switching),
            Outcome::Ordered(ordered) => boot::present_once(&pending, &ordered),
            Outcome::Cancelled(machines) => boot::present_cancel(&pending, &machines),
            Outcome::KeptChange(kept) => conflict::present(&pending, &kept),
            Outcome::Dhcp(change) => dhcp::present(&pending, change),
            Outcome::Admitted(admitted) => member::present_admission(&pending, *admitted),
            Outcome::Accepted(mac) => member::present_acceptance(&pending, mac),
            Outcome::Revoked(revoked) => member::present_revocation(&pending, revoked),
            Outcome::KeptIdentity { when, is_new } => member::present_identity(&pending, when, is_new),
            Outcome::Added { .. }
            | Outcome::Upgrading(_)
            | Outcome::Closed(_)
            | Outcome::Replaced(_)
            | Outcome::RevokedKey(_)
            | Outcome::Plain => pending.commit().map(drop),
        })
    }

    /// Carries out a `request` that is one step of a command, and says how many machines it reached.
    pub(super) fn sign(&self, request: Request) -> anyhow::Result<Outcome> {
        self.plan(request, |pending, outcome| pending.commit().map(|_| outcome))
    }

    /// As [`Self::sign`], without saying how many machines it reached.
    pub(super) fn sign_quietly(&self, request: Request) -> anyhow::Result<Outcome> {
        self.plan(request, |pending, outcome| pending.commit_quietly().map(|_| outcome))
    }

    /// Plans `request`, prints the plan's notes, and passes the plan to `then`, which may commit it.
    pub(super) fn plan<T>(
        &self,
        request: Request,
        then: impl FnOnce(Pending<'_>, Outcome) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        if let Approver::Policy { proposer, .. } = &self.author.approver
            && self.turn.borrow().is_none()
        {
            self.turn.replace(Some(self.target.home()?.lock_proposer(proposer)?));
        }
        let result = self.open().and_then(|fabric| {
            let view = self.view(&fabric, request.node_requirement())?;
            let Planned { notes, result } = plan::plan(&view, &self.author, request);
            self.print_notes(&notes)?;
            let (plan, outcome) = result?;
            then(Pending { session: self, view: &view, plan }, outcome)
        });
        self.turn.take();
        result
    }

    fn print_notes(&self, notes: &[Note]) -> anyhow::Result<()> {
        for note in notes {
            match note {
                Note::Config(set_config::Note::Changes(_) | set_config::Note::Returning(..))
                    if !self.describes_changes() => {}
                Note::Config(set_config::Note::Changes(changes)) => config::print_changes(self, changes)?,
                note => eprintln!("{}", Printable::lines(&note.to_string())),
            }
        }
        Ok(())
    }

    /// Prints those of the `warnings` that the command has not printed yet.
    fn warn_once(&self, warnings: impl IntoIterator<Item = String>) {
        for warning in warnings {
            if self.warned.borrow_mut().insert(warning.clone()) {
                eprintln!("Warning: {}", Printable::line(&warning));
            }
        }
    }

    /// Puts `question` to the person at the terminal, unless the command has an answer already.
    fn answer(&self, question: &Question) -> anyhow::Result<()> {
        if let Some(warning) = question.warning() {
            eprintln!("{}", Printable::lines(&warning));
        }
        let asks = match question.asked() {
            Asked::UnlessYes => !self.yes,
            Asked::AtTerminal => !self.yes && has_terminal(),
            Asked::AtTerminalDespiteYes => !self.yes || has_terminal(),
            Asked::OfApprover => !self.is_approved.get(),
        };
        if !asks {
            return Ok(());
        }
        if let Some(context) = question.context() {
            eprintln!("{}", Printable::lines(&context));
        }
        ensure!(confirm(&Printable::lines(&question.text()).to_string())?, "nothing was changed");
        if question.asked() == Asked::OfApprover {
            self.is_approved.set(true);
        }
        Ok(())
    }

    /// Cleans up after a change: warns of conflicts, updates `fabric.toml`, and archives old heads.
    fn tidy(&self) {
        let Ok(changed) = self.open() else { return };
        warn_of_conflicts(&changed);
        self.target.describe(&changed);
        if let Err(error) = self.archive(&changed) {
            eprintln!(
                "Warning: the change is made, but the names of old versions are not archived: {error:#}"
            );
        }
    }

    fn archive(&self, fabric: &Fabric) -> anyhow::Result<()> {
        if !archive::is_due(fabric, now())? {
            return Ok(());
        }
        self.plan(Request::Archive, |pending, _| pending.publish().map(drop))
    }
}

/// A plan that is not published yet.
pub(super) struct Pending<'a> {
    pub(super) session: &'a Session,
    view: &'a View<'a>,
    plan: Plan,
}

impl Pending<'_> {
    /// Returns the fabric as the plan has seen it.
    pub(super) fn fabric(&self) -> &Fabric {
        self.view.fabric
    }

    /// Publishes the plan, and says how many machines it reached. Returns `None` if it signs nothing.
    pub(super) fn commit(&self) -> anyhow::Result<Option<Published>> {
        self.commit_then(Session::report_reach)
    }

    /// As [`Self::commit`], without saying how many machines it reached.
    pub(super) fn commit_quietly(&self) -> anyhow::Result<Option<Published>> {
        self.commit_then(|_| ())
    }

    /// As [`Self::commit`], and lets `report` say how many machines it reached.
    pub(super) fn commit_then(&self, report: impl FnOnce(&Session)) -> anyhow::Result<Option<Published>> {
        let Self { session, plan, .. } = self;
        session.warn_once(plan.cautions().iter().map(ToString::to_string));
        session.warn_once(plan.effects().iter().map(|effect| format!("{effect}.")));
        let published = self.publish()?;
        if published.is_some() {
            session.tidy();
            report(session);
        }
        session.print_notes(plan.epilogue())?;
        Ok(published)
    }

    fn publish(&self) -> anyhow::Result<Option<Published>> {
        let published = commit(self.session, self.view, &self.session.author, &self.plan);
        self.session.turn.take();
        published
    }
}
