//! `bootfabric inventory`: lists all machines for tools such as Ansible.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use anyhow::Context;
use serde_json::{Value, json};

use super::output::{print_json, print_line};
use super::target::TargetArgs;
use crate::node::status::MachineStatus;
use crate::rollout::ALL;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Ansible:       bootfabric inventory >hosts && ansible -i hosts compute -m ping
ClusterShell:  docs/guide/operations.md shows how to add a group source")]
pub(crate) struct Args {
    /// Print only the names of the machines in this group, or in `all`
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
    /// Print only the names of the groups
    #[arg(long, conflicts_with = "group")]
    groups: bool,
    /// Print entries for /etc/hosts
    #[arg(long, conflicts_with_all = ["group", "groups"])]
    hosts: bool,
    // Ansible passes this flag to dynamic inventories.
    #[arg(long, hide = true)]
    list: bool,
    #[command(flatten)]
    target: TargetArgs,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let fabric = args.target.open()?;
    let configuration = fabric.configuration(&fabric.settings()?);
    let configuration = configuration.context("this program is too old for the configuration: update it")?;
    let mut machines: BTreeMap<String, Option<Ipv4Addr>> = configuration
        .names()
        .map(|name| (name.to_owned(), configuration.addresses_of(name).first().copied()))
        .collect();
    // Machines without a reserved address have one from the pool.
    let status = args.target.status(&fabric)?;
    // An operator's own computer runs no image of the fabric.
    let is_machine = |machine: &MachineStatus| !machine.name.is_empty() && !machine.image.is_empty();
    for machine in status.into_iter().flat_map(|status| status.machines).filter(is_machine) {
        let address = machines.entry(machine.name).or_default();
        *address = address.or(machine.address);
    }
    if args.hosts {
        let known = machines.iter().filter_map(|(name, address)| Some((name, (*address)?)));
        return known.into_iter().try_for_each(|(name, address)| {
            print_line(&format!("{address}\t{}", configuration.host_names(name, address).join(" ")))
        });
    }
    let mut groups: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for group in configuration.group_names() {
        groups.insert(group, configuration.members(group));
    }
    let names: Option<Vec<&str>> = match args.group.as_deref() {
        _ if args.groups => Some(groups.keys().copied().chain([ALL]).collect()),
        Some(ALL) => Some(machines.keys().map(String::as_str).collect()),
        Some(group) => {
            Some(groups.get(group).with_context(|| format!("there is no group `{group}`"))?.clone())
        }
        None => None,
    };
    if let Some(names) = names {
        if args.target.common.json {
            return print_json(&names);
        }
        return names.into_iter().try_for_each(print_line);
    }
    if args.list || args.target.common.json {
        return print_json(&ansible(&machines, &groups));
    }
    lines(&machines, &groups).iter().try_for_each(|line| print_line(line))
}

/// Returns the JSON of an Ansible dynamic inventory.
fn ansible(machines: &BTreeMap<String, Option<Ipv4Addr>>, groups: &BTreeMap<&str, Vec<&str>>) -> Value {
    let hosts = machines.iter().filter_map(|(name, address)| {
        Some((name.clone(), json!({ "ansible_host": (*address)?.to_string() })))
    });
    let mut all = json!({ "_meta": { "hostvars": hosts.collect::<serde_json::Map<_, _>>() } });
    all[ALL] = json!({ "hosts": machines.keys().collect::<Vec<_>>() });
    for (group, members) in groups {
        all[*group] = json!({ "hosts": members });
    }
    all
}

/// Returns the lines of an Ansible inventory in INI format.
fn lines(machines: &BTreeMap<String, Option<Ipv4Addr>>, groups: &BTreeMap<&str, Vec<&str>>) -> Vec<String> {
    let mut lines: Vec<String> = machines
        .iter()
        .map(|(name, address)| match address {
            Some(address) => format!("{name} ansible_host={address}"),
            None => name.clone(),
        })
        .collect();
    for (group, members) in groups {
        lines.push(format!("\n[{group}]"));
        lines.extend(members.iter().map(|name| (*name).to_owned()));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_name_machines_addresses_and_groups() {
        let machines =
            BTreeMap::from([("n1".to_owned(), Some([10, 77, 0, 5].into())), ("n2".to_owned(), None)]);
        let groups = BTreeMap::from([("compute", vec!["n1", "n2"])]);
        assert_eq!(
            lines(&machines, &groups).join("\n"),
            "n1 ansible_host=10.77.0.5\nn2\n\n[compute]\nn1\nn2"
        );
        let value = ansible(&machines, &groups);
        assert_eq!(value["compute"]["hosts"], json!(["n1", "n2"]));
        assert_eq!(value["_meta"]["hostvars"]["n1"]["ansible_host"], "10.77.0.5");
    }
}
