//! Finds the values that apply to one machine, and where each is defined, for `config show NODE --why`.
//!
//! This module repeats the merging of layers (`[all]`, `[os]`, groups, `[node]`) on the raw TOML, which has the positions.

use std::collections::BTreeMap;
use std::fmt;

use fabric::trust::ConfigurationFiles;
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use toml::Spanned;
use toml::de::{DeTable, DeValue, ValueDeserializer};

use super::file::{OneOrMany, field};
use super::interfaces::{is_complete, own};
use super::system::{DISTRIBUTIONS, Os};
use super::text::Texts;
use super::words::{InterfaceAddress, is_host_name};
use super::{Configuration, Problem, bmc, names};

/// Tables in which `false` removes an entry.
const ENTRIES: [&str; 11] = [
    "users", "groups", "files", "units", "mounts", "swap", "scratch", "sysctl", "modules", "network",
    "packages",
];
/// Mutually exclusive fields of a file; the highest layer wins.
const CONTENTS: [&str; 6] = ["text", "template", "source", "secret", "encrypted", "link"];
/// The fields among [`CONTENTS`] that make a file a secret.
const SECRETS: [&str; 2] = ["secret", "encrypted"];

/// One value of a machine.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Explained {
    /// The value's path in the layer, such as `users.ann.uid`.
    pub field: String,
    /// The value that takes effect.
    pub value: toml::Value,
    /// Where the value is defined; kernel arguments can come from several locations.
    pub places: Vec<Location>,
}

/// Where a value is defined.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Location {
    pub(crate) file: String,
    pub(crate) line: usize,
    /// The layer: `all`, `os.debian`, `group.compute`, `node.n1`.
    pub(crate) layer: String,
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, line, layer } = self;
        if file.is_empty() { write!(f, "built in for {layer}") } else { write!(f, "{file}:{line} {layer}") }
    }
}

/// Returns all values that apply to a machine, by field. `None` if the configuration does not list it.
///
/// Reads only what concerns the machine, so it is fast for thousands of them; the configuration was checked before.
///
/// # Errors
/// If the configuration cannot be read.
pub fn explain(
    files: &ConfigurationFiles,
    machine: &str,
    os: &Os,
) -> Result<Option<Vec<Explained>>, Problem> {
    let texts = Texts::of(files)?;
    let (whole, _) = texts.parse();
    let (built_in, _) = DeTable::parse_recoverable(DISTRIBUTIONS);
    let nodes = whole.get("node").and_then(|nodes| nodes.get_ref().as_table());
    let patterns = nodes.into_iter().flat_map(|nodes| nodes.keys()).map(|name| name.get_ref().as_ref());
    // The sections like `n[01-32]` that include the machine: the pattern, the machine's index in it, and its number of machines.
    let ranges = patterns.filter(|pattern| !is_host_name(pattern)).filter_map(|pattern| {
        let names = names::expand(pattern).ok()?;
        Some((pattern, names.iter().position(|name| name == machine)?, names.len()))
    });
    let ranges: Vec<(&str, usize, usize)> = ranges.collect();
    let sections: Vec<&str> = ranges.iter().map(|(pattern, ..)| *pattern).chain([machine]).collect();
    let is_known = !ranges.is_empty() || section(&whole, "node", machine).is_some();
    // Machines without a name in the configuration are called `node-MAC`.
    if !is_known && !machine.starts_with("node-") {
        return Ok(None);
    }

    let mut explained = Values::default();
    let systems = os.layers();
    for name in &systems {
        explained.layer(section(built_in.get_ref(), "os", name), &field("os", name), |_| (String::new(), 0));
    }
    let place = |position| {
        let (file, line) = texts.place(position);
        (file.to_owned(), line)
    };
    explained.layer(whole.get("all").and_then(|all| all.get_ref().as_table()), "all", place);
    for name in &systems {
        explained.layer(section(&whole, "os", name), &field("os", name), place);
    }
    let groups = sections.iter().rev().find_map(|name| section(&whole, "node", name)?.get("group"));
    let own = groups.map_or_default(|groups| texts_of(groups.get_ref()));
    let mut listing = groups_listing(&whole, machine);
    listing.retain(|group| !own.contains(group));
    for name in listing.into_iter().chain(own) {
        explained.layer(section(&whole, "group", &name), &field("group", &name), place);
    }
    explained.remove("nodes");
    for name in &sections {
        explained.layer(section(&whole, "node", name), &field("node", name), place);
    }
    // Replace an address range with this machine's address in it.
    for (pattern, number, count) in ranges {
        let own = section(&whole, "node", machine).and_then(|own| own.get("address"));
        let address = section(&whole, "node", pattern).and_then(|range| range.get("address"));
        if let (None, Some(written)) = (own, address)
            && let Ok(all) = names::addresses(&texts_of(written.get_ref()), count)
            && let (Some(address), Some((value, _))) = (all.get(number), explained.0.get_mut("address"))
        {
            *value = toml::Value::String(address.to_string());
        }
        if let Some((value, _)) = explained.0.get_mut("bmc.address")
            && let Ok(OneOrMany(written)) = OneOrMany::<String>::deserialize(value.clone())
            && let Some(address) = bmc::addresses(&written, Some(count)).unwrap_or_default().get(number)
        {
            *value = toml::Value::String(address.clone());
        }
    }
    if let Some((toml::Value::String(address), _)) = explained.0.get_mut("bmc.address") {
        *address = address.replace(bmc::NAME, machine);
    }
    let explained = explained.0.into_iter();
    Ok(Some(explained.map(|(field, (value, places))| Explained { field, value, places }).collect()))
}

