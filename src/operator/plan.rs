//! Computes what a command would sign, and what that does to machines.
//!
//! [`plan`] is a function of a [`View`] and a [`Request`]. It publishes nothing, prints nothing and reads no clock.
//! Only it makes a [`Plan`], and every plan has compared the [cold start](crate::cold_start) before and after its heads.
//!
//! | module | plans |
//! |---|---|
//! | [`set_config`], `configure` | `config set`, `config undo`: the rules, and the heads |
//! | [`succession`] | the marks and rollouts of what a configuration renames or replaces |
//! | `waves` | the rollout of `config set --waves`, and what ends it |
//! | [`images`], [`retire`] | new versions, `image release`, `image rm`; `image keep` |
//! | [`rollouts`], [`participants`], [`restart`] | `rollout start`, `back`, `finish`, `hold`, `resume`, `skip` |
//! | [`reboot`] | `reboot` |
//! | [`upgrade`] | `upgrade`, and the way back from it |
//! | [`boots`] | `mark`, `power`, `boot once`, `boot cancel` |
//! | [`simple`] | `conflict keep`, `dhcp` |
//! | [`members`] | `member admit`, `member revoke` |
//! | [`replace`] | `config replace` |
//! | [`known`] | the unlisted machines that these commands accept |
//! | [`keys`], [`secure_boot`], [`archive`] | `key`, `secure-boot`, and the archives of old heads |
//! | `effects`, `caution`, `old_programs`, [`families`], [`owners`] | for all of them: what gets worse, and which of that is refused |

pub mod admission;
pub mod archive;
pub mod boots;
mod caution;
mod configure;
mod effects;
pub mod families;
pub mod images;
pub mod keys;
pub mod known;
pub mod members;
mod note;
mod old_programs;
mod outcome;
pub mod owners;
pub mod participants;
mod question;
pub mod reboot;
pub mod replace;
pub mod restart;
pub mod retire;
pub mod rollouts;
pub mod rules;
pub mod secure_boot;
pub mod set_config;
pub mod simple;
pub mod succession;
#[cfg(test)]
mod tests;
pub mod upgrade;
mod waves;

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use config::configuration::Configuration;
use fabric::id::ObjectId;
use fabric::trust::Operator;
use model::builds;
use model::decision::Decision;

pub use self::caution::Caution;
pub use self::configure::{is_in_force, matches_list};
pub use self::effects::{Effect, Regression, Unchecked};
pub use self::note::Note;
pub use self::outcome::Outcome;
pub use self::question::{Asked, Question};
use crate::author::Author;
use crate::cold_start::ColdStart;
pub use crate::names::{Names, list};
use crate::publish::{Publication, Signer};
pub use crate::request::Harm;
use crate::request::Request;
use crate::rollouts::Choices;
use crate::view::{ClusterView, View};

/// The answer to a request.
#[derive(Debug)]
pub struct Planned {
    /// What the operator should know, also if the request is refused.
    pub notes: Vec<Note>,
    /// The plan and the details that the command reports, or why the request is refused.
    pub result: anyhow::Result<(Plan, Outcome)>,
}

/// Turns a `request` of `author` into a plan, or refuses it.
#[must_use]
pub fn plan(view: &View<'_>, author: &Author, request: Request) -> Planned {
    let mut planner = Planner { view, author, notes: Vec::new() };
    let concerns_old_programs = old_programs::concerns(&request);
    let mut result = planner.plan(request);
    if concerns_old_programs
        && let Ok((plan, outcome)) = &result
        && let Err(refusal) = old_programs::check(view, plan, outcome)
    {
        result = Err(refusal);
    }
    if let Ok((plan, _)) = &result
        && let Err(refusal) = old_programs::check_vouchers(view, plan)
    {
        result = Err(refusal);
    }
    if let (Err(error), Ok((plan, _))) = (view.choices(), &result)
        && concerns_booting(&plan.publication)
    {
        planner.note(Unchecked(format!("{error:#}")));
    }
    Planned { notes: planner.notes, result }
}

/// A plan and the details that the command reports, or why the request is refused.
type Decided = anyhow::Result<(Plan, Outcome)>;

/// What the rules of a request read, and the notes that they have made so far.
struct Planner<'a> {
    view: &'a View<'a>,
    author: &'a Author,
    notes: Vec<Note>,
}

