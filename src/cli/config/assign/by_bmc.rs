//! `config name --bmc` and `--power-on`: names machines with the help of their BMCs.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use bmc::failure::Failure;
use bmc::fleet::Fleet;
use bmc::identify::{Hardware, Identifier};
use bmc::power::{Action, Boot, State, apply};
use config::configuration::Configuration;
use config::configuration::names::fold;
use node::control::status::Status;
use node::control::{Request, ask_node};

use super::NameQueue;
use crate::cli::bmc_target::{Bmcs, PaceArgs, excuses, lines, note_pins, verdict};
use crate::cli::output::print_line;
use crate::cli::target::TargetArgs;
use crate::cli::time;
use crate::cli::wait;

#[derive(Debug, clap::Args)]
#[group(id = "by_bmc")]
pub(super) struct Args {
    /// Read the addresses from the BMCs, over Redfish
    #[arg(long, conflicts_with = "power_on")]
    bmc: bool,
    /// Let the BMCs power the machines on, one at a time
    #[arg(long)]
    power_on: bool,
    /// Ask for a network boot in BIOS mode, not UEFI
    #[arg(long, requires = "power_on")]
    bios: bool,
    /// Timeout for each machine
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = time::duration, requires = "power_on")]
    within: Duration,
    #[command(flatten)]
    pace: PaceArgs,
}

impl Args {
    pub(super) fn is_wanted(&self) -> bool {
        self.bmc || self.power_on
    }
}

pub(super) fn run(args: &Args, range: &str, target: &TargetArgs) -> anyhow::Result<()> {
    let bmcs = Bmcs::open(target)?;
    let mut names = bmcs.select(range)?;
    let identified = bmcs.configuration.identified();
    names.retain(|name| !identified.contains(name.as_str()));
    ensure!(!names.is_empty(), "all these machines have a MAC address or a UUID already");
    let fleet = bmcs.fleet(&names, args.pace.timeout())?;
    let results = if args.bmc {
        read_all(args, &bmcs.configuration, &fleet, &names)
    } else {
        power_on_each(args, &bmcs.configuration, &fleet, &names, target)
    };
    note_pins(&fleet);
    let results = results?;
    let mut failures = Vec::new();
    for (name, result) in names.iter().zip(&results) {
        if let Err(failure) = result {
            failures.push((name, Err(failure)));
        }
    }
    for line in lines(failures.into_iter()) {
        eprintln!("{line}");
    }
    verdict(&names, &results, excuses(target, &names, &results))
}

fn print(name: &str, field: &str, value: &str) -> anyhow::Result<()> {
    print_line(&format!("[node.{name}]\n{field} = \"{value}\""))
}

fn read_all(
    args: &Args,
    configuration: &Configuration,
    fleet: &Fleet,
    names: &[String],
) -> anyhow::Result<Vec<Result<(), Failure>>> {
    let read = args.pace.each(names, &|name| fleet.with(name, |bmc| bmc.hardware()));
    let all: Vec<&Hardware> = read.iter().flatten().collect();
    let identify = |hardware: &Hardware| {
        let (field, value, owner) = match hardware.identifier(&all)? {
            Identifier::Mac(mac) => {
                ("mac", mac.to_string(), configuration.name_of(mac.to_string().parse().ok(), None))
            }
            Identifier::Uuid(uuid) => ("uuid", uuid.clone(), configuration.name_of(None, uuid.parse().ok())),
        };
        match owner {
            Some(owner) => {
                Err(Failure::Refused(format!("{value} belongs to {owner} already: check bmc.address")))
            }
            None => Ok((field, value)),
        }
    };
    let mut results = Vec::new();
    for (name, hardware) in names.iter().zip(&read) {
        let found = hardware.as_ref().map_err(Clone::clone).and_then(identify);
        if let Ok((field, value)) = &found {
            print(name, field, value)?;
        }
        results.push(found.map(drop));
    }
    Ok(results)
}

