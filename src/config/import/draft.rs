//! Collects what an importer finds in another tool's file, and writes it as a TOML configuration.
//!
//! The TOML must pass the checks of `config check`. A field that they refuse is commented out, and reported in a remark.
//! Each field remembers its line in the imported file, so that the remark can name that line.

mod ranges;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt;
use std::net::Ipv4Addr;

use anyhow::bail;
use linux::mac::Mac;
use model::encoding::is_damaged;
use serde::Serialize;

use super::files::Lines;
use super::mended::ValidNames;
use super::site;
use super::subnets::Subnets;
use super::values::{NOT_UTF8, read_address, read_mac, read_name};
use crate::configuration::Problem;
use crate::configuration::file::field;
use crate::configuration::names::{fold, sorted};

/// Why a whole file cannot be read, with the line.
pub type Unreadable = (usize, String);

/// Most rounds of checking. One refused field can hide or cause a few others.
const MAX_ROUNDS: usize = 16;
/// Most lines that a remark lists.
const MAX_LINES: usize = 4;
/// Longest list of names in a printed remark, in bytes.
const MAX_NAMES: usize = 200;

/// One line of the configuration.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    key: String,
    /// In TOML.
    value: String,
    line: usize,
    is_comment: bool,
}

impl Entry {
    pub(super) fn new(key: &str, value: String, line: usize) -> Self {
        Self { key: key.to_owned(), value, line, is_comment: false }
    }

    pub(super) fn text(key: &str, text: &str, line: usize) -> Self {
        Self::new(key, quoted(text), line)
    }

    /// Returns its value, if that is an IPv4 address.
    fn address(&self) -> Option<Ipv4Addr> {
        self.value.trim_matches('"').parse().ok()
    }

    /// Returns the entry as a comment, for the operator to complete.
    pub(super) fn commented(self) -> Self {
        Self { is_comment: true, ..self }
    }
}

/// Returns a TOML string.
pub(super) fn quoted(text: &str) -> String {
    let escaped = text.chars().map(|c| match c {
        '"' | '\\' => format!("\\{c}"),
        c if c.is_control() => format!("\\u{:04x}", u32::from(c)),
        c => c.to_string(),
    });
    format!("\"{}\"", escaped.collect::<String>())
}

/// Returns a TOML number, or else a string, which the check then refuses.
pub(super) fn number(text: &str) -> String {
    text.parse::<u32>().map_or_else(|_| quoted(text), |number| number.to_string())
}

/// Returns a TOML string for one text, and else a list.
pub(super) fn one_or_many(texts: &[String]) -> String {
    let all = texts.iter().map(|text| quoted(text)).collect::<Vec<_>>().join(", ");
    if texts.len() == 1 { all } else { format!("[{all}]") }
}

/// A machine as the imported file describes it, not yet validated. Missing values are empty strings.
#[derive(Debug, Default)]
pub(super) struct Listed {
    pub(super) line: usize,
    pub(super) name: String,
    /// The MAC addresses of the machine's NICs, which share the address.
    pub(super) macs: Vec<String>,
    pub(super) address: String,
    pub(super) groups: Vec<String>,
    pub(super) entries: Vec<Entry>,
}

impl Listed {
    /// Whether the machine has an entry with this key.
    pub(super) fn has(&self, key: &str) -> bool {
        self.entries.iter().any(|entry| entry.key == key)
    }
}

/// A machine with a valid name and valid addresses.
#[derive(Debug)]
struct Machine {
    line: usize,
    name: String,
    macs: Vec<Mac>,
    address: Option<Ipv4Addr>,
    prefix: Option<u8>,
    entries: Vec<Entry>,
}

impl Machine {
    fn is_identified(&self) -> bool {
        !self.macs.is_empty() || self.entries.iter().any(|entry| entry.key == "client-id")
    }
}

/// Returns `all` without those that repeat an earlier one.
fn distinct<T: Ord + Clone>(all: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut seen = BTreeSet::new();
    all.into_iter().filter(|one| seen.insert(one.clone())).collect()
}