impl Configuration {
    /// Adds `network.NAME.derived-address` to the `values` of a machine, behind each `address` that is a network.
    pub fn add_derived_addresses(&self, machine: &str, values: &mut Vec<Explained>) {
        // The host part of an address from the pool is not known in advance.
        let Some(&fabric) = self.addresses_of(machine).first() else { return };
        let Ok(fabric) = Ipv4Net::new(fabric, self.prefix_of(fabric)) else { return };
        for (name, interface) in
            self.network(Some(machine)).iter().filter(|(_, interface)| is_complete(interface))
        {
            let written = interface.address.iter().flat_map(|addresses| &addresses.0);
            let derived = written.filter_map(|address| match address {
                InterfaceAddress::Fixed(network) => own(*network, fabric).ok().filter(|own| own != network),
                InterfaceAddress::Dhcp => None,
            });
            let derived: Vec<_> = derived.map(|address| toml::Value::String(address.to_string())).collect();
            let path = |last| field(&field("network", name), last);
            if let Some((index, source)) =
                values.iter().enumerate().find(|(_, value)| value.field == path("address"))
                && !derived.is_empty()
            {
                let field = path("derived-address");
                let places = source.places.clone();
                values.insert(index + 1, Explained { field, value: toml::Value::Array(derived), places });
            }
        }
    }
}

/// Returns one string, or a list of them, as a list.
fn texts_of(value: &DeValue<'_>) -> Vec<String> {
    let one = value.as_str().map(str::to_owned);
    let many = value.as_array().into_iter().flat_map(|all| all.iter());
    one.into_iter().chain(many.filter_map(|one| Some(one.get_ref().as_str()?.to_owned()))).collect()
}

/// Returns the groups whose field `nodes` has `machine`, sorted by name.
fn groups_listing(whole: &DeTable<'_>, machine: &str) -> Vec<String> {
    let mut listing = Vec::new();
    for (name, group) in
        whole.get("group").and_then(|groups| groups.get_ref().as_table()).into_iter().flatten()
    {
        let lists = group.get_ref().get("nodes").map_or_default(|nodes| texts_of(nodes.get_ref()));
        if lists.iter().flat_map(|list| names::expand(list).unwrap_or_default()).any(|name| name == machine) {
            listing.push(name.get_ref().to_string());
        }
    }
    listing.sort();
    listing
}

fn section<'a, 'i>(whole: &'a DeTable<'i>, kind: &str, name: &str) -> Option<&'a DeTable<'i>> {
    whole.get(kind)?.get_ref().as_table()?.get(name)?.get_ref().as_table()
}

/// Values by field, with their locations.
#[derive(Default)]
struct Values(BTreeMap<String, (toml::Value, Vec<Location>)>);

impl Values {
    /// Overrides the values with those of `layer`.
    fn layer(
        &mut self,
        layer: Option<&DeTable<'_>>,
        name: &str,
        place: impl Fn(usize) -> (String, usize) + Copy,
    ) {
        if let Some(layer) = layer {
            // As in `Configuration::rules`: an inherited `resume` belongs to the `drain` that this layer replaces.
            if layer.contains_key("drain") {
                self.remove("resume");
            }
            self.table(layer, "", &[], &|position| {
                let (file, line) = place(position);
                Location { file, line, layer: name.to_owned() }
            });
        }
    }

    fn table(&mut self, table: &DeTable<'_>, path: &str, above: &[&str], place: &dyn Fn(usize) -> Location) {
        for (key, value) in table {
            let name = key.get_ref().as_ref();
            let path = field(path, name);
            let names = [above, &[name]].concat();
            match (value.get_ref(), names.as_slice()) {
                (DeValue::Boolean(false), [kind, _] | [_, _, kind @ "routes", _])
                    if ENTRIES.contains(kind) || *kind == "routes" =>
                {
                    self.remove(&path);
                }
                (DeValue::Boolean(false), ["bmc"]) => self.remove(&path),
                (DeValue::Table(file), ["files", _])
                    if SECRETS.iter().any(|kind| file.contains_key(*kind)) =>
                {
                    self.remove_public_mode(&path);
                    self.table(file, &path, &names, place);
                }
                (DeValue::Table(inner), _) if !inner.is_empty() => self.table(inner, &path, &names, place),
                (_, ["files", _, kind]) if CONTENTS.contains(kind) => {
                    let file = path.trim_suffix(kind).to_owned();
                    for kind in CONTENTS {
                        self.0.remove(&format!("{file}{kind}"));
                    }
                    self.set(path, value, place(key.span().start));
                }
                _ => self.set(path, value, place(key.span().start)),
            }
        }
    }

    fn set(&mut self, path: String, value: &Spanned<DeValue<'_>>, place: Location) {
        let Ok(value) = toml::Value::deserialize(ValueDeserializer::from(value.clone())) else { return };
        match (self.0.get_mut(&path), &value) {
            (Some((toml::Value::String(args), places)), toml::Value::String(more))
                if path == "kernel-args" =>
            {
                *args = format!("{args} {more}");
                places.push(place);
            }
            _ => {
                self.0.insert(path, (value, vec![place]));
            }
        }
    }

    /// Removes the mode of the file at `path` if its content is public. A secret that replaces it does not inherit that mode.
    fn remove_public_mode(&mut self, path: &str) {
        let mut public = CONTENTS.iter().filter(|kind| !SECRETS.contains(kind));
        if public.any(|kind| self.0.contains_key(&field(path, kind))) {
            self.remove(&field(path, "mode"));
        }
    }

    /// Removes an entry with everything in it.
    fn remove(&mut self, path: &str) {
        let inside = format!("{path}.");
        self.0.retain(|field, _| field != path && !field.starts_with(&inside));
    }
}