/// Powers each machine on, waits for its firmware, and powers it off again, so that its other NICs stay silent.
fn power_on_each(
    args: &Args,
    configuration: &Configuration,
    fleet: &Fleet,
    names: &[String],
    target: &TargetArgs,
) -> anyhow::Result<Vec<Result<(), Failure>>> {
    ensure!(
        configuration.allows_strangers(),
        "nodes ignore unknown hosts: remove strangers = \"no\" meanwhile"
    );
    let seen: BTreeSet<String> = configuration.by_hardware().map(|(key, _)| key.to_string()).collect();
    let mut watch = UnknownHostWatch {
        target,
        identified: configuration.identified(),
        waiting: NameQueue { names: Vec::new(), seen },
    };
    let began = Instant::now();
    let boot = if args.bios { Boot::NetworkBios } else { Boot::Network };
    let states = args.pace.each(names, &|name| fleet.with(name, |bmc| bmc.state()));
    let on =
        names.iter().zip(&states).filter(|(_, state)| state.as_ref().is_ok_and(|state| *state != State::Off));
    let on = fold(on.map(|(name, _)| name.as_str()));
    ensure!(
        on.is_empty(),
        "a machine that is on could be mistaken for another: run `bootfabric power off '{on}'` first"
    );
    let mut results = Vec::new();
    for (name, state) in names.iter().zip(states) {
        if let Err(failure) = state {
            results.push(Err(failure));
            continue;
        }
        // This machine is still off, so all MAC addresses that have appeared belong to others. Discard them.
        watch.new_since(began)?;
        let since = Instant::now();
        eprintln!("powering on {name}");
        let found = match fleet.with(name, |bmc| apply(bmc, Action::On(boot))) {
            Ok(outcome) if outcome.before != State::Off => {
                bail!("somebody else has switched {name} on: try again")
            }
            Ok(_) => watch.wait(since, args.within),
            Err(failure) => Ok(Err(failure)),
        };
        let off = fleet.with(name, |bmc| apply(bmc, Action::Off));
        let found = found?;
        if let Ok(mac) = &found {
            print(name, "mac", mac)?;
        }
        if let Err(failure) = off {
            bail!("{name} may still be on, and could be mistaken for the next machine: {failure}");
        }
        results.push(found.map(drop));
    }
    Ok(results)
}

/// Watches for the firmware of unknown hosts.
struct UnknownHostWatch<'a> {
    target: &'a TargetArgs,
    identified: BTreeSet<&'a str>,
    waiting: NameQueue,
}

impl UnknownHostWatch<'_> {
    /// Returns the MAC addresses that have appeared since `time`, each only once.
    fn new_since(&mut self, time: Instant) -> anyhow::Result<Vec<String>> {
        let status = ask_node::<Status>(&self.target.node.state, &Request::STATUS, None);
        let mut machines = status.context("--power-on needs the node on this computer")?.machines;
        // The configuration may know a machine by its UUID.
        machines.retain(|machine| !self.identified.contains(machine.name.as_str()));
        // `take` uses up one name for each machine. Only the MAC addresses matter here, so the names are dummies.
        self.waiting.names = vec![String::new(); machines.len()];
        Ok(self.waiting.take(machines, time.elapsed().as_secs()).into_iter().map(|(_, mac)| mac).collect())
    }

    /// Waits for the one machine that was powered on at `time`, and returns its MAC address.
    /// The inner error fails only this machine. The outer one ends the command.
    fn wait(&mut self, time: Instant, within: Duration) -> anyhow::Result<Result<String, Failure>> {
        wait::until(&self.target.node, |_| {
            let why = match self.new_since(time)?.as_slice() {
                [mac] => return Ok(Some(Ok(mac.clone()))),
                [] if time.elapsed() < within => return Ok(None),
                [] => "it did not boot from the network: check its cable and console, or raise --within",
                _ => "several unknown hosts booted at once: switch the others off, and try again",
            };
            Ok(Some(Err(Failure::Refused(why.to_owned()))))
        })
    }
}
