//! `bootfabric inventory`: lists all machines for tools such as Ansible.

mod variables;

use std::collections::{BTreeMap, HashMap};
use std::io::{ErrorKind, IsTerminal};
use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::{Context, ensure};
use config::configuration::Configuration;
use config::configuration::names::sorted;
use config::configuration::words::ANSIBLE_GROUPS;
use config::site_server::{self, Server};
use ipnet::Ipv4Net;
use linux::interface::parse_cidr;
use node::control::status::MachineEntry;
use node::own::SshFiles;
use rollout::ALL;
use serde_json::{Value, json};

use self::variables::Host;
use super::output::{print_json, print_line};
use super::target::TargetArgs;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Ansible:       bootfabric inventory >hosts && ansible -i hosts compute -m ping
ClusterShell:  docs/08-integrations/03-ansible.md adds a group source
SSH by name:   docs/08-integrations/02-ssh.md uses --ssh-config
DHCP server:   docs/04-networking/03-existing-dhcp.md uses --dhcp-server")]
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
    /// Write `_` for `-` in the names of groups, as Ansible prefers
    #[arg(long, conflicts_with_all = ["group", "groups", "hosts"])]
    underscores: bool,
    /// Print the settings with which ssh finds machines by name
    #[arg(long, conflicts_with_all = ["group", "groups", "hosts", "underscores", "list", "json"])]
    ssh_config: bool,
    /// Print the machines' current SSH host keys; needs no root
    #[arg(long, conflicts_with_all = ["group", "groups", "hosts", "underscores", "list", "json", "ssh_config"])]
    known_hosts: bool,
    /// Print the reservations for kea, dnsmasq or dhcpd
    #[arg(long, value_name = "SERVER", value_enum, hide_possible_values = true)]
    #[arg(conflicts_with_all = ["group", "groups", "hosts", "underscores", "list", "json", "ssh_config", "known_hosts"])]
    dhcp_server: Option<DhcpServer>,
    /// For Kea: the subnet [default: the fabric's own]
    #[arg(long, value_name = "A.B.C.D/N", value_parser = parse_cidr, requires = "dhcp_server")]
    subnet: Option<Ipv4Net>,
    // Ansible passes this flag to dynamic inventories.
    #[arg(long, hide = true)]
    list: bool,
    #[command(flatten)]
    target: TargetArgs,
}

/// The values of `--dhcp-server`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum DhcpServer {
    Kea,
    Dnsmasq,
    Dhcpd,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    if args.ssh_config {
        return print_ssh_config(&args.target.node.state);
    }
    if args.known_hosts {
        return print_known_hosts(&args.target.node.state);
    }
    let fabric = args.target.open()?;
    let configuration = fabric.configuration(&fabric.settings()?);
    let configuration = configuration.context("this program is too old for the configuration: update it")?;
    if let Some(server) = args.dhcp_server {
        return print_reservations(&configuration, server, args.subnet);
    }
    let mut machines: HashMap<String, Option<Ipv4Addr>> = configuration
        .names()
        .map(|name| (name.to_owned(), configuration.addresses_of(name).first().copied()))
        .collect();
    // Add the addresses that the node has seen: a machine may have one from the pool, even if it has a fixed one.
    let status = args.target.status(&fabric)?;
    // An operator's own computer runs no image of the fabric.
    let is_machine = |machine: &MachineEntry| !machine.name.is_empty() && !machine.image.is_empty();
    for machine in status.into_iter().flat_map(|status| status.machines).filter(is_machine) {
        let fixed = configuration.addresses_of(&machine.name);
        let observed = machine.address.filter(|address| machine.online && !fixed.contains(address));
        let address = machines.entry(machine.name).or_default();
        *address = observed.or(*address).or(machine.address);
    }
    let in_order = sorted(machines.keys().map(String::as_str)).into_iter();
    let machines: Vec<_> = in_order.map(|name| (name, machines.get(name).copied().flatten())).collect();
    if args.hosts {
        let known = machines.iter().filter_map(|(name, number)| Some((*name, (*number)?)));
        let mut entries = known.flat_map(|(name, number)| host_entries(&configuration, name, number));
        return entries.try_for_each(|line| print_line(&line));
    }
    let main = |number| configuration.main_address(number);
    let machines: Vec<_> = machines.into_iter().map(|(name, number)| (name, number.map(main))).collect();
    let mut groups: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for group in configuration.group_names() {
        groups.insert(group, configuration.members(group));
    }
    let names: Option<Vec<&str>> = match args.group.as_deref() {
        _ if args.groups => Some([sorted(groups.keys().copied()), vec![ALL]].concat()),
        Some(ALL) => Some(machines.iter().map(|(name, _)| *name).collect()),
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
    let groups = for_ansible(groups, args.underscores);
    let hosts = variables::of_hosts(&configuration, &machines);
    if args.list || args.target.common.json {
        return print_json(&ansible(hosts, &groups));
    }
    lines(&hosts, &groups).iter().try_for_each(|line| print_line(line))
}

