//! Checks that only concern the operator who sets a configuration: images that do not exist, kernel arguments without
//! effect, secrets that everybody could read, templates that cannot be rendered.
//!
//! Nodes accept such a configuration, because images come and go, and a later version may support more.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;

use fabric::heads::Heads;
use fabric::trust::{ConfigurationFiles, Settings};
use ipnet::{IpNet, Ipv4Net};
use toml::Spanned;
use toml::de::DeTable;

use super::file::{Layer, Written, field};
use super::layer::{Entry, Interface, SystemLayer};
use super::system::{Os, System, SystemQuery};
use super::text::Texts;
use super::words::InterfaceAddress;
use super::{Configuration, Problem, Problems};
use crate::network::Base;
use crate::network::resolve::{Interfaces, Mistake, is_complete, own, resolve};
use crate::release_for::find_release;
use crate::stage::check_kernel_line;

/// Maximum number of machine kinds to test templates for.
const MAX_TRIALS: usize = 64;
/// Distributions to test templates for, besides those with an `[os.NAME]`.
const COMMON: [&str; 3] = ["debian-12", "ubuntu-24.04", "rocky-9"];

impl Configuration {
    /// Reads a configuration for the operator who is about to set it.
    ///
    /// # Errors
    /// [`Problems`], including those that would stop individual machines from booting or being fully configured.
    pub(crate) fn read_for_operator(
        files: &ConfigurationFiles,
        settings: &Settings,
        heads: &Heads,
    ) -> anyhow::Result<Arc<Self>> {
        let (configuration, mut problems) = Self::read_valid_part(files, settings)?;
        let configuration = Arc::new(configuration);
        let texts = Texts::of(files).map_err(|problem| Problems(vec![problem]))?;
        let mut of_machines = configuration.try_systems(&texts);
        of_machines.retain(|problem| !problems.iter().any(|cause| may_follow(problem, cause)));
        problems.extend(of_machines);
        problems.extend(review(&texts, settings, heads));
        if problems.is_empty() {
            return Ok(configuration);
        }
        problems.sort_by(|a, b| (&a.file, a.line).cmp(&(&b.file, b.line)));
        Err(Problems(problems).into())
    }

    /// Resolves the system for one machine of each kind and each configured distribution.
    fn try_systems(self: &Arc<Self>, texts: &Texts<'_>) -> Vec<Problem> {
        let mut seen = BTreeSet::new();
        let kind = |name: &&str| {
            let machine = self.machines.get(*name);
            let own = machine.and_then(|machine| machine.systems.last()).map(Arc::as_ptr);
            seen.insert((machine.map(|machine| machine.groups.clone()), own))
        };
        let machines: Vec<&str> = self.names().filter(kind).take(MAX_TRIALS).collect();
        let others = self.strangers.then_some(None);
        let mut problems: Vec<Problem> = Vec::new();
        for machine in machines.into_iter().map(Some).chain(others) {
            let try_on = |os: &str| self.try_system(machine, &Os::named(os), texts);
            // The image's distribution is unknown here, so it is enough that one of the common ones works.
            let fails_on_all = COMMON.into_iter().all(|os| !try_on(os).is_empty());
            let systems = self.systems.keys().map(String::as_str).chain(fails_on_all.then_some(COMMON[0]));
            for problem in systems.flat_map(try_on) {
                let is_new = |known: &Problem| {
                    (&known.file, known.line, &known.field) != (&problem.file, problem.line, &problem.field)
                };
                if problems.iter().all(is_new) {
                    problems.push(problem);
                }
            }
        }
        problems.extend(self.try_networks(texts));
        problems.extend(self.without_content(texts));
        problems.extend(self.toml_as_content(texts));
        problems
    }

    /// Resolves the system of one machine on one distribution.
    fn try_system(self: &Arc<Self>, machine: Option<&str>, os: &Os, texts: &Texts<'_>) -> Vec<Problem> {
        let name = machine.unwrap_or("node-525400000001");
        // Machines without a fixed address get one by DHCP.
        let address = self.addresses_of(name).is_empty().then(|| self.link.network.hosts().0);
        let (system, mut problems) = self.system(SystemQuery { machine, name, address, os });
        problems.extend(clashes(&system, texts));
        for problem in &mut problems {
            problem.why.push_str(&format!(" (for {name})"));
        }
        problems
    }

