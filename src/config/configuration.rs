//! The configuration, which describes all machines in a fabric.
//!
//! | module | owns |
//! |---|---|
//! | `text` | several TOML files as one, with file and line of every value |
//! | `excerpt` | the statements of those files that differ, or that have a word |
//! | [`mod@file`], [`layer`] | the sections and fields as they are written; how layers override each other |
//! | [`words`], `options`, [`names`] | the values: names, addresses, DHCP options, `n[01-32]` |
//! | `check`, `nodes`, `problem`, `hints` | validation, which reports all errors at once |
//! | `machine_list` | the machines and devices, which configurations share |
//! | `members` | the groups that list their machines |
//! | [`rules`] | how machines may be restarted |
//! | `reservations` | the DHCP reservations, with indexes |
//! | [`bmc`] | the BMC of each machine |
//! | `devices`, `taken` | the hosts that are no machines, and the addresses that DHCP must not give |
//! | `select`, [`directory`] | the machines that a command names: `n[01-32],@gpu` |
//! | [`system`], `template` | the resolved system settings of one machine |
//! | `families` | the IPv6 prefixes, and whether there is IPv4 |
//! | `leased_network` | the netmask and the routes that a machine takes at its boot |
//! | [`hosts`] | the lines of `/etc/hosts` |
//! | [`time`] | the group that `ntp` names |
//! | `admission` | who admits machines |
//! | `disks` | the entries that touch a machine's disks |
//! | `secrets` | whether the configuration has something that users must not read |
//! | `encrypted` | secrets for some machines only |
//! | [`compare`], `changes` | what changes from one configuration to the next, and for which machines |
//! | [`confined`] | whether a change stays within some machines |
//! | [`undone`] | the changes that an older copy would undo |
//! | [`stored`] | the operator's files within a signed configuration |
//! | [`folder`], [`saved`] | the files on an operator's disk, as editors save them |
//! | [`progress`] | how a machine says that it retries a step |
//! | [`explain`] | the values of one machine, and where each is defined |
//!
//! [`Configuration::read`] reads and checks the configuration. DHCP, the boot script and `machine::system` query the result.
//! `docs/03-configuration/02-machines.md` describes the format.
//!
//! A *text* is a TOML file of the configuration. A *layer* is the settings of one section, such as `[all]` or a group.
//! *Strangers* are machines that the configuration does not list. A machine name of `None` stands for them.
//! A *device* is a host with a DHCP reservation that is not a machine.

pub(crate) mod admission;
pub mod bmc;
mod changes;
mod check;
pub mod compare;
pub mod confined;
mod devices;
pub mod directory;
mod disks;
mod encrypted;
mod excerpt;
pub mod explain;
mod families;
pub mod file;
pub mod folder;
mod hints;
pub mod hosts;
pub(crate) mod interfaces;
pub mod layer;
mod leased_network;
mod machine_list;
mod members;
pub mod modes;
mod module_args;
pub mod names;
mod nodes;
mod options;
mod problem;
pub mod progress;
mod reservations;
pub mod rules;
pub mod saved;
mod secrets;
mod select;
pub mod stored;
pub mod system;
mod taken;
pub(crate) mod template;
pub(crate) mod text;
pub mod time;
pub mod undone;
pub mod words;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use fabric::trust::{ConfigurationFiles, Settings};
pub use pxe::dhcp::class::{Architecture, ClientClass};
use pxe::dhcp::config::{ClientMatch, LeaseTimes, MachineId};
pub use pxe::dhcp::loader::Loader;
use pxe::dhcp::loader::LoaderTable;
use pxe::dhcp::packet::OptionCode;
pub use pxe::dhcp::{Authority, Subnet};
use pxe::dhcp::{ClientKey, Config, Network};
use serde::{Deserialize, Serialize};

pub use file::OneOrMany;
use file::Written;
use layer::SystemLayer;
pub use machine_list::MachineList;
use model::ports::Ports;
pub use problem::Problem;
pub use problem::Problems;
pub use template::worker::isolate_templates;

use text::{Mistake, Texts};

