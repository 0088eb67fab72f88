//! Decides for which machines a new configuration changes anything. `config diff`, waves and policies all use this module.
//!
//! It compares what each machine would get: its boot, its merged settings with their files, and the output of its
//! templates. Where the configuration cannot tell, as with a machine's distribution, a possible change counts.
//! `/etc/hosts` is left out, because all machines have the same.
//!
//! A *side* is the old or the new configuration. A machine's *answers* are its DHCP replies.

mod templates;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pxe::dhcp::config::Reservation;

use crate::configuration::Configuration;
use crate::configuration::layer::{Entries, Interface, SystemLayer};
use crate::configuration::system::Os;
use crate::configuration::words::InterfaceName;

/// A listed machine by its name. `None` stands for the unlisted ones.
pub(super) type Name<'a> = Option<&'a str>;

/// The first thing that changes for a machine, in this order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Cause {
    KernelArgs,
    Image,
    /// The machine's fixed address, its netmask or its routes.
    Address,
    /// What cloud-init gets at the next boot.
    UserData,
    /// Whether the machine is listed, its hardware, or its groups.
    Listing,
    Settings,
    /// The settings that it has with one of the distributions.
    Distribution,
    File(String),
    Template(String),
    /// This template can read the change, and is too costly to render for each machine.
    Unrendered(String),
    /// Only what DHCP answers it, such as its loader. The running system stays as it is.
    Dhcp,
}

impl Cause {
    pub(super) fn needs_reboot(&self) -> bool {
        matches!(self, Self::KernelArgs | Self::Image | Self::Address | Self::UserData)
    }

    /// Describes what changes for `machine`, as a part of a message.
    pub(super) fn describe(&self, machine: Name<'_>) -> String {
        let name = machine.unwrap_or("unlisted machines");
        match self {
            Self::KernelArgs => format!("the kernel arguments of {name}"),
            Self::Image => format!("the image of {name}"),
            Self::Address => format!("the address or the routes of {name}"),
            Self::UserData => format!("the user data of {name}"),
            Self::Listing => format!("the hardware or the groups of {name}"),
            Self::Settings => format!("the settings of {name}"),
            Self::Distribution => {
                format!("the settings for all machines of a distribution, which {name} may have")
            }
            Self::File(file) => format!("the file {file} of {name}"),
            Self::Template(file) | Self::Unrendered(file) => {
                format!("the output of the template {file} for {name}")
            }
            Self::Dhcp => format!("the loaders, the lease or the DHCP options of {name}"),
        }
    }
}

/// Returns the `machines` that change from `old` to `new`.
///
/// The machines for which a template is not rendered within a `budget` of steps get [`Cause::Unrendered`].
pub(super) fn find<'a>(
    [old, new]: [&Configuration; 2],
    machines: impl IntoIterator<Item = Name<'a>>,
    budget: u64,
) -> BTreeMap<Name<'a>, Cause> {
    let mut pair = Pair::new(old, new);
    let mut causes = BTreeMap::new();
    let mut users = BTreeMap::<String, Vec<Name<'a>>>::new();
    let mut with_other_answers = Vec::new();
    for machine in machines {
        let has_same_answers = pair.has_same_answers(machine);
        if let Some(cause) = pair.of_boot(machine, has_same_answers) {
            causes.insert(machine, cause);
            continue;
        }
        match pair.of_system(machine) {
            System::Changes(cause) => {
                causes.insert(machine, cause.clone());
                continue;
            }
            System::DependsOn(templates) => {
                for template in templates {
                    users.entry(template.clone()).or_default().push(machine);
                }
            }
        }
        if !has_same_answers {
            with_other_answers.push(machine);
        }
    }
    let mut comparer = templates::Comparer::new([old, new], &pair.changed_files, budget);
    for (template, mut machines) in users {
        machines.retain(|machine| !causes.contains_key(machine));
        causes.extend(comparer.changed(&template, machines));
    }
    for machine in with_other_answers {
        causes.entry(machine).or_insert(Cause::Dhcp);
    }
    causes
}

/// Returns the files besides the TOML texts that differ in their content, or in who may read them.
pub(super) fn changed_files(old: &Configuration, new: &Configuration) -> BTreeSet<String> {
    let names = old.files.keys().chain(new.files.keys());
    let mut changed: BTreeSet<String> =
        names.filter(|name| old.files.get(*name) != new.files.get(*name)).cloned().collect();
    changed.extend(old.secrets.symmetric_difference(&new.secrets).cloned());
    changed.extend(old.encrypted_files().symmetric_difference(&new.encrypted_files()).cloned());
    changed
}

