//! Reads the configuration of Kea's DHCPv4 server: its reservations, and the routers and name servers of the fabric's subnet.
//!
//! All other settings are reported by their names. Their values may be passwords, and are never printed.

mod syntax;

use std::collections::HashMap;

use ipnet::Ipv4Net;

use super::draft::{Draft, Entry, Listed, Remarks, Unreadable, one_or_many};
use super::files::Files;
use super::hosts::{add_client_id, colon_bytes};
use super::subnets::Subnets;
use super::values::{BOOT_FILES, CONDITIONS, LEASES, NO_SETTING, OPTIONS, POOLS, REFUSED, keyword};
use crate::yaml::{Node, Value};

/// The options that become fields of the subnet: name, code and field.
const SUBNET_FIELDS: [(&str, &str, &str); 3] =
    [("routers", "3", "routers"), ("domain-name-servers", "6", "dns"), ("domain-name", "15", "domain")];
/// Keys that configure the server process or hold comments. They say nothing about machines, so they are not reported.
const OF_SERVER: [&str; 14] = [
    "authoritative",
    "comment",
    "control-socket",
    "control-sockets",
    "expired-leases-processing",
    "hooks-libraries",
    "id",
    "interface",
    "interfaces-config",
    "lease-database",
    "loggers",
    "multi-threading",
    "name",
    "user-context",
];
/// The class whose clients get no answer.
const DROP: &str = "DROP";

/// Whether `text` is the configuration of Kea's DHCPv4 server.
pub(super) fn is_configuration(text: &str) -> bool {
    text.match_indices("\"Dhcp4\"").any(|(at, name)| {
        let line = text.get(..at).and_then(|before| before.rsplit('\n').next()).unwrap_or_default();
        let after = text.get(at + name.len()..).unwrap_or_default();
        !line.trim_start().starts_with('#') && after.trim_start().starts_with(':')
    })
}

/// Returns the hosts of a configuration, and adds its other settings to `draft`.
pub(super) fn read(
    text: &str,
    subnets: Subnets<'_>,
    files: &mut Files<'_>,
    draft: &mut Draft,
) -> Result<Vec<Listed>, Unreadable> {
    let document = syntax::parse(text, files)?;
    // The answer to the command `config-get` has the configuration in `arguments`, and may be in a list.
    let answer = elements(&document).first().unwrap_or(&document);
    let server = get(get(answer, "arguments").unwrap_or(answer), "Dhcp4");
    let server =
        server.ok_or((1, "there is no \"Dhcp4\" at the top: name Kea's kea-dhcp4.conf".to_owned()))?;
    let mut reader =
        Reader { subnets, remarks: &mut draft.remarks, hosts: Vec::new(), fields: HashMap::new() };
    reader.scope(server, "");
    let Reader { hosts, mut fields, .. } = reader;
    draft.subnet.extend(SUBNET_FIELDS.iter().filter_map(|(_, _, field)| fields.remove(field).flatten()));
    Ok(hosts)
}

fn get<'a>(node: &'a Node, key: &str) -> Option<&'a Node> {
    if let Value::Map(all) = &node.value { all.get(key) } else { None }
}

fn entries(node: &Node) -> impl Iterator<Item = (&String, &Node)> {
    let all = if let Value::Map(all) = &node.value { Some(all) } else { None };
    all.into_iter().flatten()
}

fn elements(node: &Node) -> &[Node] {
    if let Value::List(all) = &node.value { all } else { &[] }
}

fn text(node: &Node) -> &str {
    if let Value::Text(text) = &node.value { text.trim() } else { "" }
}

fn text_of<'a>(node: &'a Node, key: &str) -> &'a str {
    get(node, key).map_or("", text)
}

/// Whether a value sets nothing. `config-get` prints many of those.
fn is_empty(node: &Node) -> bool {
    match &node.value {
        Value::Text(text) => matches!(text.as_str(), "" | "0.0.0.0"),
        Value::List(all) => all.is_empty(),
        Value::Map(all) => all.is_empty(),
    }
}

/// Decodes an identifier: a text in single quotes, or hexadecimal bytes with or without separators.
fn identifier(written: &str) -> Option<Vec<u8>> {
    if let Some(quoted) = written.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\'')) {
        return Some(quoted.as_bytes().to_vec());
    }
    if written.contains([':', ' ']) {
        return colon_bytes(&written.replace(' ', ":"));
    }
    let digits = written.trim_start_matches("0x");
    hex::decode(if digits.len().is_multiple_of(2) { digits.to_owned() } else { format!("0{digits}") }).ok()
}

struct Reader<'a> {
    subnets: Subnets<'a>,
    remarks: &'a mut Remarks,
    hosts: Vec<Listed>,
    /// The fields of the fabric's subnet that are known so far. `None` keeps a field from inheriting an outer scope's value.
    fields: HashMap<&'static str, Option<Entry>>,
}

