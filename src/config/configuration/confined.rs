//! Proves that a change of the configuration stays within some machines, for a proposer who is not trusted.
//!
//! [`compare`](super::compare) tells an operator what may change. These functions name something that does change, or
//! of which they cannot prove that it stays. Both sides have their secrets unencrypted.

use std::sync::Arc;

use compact::{SortedMap, SortedSet};
use pxe::dhcp::config::Reservation;

use super::Configuration;
use super::layer::{Entry, SystemLayer};
use super::system::Os;
use super::template::{Renderer, Subject};

/// Templates are compared for these distributions, and for those that have a section.
const DISTRIBUTIONS: [&str; 4] = ["debian-13", "ubuntu-24.04", "rocky-9", "sles-15"];
/// Stands for a changed file. No template can include it, because it is not UTF-8.
const UNREADABLE: [u8; 1] = [0xff];

impl SystemLayer {
    /// Returns the files of the configuration that it names as templates.
    pub(super) fn templates(&self) -> impl Iterator<Item = &String> {
        self.files.values().filter_map(|entry| match entry {
            Entry::Is(file) => Some(file.template.as_ref()?.get_ref()),
            Entry::Removed => None,
        })
    }

    /// Returns all files of the configuration that it names.
    pub(super) fn named_files(&self) -> impl Iterator<Item = &String> {
        let files = self.files.values().filter_map(|entry| match entry {
            Entry::Is(file) => Some([&file.template, &file.source, &file.secret, &file.encrypted]),
            Entry::Removed => None,
        });
        let packages = self.packages.values().filter_map(|entry| match entry {
            Entry::Is(package) => Some([&package.run, &package.unpack]),
            Entry::Removed => None,
        });
        files
            .flatten()
            .chain(packages.flatten())
            .chain([&self.user_data])
            .flatten()
            .map(toml::Spanned::get_ref)
    }
}

/// Names a change of what all machines share: which ones exist, their groups, addresses and BMCs, and the networks.
pub fn of_inventory(old: &Configuration, new: &Configuration) -> Option<String> {
    let differs = [
        ("`strangers`", old.strangers != new.strangers),
        ("`admit`", old.admit != new.admit),
        ("`ipv4`", old.has_ipv4 != new.has_ipv4),
        ("`http-port`", old.ports != new.ports || old.names_http_port != new.names_http_port),
        ("a subnet", !old.subnets().eq(new.subnets()) || old.names_own_pool != new.names_own_pool),
        ("a device", old.devices != new.devices || !devices(old).eq(devices(new))),
        ("the list of machines", !old.names().eq(new.names())),
        ("the hardware of a machine", old.names != new.names),
    ];
    if let Some((what, _)) = differs.into_iter().find(|(_, differs)| *differs) {
        return Some(what.to_owned());
    }
    let [before, after] = [old, new].map(reservations);
    for ((name, old), new) in old.machines.iter().zip(new.machines.values()) {
        let cards = |all: &SortedMap<&str, Vec<&Reservation>>| {
            let own = all.get(name.as_str()).into_iter().flatten();
            own.map(|it| (it.client.clone(), it.address)).collect::<Vec<_>>()
        };
        if old.groups != new.groups {
            return Some(format!("the groups of {name}"));
        }
        if old.addresses != new.addresses || cards(&before) != cards(&after) {
            return Some(format!("the address of {name}"));
        }
        if old.bmc != new.bmc {
            return Some(format!("the BMC of {name}"));
        }
    }
    if old.hosts("", None) != new.hosts("", None) {
        return Some("/etc/hosts of all machines".to_owned());
    }
    // A machine that has such an address by DHCP would get another one.
    let taken = &new.taken_addresses() ^ &old.taken_addresses();
    taken
        .into_iter()
        .find(|address| new.is_in_pool(*address))
        .map(|address| format!("whether DHCP gives out {address}"))
}

fn devices(configuration: &Configuration) -> impl Iterator<Item = &Reservation> {
    configuration.reservations.iter().filter(|it| it.overrides.is_device)
}

fn reservations(configuration: &Configuration) -> SortedMap<&str, Vec<&Reservation>> {
    let mut by_name = SortedMap::<_, Vec<_>>::new();
    for reservation in &configuration.reservations {
        by_name.entry(reservation.name.as_deref().unwrap_or_default()).or_default().push(reservation);
    }
    by_name
}

/// Returns the secrets that are new or gone, or have another content, another kind or other readers.
pub fn of_secrets(old: &Configuration, new: &Configuration) -> SortedSet<String> {
    let secrets = &*old.secrets | &*new.secrets;
    if secrets.is_empty() {
        return secrets;
    }
    let [before, after] = [old, new].map(|configuration| users(configuration, &secrets));
    let mut changed = changed_files(old, new);
    changed.extend(secrets.iter().filter(|name| before.get(*name) != after.get(*name)).cloned());
    &changed & &secrets
}

