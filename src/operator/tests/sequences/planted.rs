//! Faults that a test puts between the product and the model, and the tests that the rules find them.
//!
//! Each rule has one. So does each exemption of a rule: a fault that the exemption must not hide.

use bootfabric_operator::conflicts;
use bootfabric_operator::machines::Stage;
use bootfabric_operator::marks::{self, Kind};
use bootfabric_operator::plan::{Harm, Outcome};
use bootfabric_operator::publish::Intent;
use bootfabric_operator::rollouts;
use bootfabric_operator::view::{Addressing, Observed};
use rollout::ALL;
use rollout::operator::RolloutChange;

use crate::files::{RENAMED, REPLACED, mac};
use crate::rules::Rule;
use crate::search::Search;
use crate::steps::{CONFIG, Command};
use crate::terminal::{Done, Terminal};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Planted {
    AllowsAllHarms,
    DropsWarnings,
    ImaginesDefects,
    ImaginesLoaders,
    ImaginesSiteServer,
    EmptyLog,
    BackWithoutPlan,
    BackMeansAll,
    RenamesWithoutMark,
    ReplacesOnlyFiles,
    FinishesWavesAsOldProgram,
    SettlesWithoutPlan,
    KeepsOtherChange,
    OverlooksBooting,
    OverlooksMarks,
    OverlooksVersions,
    OverlooksRestart,
    OverlooksRollouts,
    OverlooksShutdown,
    OverlooksThatOldHardwareRuns,
    JobMayUndo,
    StatusNeedsList,
    StatusOmitsUnlisted,
    StatusOmitsConflicts,
    StatusShowsOnlyConflicts,
    UpKeepsFirstVersion,
    PolicyCoversOtherGroup,
}

impl Planted {
    /// Changes what a node has `observed` before a plan gets it.
    pub fn distort(self, observed: &mut Observed) {
        for machine in &mut observed.machines {
            match self {
                Self::OverlooksBooting if machine.stage == Stage::Booting => machine.stage = Stage::Running,
                Self::OverlooksMarks => machine.mark = None,
                Self::OverlooksShutdown => machine.mark = machine.mark.and(Some(Kind::Repair)),
                Self::OverlooksThatOldHardwareRuns if machine.mac == Some(mac(REPLACED)) => {
                    machine.is_online = false;
                }
                Self::OverlooksVersions => machine.system.iter_mut().for_each(|system| system.release = None),
                _ => {}
            }
        }
        let Some(node) = &mut observed.node else { return };
        match self {
            Self::ImaginesSiteServer => node.addressing = Addressing::BootFilesOnly(String::new()),
            Self::OverlooksRestart => node.has_restarted = false,
            Self::OverlooksRollouts => observed.rollouts.clear(),
            _ => {}
        }
    }
}

/// Carries out `command` with the fault that `terminal` has, if any.
pub fn run(terminal: &Terminal<'_>, command: &Command, allowed: &[Harm]) -> anyhow::Result<Done> {
    let allowed = if terminal.planted == Some(Planted::AllowsAllHarms) { Harm::ALL } else { allowed };
    if terminal.planted == Some(Planted::BackMeansAll) && *command == Command::PlainBack {
        return terminal.run_faithfully(&Command::Back(ALL.into()), allowed);
    }
    if let (Some(Planted::KeepsOtherChange), Command::Settle { keeps_lost }) = (terminal.planted, command) {
        return terminal.run_faithfully(&Command::Settle { keeps_lost: !keeps_lost }, allowed);
    }
    if let (Some(Planted::ReplacesOnlyFiles), Command::Replace(new)) = (terminal.planted, command) {
        return terminal.run_faithfully(&Command::Set(terminal.table.files.with_hardware(new)), allowed);
    }
    let done = terminal.run_faithfully(command, allowed)?;
    match (terminal.planted, command, &done.outcome) {
        (Some(Planted::DropsWarnings), ..) => Ok(Done { effects: Vec::new(), ..done }),
        (Some(Planted::BackWithoutPlan), Command::Back(_), Outcome::Changed(changed)) => terminal
            .sign_without_plan(|signer| rollouts::sign(signer, &changed[0].scope, &changed[0].rollout)),
        (Some(Planted::RenamesWithoutMark), ..) if done.after.files.is_renamed => {
            let name = done.after.files.name_of(RENAMED);
            let later = Terminal { table: &done.after, ..*terminal };
            let cleared =
                later.sign_without_plan(|signer| marks::change(signer, &[name], None, "", Intent::Record))?;
            Ok(Done { after: cleared.after, ..done })
        }
        (Some(Planted::FinishesWavesAsOldProgram), Command::Change(group, RolloutChange::Finish), _)
            if group == CONFIG =>
        {
            terminal.finish_as_old_program()
        }
        (Some(Planted::SettlesWithoutPlan), _, Outcome::KeptChange(kept)) => {
            let bare = terminal.sign_without_plan(|signer| {
                for known in conflicts::heads_of(terminal.table.heads(), &kept.id) {
                    conflicts::settle(signer, known, &terminal.view.rollouts)?;
                }
                Ok(())
            })?;
            Ok(Done { after: bare.after, ..done })
        }
        _ => Ok(done),
    }
}

/// Checks that the search finds the `planted` fault by `rule`, and shrinks it to at most `steps`.
fn assert_found(planted: Planted, rule: Rule, steps: usize) {
    assert_found_from(0, planted, rule, steps);
}