impl Reader<'_> {
    /// Reads the server, a shared network or a subnet. Returns whether that is the fabric's subnet, or contains it.
    fn scope(&mut self, scope: &Node, owner: &str) -> bool {
        let mut has_subnet = false;
        if let Ok(network) = text_of(scope, "subnet").parse::<Ipv4Net>() {
            has_subnet = network.trunc() == self.subnets.own;
            if let Some(why) = self.subnets.remedy_for(network.trunc()) {
                self.remarks.note(scope.line, &format!("subnet {network}"), "", &why);
            }
        }
        for (key, node) in entries(scope) {
            match key.as_str() {
                "shared-networks" | "subnet4" => {
                    for inner in elements(node) {
                        has_subnet |= self.scope(inner, text_of(inner, "subnet"));
                    }
                }
                "reservations" => elements(node).iter().for_each(|host| self.host(host)),
                "subnet" | "option-data" => {}
                _ => self.report(key, node, owner),
            }
        }
        // After the inner scopes, whose options take precedence.
        for option in get(scope, "option-data").map_or_default(elements) {
            if !(has_subnet && self.take_option(option)) {
                self.report_option(option, owner);
            }
        }
        has_subnet
    }

    /// Makes an option a field of the subnet, unless an inner scope has set that. Returns false for other options.
    fn take_option(&mut self, option: &Node) -> bool {
        let is_named = |(name, code, _): &&(&str, &str, &str)| {
            text_of(option, "name") == *name || text_of(option, "code") == *code
        };
        let Some((_, _, field)) = SUBNET_FIELDS.iter().find(is_named) else { return false };
        let is_for_all = get(option, "client-classes").is_none_or(is_empty);
        if !is_for_all || !matches!(text_of(option, "space"), "" | "dhcp4") {
            return false;
        }
        // With `never-send`, Kea omits the option, whichever scope sets a value.
        if text_of(option, "never-send") == "true" {
            self.fields.insert(field, None);
            return true;
        }
        let data = text_of(option, "data");
        let is_readable = text_of(option, "csv-format") != "false" && !data.is_empty();
        let values: Vec<String> = data.split(',').map(|value| value.trim().to_owned()).collect();
        let entry = is_readable.then(|| Entry::new(field, one_or_many(&values), option.line));
        self.fields.entry(field).or_insert(entry);
        is_readable
    }

    /// Adds a reservation to `hosts`, or reports why it is left out.
    fn host(&mut self, reservation: &Node) {
        let line = reservation.line;
        let options = get(reservation, "option-data").map_or_default(elements);
        let is_name =
            |option: &&Node| text_of(option, "name") == "host-name" || text_of(option, "code") == "12";
        let name = match text_of(reservation, "hostname") {
            "" => options.iter().find(is_name).map_or("", |option| text_of(option, "data")),
            name => name,
        };
        let owner = if name.is_empty() { text_of(reservation, "hw-address") } else { name };
        let classes = get(reservation, "client-classes").map_or_default(elements);
        let groups: Vec<String> = classes.iter().map(|class| text(class).to_owned()).collect();
        if groups.iter().any(|class| class == DROP) {
            return self.remarks.note(line, "reservation", name, REFUSED);
        }
        let address =
            get(reservation, "ip-address").filter(|value| !is_empty(value)).map_or("", text).to_owned();
        let mut host = Listed { line, name: name.to_owned(), groups, address, ..Listed::default() };
        for (key, node) in entries(reservation) {
            match (key.as_str(), identifier(text(node))) {
                ("hostname" | "ip-address" | "client-classes", _) => {}
                ("hw-address", bytes) => {
                    let spelt = bytes.map(|all| {
                        all.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(":")
                    });
                    host.macs.push(spelt.unwrap_or_else(|| text(node).to_owned()));
                }
                ("client-id", Some(id)) => add_client_id(&mut host, &id, self.remarks),
                ("client-id" | "duid" | "circuit-id" | "flex-id", _) => {
                    let why = "bootfabric knows a machine by `mac`, `uuid` or `client-id`: add one of these";
                    self.remarks.note(node.line, key, name, why);
                }
                ("option-data", _) => {
                    for option in options.iter().filter(|option| !is_name(option)) {
                        self.report_option(option, owner);
                    }
                }
                _ => self.report(key, node, owner),
            }
        }
        if host.name.is_empty() && host.macs.is_empty() && host.address.is_empty() {
            return self.remarks.note(
                line,
                "reservation",
                "",
                "it has no name and no address, and is left out",
            );
        }
        self.hosts.push(host);
    }

    fn report_option(&mut self, option: &Node, owner: &str) {
        let name = match (text_of(option, "name"), text_of(option, "code").parse::<u8>()) {
            ("", Ok(code)) => code.to_string(),
            (name, _) => keyword(name),
        };
        let why = match name.as_str() {
            "boot-file-name" | "tftp-server-name" | "66" | "67" => BOOT_FILES,
            "interface-mtu" | "26" => "before a takeover, set `mtu` in `network`",
            "ntp-servers" | "42" => "before a takeover, set `ntp`",
            _ => OPTIONS,
        };
        self.remarks.note(option.line, &format!("option {name}"), owner, why);
    }

    /// Names a setting that is not carried over.
    fn report(&mut self, key: &str, node: &Node, owner: &str) {
        let why = match key {
            _ if OF_SERVER.contains(&key) || is_empty(node) => return,
            "boot-file-name" | "next-server" | "server-hostname" => BOOT_FILES,
            "pools" => POOLS,
            "valid-lifetime" | "min-valid-lifetime" | "max-valid-lifetime" | "renew-timer"
            | "rebind-timer" => LEASES,
            "option-def" => OPTIONS,
            "client-class" | "client-classes" => CONDITIONS,
            "relay" => "set `relays` in [subnet]",
            "hosts-database" | "hosts-databases" | "config-control" => {
                "the import reads no database: export its hosts as a CSV list, and import that too"
            }
            _ => NO_SETTING,
        };
        self.remarks.note(node.line, &keyword(key), owner, why);
    }
}