/// A valid configuration.
#[derive(Debug, Clone)]
pub struct Configuration {
    /// Whether this version can parse the configuration. If not, all other fields have their defaults.
    understood: bool,
    /// The field `strangers`, which says whether unlisted machines may boot; `None` if it is not set.
    strangers: Option<bool>,
    admit: Option<admission::Admit>,
    /// The secret from which `admit = "listed"` derives the keys of machines. Only a signed configuration has it.
    list_secret: Option<[u8; 32]>,
    /// The fabric's own subnet.
    pub(crate) link: Subnet,
    /// Subnets behind relays.
    relayed: Vec<Subnet>,
    /// The index into `relayed` of each subnet, by its first address. The subnets do not overlap.
    relayed_from: BTreeMap<Ipv4Addr, usize>,
    has_ipv4: bool,
    ports: Ports,
    /// Whether the field `http-port` is set.
    names_http_port: bool,
    names_own_pool: bool,
    loaders: LoaderTable,
    times: LeaseTimes,
    /// Kernel arguments of unlisted machines.
    kernel_args: String,
    /// `NAME` or `NAME@VERSION`: the image of unlisted machines.
    image: Option<String>,
    /// The images that `[group]` sections name.
    group_images: BTreeSet<String>,
    /// System settings for all machines.
    system: Option<Arc<SystemLayer>>,
    /// System settings by distribution.
    pub(crate) systems: BTreeMap<String, SystemLayer>,
    /// System settings by group.
    groups: BTreeMap<String, Arc<SystemLayer>>,
    /// The names of all `[group]` sections.
    pub(crate) group_sections: BTreeSet<String>,
    /// The groups whose settings unlisted machines have. Only [`Self::for_outside_host`] gives them any.
    unlisted_groups: Vec<String>,
    pub(crate) list: Arc<MachineList>,
    /// All files except the TOML files: templates and contents.
    pub(crate) files: Arc<ConfigurationFiles>,
    /// The names of the secret files.
    secrets: Arc<BTreeSet<String>>,
    /// Whether the configuration holds something that every member can read, but users must not.
    has_secrets: bool,
}

/// A machine of the configuration.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Machine {
    kernel_args: String,
    image: Option<String>,
    /// The groups that it belongs to, lowest precedence first.
    groups: Vec<String>,
    /// A number that all machines with this image and these groups share.
    class: usize,
    /// The addresses of the interfaces that boot, each once.
    pub(crate) addresses: Vec<Ipv4Addr>,
    /// The indexes of its own sections with system settings, lowest precedence first.
    sections: Vec<usize>,
    bmc: Option<Box<bmc::Bmc>>,
}

/// Returns the fabric's own subnet and its pool.
fn own_subnet(settings: &Settings) -> Result<Subnet, pxe::dhcp::config::ConfigError> {
    let network = Network::new(settings.subnet.network, settings.subnet.prefix)?;
    Ok(Subnet { ranges: vec![(settings.pool_first, settings.pool_last)], ..Subnet::whole(network) })
}

fn without_texts(files: &ConfigurationFiles) -> ConfigurationFiles {
    let others = files.iter().filter(|(name, _)| !text::is_text(name));
    others.map(|(name, content)| (name.clone(), content.clone())).collect()
}

fn times(settings: &Settings) -> LeaseTimes {
    LeaseTimes {
        boot: Duration::from_secs(settings.boot_lease_s.into()),
        plain: Duration::from_secs(settings.lease_s.into()),
        ..LeaseTimes::default()
    }
}

impl Configuration {
    /// Returns the defaults: no configuration.
    ///
    /// # Errors
    /// If the settings have an invalid subnet.
    pub(crate) fn none(settings: &Settings) -> anyhow::Result<Self> {
        Ok(Self {
            understood: true,
            strangers: None,
            admit: None,
            list_secret: None,
            link: own_subnet(settings)?,
            relayed: Vec::new(),
            relayed_from: BTreeMap::new(),
            has_ipv4: true,
            ports: Ports::of(settings),
            names_http_port: false,
            names_own_pool: false,
            loaders: LoaderTable::default(),
            times: times(settings),
            kernel_args: String::new(),
            image: None,
            group_images: BTreeSet::new(),
            system: None,
            systems: BTreeMap::new(),
            groups: BTreeMap::new(),
            group_sections: BTreeSet::new(),
            unlisted_groups: Vec::new(),
            list: Arc::default(),
            files: Arc::default(),
            secrets: Arc::default(),
            has_secrets: false,
        })
    }

