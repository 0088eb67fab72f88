//! `bootfabric config set --waves`: gives a configuration to one machine after the other, and then makes it active.

use anyhow::{Context, ensure};
use compact::SortedSet;
use config::configuration::Configuration;
use config::configuration::names::fold;
use fabric::trust::Settings;
use linux::mac::Mac;
use model::text::Printable;
use model::units::human_seconds;
use node::control::ask_node;
use node::control::status::Status;
use node::control::status::versions::Versions;
use operator::decisions::Reader;
use operator::machines::{self, Machine};
use operator::plan::configure::Configured;
use operator::plan::rollouts::{self, Changed};
use operator::plan::{Plan, reboot, waves};
use operator::policy::Forbidden;
use operator::publish::Fabric;
use operator::view::View;
use rollout::{Action, CONFIG, Rollout, State};
use serde::Serialize;

use super::super::approval;
use super::super::failure::Kind;
use super::super::output::confirm;
use super::super::rollout::commands::TurnArgs;
use super::super::rollout::restart::{self, How};
use super::super::rollout::sign::node_status;
use super::super::rollout::wait::{self, Ended};
use super::super::rollout::{PaceArgs, print};
use super::super::target::TargetArgs;
use super::LoadedConfig;
use super::set::Options;

/// The first edition whose nodes take part in waves.
const FIRST_EDITION: u32 = 15;
/// What messages call the rollout.
const SUBJECT: &str = "the rollout of the configuration";
const REPLACED: &str =
    "another configuration has become active meanwhile, which has ended the waves: see `bootfabric log`";

// Each of these options implies `--waves`.
#[derive(Debug, clap::Args)]
#[group(id = "in-waves", conflicts_with = "retry", args = [
    "waves", "canary", "wave", "max_down", "soak", "patience", "drain_timeout", "health", "drain", "resume", "restart",
    "no_wait",
])]
#[command(next_help_heading = "Waves (each option implies --waves)")]
pub(super) struct WaveArgs {
    /// Change machines in turns, and stop at a failure
    #[arg(long)]
    waves: bool,
    #[command(flatten)]
    pace: PaceArgs,
    #[command(flatten)]
    turn: TurnArgs,
    /// Reboot method [default: as configured, or kexec]
    #[arg(long, value_name = "HOW", value_enum, hide_possible_values = true)]
    restart: Option<How>,
    /// Return as soon as the waves are signed
    #[arg(long)]
    no_wait: bool,
}

/// The waves that a command has signed. Field names are an interface.
#[derive(Debug, Serialize)]
pub(super) struct Waves {
    pub(super) rollout: Rollout,
    /// The machines that take turns, in their order.
    machines: Vec<String>,
    /// Whether all have had them.
    pub(super) done: bool,
    /// The settings that must be active in the end.
    #[serde(skip)]
    target: Settings,
}

