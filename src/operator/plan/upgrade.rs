//! The plan of `upgrade`: each request signs the next step, so the command can end at any moment and run again.
//!
//! `upgrade` builds each version again with a new `bootfabric` program in its first stage. The steps are:
//!
//! 1. Each new build becomes a [twin](model::builds::Twin) of its version: a second, hidden build that no decision names.
//! 2. Trial rollouts reboot one machine of each architecture into the twins, and the machines whose nodes cannot hand over.
//! 3. One change switches the versions to the new builds, and starts the handover of all other nodes.
//!
//! `docs/internals/upgrade.md` has the reasons.

mod canary;
mod fleet;
mod handover;
mod switch;

use anyhow::{bail, ensure};
use derive_more::Display;
use model::builds::{self, Twin};
use model::version::VOUCHER_EDITION;
use rollout::operator::RolloutChange;
use rollout::status::{RolloutMachine, RolloutStatus, RolloutVerdict};
use rollout::{Action, Rollout, State};

pub(super) use self::canary::{abandon, back as trial_back};
use self::fleet::Fleet;
pub(super) use self::handover::take_back;
use self::switch::{Drafts, Switch};
use crate::machines::{Stage, names};
use crate::plan::known::{Since, accept_running};
use crate::plan::old_programs::older_than;
use crate::plan::rollouts::is_unfinished;
use crate::plan::{
    CommitAction, Decided, Names, Outcome, Plan, Planner, Question, Refused, Regression, list,
};
use crate::publish::Signer;
use crate::request::{Harm, Upgrade};
use crate::view::{ClusterView, View};

/// A note about an upgrade.
#[derive(Debug, Clone, Display)]
#[expect(missing_docs, reason = "the text of each note describes it")]
pub enum Note {
    #[display("note: {_0} get the new program at their next boot, because {_1}")]
    AtNextBoot(Names, &'static str),
    #[display("Warning: no running machine tries the new first stage for {_0} before all get it")]
    Unproven(String),
    #[display("Warning: {_0} also reboot into another version, which their configuration gives them already")]
    BootOtherVersion(Names),
    #[display(
        "Warning: this replaces an unfinished upgrade to another program. To continue that one, repeat its options"
    )]
    ReplacesTrial,
}

/// A step of an upgrade, and all that is left to do.
#[derive(Debug, Default)]
pub struct Upgrading {
    /// The versions that get the program, as `NAME@VERSION`.
    pub versions: Vec<String>,
    /// The machines that reboot to prove a first stage.
    pub canaries: Names,
    /// The machines that reboot because their nodes cannot hand over.
    pub old_nodes: Names,
    /// The machines whose nodes hand over.
    pub handovers: Names,
    /// The machines that keep an earlier program, although they were skipped or have had their turn.
    pub behind: Names,
    /// The rollout that the command waits for before its next request; `None` after the last step.
    pub rollout: Option<Rollout>,
}

impl Upgrading {
    /// Whether there is nothing to do.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.versions.is_empty() && self.rollout.is_none()
    }

    /// Returns the machines that reboot.
    pub fn reboots(&self) -> impl Iterator<Item = &str> {
        self.canaries.iter().chain(self.old_nodes.iter())
    }

    /// Whether the operator has confirmed an earlier step of the `request`, which named each of these reboots.
    #[must_use]
    pub fn is_confirmed(&self, request: &Upgrade) -> bool {
        request.confirmed.as_ref().is_some_and(|names| self.reboots().all(|name| names.contains(name)))
    }
}

/// Plans the next step of `upgrade`.
pub(super) fn upgrade(planner: &mut Planner<'_>, request: &Upgrade) -> Decided {
    let view = planner.view;
    let mut signer = planner.signer()?;
    let switches = switch::to_new_builds(&mut signer, &request.builds)?;
    let fleet = Fleet::of(view, &switches, &request.without_further_turn);
    let under_way = view.rollouts.iter().find(|known| is_under_way(known));
    // The machine of a trial may be rebooting, so leave the checks to the next request.
    let is_in_trial = under_way.is_some_and(|known| known.rollout.is_program_trial());
    let mut trials = Vec::new();
    if !is_in_trial && (!switches.is_empty() || !fleet.outdated.is_empty()) {
        check(view, request, &switches, &fleet)?;
        trials = canary::plan(view, request, &switches, &fleet)?;
    }
    let mut upgrading = fleet.describe(&switches, &trials);
    refuse_ending_jobs(request, &upgrading.old_nodes)?;
    let is_confirmed = upgrading.is_confirmed(request);
    if !is_confirmed {
        planner.note_all(fleet.notes(&switches));
        let is_other =
            |twin: Twin<'_>| twin.is_on_trial && switches.iter().all(|switch| switch.new != twin.release);
        planner.note_all(builds::twins(&view.fabric.heads).any(is_other).then_some(Note::ReplacesTrial));
    }

    let mut drafts = Drafts::default();
    if let Some(known) = under_way {
        upgrading.rollout = Some(known.rollout.clone());
        signer = planner.signer()?;
    } else {
        canary::restore_rollouts(view, &mut signer, &mut drafts)?;
        for known in view.rollouts.iter().filter(|known| known.rollout.is_program_handover()) {
            if known.rollout.action != Action::Finished {
                drafts.rollout(&mut signer, &known.scope, &known.rollout.changed(RolloutChange::Finish)?)?;
            }
        }
        if let Some(trial) = trials.first() {
            switch::add_twins(&signer, &switches, &mut drafts);
            let rollout = trial.rollout(planner, request)?;
            drafts.rollout(&mut signer, &trial.place.scope, &rollout)?;
            upgrading.rollout = Some(rollout);
        } else {
            switch::apply(&signer, &switches, &mut drafts);
            // Without machines there is no rollout, and so no `rollout back`.
            if !fleet.outdated.is_empty() || !fleet.running.is_empty() && !switches.is_empty() {
                upgrading.rollout = handover::start(planner, &mut signer, request, &fleet, &mut drafts)?;
            }
        }
        signer.publication.blobs.clone_from(&request.blobs);
    }

    // The program of 0.6.0 treats every machine as known, so those that run must not lose their disks at the next boot.
    if !is_confirmed
        && !upgrading.is_empty()
        && older_than(VOUCHER_EDITION, view, view.choices().ok()).is_some()
    {
        planner.note_all(accept_running(view, &mut signer, None, Since::EarlierProgram)?.note());
    }
    let mut plan = finish(view, signer, drafts, &request.allowed)?;
    if request.is_dry_run {
        plan = plan.with_commit_action(CommitAction::Nothing);
    } else if !is_confirmed && !upgrading.is_empty() {
        plan = plan.asking([Question::Upgrade]);
    }
    Ok((plan, Outcome::Upgrading(Box::new(upgrading))))
}

