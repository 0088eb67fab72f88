//! Reads the nodes.conf of Warewulf 4.0 to 4.7, and the output of `wwctl node export`. Profiles become groups.
//!
//! A machine has the fields of its profiles, in their order, and then its own. Up to 4.5 its kernel arguments are one
//! text, which replaces earlier ones. In 4.6 they are lists, which are joined, and `~WORD` removes a word.

mod device;
mod network;

use std::collections::{BTreeMap, BTreeSet, HashSet};

use ipnet::Ipv4Net;

use super::draft::{Draft, Entry, Listed, Remarks, Unreadable, number, one_or_many};
use super::values::{PASSWORD, SECRET, bmc_address, has_login, is_secret, kernel_args, kernel_words};
use crate::configuration::file::field;
use crate::yaml::{self, Node, Value};

/// Maximum number of profiles. It also bounds the recursion through profiles that include others.
const MAX_PROFILES: usize = 1000;
const DEVICES: &str = "network devices";
/// The tags from which the overlay `chrony` takes its servers.
const TIME_SERVERS: [&str; 2] = ["ntp_server", "ntp_servers"];

/// A text or a list of texts.
#[derive(Debug, Clone)]
struct Field {
    line: usize,
    texts: Vec<String>,
    is_list: bool,
}

/// The fields of a profile or a node, by their paths in the layout of 4.6.
#[derive(Debug, Clone, Default)]
struct Layer {
    line: usize,
    fields: BTreeMap<Vec<String>, Field>,
}

impl Layer {
    fn of(name: &str, node: &Node) -> Result<Self, Unreadable> {
        let mut layer = Self { line: node.line, fields: BTreeMap::new() };
        for (key, node) in entries(name, node)? {
            // Up to 4.2 some sections were prefixes.
            let path = match (key.as_str(), key.split_once(' ')) {
                ("keys", _) => vec!["tags"],
                (_, Some((section @ ("ipmi" | "kernel"), key))) => vec![section, key],
                (key, _) => vec![key],
            };
            layer.add(path.into_iter().map(str::to_owned).collect(), node);
        }
        Ok(layer)
    }

    fn add(&mut self, path: Vec<String>, Node { line, value }: &Node) {
        let (texts, is_list) = match value {
            Value::Map(all) => {
                return all
                    .iter()
                    .for_each(|(key, node)| self.add([&path[..], std::slice::from_ref(key)].concat(), node));
            }
            Value::Text(text) if text.is_empty() => return,
            Value::List(all) if all.is_empty() => return,
            Value::Text(text) => (vec![text.clone()], false),
            Value::List(all) => {
                let text =
                    |node: &Node| if let Value::Text(text) = &node.value { Some(text.clone()) } else { None };
                (all.iter().filter_map(text).collect(), true)
            }
        };
        self.fields.insert(path, Field { line: *line, texts, is_list });
    }

    fn get(&self, path: &[&str]) -> Option<&Field> {
        self.fields.get(&owned(path))
    }

    /// Removes a field, and returns its text and its line. `report` lists the fields that nothing has removed.
    fn take(&mut self, path: &[&str]) -> Option<(String, usize)> {
        self.fields.remove(&owned(path)).map(|field| (field.texts.join(" "), field.line))
    }

    /// Returns the keys directly below `path`.
    fn keys(&self, path: &[&str]) -> BTreeSet<String> {
        let path = owned(path);
        self.fields.keys().filter_map(|known| known.strip_prefix(path.as_slice())?.first().cloned()).collect()
    }

    fn profiles(&self) -> Vec<String> {
        let texts = self.get(&["profiles"]).into_iter().flat_map(|field| &field.texts);
        texts.flat_map(|text| text.split(',')).map(|name| name.trim().to_owned()).collect()
    }

    /// Returns the kernel arguments that this layer lists.
    fn words(&self) -> Vec<String> {
        let texts = self.get(&["kernel", "args"]).into_iter().flat_map(|field| &field.texts);
        texts.flat_map(|text| kernel_words(text)).collect()
    }