    /// Finds files and packages that have no content in any layer.
    fn without_content(&self, texts: &Texts<'_>) -> Vec<Problem> {
        const FILES: (&str, &str) = ("files", "`text`, `template`, `source`, `secret` or `link`");
        const PACKAGES: (&str, &str) = ("packages", "`run`, `unpack` or `container`");
        let mut has_content = BTreeMap::<_, bool>::new();
        for layer in self.layers() {
            for (path, file) in &layer.files {
                let Entry::Is(file) = file else { continue };
                *has_content.entry((FILES, &path.0)).or_default() |= file.contents().next().is_some();
            }
            for (name, package) in &layer.packages {
                let Entry::Is(package) = package else { continue };
                *has_content.entry((PACKAGES, &name.0)).or_default() |= package.kinds().next().is_some();
            }
        }
        has_content.retain(|_, has| !*has);
        let problems = has_content.into_keys().map(|((kind, fields), name)| {
            let at = find(&texts.parse().0, kind, name).unwrap_or_default();
            Problem::new(texts, &at, field(kind, name), format!("it has no content: set {fields}"))
        });
        problems.collect()
    }

    /// Finds fields that name a TOML file. Such a file is a part of the configuration, and machines get none of its content.
    fn toml_as_content(&self, texts: &Texts<'_>) -> Vec<Problem> {
        let mut named = Vec::new();
        for layer in self.layers() {
            named.push(("user-data".to_owned(), vec![&layer.user_data]));
            for (path, file) in &layer.files {
                let Entry::Is(file) = file else { continue };
                named.push((field("files", path), vec![&file.template, &file.source, &file.secret]));
            }
            for (name, package) in &layer.packages {
                let Entry::Is(package) = package else { continue };
                named.push((field("packages", name), vec![&package.run, &package.unpack]));
            }
        }
        let mut problems = BTreeMap::new();
        for (field, names) in named {
            for name in names.into_iter().flatten().filter(|name| super::text::is_text(name.get_ref())) {
                let why = format!(
                    "`{0}` is read as a part of the configuration: rename it to `{0}.in`",
                    name.get_ref()
                );
                problems.insert(name.span().start, Problem::new(texts, &name.span(), field.clone(), why));
            }
        }
        problems.into_values().collect()
    }