    /// Returns the fallback for an unparsable configuration: the node answers only machines that it already knows.
    ///
    /// # Errors
    /// If the settings have an invalid subnet.
    pub fn known_only(settings: &Settings) -> anyhow::Result<Self> {
        Ok(Self { understood: false, strangers: Some(false), ..Self::none(settings)? })
    }

    /// Reads and checks the configuration of the fabric with these settings.
    ///
    /// # Errors
    /// [`Problems`], each with its location.
    pub fn read(files: &ConfigurationFiles, settings: &Settings) -> anyhow::Result<Self> {
        Self::read_with(files, settings, None)
    }

    /// Does what [`Self::read`] does. If the `known` list of machines is that of `files`, the result shares it.
    ///
    /// # Errors
    /// [`Problems`], each with its location.
    pub fn read_with(
        files: &ConfigurationFiles,
        settings: &Settings,
        known: Option<&Arc<MachineList>>,
    ) -> anyhow::Result<Self> {
        let list_secret = admission::secret(files);
        let files = stored::as_written(files);
        let texts = Texts::of(&files).map_err(|problem| Problems(vec![problem]))?;
        if let Some(configuration) = known.and_then(|known| Self::around(known, &files, &texts, settings)) {
            return Ok(Self { list_secret, ..configuration });
        }
        let (configuration, problems) = Self::valid_part(&files, &texts, Written::read(&texts), settings)?;
        if problems.is_empty() {
            Ok(Self { list_secret, ..configuration })
        } else {
            Err(Problems(problems).into())
        }
    }

    /// Reads the configuration, but reuses the `known` machine list instead of parsing the texts that hold only machines and
    /// devices. Returns `None` if `files` would give another list, or have a problem.
    fn around(
        known: &Arc<MachineList>,
        files: &ConfigurationFiles,
        texts: &Texts<'_>,
        settings: &Settings,
    ) -> Option<Self> {
        let others = texts.without(&known.source)?;
        let (written, mistakes) = Written::read(&others);
        let checker = check::Checker::new(files, &others);
        let checked = checker.check_around(written, known, Self::none(settings).ok()?);
        Some(checked.filter(|_| mistakes.is_empty())?.with_files(files))
    }

    fn with_files(self, files: &ConfigurationFiles) -> Self {
        let secrets = Arc::new(self.named_secrets());
        let has_secrets = !self.secrets().is_empty();
        Self { files: Arc::new(without_texts(files)), secrets, has_secrets, ..self }
    }

    /// Returns a copy with the contents of `files`, whose texts and file names must be unchanged.
    /// The result equals that of [`Self::read`], without parsing the texts again.
    #[must_use]
    pub fn with_contents(&self, files: &ConfigurationFiles) -> Self {
        let others = Arc::new(without_texts(&stored::as_written(files)));
        Self { files: others, list_secret: admission::secret(files), ..self.clone() }
    }

    /// Returns the valid part of what is `written` in the `texts` among `files`, and the problems of the rest.
    pub(crate) fn valid_part(
        files: &ConfigurationFiles,
        texts: &Texts<'_>,
        (written, mistakes): (Written, Vec<Mistake>),
        settings: &Settings,
    ) -> anyhow::Result<(Self, Vec<Problem>)> {
        let (checked, problems) =
            check::Checker::new(files, texts).check(written, mistakes, Self::none(settings)?);
        Ok((checked.with_files(files), problems))
    }

    /// Returns the valid part of `files` for a caller that lacks the fabric's settings. Its subnets may be wrong.
    fn in_any_fabric(files: &ConfigurationFiles) -> Option<Self> {
        let texts = Texts::of(files).ok()?;
        let settings = Settings::default_for_bare_switch("any");
        let (read, _) = Self::valid_part(files, &texts, Written::read(&texts), &settings).ok()?;
        Some(read)
    }

    /// Returns the system settings of all sections.
    pub(crate) fn layers(&self) -> impl Iterator<Item = &SystemLayer> {
        self.named_layers().map(|(_, layer)| layer)
    }

    /// Returns the system settings of all sections, each with the name of its section, which is empty for `[all]`.
    pub(crate) fn named_layers(&self) -> impl Iterator<Item = (&str, &SystemLayer)> {
        let named = self
            .groups
            .iter()
            .chain(self.list.sections.iter().map(|section| (&section.name, &section.layer)));
        let named = named.map(|(name, layer)| (name, &**layer)).chain(&self.systems);
        self.system.iter().map(|all| ("", &**all)).chain(named.map(|(name, layer)| (name.as_str(), layer)))
    }

