//! Reads an inventory in Ansible's YAML notation, which `ansible-inventory --list --yaml` prints too.

use std::collections::BTreeMap;

use ipnet::Ipv4Net;

use super::{Inventory, Written, nested};
use crate::import::draft::{Draft, Remarks, Unreadable};
use crate::import::list::Choice;
use crate::yaml::{self, Node, Value};

/// Whether `text` is YAML with a group that has `hosts` or `children`.
pub(in crate::import) fn is_yaml(text: &str) -> bool {
    let is_group = |node: &Node| matches!(&node.value, Value::Map(keys) if keys.contains_key("hosts") || keys.contains_key("children"));
    if !text.contains("hosts") && !text.contains("children") {
        return false;
    }
    match yaml::parse(text) {
        Ok(document) => matches!(document.value, Value::Map(all) if all.values().any(is_group)),
        // The reader then says what is wrong.
        Err(_) => text.lines().any(|line| line.trim() == "hosts:"),
    }
}

pub(in crate::import) fn read(
    text: &str,
    choices: &[Choice],
    subnet: Ipv4Net,
    draft: &mut Draft,
) -> Result<Inventory, Unreadable> {
    let mut inventory = Inventory::new(choices);
    for (name, node) in entries("the file", yaml::parse(text)?)? {
        group(&name, node, subnet, &mut inventory, &mut draft.remarks)?;
    }
    Ok(inventory)
}

/// Returns the entries of a map in the order of the file.
/// As in Ansible, a single word under `hosts` or `children` counts as a map with that one key.
fn entries(name: &str, Node { line, value }: Node) -> Result<Vec<(String, Node)>, Unreadable> {
    let all = match value {
        Value::Map(all) => all,
        Value::Text(text) if text.is_empty() => BTreeMap::new(),
        Value::Text(text) if !text.contains(char::is_whitespace) && matches!(name, "hosts" | "children") => {
            BTreeMap::from([(text, Node { line, value: Value::Text(String::new()) })])
        }
        _ => {
            let why = format!(
                "`{name}` needs indented `NAME:` lines, as `ansible-inventory --list --yaml` prints them"
            );
            return Err((line, why));
        }
    };
    let mut all = Vec::from_iter(all);
    all.sort_by_key(|(_, node)| node.line);
    Ok(all)
}

fn variables(owner: &str, node: Node) -> Result<Vec<Written>, Unreadable> {
    let text = |value: Value| if let Value::Text(text) = value { Some(text) } else { None };
    let written = entries(owner, node)?.into_iter().map(|(name, Node { line, value })| {
        let values = match value {
            Value::List(all) => all.into_iter().map(|node| text(node.value)).collect(),
            other => text(other).map(|text| vec![text]),
        };
        (line, name, values)
    });
    Ok(written.collect())
}

fn group(
    name: &str,
    node: Node,
    subnet: Ipv4Net,
    inventory: &mut Inventory,
    remarks: &mut Remarks,
) -> Result<(), Unreadable> {
    inventory.group(node.line, name)?;
    for (key, node) in entries(name, node)? {
        match key.as_str() {
            "vars" => {
                for written in variables(&key, node)? {
                    inventory.set(name, written, remarks)?;
                }
            }
            "children" => {
                for (child, node) in entries(&key, node)? {
                    inventory.group(node.line, &child)?.parents.insert(name.to_owned());
                    group(&child, node, subnet, inventory, remarks)?;
                }
            }
            "hosts" => {
                for (pattern, mut node) in entries(&key, node)? {
                    let line = node.line;
                    let mut written = nested::take(&mut node, subnet, &pattern, remarks);
                    written.extend(variables(&pattern, node)?);
                    inventory.add(line, &pattern, name, written, remarks)?;
                }
            }
            _ => remarks.note(
                node.line,
                &key,
                name,
                "Ansible reads only `hosts`, `children` and `vars` of a group",
            ),
        }
    }
    Ok(())
}