    /// Reports the fields that nothing has taken, without their values.
    fn report(self, owner: &str, remarks: &mut Remarks) {
        for (path, Field { line, .. }) in self.fields {
            let path: Vec<&str> = path.iter().map(String::as_str).collect();
            // `length` is how many keys of the path the note names.
            let (length, why) = match path.as_slice() {
                ["ipmi", "password"] => (2, PASSWORD),
                ["ipmi", "netmask" | "gateway" | "write"] => {
                    (2, "bootfabric does not change a BMC's own settings")
                }
                ["ipmi", ..] => {
                    (2, "bootfabric talks IPMI 2.0 or Redfish to BMCs: see docs/06-operations/08-power.md")
                }
                ["system overlay" | "runtime overlay"] => (1, "use `files`, `users` and `units` instead"),
                ["kernel", ..] => (2, "the kernel is a part of the image"),
                ["disks" | "filesystems", ..] => (1, "use `scratch`, `mounts` and `swap` instead"),
                ["resources", "fstab"] => (2, "use `mounts` instead"),
                ["resources", ..] => (2, "use `vars` instead"),
                ["discoverable"] => (1, "use `bootfabric config name` instead"),
                ["asset key"] => (1, "a fabric admits machines by their keys"),
                ["ipxe template" | "init" | "root"] => {
                    (1, "bootfabric has its own boot script and first stage")
                }
                _ => (path.len(), "bootfabric has no such setting"),
            };
            remarks.note(line, &path.iter().take(length).copied().collect::<Vec<_>>().join("."), owner, why);
        }
    }

    /// Converts the fields that bootfabric inherits in the same way, and reports the others.
    /// `words` are the kernel arguments that this layer adds.
    fn convert(mut self, owner: &str, words: &[String], remarks: &mut Remarks) -> Vec<Entry> {
        let mut entries = Vec::new();
        let image = [self.take(&["image name"]), self.take(&["container name"])].into_iter().flatten().next();
        entries.extend(image.map(|(image, line)| Entry::text("image", &image, line)));
        let line = self.take(&["kernel", "args"]).map_or(self.line, |(_, line)| line);
        entries.extend(kernel_args(words, line, owner, remarks));
        if let Some((user, line)) = self.take(&["ipmi", "username"]) {
            entries.extend(login(&user, line));
        }
        if let Some((port, line)) = self.take(&["ipmi", "port"]) {
            entries.push(Entry::new("bmc.port", number(&port), line));
        }
        entries.extend(
            self.take(&["tags", "localtime"]).map(|(zone, line)| Entry::text("timezone", &zone, line)),
        );
        let servers: Vec<_> = TIME_SERVERS.iter().filter_map(|tag| self.take(&["tags", tag])).collect();
        if let Some((_, line)) = servers.first() {
            let servers: Vec<String> = servers.iter().flat_map(|(text, _)| self::words(text)).collect();
            entries.push(Entry::new("ntp", one_or_many(&servers), *line));
        }
        for name in self.keys(&["tags"]) {
            match self.take(&["tags", &name]) {
                Some((value, line)) if is_secret(&name) || has_login(&value) => {
                    remarks.note(line, &field("tags", &name), owner, SECRET);
                }
                Some((value, line)) => entries.push(Entry::text(&field("vars", &name), &value, line)),
                None => {}
            }
        }
        // These are read from the merged layers of each machine, or say what bootfabric does anyway.
        self.fields.retain(|path, Field { texts, .. }| {
            let path: Vec<&str> = path.iter().map(String::as_str).collect();
            !matches!(
                (path.as_slice(), texts.join(" ").as_str()),
                (["profiles" | "primary network" | DEVICES, ..] | ["ipmi", "ipaddr"], _)
                    | (["ipmi", "interface"], "lanplus")
                    | (["ipmi", "template"], "ipmitool.tmpl")
                    | (["ipxe template"], "default")
                    | (["init"], "/sbin/init")
                    | (["root"], "initramfs")
            )
        });
        self.report(owner, remarks);
        entries
    }
}

/// Returns the entries with which bootfabric logs in to a BMC as Warewulf does.
fn login(user: &str, line: usize) -> [Entry; 2] {
    [Entry::text("bmc.protocol", "ipmi", line), Entry::text("bmc.user", user, line)]
}

/// Splits a tag that is a list.
fn words(text: &str) -> Vec<String> {
    text.split([' ', ',', ';']).filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

fn owned(path: &[&str]) -> Vec<String> {
    path.iter().map(|key| (*key).to_owned()).collect()
}

/// Returns the entries of a map; none for `null`.
fn entries<'a>(name: &str, node: &'a Node) -> Result<Vec<(&'a String, &'a Node)>, Unreadable> {
    match &node.value {
        Value::Map(all) => Ok(all.iter().collect()),
        Value::Text(text) if text.is_empty() => Ok(Vec::new()),
        _ => Err((
            node.line,
            format!("`{name}` needs indented `key: value` lines, as in Warewulf's nodes.conf"),
        )),
    }
}

