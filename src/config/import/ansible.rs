//! Reads an Ansible inventory: its hosts, its groups, and the variables that hold addresses.
//!
//! A variable is imported if its name is a known column title of a CSV list, or if `--column` names it. Other variables are
//! left to Ansible, and a *remark* to the operator names them.
//! A host inherits the variables of its groups, in Ansible's order. Its own variables override them.

pub(super) mod ini;
mod nested;
mod pattern;
pub(super) mod tree;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use linux::mac::Mac;

use super::draft::{Draft, Listed, Remarks, Unreadable};
use super::files::{Files, MAX_DEPTH};
use super::hosts::is_inside;
use super::list::{self, Choice, Column};
use super::values::{PASSWORD, is_secret};
pub(super) use ini::is_ini;
pub(super) use tree::is_yaml;

/// Most names in all groups together: ten for each of 10,000 machines.
const MAX_NAMES: usize = 100_000;
/// Most groups, which bounds the groups of one machine.
const MAX_GROUPS: usize = 2000;
/// The variables that say where Ansible connects to.
const HOST_VARIABLES: [&str; 2] = ["ansible_host", "ansible_ssh_host"];
/// The groups that every inventory has.
const BUILT_IN: [&str; 2] = ["all", "ungrouped"];

/// A variable that fills a field.
#[derive(Debug, Clone)]
struct Variable {
    line: usize,
    column: Column,
    values: Vec<String>,
}

type Variables = BTreeMap<String, Variable>;

#[derive(Debug, Default)]
struct Group {
    line: usize,
    parents: BTreeSet<String>,
    /// `ansible_group_priority`, if it is set.
    priority: Option<i64>,
    variables: Variables,
}

#[derive(Debug, Default)]
struct Host {
    line: usize,
    groups: BTreeSet<String>,
    variables: Variables,
}

/// An inventory, read from INI or from YAML.
#[derive(Debug, Default)]
pub(super) struct Inventory {
    groups: BTreeMap<String, Group>,
    hosts: BTreeMap<String, Host>,
    /// How many names the host patterns have expanded to so far.
    names: usize,
    /// The values of `--column`.
    choices: Vec<Choice>,
}

/// A variable as it is written: its line, its name, and its values. `None` stands for a nested value.
type Written = (usize, String, Option<Vec<String>>);

/// Returns a variable if it fills a field of the machine, such as its MAC address. Otherwise adds a remark about it.
fn variable(
    (line, name, values): Written,
    choices: &[Choice],
    owner: &str,
    remarks: &mut Remarks,
) -> Option<(String, Variable)> {
    let usual =
        if HOST_VARIABLES.contains(&name.as_str()) { Some(Column::Address) } else { Column::titled(&name) };
    let chosen = choices.iter().find(|choice| choice.title() == name).map(Choice::column);
    let column = chosen.or(usual.filter(|column| choices.iter().all(|choice| choice.column() != *column)));
    let values = match column {
        Some(Column::Mac | Column::BmcMac) => values.map(|all| all.into_iter().map(restored_mac).collect()),
        _ => values,
    };
    let is_computed = |value: &String| value.contains("{{") || value.starts_with("$ANSIBLE_VAULT");
    let why = match column.zip(values) {
        Some((Column::Name | Column::Group | Column::Image | Column::KernelArgs, _)) | None => {
            if is_secret(&name) && name.split('_').any(list::is_bmc) {
                PASSWORD
            } else {
                "only Ansible uses it"
            }
        }
        Some((_, values)) if values.iter().any(is_computed) => {
            "it is a template or encrypted, and the import computes nothing"
        }
        // As in `hardware=r640`.
        Some((Column::Mac, values))
            if !name.to_lowercase().contains("mac")
                && values.iter().all(|value| value.parse::<Mac>().is_err()) =>
        {
            "only Ansible uses it"
        }
        Some((column, values)) if values.len() > 1 && column != Column::Mac => {
            "it is a list: write one value"
        }
        Some((column, values)) => return Some((name, Variable { line, column, values })),
    };
    remarks.note(line, &name, owner, why);
    None
}

