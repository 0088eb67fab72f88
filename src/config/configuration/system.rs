//! Resolves the *system* of one machine: its operating system settings, with all layers merged and all templates rendered.
//!
//! A *layer* is the settings of one section, such as `[all]`. A `machine` argument of `None` means an unlisted machine.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, LazyLock};

use model::families::Families;
use pxe::dhcp::host::{domain_names, search_list};
use pxe::dhcp::packet::OptionCode;

use super::hosts::Hosts;
pub use super::interfaces::Interfaces;
use super::layer::{self, Entries, Entry, Layered, SystemLayer, Unit};
use super::template::Templates;
use super::time::TimeGroup;
use super::words::{FileMode, UnitName, Watched};
use super::{Configuration, Problem};

/// Names that differ between distributions, in the language of the configuration.
pub(crate) const DISTRIBUTIONS: &str = include_str!("distributions.toml");

/// Whether `user_data` has only comments. cloud-init complains of such a file, so it must not get it.
pub fn has_no_settings(user_data: &[u8]) -> bool {
    let text = String::from_utf8_lossy(user_data);
    let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    lines.next().is_some_and(|first| first.eq_ignore_ascii_case("#cloud-config"))
        && lines.all(|line| line.starts_with('#') || line == "---")
}

/// The system of a machine. Unset fields keep the image's values.
#[derive(Debug, Clone, Default)]
pub struct System {
    /// The host name, without domain.
    pub name: String,
    /// The DNS domain.
    pub domain: Option<String>,
    /// The kinds of addresses that the machine has.
    pub families: Families,
    /// The names of all machines and of other hosts.
    pub hosts: Arc<Hosts>,
    /// DNS servers.
    pub name_servers: Vec<IpAddr>,
    /// The domains in which short names are looked up.
    pub search: Vec<String>,
    /// Time servers other than the machines of `time_group`.
    pub ntp: Vec<String>,
    /// The time servers in a lease from the site's own DHCP server. They are used if the configuration names none.
    pub leased_ntp: Vec<String>,
    /// The group of machines that `ntp = "@GROUP"` makes time servers.
    pub time_group: Option<TimeGroup>,
    /// The file from which chrony reads its time servers.
    pub time_sources: Option<String>,
    /// A name of the time zone database.
    pub timezone: Option<String>,
    /// The locale of logins and services.
    pub locale: Option<String>,
    /// The entries of `may-differ`: what another program may change without causing drift, such as a path or `unit NAME`.
    pub may_differ: BTreeSet<String>,
    /// The group whose members may become root.
    pub admin_group: Option<String>,
    /// Users by name.
    pub users: BTreeMap<String, layer::User>,
    /// Groups by name.
    pub groups: BTreeMap<String, layer::Group>,
    /// Files by path. `None` for one whose content cannot be rendered: it stays as it is.
    pub files: BTreeMap<String, Option<File>>,
    /// Units by name.
    pub units: BTreeMap<String, Unit>,
    /// Mounts by mount point.
    pub mounts: BTreeMap<String, layer::Mount>,
    /// Swap devices with their options.
    pub swap: BTreeMap<String, String>,
    /// Filesystems and swap on local disks, by name.
    pub scratch: BTreeMap<String, layer::scratch::Volume>,
    /// Kernel parameters with their values.
    pub sysctl: BTreeMap<String, String>,
    /// Kernel modules with their parameters.
    pub modules: BTreeMap<String, String>,
    /// Packages to install after each boot, in name order.
    pub packages: BTreeMap<String, Package>,
    /// The log server: `HOST:PORT`.
    pub syslog: Option<String>,
    /// User data for cloud-init.
    pub user_data: Option<Vec<u8>>,
    /// The node's ports.
    pub ports: model::ports::Ports,
    /// The ports on which the node's HTTP service listens now. They differ from `ports` while it moves to another port.
    pub http_ports: Vec<u16>,
    /// Whether to open the node's ports in the image's firewall.
    pub opens_ports: bool,
    /// The program that `init=` names on the kernel command line.
    pub init: Option<String>,
    /// Whether the machine starts no init at all.
    pub lacks_init: bool,
}