/// Removes each `~WORD` from a list, together with every `WORD`.
fn without_negated(mut list: Vec<String>) -> Vec<String> {
    let negated: Vec<String> =
        list.iter().filter_map(|word| word.strip_prefix('~')).map(str::to_owned).collect();
    list.retain(|word| !word.starts_with('~') && !negated.contains(word));
    list
}

/// Appends the profiles `names` to `all`, each after those that it includes, and each once.
fn expand(
    names: Vec<String>,
    profiles: &BTreeMap<String, Layer>,
    seen: &mut BTreeSet<String>,
    all: &mut Vec<String>,
) {
    for name in names {
        if seen.insert(name.clone()) {
            expand(profiles.get(&name).map_or_default(Layer::profiles), profiles, seen, all);
            all.push(name);
        }
    }
}

/// A node with what it inherits.
struct Machine {
    name: String,
    own: Layer,
    profiles: Vec<String>,
    merged: Layer,
    /// All its kernel arguments.
    words: Vec<String>,
}

impl Machine {
    fn new(
        name: String,
        mut own: Layer,
        known: &BTreeMap<String, Layer>,
        is_old: bool,
        remarks: &mut Remarks,
    ) -> Self {
        let mut listed = own.profiles();
        // Up to 4.5, a node without profiles has the profile `default`.
        if is_old && listed.is_empty() && known.contains_key("default") {
            listed.push("default".into());
        }
        let mut profiles = Vec::new();
        expand(listed, known, &mut BTreeSet::new(), &mut profiles);
        let (profiles, missing): (Vec<_>, Vec<_>) =
            without_negated(profiles).into_iter().partition(|name| known.contains_key(name));
        for profile in missing {
            remarks.note(own.line, "profiles", &name, &format!("the file has no profile `{profile}`"));
        }
        let mut merged = Layer { line: own.line, ..Layer::default() };
        let mut words = Vec::new();
        for layer in profiles.iter().filter_map(|name| known.get(name)).chain([&own]) {
            merged.fields.extend(layer.fields.clone());
            if layer.get(&["kernel", "args"]).is_some_and(|args| !args.is_list) {
                words.clear();
            }
            words.extend(layer.words());
        }
        // Warewulf joins the two tags even if they come from two layers, but in bootfabric a later `ntp` replaces an
        // earlier one. So a machine that has both tags gets both as its own.
        let paths = TIME_SERVERS.map(|tag| owned(&["tags", tag]));
        if paths.iter().all(|path| merged.fields.contains_key(path)) {
            own.fields.extend(
                paths.into_iter().filter_map(|path| Some((path.clone(), merged.fields.get(&path)?.clone()))),
            );
        }
        Self { name, own, profiles, merged, words: without_negated(words) }
    }

    /// Returns the machine's kernel arguments without the leading ones that it inherits from its groups.
    ///
    /// The error is the first group whose arguments the machine has replaced or removed.
    fn own_words(&self, of_groups: &BTreeMap<String, Vec<String>>) -> Result<&[String], &String> {
        self.profiles.iter().try_fold(self.words.as_slice(), |rest, profile| {
            of_groups
                .get(profile)
                .map_or(Some(rest), |words| rest.strip_prefix(words.as_slice()))
                .ok_or(profile)
        })
    }
}

/// Returns the kernel arguments of the groups. bootfabric only appends arguments, so a group has none if one of its
/// machines replaces or removes them. Its machines then list them themselves.
fn words_of_groups(
    profiles: &BTreeMap<String, Layer>,
    machines: &[Machine],
) -> BTreeMap<String, Vec<String>> {
    let mut words: BTreeMap<String, Vec<String>> =
        profiles.iter().map(|(name, layer)| (name.clone(), without_negated(layer.words()))).collect();
    while let Some(profile) = machines.iter().find_map(|machine| machine.own_words(&words).err()) {
        words.remove(profile);
    }
    words
}

/// The sections of a file.
#[derive(Default)]
struct Sections {
    profiles: BTreeMap<String, Layer>,
    nodes: BTreeMap<String, Layer>,
    /// Whether the file says that it is of 4.5 or earlier.
    is_old: bool,
}

