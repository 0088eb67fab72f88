//! `bootfabric hardware`: the inventory of running machines.

mod csv;
mod fold;
mod vars;

use std::collections::{BTreeMap, HashMap, HashSet};

use anyhow::{Context, ensure};
use config::configuration::{Configuration, names};
use fleet::text::sentence::LOST_PEERS;
use node::control::Request;
use node::control::status::MachineEntry;
use node::peers::hardware::{MAX_MACHINES, Report, State, TIMEOUT};
use serde::Serialize;

use super::output::{print_json, print_line};
use super::target::{TargetArgs, may_have_machines};
use super::{marked_machines, naming, no_node};

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Equal machines are shown once, and the others by what differs. One machine alone
is shown with its ports and disks. See docs/06-operations/07-hardware.md.

Exit status: 1 if a machine is offline or does not answer. One that is marked as
off or in repair counts only if all the chosen machines are marked.")]
pub(crate) struct Args {
    /// Names or groups, such as n[01-32] or @gpu [default: all]
    #[arg(value_name = "RANGE")]
    range: Vec<String>,
    /// Print one row for each machine, for spreadsheets
    #[arg(long, conflicts_with = "json")]
    csv: bool,
    /// Print processors, memory and GPUs as a file for the configuration
    #[arg(long, conflicts_with_all = ["json", "csv"])]
    vars: bool,
    #[command(flatten)]
    target: TargetArgs,
}

/// A machine in the output. Field names are an interface.
#[derive(Debug, Serialize)]
struct Machine {
    name: String,
    #[serde(flatten)]
    report: Report,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let fabric = args.target.open()?;
    let configuration = fabric.configuration(&fabric.settings()?);
    let configuration = configuration.context("this program is too old for the configuration: update it")?;
    let status = args.target.status(&fabric)?;
    let status = status.with_context(|| {
        format!("only a running node can ask the machines: {}", no_node::remedy(&args.target.node.state))
    })?;
    let range = (!args.range.is_empty()).then(|| args.range.join(","));
    let chosen = choose(range.as_deref(), &configuration, &status.machines)?;
    let mut machines = Vec::new();
    for part in chosen.chunks(MAX_MACHINES) {
        let request = Request::Hardware { macs: part.iter().map(|(_, mac)| mac.clone()).collect() };
        let reports = args.target.node.ask::<Vec<Report>>(&request, Some(3 * TIMEOUT));
        let reports =
            reports.context("the node gave no inventory; if it is old, run `bootfabric node upgrade`")?;
        machines.extend(
            part.iter().zip(reports).map(|((name, _), report)| Machine { name: name.clone(), report }),
        );
    }
    if args.target.common.json {
        print_json(&machines)?;
    } else if args.vars {
        let (listed, unlisted): (Vec<_>, Vec<_>) =
            machines.iter().partition(|machine| configuration.lists(&machine.name));
        vars::lines(&listed).iter().try_for_each(|line| print_line(line))?;
        if !unlisted.is_empty() {
            let names = names::fold(unlisted.iter().map(|machine| machine.name.as_str()));
            eprintln!(
                "Warning: these machines are left out, because the configuration does not list them: {names}"
            );
        }
    } else {
        let lines = if args.csv { csv::lines(&machines) } else { fold::lines(&machines) };
        lines.iter().try_for_each(|line| print_line(line))?;
    }
    if machines.is_empty() {
        let is_lost = status.peers.is_empty() && may_have_machines(&fabric);
        eprintln!("{}", if is_lost { LOST_PEERS } else { "No machine has booted yet." });
    }
    let mut problems = BTreeMap::<&str, Vec<&str>>::new();
    for Machine { name, report } in machines.iter().filter(|machine| machine.report.state != State::Reported)
    {
        problems.entry(&report.problem).or_default().push(name);
    }
    for (problem, who) in problems {
        eprintln!("{}: {problem}", names::fold(who));
    }
    let marked = marked_machines::ask(&args.target.node)?
        .unless_all(machines.iter().map(|machine| machine.name.as_str()));
    let failing =
        machines.iter().filter(|machine| matches!(machine.report.state, State::Offline | State::Failed));
    let failing = failing.map(|machine| machine.name.as_str());
    let failed = marked_machines::count_failures(&marked, failing, "did not report their hardware");
    ensure!(failed == 0, "{failed} of {} machines did not report their hardware", machines.len());
    Ok(())
}

/// Returns the names and MAC addresses of the machines in `range`, in natural order.
/// The MAC address is empty if the node does not know it.
fn choose(
    range: Option<&str>,
    configuration: &Configuration,
    seen: &[MachineEntry],
) -> anyhow::Result<Vec<(String, String)>> {
    let mut by_name: HashMap<&str, Vec<&MachineEntry>> =
        configuration.names().map(|name| (name, Vec::new())).collect();
    let range = range.filter(|range| !matches!(*range, "all" | "@all"));
    // An operator's own computer runs no image of the fabric, and is shown only if it is named.
    for machine in seen.iter().filter(|machine| !machine.name.is_empty()) {
        if range.is_some() || !machine.image.is_empty() || by_name.contains_key(machine.name.as_str()) {
            by_name.entry(&machine.name).or_default().push(machine);
        }
    }
    if let Some(range) = range {
        // The configuration does not list the machines that are called `node-MAC`.
        let wanted = configuration.select_among(range, &naming::with_seen(Some(configuration), seen));
        let wanted: HashSet<String> = wanted.map_err(anyhow::Error::msg)?.into_iter().collect();
        by_name.retain(|name, _| wanted.contains(*name));
    }
    let mut chosen = Vec::new();
    for name in names::sorted(by_name.keys().copied()) {
        // A machine with several boot ports is listed once for each.
        let rows = by_name.get(name).map_or(&[][..], Vec::as_slice);
        let mut macs: Vec<String> = rows.iter().filter(|row| row.online).map(|row| row.mac.clone()).collect();
        // For an offline machine, use the port that was seen last.
        if macs.is_empty() {
            macs.push(
                rows.iter()
                    .min_by_key(|row| row.seconds.unwrap_or(u64::MAX))
                    .map_or_default(|row| row.mac.clone()),
            );
        }
        chosen.extend(macs.into_iter().map(|mac| (name.to_owned(), mac)));
    }
    Ok(chosen)
}

#[cfg(test)]
impl Machine {
    /// Returns a server with four memory modules, after `change`.
    fn example(name: &str, change: impl FnOnce(&mut machine::hardware::Hardware)) -> Self {
        let module = |slot| serde_json::json!({"slot": slot, "size": 16_u64 << 30, "kind": "DDR4"});
        let json = serde_json::json!({
            "vendor": "Acme", "model": "R1", "serial": format!("S-{name}"), "firmware": "v2", "bmc": "10.78.0.1",
            "memory": {"usable": (62_u64 << 30) + name.len() as u64, "modules": (["A1", "A2", "B1", "B2"].map(module))},
            "cards": [{"address": "0000:3b:00.0", "kind": "network", "id": "15b3:1017", "name": "Mellanox"}],
            "ports": [{"name": name, "card": "0000:3b:00.0", "speed": 25000, "switch": "sw1", "switch_port": name}],
            "disks": [{"device": format!("/dev/{name}"), "kind": "ssd", "size": 480_000_000_000_u64, "serial": name}],
        });
        let mut hardware = serde_json::from_value(json).unwrap();
        change(&mut hardware);
        Self {
            name: name.into(),
            report: Report {
                mac: "52:54:00:00:00:01".to_owned(),
                state: State::Reported,
                problem: String::new(),
                hardware: Some(hardware),
            },
        }
    }
}
