//! `bootfabric config status`: shows how far each machine has applied the active configuration.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use fleet::State;
use fleet::assess::ConfigState;
use fleet::feed::Changes;
use fleet::overview::Overview;
use fleet::text::config::Summary;
use model::text::Printable;
use node::control::fleet::Query;
use operator::plan::families;
use operator::publish::Fabric;
use serde_json::json;

use crate::cli::output::{print_json, print_line};
use crate::cli::target::TargetArgs;
use crate::cli::{time, wait};

/// How long the node may take to apply what an operator has just signed.
const CATCH_UP: Duration = Duration::from_secs(5);
/// How long `--wait` waits for offline machines if this computer's node itself has an outage, or if all nodes restart.
const REJOIN: Duration = Duration::from_secs(30);
/// How long `--wait` waits for a machine that asks to be admitted. One that has just been admitted asks every 10 s.
const ADMISSION: Duration = Duration::from_secs(15);

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Wait until all machines have applied it; fail if one has not
    #[arg(long)]
    wait: bool,
    /// With --wait: do not fail because of machines that are offline
    #[arg(long)]
    ignore_offline: bool,
    /// Timeout
    #[arg(long, value_name = "TIME", default_value = "15m", value_parser = time::duration, requires = "wait")]
    timeout: Duration,
    /// Timeout for a machine that retries a step
    #[arg(long, value_name = "TIME", default_value = "3m", value_parser = time::duration, requires = "wait")]
    retry_timeout: Duration,
    #[command(flatten)]
    target: TargetArgs,
}

/// When each failure that may end by itself was first seen. The key is the machine's id and the step that it retries.
#[derive(Default)]
struct Retries(BTreeMap<(String, Option<u16>), Duration>);

impl Retries {
    /// Notes the failures at the time `now`. Returns whether one of them has not yet lasted for its timeout.
    fn may_succeed(&mut self, summary: &Summary<'_>, now: Duration, retry_timeout: Duration) -> bool {
        let mut may_succeed = false;
        for (machine, config) in summary.counted().filter(|(_, config)| config.state == ConfigState::Failed) {
            let timeout = match machine.state {
                State::Waiting => ADMISSION,
                _ if machine.up && config.retries.is_some() => retry_timeout,
                _ => continue,
            };
            let since = *self.0.entry((machine.id.clone(), config.retries)).or_insert(now);
            may_succeed |= now.saturating_sub(since) < timeout;
        }
        may_succeed
    }
}

pub(super) fn run(args: &Args) -> anyhow::Result<()> {
    let node = &args.target.node;
    let fabric = args.target.open()?;
    args.target.refuse_other_node(&fabric)?;
    let generation = fabric.settings()?.generation;
    let is_current =
        |fleet: &Changes| fleet.overview.as_ref().is_some_and(|overview| overview.generation >= generation);
    let fleet = if args.wait {
        wait_for_machines(args, &fabric, &is_current)?
    } else {
        match node.ask_fleet(Query::Changes { since: None, wait: 0 })? {
            fleet if is_current(&fleet) => fleet,
            _ => wait::until(node, |watch| {
                Ok((is_current(&watch.fleet) || watch.waited() >= CATCH_UP).then(|| watch.fleet.clone()))
            })?,
        }
    };
    let overview = fleet.overview.as_ref().filter(|_| is_current(&fleet)).with_context(|| {
        format!(
            "this computer's node does not report on configuration {generation}: if it runs an earlier bootfabric, run \
             `sudo bootfabric node upgrade`; otherwise see its log"
        )
    })?;
    let summary = Summary::new(&fleet.machines, overview.generation);
    if args.target.common.json {
        print_json(&to_json(&summary, overview, args.target.open()?.settings_id()?))?;
    } else {
        print(&summary, overview)?;
    }
    if args.wait { verdict(&summary, overview, args) } else { Ok(()) }
}