impl System {
    /// Leaves only names, accounts and files, for a light machine of a lab.
    pub fn make_light(&mut self) {
        self.lacks_init = true;
        self.units.clear();
        self.ntp.clear();
        self.time_group = None;
        self.timezone = None;
        self.locale = None;
        self.user_data = None;
        self.syslog = None;
        self.mounts.clear();
        self.swap.clear();
        self.scratch.clear();
        self.modules.clear();
        self.packages.clear();
        self.sysctl.clear();
    }
}

/// A package to install after boot.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Package {
    /// How the package is installed.
    pub what: Install,
    /// Timeout in seconds.
    pub timeout: Option<u32>,
}

/// How something is installed.
#[derive(Clone, PartialEq, Eq, Hash)]
pub enum Install {
    /// This program is executed.
    Run(Vec<u8>),
    /// This tar is extracted into the root.
    Unpack(Vec<u8>),
    /// This container image is started.
    Container(String),
}

impl std::fmt::Debug for Install {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Run(program) => write!(f, "a program of {} bytes", program.len()),
            Self::Unpack(tar) => write!(f, "a tar of {} bytes", tar.len()),
            Self::Container(image) => write!(f, "container {image}"),
        }
    }
}

/// A file, or a symbolic link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct File {
    /// What the file contains.
    pub content: Content,
    /// Permissions; `None` for the default.
    pub mode: Option<u32>,
    /// The user that owns it.
    pub owner: Option<String>,
    /// The group that owns it.
    pub group: Option<String>,
    /// A unit that restarts when the file changes.
    pub restart: Option<String>,
}

/// What a file contains.
#[derive(Clone, PartialEq, Eq)]
pub enum Content {
    /// Bytes that may be printed.
    Bytes(Vec<u8>),
    /// Never printed.
    Secret(Vec<u8>),
    /// The target of a symbolic link.
    Link(String),
}

impl std::fmt::Debug for Content {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Bytes(bytes) => write!(f, "{:?}", String::from_utf8_lossy(bytes)),
            Self::Secret(_) => f.write_str("a secret"),
            Self::Link(target) => write!(f, "-> {target}"),
        }
    }
}

/// A distribution, as os-release(5) describes it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Os {
    /// `ID`, such as `debian`.
    pub(crate) id: String,
    /// `VERSION_ID`, such as `12`.
    pub(crate) version: String,
    /// `ID_LIKE`: the distributions it derives from, closest first.
    pub(crate) like: Vec<String>,
}

impl Os {
    /// Reads the text of an os-release file.
    pub fn read(text: &str) -> Self {
        let value = |name: &str| {
            // The last one wins.
            let mut lines = text.lines().rev().filter_map(|line| line.trim().split_once('='));
            let value = lines.find(|(key, _)| *key == name).map_or("", |(_, value)| value);
            value.trim_matches(['"', '\'']).to_owned()
        };
        // os-release(5) allows no capitals, but openEuler has one.
        let like = value("ID_LIKE").to_lowercase().split_whitespace().map(str::to_owned).collect();
        Self { id: value("ID").to_lowercase(), version: value("VERSION_ID").to_lowercase(), like }
    }

    /// Returns the distribution `ID` or `ID-VERSION`.
    pub fn named(name: &str) -> Self {
        let name = &name.to_lowercase();
        // These two IDs contain a hyphen.
        let mut long = ["opensuse-leap", "opensuse-tumbleweed"].into_iter();
        let long = long.find_map(|id| Some((id, name.strip_prefix(id)?.trim_start_matches('-'))));
        let (id, version) = long.or(name.split_once('-')).unwrap_or((name, ""));
        // `ID_LIKE` in the os-release file of each distribution.
        let like: &[&str] = match id {
            "ubuntu" | "raspbian" | "devuan" | "kali" => &["debian"],
            "pop" | "linuxmint" => &["ubuntu", "debian"],
            "rocky" | "almalinux" | "scientific" => &["rhel", "centos", "fedora"],
            "amzn" if version == "2" => &["centos", "rhel", "fedora"],
            "centos" => &["rhel", "fedora"],
            "rhel" | "ol" | "amzn" => &["fedora"],
            "opensuse-leap" => &["suse", "opensuse"],
            "opensuse-tumbleweed" => &["opensuse", "suse"],
            "opensuse" | "sles" | "sled" => &["suse"],
            "manjaro" | "endeavouros" => &["arch"],
            _ => &[],
        };
        let like = like.iter().map(|name| (*name).to_owned()).collect();
        Self { id: id.to_owned(), version: version.to_owned(), like }
    }