/// Returns the machines and the distributions that get each of these `files`, by whatever field.
fn users(configuration: &Configuration, files: &SortedSet<String>) -> SortedMap<String, SortedSet<String>> {
    let mut users = SortedMap::<_, SortedSet<_>>::new();
    let mut note = |layer: &SystemLayer, user: &str| {
        for name in layer.named_files().filter(|name| files.contains(*name)) {
            users.entry(name.clone()).or_default().insert(user.to_owned());
        }
    };
    for machine in configuration.names().map(Some).chain([None]) {
        note(&configuration.system_layer(machine, &Os::default()), machine.unwrap_or_default());
    }
    for (name, layer) in &configuration.systems {
        note(layer, &format!("[os.{name}]"));
    }
    users
}

/// Returns the files besides the TOML texts that differ in their content, or in who may read them.
fn changed_files(old: &Configuration, new: &Configuration) -> SortedSet<String> {
    let names = old.files.keys().chain(new.files.keys());
    let mut changed: SortedSet<String> =
        names.filter(|name| old.files.get(*name) != new.files.get(*name)).cloned().collect();
    changed.extend(old.secrets.symmetric_difference(&new.secrets).cloned());
    changed.extend(old.encrypted_files().symmetric_difference(&new.encrypted_files()).cloned());
    changed
}

/// Names a change for one of the `others`, of which `None` stands for unlisted machines. The inventory must be the same.
pub fn of_others(old: &Configuration, new: &Configuration, others: &[Option<&str>]) -> Option<String> {
    if others.is_empty() {
        return None;
    }
    if old.systems != new.systems || old.loaders != new.loaders || old.times != new.times {
        return Some("settings for all machines".to_owned());
    }
    let [before, after] = [old, new].map(reservations);
    let changed = changed_files(old, new);
    let reaches_changed = reaching(old, &changed);
    for machine in others.iter().copied() {
        let name = label(machine);
        if old.kernel_args(machine) != new.kernel_args(machine) {
            return Some(format!("the kernel arguments of {name}"));
        }
        if old.image_of(machine) != new.image_of(machine) {
            return Some(format!("the image of {name}"));
        }
        let is_same = machine.is_none_or(|name| before.get(name) == after.get(name))
            && settings(old, machine).eq(settings(new, machine));
        if !is_same {
            return Some(format!("the settings of {name}"));
        }
        let mut named = settings(old, machine).chain(old.systems.values()).flat_map(SystemLayer::named_files);
        if let Some(file) = named.find(|file| reaches_changed.contains(*file)) {
            return Some(format!("the file {file} of {name}"));
        }
    }
    of_templates(old, new, &changed, others)
}

fn label(machine: Option<&str>) -> &str {
    machine.unwrap_or("unlisted machines")
}

/// Returns the layers of a machine that set anything.
fn settings<'a>(
    configuration: &'a Configuration,
    machine: Option<&'a str>,
) -> impl Iterator<Item = &'a SystemLayer> {
    let empty = SystemLayer::default();
    configuration.layers_of(machine).map(Arc::as_ref).filter(move |layer| **layer != empty)
}

/// Returns the `changed` files, and the templates that name one of them in quotes, also by way of others.
fn reaching(configuration: &Configuration, changed: &SortedSet<String>) -> SortedSet<String> {
    let is_template = |text: &&str| text.contains("{%");
    let texts = configuration
        .files
        .iter()
        .filter_map(|(name, content)| Some((name, str::from_utf8(content).ok().filter(is_template)?)));
    let texts: Vec<_> = texts.collect();
    let mut found = changed.clone();
    let mut waiting = Vec::from_iter(changed);
    while let Some(included) = waiting.pop() {
        let quoted = [format!("\"{included}\""), format!("'{included}'")];
        for (name, text) in &texts {
            if quoted.iter().any(|it| text.contains(it)) && found.insert((*name).clone()) {
                waiting.push(name);
            }
        }
    }
    found
}

/// Renders the unchanged templates of the `others`. They may read the `vars` of any machine, or compute a file's name.
fn of_templates(
    old: &Configuration,
    new: &Configuration,
    changed: &SortedSet<String>,
    others: &[Option<&str>],
) -> Option<String> {
    // A proposer's own file could render as before here, and differently on a machine.
    let mut guarded = new.clone();
    for (name, content) in Arc::make_mut(&mut guarded.files) {
        if changed.contains(name) {
            *content = UNREADABLE.to_vec();
        }
    }
    let mut before = Renderer::for_checks(old);
    let mut after = Renderer::for_checks(&guarded);
    if before.reads_same_as(&after) {
        return None;
    }
    let distributions = DISTRIBUTIONS.into_iter().chain(old.systems.keys().map(String::as_str));
    let leased = old.link.ranges.first().map(|(first, _)| *first);
    for os in distributions.map(Os::named) {
        for machine in others.iter().copied() {
            let address = machine.and_then(|name| old.addresses_of(name).first().copied()).or(leased);
            let subject = Subject::of(old, machine, machine.unwrap_or("unlisted"), address);
            for template in old.system_layer(machine, &os).templates() {
                if before.render(template, subject.clone(), &os)
                    != after.render(template, subject.clone(), &os)
                {
                    return Some(format!("the output of the template {template} for {}", label(machine)));
                }
            }
        }
    }
    None
}