    /// Resolves the network of each machine.
    fn try_networks(&self, texts: &Texts<'_>) -> Vec<Problem> {
        let (table, _) = texts.parse();
        let problem = |name: &str, why: String| {
            let at = find(&table, "network", name).unwrap_or_default();
            Problem::new(texts, &at, field("network", name), why)
        };
        let (mut mistakes, mut parts, mut whole) = (BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
        let fabric = self.machines.iter().flat_map(|(name, machine)| {
            machine.addresses.iter().map(|address| (IpAddr::V4(*address), name.as_str()))
        });
        let mut owners: BTreeMap<IpAddr, &str> = fabric.collect();
        for machine in self.names().map(Some).chain(self.strangers.then_some(None)) {
            let wanted = self.network(machine);
            let machine_name = machine.unwrap_or("other machines");
            for (name, interface) in &wanted {
                if is_complete(interface) { &mut whole } else { &mut parts }.insert(name.clone());
                for address in self.own_addresses(machine, interface) {
                    let owner = *owners.entry(address.addr()).or_insert(machine_name);
                    if owner != machine_name {
                        let why = format!(
                            "{owner} and {machine_name} have the address {}: give one of them another. In a network such as \
                             {} each machine gets the host part that it has in its subnet",
                            address.addr(),
                            address.trunc()
                        );
                        mistakes.entry(name.clone()).or_insert(why);
                    }
                }
            }
            for Mistake { name, why } in self.try_network(machine, &wanted) {
                mistakes.entry(name).or_insert_with(|| format!("{why} (for {machine_name})"));
            }
        }
        let nowhere = parts.difference(&whole).map(|name| {
            problem(
                name,
                "this interface is incomplete on every machine: set `ports`, or `on` and `vlan`".to_owned(),
            )
        });
        nowhere.chain(mistakes.into_iter().map(|(name, why)| problem(&name, why))).collect()
    }

    /// Returns the addresses of an interface that must be unique across machines. A two-host network is exempt: it
    /// connects to a component of the machine, such as a SmartNIC.
    fn own_addresses(&self, machine: Option<&str>, interface: &Interface) -> Vec<IpNet> {
        let is_local = |address: IpAddr| match address {
            IpAddr::V4(address) => address.is_loopback() || address.is_link_local(),
            IpAddr::V6(address) => address.is_loopback() || address.is_unicast_link_local(),
        };
        let fabric = machine.and_then(|name| self.addresses_of(name).first().copied());
        let fabric = fabric.and_then(|address| Ipv4Net::new(address, self.prefix_of(address)).ok());
        let written = interface.address.iter().flat_map(|addresses| &addresses.0);
        let addresses = written.filter_map(|address| match (address, fabric) {
            (InterfaceAddress::Fixed(address), Some(fabric)) => own(*address, fabric).ok(),
            (InterfaceAddress::Fixed(address), None) => Some(*address).filter(|it| it.addr() != it.network()),
            (InterfaceAddress::Dhcp, _) => None,
        });
        let has_others = |address: &IpNet| address.max_prefix_len() - address.prefix_len() > 2;
        addresses.filter(|address| has_others(address) && !is_local(address.addr())).collect()
    }

    /// Resolves a machine's network, assuming that all its cards exist.
    fn try_network(&self, machine: Option<&str>, wanted: &Interfaces) -> Vec<Mistake> {
        let address = machine.and_then(|name| self.addresses_of(name).first().copied());
        let address = address.unwrap_or(self.link.network.hosts().0);
        let Ok(address) = Ipv4Net::new(address, self.prefix_of(address)) else { return Vec::new() };
        let base = Base { port: "the boot port".into(), mac: [0; 6], address, gateway: None };
        let find = |card: &str| match card.contains(':') {
            true => Ok(card.to_owned()),
            false => Err(format!("there is no interface `{card}`: add [….network.{card}]")),
        };
        resolve(wanted, &base, find).1
    }
}

/// Whether a machine may have `problem` only because the invalid field `cause` was left out.
fn may_follow(problem: &Problem, cause: &Problem) -> bool {
    let inputs: &[&str] = match problem.field.split_once('.') {
        Some(("network", _)) => &["network", "address", "group"],
        Some((table, _)) => &[table, "group"],
        None => &["template", "vars", "address", "group", "domain", "image"],
    };
    // A syntax error has no field and can hide anything.
    cause.field.is_empty() || cause.field.split('.').skip(1).any(|name| inputs.contains(&name))
}

/// Finds duplicate UIDs and GIDs in one system.
fn clashes(system: &System, texts: &Texts<'_>) -> Vec<Problem> {
    let users = system.users.iter().filter_map(|(name, user)| Some(("users", name, user.uid?)));
    let groups = system.groups.iter().filter_map(|(name, group)| Some(("groups", name, group.gid?)));
    let mut known: BTreeMap<(&str, u32), &String> = BTreeMap::new();
    let mut problems = Vec::new();
    for (kind, name, id) in users.chain(groups) {
        if let Some(other) = known.insert((kind, id), name) {
            let why = format!("{other} also has the ID {id}: choose another");
            let at = find(&texts.parse().0, kind, name).unwrap_or_default();
            problems.push(Problem::new(texts, &at, field(kind, name), why));
        }
    }
    problems
}

/// Returns where an entry `name` of a table `kind` is first defined.
fn find(table: &DeTable<'_>, kind: &str, name: &str) -> Option<Range<usize>> {
    table.iter().find_map(|(key, value)| {
        let inner = value.get_ref().as_table()?;
        let own = inner.get_key_value(name).filter(|_| key.get_ref() == kind);
        own.map(|(name, _)| name.span()).or_else(|| find(inner, kind, name))
    })
}

fn review(texts: &Texts<'_>, settings: &Settings, heads: &Heads) -> Vec<Problem> {
    let (Written { all, groups, nodes, systems, .. }, _) = Written::read(texts);
    let mut problems = Vec::new();
    for (name, system) in &systems {
        let SystemLayer { admin_group, time_sources, unit_names, .. } = system;
        let is_described = admin_group.is_some() || time_sources.is_some() || !unit_names.is_empty();
        if !is_described && !Os::named(name.get_ref()).is_known() {
            let why = "this distribution is not known: use the `ID` or an `ID_LIKE` entry from its /etc/os-release, or \
                       set its `admin-group`";
            problems.push(Problem::new(texts, &name.span(), field("os", name.get_ref()), why.into()));
        }
    }
    let groups = groups.into_iter().map(|(name, layer)| (field("group", name.get_ref()), layer));
    let nodes = nodes.into_iter().map(|(name, node)| (field("node", name.get_ref()), node.layer));
    let systems = systems
        .into_iter()
        .map(|(name, system)| (field("os", name.get_ref()), Layer { system, ..Layer::default() }));
    for (place, layer) in std::iter::once(("all".to_owned(), all)).chain(systems).chain(groups).chain(nodes) {
        let Layer { boot, system } = layer;
        let mut check =
            |written: Option<Spanned<String>>, name: &str, check: &dyn Fn(&str) -> Result<(), String>| {
                if let Some(written) = written
                    && let Err(why) = check(written.get_ref())
                {
                    problems.push(Problem::new(texts, &written.span(), format!("{place}.{name}"), why));
                }
            };
        check(boot.image, "image", &|image| match find_release(heads, image, None) {
            Ok(_) => Ok(()),
            Err(why) => Err(why.to_string()),
        });
        check(boot.kernel_args, "kernel-args", &check_kernel_line);
        if settings.private {
            continue;
        }
        for (path, file) in system.files {
            let Entry::Is(file) = file else { continue };
            check(file.secret, &field(&field("files", &path), "secret"), &|_| {
                Err("everybody on the switch can read the configuration of an open fabric: use `source` if that \
                     is acceptable, or create a private fabric (`bootfabric init --private`)"
                    .to_owned())
            });
        }
    }
    problems
}