impl<'a> Planner<'a> {
    fn plan(&mut self, mut request: Request) -> Decided {
        if let Some(policy) = self.author.policy() {
            policy.check_request(&request, &self.author.command)?;
            policy.complete(&mut request);
        }
        match request {
            Request::SetConfig(request) => set_config::set(self, *request),
            Request::ReplaceMachine(request) => replace::replace(self, *request),
            Request::UndoConfig(request) => set_config::undo::undo(self, &request),

            Request::AddVersion(request) => images::add(self, *request),
            Request::Release { selector, for_all, accepts_new_ids, allowed } => {
                images::release(self, &selector, for_all, accepts_new_ids, &allowed)
            }
            Request::RemoveVersions { selector, force } => images::remove(self, &selector, force),
            Request::KeepVersions { rule, image } => retire::keep(self, rule, image.as_deref()),
            Request::RetireVersions => retire::after_build(self),
            Request::Archive => archive::archive(self),

            Request::StartRollout(request) => rollouts::start::start(self, &request),
            Request::Reboot(request) => reboot::reboot(self, &request),
            Request::Upgrade(request) => upgrade::upgrade(self, &request),
            Request::Close(request) => admission::close(self, &request),
            Request::TakeBack { group, health, allowed, waits } => {
                rollouts::take_back(self, group.as_deref(), health.as_deref(), &allowed, waits)
            }
            Request::Hold { group } => rollouts::hold(self, group.as_deref()),
            Request::Resume { group, allowed } => rollouts::resume(self, group.as_deref(), &allowed),
            Request::Skip { group, machines } => rollouts::skip(self, group.as_deref(), &machines),
            Request::Finish { group, allowed } => rollouts::finish(self, group.as_deref(), &allowed),
            Request::Complete { id, allowed } => rollouts::complete(self, id, &allowed),

            Request::Mark { range, kind, reason } => boots::mark(self, &range, kind, reason),
            Request::Power(request) => boots::power(self, &request),
            Request::RecordPower { machines, kind, reason } => {
                boots::record_power(self, &machines, kind, &reason)
            }
            Request::BootOnce { image, range, cycle } => boots::boot_once(self, &image, &range, cycle),
            Request::CancelBoot { range } => boots::cancel(self, &range),
            Request::LeaveRollouts { machines } => boots::leave_rollouts(self, &machines),
            Request::RejoinRollouts { machines } => boots::rejoin_rollouts(self, &machines),

            Request::KeepChange { id, allowed } => simple::keep_change(self, &id, &allowed),
            Request::StopDhcp => simple::stop_dhcp(self),
            Request::ResumeDhcp => simple::resume_dhcp(self),

            Request::Admit { machine, name, replace } => {
                members::admit(self, machine.as_deref(), name.as_deref(), replace)
            }
            Request::EncryptAgain => set_config::encryption::again(self),
            Request::RevokeMember { member } => members::revoke(self, &member),
            Request::KeepIdentity(when) => members::keep_identity(self, when),
            Request::RecordRevoked(nodes) => members::record_revoked(self, nodes),
            Request::AdmitSuccessor { machine, node } => members::admit_successor(self, &machine, node),

            Request::AddKey { root, name, key } => keys::add(self, &root, &name, key),
            Request::ListKeys { root, keys } => keys::list(self, &root, &keys),
            Request::RevokeKey { root, key } => keys::revoke(self, &root, &key),
            Request::ExpelComputers { root, members } => keys::expel(self, &root, &members),

            Request::EnableSecureBoot(certificate) => secure_boot::enable(self, certificate),
            Request::DisableSecureBoot => secure_boot::disable(self),
            Request::RevokeSigned { label, updates } => secure_boot::revoke(self, &label, &updates),
        }
    }

    fn note(&mut self, note: impl Into<Note>) {
        self.notes.push(note.into());
    }

    fn note_all<T: Into<Note>>(&mut self, notes: impl IntoIterator<Item = T>) {
        self.notes.extend(notes.into_iter().map(Into::into));
    }

    fn key(&self) -> anyhow::Result<&'a Operator> {
        self.author.key()
    }

    fn signer(&self) -> anyhow::Result<Signer<'a>> {
        Ok(self.view.signer(self.key()?))
    }
}