    /// Returns the system settings of a machine, lowest precedence first, without those of its distribution.
    pub(crate) fn layers_of(&self, machine: Option<&str>) -> impl Iterator<Item = &Arc<SystemLayer>> {
        self.system.iter().chain(self.layers_above_distribution(machine))
    }

    /// Returns the system settings of the groups of a machine, and then its own.
    fn layers_above_distribution(&self, machine: Option<&str>) -> impl Iterator<Item = &Arc<SystemLayer>> {
        let groups = self.groups_of(machine).iter().filter_map(|group| self.groups.get(group));
        let listed = machine.and_then(|name| self.list.machines.get(name));
        let own = listed.into_iter().flat_map(|machine| &machine.sections);
        groups.chain(own.filter_map(|index| Some(&self.list.sections.get(*index)?.layer)))
    }

    /// Returns a copy in which an unlisted host gets the settings of `groups`. Templates do not list it as their member.
    ///
    /// # Errors
    /// If one of them is neither `all` nor a group.
    pub fn for_outside_host(&self, groups: &[String]) -> anyhow::Result<Self> {
        let mut unlisted_groups = groups.to_vec();
        unlisted_groups.retain(|group| group != "all");
        for group in &unlisted_groups {
            anyhow::ensure!(
                self.group_sections.contains(group),
                "there is no group `{}`: `bootfabric inventory --groups` lists all",
                group.escape_debug()
            );
        }
        Ok(Self { unlisted_groups, ..self.clone() })
    }

    /// Returns the IPv4 address that `[hosts]` or a `[device]` gives a host.
    pub fn outside_address(&self, name: &str) -> Option<Ipv4Addr> {
        let mut named = self.list.outside.iter().filter(|(_, names)| names.iter().any(|own| own == name));
        self.device(name).or_else(|| named.find_map(|(address, _)| self.number_of(*address)))
    }

    /// Returns the `vars` of a machine, without those of its distribution.
    pub fn vars_of(&self, machine: Option<&str>) -> toml::Table {
        let mut vars = toml::Table::new();
        for layer in self.layers_of(machine) {
            layer::Layered::override_with(&mut vars, &layer.vars);
        }
        vars
    }

    fn named_secrets(&self) -> BTreeSet<String> {
        let files = self.layers().flat_map(|layer| layer.files.values());
        let secrets = files.filter_map(|entry| match entry {
            layer::Entry::Is(file) => {
                Some(file.secret.as_ref().or(file.encrypted.as_ref())?.get_ref().clone())
            }
            layer::Entry::Removed => None,
        });
        secrets.collect()
    }

    /// Whether a distribution has settings, either built in or in an `[os.NAME]` section.
    pub fn knows(&self, os: &system::Os) -> bool {
        os.is_known() || os.layers().iter().any(|name| self.systems.contains_key(name))
    }

    /// Whether this program can parse the configuration.
    pub fn is_understood(&self) -> bool {
        self.understood
    }

    /// Returns the ports of the nodes.
    pub fn ports(&self) -> Ports {
        self.ports
    }

    /// Returns the HTTP port, if an operator has chosen one: here, or with `init`.
    pub fn chosen_http_port(&self) -> Option<u16> {
        (self.names_http_port || self.ports.http != model::ports::HTTP).then_some(self.ports.http)
    }

    /// Whether unlisted machines may boot.
    pub fn allows_strangers(&self) -> bool {
        self.strangers != Some(false)
    }

    /// Whether unlisted machines get all that listed ones get, because `strangers = "yes"` says so.
    pub fn welcomes_strangers(&self) -> bool {
        self.strangers == Some(true)
    }

    /// Whether the configuration has a `secret` file, a password hash, or a file that users may not read.
    ///
    /// `encrypted` files do not count, because only the machines that get them can read them.
    pub fn has_secrets(&self) -> bool {
        self.has_secrets
    }

    /// Whether a field `secret` or `encrypted` names this file.
    pub(crate) fn is_secret(&self, file: &str) -> bool {
        self.secrets.contains(file)
    }

