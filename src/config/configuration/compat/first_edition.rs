//! The first edition of the configuration language, and how to say a configuration in it.
//!
//! The lists of fields describe a released program, so they never change, and a new field needs no entry here. A new
//! value or key of an old field needs a rule: write it the old way if there is one, or refuse it in [`is_known`].

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use toml::{Table, Value};

use crate::configuration::layer::Layered;
use crate::configuration::names;

const SUBNET: &[&str] = &["pools", "routers", "dns", "domain", "relays", "options"];
const IDENTITY: &[&str] = &["mac", "client-id", "uuid", "address", "group"];
const BOOT: &[&str] = &["rack", "image", "kernel-args", "loaders", "options", "boot-lease", "lease"];
/// System settings without fields of their own.
const SYSTEM: &[&str] = &[
    "timezone",
    "ntp",
    "sysctl",
    "modules",
    "syslog",
    "user-data",
    "vars",
    "admin-group",
    "unit-names",
    "time-sources",
];
/// System settings with named entries, and the fields of an entry.
const ENTRIES: &[(&str, &[&str])] = &[
    ("users", &["uid", "admin", "groups", "home", "shell", "comment", "password-hash", "ssh-keys"]),
    ("groups", &["gid"]),
    ("files", &["text", "template", "source", "secret", "link", "mode", "owner", "group", "restart"]),
    ("units", &["text", "state"]),
    ("mounts", &["what", "type", "options"]),
    (
        "network",
        &["ports", "bond", "bridge", "on", "vlan", "mtu", "address", "routes", "table", "rings", "offloads"],
    ),
    ("packages", &["run", "unpack", "container", "timeout"]),
];

/// Returns the valid configuration `whole` in the first edition, and the paths that it lacks then. `None` if
/// nothing changes.
pub(super) fn reduce(mut whole: Table) -> Option<(Table, Vec<Vec<String>>)> {
    let mut left_out = Vec::new();
    remove_unknown(&mut whole, &[], &is_known, &mut left_out);
    super::uuids::remove(&mut whole, &mut left_out);
    let nodes = whole.get_mut("node").and_then(Value::as_table_mut);
    let is_rewritten = nodes.is_some_and(|nodes| split_host_lists(nodes, &mut left_out));
    (is_rewritten || !left_out.is_empty()).then_some((whole, left_out))
}

/// Removes what an edition lacks from `table`, which is at `path`.
pub(super) fn remove_unknown(
    table: &mut Table,
    path: &[&str],
    is_known: &dyn Fn(&[&str], &Value) -> bool,
    left_out: &mut Vec<Vec<String>>,
) {
    table.retain(|name, value| {
        let path = [path, &[name]].concat();
        if !is_known(&path, value) {
            left_out.push(path.into_iter().map(str::to_owned).collect());
            return false;
        }
        if let Value::Table(inner) = value {
            remove_unknown(inner, &path, is_known, left_out);
        }
        true
    });
}

pub(super) fn is_known(path: &[&str], value: &Value) -> bool {
    match path {
        ["strangers" | "all"] | ["subnet" | "os" | "group" | "node"] => true,
        ["subnet" | "os" | "group" | "node", _] => true,
        ["subnet", _, field, ..] => SUBNET.contains(field),
        ["node", _, field] if IDENTITY.contains(field) => true,
        ["all", field, ..] | ["group" | "node", _, field, ..] if BOOT.contains(field) => true,
        ["all", setting @ ..] | ["os" | "group" | "node", _, setting @ ..] => {
            is_known_setting(setting, value)
        }
        _ => false,
    }
}

/// Whether the value of `ntp` has a group.
fn names_group(value: &Value) -> bool {
    match value {
        Value::Array(all) => all.iter().any(names_group),
        one => one.as_str().is_some_and(|text| text.starts_with('@')),
    }
}

fn is_known_setting(path: &[&str], value: &Value) -> bool {
    let fields = |kind: &str| ENTRIES.iter().find(|(known, _)| *known == kind).map(|(_, fields)| *fields);
    match path {
        ["ntp"] => !names_group(value),
        [kind, ..] if SYSTEM.contains(kind) => true,
        // Without that field the entry would have no content, or that of another layer.
        ["files", _] if value.get("encrypted").is_some() => false,
        ["files" | "mounts", path] => !is_kernel_path(path),
        ["network", _] => !needs_infiniband(value),
        ["network", _, "rings", field] => ["rx", "tx"].contains(field),
        [kind, _, field, ..] => fields(kind).is_some_and(|fields| fields.contains(field)),
        [kind, ..] => fields(kind).is_some(),
        [] => true,
    }
}

/// Whether an interface has a partition key, or names a port by its InfiniBand address of 20 bytes. Without that field
/// it would be another interface, so all of it is left out.
fn needs_infiniband(interface: &Value) -> bool {
    let mut ports = ["ports", "on"].into_iter().filter_map(|field| interface.get(field)).flat_map(strings);
    interface.get("pkey").is_some() || ports.any(|port| port.split([':', '-']).count() == 20)
}