/// Why there is no plan, for the reasons that scripts tell apart.
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    /// The change would do a harm that nobody has allowed.
    #[error("{text}")]
    Harm {
        /// The harms.
        harms: BTreeSet<Harm>,
        /// What would happen, and the option that allows it.
        text: String,
    },
    /// The plan needs what the node's peers know.
    #[error("{0}")]
    CutOff(String),
    /// The plan needs a node.
    #[error("{0}")]
    NoNode(String),
    /// No rollout fits the request.
    #[error("there is no such rollout: `bootfabric rollout status` lists them")]
    NoRollout,
    /// The request was made for a state that is not the latest one.
    #[error("{0}")]
    Outdated(String),
    /// The files of a configuration have these errors.
    #[error("{0}")]
    InvalidConfiguration(String),
}

impl Refused {
    /// Returns the refusal of a node that is cut off. `consequence` says what is unknown, and `remedy` may add a sentence.
    fn cut_off(consequence: &str, remedy: &str) -> Self {
        Self::CutOff(format!(
            "this computer's node does not reach its peers, so {consequence}, and nothing was changed: check its \
             link, and try again{remedy}"
        ))
    }
}

/// Refuses a plan that must know which machines run, if the node is cut off.
fn require_contact(view: &View<'_>, remedy: &str) -> Result<(), Refused> {
    if view.cluster_view == ClusterView::CutOff {
        Err(Refused::cut_off("it is unknown which machines run", remedy))
    } else {
        Ok(())
    }
}

/// What [`commit`](crate::commit::commit) does with a plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CommitAction {
    /// Nothing: the request is fulfilled already, or is a dry run.
    Nothing,
    /// Gets the plan approved, logs it and publishes it.
    Decision,
    /// Like `Decision`, but without a log entry: the root key has signed, and this computer's own key may be revoked.
    Unlogged,
    /// Logs and publishes the plan without an approval: it follows from a rule that operators have signed.
    Rule,
    /// Gets approval for switching the power of these machines.
    Switching(Vec<String>),
}

/// Signed heads that are not published yet, with their effects.
#[derive(Debug)]
pub struct Plan {
    publication: Publication,
    pub(crate) commit_action: CommitAction,
    pub(crate) effects: Vec<Effect>,
    cautions: Vec<Caution>,
    pub(crate) questions: Vec<Question>,
    /// What the operator should know once it is published.
    epilogue: Vec<Note>,
    /// What will be in force. `None` if the change does not concern booting, or if the configuration cannot be read.
    pub(crate) after: Option<Choices<'static>>,
}

impl Plan {
    /// Returns what gets worse for machines.
    #[must_use]
    pub fn effects(&self) -> &[Effect] {
        &self.effects
    }

    /// Returns what the operator should know once it is published.
    #[must_use]
    pub fn epilogue(&self) -> &[Note] {
        &self.epilogue
    }

    /// Returns what only some firmware would refuse once the plan is published.
    #[must_use]
    pub fn cautions(&self) -> &[Caution] {
        &self.cautions
    }

    /// Returns the signed heads.
    pub(crate) fn publication(&self) -> &Publication {
        &self.publication
    }

    /// Returns the plan for a `publication`, which leads to `after`.
    fn of(view: &View<'_>, publication: Publication, after: Option<Choices<'static>>) -> Self {
        let mut plan = Self { publication, commit_action: CommitAction::Decision, after, ..Self::nothing() };
        if let Some(after) = &plan.after {
            plan.effects = effects::compare(view, after);
            plan.cautions = caution::compare(view, after, &plan.publication);
        }
        plan
    }

    /// Returns the plan that signs nothing.
    fn nothing() -> Self {
        Self {
            publication: Publication::default(),
            commit_action: CommitAction::Nothing,
            effects: Vec::new(),
            cautions: Vec::new(),
            questions: Vec::new(),
            epilogue: Vec::new(),
            after: None,
        }
    }

    /// Returns the plan for what `signer` has signed. Fails with [`Refused::Harm`] for a harm that is not `allowed`.
    fn new(view: &View<'_>, signer: Signer<'_>, allowed: &[Harm]) -> anyhow::Result<Self> {
        Self::with(view, signer, None, allowed)
    }

