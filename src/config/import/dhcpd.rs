//! Reads the dhcpd.conf of ISC DHCP: its hosts, its named groups, and the routers and name servers of the fabric's subnet.
//! It also reads a dhcpd.leases, in which Foreman and xCAT keep their hosts.
//!
//! Remarks to the operator name all other statements by their keywords. Their values may be secret keys, and are never printed.

mod syntax;

use std::collections::{BTreeMap, HashSet};
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use super::draft::{Draft, Entry, Listed, Remarks, Unreadable, one_or_many};
use super::files::Files;
use super::hosts::{add_client_id, colon_bytes, is_inside};
use super::subnets::Subnets;
use super::values::{BOOT_FILES, CONDITIONS, LEASES, NO_SETTING, OPTIONS, POOLS, REFUSED, keyword};
use syntax::{Statement, Word};

/// The options that become fields of the subnet.
const SUBNET_FIELDS: [(&str, &str); 3] =
    [("routers", "routers"), ("domain-name-servers", "dns"), ("domain-name", "domain")];
/// The blocks that may have hosts.
const SCOPES: [&str; 3] = ["group", "subnet", "shared-network"];

/// Whether `text` has a statement that only a dhcpd.conf has.
pub(super) fn is_configuration(text: &str) -> bool {
    let code = text.lines().map(|line| line.split('#').next().unwrap_or(line));
    let words: Vec<&str> = code.flat_map(str::split_whitespace).chain(["", ""]).collect();
    words.windows(3).any(|words| {
        let [first, second, third] = words else { return false };
        match first.rsplit(['{', ';']).next().unwrap_or(first).to_ascii_lowercase().as_str() {
            "host" => second.ends_with('{') || third.starts_with('{') && !third.starts_with("{{"),
            "hardware" => second.eq_ignore_ascii_case("ethernet") && third.contains(':'),
            "subnet" => second.parse::<Ipv4Addr>().is_ok() && third.eq_ignore_ascii_case("netmask"),
            "include" => second.starts_with('"') && second.ends_with("\";"),
            _ => false,
        }
    })
}

/// Returns the hosts of a dhcpd.conf, and adds its other settings to `draft`.
pub(super) fn read(
    text: &str,
    subnets: Subnets<'_>,
    files: &mut Files<'_>,
    draft: &mut Draft,
) -> Result<Vec<Listed>, Unreadable> {
    let mut statements = syntax::parse(text, files, &mut draft.remarks)?;
    replay_journal(&mut statements);
    let mut fields = BTreeMap::new();
    take_subnet_fields(&mut statements, subnets.own, &mut fields);
    draft.subnet.extend(SUBNET_FIELDS.iter().filter_map(|(_, field)| fields.remove(field)?));
    let mut reader = Reader { subnets, remarks: &mut draft.remarks, hosts: Vec::new() };
    reader.scope(&statements, &Scope::default());
    Ok(reader.hosts)
}

/// Removes the hosts of a dhcpd.leases that a later entry deletes or replaces (dhcpd.leases(5)).
fn replay_journal(statements: &mut Vec<Statement>) {
    let mut replaced = HashSet::new();
    let mut kept = Vec::new();
    for statement in std::mem::take(statements).into_iter().rev() {
        if let Some([name]) = statement.after(&["host"]) {
            let has =
                |word: &str| statement.block.iter().flatten().any(|inner| inner.after(&[word]).is_some());
            let is_deleted = has("deleted") || has("rubout");
            let is_replaced = replaced.contains(&name.text);
            if is_deleted || has("dynamic") {
                replaced.insert(name.text.clone());
            }
            if is_deleted || is_replaced {
                continue;
            }
        }
        kept.push(statement);
    }
    kept.reverse();
    *statements = kept;
}

/// Returns the name that a statement gives to its host.
fn host_name(statement: &Statement) -> Option<&str> {
    match statement
        .after(&["option", "host-name"])
        .or_else(|| statement.after(&["supersede", "host-name", "="]))?
    {
        [name] => Some(&name.text),
        _ => None,
    }
}