impl WaveArgs {
    /// Checks the options before anything is read.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        ensure!(
            self.restart != Some(How::Soft),
            "a soft reboot keeps the kernel arguments: use kexec, firmware or external"
        );
        self.pace.wave()?;
        self.turn.check()
    }

    /// Returns the parts of a rollout that the options give.
    fn requested(&self, how: How) -> Rollout {
        let PaceArgs { canary, soak, .. } = self.pace;
        Rollout { canary, soak, restart: how.into(), ..self.turn.requested_without_usual_health() }
    }

    /// Plans and describes the waves from the configuration `now` to `next`. Returns `None` if they would have no machine.
    pub(super) fn plan(
        &self,
        options: &Options<'_>,
        view: &View<'_>,
        [now, next]: [&LoadedConfig; 2],
        configured: &Configured,
    ) -> anyhow::Result<Option<(Plan, Waves)>> {
        let target = options.target;
        let status = node_status(target, view.fabric)?;
        let concerned = concerned(view, &status, [now, next])?;
        if concerned.is_empty() {
            eprintln!("note: the change concerns no running machine, so it needs no waves");
            return Ok(None);
        }
        let chosen = without_leaving(view, without_old_nodes(target, &status, concerned)?)?;
        let machines: Vec<String> = chosen.iter().map(|it| it.label()).collect();
        let rollout = self.requested(restart::choose(self.restart, &next.configuration, &machines)?);
        let request = waves::Request {
            machines: &chosen,
            rollout,
            wave: self.pace.wave()?,
            max_down: self.pace.max_down,
        };
        let Changed { plan, rollout, .. } =
            waves::start(view, &target.home()?.operator()?, configured, request, options.allowed)?;
        let waves = Waves { rollout, machines, done: false, target: configured.settings.clone() };
        if !target.common.json {
            waves.describe();
        }
        self.turn.warn_of_old_nodes(target)?;
        warn_of_lost_commands(view.fabric, &waves.rollout);
        warn_of_reboots(&status, &chosen, [&now.configuration, &next.configuration]);
        target.announce(&plan.effects);
        Ok(Some((plan, waves)))
    }

    /// Waits for the `waves`, unless the operator does not want that, and finishes them.
    pub(super) fn follow(&self, options: &Options<'_>, waves: &mut Waves) -> anyhow::Result<()> {
        let target = options.target;
        if self.no_wait {
            ensure!(target.open()?.pending_waves().is_some(), REPLACED);
            return Ok(());
        }
        if !waves.rollout.is_back() {
            eprintln!(
                "If you interrupt this command, the machines continue, and `bootfabric rollout finish` is left to you. \
                 `bootfabric rollout hold` stops them."
            );
        }
        let (fabric, known) = wait::until_done(target, waves.rollout.id, SUBJECT)?;
        // Otherwise another command has ended them, and the active settings tell how.
        if known.rollout.action != Action::Finished {
            let Ended { marked, .. } = wait::finish(target, &fabric, &known, SUBJECT, options.allowed)?;
            if !marked.is_empty() {
                eprintln!("these had no turn, because they are marked as off or in repair: {marked}");
            }
        }
        ensure!(target.open()?.settings()? == waves.target, REPLACED);
        waves.done = true;
        Ok(())
    }
}

impl Waves {
    fn describe(&self) {
        let rollout = &self.rollout;
        let names: Vec<&str> = self.machines.iter().map(String::as_str).collect();
        let text = format!("waves on {}: {}", fold(names.iter().copied()), print::pace(rollout, &names));
        eprintln!("{}", Printable::line(&text));
        if rollout.soak > 0 {
            eprintln!("  each wave must stay healthy for {}", human_seconds(rollout.soak.into()));
        }
        eprintln!(
            "  a machine reboots in its turn if the change needs that, and goes back if it is not healthy"
        );
        eprintln!("  where a reboot is needed, {}", restart::describe(rollout));
    }
}

/// Returns the running machines for which something changes. That includes those that have an earlier proposal.
fn concerned<'a>(
    view: &'a View<'_>,
    status: &Status,
    [now, next]: [&LoadedConfig; 2],
) -> anyhow::Result<Vec<&'a Machine>> {
    let changes = now.changes_to(next);
    let changed: SortedSet<&str> = changes.machines.iter().map(String::as_str).collect();
    let generation = view.choices()?.settings.generation;
    let ahead = status.machines.iter().filter(|machine| machine.configured > generation);
    let mut cards: SortedSet<Mac> = ahead.filter_map(|machine| machine.mac.parse().ok()).collect();
    // The change may give a machine its name.
    let listed = next.configuration.by_hardware().filter(|(_, name)| changed.contains(name));
    cards.extend(listed.filter_map(|(key, _)| key.mac().map(Mac)));
    let concerns = |machine: &Machine| {
        changed.contains(machine.name.as_str())
            || changes.others && !now.configuration.lists(&machine.name)
            || machine.mac.is_some_and(|mac| cards.contains(&mac))
    };
    // A policy has proved that nothing changes for other machines, which the comparison above does not always know.
    let concerns = |machine: &Machine| {
        concerns(machine)
            && approval::policy().is_none_or(|it| it.covers(&now.configuration, Some(&machine.name)))
    };
    let machines = waves::machines(view, &concerns, status.mac.parse().ok())?;
    let is_marked = |machine: &Machine| machine.is_online && machine.is_excused() && concerns(machine);
    if approval::policy().is_some() && machines.is_empty() && view.machines.iter().any(is_marked) {
        let why = "all running machines that it concerns are marked, so none would try it first";
        anyhow::bail!(Forbidden(why.to_owned()));
    }
    Ok(machines)
}