/// Something that was not carried over. Field names are an interface.
#[derive(Debug, Serialize)]
pub struct Remark {
    /// The included file that has it, if it is not in the first file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    /// The first line in the file that the remark is about.
    pub line: usize,
    field: String,
    /// The machines and groups that have it.
    of: Vec<String>,
    why: String,
    /// Whether the file is wrong. Otherwise bootfabric has no such setting, or needs more from the operator.
    #[serde(rename = "error")]
    pub is_error: bool,
}

impl fmt::Display for Remark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let of = if self.of.is_empty() { "" } else { " of " };
        let mut names = fold(self.of.iter().map(String::as_str));
        if names.len() > MAX_NAMES {
            names.truncate(names.floor_char_boundary(MAX_NAMES));
            names = format!("{names}… ({} in all, which --json lists)", self.of.len());
        }
        write!(f, "{}{of}{names}: {}", self.field, self.why)
    }
}

/// Merges equal remarks: maps (is an error, field, reason) to (first line, names of the machines and groups concerned).
#[derive(Debug, Default)]
pub(super) struct Remarks(BTreeMap<(bool, String, String), (usize, BTreeSet<String>)>);

impl Remarks {
    /// Notes that a `field` of the machine or group `owner` was not carried over.
    pub(super) fn note(&mut self, line: usize, field: &str, owner: &str, why: &str) {
        self.add(false, line, field, owner, why);
    }

    pub(super) fn error(&mut self, line: usize, field: &str, owner: &str, why: &str) {
        self.add(true, line, field, owner, why);
    }

    fn add(&mut self, is_error: bool, line: usize, field: &str, owner: &str, why: &str) {
        let known = self.0.entry((is_error, field.to_owned(), why.to_owned()));
        let (first, owners) = known.or_insert((line, BTreeSet::new()));
        *first = line.min(*first);
        owners.extend(Some(owner.to_owned()).filter(|owner| !owner.is_empty()));
    }

    /// Returns the remarks in the order of the file, the errors last.
    fn in_order(self, lines: &Lines) -> Vec<Remark> {
        let remarks = self.0.into_iter().map(|((is_error, field, why), (line, owners))| {
            let of = sorted(owners.iter().map(String::as_str)).into_iter().map(str::to_owned).collect();
            Remark { file: None, line, field, of, why, is_error }
        });
        let mut remarks: Vec<Remark> = remarks.collect();
        remarks.sort_by_key(|remark| (remark.is_error, remark.line));
        for remark in &mut remarks {
            let (file, line) = lines.place(remark.line);
            remark.file = file.map(str::to_owned);
            remark.line = line;
        }
        remarks
    }
}

/// The result. Field names are an interface.
#[derive(Debug, Serialize)]
pub struct Imported {
    /// The configuration as TOML.
    pub configuration: String,
    /// The number of machines in the configuration.
    pub machines: usize,
    /// What the imported file has and the configuration lacks.
    pub not_carried_over: Vec<Remark>,
    /// What else the operator should know.
    pub notes: Vec<String>,
}

/// What an importer has found in another tool's files.
#[derive(Debug, Default)]
pub struct Draft {
    /// Whether the file is that of a DHCP server.
    pub(super) is_of_dhcp_server: bool,
    /// The fields before the first section.
    pub(super) top: Vec<Entry>,
    /// The fields of the fabric's subnet.
    pub(super) subnet: Vec<Entry>,
    pub(super) remarks: Remarks,
    /// What was carried over, and the operator should check.
    pub(super) notes: Vec<String>,
    pub(super) lines: Lines,
    groups: BTreeMap<String, Vec<Entry>>,
    group_names: ValidNames,
    rack_names: ValidNames,
    machines: Vec<Machine>,
}

/// A section of the text; without a `header`, the fields before the first one. `owner` is its name in remarks.
#[derive(Clone)]
struct Section {
    header: String,
    owner: String,
    entries: Vec<Entry>,
}