/// Prints the file that the site's DHCP `server` includes.
fn print_reservations(
    configuration: &Configuration,
    server: DhcpServer,
    subnet: Option<Ipv4Net>,
) -> anyhow::Result<()> {
    ensure!(configuration.has_ipv4(), "the machines have no IPv4, so a DHCP server needs no reservations");
    ensure!(
        subnet.is_none() || server == DhcpServer::Kea,
        "only Kea needs a file for each subnet: leave --subnet out"
    );
    let networks =
        configuration.subnets().map(|known| Ipv4Net::new(known.network.address(), known.network.prefix()));
    let networks = networks.collect::<Result<Vec<_>, _>>()?;
    let own = configuration.link().network;
    let subnet = subnet.map_or(Ipv4Net::new(own.address(), own.prefix())?, |subnet| subnet.trunc());
    ensure!(networks.contains(&subnet), "the configuration has no [subnet.\"{subnet}\"]");
    let server = match server {
        DhcpServer::Kea => Server::Kea(subnet),
        DhcpServer::Dnsmasq => Server::Dnsmasq,
        DhcpServer::Dhcpd => Server::Dhcpd,
    };
    let file = site_server::include(configuration, server);
    for warning in file.warnings {
        eprintln!("Warning: {warning}");
    }
    file.lines.iter().try_for_each(|line| print_line(line))
}

fn print_ssh_config(state: &Path) -> anyhow::Result<()> {
    let files = SshFiles::of(state)?;
    warn_without_list(&files);
    print_line(&files.include())
}

/// Prints nothing while no node runs, and succeeds: `ssh` ends every connection whose `KnownHostsCommand` fails.
fn print_known_hosts(state: &Path) -> anyhow::Result<()> {
    let files = SshFiles::of(state)?;
    if std::io::stdout().is_terminal() {
        warn_without_list(&files);
    }
    match std::fs::read_to_string(&files.known_hosts) {
        Ok(text) => text.lines().try_for_each(print_line),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", files.known_hosts.display())),
    }
}

fn warn_without_list(files: &SshFiles) {
    if !std::fs::metadata(&files.config).is_ok_and(|file| file.len() > 0) {
        eprintln!(
            "Warning: no node lists machines in {} yet. `bootfabric up` does so while it runs; a node of an earlier \
             version needs `bootfabric node upgrade`.",
            files.config.display()
        );
    }
}

/// Returns the lines of /etc/hosts for a machine: one for each of its addresses.
fn host_entries(configuration: &Configuration, name: &str, number: Ipv4Addr) -> Vec<String> {
    let names = configuration.host_names(name, number).join(" ");
    let addresses = configuration.families_at(number).addresses(number);
    addresses.iter().map(|address| format!("{address}\t{names}")).collect()
}

/// Returns the groups under their names for Ansible. Skips a group whose name is reserved or taken, with a warning.
fn for_ansible<'a>(
    groups: BTreeMap<&str, Vec<&'a str>>,
    underscores: bool,
) -> BTreeMap<String, Vec<&'a str>> {
    let mut renamed: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (group, members) in groups {
        let mut name = group.to_owned();
        if underscores {
            let first = if group.starts_with(|c: char| c.is_ascii_digit()) { "_" } else { "" };
            name = format!("{first}{}", group.replace('-', "_"));
        }
        if ANSIBLE_GROUPS.contains(&name.as_str()) || renamed.contains_key(&name) {
            eprintln!(
                "Warning: the group `{group}` is left out, because the name `{name}` is taken: rename it"
            );
        } else {
            renamed.insert(name, members);
        }
    }
    renamed
}

/// Returns the JSON of an Ansible dynamic inventory.
fn ansible(hosts: Vec<Host<'_>>, groups: &BTreeMap<String, Vec<&str>>) -> Value {
    let mut all = json!({ "_meta": { "hostvars": {} } });
    all[ALL] = json!({ "hosts": hosts.iter().map(|host| host.name).collect::<Vec<_>>() });
    for host in hosts.into_iter().filter(|host| !host.variables.is_empty()) {
        all["_meta"]["hostvars"][host.name] = host.variables.into();
    }
    for (group, members) in groups {
        all[group] = json!({ "hosts": members });
    }
    all
}

/// Returns the lines of an Ansible inventory in INI format.
fn lines(hosts: &[Host<'_>], groups: &BTreeMap<String, Vec<&str>>) -> Vec<String> {
    let mut lines: Vec<String> = hosts.iter().map(Host::line).collect();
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
        let machines = [("n1", Some([10, 77, 0, 5].into())), ("n2", None)];
        let settings = fabric::trust::Settings::default_for_bare_switch("test");
        let configuration = Configuration::read(&config::configuration::one_text(""), &settings).unwrap();
        let hosts = variables::of_hosts(&configuration, &machines);
        let groups = BTreeMap::from([("compute".to_owned(), vec!["n1", "n2"])]);
        assert_eq!(lines(&hosts, &groups).join("\n"), "n1 ansible_host=10.77.0.5\nn2\n\n[compute]\nn1\nn2");
        let value = ansible(hosts, &groups);
        assert_eq!(value["compute"]["hosts"], json!(["n1", "n2"]));
        assert_eq!(value["_meta"]["hostvars"]["n1"]["ansible_host"], "10.77.0.5");
    }

    #[test]
    fn a_machine_has_an_entry_for_each_of_its_addresses() {
        let settings = fabric::trust::Settings::default_for_bare_switch("test");
        let entries = |first: &str| {
            let text = format!("{first}\nsubnet.'10.77.0.0/22'.ipv6 = 'fd12::/64'");
            let configuration =
                Configuration::read(&config::configuration::one_text(&text), &settings).unwrap();
            host_entries(&configuration, "n1", Ipv4Addr::new(10, 77, 0, 5))
        };
        assert_eq!(entries(""), ["10.77.0.5\tn1", "fd12::a4d:5\tn1"]);
        assert_eq!(entries("ipv4 = false"), ["fd12::a4d:5\tn1"]);
    }
}
