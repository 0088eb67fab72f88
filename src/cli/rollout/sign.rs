//! The output of the commands that sign a rollout. The rules are in `operator::plan::rollouts`.

use std::collections::BTreeMap;

use image::differences::Differences;
use node::control::Request;
use operator::plan::rollouts::{Changed, Started, Step, releases, select};
use operator::publish::Fabric;
use rollout::{Action, Kind, Rollout};

use crate::cli::output::print_line;
use crate::cli::rollout::rules::Outlook;
use crate::cli::rollout::{GroupArgs, print, wait};
use crate::cli::session::{Pending, Session};

pub(in crate::cli) fn present_start(pending: &Pending<'_>, started: &Started) -> anyhow::Result<()> {
    let session = pending.session;
    let Started { group, rollout, machines, rules, left_out, is_dry_run, is_followed, allowed } = started;
    // Skip the comparison for a proposal: it may run an image's `rpm`, and the approver must not run a proposer's code.
    let differences = match session.author.proposer() {
        Some(_) => BTreeMap::new(),
        None => differences(pending.fabric(), rollout),
    };
    let outlook = Outlook::ask(session, rollout, machines, rules);
    if !session.wants_json() {
        let names: Vec<&str> = machines.iter().map(String::as_str).collect();
        print::plan(group, rollout, &names, &outlook.lines(rollout, machines), *is_dry_run)?;
        print::differences(&differences)?;
    }
    pending.commit()?;
    // If all machines are off, the rollout is finished from its start.
    let is_followed = *is_followed && rollout.action != Action::Finished;
    if is_followed && !is_dry_run {
        wait::complete(session, rollout, allowed)?;
    }
    if session.wants_json() {
        return session.print_json(
            &serde_json::json!({ "group": group, "rollout": rollout, "plan": outlook, "left_out": left_out, "differences": differences }),
        );
    }
    if *is_dry_run {
        Ok(())
    } else if is_followed {
        print_line(&format!("{group}: the rollout of {}@{} is finished", rollout.image, rollout.to))
    } else if rollout.action == Action::Finished {
        print_line("signed; power the machines on")
    } else {
        print_line(
            "signed; `bootfabric rollout status --follow` shows the progress, and `bootfabric rollout finish` ends it",
        )
    }
}

/// Compares the two versions of a rollout, for each architecture that has both.
fn differences(fabric: &Fabric, rollout: &Rollout) -> BTreeMap<String, Differences> {
    let pairs =
        model::arch::ALL.into_iter().filter_map(|arch| Some((arch, releases(fabric, rollout, arch)?)));
    pairs.map(|(arch, [old, new])| (arch.to_string(), Differences::of(&fabric.store, &old, &new))).collect()
}

pub(in crate::cli) fn present_changes(pending: &Pending<'_>, all: &[Changed]) -> anyhow::Result<()> {
    let session = pending.session;
    pending.commit()?;
    for Changed { scope, rollout, step } in all {
        // The way back to the active configuration needs no `finish`.
        if let Step::TakenBack { finishes_with: Some(allowed), .. } = step
            && !wait::until_done(session, rollout)?.is_over()
        {
            wait::finish(session, rollout, allowed)?;
        }
        if session.wants_json() {
            session.print_json(&serde_json::json!({ "group": scope, "rollout": rollout }))?;
        } else {
            print_line(&format!("{scope}: {}", describe(rollout, step)))?;
        }
    }
    Ok(())
}

fn describe(rollout: &Rollout, step: &Step) -> String {
    let Rollout { image, to, .. } = rollout;
    match step {
        Step::Held => "the rollout is paused; `bootfabric rollout resume` resumes it".to_owned(),
        Step::Resumed if rollout.target_candidate().is_some() => {
            "the rollout continues; when it is done, `bootfabric rollout finish` makes the configuration active"
                .to_owned()
        }
        Step::Resumed if rollout.ends_jobs => "the rollout continues, and ends jobs".to_owned(),
        Step::Resumed => "the rollout continues".to_owned(),
        Step::Skipped(machines) => format!("the others continue without {machines}"),
        Step::TakenBack { finishes_with, .. } if rollout.program.is_some() => match finishes_with {
            Some(_) => "the return to the earlier program is finished".to_owned(),
            None => "machines return to the earlier program".to_owned(),
        },
        Step::Finished { .. } if rollout.program.is_some() => "the upgrade has ended".to_owned(),
        Step::TakenBack { finishes_with: Some(_), .. } => format!("the return to {} is finished", rollout.title(to)),
        Step::TakenBack { is_of_all: true, .. } => format!("all machines return to {}", rollout.title(to)),
        Step::TakenBack { is_of_all: false, .. } => format!("the rollout goes back to {}", rollout.title(to)),
        Step::Finished { is_of_all } => match rollout.kind {
            Kind::Reboot { .. } => "no further machine reboots".to_owned(),
            Kind::Config { .. } => format!("configuration {to} is active"),
            _ if *is_of_all => format!("machines boot {image} {to} from now on"),
            _ => format!("the rollout of {image} {to} is finished"),
        },
    }
}

/// Pauses a rollout without an operator's key. Members may do that, and only an operator can resume it.
pub(super) fn hold_as_member(args: &GroupArgs) -> anyhow::Result<()> {
    let target = &args.target;
    let session = Session::new(target, false);
    let fabric = session.open()?;
    let group = select(&target.rollouts(&fabric)?, args.group.as_deref())?.scope.to_string();
    let reach = target.node.ask(&Request::HoldRollout { group: group.clone(), confirm: true }, None)?;
    session.note_reach(&fabric, reach);
    session.report_reach();
    print_line(&format!("{group}: the rollout is paused for an hour, or until an operator resumes it"))
}