impl Draft {
    /// Adds `entries` to a group, which may be new. Returns its name in the configuration.
    pub(super) fn group(&mut self, line: usize, given: &str, entries: Vec<Entry>) -> String {
        let name = self.group_names.group(given);
        if is_damaged(given) {
            self.remarks.error(line, "name", &name, &format!("the name of this group {NOT_UTF8}"));
        } else if name != given {
            self.remarks.note(line, "name", given, &format!("a group cannot have it: it is called `{name}`"));
        }
        if !self.groups.contains_key(&name)
            && let Some(other) = self.groups.keys().find(|other| other.eq_ignore_ascii_case(&name))
        {
            let why = format!("it differs from `{other}` only in case, and is a group of its own");
            self.remarks.note(line, "name", &name, &why);
        }
        self.groups.entry(name.clone()).or_default().extend(entries);
        name
    }

    /// Returns the entry for a rack.
    pub(super) fn rack(&mut self, line: usize, given: &str) -> Entry {
        // Correcting the name would hide the damage, and could merge two racks.
        if is_damaged(given) {
            return Entry::text("rack", given, line);
        }
        let name = self.rack_names.rack(given);
        if name != given {
            self.remarks.note(line, "name", given, &format!("a rack cannot have it: it is called `{name}`"));
        }
        Entry::text("rack", &name, line)
    }

    /// Adds a machine, or reports why it is left out.
    pub(super) fn add(&mut self, listed: Listed) {
        let Listed { line, name: given, macs, address, groups, mut entries } = listed;
        let mut texts = [&given, &address].into_iter().chain(&macs).chain(&groups);
        let is_damaged_id = |entry: &Entry| entry.key == "client-id" && is_damaged(&entry.value);
        if texts.any(|text| is_damaged(text)) || entries.iter().any(is_damaged_id) {
            let why = format!("the name, an address or a group of `{given}` {NOT_UTF8}");
            return self.remarks.error(line, "machine", "", &format!("{why}. The machine is left out"));
        }
        let macs: Result<Vec<Option<Mac>>, String> = macs.iter().map(|mac| read_mac(mac)).collect();
        let checked = match (read_name(&given), macs, read_address(&address)) {
            (Err(why), ..) => Err(("name", why)),
            (_, Err(why), _) => Err(("mac", why)),
            (.., Err(why)) => Err(("address", why)),
            (Ok(name), Ok(macs), Ok(address)) => Ok((name, distinct(macs.into_iter().flatten()), address)),
        };
        let ((name, domain), macs, (address, prefix)) = match checked {
            Ok(checked) => checked,
            Err((field, why)) => {
                return self.remarks.error(line, field, &given, &format!("{why}. The machine is left out"));
            }
        };
        let is_set = self.subnet.iter().any(|entry| entry.key == "domain" && entry.value == quoted(domain));
        if !domain.is_empty() && !is_set {
            let why = format!("names have no domain: set `domain = \"{domain}\"` in the [subnet] section");
            self.remarks.note(line, "domain", name, &why);
        }
        if !groups.is_empty() {
            let groups = distinct(groups.iter().map(|group| self.group(line, group, Vec::new())));
            entries.insert(0, Entry::new("group", one_or_many(&groups), line));
        }
        self.machines.push(Machine { line, name: name.to_owned(), macs, address, prefix, entries });
    }

    /// Leaves out all machines that share a name or an address: the file does not say which of them is right.
    fn remove_duplicates(&mut self) {
        let mut users = BTreeMap::<(&str, String), Vec<usize>>::new();
        for (index, Machine { name, macs, address, .. }) in self.machines.iter().enumerate() {
            let keys = [
                Some(("name", name.to_lowercase())),
                address.map(|address| ("address", address.to_string())),
            ];
            let nics = macs.iter().map(|mac| ("mac", mac.to_string()));
            keys.into_iter().flatten().chain(nics).for_each(|key| users.entry(key).or_default().push(index));
        }
        let mut removed = HashSet::new();
        for ((field, value), indexes) in users.into_iter().filter(|(_, indexes)| indexes.len() > 1) {
            let machines = || indexes.iter().filter_map(|index| self.machines.get(*index));
            let lines = machines().take(MAX_LINES).map(|machine| self.lines.label(machine.line));
            let more = (indexes.len() > MAX_LINES).then(|| format!("{} more", indexes.len() - MAX_LINES));
            let lines = lines.chain(more).collect::<Vec<_>>().join(" and ");
            let why =
                format!("lines {lines} have {value}: give each machine its own. These machines are left out");
            for machine in machines() {
                self.remarks.error(machine.line, field, &machine.name, &why);
            }
            removed.extend(indexes);
        }
        let all = std::mem::take(&mut self.machines).into_iter().enumerate();
        self.machines =
            all.filter(|(index, _)| !removed.contains(index)).map(|(_, machine)| machine).collect();
    }

