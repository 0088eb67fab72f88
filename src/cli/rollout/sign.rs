//! The commands that sign a rollout or change one. They print and ask; `operator::plan` decides.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use compact::{SortedMap, SortedSet};
use config::configuration::{Configuration, names};
use config::release::find_release;
use fabric::trust::{Arch, Release};
use image::differences::Differences;
use linux::mac::Mac;
use machine::soft_reboot::obstacles::{self, Blobs};
use model::names::split;
use node::control::status::{MachineStatus, Status};
use node::control::{Request, ask_node};
use operator::plan::Harm;
use operator::plan::participants::Participants;
use operator::plan::rollouts::{self, Changed, Start, select};
use operator::publish::Fabric;
use operator::view::View;
use rollout::operator::{Change, Refusal, release_for_all};
use rollout::status::RolloutStatus;
use rollout::{Action, Rollout, State};

use super::super::outlook::{Outlook, architectures};
use super::super::output::{confirm, has_terminal, print_json, print_line};
use super::super::target::TargetArgs;
use super::super::{approval, families, naming};
use super::commands::check_syntax;
use super::{BackArgs, FinishArgs, GroupArgs, How, ResumeArgs, SkipArgs, StartArgs, print, restart, wait};

/// How long a listed machine may take to report its image. An operator's computer may be listed, and never does.
const FIRST_REPORT: Duration = Duration::from_secs(2);
/// What messages call a rollout that the command follows.
const SUBJECT: &str = "the rollout";

pub(super) fn start(args: &StartArgs) -> anyhow::Result<()> {
    let StartArgs { target, group, .. } = args;
    args.turn.check()?;
    let wave = args.pace.wave()?;
    let fabric = target.open()?;
    rollouts::check_target(&fabric, &args.image)?;
    let (image, version) = split(&args.image);
    let view = target.view_with(&fabric, Some(&node_status(target, &fabric)?))?;
    let participants = Participants::of(&view, image, group)?;
    let rollout = args.requested(image, version.unwrap_or_default());
    let request =
        rollouts::Request { group, rollout, wave, max_down: args.pace.max_down, all_off: args.all_off };
    let mut start = match Start::new(&view, &participants, request) {
        Ok(start) => start,
        Err(error) => {
            let refusal = error.downcast::<Refusal>()?;
            print_notes(&participants.notes(None));
            return Err(explain_refusal(&view, args, refusal)?);
        }
    };
    let names = participants.names_in(&start.rollout);
    let how = restart::choose(args.restart, &view.choices()?.configuration, &names)?;
    start.rollout.restart = how.into();
    start.rollout.soft = how == How::Soft;
    let rollout = &start.rollout;
    args.turn.warn_of_old_nodes(target)?;
    print_notes(&participants.notes(Some(rollout)));
    print_notes(&start.warnings);
    warn_about_start(&view, group, rollout)?;
    // The comparison may run an image's `rpm`, and an approver runs nothing of a proposer's.
    let differences =
        if approval::current().is_some() { SortedMap::new() } else { differences(&fabric, rollout) };
    let left_out = participants.left_out(rollout);
    let result = serde_json::json!({ "group": group, "rollout": rollout, "left_out": left_out, "differences": differences });
    if !target.common.json {
        print::plan(group, rollout, &names.iter().map(String::as_str).collect::<Vec<_>>(), args.dry_run)?;
        print::differences(&differences)?;
    }
    let plan = match target.home().and_then(|home| home.operator()) {
        Ok(operator) => Some(start.sign(&view, &operator, &args.allow.harms)?),
        // A dry run needs no key, and then checks less.
        Err(_) if args.dry_run => None,
        Err(error) => return Err(error),
    };
    target.warn_once(super::super::boot_warnings::preview_rollout(&fabric, group, rollout)?);
    if let Some(plan) = &plan {
        families::check_versions(view.choices().ok(), plan.after.as_ref())?;
        args.owners.check(&view, plan)?;
        target.announce(&plan.effects);
    }
    let Some(plan) = plan.filter(|_| !args.dry_run) else {
        return if target.common.json { print_json(&result) } else { Ok(()) };
    };
    ensure!(args.yes || confirm("Start it?")?, "nothing was changed");
    target.carry_out(&fabric, plan)?;
    // The proposer has no node from which it could follow the rollout.
    let follows = approval::policy().is_some();
    if follows {
        let (fabric, known) = wait::until_done(target, rollout.id, SUBJECT)?;
        wait::finish(target, &fabric, &known, SUBJECT, &[])?;
    }
    if target.common.json {
        return target.print_json(&result);
    }
    if follows {
        return print_line(&format!("{group}: the rollout of {} is finished", args.image));
    }
    if rollout.action == Action::Finished {
        return print_line("signed; power the machines on");
    }
    print_line("signed; `bootfabric rollout status --follow` shows the progress on any node")
}