    /// Returns the plan for `publication`, and refuses no harm: the command's effects are intended.
    fn on_purpose(view: &View<'_>, publication: Publication) -> Self {
        let mut after = None;
        if concerns_booting(&publication) {
            after = Choices::after(view.fabric, view.choices().ok(), &publication, None).ok();
        }
        Self::of(view, publication, after)
    }

    /// Refuses each harm that is not `allowed`.
    fn checked(self, allowed: &[Harm]) -> anyhow::Result<Self> {
        effects::refuse(&self.effects, allowed)?;
        Ok(self)
    }

    fn with_commit_action(self, commit_action: CommitAction) -> Self {
        Self { commit_action, ..self }
    }

    /// Returns this plan, with nothing to commit if it has no heads.
    fn unless_empty(self) -> Self {
        if self.publication.heads.is_empty() { self.with_commit_action(CommitAction::Nothing) } else { self }
    }

    fn asking(mut self, questions: impl IntoIterator<Item = Question>) -> Self {
        self.questions.extend(questions);
        self
    }

    fn ending_with<T: Into<Note>>(mut self, notes: impl IntoIterator<Item = T>) -> Self {
        self.epilogue.extend(notes.into_iter().map(Into::into));
        self
    }

    /// As [`Self::new`]. `next` is the new configuration, if there is one.
    fn with(
        view: &View<'_>,
        signer: Signer<'_>,
        next: Option<Arc<Configuration>>,
        allowed: &[Harm],
    ) -> anyhow::Result<Self> {
        Self::forced(view, signer, next)?.checked(allowed)
    }

    /// As [`Self::with`], and refuses nothing.
    fn forced(
        view: &View<'_>,
        mut signer: Signer<'_>,
        next: Option<Arc<Configuration>>,
    ) -> anyhow::Result<Self> {
        // A release must stay possible while the configuration is damaged.
        let after = Choices::after(view.fabric, view.choices().ok(), &signer.publication, next).ok();
        if let Some(after) = &after {
            claim_versions(view, after, &mut signer)?;
        }
        Ok(Self::of(view, signer.publication, after))
    }
}

fn concerns_booting(publication: &Publication) -> bool {
    publication.read().any(|dated| decides_boots(Decision::of(&dated.head)))
}

fn decides_boots(decision: Decision<'_>) -> bool {
    match decision {
        Decision::Config
        | Decision::Version { .. }
        | Decision::Released { .. }
        | Decision::Foreign(_)
        | Decision::Rollout(_)
        | Decision::Member(_)
        | Decision::Admission(_)
        | Decision::Order(_)
        | Decision::Accepted(_)
        | Decision::SecureBoot(_)
        | Decision::DhcpStop
        | Decision::RevokedKey(_)
        | Decision::Unknown(_) => true,
        Decision::Retention(_)
        | Decision::Mark(_)
        | Decision::RevokedNode(_)
        | Decision::DhcpResume
        | Decision::Key { .. }
        | Decision::Log(_)
        | Decision::Archive(_)
        | Decision::Policy(_)
        | Decision::SignedImage(_)
        | Decision::ImageSigner(_)
        | Decision::FirmwareRevocation(_) => false,
    }
}

/// Re-signs each version that the change brings into use.
///
/// A removal of that version which this computer has not seen then loses, and is reported as a conflict.
/// This holds for every command that brings a version into use.
fn claim_versions(view: &View<'_>, after: &Choices<'_>, signer: &mut Signer<'_>) -> anyhow::Result<()> {
    let now = view.moment.seconds;
    let before = view.choices().map_or_default(|before| ColdStart::of(before).needs(now));
    let mut needs = ColdStart::of(after).needs(now);
    needs.retain(|need| need.why.is_use() && !before.iter().any(|known| known.is_same_choice(need)));
    let claimed: HashSet<ObjectId> = needs.iter().map(|need| need.release).collect();
    let heads = &view.fabric.heads;
    for (known, release, _) in builds::with_prefix(heads, "version/") {
        // Both builds of a name in conflict stay anyway.
        if claimed.contains(&release) && heads.lost_of(&known.head.name).is_empty() {
            signer.use_version(&known.head.name)?;
        }
    }
    Ok(())
}