/// Refuses to reboot the machines of `old_nodes` without a drain. Such a node neither looks for jobs nor waits for them.
fn refuse_ending_jobs(request: &Upgrade, old_nodes: &Names) -> anyhow::Result<()> {
    let is_safe = !request.turn.commands.drain.is_empty() || request.allowed.contains(&Harm::EndingJobs);
    if is_safe || old_nodes.iter().next().is_none() {
        return Ok(());
    }
    let text = format!(
        "this would reboot {old_nodes} whatever runs there, because nodes of 0.6.0 do not wait for jobs. Nothing was \
         changed: add --drain, or --allow ending-jobs"
    );
    Err(crate::plan::Refused::Harm { harms: [Harm::EndingJobs].into(), text }.into())
}

/// Signs the `drafts`, and returns their plan.
fn finish(view: &View<'_>, mut signer: Signer<'_>, drafts: Drafts, allowed: &[Harm]) -> anyhow::Result<Plan> {
    drafts.sign(&mut signer)?;
    let mut plan = Plan::new(view, signer, allowed)?.unless_empty();
    // A version whose build is replaced is not removed.
    plan.effects.retain(|effect| !matches!(effect.change, Regression::NoWayBack(_)));
    Ok(plan)
}

/// Whether `known` is a rollout of an upgrade that the command must wait for.
/// The command replaces a rollout in which a machine has failed, instead of waiting.
fn is_under_way(known: &RolloutStatus) -> bool {
    if !known.rollout.is_program_trial() && !known.rollout.is_program_handover() {
        return false;
    }
    let counted = || known.machines.iter().filter(|machine| !machine.skipped);
    let has_failed = |machine: &RolloutMachine| {
        matches!(machine.state, State::Returned | State::Unable) || machine.unhealthy
    };
    match known.verdict() {
        RolloutVerdict::Done => false,
        // After a power failure of all machines, none is left to wait for.
        _ if !counted().any(|machine| machine.online || machine.is_down()) => false,
        RolloutVerdict::Running => true,
        RolloutVerdict::NeedsAttention => {
            known.rollout.action == Action::Hold
                || counted().any(RolloutMachine::is_down)
                || !counted().any(has_failed)
        }
    }
}

/// Refuses an upgrade that could not be proven, would disturb another change, or would lose data.
fn check(view: &View<'_>, request: &Upgrade, switches: &[Switch], fleet: &Fleet<'_>) -> anyhow::Result<()> {
    const ALL_OFF: &str = "If all machines are off, add --all-off";
    ensure!(
        view.fabric.heads.lost().next().is_none(),
        "two changes are in conflict, so nothing was changed: see `bootfabric conflict ls`"
    );
    if fleet.running.is_empty() && !request.all_off {
        let silent = names(
            view.machines.iter().filter(|machine| machine.stage == Stage::Running && !machine.is_excused()),
        );
        match view.cluster_view {
            ClusterView::NoNode => bail!(Refused::NoNode(format!(
                "no node runs on this computer, so no machine can try the new program first, and nothing was changed: run \
                 `bootfabric up`. {ALL_OFF}"
            ))),
            ClusterView::CutOff => {
                bail!(Refused::cut_off("no machine can try the new program first", &format!(". {ALL_OFF}")))
            }
            ClusterView::Current | ClusterView::NoMachines if silent.is_empty() => {}
            ClusterView::Current | ClusterView::NoMachines => bail!(Refused::CutOff(format!(
                "no machine can try the new program first, and {silent} may be running out of this computer's reach, so \
                 nothing was changed: check `bootfabric status`. {ALL_OFF}"
            ))),
        }
    }
    let is_other = |known: &&RolloutStatus| {
        is_unfinished(known) && !known.rollout.is_program_trial() && !known.rollout.is_program_handover()
    };
    if let Some(RolloutStatus { scope, .. }) =
        view.rollouts.iter().find(is_other).filter(|_| !fleet.running.is_empty())
    {
        bail!(
            "the rollout of {scope} is not finished, so nothing was changed: wait for it, and end it with `bootfabric rollout \
             finish --group {scope}`"
        );
    }
    if !request.replaces_roots
        && let Some((machines, versions)) = fleet::with_roots_at_stake(view, switches)?
    {
        bail!(
            "nothing was changed, because {machines} may be installed on disks with {}. A node of 0.6.0 or earlier would \
             replace the root on its disk, with /home and /var.\n\
             Copy this program to each installed machine, run `./bootfabric node upgrade` there, and try again. If the \
             machines that remain have no root on a disk, or nothing to keep there, add --replace-roots",
            list(versions.into_iter())
        );
    }
    Ok(())
}