/// Compares the two versions of a rollout, for each architecture that has both.
fn differences(fabric: &Fabric, rollout: &Rollout) -> SortedMap<String, Differences> {
    let pairs =
        model::arch::ALL.into_iter().filter_map(|arch| Some((arch, releases(fabric, rollout, arch)?)));
    pairs.map(|(arch, [old, new])| (arch.to_string(), Differences::of(&fabric.store, &old, &new))).collect()
}

/// Returns the old and the new release of a rollout for `arch`, if this computer has both.
fn releases(fabric: &Fabric, Rollout { image, from, to, .. }: &Rollout, arch: Arch) -> Option<[Release; 2]> {
    let find = |version: &str| {
        let id = find_release(&fabric.heads, &format!("{image}@{version}"), Some(arch)).ok()?;
        fabric.release(id).ok().flatten()
    };
    Some([find(from)?, find(to)?])
}

impl StartArgs {
    /// Returns the parts of a rollout that the options give.
    fn requested(&self, image: &str, version: &str) -> Rollout {
        Rollout {
            image: image.to_owned(),
            to: version.to_owned(),
            canary: self.pace.canary,
            soak: self.pace.soak,
            ..self.turn.requested()
        }
    }
}

/// Returns the error for a refusal. A rollout's old version need not be the one that its machines would boot.
fn explain_refusal(view: &View<'_>, args: &StartArgs, refusal: Refusal) -> anyhow::Result<anyhow::Error> {
    let StartArgs { image: label, group, .. } = args;
    let outlook = Outlook::new(view.choices()?, split(label).0, group, &architectures(view.fabric, label));
    let Refusal::Same { is_open, .. } = refusal else { return Ok(refusal.into()) };
    if outlook.all_boot(label) {
        return Ok(refusal.into());
    }
    outlook.print_unless_all_boot(label);
    let remedy = if is_open {
        "`bootfabric rollout back` returns to it".to_owned()
    } else {
        format!("build it under a new version, or give it to all machines with `{}`", release_for_all(label))
    };
    Ok(anyhow!("a rollout of {group} would start from {label}, so it cannot lead there: {remedy}"))
}

/// Checks that the versions of a rollout allow a soft reboot, as far as this computer has them. Each machine checks again.
fn check_soft(fabric: &Fabric, rollout: &Rollout) -> anyhow::Result<()> {
    for arch in model::arch::ALL {
        let Some([old, new]) = releases(fabric, rollout, arch) else { continue };
        obstacles::check_releases(&old, &new)?;
        if let Ok(blobs) = Blobs::find(&fabric.store, &old, &new) {
            blobs.check()?;
        }
    }
    Ok(())
}

/// Warns of what a new rollout means for another image, and for a soft reboot.
fn warn_about_start(view: &View<'_>, group: &str, rollout: &Rollout) -> anyhow::Result<()> {
    let replaced = view.rollouts.iter().find(|known| known.group == group).map(|known| &known.rollout);
    if let Some(other) =
        replaced.filter(|other| other.moved_image().is_some_and(|image| image != rollout.image))
    {
        let mut choices = view.choices()?.clone();
        choices.set_rollout(group, rollout);
        let architectures = architectures(view.fabric, &format!("{}@{}", other.image, other.to));
        let sentences = Outlook::new(&choices, &other.image, group, &architectures).sentences("then ");
        eprintln!(
            "WARNING: a group has one rollout, so this replaces that of {}. {}",
            other.image,
            sentences.join(" ")
        );
    }
    if rollout.soft
        && rollout.action != Action::Finished
        && let Err(why) = check_soft(view.fabric, rollout)
    {
        eprintln!(
            "WARNING: machines that run version {} will reboot through their firmware: {why:#}",
            rollout.from
        );
    }
    Ok(())
}