    /// Whether the system is the distribution `id`, or derived from it.
    pub fn is(&self, id: &str) -> bool {
        self.id == id || self.like.iter().any(|like| like == id)
    }

    /// Whether this distribution has built-in settings.
    pub(crate) fn is_known(&self) -> bool {
        self.layers().iter().any(|name| BUILT_IN.contains_key(name))
    }

    /// Returns the names of the layers `[os.NAME]` that apply to it, lowest precedence first.
    pub(super) fn layers(&self) -> Vec<String> {
        let mut names: Vec<String> = self.like.iter().rev().chain([&self.id]).cloned().collect();
        let mut version = String::new();
        for part in self.version.split('.').filter(|part| !part.is_empty()) {
            version = if version.is_empty() { part.to_owned() } else { format!("{version}.{part}") };
            names.push(format!("{}-{version}", self.id));
        }
        names
    }
}

/// Identifies the machine whose system is requested.
#[derive(Debug, Clone, Copy)]
pub struct SystemQuery<'a> {
    /// The machine's name in the configuration.
    pub machine: Option<&'a str>,
    /// The machine's host name.
    pub name: &'a str,
    /// The machine's current IPv4 address. In a fabric without IPv4, the number from which its IPv6 address is derived.
    pub address: Option<Ipv4Addr>,
    /// The machine's distribution.
    pub os: &'a Os,
}

/// Collects `entries` into a map. `collect` would compile a copy of its sorting code into the program for each caller.
fn map_of<V>(entries: impl Iterator<Item = (String, V)>) -> BTreeMap<String, V> {
    let mut map = BTreeMap::new();
    map.extend(entries);
    map
}

/// The built-in settings by distribution.
static BUILT_IN: LazyLock<BTreeMap<String, SystemLayer>> =
    LazyLock::new(|| super::file::systems(DISTRIBUTIONS));

impl Configuration {
    /// Returns the system of a machine, and a problem for each file that cannot be rendered.
    pub fn system(self: &Arc<Self>, query: SystemQuery<'_>) -> (System, Vec<Problem>) {
        let layer = self.system_layer(query.machine, query.os);
        let machine = query.machine.and_then(|name| self.list.machines.get(name));
        let address = query.address.or(machine.and_then(|machine| machine.addresses.first().copied()));
        let templates = Templates::new(self, SystemQuery { address, ..query });
        let scratch = layer.volumes();
        let ntp = layer.time_servers();
        let time_group = self.time_group(query.machine, &layer);
        let mut problems = Vec::new();
        let mut files = BTreeMap::new();
        // Skip entries without content, which only another machine's layer may supply: they would empty a file of the image.
        for (path, file) in present(layer.files).filter(|(_, file)| file.contents().next().is_some()) {
            let file = self.file(file, &layer.unit_names, &templates);
            files.insert(path.0, file.map_err(|problem| problems.push(problem)).ok());
        }
        let domain = self.domain(address);
        let system = System {
            leased_ntp: Vec::new(),
            name: query.name.to_owned(),
            families: self.families_at(address.unwrap_or(self.link.network.address())),
            hosts: self.hosts(query.name, address),
            name_servers: self.name_servers(query.machine, address),
            search: self.search_domains(query.machine, address),
            domain,
            ntp,
            time_group,
            time_sources: layer.time_sources.map(|path| path.0),
            timezone: layer.timezone.map(|zone| zone.0),
            locale: layer.locale.map(|locale| locale.0),
            may_differ: may_differ(&layer.may_differ, &layer.unit_names),
            admin_group: layer.admin_group.map(|name| name.0),
            users: map_of(present(layer.users).map(|(name, user)| (name.0, user))),
            groups: map_of(present(layer.groups).map(|(name, group)| (name.0, group))),
            files,
            units: map_of(present(layer.units).map(|(name, unit)| (renamed(&name, &layer.unit_names), unit))),
            mounts: map_of(present(layer.mounts).map(|(path, mount)| (path.0, mount))),
            swap: map_of(present(layer.swap).map(|(what, options)| (what.0, options.0))),
            scratch,
            sysctl: map_of(present(layer.sysctl).map(|(name, value)| (name.0, value.0.0))),
            modules: map_of(present(layer.modules).map(|(name, options)| (name.0, options.0.0))),
            packages: map_of(
                present(layer.packages).filter_map(|(name, package)| Some((name.0, self.package(package)?))),
            ),
            syslog: layer.syslog.map(|collector| collector.0.trim_start_matches("tcp:").to_owned()),
            user_data: layer.user_data.map(|name| self.file_content(name.get_ref())),
            ports: self.ports,
            http_ports: Vec::new(),
            init: None,
            lacks_init: false,
            opens_ports: layer.agent.opens_ports(),
        };
        (system, problems)
    }