/// Returns the network of a `subnet` statement.
fn network(statement: &Statement) -> Option<Ipv4Net> {
    let [address, _, mask] = statement.after(&["subnet"])? else { return None };
    Ipv4Net::with_netmask(address.text.parse().ok()?, mask.text.parse().ok()?).ok()
}

/// Moves the options of `subnet` and of the blocks around it to `fields`. Returns whether `statements` declare `subnet`.
fn take_subnet_fields(
    statements: &mut Vec<Statement>,
    subnet: Ipv4Net,
    fields: &mut BTreeMap<&str, Option<Entry>>,
) -> bool {
    let mut is_declared = false;
    for statement in statements.iter_mut() {
        let is_subnet = network(statement) == Some(subnet);
        let Some(block) = &mut statement.block else { continue };
        if is_subnet {
            take_options(block, fields);
        }
        is_declared |= is_subnet || take_subnet_fields(block, subnet, fields);
    }
    if is_declared {
        take_options(statements, fields);
    }
    is_declared
}

/// Moves the options in `SUBNET_FIELDS` from `statements` to `fields`, unless an inner block has set them.
/// An option that cannot be converted, such as a host name that needs DNS, stays in `statements`, and its field is `None`.
fn take_options(statements: &mut Vec<Statement>, fields: &mut BTreeMap<&str, Option<Entry>>) {
    for (option, field) in SUBNET_FIELDS {
        let mut all = statements.iter().enumerate().rev();
        let last =
            all.find_map(|(at, statement)| Some((at, statement.line, statement.after(&["option", option])?)));
        let Some((at, line, words)) = last.filter(|_| !fields.contains_key(field)) else { continue };
        let values: Vec<String> = words.iter().map(|word| word.text.clone()).collect();
        let is_valid = |value: &String| {
            if field == "domain" { !value.contains(' ') } else { value.parse::<Ipv4Addr>().is_ok() }
        };
        let is_taken = values.iter().all(is_valid);
        if is_taken {
            statements.remove(at);
        }
        fields.insert(field, is_taken.then(|| Entry::new(field, one_or_many(&values), line)));
    }
}

/// What a host inherits from the blocks around it.
#[derive(Debug, Clone, Default)]
struct Scope {
    /// The name of the innermost block that has one, for remarks.
    owner: String,
    groups: Vec<String>,
    /// Whether `deny booting` or `ignore booting` applies.
    is_refused: bool,
}

/// Returns whether a statement refuses clients; `None` if it is about something else.
fn refuses(statement: &Statement) -> Option<bool> {
    let mut verbs = [("allow", false), ("deny", true), ("ignore", true)].into_iter();
    verbs.find_map(|(verb, refuses)| statement.after(&[verb, "booting"]).map(|_| refuses))
}

struct Reader<'a> {
    subnets: Subnets<'a>,
    remarks: &'a mut Remarks,
    hosts: Vec<Listed>,
}