/// Returns the MAC address that `ansible-inventory` has printed as a number. YAML 1.1 reads `52:54:00:12:34:56` in base 60.
fn restored_mac(value: String) -> String {
    const FIRST_BYTE: u64 = 60_u64.pow(5);
    match value.parse::<u64>() {
        Ok(number) if value.len() < 12 && (10..100).contains(&(number / FIRST_BYTE)) => {
            let rest = (0..5).rev().map(|place| format!(":{:02}", number / 60_u64.pow(place) % 60));
            format!("{}{}", number / FIRST_BYTE, rest.collect::<String>())
        }
        _ => value,
    }
}

impl Inventory {
    fn new(choices: &[Choice]) -> Self {
        Self { choices: choices.to_vec(), ..Self::default() }
    }

    /// Fails if a value of `--column` fills no field.
    fn check_choices(&self) -> Result<(), Unreadable> {
        for choice in self.choices.iter().filter(|choice| !choice.title().is_empty()) {
            let of_hosts = self.hosts.values().map(|host| &host.variables);
            let mut all = of_hosts.chain(self.groups.values().map(|group| &group.variables));
            if !all.any(|variables| variables.contains_key(choice.title())) {
                let why = format!(
                    "no variable `{}` fills that field: --column takes one for mac, address, rack or the BMC",
                    choice.title()
                );
                return Err((1, why));
            }
        }
        Ok(())
    }

    /// Returns a group, which may be new.
    fn group(&mut self, line: usize, name: &str) -> Result<&mut Group, Unreadable> {
        if self.groups.len() > MAX_GROUPS {
            return Err((line, format!("there are more than {MAX_GROUPS} groups: remove some")));
        }
        Ok(self.groups.entry(name.to_owned()).or_insert_with(|| Group { line, ..Group::default() }))
    }

    fn set(&mut self, name: &str, written: Written, remarks: &mut Remarks) -> Result<(), Unreadable> {
        let line = written.0;
        if written.1 == "ansible_group_priority" {
            let priority = written.2.unwrap_or_default().first().and_then(|value| value.parse().ok());
            self.group(line, name)?.priority = priority;
        } else {
            let variable = variable(written, &self.choices, name, remarks);
            self.group(line, name)?.variables.extend(variable);
        }
        Ok(())
    }

    /// Adds the hosts of a pattern like `n[01:32]` to a group.
    fn add(
        &mut self,
        line: usize,
        pattern: &str,
        group: &str,
        written: Vec<Written>,
        remarks: &mut Remarks,
    ) -> Result<(), Unreadable> {
        // The error does not quote the pattern, because the text after the space or `=` may be a password.
        if pattern.contains(|c: char| c == '=' || c.is_whitespace()) {
            return Err((
                line,
                "a host's name has a space or a `=`: write the name first, then its variables".into(),
            ));
        }
        let (pattern, port) = pattern::split_port(pattern);
        if port.is_some() {
            remarks.note(line, "port", pattern, "only Ansible uses it");
        }
        let names = pattern::expand(pattern, MAX_NAMES - self.names).map_err(|why| (line, why))?;
        self.names += names.len();
        let variables: Variables = written
            .into_iter()
            .filter_map(|written| variable(written, &self.choices, pattern, remarks))
            .collect();
        for name in names {
            let host = self.hosts.entry(name).or_insert_with(|| Host { line, ..Host::default() });
            host.groups.insert(group.to_owned());
            host.variables.extend(variables.clone());
        }
        Ok(())
    }

    /// Returns the length of the longest chain of groups above each group.
    fn depths(&self) -> Result<BTreeMap<&str, usize>, Unreadable> {
        let mut depths: BTreeMap<&str, usize> =
            self.groups.keys().map(|name| (name.as_str(), usize::from(name != "all"))).collect();
        loop {
            let mut has_changed = false;
            for (name, group) in &self.groups {
                let above = group.parents.iter().filter_map(|parent| depths.get(parent.as_str())).max();
                let Some(depth) = above.map(|depth| depth + 1) else { continue };
                if depth > MAX_DEPTH {
                    return Err((
                        group.line,
                        format!("the groups above `{name}` contain each other: remove a child"),
                    ));
                }
                has_changed |= depths.insert(name, depth) != Some(depth);
            }
            if !has_changed {
                return Ok(depths);
            }
        }
    }