/// Returns the user data of a machine, unless only its distribution has any.
fn user_data<'a>(configuration: &'a Configuration, machine: Name<'_>) -> Option<&'a Vec<u8>> {
    let name = configuration.layers_of(machine).filter_map(|layer| layer.user_data.as_ref()).last()?;
    configuration.files.get(name.get_ref())
}

/// The comparison of the merged settings of a machine, without its network and its `vars`.
enum System {
    Changes(Cause),
    /// The system stays the same if these templates have the same output.
    DependsOn(BTreeSet<String>),
}

/// The layers of a machine that have more than `vars` and a network. Machines with the same ones are compared once.
type Layers = Vec<*const SystemLayer>;

/// Two configurations, and what the comparisons of their machines share.
struct Pair<'a> {
    old: &'a Configuration,
    new: &'a Configuration,
    changed_files: BTreeSet<String>,
    /// Whether all machines have the same address families and ports.
    has_same_basis: bool,
    /// Whether all machines have the same hardware, addresses, groups and boot settings too.
    has_same_list: bool,
    /// The time servers, if they get other networks as their clients.
    time_servers: BTreeSet<&'a str>,
    systems: BTreeMap<[Layers; 2], System>,
}

impl<'a> Pair<'a> {
    fn new(old: &'a Configuration, new: &'a Configuration) -> Self {
        let basis = |side: &Configuration| {
            let prefixes = side.subnets().filter_map(|subnet| Some((subnet.network, subnet.ipv6?)));
            (side.has_ipv4, prefixes.collect::<Vec<_>>(), side.ports)
        };
        let time_servers = (old.networks() != new.networks()).then(|| new.time_serving_machines());
        Self {
            old,
            new,
            time_servers: time_servers.into_iter().flatten().collect(),
            changed_files: changed_files(old, new),
            has_same_basis: basis(old) == basis(new),
            has_same_list: basis(old) == basis(new) && old.has_same_list(new),
            systems: BTreeMap::new(),
        }
    }

    fn reservations_of(&self, machine: Name<'_>) -> [Vec<&'a Reservation>; 2] {
        [self.old, self.new].map(|side| side.list.reservations.named(machine.unwrap_or_default()).collect())
    }

    /// Whether DHCP answers `machine` the same. Without a fixed address it is taken to be in the fabric's own subnet.
    fn has_same_answers(&self, machine: Name<'_>) -> bool {
        if self.has_same_list {
            return true;
        }
        let [before, after] = [self.old, self.new].map(|side| {
            let fixed = side.addresses_of(machine.unwrap_or_default()).first();
            let subnet = fixed.and_then(|address| side.subnet_of(*address)).unwrap_or(&side.link);
            let resolver = (&subnet.name_servers, &subnet.ipv6_name_servers, &subnet.domain);
            (subnet.network, &subnet.routers, resolver, &subnet.options, &side.loaders, side.times)
        });
        let [own_before, own_after] = self.reservations_of(machine);
        before == after && own_before == own_after
    }

    /// Returns the first change in what `machine` gets before its distribution is known, such as its image or its network.
    fn of_boot(&self, machine: Name<'_>, has_same_answers: bool) -> Option<Cause> {
        let Self { old, new, .. } = *self;
        if self.has_same_list {
            return (user_data(old, machine) != user_data(new, machine)).then_some(Cause::UserData);
        }
        let name = machine.unwrap_or_default();
        let [before, after] = [old, new].map(|side| side.list.machines.get(name));
        if machine.is_some() && after.is_none() {
            return Some(Cause::Listing);
        }
        if old.kernel_args(machine) != new.kernel_args(machine) {
            return Some(Cause::KernelArgs);
        }
        if old.image_of(machine) != new.image_of(machine) {
            return Some(Cause::Image);
        }
        let has_same_addresses = old.addresses_of(name) == new.addresses_of(name);
        let moves = before.is_some() && !has_same_addresses && !new.addresses_of(name).is_empty();
        if moves || !has_same_answers && old.changes_leased_network(new, machine) {
            return Some(Cause::Address);
        }
        if before.is_some() == after.is_some() && user_data(old, machine) != user_data(new, machine) {
            return Some(Cause::UserData);
        }
        let [old_clients, new_clients] = self
            .reservations_of(machine)
            .map(|own| own.iter().map(|reservation| &reservation.client).collect::<BTreeSet<_>>());
        let [old_groups, new_groups] = [before, after].map(|known| known.map(|known| &known.groups));
        if !has_same_addresses || old_clients != new_clients || old_groups != new_groups {
            return Some(Cause::Listing);
        }
        let resolver = |side: &Configuration| {
            (side.resolver(machine), side.search_domains(machine, side.addresses_of(name).first().copied()))
        };
        let is_same = self.has_same_basis
            && !self.time_servers.contains(name)
            && (network_layers(old, machine).eq(network_layers(new, machine))
                || old.network(machine) == new.network(machine))
            && (has_same_answers || resolver(old) == resolver(new));
        (!is_same).then_some(Cause::Settings)
    }