/// Waits until no machine is left that may still apply the configuration by itself. Returns the last state of all machines.
fn wait_for_machines(
    args: &Args,
    fabric: &Fabric,
    is_current: &dyn Fn(&Changes) -> bool,
) -> anyhow::Result<Changes> {
    let mut shown = String::new();
    let mut retries = Retries::default();
    let restarts_nodes = LazyCell::new(|| changes_families(fabric).unwrap_or(false));
    wait::until(&args.target.node, |watch| {
        let Some(overview) = watch.fleet.overview.as_ref().filter(|_| is_current(&watch.fleet)) else {
            return Ok((watch.waited() >= CATCH_UP).then(|| watch.fleet.clone()));
        };
        let summary = Summary::new(&watch.fleet.machines, overview.generation);
        let may_succeed = retries.may_succeed(&summary, watch.waited(), args.retry_timeout);
        let may_rejoin = summary.count(&[ConfigState::Offline]) > 0
            && (watch.outage().is_some_and(|outage| outage < REJOIN)
                || watch.waited() < REJOIN && *restarts_nodes);
        let is_busy =
            may_succeed || may_rejoin || summary.count(&[ConfigState::Applying, ConfigState::Booting]) > 0;
        if !is_busy || watch.waited() >= args.timeout {
            return Ok(Some(watch.fleet.clone()));
        }
        let mut headline = summary.headline();
        if let Some((machine, config)) =
            summary.counted().find(|(machine, config)| machine.up && config.retries.is_some())
        {
            headline = format!(
                "{headline}\n  {}  {}",
                machine.label(),
                config.problem.as_deref().unwrap_or_default()
            );
        }
        if headline != shown && !watch.is_cut_off() {
            eprintln!("{}", Printable::lines(&headline));
            shown = headline;
        }
        Ok(None)
    })
}

/// Whether the active configuration has switched IPv4 on or off, or changed an IPv6 prefix. All nodes restart for that.
fn changes_families(fabric: &Fabric) -> anyhow::Result<bool> {
    let settings = fabric.settings()?;
    let Some(previous) = settings.previous else { return Ok(false) };
    Ok(families::differ(
        &*fabric.configuration(&fabric.settings_at(previous)?)?,
        &*fabric.configuration(&settings)?,
    ))
}

fn print(summary: &Summary<'_>, overview: &Overview) -> anyhow::Result<()> {
    print_line(&summary.headline())?;
    summary.lines().iter().try_for_each(|line| print_line(&Printable::line(line).to_string()))?;
    if let Some(proposed) = overview.in_waves {
        print_line(&format!("Configuration {proposed} goes in waves: see `bootfabric rollout status`."))?;
    }
    if summary.counted().any(|(machine, config)| machine.up && config.state == ConfigState::Failed) {
        print_line("Run `journalctl -u bootfabric` on a machine to see all its problems in full.")?;
    }
    if overview.cut_off {
        print_line(
            "This computer's node reaches no other node, so the machines may be well: check its link.",
        )?;
    }
    Ok(())
}

fn to_json(summary: &Summary<'_>, overview: &Overview, id: fabric::id::ObjectId) -> serde_json::Value {
    let machines = summary.machines.iter().map(|(machine, config)| {
        json!({
            "name": machine.name,
            "mac": if machine.id == machine.name { "" } else { &machine.id },
            "online": machine.online,
            "configured": config.generation.unwrap_or(0),
            "problem": config.problem.as_deref().unwrap_or_default(),
            "needs_reboot": config.needs_reboot,
            "reboot_reason": config.reboot_reason,
            "differs": config.differs,
            "state": config.state,
            "needs_person": machine.needs_person(),
            "mark": machine.mark.as_ref().filter(|_| machine.is_excused()).map(|mark| mark.kind),
        })
    });
    json!({
        "generation": summary.generation,
        "id": id,
        "done": summary.count(&[ConfigState::Done]),
        "machines": Vec::from_iter(machines),
        "foreign": Vec::from_iter(summary.foreign.iter().map(|machine| machine.label())),
        "in_waves": overview.in_waves,
    })
}