    /// Returns the groups of a host and those above them, lowest precedence first.
    fn groups_of<'a>(
        &'a self,
        host: &'a Host,
        depths: &BTreeMap<&str, usize>,
    ) -> Vec<(&'a String, &'a Group)> {
        let mut found = BTreeMap::new();
        let mut pending: Vec<&str> = host.groups.iter().map(String::as_str).chain(["all"]).collect();
        while let Some(name) = pending.pop() {
            if let Some((name, group)) = self.groups.get_key_value(name)
                && found.insert(name, group).is_none()
            {
                pending.extend(group.parents.iter().map(String::as_str));
            }
        }
        let mut groups = Vec::from_iter(found);
        groups.sort_by_key(|(name, group)| (depths.get(name.as_str()), group.priority.unwrap_or(1)));
        groups
    }

    /// Returns the hosts, and adds the groups to `draft`.
    pub(super) fn hosts(
        &self,
        subnet: Ipv4Net,
        bmc_user: Option<&str>,
        files: &Files<'_>,
        draft: &mut Draft,
    ) -> Result<Vec<Listed>, Unreadable> {
        for directory in ["host_vars", "group_vars"].into_iter().filter(|name| files.list(name).is_some()) {
            let why = "it is not read: import the output of `ansible-inventory -i FILE --list --yaml`, which has its variables";
            draft.remarks.note(1, &format!("directory {directory}"), "", why);
        }
        self.check_choices()?;
        let depths = self.depths()?;
        for (name, group) in self.groups.iter().filter(|(name, _)| !BUILT_IN.contains(&name.as_str())) {
            draft.group(group.line, name, Vec::new());
        }
        let mut all = Vec::new();
        for (name, host) in &self.hosts {
            if matches!(name.as_str(), "localhost" | "127.0.0.1" | "::1") {
                draft.remarks.note(host.line, "host", name, "it is the computer that runs Ansible");
                continue;
            }
            let groups = self.groups_of(host, &depths);
            let layers = groups.iter().map(|(_, group)| &group.variables).chain([&host.variables]);
            let variables: BTreeMap<&String, &Variable> = layers.flatten().collect();
            let mut listed = convert(name, host.line, &variables, subnet, bmc_user, draft);
            let names = groups.iter().map(|(name, _)| name.as_str());
            listed.groups = names.filter(|name| !BUILT_IN.contains(name)).map(str::to_owned).collect();
            all.push(listed);
        }
        Ok(all)
    }
}

/// Returns the host `name`, without its groups.
fn convert(
    name: &str,
    line: usize,
    variables: &BTreeMap<&String, &Variable>,
    subnet: Ipv4Net,
    bmc_user: Option<&str>,
    draft: &mut Draft,
) -> Listed {
    let mut filled: Vec<(&str, &Variable, &str)> = variables
        .iter()
        .filter_map(|(key, variable)| {
            Some((
                key.as_str(),
                *variable,
                variable.values.first().filter(|value| !value.is_empty())?.as_str(),
            ))
        })
        .collect();
    // The first variable for a field wins. So put an address in the fabric's subnet first, and `ipmi_ip` before `ipmi=true`.
    filled.sort_by_key(|(_, variable, value)| match variable.column {
        Column::Address => !is_inside(value, subnet),
        Column::Bmc => value.parse::<Ipv4Addr>().is_err(),
        _ => false,
    });
    let mut fields = BTreeMap::<Column, &Variable>::new();
    for (key, variable, value) in filled {
        if variable.column == Column::Address && value.contains(char::is_alphabetic) {
            draft.remarks.note(
                variable.line,
                key,
                name,
                "it is no IPv4 address, and the import looks up no names",
            );
        } else if fields.entry(variable.column).or_insert(variable).values != variable.values {
            draft.remarks.note(variable.line, key, name, "another variable fills its field");
        }
    }
    let value = |column: Column| match column {
        Column::Name => Some(name),
        _ => fields.get(&column)?.values.first().map(String::as_str),
    };
    let mut listed = Listed { line, ..Listed::default() };
    if name.parse::<Ipv4Addr>().is_ok() {
        name.clone_into(&mut listed.address);
    } else {
        name.clone_into(&mut listed.name);
    }
    if let Some(address) = value(Column::Address) {
        address.clone_into(&mut listed.address);
    }
    listed.macs = fields.get(&Column::Mac).map_or_default(|variable| variable.values.clone());
    listed.entries.extend(value(Column::Rack).map(|rack| draft.rack(line, rack)));
    listed.entries.extend(list::bmc(line, value, bmc_user, &mut draft.remarks));
    listed
}