impl Reader<'_> {
    fn scope(&mut self, statements: &[Statement], outer: &Scope) {
        let is_refused = statements.iter().rev().find_map(refuses).unwrap_or(outer.is_refused);
        for statement in statements.iter().filter(|statement| refuses(statement).is_none()) {
            let Some(block) = &statement.block else {
                self.report(statement, &outer.owner);
                continue;
            };
            let mut scope = Scope { is_refused, ..outer.clone() };
            if let Some([name]) = statement.after(&["host"]) {
                self.host(statement.line, &name.text, block, scope);
                continue;
            }
            if let Some([name]) = statement.after(&["group"]) {
                scope.owner.clone_from(&name.text);
                scope.groups.push(name.text.clone());
            } else if let Some(network) = network(statement) {
                scope.owner = network.to_string();
                if let Some(why) = self.subnets.remedy_for(network) {
                    self.remarks.note(statement.line, &format!("subnet {network}"), "", &why);
                }
            } else if statement.after(&["host"]).is_some() {
                let why = "it needs one name: correct it. The machine is left out";
                self.remarks.error(statement.line, "host", "", why);
                continue;
            } else if !SCOPES.iter().any(|kind| statement.after(&[kind]).is_some()) {
                self.report(statement, &outer.owner);
                if !has_hosts(block) {
                    continue;
                }
            }
            self.scope(block, &scope);
        }
    }

    fn host(&mut self, line: usize, declared: &str, statements: &[Statement], scope: Scope) {
        let name = statements.iter().rev().find_map(host_name).unwrap_or(declared);
        if statements.iter().rev().find_map(refuses).unwrap_or(scope.is_refused) {
            return self.remarks.note(line, "host", name, REFUSED);
        }
        let mut host = Listed { line, name: name.to_owned(), groups: scope.groups, ..Listed::default() };
        let mut client_id = None;
        for statement in statements.iter().filter(|statement| refuses(statement).is_none()) {
            if let Some(words) = statement.after(&["hardware", "ethernet"]) {
                host.macs = vec![words.iter().map(|word| word.text.as_str()).collect::<Vec<_>>().join(" ")];
            } else if let Some(addresses) = statement.after(&["fixed-address"]) {
                host.address = self.address(statement.line, name, addresses);
            } else if let Some([id]) = statement.after(&["option", "dhcp-client-identifier"])
                && let Some(bytes) = if id.is_quoted { Some(id.bytes()) } else { colon_bytes(&id.text) }
            {
                client_id = Some(bytes);
            } else if host_name(statement).is_none() {
                self.report(statement, name);
            }
        }
        if let Some(id) = client_id {
            add_client_id(&mut host, &id, self.remarks);
        }
        self.hosts.push(host);
    }

    /// Returns the one of a host's `addresses` that lies in the fabric's subnet, or else the first.
    fn address(&mut self, line: usize, name: &str, addresses: &[Word]) -> String {
        let is_name =
            |text: &&str| text.rsplit('.').next().is_some_and(|end| end.starts_with(char::is_alphabetic));
        let (names, numbers): (Vec<&str>, Vec<&str>) =
            addresses.iter().map(|word| word.text.as_str()).partition(is_name);
        if !names.is_empty() {
            self.remarks.note(line, "fixed-address", name, "it is a name, which the import does not look up");
        }
        if numbers.len() > 1 {
            self.remarks.note(
                line,
                "fixed-address",
                name,
                "a NIC has one address, so the others are left out",
            );
        }
        let chosen = numbers.iter().find(|number| is_inside(number, self.subnets.own)).or(numbers.first());
        chosen.copied().unwrap_or_default().to_owned()
    }

    /// Adds a remark about a statement that is not imported.
    fn report(&mut self, statement: &Statement, owner: &str) {
        let word = |at: usize| {
            keyword(statement.words.get(at).filter(|word| !word.is_quoted).map_or("", |word| &word.text))
        };
        let first = word(0);
        let second = word(1);
        let why = match (first.as_str(), second.as_str()) {
            // The fabric does that anyway.
            (
                "use-host-decl-names" | "authoritative" | "dynamic" | "authoring-byte-order" | "server-duid",
                _,
            )
            | ("option", "subnet-mask" | "broadcast-address") => return,
            ("filename" | "next-server" | "server-name", _)
            | ("option", "bootfile-name" | "tftp-server-name") => BOOT_FILES,
            ("range" | "pool", _) => POOLS,
            ("default-lease-time" | "max-lease-time" | "min-lease-time", _) => LEASES,
            ("deny" | "ignore", "unknown-clients") => "set `strangers = \"no\"`",
            ("option", _) => OPTIONS,
            ("if" | "elsif" | "else" | "switch" | "class" | "subclass", _) => CONDITIONS,
            ("lease", _) => "it is an address of the pool, and names no machine",
            _ => NO_SETTING,
        };
        let has_subject = matches!(first.as_str(), "option" | "allow" | "deny" | "ignore" | "hardware");
        let field = if has_subject { format!("{first} {second}") } else { first };
        self.remarks.note(statement.line, &field, owner, why);
    }
}

fn has_hosts(statements: &[Statement]) -> bool {
    statements.iter().any(|statement| {
        statement.block.as_ref().is_some_and(|block| statement.after(&["host"]).is_some() || has_hosts(block))
    })
}