/// Fails unless all machines have applied the configuration. Ignores those marked as off or in repair.
fn verdict(summary: &Summary<'_>, overview: &Overview, args: &Args) -> anyhow::Result<()> {
    let generation = summary.generation;
    let all = summary.counted().count();
    ensure!(
        overview.in_waves.is_none() && summary.count(&[ConfigState::InWaves]) == 0,
        "a configuration goes in waves: `bootfabric rollout status --follow` waits for them, and `bootfabric rollout finish \
         --group @config` ends them"
    );
    if let Some((first, _)) = summary.counted().find(|(_, config)| config.state == ConfigState::Failed) {
        let failed = summary.count(&[ConfigState::Failed]);
        let name = Printable::line(first.label());
        bail!(
            "{failed} of {all} machines could not apply configuration {generation}: see `bootfabric explain {name}`"
        );
    }
    if let Some((first, _)) = summary.counted().find(|(_, config)| config.state == ConfigState::Differs) {
        let changed = summary.count(&[ConfigState::Differs]);
        let name = Printable::line(first.label());
        bail!(
            "{changed} of {all} machines differ from configuration {generation}: see `bootfabric explain {name}`"
        );
    }
    let busy = summary.count(&[ConfigState::Applying, ConfigState::Booting]);
    ensure!(
        busy == 0,
        "{busy} of {all} machines are not done after {} s: raise --timeout",
        args.timeout.as_secs_f64()
    );
    let offline = summary.count(&[ConfigState::Offline]);
    ensure!(
        offline == 0 || !overview.cut_off,
        "this computer's node reaches no other node, so it cannot tell whether the machines have applied it: check its link"
    );
    ensure!(
        offline == 0 || args.ignore_offline,
        "{offline} of {all} machines are offline: they apply it when they return; --ignore-offline or `bootfabric mark` accepts that"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use fleet::facts::{BootStage, ConfigProblem, ConfigProgress, Facts, MachineStatus, ProblemKind};
    use operator::marks::{Kind, Mark};

    use super::*;

    #[test]
    fn marked_machines_are_shown_but_neither_awaited_nor_counted() {
        let machine = |name: &str, kind: Option<Kind>| MachineStatus {
            id: name.into(),
            name: Some(name.into()),
            stage: Some(BootStage::Running),
            online: kind != Some(Kind::Off),
            configured: Some(if kind.is_some() { 6 } else { 7 }),
            mark: kind.map(|kind| Mark {
                kind,
                reason: String::new(),
                operator: String::new(),
                signed_at: None,
            }),
            ..MachineStatus::default()
        };
        let machines =
            vec![machine("done", None), machine("off", Some(Kind::Off)), machine("old", Some(Kind::Repair))];
        let machines = fleet::machines(&Facts { generation: 7, machines, ..Facts::default() });
        let summary = Summary::new(&machines, 7);
        assert_eq!(Vec::from_iter(summary.counted().map(|(machine, _)| machine.label())), ["done"]);
        let json = to_json(&summary, &Overview::default(), fabric::id::ObjectId(fabric::id::Hash::of(b"")));
        assert_eq!([&json["machines"][1]["state"], &json["machines"][1]["mark"]], ["offline", "off"]);
    }

    #[test]
    fn waiting_gives_each_machine_time_for_its_retries() {
        let machine = |(number, kind): (usize, &ProblemKind)| MachineStatus {
            id: number.to_string(),
            stage: Some(BootStage::Running),
            online: true,
            configured: Some(7),
            config: ConfigProgress::Failed(ConfigProblem { kind: kind.clone(), text: "any words".into() }),
            ..MachineStatus::default()
        };
        let [mount, nic] = [1, 2].map(ProblemKind::Retrying);
        let other = ProblemKind::Other;
        let mut retries = Retries::default();
        for (seconds, kinds, expected) in [
            (0, [&other, &other], false),
            (10, [&mount, &other], true),
            (109, [&mount, &nic], true),
            (208, [&mount, &nic], true),
            (208, [&mount, &other], false),
            (209, [&mount, &nic], false),
            (209, [&nic, &nic], true),
        ] {
            let machines = kinds.into_iter().enumerate().map(machine).collect();
            let machines = fleet::machines(&Facts { generation: 7, machines, ..Facts::default() });
            let [now, timeout] = [seconds, 100].map(Duration::from_secs);
            assert_eq!(retries.may_succeed(&Summary::new(&machines, 7), now, timeout), expected, "{seconds}");
        }
    }
}