    /// Compares the merged settings of `machine`. The result is cached for machines with the same layers.
    fn of_system(&mut self, machine: Name<'_>) -> &System {
        let sides = [self.old, self.new];
        let layers = sides.map(|side| {
            side.layers_of(machine)
                .filter(|layer| layer.has_more_than_vars_and_network())
                .map(Arc::as_ptr)
                .collect()
        });
        self.systems.entry(layers).or_insert_with(|| compare_systems(sides, machine, &self.changed_files))
    }
}

/// Returns the entries of `network` in the layers of `machine`. Comparing these is faster than merging them.
fn network_layers<'a>(
    side: &'a Configuration,
    machine: Name<'a>,
) -> impl Iterator<Item = &'a Entries<InterfaceName, Interface>> {
    side.layers_of(machine).map(|layer| &layer.network)
}

/// Compares the merged settings of `machine` for each distribution that has a section, and for any other.
fn compare_systems(
    sides: [&Configuration; 2],
    machine: Name<'_>,
    changed_files: &BTreeSet<String>,
) -> System {
    let sections: BTreeSet<&String> = sides.iter().flat_map(|side| side.systems.keys()).collect();
    let of_sections = sections.into_iter().map(|name| (Os::named(name), Cause::Distribution));
    let mut templates = BTreeSet::new();
    for (os, cause) in [(Os::default(), Cause::Settings)].into_iter().chain(of_sections) {
        let [before, after] = sides.map(|side| {
            let mut layer = side.system_layer(machine, &os);
            layer.vars.clear();
            layer.network.clear();
            (side.time_group(None, &layer), layer)
        });
        if before != after {
            return System::Changes(cause);
        }
        let (_, layer) = after;
        if let Some(file) = layer.copied_files().find(|file| changed_files.contains(*file)) {
            return System::Changes(Cause::File(file.clone()));
        }
        templates.extend(layer.templates().cloned());
    }
    System::DependsOn(templates)
}

#[cfg(test)]
mod tests {
    use fabric::trust::Settings;

    use super::*;
    use crate::configuration::one_text;

    const TEXT: &str = "all.files.'/t'.template = 't'\ngroup.gpu = {image = 'gpu', vars.x = 1}\nall.image = 'os'\n\
        node.g1 = {mac = '02:00:00:00:00:01', group = 'gpu'}\nnode.d1 = {mac = '02:00:00:00:00:02', address = '10.77.0.9'}";