    /// Returns the configuration of a node's DHCP service.
    pub fn dhcp(&self, server: Ipv4Addr, own: ClientKey) -> Config {
        let mut config = Config::new(server, own, self.link.clone());
        config.subnets.extend(self.relayed.iter().cloned());
        config.reservations = self.list.reservations.iter().cloned().collect();
        config.taken = self.taken_addresses().clone();
        config.loaders = self.loaders.clone();
        config.times = self.times;
        config.answer_unknown = self.allows_strangers();
        config.defers_to_fabrics = !self.welcomes_strangers();
        config
    }

    /// Returns the machines whose group or node sections name a loader for this class, each with that loader.
    pub fn own_loaders(&self, class: ClientClass) -> impl Iterator<Item = (&str, &Loader)> {
        let of_machines =
            self.list.reservations.iter().filter(|reservation| !reservation.overrides.is_device);
        of_machines.filter_map(move |reservation| {
            reservation.name.as_deref().zip(reservation.overrides.loaders.get(class))
        })
    }

    /// Returns the loader of this class for the machines that have none of their own.
    pub fn common_loader(&self, class: ClientClass) -> Option<&Loader> {
        self.loaders.get(class)
    }

    /// Returns the files that `loaders` names, except for the default ones.
    pub fn loader_files(&self) -> BTreeSet<&str> {
        self.loader_files_of(&|_| true)
    }

    /// Returns the non-default files that `loaders` names for all machines, or for a machine that `is_meant`.
    pub fn loader_files_of(&self, is_meant: &dyn Fn(Option<&str>) -> bool) -> BTreeSet<&str> {
        let usual = LoaderTable::default();
        let meant = self.list.reservations.iter().filter(|reservation| is_meant(reservation.name.as_deref()));
        let tables = meant.map(|reservation| &reservation.overrides.loaders).chain([&self.loaders]);
        tables
            .flat_map(LoaderTable::files)
            .filter(|file| usual.files().all(|usual_file| usual_file != *file))
            .collect()
    }

    /// Returns all configured MAC addresses, each with the name of its machine.
    pub fn by_hardware(&self) -> impl Iterator<Item = (ClientKey, &str)> {
        self.list.reservations.machines().filter_map(|(client, name)| match client {
            ClientMatch::Hardware(key) => Some((*key, name)),
            ClientMatch::Id(_) | ClientMatch::Machine(_) => None,
        })
    }

    /// Returns the DHCP reservations of all machines and devices.
    pub(crate) fn reservations(&self) -> impl Iterator<Item = &pxe::dhcp::config::Reservation> {
        self.list.reservations.iter()
    }

    /// Returns the address that the interface with this MAC address always gets.
    pub fn reserved(&self, client: ClientKey) -> Option<Ipv4Addr> {
        self.list.reservations.of_client(&ClientMatch::Hardware(client))?.address
    }

    /// Returns the fabric's own subnet.
    pub fn link(&self) -> &Subnet {
        &self.link
    }

    /// Whether a section sets the pools of the fabric's own subnet. Otherwise the subnet has the pool of the settings.
    pub fn names_own_pool(&self) -> bool {
        self.names_own_pool
    }

    /// Returns the prefix length of the subnet of `address`; that of the fabric's own subnet if it is in none.
    pub fn prefix_of(&self, address: Ipv4Addr) -> u8 {
        self.subnet_of(address).unwrap_or(&self.link).network.prefix()
    }

    /// Returns the first router in the DHCP lease of the machine `name` at `address`. A router set for the node
    /// overrides that of its subnet, and the subnet's `routers` themselves have none.
    pub fn gateway_of(&self, address: Ipv4Addr, name: Option<&str>) -> Option<Ipv4Addr> {
        let subnet = self.subnet_of(address)?;
        let own = self.own_option(name, OptionCode::Router);
        let routers = own.or_else(|| subnet.options.get(&OptionCode::Router.into()));
        let first = |option: &Vec<u8>| option.first_chunk::<4>().map(|octets| Ipv4Addr::from(*octets));
        match (own, subnet.routers.first()) {
            (None, Some(_)) if subnet.routers.contains(&address) => None,
            (None, Some(router)) => Some(*router),
            _ => routers.and_then(first),
        }
    }

    /// Returns a DHCP option that the machine `name` or one of its groups sets.
    fn own_option(&self, name: Option<&str>, code: OptionCode) -> Option<&Vec<u8>> {
        self.list.reservations.named(name?).find_map(|known| known.overrides.options.get(&code.into()))
    }

