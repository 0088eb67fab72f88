//! Chooses the machines of `config set --waves`, and decides what another configuration does to unfinished waves.

use std::collections::{BTreeSet, HashSet};

use anyhow::{Context, bail, ensure};
use config::configuration::Configuration;
use config::configuration::layer::Restart;
use config::known;
use derive_more::Display;
use linux::mac::Mac;
use model::text::Printable;
use rollout::{HealthCriterion, Rollout, Scope, State};

use crate::decisions::Reader;
use crate::loaded::LoadedConfig;
use crate::machines::Machine;
use crate::plan::configure::Signed;
use crate::plan::rollouts::{NEEDS_NODE, select, sign};
use crate::plan::rules::{GroupRules, RuleOptions};
use crate::plan::set_config::Options;
use crate::plan::{Harm, Names, Plan, Planner, Question, Refused, reboot, restart, waves};
use crate::policy::Forbidden;
use crate::request;
use crate::view::LocalNode;

/// A note about waves.
#[derive(Debug, Clone, Display)]
#[expect(missing_docs, reason = "the text of each note describes it")]
pub enum Note {
    #[display("note: no running machine gets other settings, so the change needs no waves")]
    NotNeeded,
    #[display("Warning: {LEAVING} {_0}. They take no turn, and change at once after the last wave.")]
    Leaving(Names),
    #[display("Warning: the waves that these replace had {_0}, and these have none.")]
    LostCommand(&'static str),
    #[display(
        "Warning: only the active configuration decides images, addresses and leases. After the waves, reboot {_0} \
         with `bootfabric reboot`."
    )]
    RebootAfterwards(Names),
    #[display(
        "Warning: if the change needs a reboot, these machines boot another version of their image: {_0}"
    )]
    BootOtherVersion(Names),
    #[display("Warning: this replaces configuration {generation} of `{signer}`, which goes in waves")]
    ReplacesPending { generation: String, signer: String },
    #[display("Warning: configuration {generation} has failed on {machines}.")]
    PendingHasFailed { generation: String, machines: Names },
    #[display("All machines get your files at once. If these still have that change, it goes everywhere.")]
    AllAtOnce,
    #[display("any machine that has configuration {from} returns to {to} at once")]
    ReturnAtOnce { from: String, to: String },
    #[display(
        "any machine that has configuration {from} returns to {to} in waves, with the earlier limits and drain"
    )]
    ReturnInWaves { from: String, to: String },
}

/// Why a reboot would take machines to another system. Their names follow.
const LEAVING: &str = "a one-time boot, a third-party image or the local disk decides the next boot of";

/// The waves that a plan signs.
#[derive(Debug)]
pub struct InWaves {
    /// The rollout of the waves.
    pub rollout: Rollout,
    /// The machines that take turns, in their order.
    pub machines: Vec<String>,
    /// The machines' rules; empty for a rollback, which keeps those of the waves.
    pub rules: Vec<GroupRules>,
    /// What the command does once the waves are signed.
    pub after_signing: AfterSigning,
}

/// What a command does once it has signed waves.
#[derive(Debug)]
pub enum AfterSigning {
    /// Nothing: all machines change at once.
    Done,
    /// The command ends, and the waves continue.
    Leave,
    /// The command waits until the waves are done, and finishes them with these harms allowed.
    Follow(Vec<Harm>),
}

impl AfterSigning {
    fn of(wanted: &request::Waves, options: &Options) -> Self {
        if wanted.no_wait { Self::Leave } else { Self::Follow(options.allowed.clone()) }
    }
}

/// Checks the options before anything is read.
pub(super) fn check(wanted: &request::Waves) -> anyhow::Result<()> {
    ensure!(
        wanted.restart != Some(Restart::Soft),
        "a soft reboot keeps the kernel arguments: use kexec, firmware or external"
    );
    Ok(())
}

/// Plans the waves from the configuration `now` to `next`. Returns `None` if nobody wants any, or they have no machine.
pub(super) fn start(
    planner: &mut Planner<'_>,
    options: &Options,
    now: Option<&LoadedConfig>,
    next: &LoadedConfig,
    signed: &Signed,
) -> anyhow::Result<Option<(Plan, InWaves)>> {
    let Some(wanted) = &options.waves else { return Ok(None) };
    let now = now.context("this program is too old for the active configuration: update it")?;
    let node = planner.view.require_node(NEEDS_NODE)?;
    let concerned = concerned(planner, node, [now, next])?;
    if concerned.is_empty() {
        planner.note(Note::NotNeeded);
        return Ok(None);
    }
    let chosen = without_leaving(planner, concerned)?;
    let machines: Vec<String> = chosen.iter().map(|machine| machine.label()).collect();
    let mut rollout = wanted.pace.applied_to(wanted.turn.rollout());
    planner.note_all(restart::choose(&mut rollout, wanted.restart, &next.configuration, &machines)?);
    // A soft reboot would keep the kernel arguments.
    rollout.soft = false;
    // A person who names a drain wants it for each machine.
    if wanted.turn.commands.drain.is_empty() || planner.author.policy().is_some() {
        rollout.undisturbed = undisturbed(planner, &chosen, [now, next])?;
    }
    let request::Pace { wave, max_down, soak, .. } = wanted.pace;
    let typed = RuleOptions { commands: &wanted.turn.commands, soak, max_down, allowed: &options.allowed };
    let (plan, rollout, rules) =
        waves::start(planner, signed, waves::Request { machines: &chosen, rollout, wave, typed })?;
    note_lost_commands(planner, &rollout);
    note_reboots(planner, &chosen, [&now.configuration, &next.configuration]);
    Ok(Some((plan, InWaves { rollout, machines, rules, after_signing: AfterSigning::of(wanted, options) })))
}