/// Checks as [`assert_found`] does, for a rare fault. The search begins at the seed `first`, and tries the lower ones last.
///
/// If such a test becomes slow, take the seed that it prints.
fn assert_found_from(first: u64, planted: Planted, rule: Rule, steps: usize) {
    let search = |seeds| Search { seeds, steps: 6, planted: Some((planted, rule)) }.run().err();
    let failure = search(first..5000).or_else(|| search(0..first)).expect("the planted fault is not found");
    println!("{failure}");
    assert!(failure.steps.len() <= steps, "{failure}");
}

#[test]
fn finds_commands_that_allow_all_harms_in_secret() {
    assert_found(Planted::AllowsAllHarms, Rule::HarmIsRefused, 2);
}

#[test]
fn finds_commands_that_overlook_booting_machines() {
    assert_found(Planted::OverlooksBooting, Rule::HarmIsRefused, 4);
}

#[test]
fn finds_commands_that_imagine_a_loader() {
    assert_found(Planted::ImaginesLoaders, Rule::HarmIsRefused, 2);
}

/// The exemption for the pool beside a site's server must not hide it.
#[test]
fn finds_commands_that_imagine_a_server_of_the_site() {
    assert_found(Planted::ImaginesSiteServer, Rule::HarmIsRefused, 2);
}

#[test]
fn finds_commands_that_trust_a_node_that_has_just_restarted() {
    assert_found(Planted::OverlooksRestart, Rule::HarmIsRefused, 3);
}

/// The exemption for marked machines must not hide it.
#[test]
fn finds_commands_that_excuse_all_machines_after_a_shutdown() {
    assert_found(Planted::OverlooksShutdown, Rule::HarmIsRefused, 2);
}

/// The exemption for replaced hardware must not hide it.
#[test]
fn finds_commands_that_replace_a_running_machine_in_silence() {
    assert_found_from(245, Planted::OverlooksThatOldHardwareRuns, Rule::EffectIsNamed, 2);
}

#[test]
fn finds_commands_that_drop_their_warnings() {
    assert_found(Planted::DropsWarnings, Rule::EffectIsNamed, 2);
}

#[test]
fn finds_commands_that_imagine_defects() {
    assert_found(Planted::ImaginesDefects, Rule::NoHarmNoRefusal, 2);
}

#[test]
fn finds_commands_that_overlook_marks() {
    assert_found(Planted::OverlooksMarks, Rule::MarksFailNothing, 3);
}

#[test]
fn finds_a_rule_that_removes_the_versions_that_machines_run() {
    assert_found_from(66, Planted::OverlooksVersions, Rule::UsedVersionsStay, 3);
}

#[test]
fn finds_commands_that_ignore_the_log() {
    assert_found(Planted::EmptyLog, Rule::RightFilesUndo, 4);
}

#[test]
fn finds_waves_that_end_without_their_configuration() {
    assert_found(Planted::FinishesWavesAsOldProgram, Rule::WavesEndAsSet, 3);
}

/// The exemption for a version that was used and then removed must not hide it.
#[test]
fn finds_a_way_back_that_is_signed_without_a_plan() {
    assert_found_from(130, Planted::BackWithoutPlan, Rule::ChoiceSurvivesMeeting, 5);
}

#[test]
fn finds_a_settled_conflict_that_leaves_memberships_behind() {
    assert_found_from(94, Planted::SettlesWithoutPlan, Rule::SettlingRepairsList, 5);
}

#[test]
fn finds_a_kept_change_that_machines_do_not_get() {
    assert_found(Planted::KeepsOtherChange, Rule::DecisionsTakeEffect, 6);
}

#[test]
fn finds_a_status_that_overlooks_unlisted_machines() {
    assert_found(Planted::StatusOmitsUnlisted, Rule::StatusReports, 2);
}

/// Two exemptions rely on the report of a conflict.
#[test]
fn finds_a_status_that_overlooks_conflicts() {
    assert_found(Planted::StatusOmitsConflicts, Rule::StatusReports, 4);
}

/// The exemption for memberships during a conflict must not hide other faults.
#[test]
fn finds_a_status_that_reports_no_machine_during_a_conflict() {
    assert_found(Planted::StatusShowsOnlyConflicts, Rule::StatusReports, 5);
}

/// The exemption for machines that are admitted by hand must not hide other faults.
#[test]
fn finds_a_status_that_reports_no_machine_without_a_list() {
    assert_found_from(2331, Planted::StatusNeedsList, Rule::StatusReports, 4);
}

#[test]
fn finds_a_node_that_starts_with_a_removed_version() {
    assert_found(Planted::UpKeepsFirstVersion, Rule::NodeStarts, 3);
}

#[test]
fn finds_a_policy_that_covers_another_group() {
    assert_found(Planted::PolicyCoversOtherGroup, Rule::PolicyConfines, 2);
}

/// The exemption for a mark that may have ended must not hide it.
#[test]
fn finds_a_rename_that_drops_the_mark() {
    assert_found(Planted::RenamesWithoutMark, Rule::NamesFollowHardware, 2);
}

#[test]
fn finds_a_rollout_that_waits_for_replaced_hardware() {
    assert_found(Planted::OverlooksRollouts, Rule::NamesFollowHardware, 3);
}

#[test]
fn finds_a_replacement_that_leaves_the_old_hardware_a_member() {
    assert_found(Planted::ReplacesOnlyFiles, Rule::ReplacementIsComplete, 3);
}

#[test]
fn finds_a_way_back_from_an_older_rollout() {
    assert_found(Planted::BackMeansAll, Rule::WayBackIsLatest, 4);
}

#[test]
fn finds_a_job_that_repeats_what_was_undone() {
    assert_found(Planted::JobMayUndo, Rule::UndoneStaysUndone, 4);
}