impl Sections {
    fn read(document: &Node, remarks: &mut Remarks) -> Result<Self, Unreadable> {
        let layers = |key: &str, node: &Node| -> Result<BTreeMap<String, Layer>, Unreadable> {
            let all = entries(key, node)?.into_iter();
            all.map(|(name, node)| Layer::of(name, node).map(|layer| (name.clone(), layer))).collect()
        };
        let all = entries("the file", document)?;
        let mut sections = Self::default();
        if all.iter().all(|(key, _)| *key != "nodes") {
            // `wwctl node export` prints only what is below `nodes:`.
            let is_node = |layer: &Layer| !layer.profiles().is_empty() || !layer.keys(&[DEVICES]).is_empty();
            let nodes = layers("the file", document).ok().filter(|nodes| nodes.values().any(is_node));
            sections.nodes =
                nodes.ok_or_else(|| (1, "there is no `nodes:`, so the format is not known".to_owned()))?;
            for node in sections.nodes.values() {
                for name in without_negated(node.profiles()) {
                    let why =
                        "an export has no profiles, so their groups are empty: import nodes.conf instead";
                    remarks.note(node.line, "settings", &name, why);
                    sections.profiles.entry(name).or_insert(Layer { line: node.line, ..Layer::default() });
                }
            }
            return Ok(sections);
        }
        for (key, node) in all {
            match key.as_str() {
                "nodeprofiles" => sections.profiles = layers(key, node)?,
                "nodes" => sections.nodes = layers(key, node)?,
                "WW_INTERNAL" => sections.is_old = true,
                _ => remarks.note(node.line, key, "", "only `nodes` and `nodeprofiles` are read"),
            }
        }
        Ok(sections)
    }
}

/// Whether `text` has a section of a nodes.conf.
pub(super) fn is_nodes_conf(text: &str) -> bool {
    let keys = ["nodes:", "nodeprofiles:", "network devices:", "profiles:"];
    // JSON is YAML too.
    let mut lines = text.lines().map(|line| line.replace(['{', '"', '\''], ""));
    lines.any(|line| keys.iter().any(|key| line.trim_start().starts_with(key)))
}

/// Reads a nodes.conf for a fabric in `subnet`. `bmc_user` is for the BMCs that have no user in it.
pub(super) fn read(text: &str, subnet: Ipv4Net, bmc_user: Option<&str>) -> Result<Draft, Unreadable> {
    let mut draft = Draft::default();
    let Sections { profiles, nodes, mut is_old } = Sections::read(&yaml::parse(text)?, &mut draft.remarks)?;
    if profiles.len() > MAX_PROFILES {
        return Err((
            1,
            format!("there are more than {MAX_PROFILES} profiles: remove those that no node uses"),
        ));
    }
    is_old |= profiles.values().chain(nodes.values()).any(|layer| layer.get(&["container name"]).is_some());
    let machines =
        nodes.into_iter().map(|(name, own)| Machine::new(name, own, &profiles, is_old, &mut draft.remarks));
    let machines: Vec<Machine> = machines.collect();
    let words = words_of_groups(&profiles, &machines);
    let used: HashSet<&String> = machines.iter().flat_map(|machine| &machine.profiles).collect();
    for (name, layer) in profiles {
        let line = layer.line;
        let of_machines = layer
            .fields
            .iter()
            .filter(|(path, _)| path.starts_with(&owned(&[DEVICES])) || **path == ["ipmi", "ipaddr"]);
        for (path, field) in of_machines.filter(|_| !used.contains(&name)) {
            let why = "it is written for each machine of the profile, and this one has none";
            draft.remarks.note(field.line, path.first().map_or("", String::as_str), &name, why);
        }
        let entries =
            layer.convert(&name, words.get(&name).map_or(&[][..], Vec::as_slice), &mut draft.remarks);
        draft.group(line, &name, entries);
    }
    let mut converted = Vec::new();
    for machine in &machines {
        let Machine { name, own, profiles, merged, .. } = machine;
        let remarks = &mut draft.remarks;
        let mut entries = own.clone().convert(name, machine.own_words(&words).unwrap_or_default(), remarks);
        if let Some(Field { line, texts, .. }) = merged.get(&["ipmi", "ipaddr"]) {
            let has_user = merged.get(&["ipmi", "username"]).is_some();
            entries.extend(bmc_user.filter(|_| !has_user).into_iter().flat_map(|user| login(user, *line)));
            entries.extend(bmc_address(
                &texts.join(" "),
                has_user || bmc_user.is_some(),
                *line,
                name,
                remarks,
            ));
        }
        let mut listed = Listed {
            line: own.line,
            name: name.clone(),
            groups: profiles.clone(),
            entries,
            ..Listed::default()
        };
        let options = network::convert(merged, subnet, is_old, &mut listed, remarks);
        converted.push((listed, options));
    }
    network::share_options(&mut converted, &mut draft);
    converted.into_iter().for_each(|(listed, _)| draft.add(listed));
    Ok(draft)
}