    /// Returns the machines that change if `from` becomes `to` in all files. `-` stands for the unlisted ones.
    fn changed(template: &str, from: &str, to: &str) -> String {
        let read = |to: &str| {
            let mut files = one_text(&TEXT.replace(from, to));
            for (name, text) in [("t", template), ("app/gpu.conf", "first"), ("app/os.conf", "second")] {
                files.insert(name.into(), text.replace(from, to).into());
            }
            Configuration::read(&files, &Settings::default_for_bare_switch("test")).unwrap()
        };
        let causes = find([&read(from), &read(to)], [Some("d1"), Some("g1"), None], u64::MAX);
        causes.keys().map(|machine| machine.unwrap_or("-")).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_machine_changes_if_it_would_get_anything_else() {
        let computed = "{% include 'app/' ~ node.image ~ '.conf' %}";
        for (template, from, to, expected) in [
            (computed, "first", "new", "g1"),
            (computed, "second", "new", "- d1"),
            ("see app/gpu.conf", "first", "new", ""),
            ("{# a comment #}", "comment", "remark", ""),
            ("{{ node.name }}", "x = 1", "x = 2", ""),
            ("{{ x | default(0) }}", "x = 1", "x = 2", "g1"),
            ("{{ nodes.g1.vars.x }}", "x = 1", "x = 2", "- d1 g1"),
            ("", "vars.x = 1", "lease = 600", "g1"),
            ("", "all.image", "all.loaders.bios-pxe = 'tftp:own'\nall.image", "- d1 g1"),
            ("", "all.image", "os.rocky.files.'/t'.mode = '0600'\nall.image", "- d1 g1"),
        ] {
            assert_eq!(changed(template, from, to), expected, "{template}: {to}");
        }
    }

    #[test]
    fn a_variable_counts_however_a_template_reads_it() {
        for expression in [
            "hostvars.g1.x",
            "hostvars['g1']['x']",
            "hostvars[groups.gpu[0]].x",
            "hostvars.g1['X' | lower]",
            "hostvars.g1.get('X' | lower)",
            "hostvars.g1 | attr('X' | lower)",
            "hostvars.g1 | tojson",
            "hostvars.values() | list | tojson",
            "hostvars | tojson",
            "nodes.g1 | tojson",
            "nodes['g1']['vars'] | tojson",
            "nodes.g1['v' ~ 'ars'] | tojson",
            "nodes.g1.vars.values() | list",
            "(nodes.g1.vars.values)() | list",
            "nodes.g1.vars['\\x78']",
        ] {
            assert_eq!(
                changed(&format!("{{{{ {expression} }}}}"), "x = 1", "x = 2"),
                "- d1 g1",
                "{expression}"
            );
        }
        assert_eq!(changed("{{ node | tojson }}", "x = 1", "x = 2"), "g1");
    }

    #[test]
    fn a_change_of_one_machine_in_a_large_site_changes_only_those_that_read_it() {
        let hosts =
            "{{ inventory_hostname }}{% for h in nodes %}{{ hostvars[h].inventory_hostname }}{% endfor %}";
        for (more, field, count) in [
            ("", "vars.x", 0),
            ("{{ x }}", "vars.x", 1),
            ("{{ hostvars.n7.x }}", "vars.x", 2001),
            ("", "rack", 1),
            ("{{ nodes.n7.rack }}", "rack", 2001),
            ("{{ groups.all[0] }} {{ groups['all'] | length }}", "group", 1),
            ("{{ groups.a | default([]) | length }}", "group", 2001),
            ("{{ hostvars.n7.group_names }}", "group", 2001),
        ] {
            let read = |value: &str| {
                let common = "all.files.'/t'.template = 't'\nall.vars.x = ''\ngroup = {a = {}, b = {}}\nnode.'n[1-2000]' = {}";
                let mut files = one_text(&format!("{common}\nnode.n7.{field} = '{value}'"));
                files.insert("t".into(), format!("{hosts}{more}").into());
                Configuration::read(&files, &Settings::default_for_bare_switch("test")).unwrap()
            };
            let [old, new] = ["a", "b"].map(read);
            let causes = find([&old, &new], old.names().map(Some).chain([None]), 100_000);
            assert_eq!(causes.len(), count, "{more} {field}");
            let has_gaps = causes.values().any(|cause| matches!(cause, Cause::Unrendered(_)));
            assert_eq!(has_gaps, count > 1, "{more} {field}");
        }
    }

    #[test]
    fn a_change_counts_if_it_depends_on_what_only_the_machine_knows() {
        for (template, from, to, expected) in [
            ("{% if os.id == 'gentoo' %}old{% endif %}", "old", "new", "- d1 g1"),
            ("{% if ansible_distribution_major_version == '7' %}{{ x }}{% endif %}", "x = 1", "x = 2", "g1"),
            ("{% if node.address == '10.77.1.77' %}old{% endif %}", "old", "new", "- g1"),
            ("{% if node.name == 'node-020000000003' %}old{% endif %}", "old", "new", "-"),
            ("{% if os.id == 'rocky' %}{{ nodes.g1.vars.x }}{% endif %}", "x = 1", "x = 2", "- d1 g1"),
            ("{% if os.version == '12' %}{{ nodes.g1.vars.x }}{% endif %}", "x = 1", "x = 2", "- d1 g1"),
            ("{% if os.id == 'almalinux' %}{{ groups.gpu.nodes }}{% endif %}", "x = 1", "x = 2", ""),
            ("{% if os.id == 'almalinux' %}{{ groups.gpu }}{% endif %}", ", group = 'gpu'", "", "- d1 g1"),
        ] {
            assert_eq!(changed(template, from, to), expected, "{template}");
        }
    }
}