    /// Returns the network interfaces of a machine. They are set before its distribution is known.
    pub fn network(&self, machine: Option<&str>) -> Interfaces {
        let mut network = Entries::new();
        self.layers_of(machine).for_each(|layer| network.override_with(&layer.network));
        map_of(present(network).map(|(name, interface)| (name.0, interface)))
    }

    /// Returns what another program may change on a machine of any distribution.
    pub fn may_differ(&self, machine: Option<&str>) -> BTreeSet<String> {
        let mut entries = BTreeMap::new();
        self.layers_of(machine).for_each(|layer| entries.override_with(&layer.may_differ));
        may_differ(&entries, &BTreeMap::new())
    }

    /// Returns how much of a machine its node may use.
    pub fn agent(&self, machine: Option<&str>, os: &Os) -> layer::Agent {
        self.system_layer(machine, os).agent
    }

    /// Returns when a machine runs its health checks outside of rollouts.
    pub fn health_checks(&self, machine: Option<&str>, os: &Os) -> layer::HealthChecks {
        self.system_layer(machine, os).health_checks.unwrap_or_default()
    }

    /// Returns how long one health check of a machine may run, if that is set.
    pub fn health_timeout(&self, machine: Option<&str>, os: &Os) -> Option<std::time::Duration> {
        let seconds = self.system_layer(machine, os).health_timeout?.0;
        Some(std::time::Duration::from_secs(seconds.into()))
    }

    /// Returns the longest `health-timeout` of any section, in seconds; 0 if there is none.
    pub fn longest_health_timeout(&self) -> u32 {
        self.layers().filter_map(|layer| layer.health_timeout).map(|timeout| timeout.0).max().unwrap_or(0)
    }

    /// Returns how rollouts reboot a machine, if that is set.
    pub fn restart(&self, machine: Option<&str>) -> Option<layer::Restart> {
        self.layers_of(machine).filter_map(|layer| layer.restart).last()
    }

    /// Whether a machine has an entry in `units` that starts Prometheus's `node_exporter`, by any of its usual names.
    pub fn enables_node_exporter(&self, machine: Option<&str>, os: &Os) -> bool {
        let is_exporter = |name: &UnitName| {
            let stem = name.0.strip_suffix(".service").or_else(|| name.0.strip_suffix(".socket"));
            stem.is_some_and(|stem| stem.ends_with("node-exporter") || stem.ends_with("node_exporter"))
        };
        // Merging the layers copies all users and files, so most configurations skip it.
        let mut layers = self.own_layers(machine).chain(self.systems.values());
        layers.any(|layer| layer.units.keys().any(is_exporter))
            && present(self.system_layer(machine, os).units)
                .any(|(name, unit)| is_exporter(&name) && !unit.is_off())
    }

    /// Whether a machine has entries that could cut it off from the network at boot. The machine would then undo those entries.
    pub fn has_risky_entries(&self, machine: Option<&str>) -> bool {
        self.own_layers(machine).chain(self.systems.values()).any(|layer| {
            !layer.network.is_empty()
                || !layer.files.is_empty()
                || !layer.units.is_empty()
                || layer.sysctl.keys().any(|name| name.0.starts_with("net"))
        })
    }

    /// Whether any section has a scratch entry.
    pub fn has_scratch(&self) -> bool {
        self.layers().any(|layer| !layer.scratch.is_empty())
    }

    /// Returns the directories and mount points whose files outlast the reboots of a machine.
    pub fn kept_paths(&self, machine: Option<&str>, os: &Os) -> Vec<String> {
        let kept = self.system_layer(machine, os).volumes().into_values().filter(|volume| volume.keep);
        kept.flat_map(|volume| volume.directories.into_keys().chain(volume.mount)).collect()
    }