/// Returns the running machines for which something changes. That includes those that are ahead of the active settings.
fn concerned<'a>(
    planner: &Planner<'a>,
    node: &LocalNode,
    [now, next]: [&LoadedConfig; 2],
) -> anyhow::Result<Vec<&'a Machine>> {
    let view = planner.view;
    let policy = planner.author.policy();
    let changes = now.changes_to(next);
    let changed: HashSet<Option<&str>> = changes.systems().collect();
    let generation = view.choices()?.settings.generation;
    let ahead = view.machines.iter().filter(|machine| machine.configured > generation);
    let mut macs: HashSet<Mac> = ahead.filter_map(|machine| machine.mac).collect();
    // The change may give a machine its name.
    let listed = next.configuration.by_hardware().filter(|(_, name)| changed.contains(&Some(*name)));
    macs.extend(listed.filter_map(|(key, _)| key.mac().map(Mac)));
    let concerns = |machine: &Machine| {
        changed.contains(&Some(machine.name.as_str()))
            || changed.contains(&None) && !now.configuration.lists(&machine.name)
            || machine.mac.is_some_and(|mac| macs.contains(&mac))
    };
    // The proposer's policy has checked that only its own groups change. The comparison above may name more machines,
    // because it counts all those for which a template is too slow to render.
    let concerns = |machine: &Machine| {
        concerns(machine)
            && policy.is_none_or(|policy| policy.covers(&now.configuration, Some(&machine.name)))
    };
    let machines = waves::machines(view, &concerns, node.mac)?;
    let is_marked = |machine: &Machine| machine.is_online && machine.is_excused() && concerns(machine);
    if policy.is_some() && machines.is_empty() && view.machines.iter().any(is_marked) {
        let why = "all running machines that it concerns are marked, so none would try it first";
        bail!(Forbidden(why.to_owned()));
    }
    Ok(machines)
}

/// Returns those of the `chosen` machines that the change neither reboots nor restarts a unit on.
fn undisturbed(
    planner: &Planner<'_>,
    chosen: &[&Machine],
    [now, next]: [&LoadedConfig; 2],
) -> anyhow::Result<BTreeSet<rollout::Mac>> {
    let view = planner.view;
    let Some(restarting) = view.lookups.restarting(now, next) else { return Ok(BTreeSet::new()) };
    let generation = view.choices()?.settings.generation;
    let pending = view.fabric.pending_waves();
    let mut undisturbed = BTreeSet::new();
    for machine in chosen {
        let Some(Mac(mac)) = machine.mac else { continue };
        let name = Some(machine.name.as_str()).filter(|name| now.configuration.lists(name));
        // The comparison starts from the active configuration. A machine in unfinished waves may have another one, so it
        // counts only if those waves restart nothing on it either.
        let has_active = match pending.as_ref().filter(|waves| waves.number_of(mac).is_some()) {
            Some(waves) => waves.undisturbed.contains(&mac),
            None => machine.configured == generation,
        };
        let gets_name = name.is_none() && known::is_listed(&next.configuration, Mac(mac));
        if has_active
            && !gets_name
            && !restarting.contains(&name.map(str::to_owned))
            && !now.configuration.is_disturbed_by(&next.configuration, name)
        {
            undisturbed.insert(mac);
        }
    }
    Ok(undisturbed)
}

/// Leaves out the machines that a reboot would take to another system, and warns of them.
fn without_leaving<'a>(
    planner: &mut Planner<'_>,
    mut chosen: Vec<&'a Machine>,
) -> anyhow::Result<Vec<&'a Machine>> {
    let leaving = reboot::leaving(planner.view, &chosen)?;
    let names = Names::of(leaving.iter().copied());
    ensure!(
        leaving.len() < chosen.len(),
        "{LEAVING} {names}, so no machine can take a turn, and nothing was changed. Without waves, all machines get the \
         change at once"
    );
    planner.note_all(names.any().map(Note::Leaving));
    chosen.retain(|machine| !leaving.contains(machine));
    Ok(chosen)
}