fn is_kernel_path(path: &str) -> bool {
    matches!(path.split('/').nth(1), Some("proc" | "sys" | "dev"))
}

/// Returns a string, or the strings of a list.
fn strings(value: &Value) -> Vec<&str> {
    value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice)
        .iter()
        .filter_map(Value::as_str)
        .collect()
}

/// Replaces each section for a host list, like `n[1-4],gpu1`, by sections for ranges. Returns whether there was one.
fn split_host_lists(nodes: &mut Table, left_out: &mut Vec<Vec<String>>) -> bool {
    let is_later = |(pattern, section): &(&String, &Value)| {
        !is_range(pattern) || pattern.contains('[') && !section.get("address").is_none_or(are_addresses)
    };
    let lists: Vec<String> = nodes.iter().filter(is_later).map(|(pattern, _)| pattern.clone()).collect();
    for pattern in &lists {
        let Some(Value::Table(mut section)) = nodes.remove(pattern) else { continue };
        let names = names::expand(pattern).unwrap_or_default();
        let written =
            section.remove("address").map(|all| strings(&all).into_iter().map(Into::into).collect());
        let addresses = written.and_then(|written: Vec<String>| names::addresses(&written, names.len()).ok());
        let with_addresses = |positions: &[usize]| {
            let own = |all: &Vec<Ipv4Addr>| -> Vec<String> {
                positions.iter().filter_map(|at| all.get(*at)).map(ToString::to_string).collect()
            };
            let mut section = section.clone();
            section.extend(addresses.as_ref().map(|all| ("address".to_owned(), own(all).into())));
            section
        };
        // The numbers and positions of the names, by the text around their numbers.
        let mut ranges = BTreeMap::<_, (Vec<&str>, Vec<usize>)>::new();
        for (at, name) in names.iter().enumerate() {
            match names::around_number(name) {
                Some((before, number, after)) => {
                    let (numbers, positions) = ranges.entry((before, after)).or_default();
                    numbers.push(number);
                    positions.push(at);
                }
                None => add_below(nodes, name, with_addresses(&[at]), left_out),
            }
        }
        for ((before, after), (numbers, positions)) in ranges {
            nodes
                .insert(format!("{before}[{}]{after}", numbers.join(",")), with_addresses(&positions).into());
        }
    }
    !lists.is_empty()
}

/// Whether `pattern` is a name, or has only numbers, dashes and commas in brackets.
fn is_range(pattern: &str) -> bool {
    pattern.split(['[', ']']).enumerate().all(|(n, part)| {
        let is_inside = n % 2 == 1;
        part.bytes().all(|b| {
            b.is_ascii_digit() || b == b'-' || if is_inside { b == b',' } else { b.is_ascii_alphabetic() }
        })
    })
}

/// Whether `value` is `FIRST-LAST` or a list of addresses.
fn are_addresses(value: &Value) -> bool {
    match strings(value).as_slice() {
        [range] => range.splitn(2, '-').all(|address| address.trim().parse::<Ipv4Addr>().is_ok()),
        list => list.iter().all(|address| address.parse::<Ipv4Addr>().is_ok()),
    }
}

/// Merges `below` into the machine's own section: a name without a number cannot be a range.
fn add_below(nodes: &mut Table, name: &str, mut below: Table, left_out: &mut Vec<Vec<String>>) {
    let Some(Value::Table(own)) = nodes.get_mut(name) else {
        // Only the machines of a range may lack an identifier.
        left_out.push(vec!["node".to_owned(), name.to_owned()]);
        return;
    };
    let arguments: Vec<_> =
        [&below, &*own].iter().filter_map(|layer| layer.get("kernel-args")?.as_str()).collect();
    let arguments = (!arguments.is_empty()).then(|| ("kernel-args".to_owned(), arguments.join(" ").into()));
    // An entry may have only one of these fields, and that of the machine counts.
    for (kind, sources) in [
        ("files", &["text", "template", "source", "secret", "link"][..]),
        ("packages", &["run", "unpack", "container"]),
    ] {
        let entries = below.get_mut(kind).and_then(Value::as_table_mut).into_iter().flatten();
        for (key, entry) in entries {
            let above = own.get(kind).and_then(|entries| entries.get(key));
            if let (Value::Table(entry), Some(above)) = (entry, above)
                && sources.iter().any(|source| above.get(source).is_some())
            {
                let is_secret = above.get("secret").is_some() && !entry.contains_key("secret");
                entry.retain(|field, _| !(sources.contains(&field) || is_secret && field == "mode"));
            }
        }
    }
    below.override_with(own);
    below.extend(arguments);
    *own = below;
}
