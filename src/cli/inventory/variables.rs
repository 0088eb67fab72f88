//! The variables that Ansible gets for each host.
//!
//! An operator who may change only `vars` must not be able to run commands on the computer with Ansible, or to redirect its connections.

use std::collections::BTreeMap;
use std::net::IpAddr;

use config::configuration::Configuration;
use serde_json::{Map, Value};

/// A host of an inventory.
pub(super) struct Host<'a> {
    pub(super) name: &'a str,
    pub(super) variables: Map<String, Value>,
}

/// Returns the hosts for `machines`, each with its main address if that is known. Warns of variables that are left out.
pub(super) fn of_hosts<'a>(
    configuration: &Configuration,
    machines: &[(&'a str, Option<IpAddr>)],
) -> Vec<Host<'a>> {
    let mut left_out = BTreeMap::new();
    let mut hosts = Vec::new();
    for &(name, address) in machines {
        let rack = Some(configuration.rack_of(Some(name), None)).filter(|rack| !rack.is_empty());
        let bmc = configuration.bmc(name).map(|bmc| bmc.address.clone());
        let mut variables = Map::new();
        variables.extend(address.map(|own| ("ansible_host".to_owned(), own.to_string().into())));
        let fields = [("rack", rack), ("bmc_address", bmc)];
        let fields = fields.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?.into())));
        for (key, value) in fields.chain(configuration.vars_of(Some(name))) {
            match check_name(&key).and_then(|()| converted(value)) {
                Ok(value) => drop(variables.insert(key, value)),
                Err(why) => drop(left_out.insert(key, why.to_owned())),
            }
        }
        hosts.push(Host { name, variables });
    }
    for (key, why) in left_out {
        eprintln!("Warning: the variable `{}` is left out, because {why}", key.escape_debug());
    }
    hosts
}

fn check_name(name: &str) -> Result<(), &'static str> {
    let is_reserved = ["ansible_", "__ansible_", "inventory_"].iter().any(|start| name.starts_with(start));
    if is_reserved || ["lookup", "query", "q"].contains(&name) {
        return Err("it would control Ansible: set it in Ansible's own group_vars");
    }
    let is_identifier = name.starts_with(|c: char| !c.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    is_identifier.ok_or("Ansible allows only letters, digits and `_` in a name: rename it")
}

/// Returns a value of the configuration as Ansible gets it.
fn converted(value: toml::Value) -> Result<Value, &'static str> {
    let plain = |text: String| {
        // A final `{` counts too: a playbook may concatenate this text with another one.
        let is_template = ["{{", "{%", "{#"].iter().any(|start| text.contains(start))
            || text.ends_with('{')
            || text.starts_with("#jinja2:");
        if is_template { Err("Ansible would evaluate its text as a template") } else { Ok(text) }
    };
    Ok(match value {
        toml::Value::String(text) => plain(text)?.into(),
        toml::Value::Integer(number) => number.into(),
        toml::Value::Float(number) if number.is_finite() => number.into(),
        toml::Value::Float(_) => return Err("an inventory has no such number"),
        toml::Value::Boolean(is) => is.into(),
        toml::Value::Datetime(time) => time.to_string().into(),
        toml::Value::Array(all) => Value::Array(all.into_iter().map(converted).collect::<Result<_, _>>()?),
        toml::Value::Table(table) => {
            let mut fields = Map::new();
            for (key, value) in table {
                if key.starts_with("__ansible_") {
                    return Err("one of its keys would control Ansible");
                }
                fields.insert(plain(key)?, converted(value)?);
            }
            fields.into()
        }
    })
}

impl Host<'_> {
    /// Returns its line in the INI format. Ansible splits that as a shell would, and reads each value as a literal of Python.
    pub(super) fn line(&self) -> String {
        let mut line = self.name.to_owned();
        for (key, value) in &self.variables {
            let word = match value {
                Value::String(text) if is_no_literal(text) => text.clone(),
                Value::Number(_) | Value::Bool(_) => literal(value),
                _ => format!("'{}'", literal(value).replace('\'', r#"'"'"'"#)),
            };
            line.push_str(&format!(" {key}={word}"));
        }
        line
    }
}

/// Whether Ansible reads `text` as this very string even without quotes.
fn is_no_literal(text: &str) -> bool {
    let is_word = text.starts_with(|c: char| c.is_ascii_lowercase() || c == '/')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "_-./".contains(c));
    is_word || text.parse::<IpAddr>().is_ok()
}

/// Returns a value as a literal of Python on one line.
fn literal(value: &Value) -> String {
    match value {
        Value::Null => "None".to_owned(),
        Value::Bool(is) => if *is { "True" } else { "False" }.to_owned(),
        Value::Number(number) => number.to_string(),
        // Python understands JSON's escapes, but treats three more characters as line ends, so escape them too.
        Value::String(_) => value
            .to_string()
            .replace('\u{85}', r"\x85")
            .replace('\u{2028}', r"\u2028")
            .replace('\u{2029}', r"\u2029"),
        Value::Array(all) => format!("[{}]", all.iter().map(literal).collect::<Vec<_>>().join(", ")),
        Value::Object(fields) => {
            let pairs = fields
                .iter()
                .map(|(key, value)| format!("{}: {}", literal(&key.as_str().into()), literal(value)));
            format!("{{{}}}", pairs.collect::<Vec<_>>().join(", "))
        }
    }
}
