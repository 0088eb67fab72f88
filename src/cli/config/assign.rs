//! `bootfabric config name`: machines get names in the order in which they are powered on.

mod by_bmc;

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashSet};

use anyhow::ensure;
use config::configuration::names::expand;
use node::control::status::{MachineEntry, Status};
use node::control::{Request, ask_node};

use super::load;
use crate::cli::output::print_line;
use crate::cli::target::TargetArgs;
use crate::cli::wait;

/// States of a machine before its first stage joins the fabric.
const FIRMWARE: [&str; 5] = ["dhcp", "loader", "script", "kernel", "first-stage"];

/// Options of `config name`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The lines go to standard output. Add them to your configuration, and set it:
  bootfabric config name 'n[01-32]' >>cluster/nodes.toml
  bootfabric config set cluster

The node on this machine must be running. Ctrl-C stops early.

With --bmc or --power-on you need not power the machines on by hand. The active
configuration must have their BMCs. --bmc needs no node.")]
pub(super) struct Args {
    /// The names, such as n[01-32]
    #[arg(value_name = "NAMES")]
    names: String,
    #[command(flatten)]
    by_bmc: by_bmc::Args,
    #[command(flatten)]
    target: TargetArgs,
}

pub(super) fn run(args: &Args) -> anyhow::Result<()> {
    if args.by_bmc.is_wanted() {
        return by_bmc::run(&args.by_bmc, &args.names, &args.target);
    }
    let fabric = args.target.open()?;
    args.target.refuse_other_node(&fabric)?;
    let settings = fabric.settings()?;
    let known = load::signed(&args.target, &fabric, &settings)?;
    let mut waiting = NameQueue {
        names: expand(&args.names).map_err(anyhow::Error::msg)?,
        seen: known.configuration.by_hardware().map(|(key, _)| key.to_string()).collect(),
    };
    let named: HashSet<&str> = known.configuration.by_hardware().map(|(_, name)| name).collect();
    waiting.names.retain(|name| !named.contains(name.as_str()));
    waiting.names.reverse();
    ensure!(!waiting.names.is_empty(), "all these machines have a MAC address already");
    let mut asked = String::new();
    wait::until(&args.target.node, |watch| {
        let status: Status = ask_node(&args.target.node.state, &Request::STATUS, None)?;
        // Name no machine before the first prompt: one that booted earlier is not the one that the operator powers on.
        if !asked.is_empty() {
            for (name, mac) in waiting.take(status.machines, watch.waited().as_secs()) {
                print_line(&format!("[node.{name}]\nmac = \"{mac}\""))?;
            }
        }
        let Some(next) = waiting.names.last() else { return Ok(Some(())) };
        if asked != *next {
            eprintln!("power on {next}");
            asked.clone_from(next);
        }
        Ok(None)
    })
}

/// The names that are left, with the next one at the end, and the machines that have a name already.
struct NameQueue {
    names: Vec<String>,
    seen: BTreeSet<String>,
}

impl NameQueue {
    /// Names the machines whose firmware sent a request in the last `seconds`, earliest first.
    fn take(&mut self, mut machines: Vec<MachineEntry>, seconds: u64) -> Vec<(String, String)> {
        machines.retain(|machine| {
            FIRMWARE.contains(&machine.stage.as_str())
                && machine.seconds.is_some_and(|since| since <= seconds)
                && self.seen.insert(machine.mac.clone())
        });
        machines.sort_by_key(|machine| Reverse(machine.seconds));
        machines.into_iter().map_while(|machine| Some((self.names.pop()?, machine.mac))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_booting_machines_get_the_next_names() {
        let machine = |mac: &str, stage: &str, seconds: u64| -> MachineEntry {
            let json = serde_json::json!({
                "mac": mac, "name": "", "address": null, "image": "", "version": "", "release": null, "stage": stage,
                "failure": "", "online": false, "behind": false, "spare_mib": 0, "seconds": seconds,
            });
            serde_json::from_value(json).unwrap()
        };
        let mut waiting = NameQueue {
            names: vec!["n3".into(), "n2".into(), "n1".into()],
            seen: ["known".to_owned()].into(),
        };
        let seen = vec![
            machine("known", "dhcp", 0),
            machine("second", "dhcp", 1),
            machine("before", "dhcp", 90),
            machine("runs", "running", 1),
            machine("first", "kernel", 3),
        ];
        let named = |names: &[(&str, &str)]| -> Vec<(String, String)> {
            names.iter().map(|(name, mac)| ((*name).to_owned(), (*mac).to_owned())).collect()
        };
        assert_eq!(waiting.take(seen.clone(), 60), named(&[("n1", "first"), ("n2", "second")]));
        assert_eq!(waiting.take(seen, 61), named(&[]));
        let both = vec![machine("third", "loader", 1), machine("fourth", "dhcp", 0)];
        assert_eq!(waiting.take(both, 70), named(&[("n3", "third")]));
    }
}