/// Warns if the waves `next` lack a command that the pending ones have. It may be the check that has stopped those.
fn note_lost_commands(planner: &mut Planner<'_>, next: &Rollout) {
    let Some(earlier) = planner.view.fabric.pending_waves().filter(|waves| !waves.is_back()) else { return };
    if !earlier.health.is_empty() && next.health.is_empty() {
        planner.note(Note::LostCommand("--health"));
    }
    let lacks_drain = |mac: &rollout::Mac| !next.drains(*mac) && !next.undisturbed.contains(mac);
    if next.machines.iter().any(|mac| earlier.drains(*mac) && lacks_drain(mac)) {
        planner.note(Note::LostCommand("--drain"));
    }
}

/// Warns of machines that need a reboot after the waves, or whose reboot would change their version.
fn note_reboots(planner: &mut Planner<'_>, chosen: &[&Machine], [now, next]: [&Configuration; 2]) {
    let needs_active = |machine: &&Machine| {
        let name = machine.name.as_str();
        now.image_of(Some(name)) != next.image_of(Some(name))
            || now.addresses_of(name) != next.addresses_of(name)
            || now.changes_leased_network(next, Some(name))
    };
    let later = Names::of(chosen.iter().copied().filter(needs_active));
    planner.note_all(later.any().map(Note::RebootAfterwards));
    let behind = Names::of(chosen.iter().copied().filter(|machine| machine.is_behind && machine.is_online));
    planner.note_all(behind.any().map(Note::BootOtherVersion));
}

/// Warns that another configuration ends the unfinished waves. With `--no-undo`, refuses to end those of another key.
/// `at_once` says that all machines get that configuration without waves.
pub(super) fn note_pending(
    planner: &mut Planner<'_>,
    options: &Options,
    at_once: bool,
) -> anyhow::Result<()> {
    let view = planner.view;
    let fabric = view.fabric;
    let Some(pending) = fabric.pending_waves().filter(|waves| !waves.is_back()) else { return Ok(()) };
    let head = fabric.heads.get(&crate::waves::head()).context("the waves have no head")?;
    let signer = Printable::line(&head.operator_name).to_string();
    let latest = Reader::new(&fabric.heads, &fabric.store, fabric.trust_root).latest(&head.head.name);
    let proposer = latest.and_then(|decision| decision.proposer);
    let is_own = planner.author.has_made(head.operator, proposer.as_deref());
    let generation = pending.to;
    if options.no_undo && !is_own {
        bail!(Refused::Outdated(format!(
            "configuration {generation} of `{signer}` goes in waves, so nothing was changed: wait until it is finished or \
             taken back"
        )));
    }
    planner.note(Note::ReplacesPending { generation: generation.clone(), signer });
    if at_once {
        let known = view
            .rollouts
            .iter()
            .filter(|known| known.scope == Scope::Waves)
            .flat_map(|known| &known.machines);
        let failed = known.filter(|machine| machine.state == State::Returned || machine.unhealthy);
        if let Some(machines) = failed.map(|machine| machine.name.as_str()).collect::<Names>().any() {
            planner.note(Note::PendingHasFailed { generation, machines });
        }
        planner.note(Note::AllAtOnce);
    }
    Ok(())
}

/// Plans `config set` with the active files, which rolls back pending waves.
/// If no waves are pending, the plan signs nothing.
pub(super) fn take_back(
    planner: &mut Planner<'_>,
    options: &Options,
) -> anyhow::Result<(Plan, Option<InWaves>)> {
    let view = planner.view;
    if view.fabric.pending_waves().is_none() {
        return Ok((Plan::nothing(), None));
    }
    note_pending(planner, options, false)?;
    let known = select(&view.rollouts, Some(Scope::Waves.text()))?;
    // If a rollback of the waves has finished, no machine needs a turn.
    let wanted = options.waves.as_ref().filter(|_| !(known.rollout.is_back() && known.is_over()));
    let (rollout, after_signing) = match wanted {
        Some(wanted) => {
            let mut back = waves::back(view, known)?;
            // The earlier check may need the files that are taken back.
            let own = planner.author.policy().map_or(&wanted.turn.commands, |policy| &policy.commands);
            let health = own.clone().signed(HealthCriterion::Applied, 0).health;
            back.change_health(|_| health.clone());
            (back, AfterSigning::of(wanted, options))
        }
        None => (waves::withdrawal(view, known)?, AfterSigning::Done),
    };
    let plan = sign(planner, &Scope::Waves, &rollout, &options.allowed)?;
    let from = rollout.from.clone();
    let to = rollout.to.clone();
    planner.note(if wanted.is_some() {
        Note::ReturnInWaves { from, to }
    } else {
        Note::ReturnAtOnce { from, to }
    });
    let machines = known.machines.iter().map(|machine| machine.name.clone()).collect();
    Ok((plan.asking([Question::Sign]), Some(InWaves { rollout, machines, rules: Vec::new(), after_signing })))
}