    /// Returns a machine's merged layers.
    pub(crate) fn system_layer(&self, machine: Option<&str>, os: &Os) -> SystemLayer {
        let mut whole = SystemLayer::default();
        let names = os.layers();
        names.iter().filter_map(|name| BUILT_IN.get(name)).for_each(|layer| whole.override_with(layer));
        self.system.iter().for_each(|layer| whole.override_with(layer));
        names.iter().filter_map(|name| self.systems.get(name)).for_each(|layer| whole.override_with(layer));
        self.layers_above_distribution(machine).for_each(|layer| whole.override_with(layer));
        whole
    }

    /// Returns the layers that a machine has with any distribution.
    pub(crate) fn own_layers(&self, machine: Option<&str>) -> impl Iterator<Item = &SystemLayer> {
        self.layers_of(machine).map(Arc::as_ref)
    }

    /// Returns the content of a file of the configuration, if there is one with this `name`.
    pub(crate) fn source(&self, name: &str) -> Option<&[u8]> {
        self.files.get(name).map(Vec::as_slice)
    }

    fn file(
        &self,
        file: layer::File,
        unit_names: &BTreeMap<UnitName, UnitName>,
        templates: &Templates,
    ) -> Result<File, Problem> {
        let content = if let Some(name) = file.template {
            Content::Bytes(templates.render(name.get_ref())?)
        } else if let Some(name) = file.source {
            Content::Bytes(self.file_content(name.get_ref()))
        } else if let Some(name) = file.secret.or(file.encrypted) {
            Content::Secret(self.file_content(name.get_ref()))
        } else if let Some(target) = file.link {
            Content::Link(target.into_inner().0)
        } else {
            Content::Bytes(file.text.map_or_default(toml::Spanned::into_inner).into_bytes())
        };
        Ok(File {
            content,
            mode: file.mode.map(|FileMode(mode)| mode),
            owner: file.owner.map(|name| name.0),
            group: file.group.map(|name| name.0),
            restart: file.restart.map(|unit| renamed(&unit, unit_names)),
        })
    }

    /// Returns the content of a file of the configuration.
    fn file_content(&self, name: &str) -> Vec<u8> {
        self.source(name).unwrap_or_default().to_vec()
    }

    fn package(&self, package: layer::Package) -> Option<Package> {
        let layer::Package { run, unpack, container, timeout } = package;
        let run = run.map(|name| Install::Run(self.file_content(name.get_ref())));
        let unpack = unpack.map(|name| Install::Unpack(self.file_content(name.get_ref())));
        let what = run.or(unpack).or(container.map(|image| Install::Container(image.into_inner().0)))?;
        Some(Package { what, timeout })
    }

    /// Returns the names of all groups that have machines.
    pub fn group_names(&self) -> BTreeSet<&str> {
        self.list.members.keys().map(String::as_str).collect()
    }

    /// Returns the groups of a machine, lowest precedence first.
    pub fn groups_of(&self, machine: Option<&str>) -> &[String] {
        machine
            .and_then(|name| self.list.machines.get(name))
            .map_or(&self.unlisted_groups, |machine| &machine.groups)
    }

    /// Returns the addresses of a machine, one for each interface that boots.
    pub fn addresses_of(&self, name: &str) -> &[Ipv4Addr] {
        self.list.machines.get(name).map_or(&[], |machine| &machine.addresses)
    }

    /// Returns domain and DNS servers of a machine.
    pub(crate) fn resolver(&self, machine: Option<&str>) -> (Option<String>, Vec<IpAddr>) {
        let address = machine.and_then(|name| self.addresses_of(name).first().copied());
        (self.domain(address), self.name_servers(machine, address))
    }

    /// Returns the domain of the subnet of `address`. It ignores an option `domain-name` that a group or a node sets.
    pub fn domain(&self, address: Option<Ipv4Addr>) -> Option<String> {
        let subnet = address.and_then(|address| self.subnet_of(address)).unwrap_or(&self.link);
        let option = || subnet.options.get(&OptionCode::DomainName.into()).cloned();
        subnet.domain.clone().or_else(|| String::from_utf8(option()?).ok())
    }

    /// Returns the search domains that DHCP sends to a machine with this address, or else its domain.
    pub(super) fn search_domains(&self, machine: Option<&str>, address: Option<Ipv4Addr>) -> Vec<String> {
        let subnet = address.and_then(|address| self.subnet_of(address)).unwrap_or(&self.link);
        let own = self.own_option(machine, OptionCode::DomainSearch);
        if let Some(option) = own.or_else(|| subnet.options.get(&OptionCode::DomainSearch.into())) {
            return search_list(option);
        }
        match self.own_option(machine, OptionCode::DomainName) {
            Some(option) => domain_names(&String::from_utf8_lossy(option)),
            None => self.domain(address).into_iter().collect(),
        }
    }