    /// Turns a BMC address that several machines have into comments: a command could reach the wrong machine.
    fn remove_shared_bmcs(&mut self) {
        let bmc = |machine: &Machine| {
            let value = |key: &str| {
                machine.entries.iter().find(|entry| entry.key == key).map(|entry| entry.value.to_lowercase())
            };
            value("bmc.address").map(|address| (address, value("bmc.port")))
        };
        let mut counts = HashMap::<_, usize>::new();
        self.machines.iter().filter_map(bmc).for_each(|key| *counts.entry(key).or_default() += 1);
        for machine in &mut self.machines {
            let Some((address, _)) = bmc(machine).filter(|key| counts.get(key) > Some(&1)) else { continue };
            let why = format!("they share {address}: give each machine its own. It is written as a comment");
            self.remarks.error(machine.line, "bmc.address", &machine.name, &why);
            machine
                .entries
                .iter_mut()
                .filter(|entry| entry.key == "bmc.address")
                .for_each(|entry| entry.is_comment = true);
        }
    }

    /// Turns the MAC address of a BMC into a comment unless the fabric can give that BMC its address.
    fn remove_unserved_bmcs(&mut self, subnets: Subnets<'_>) {
        let why = format!(
            "it needs a `bmc.address` in a subnet of the fabric, such as {}. It is written as a comment",
            subnets.own
        );
        for Machine { name, entries, .. } in &mut self.machines {
            let address = entries.iter().find(|entry| entry.key == "bmc.address");
            let is_served =
                address.and_then(Entry::address).is_some_and(|address| subnets.of(address).is_some());
            // An address that is a comment has a remark of its own.
            let is_comment = address.is_some_and(|entry| entry.is_comment);
            for entry in entries.iter_mut().filter(|entry| entry.key == "bmc.mac") {
                entry.is_comment |= is_comment || !is_served;
                if !is_served {
                    self.remarks.note(entry.line, "bmc.mac", name, &why);
                }
            }
        }
    }

    /// Returns a range section, like `[node."n[1-4]"]`, that lists the machines without a MAC address or client identifier.
    /// The configuration accepts such a machine only if a range lists it.
    fn unidentified(&mut self) -> Option<Section> {
        let without: Vec<&Machine> =
            self.machines.iter().filter(|machine| !machine.is_identified()).collect();
        let mut range = fold(without.iter().map(|machine| machine.name.as_str()));
        if let [Machine { line, name, .. }] = without.as_slice() {
            if let Some(digit) = name.rfind(|c: char| c.is_ascii_digit()) {
                range.insert(digit + 1, ']');
                range.insert(digit, '[');
            } else if let Some(other) = self.machines.iter().find(|machine| machine.is_identified()) {
                // Two names are a range too. The section is empty, so it does not change the other machine.
                range = format!("{name},{}", other.name);
            } else {
                self.remarks.error(*line, "mac", name, "it has none: add it. The machine is left out");
                self.machines.clear();
                return None;
            }
        }
        for Machine { line, name, .. } in &without {
            self.remarks.note(*line, "mac", name, "it has none: `bootfabric config name` learns it");
        }
        (!without.is_empty()).then(|| Section {
            header: field("node", &range),
            owner: range,
            entries: Vec::new(),
        })
    }

