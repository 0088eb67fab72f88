//! The address plans that the twelfth edition accepts, and how to say them in earlier ones.
//!
//! | plan | earlier editions get |
//! |---|---|
//! | several cards with one address | the first of these cards |
//! | `routers` or `dns` with the address of a machine or a device | the DHCP option, which has the same effect |

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use fabric::trust::ConfigurationFiles;
use toml::{Table, Value};

use crate::configuration::{Configuration, options};

/// The fields that identify a machine, in the order of its addresses.
pub(super) const IDENTIFIERS: [&str; 3] = ["mac", "client-id", "uuid"];
/// The fields of a subnet that name servers, each with its DHCP option.
const SERVERS: [(&str, &str); 2] = [("routers", "routers"), ("dns", "domain-name-servers")];

/// Rewrites `whole`, which has the texts of `files`, for earlier editions. Returns the paths that it lacks then.
pub(super) fn rewrite(whole: &mut Table, files: &ConfigurationFiles) -> Vec<Vec<String>> {
    let mut left_out = Vec::new();
    for (name, node) in sections(whole, "node") {
        for (field, card) in remove_further_cards(node) {
            left_out.push(vec!["node".to_owned(), name.clone(), field.to_owned(), card]);
        }
    }
    if whole.contains_key("subnet") {
        let fixed = Configuration::in_any_fabric(files).map(|read| read.fixed_addresses());
        let fixed = fixed.unwrap_or_default();
        for (name, subnet) in sections(whole, "subnet") {
            for field in write_servers_as_options(subnet, &fixed) {
                left_out.push(vec!["subnet".to_owned(), name.clone(), field.to_owned()]);
            }
        }
    }
    left_out
}

fn sections<'a>(whole: &'a mut Table, kind: &str) -> impl Iterator<Item = (&'a String, &'a mut Table)> {
    let all = whole.get_mut(kind).and_then(Value::as_table_mut).into_iter().flatten();
    all.filter_map(|(name, section)| Some((name, section.as_table_mut()?)))
}

/// Returns the texts of a field that has one or a list.
fn texts(section: &Table, field: &str) -> Vec<String> {
    let Some(value) = section.get(field) else { return Vec::new() };
    let all = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    all.iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

fn set(section: &mut Table, field: &str, texts: Vec<String>) {
    if texts.is_empty() {
        section.remove(field);
    } else {
        section.insert(field.to_owned(), texts.into());
    }
}

/// Removes the identifiers that have the address of an earlier one. Returns each with its field.
fn remove_further_cards(node: &mut Table) -> Vec<(&'static str, String)> {
    let mut addresses = texts(node, "address");
    let cards = texts(node, "mac").len() + texts(node, "client-id").len();
    if let [only] = addresses.as_slice() {
        addresses = vec![only.clone(); cards];
    }
    let mut addresses = addresses.into_iter();
    let mut distinct: Vec<String> = Vec::new();
    let mut removed = Vec::new();
    let mut kept = IDENTIFIERS.map(|field| (field, Vec::new()));
    for (field, kept) in &mut kept {
        for card in texts(node, field) {
            let address = addresses.next();
            let is_same =
                |other: &String| address.as_deref().map(options::address) == Some(options::address(other));
            if distinct.iter().any(is_same) {
                removed.push((*field, card));
            } else {
                distinct.extend(address);
                kept.push(card);
            }
        }
    }
    if !removed.is_empty() {
        set(node, "address", distinct);
        for (field, kept) in kept {
            set(node, field, kept);
        }
    }
    removed
}

/// Writes `routers` and `dns` as options if they have a `fixed` address. Returns those fields.
fn write_servers_as_options(subnet: &mut Table, fixed: &BTreeSet<Ipv4Addr>) -> Vec<&'static str> {
    let is_fixed = |text: &String| options::address(text).is_ok_and(|address| fixed.contains(&address));
    let mut rewritten = Vec::new();
    for (field, option) in SERVERS {
        let servers = texts(subnet, field);
        if !servers.iter().any(is_fixed) {
            continue;
        }
        subnet.remove(field);
        if let Value::Table(written) = subnet.entry("options").or_insert(Table::new().into()) {
            written.retain(|name, _| options::code(name) != options::code(option));
            set(written, option, servers);
        }
        rewritten.push(field);
    }
    rewritten
}

/// Whether earlier editions get the field at `path` as an option, and so lose nothing.
pub(super) fn is_option(path: &[String]) -> bool {
    matches!(path, [kind, _, field] if kind == "subnet" && SERVERS.iter().any(|(known, _)| known == field))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::compat::{GENERATED, LeftOut, Signable, as_written, signable};
    use crate::configuration::one_text;
    use crate::configuration::tests::settings;

    /// Returns what nodes up to the eleventh edition get of `text`, and what they lack.
    fn reduced(text: &str) -> (Table, Vec<String>) {
        let read = Configuration::read(&one_text(text), &settings()).unwrap();
        let Signable { mut files, left_out } = signable(&one_text(text), 1).unwrap();
        assert_eq!(*as_written(&files), one_text(text));
        assert!(left_out.iter().all(|it| it.edition == 12 && it.machines(&read).is_none()), "{left_out:?}");
        files.remove("bootfabric.edition-12").unwrap();
        assert_eq!(files.keys().collect::<Vec<_>>(), [GENERATED]);
        let old = String::from_utf8_lossy(&files[GENERATED]).parse().unwrap();
        (old, left_out.iter().map(LeftOut::field).collect())
    }

    #[test]
    fn earlier_editions_get_the_first_card_with_each_address() {
        for address in ["'10.77.0.9'", "['10.77.0.9', '10.77.0.9']"] {
            let (old, lacks) = reduced(&format!(
                "node.n1 = {{mac = ['02:00:00:00:00:01', '02:00:00:00:00:02'], address = {address}}}"
            ));
            assert_eq!(
                old,
                "node.n1 = {mac = ['02:00:00:00:00:01'], address = ['10.77.0.9']}".parse().unwrap()
            );
            assert_eq!(lacks, ["node.n1.mac.\"02:00:00:00:00:02\""]);
        }
    }

    #[test]
    fn earlier_editions_keep_the_fixed_addresses_of_servers() {
        let nodes = "node.'n[1-2]'.address = '10.77.0.8-10.77.0.9'\n";
        for (new, old) in [
            (
                "{dns = ['10.77.0.9', '192.0.2.1']}",
                "{options.domain-name-servers = ['10.77.0.9', '192.0.2.1']}",
            ),
            ("{dns = '10.77.0.9', options.6 = '192.0.2.1'}", "{options.domain-name-servers = ['10.77.0.9']}"),
            ("{routers = ['10.77.0.8', '10.77.0.1']}", "{options.routers = ['10.77.0.8', '10.77.0.1']}"),
        ] {
            let text = |subnet: &str| format!("{nodes}subnet.'10.77.0.0/22' = {subnet}\n");
            assert_eq!(reduced(&text(new)), (text(old).parse().unwrap(), Vec::new()));
        }
    }
}