fn print_notes(notes: &[String]) {
    for note in notes {
        eprintln!("{note}");
    }
}

pub(super) fn back(BackArgs { health, yes, allow, group: args }: &BackArgs) -> anyhow::Result<()> {
    let target = &args.target;
    let fabric = target.open()?;
    let view = target.view_with(&fabric, Some(&node_status(target, &fabric)?))?;
    let known = select(&view.rollouts, args.group.as_deref())?;
    if let Some(health) = health {
        check_syntax("--health", health)?;
    }
    let changed = rollouts::back(&view, &target.home()?.operator()?, known, health.as_deref(), &allow.harms)?;
    print_notes(&changed.notes);
    let group = &known.group;
    let Rollout { from, to, max_down, .. } = &changed.rollout;
    let [from, to] = [from, to].map(|version| changed.rollout.title(version));
    let message = if changed.rollout.as_waves().is_some() || all_boot_target(&fabric, group, &changed) {
        format!("all machines return to {to}")
    } else {
        format!("the rollout goes back to {to}")
    };
    target.announce(&changed.plan.effects);
    // Scripts need no --yes.
    if !yes && has_terminal() {
        let verb = changed.rollout.terms().turn;
        eprintln!("{group}: machines {verb} from {from} to {to}; at most {max_down} down at once");
        ensure!(confirm("Go back?")?, "nothing was changed");
    }
    publish(target, &view, group, changed, &message)
}

/// Whether all machines of the group that have the image will boot the target of a rollout. If not, says what they boot.
fn all_boot_target(fabric: &Fabric, group: &str, Changed { plan, rollout, .. }: &Changed) -> bool {
    let Some(after) = &plan.after else { return false };
    let label = format!("{}@{}", rollout.image, rollout.to);
    let architectures = architectures(fabric, &label);
    let outlook = Outlook::new(after, &rollout.image, group, &architectures);
    outlook.print_unless_all_boot(&label);
    !architectures.is_empty() && outlook.all_boot(&label)
}

pub(super) fn hold(args: &GroupArgs) -> anyhow::Result<()> {
    if args.target.home()?.operator().is_ok() {
        return change(args, &[Change::Hold], &[], |_, _, _| {
            Ok("the rollout is paused; `bootfabric rollout resume` resumes it".into())
        });
    }
    let target = &args.target;
    // Members of a private fabric may pause a rollout. Only an operator can resume it.
    let fabric = args.target.open()?;
    let group = select(&target.rollouts(&fabric)?, args.group.as_deref())?.group.clone();
    target.note_reach(
        &fabric,
        target.node.ask(&Request::HoldRollout { group: group.clone(), confirm: true }, None)?,
    );
    target.report_reach();
    print_line(&format!("{group}: the rollout is paused for an hour, or until an operator resumes it"))
}

pub(super) fn resume(args: &ResumeArgs) -> anyhow::Result<()> {
    change(&args.group, &[Change::Resume], &args.allow.harms, |_, known, _| {
        if known.machines.iter().any(|machine| machine.state == State::Returned && !machine.skipped) {
            eprintln!(
                "machines that have rolled back or failed to drain do not try again: see `bootfabric rollout status`"
            );
        }
        let last_step = if known.rollout.target_candidate().is_some() {
            "; when it is done, `bootfabric rollout finish` makes the configuration active"
        } else {
            ""
        };
        Ok(format!("the rollout continues{last_step}"))
    })
}