    /// Returns the sections in the order of the text.
    fn sections(&mut self, subnets: Subnets<'_>) -> Vec<Section> {
        let subnet = subnets.own;
        let mut sections = Vec::new();
        if self.is_of_dhcp_server {
            sections.push(Section {
                header: String::new(),
                owner: String::new(),
                entries: std::mem::take(&mut self.top),
            });
        }
        if !self.subnet.is_empty() {
            let owner = subnet.to_string();
            let entries = std::mem::take(&mut self.subnet);
            sections.push(Section { header: field("subnet", &owner), owner, entries });
        }
        for (owner, entries) in std::mem::take(&mut self.groups) {
            sections.push(Section { header: field("group", &owner), owner, entries });
        }
        sections.extend(self.unidentified());
        let by_name: BTreeMap<&str, &Machine> =
            self.machines.iter().map(|machine| (machine.name.as_str(), machine)).collect();
        for machine in sorted(by_name.keys().copied()).into_iter().filter_map(|name| by_name.get(name)) {
            let Machine { line, name, macs, address, prefix, entries } = *machine;
            let known = address.and_then(|address| subnets.of(address));
            let home = known.unwrap_or(subnet);
            if prefix.is_some_and(|prefix| prefix != home.prefix_len()) {
                let why = format!("the machines get that of the fabric's subnet, {home}");
                self.remarks.note(*line, "prefix length", name, &why);
            }
            let macs: Vec<String> = macs.iter().map(Mac::to_string).collect();
            let mac = (!macs.is_empty()).then(|| Entry::new("mac", one_or_many(&macs), *line));
            let address = address.map(|address| {
                let entry = Entry::text("address", &address.to_string(), *line);
                if known.is_some() {
                    return entry;
                }
                let why = format!(
                    "it is outside the fabric's subnet {subnet}, and written as a comment: create the fabric with \
                     `init --subnet`, or add a [subnet] section for a network behind a relay and \
                     remove the `#` before the address"
                );
                self.remarks.error(*line, "address", name, &why);
                entry.commented()
            });
            let entries = mac.into_iter().chain(address).chain(entries.iter().cloned()).collect();
            sections.push(Section { header: field("node", name), owner: name.clone(), entries });
        }
        sections
    }

    /// Leaves out the entries that had bytes which could not be decoded.
    fn remove_damaged(&mut self, sections: &mut [Section]) {
        let why = format!("its value {NOT_UTF8}. It is left out");
        for Section { owner, entries, .. } in sections {
            for entry in entries.extract_if(.., |entry| is_damaged(&entry.key) || is_damaged(&entry.value)) {
                self.remarks.error(entry.line, &entry.key, owner, &why);
            }
        }
    }

    /// Writes the configuration. Comments out the fields that `check` refuses, until it finds no problem.
    pub fn finish(
        mut self,
        subnets: Subnets<'_>,
        check: impl Fn(&str) -> anyhow::Result<Vec<Problem>>,
    ) -> anyhow::Result<Imported> {
        self.remove_duplicates();
        self.remove_unserved_bmcs(subnets);
        self.remove_shared_bmcs();
        let mut sections = self.sections(subnets);
        self.remove_damaged(&mut sections);
        if sections.iter().flat_map(|section| &section.entries).any(|entry| entry.key.starts_with("vars.")) {
            self.notes
                .push("tags are written as `vars`, which have an effect only in your own templates".into());
        }
        // If a group and a machine share a name, `owners` keeps the machine, whose section comes later.
        let named = sections.iter().enumerate().filter(|(_, section)| !section.owner.is_empty());
        let owners = named.map(|(at, section)| (section.owner.clone(), at)).collect();
        for round in 0..MAX_ROUNDS {
            let (configuration, places) = write(&sections);
            let problems = check(&configuration)?;
            if problems.is_empty() {
                // The shorter text with ranges needs its own check: a machine can be in only one range, and the range of
                // the machines without a MAC address may already list it.
                let configuration = match ranges::fold_runs(&sections).map(|sections| write(&sections).0) {
                    Some(shorter) if check(&shorter)?.is_empty() => shorter,
                    _ => configuration,
                };
                return Ok(Imported {
                    configuration,
                    machines: self.machines.len(),
                    not_carried_over: self.remarks.in_order(&self.lines),
                    notes: self.notes,
                });
            }
            for problem in problems {
                self.refuse(&mut sections, &owners, places.get(&problem.line).copied(), &problem, round)?;
            }
        }
        bail!("the result does not pass `config check`: import fewer machines to find the cause")
    }