/// Leaves out the machines whose nodes cannot take a turn, and warns of them.
fn without_old_nodes<'a>(
    target: &TargetArgs,
    status: &Status,
    mut chosen: Vec<&'a Machine>,
) -> anyhow::Result<Vec<&'a Machine>> {
    let versions: Versions = ask_node(&target.node.state, &node::control::Request::Status, None)?;
    ensure!(
        versions.own.version.edition >= FIRST_EDITION,
        "this computer's node is too old for waves: run `bootfabric node upgrade`"
    );
    if versions.peers.iter().any(|peer| peer.version.edition < FIRST_EDITION) {
        eprintln!(
            "note: a machine fails its turn if it needs new kernel arguments, and a node that is too old boots it. kexec avoids that"
        );
    }
    let old = wait::older_than(target, status, &chosen, FIRST_EDITION)?;
    let names = machines::names(old.iter().copied());
    ensure!(
        old.len() < chosen.len(),
        "the nodes of {names} are too old for waves, so nothing was changed: roll out an image with this version first"
    );
    if !old.is_empty() {
        eprintln!(
            "Warning: the nodes of {names} are too old for waves. They all change at once, after the last wave."
        );
    }
    let old: SortedSet<Option<Mac>> = old.iter().map(|machine| machine.mac).collect();
    chosen.retain(|machine| !old.contains(&machine.mac));
    Ok(chosen)
}

/// Leaves out the machines that a reboot would take to another system, and warns of them.
fn without_leaving<'a>(view: &View<'_>, mut chosen: Vec<&'a Machine>) -> anyhow::Result<Vec<&'a Machine>> {
    let leaving = reboot::leaving(view, &chosen)?;
    let names = machines::names(leaving.iter().copied());
    let why = format!("an order, a foreign image or the local disk decides the next boot of {names}");
    ensure!(
        leaving.len() < chosen.len(),
        "{why}, so no machine can take a turn, and nothing was changed. Without waves, all machines get the change at once"
    );
    if !leaving.is_empty() {
        eprintln!("Warning: {why}. They take no turn, and change at once after the last wave.");
    }
    chosen.retain(|machine| !leaving.contains(machine));
    Ok(chosen)
}

/// Warns if the waves `next` lack a command that the pending ones have. It may be the check that has stopped those.
fn warn_of_lost_commands(fabric: &Fabric, next: &Rollout) {
    let Some(earlier) = fabric.pending_waves().filter(|waves| !waves.is_back()) else { return };
    for (option, had, has) in
        [("--health", &earlier.health, &next.health), ("--drain", &earlier.drain, &next.drain)]
    {
        if !had.is_empty() && has.is_empty() {
            eprintln!("Warning: the waves that these replace had {option}, and these have none.");
        }
    }
}