    /// Returns the machines and devices, each with the DHCP options that it or one of its groups sets.
    pub(crate) fn own_options(&self) -> impl Iterator<Item = (&str, &BTreeMap<u8, Vec<u8>>)> {
        self.list
            .reservations
            .iter()
            .filter_map(|reservation| Some((reservation.name.as_deref()?, &reservation.overrides.options)))
    }

    /// Returns the configured subnet that contains `address`.
    pub fn subnet_of(&self, address: Ipv4Addr) -> Option<&Subnet> {
        let before = self.relayed_from.range(..=address).next_back();
        let relayed = before.and_then(|(_, index)| self.relayed.get(*index));
        std::iter::once(&self.link).chain(relayed).find(|subnet| subnet.network.contains(address))
    }

    /// Returns who assigns `address`; `None` if it is in no subnet.
    pub fn authority_at(&self, address: Ipv4Addr) -> Option<Authority> {
        self.subnet_of(address).map(|subnet| subnet.authority)
    }

    /// Returns all subnets, the fabric's own first.
    pub fn subnets(&self) -> impl Iterator<Item = &Subnet> {
        std::iter::once(&self.link).chain(&self.relayed)
    }

    /// Whether some machines open the node's ports in their firewalls.
    pub fn opens_ports(&self) -> bool {
        self.layers().any(|layer| layer.agent.opens_ports())
    }

    /// Whether the configuration lists any machine, so that what a client boots may depend on which machine it is.
    pub fn distinguishes_machines(&self) -> bool {
        self.len() > 0
    }

    /// Returns the name of the machine that has this MAC address or UUID. The UUID matches in both byte orders.
    pub fn name_of(&self, mac: Option<ClientKey>, uuid: Option<MachineId>) -> Option<&str> {
        let by = |client: ClientMatch| self.list.reservations.machine_of(&client);
        mac.and_then(|mac| by(ClientMatch::Hardware(mac)))
            .or_else(|| uuid.and_then(|uuid| by(ClientMatch::Machine(uuid))))
            .or_else(|| uuid.and_then(|uuid| by(ClientMatch::Machine(uuid.swapped()))))
    }

    /// Returns the kernel arguments of a machine, or of unlisted machines.
    /// The release's own arguments are not included.
    pub fn kernel_args(&self, name: Option<&str>) -> &str {
        let machine = name.and_then(|name| self.list.machines.get(name));
        machine.map_or(&self.kernel_args, |machine| &machine.kernel_args)
    }

    /// Returns the image of a machine, or of unlisted machines: `NAME` or `NAME@VERSION`. A result of `None` means the
    /// fabric's default image.
    pub fn image_of(&self, name: Option<&str>) -> Option<&str> {
        let own = name.and_then(|name| self.list.machines.get(name)?.image.as_ref());
        own.or(self.image.as_ref()).map(String::as_str)
    }

    /// Returns the images that groups name, whether or not a machine gets them.
    pub fn group_images(&self) -> impl Iterator<Item = &str> {
        self.group_images.iter().map(String::as_str)
    }

    /// Returns the names of all listed nodes.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.list.machines.keys().map(String::as_str)
    }

    /// Returns the names of all listed nodes in natural order: `n2` before `n10`.
    pub fn names_in_order(&self) -> Vec<&str> {
        names::sorted(self.names())
    }

    /// Returns the machines of a group in natural order.
    pub fn members(&self, group: &str) -> Vec<&str> {
        names::sorted(self.list.members.get(group).into_iter().flatten().map(String::as_str))
    }

    /// Returns the number of listed nodes.
    #[expect(clippy::len_without_is_empty, reason = "a configuration without listed nodes is not empty")]
    pub fn len(&self) -> usize {
        self.list.machines.keys().len()
    }
}

/// Returns how many bytes `[all]` can add to the kernel arguments of every machine in `files`.
pub fn room_for_kernel_args(files: &ConfigurationFiles) -> usize {
    let longest = || {
        let read = Configuration::in_any_fabric(files)?;
        read.names().map(Some).chain([None]).map(|name| read.kernel_args(name).len()).max()
    };
    // One byte is for the space that separates the added arguments from the others.
    words::SHORT_KERNEL_ARGS.saturating_sub(longest().unwrap_or(0) + 1)
}

/// Returns a configuration of a single text.
pub fn one_text(text: &str) -> ConfigurationFiles {
    [("cluster.toml".to_owned(), text.into())].into()
}

#[cfg(test)]
pub(crate) mod tests;