pub(super) fn skip(args: &SkipArgs) -> anyhow::Result<()> {
    let mut known = args.group.rollouts()?;
    compact::sort_by_key(&mut known, |known| {
        (known.rollout.action == Action::Finished, Reverse(known.rollout.number))
    });
    let target = &args.group.target;
    let fabric = args.group.target.open()?;
    let seen = target.status(&fabric)?.map(|status| status.machines).unwrap_or_default();
    let directory = naming::with_seen(fabric.configuration(&fabric.settings()?).ok().as_ref(), &seen);
    let mut by_group = SortedMap::<&str, (&Rollout, Vec<(u32, &str)>)>::new();
    let typed = names::typed(&args.nodes.join(",")).map_err(anyhow::Error::msg)?;
    for word in &typed {
        let find = |is_meant: &dyn Fn(&rollout::Mac, &str) -> bool| {
            known.iter().find_map(|known| {
                let mut machines = known.rollout.machines.iter().zip(&known.machines);
                Some((known, machines.position(|(mac, machine)| is_meant(mac, &machine.name))?))
            })
        };
        let found = find(&|mac, name| name == word || word.parse().is_ok_and(|typed: Mac| typed.0 == *mac));
        let (seen, number) =
            found.or_else(|| find(&|_, name| Some(name) == directory.find(word))).with_context(|| {
                format!("`{word}` is not part of any rollout: `bootfabric rollout log` lists all machines")
            })?;
        let (_, machines) = by_group.entry(&seen.group).or_insert((&seen.rollout, Vec::new()));
        machines.push((u32::try_from(number)?, word));
    }
    for (group, (seen, machines)) in by_group {
        let target = GroupArgs { group: Some(group.to_owned()), target: target.clone() };
        let skips: Vec<Change> = machines.iter().map(|(number, _)| Change::Skip(*number)).collect();
        change(&target, &skips, &[], |_, known, _| {
            let is_same = known.rollout.id == seen.id && known.rollout.machines == seen.machines;
            ensure!(is_same, "the rollout has just been changed: try again");
            Ok(format!("the others continue without {}", names::fold(machines.iter().map(|(_, word)| *word))))
        })?;
    }
    Ok(())
}

pub(super) fn finish(args: &FinishArgs) -> anyhow::Result<()> {
    change(&args.group, &[Change::Finish], &args.allow.harms, |fabric, known, changed| {
        let Rollout { image, to, .. } = &known.rollout;
        if known.rollout.is_reboot() {
            return Ok("no further machine reboots".to_owned());
        }
        for warning in &changed.notes {
            eprintln!("WARNING: {warning}");
            ensure!(args.yes || confirm("Finish it anyway?")?, "nothing was changed");
        }
        Ok(if known.rollout.as_waves().is_some() {
            format!("configuration {to} is active")
        } else if all_boot_target(fabric, &known.group, changed) {
            format!("machines boot {image} {to} from now on")
        } else {
            format!("the rollout of {image} {to} is finished")
        })
    })
}

/// Signs changes of a rollout. `approve` returns the message to print.
fn change(
    args: &GroupArgs,
    changes: &[Change],
    allowed: &[Harm],
    approve: impl FnOnce(&Fabric, &RolloutStatus, &Changed) -> anyhow::Result<String>,
) -> anyhow::Result<()> {
    let target = &args.target;
    let fabric = target.open()?;
    let view = target.view(&fabric)?;
    let known = select(&view.rollouts, args.group.as_deref())?;
    let changed = rollouts::change(&view, &target.home()?.operator()?, known, changes, allowed)?;
    let message = approve(&fabric, known, &changed)?;
    publish(target, &view, &known.group, changed, &message)
}

/// Publishes a change of the rollout of `group`, and prints `message`.
fn publish(
    target: &TargetArgs,
    view: &View<'_>,
    group: &str,
    changed: Changed,
    message: &str,
) -> anyhow::Result<()> {
    let Changed { plan, rollout, .. } = changed;
    families::check_versions(view.choices().ok(), plan.after.as_ref())?;
    target.carry_out(view.fabric, plan)?;
    if target.common.json {
        return target.print_json(&serde_json::json!({ "group": group, "rollout": rollout }));
    }
    print_line(&format!("{group}: {message}"))
}

/// Asks this machine's node for the list of machines. Gives one that has just connected time to say what it runs.
pub(crate) fn node_status(target: &TargetArgs, fabric: &Fabric) -> anyhow::Result<Status> {
    target.refuse_other_node(fabric)?;
    let configuration = fabric.configuration(&fabric.settings()?).ok();
    let listed: SortedSet<&str> = configuration.iter().flat_map(Configuration::names).collect();
    let is_unknown =
        |it: &MachineStatus| it.online && it.image.is_empty() && listed.contains(it.name.as_str());
    let began = Instant::now();
    loop {
        let status: Status = ask_node(&target.node.state, &Request::Status, None).context(
            "a rollout needs the list of machines: run this command on a running node of the fabric",
        )?;
        if !status.machines.iter().any(is_unknown) || began.elapsed() >= FIRST_REPORT {
            return Ok(status);
        }
        std::thread::sleep(FIRST_REPORT / 10);
    }
}