    /// Returns the DNS servers of both families that a machine with this address can reach.
    fn name_servers(&self, machine: Option<&str>, address: Option<Ipv4Addr>) -> Vec<IpAddr> {
        let subnet = address.and_then(|address| self.subnet_of(address)).unwrap_or(&self.link);
        let ipv4 = self.ipv4_name_servers(machine, address).into_iter();
        let mut servers: Vec<IpAddr> = ipv4.filter_map(|server| self.reachable(server)).collect();
        for server in subnet.ipv6_name_servers.iter().copied().map(IpAddr::V6) {
            if !servers.contains(&server) {
                servers.push(server);
            }
        }
        servers
    }

    /// Returns the DNS servers that DHCPv4 sends to a machine with this address.
    pub(crate) fn ipv4_name_servers(
        &self,
        machine: Option<&str>,
        address: Option<Ipv4Addr>,
    ) -> Vec<Ipv4Addr> {
        let subnet = address.and_then(|address| self.subnet_of(address)).unwrap_or(&self.link);
        let own = self.own_option(machine, OptionCode::DomainNameServer);
        if own.is_none() && !subnet.name_servers.is_empty() {
            return subnet.name_servers.clone();
        }
        let option = own.or_else(|| subnet.options.get(&OptionCode::DomainNameServer.into()));
        let (addresses, _) = option.map_or(&[][..], Vec::as_slice).as_chunks::<4>();
        addresses.iter().map(|octets| Ipv4Addr::from(*octets)).collect()
    }
}

/// Returns the entries that no layer has removed.
fn present<K: Ord, T>(entries: Entries<K, T>) -> impl Iterator<Item = (K, T)> {
    entries.into_iter().filter_map(|(name, entry)| match entry {
        Entry::Is(entry) => Some((name, entry)),
        Entry::Removed => None,
    })
}

/// Returns the name that a unit has in this distribution.
fn renamed(unit: &UnitName, names: &BTreeMap<UnitName, UnitName>) -> String {
    names.get(unit).unwrap_or(unit).0.clone()
}

/// Returns the entries of `may-differ` that are true, with the full names that units have in this distribution.
fn may_differ(entries: &BTreeMap<Watched, bool>, names: &BTreeMap<UnitName, UnitName>) -> BTreeSet<String> {
    let named = |entry: &Watched| match entry.strip_prefix("unit ").map(|unit| unit.to_owned().try_into()) {
        Some(Ok(unit)) => format!("unit {}", renamed(&unit, names)),
        _ => entry.0.clone(),
    };
    entries.iter().filter(|(_, may)| **may).map(|(entry, _)| named(entry)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_built_in_settings_have_no_mistake() {
        let written: BTreeMap<String, BTreeMap<String, SystemLayer>> = toml::from_str(DISTRIBUTIONS).unwrap();
        assert!(written["os"].keys().eq(BUILT_IN.keys()));
        assert!(BUILT_IN["debian"].admin_group.is_some());
    }

    #[test]
    fn a_named_distribution_has_the_layers_of_the_real_one() {
        for (name, release) in [
            ("openeuler-24.03", "ID=\"openEuler\"\nVERSION_ID=24.03"),
            ("openEuler", "ID=openeuler"),
            ("ol-9", "ID=ol\nID_LIKE=fedora\nVERSION_ID=9"),
            ("rocky-9.4", "ID=rocky\nID_LIKE='rhel centos fedora'\nVERSION_ID=9.4"),
            ("amzn-2023", "ID=amzn\nID_LIKE=fedora\nVERSION_ID=2023"),
            ("amzn-2", "ID=amzn\nID_LIKE='centos rhel fedora'\nVERSION_ID=2"),
            ("linuxmint-22", "ID=linuxmint\nID_LIKE='ubuntu debian'\nVERSION_ID=22"),
            ("opensuse-leap-15.6", "ID=opensuse-leap\nID_LIKE='suse opensuse'\nVERSION_ID=15.6"),
        ] {
            assert_eq!(Os::named(name), Os::read(release));
        }
    }
}