/// Warns of what the reboot of a turn does not bring, and of what it brings besides the change.
fn warn_of_reboots(status: &Status, chosen: &[&Machine], [now, next]: [&Configuration; 2]) {
    let needs_active = |machine: &&Machine| {
        let name = machine.name.as_str();
        now.image_of(Some(name)) != next.image_of(Some(name))
            || now.addresses_of(name) != next.addresses_of(name)
            || now.changes_leased_network(next, Some(name))
    };
    let later = machines::names(chosen.iter().copied().filter(needs_active));
    if !later.is_empty() {
        eprintln!(
            "Warning: only the active configuration decides images, addresses and leases. After the waves, reboot \
             {later} with `bootfabric reboot`."
        );
    }
    let behind = status.machines.iter().filter(|machine| machine.behind && machine.online);
    let behind: SortedSet<&str> = behind.map(|machine| machine.name.as_str()).collect();
    let behind =
        machines::names(chosen.iter().copied().filter(|machine| behind.contains(machine.name.as_str())));
    if !behind.is_empty() {
        eprintln!(
            "Warning: if the change needs a reboot, these machines boot another version of their image: {behind}"
        );
    }
}

/// Warns that other files end the pending waves. With `--no-undo`, refuses to end those of another key.
/// `at_once` says that all machines get the other files without waves.
pub(super) fn warn_of_pending(options: &Options<'_>, view: &View<'_>, at_once: bool) -> anyhow::Result<()> {
    let fabric = view.fabric;
    let Some(pending) = fabric.pending_waves().filter(|waves| !waves.is_back()) else { return Ok(()) };
    let head = fabric.heads.get(&operator::waves::head()).context("the waves have no head")?;
    let signer = Printable::line(&head.operator_name);
    let is_own = match approval::current() {
        Some(approval) => {
            let latest = Reader::new(&fabric.heads, &fabric.store, fabric.trust_root).latest(&head.head.name);
            latest.and_then(|decision| decision.proposer).as_ref() == Some(&approval.proposer)
        }
        None => head.operator == options.target.home()?.operator()?.grant().operator(),
    };
    if options.no_undo && !is_own {
        return Err(Kind::Outdated.error(format!(
            "configuration {} of `{signer}` goes in waves, so nothing was changed: wait until it is finished or taken back",
            pending.to
        )));
    }
    eprintln!("warning: this replaces configuration {} of `{signer}`, which goes in waves", pending.to);
    if at_once {
        let known = view.rollouts.iter().filter(|known| known.group == CONFIG);
        let failed =
            known.flat_map(|known| &known.machines).filter(|it| it.state == State::Returned || it.unhealthy);
        let failed = fold(failed.map(|machine| machine.name.as_str()));
        if !failed.is_empty() {
            eprintln!("WARNING: configuration {} has failed on {}.", pending.to, Printable::line(&failed));
        }
        eprintln!(
            "All machines get your files at once. If these still have that change, it goes everywhere."
        );
    }
    Ok(())
}

/// Returns the machines of the pending waves to the active configuration, because the operator has set its files again.
pub(super) fn take_back(options: &Options<'_>, fabric: &Fabric) -> anyhow::Result<Waves> {
    let target = options.target;
    let view = target.view(fabric)?;
    warn_of_pending(options, &view, false)?;
    let operator = target.home()?.operator()?;
    let known = rollouts::select(&view.rollouts, Some(CONFIG))?;
    // A way back that is done has no turn left.
    let args = options.waves.filter(|_| !(known.rollout.is_back() && known.is_over()));
    let Changed { plan, rollout, .. } = match args {
        Some(args) => rollouts::back(
            &view,
            &operator,
            known,
            Some(&args.turn.requested_without_usual_health().health),
            options.allowed,
        )?,
        None => waves::withdraw(&view, &operator)?,
    };
    let pace = if args.is_some() { "in waves, with the earlier limits and drain" } else { "at once" };
    eprintln!("any machine that has configuration {} returns to {} {pace}", rollout.from, rollout.to);
    ensure!(options.yes || confirm("Sign it?")?, "nothing was changed");
    target.carry_out(fabric, plan)?;
    let machines = known.machines.iter().map(|machine| machine.name.clone()).collect();
    let mut waves = Waves { rollout, machines, done: args.is_none(), target: fabric.settings()? };
    if let Some(args) = args {
        args.follow(options, &mut waves)?;
    }
    Ok(waves)
}