    /// Turns the entry with a `problem` into a comment. `owners` has the index of each section by its owner's name.
    fn refuse(
        &mut self,
        sections: &mut [Section],
        owners: &BTreeMap<String, usize>,
        place: Option<Place>,
        problem: &Problem,
        round: usize,
    ) -> anyhow::Result<()> {
        let found = place.and_then(|place| {
            let entries = &mut sections.get_mut(place.section)?.entries;
            let entry = match place.entry {
                Some(index) => entries.get_mut(index),
                // The kernel arguments of the machine's groups are too long together, so the machine loses its groups.
                None if problem.field.ends_with("kernel-args") => {
                    entries.iter_mut().find(|entry| entry.key == "group")
                }
                None => None,
            }?;
            // The check finds a private key even in a comment, so a refused comment loses its value.
            if place.is_comment {
                entry.value = quoted("");
            }
            Some((place.section, entry.key.clone()))
        });
        let Some((at, key)) = found else {
            bail!("the result does not pass `config check`: {}: {}", problem.field, problem.why);
        };
        // The problem of an interface is placed at the first machine that has it, and names the machines at fault.
        let is_interface = problem.field.starts_with("network.");
        let is_of_image = problem.why.contains("; image ");
        let is_meant = |entry: &Entry| entry.key == key && !entry.is_comment;
        let named = problem.why.split([' ', ')']).filter_map(|word| owners.get(word).copied());
        let has_key =
            |at: &usize| sections.get(*at).is_some_and(|section| section.entries.iter().any(is_meant));
        let mut meant: Vec<usize> = named.filter(|at| is_interface && has_key(at)).collect();
        // A round finds only some problems of these kinds, so if there are many, all machines lose the field.
        if round >= MAX_ROUNDS / 2 && (is_interface || is_of_image) {
            meant = (0..sections.len()).collect();
        } else if meant.is_empty() {
            meant.push(at);
        }
        let why = format!("{}. It is written as a comment", problem.why);
        for at in meant {
            let Some(Section { owner, entries, .. }) = sections.get_mut(at) else { continue };
            for entry in entries.iter_mut().filter(|entry| is_meant(entry)) {
                entry.is_comment = true;
                // A problem of an image is only a note, because the operator can build or complete the image later.
                self.remarks.add(key != "image" && !is_of_image, entry.line, &key, owner, &why);
            }
        }
        Ok(())
    }
}

/// The section and the entry on one line of the generated TOML, as indexes.
#[derive(Debug, Clone, Copy)]
struct Place {
    section: usize,
    /// `None` for the header.
    entry: Option<usize>,
    is_comment: bool,
}

/// Returns the TOML, and a map from its line numbers to the sections and entries on those lines.
fn write(sections: &[Section]) -> (String, BTreeMap<usize, Place>) {
    let mut lines = Vec::new();
    let mut places = BTreeMap::new();
    for (section, Section { header, entries, .. }) in sections.iter().enumerate() {
        // Only a range is in quotes.
        if header.starts_with("node.\"") && entries.is_empty() {
            lines.push("# Machines may lack `mac` if a range lists them.".to_owned());
        }
        lines.push(if header.is_empty() { site::HEADING.to_owned() } else { format!("[{header}]") });
        places.insert(lines.len(), Place { section, entry: None, is_comment: false });
        for (index, Entry { key, value, is_comment, .. }) in entries.iter().enumerate() {
            lines.push(format!("{}{key} = {value}", if *is_comment { "# " } else { "" }));
            places.insert(lines.len(), Place { section, entry: Some(index), is_comment: *is_comment });
        }
        lines.push(String::new());
    }
    (lines.join("\n"), places)
}
