//! The system settings in one configuration layer, and how layers are merged.
//!
//! A *layer* is the settings of one section. From lowest to highest: `[all]`, `[os.NAME]`, the groups, `[node.NAME]`.
//!
//! Two rules: tables are merged by key, and any other value is replaced as a whole. `false` removes an entry that a
//! lower layer made.

mod agent;
mod directories;
mod health_checks;
mod mounts;
pub mod scratch;

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::ops::Range;

use serde::Deserialize;
use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserializer, Error, MapAccess, Unexpected, Visitor};
use toml::Spanned;

use super::file::OneOrMany;
use super::modes::{BondMode, HashPolicy, InfinibandMode, LacpRate};
use super::rules::{Command, MaxDown, Seconds};
use super::words::{
    AccountPath, Collector, Destination, FileMode, FilePath, HealthTimeout, InterfaceAddress, InterfaceName,
    Line, Locale, Metric, ModuleName, Mtu, NameSuffix, Offload, PackageName, PasswordHash, PortName, Router,
    SysctlName, TimeSource, TimeZone, UnitName, UserName, VlanId, Watched,
};
pub use agent::Agent;
pub use health_checks::HealthChecks;
pub use mounts::Mount;
pub(crate) use mounts::{MountPoint, Swap, SwapDevice};
use scratch::{Scratch, ScratchName};

/// A value that a higher layer can override.
pub(crate) trait Layered {
    /// Overrides this value with `above`, the value of a higher layer.
    fn override_with(&mut self, above: &Self);
}

impl<T: Clone> Layered for Option<T> {
    fn override_with(&mut self, above: &Self) {
        if above.is_some() {
            self.clone_from(above);
        }
    }
}

impl<K: Ord + Clone, T: Layered + Clone> Layered for BTreeMap<K, T> {
    fn override_with(&mut self, above: &Self) {
        for (key, above) in above {
            match self.get_mut(key) {
                Some(known) => known.override_with(above),
                None => {
                    self.insert(key.clone(), above.clone());
                }
            }
        }
    }
}

impl Layered for toml::Table {
    fn override_with(&mut self, above: &Self) {
        for (key, above) in above {
            match (self.get_mut(key), above) {
                (Some(toml::Value::Table(known)), toml::Value::Table(above)) => known.override_with(above),
                _ => {
                    self.insert(key.clone(), above.clone());
                }
            }
        }
    }
}

/// Implements [`Layered`] for values that are replaced as a whole.
macro_rules! replaced {
    ($($type:ident)*) => {
        $(impl Layered for $type {
            fn override_with(&mut self, above: &Self) {
                self.clone_from(above);
            }
        })*
    };
}

replaced!(UnitName Setting Module Swap Router bool);

/// Implements [`Layered`] field by field.
macro_rules! layered {
    ($type:ident: $($field:ident)*) => {
        impl Layered for $type {
            fn override_with(&mut self, above: &Self) {
                $(self.$field.override_with(&above.$field);)*
            }
        }
    };
}

/// A named entry, or a marker that removes it.
#[derive(Debug, Clone, PartialEq)]
pub enum Entry<T> {
    /// Removes the entry inherited from lower layers.
    Removed,
    /// The entry's value in this layer.
    Is(T),
}

/// Entries by name.
pub(crate) type Entries<K, T> = BTreeMap<K, Entry<T>>;

impl<T: Layered + Clone> Layered for Entry<T> {
    fn override_with(&mut self, above: &Self) {
        match (self, above) {
            (Self::Is(known), Self::Is(above)) => known.override_with(above),
            (known, above) => known.clone_from(above),
        }
    }
}

/// An entry that can be written in a short form, without a table.
pub(crate) trait Shorthand: Sized {
    /// Describes the expected syntax, for error messages.
    const FORM: &'static str;
    /// Whether the entry can be a table.
    const IS_TABLE: bool = true;

    /// Reads a string or a number.
    fn short(_text: &str) -> Option<Self> {
        None
    }

    /// Returns the entry that `true` stands for.
    fn plain() -> Option<Self> {
        None
    }
}

impl<'de, T: Deserialize<'de> + Shorthand> Deserialize<'de> for Entry<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Reader<T>(PhantomData<T>);
        impl<'de, T: Deserialize<'de> + Shorthand> Visitor<'de> for Reader<T> {
            type Value = Entry<T>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}, or false to remove an inherited entry", T::FORM)
            }
            fn visit_bool<E: Error>(self, is: bool) -> Result<Entry<T>, E> {
                let entry = if is { T::plain().map(Entry::Is) } else { Some(Entry::Removed) };
                entry.ok_or_else(|| E::invalid_value(Unexpected::Bool(is), &self))
            }
            fn visit_i64<E: Error>(self, number: i64) -> Result<Entry<T>, E> {
                let short = T::short(&number.to_string()).map(Entry::Is);
                short.ok_or_else(|| E::invalid_type(Unexpected::Signed(number), &self))
            }
            fn visit_str<E: Error>(self, text: &str) -> Result<Entry<T>, E> {
                T::short(text).map(Entry::Is).ok_or_else(|| E::invalid_value(Unexpected::Str(text), &self))
            }
            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Entry<T>, A::Error> {
                if !T::IS_TABLE {
                    // `sysctl.vm.swappiness` is a table with the name `vm`.
                    return Err(A::Error::custom(format!(
                        "put the whole name in quotes, like \"vm.swappiness\"; the value is {}",
                        T::FORM
                    )));
                }
                T::deserialize(MapAccessDeserializer::new(map)).map(Entry::Is)
            }
        }
        from.deserialize_any(Reader(PhantomData))
    }
}

/// The system settings in one layer.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct SystemLayer {
    /// A name of the time zone database, such as `Europe/Berlin`.
    pub(crate) timezone: Option<TimeZone>,
    /// The locale of logins and services, such as `en_US.UTF-8`.
    pub(crate) locale: Option<Locale>,
    /// The paths, units and other entries that another program may change without causing drift.
    pub(crate) may_differ: BTreeMap<Watched, bool>,
    /// Time servers, and a `@GROUP` of machines that act as time servers.
    pub(crate) ntp: Option<OneOrMany<TimeSource>>,
    /// Users of the system.
    pub users: Entries<UserName, User>,
    /// Groups of the system.
    pub groups: Entries<UserName, Group>,
    /// Files by absolute path.
    pub(crate) files: Entries<FilePath, File>,
    /// systemd units.
    pub(crate) units: Entries<UnitName, Unit>,
    /// Mounts by mount point.
    pub(crate) mounts: Entries<MountPoint, Mount>,
    /// Devices and files to swap to.
    pub(crate) swap: Entries<SwapDevice, Swap>,
    /// Filesystems and swap on local disks.
    pub(crate) scratch: Entries<ScratchName, Scratch>,
    /// Kernel parameters (sysctl.d(5)).
    pub(crate) sysctl: Entries<SysctlName, Setting>,
    /// Kernel modules to load.
    pub(crate) modules: Entries<ModuleName, Module>,
    /// Network interfaces.
    pub(crate) network: Entries<InterfaceName, Interface>,
    /// Packages to install after each boot, in name order.
    pub(crate) packages: Entries<PackageName, Package>,
    /// The log server that receives the journal.
    pub(crate) syslog: Option<Collector>,
    /// How much of the machine the node may use.
    pub(crate) agent: Agent,
    /// When the health checks run outside of rollouts.
    pub(crate) health_checks: Option<HealthChecks>,
    /// How long one health check may run.
    pub(crate) health_timeout: Option<HealthTimeout>,
    /// How rollouts reboot the machine.
    pub(crate) restart: Option<Restart>,
    /// The command that takes the machine out of service.
    pub(crate) drain: Option<Spanned<Entry<Command>>>,
    /// How long the machine's drain may take.
    pub(crate) drain_timeout: Option<Seconds>,
    /// The command that returns the machine to service.
    pub(crate) resume: Option<Entry<Command>>,
    /// The command that checks the machine's health in a rollout.
    pub(crate) health: Option<Entry<Command>>,
    /// How long the machine must stay healthy before the next wave.
    pub(crate) soak: Option<Seconds>,
    /// How many machines of this section may be down at once.
    pub(crate) max_down: Option<MaxDown>,
    /// Name of a file of the configuration for cloud-init.
    pub(crate) user_data: Option<Spanned<String>>,
    /// Values for templates.
    pub(crate) vars: toml::Table,
    /// The group whose members may become root: `sudo` or `wheel`.
    pub(crate) admin_group: Option<UserName>,
    /// Other names of units, such as `sshd` for `ssh`.
    pub(crate) unit_names: BTreeMap<UnitName, UnitName>,
    /// The file from which chrony reads time servers.
    pub(crate) time_sources: Option<FilePath>,
}

/// Implements the methods that must visit every field of [`SystemLayer`].
macro_rules! system_layer {
    ($($field:ident)*) => {
        layered!(SystemLayer: $($field)*);

        impl SystemLayer {
            /// Whether the layer sets any field other than `fields`.
            fn has_more_than(&self, fields: &[&str]) -> bool {
                fn is_set<T: Default + PartialEq>(value: &T) -> bool {
                    *value != T::default()
                }
                let Self { $($field),* } = self;
                $(is_set($field) && !fields.contains(&stringify!($field)))||*
            }
        }
    };
}

system_layer!(timezone locale may_differ ntp users groups files units mounts swap sysctl modules network packages syslog
    scratch agent health_checks health_timeout restart drain drain_timeout resume health soak max_down user_data vars admin_group unit_names time_sources);
layered!(Agent: cpus job_upload_limit open_ports);

impl SystemLayer {
    /// Whether the layer sets anything but `vars` and `network`, in which many machines differ.
    pub(crate) fn has_more_than_vars_and_network(&self) -> bool {
        self.has_more_than(&["vars", "network"])
    }

    /// Returns the names of the files that this layer uses as templates.
    pub(super) fn templates(&self) -> impl Iterator<Item = &String> {
        self.files.values().filter_map(|entry| match entry {
            Entry::Is(file) => Some(file.template.as_ref()?.get_ref()),
            Entry::Removed => None,
        })
    }

    /// Returns the names of the files that this layer uses other than as templates. Machines get those files unchanged.
    pub(super) fn copied_files(&self) -> impl Iterator<Item = &String> {
        let files = self.files.values().filter_map(|entry| match entry {
            Entry::Is(file) => Some([&file.source, &file.secret, &file.encrypted]),
            Entry::Removed => None,
        });
        let packages = self.packages.values().filter_map(|entry| match entry {
            Entry::Is(package) => Some([&package.run, &package.unpack]),
            Entry::Removed => None,
        });
        files.flatten().chain(packages.flatten()).chain([&self.user_data]).flatten().map(Spanned::get_ref)
    }
}

/// How a rollout reboots a machine.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "toml::Value")]
pub enum Restart {
    /// The running kernel boots the new one.
    #[default]
    Kexec,
    /// Only userspace restarts if the kernel is unchanged. Otherwise through the firmware.
    Soft,
    /// Through the firmware.
    Firmware,
    /// A person or a workload manager does it.
    External,
}

impl TryFrom<toml::Value> for Restart {
    type Error = &'static str;

    fn try_from(value: toml::Value) -> Result<Self, Self::Error> {
        match value.as_str() {
            Some("kexec") => Ok(Self::Kexec),
            Some("soft") => Ok(Self::Soft),
            Some("firmware") => Ok(Self::Firmware),
            Some("external") => Ok(Self::External),
            _ => Err("write \"kexec\", \"firmware\", \"soft\" or \"external\""),
        }
    }
}

/// A user (passwd(5)). Unset fields keep the image's values.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct User {
    /// The numeric ID.
    pub uid: Option<u32>,
    /// Whether the user may become root.
    pub admin: Option<bool>,
    /// The primary group.
    pub group: Option<UserName>,
    /// Supplementary groups.
    pub groups: Option<OneOrMany<UserName>>,
    /// The home directory.
    pub home: Option<AccountPath>,
    /// The login shell.
    pub shell: Option<AccountPath>,
    /// The full name.
    pub comment: Option<Line>,
    /// The password hash, as `mkpasswd` prints it (crypt(5)).
    pub password_hash: Option<PasswordHash>,
    /// Lines of `~/.ssh/authorized_keys`.
    pub ssh_keys: Option<OneOrMany<Line>>,
}

layered!(User: uid admin group groups home shell comment password_hash ssh_keys);

impl Shorthand for User {
    const FORM: &'static str = "a table, like {uid = 1001}";
}

/// A group (group(5)).
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Group {
    /// The numeric ID.
    pub gid: Option<u32>,
}

layered!(Group: gid);

impl Shorthand for Group {
    const FORM: &'static str = "a table, like {gid = 2001}";
}

/// A file. One of the first six fields defines its content.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct File {
    /// The content itself.
    pub(crate) text: Option<Spanned<String>>,
    /// Name of a file of the configuration that is a template.
    pub(crate) template: Option<Spanned<String>>,
    /// Name of a file of the configuration that is copied as it is.
    pub(crate) source: Option<Spanned<String>>,
    /// Like `source`, but for content that only members may read.
    pub(crate) secret: Option<Spanned<String>>,
    /// Like `secret`, but only the machines with this entry can read it.
    pub(crate) encrypted: Option<Spanned<String>>,
    /// Target of a symbolic link.
    pub(crate) link: Option<Spanned<Line>>,
    pub(crate) mode: Option<FileMode>,
    pub(crate) owner: Option<UserName>,
    pub(crate) group: Option<UserName>,
    /// A unit that restarts when the file changes.
    pub(crate) restart: Option<UnitName>,
}

impl File {
    /// Returns the content fields that are set, with their locations.
    pub(crate) fn contents(&self) -> impl Iterator<Item = (&'static str, Range<usize>)> {
        let Self { text, template, source, secret, encrypted, link, .. } = self;
        let texts = [
            ("text", text),
            ("template", template),
            ("source", source),
            ("secret", secret),
            ("encrypted", encrypted),
        ];
        let texts = texts.into_iter().filter_map(|(name, value)| Some((name, value.as_ref()?.span())));
        texts.chain(link.iter().map(|link| ("link", link.span())))
    }
}

impl Layered for File {
    fn override_with(&mut self, above: &Self) {
        let is_secret = |file: &Self| file.secret.is_some() || file.encrypted.is_some();
        if is_secret(above) && !is_secret(self) && self.contents().next().is_some() {
            // A mode that was chosen for public content must not expose a secret.
            self.mode = None;
        }
        if above.contents().next().is_some() {
            let Self { text, template, source, secret, encrypted, link, .. } = above.clone();
            *self = Self { text, template, source, secret, encrypted, link, ..std::mem::take(self) };
        }
        self.mode.override_with(&above.mode);
        self.owner.override_with(&above.owner);
        self.group.override_with(&above.group);
        self.restart.override_with(&above.restart);
    }
}

impl Shorthand for File {
    const FORM: &'static str = "a table, like {text = \"hello\"}";
}

/// A unit of systemd.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Unit {
    /// The unit file, if the image has none.
    pub text: Option<String>,
    /// Whether the unit starts with the system.
    pub state: Option<UnitState>,
}

layered!(Unit: text state);

impl Unit {
    /// Whether the unit is disabled or masked.
    pub fn is_off(&self) -> bool {
        matches!(self.state, Some(UnitState::Disabled | UnitState::Masked))
    }
}

/// Whether a unit starts with the system (systemctl(1)).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UnitState {
    /// The unit starts with the system.
    Enabled,
    /// The unit starts only on demand.
    Disabled,
    /// The unit cannot start.
    Masked,
}

impl Shorthand for Unit {
    const FORM: &'static str = "\"enabled\", \"disabled\", \"masked\", a table with `text` and `state`";

    fn short(text: &str) -> Option<Self> {
        let state = match text {
            "enabled" => UnitState::Enabled,
            "disabled" => UnitState::Disabled,
            "masked" => UnitState::Masked,
            _ => return None,
        };
        Some(Self { state: Some(state), text: None })
    }
}

layered!(Mount: what kind options);
layered!(Scratch: disks count kind mount directories options mode keep erase);

/// A network interface. With only `ports` set, it is a physical NIC.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Interface {
    /// NICs, or other interfaces.
    pub(crate) ports: Option<OneOrMany<PortName>>,
    /// Whether the NIC gets the name of this entry.
    pub(crate) rename: Option<bool>,
    /// The bonding mode.
    pub bond: Option<BondMode>,
    /// How often the bond asks the switch to send LACP packets.
    pub(crate) lacp_rate: Option<LacpRate>,
    /// How the bond chooses the port for a packet.
    pub(crate) hash_policy: Option<HashPolicy>,
    /// The port that the bond uses whenever it works.
    pub(crate) primary: Option<PortName>,
    /// Whether to bridge the ports.
    pub bridge: Option<bool>,
    /// The parent interface of a VLAN or an InfiniBand partition.
    pub on: Option<PortName>,
    pub(crate) vlan: Option<VlanId>,
    /// The key of an InfiniBand partition.
    pub(crate) pkey: Option<u16>,
    /// The transport mode of IP over InfiniBand.
    pub(crate) mode: Option<InfinibandMode>,
    pub(crate) mtu: Option<Mtu>,
    /// The interface's addresses, or `dhcp`.
    pub address: Option<OneOrMany<InterfaceAddress>>,
    /// What follows the machine's name in the name of these addresses.
    pub(crate) name_suffix: Option<NameSuffix>,
    /// Routers by destination.
    pub(crate) routes: Entries<Destination, Router>,
    /// The metric of these routes.
    pub(crate) metric: Option<Metric>,
    /// A routing table of its own, for packets from its addresses.
    pub(crate) table: Option<u32>,
    pub(crate) rings: Rings,
    /// Offloads by the kernel's names.
    pub(crate) offloads: BTreeMap<Offload, bool>,
}

layered!(Interface: ports bond lacp_rate hash_policy primary bridge on vlan pkey mode mtu address routes table
    name_suffix rings offloads rename metric);

impl Shorthand for Interface {
    const FORM: &'static str = "a table, like {ports = \"boot\", mtu = 9000}";
}

/// Ring buffer sizes of a NIC, in packets.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Rings {
    pub(crate) rx: Option<u32>,
    pub(crate) tx: Option<u32>,
}

layered!(Rings: rx tx);

impl Shorthand for Router {
    const FORM: &'static str = "the address of a router";
    const IS_TABLE: bool = false;

    fn short(text: &str) -> Option<Self> {
        text.parse().ok().map(Self)
    }
}

/// A package to install after boot. One of the first three fields gives its source.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct Package {
    /// Name of a file of the configuration that is executed.
    pub(crate) run: Option<Spanned<String>>,
    /// Name of a tar archive in the configuration to extract into the root.
    pub(crate) unpack: Option<Spanned<String>>,
    /// A container image, started by podman.
    pub(crate) container: Option<Spanned<Line>>,
    /// Timeout in seconds.
    pub(crate) timeout: Option<u32>,
}

impl Package {
    /// Returns the source fields that are set, with their locations.
    pub(crate) fn kinds(&self) -> impl Iterator<Item = (&'static str, Range<usize>)> {
        let Self { run, unpack, container, .. } = self;
        let files = [("run", run), ("unpack", unpack)];
        let files = files.into_iter().filter_map(|(name, value)| Some((name, value.as_ref()?.span())));
        files.chain(container.iter().map(|image| ("container", image.span())))
    }
}

impl Layered for Package {
    fn override_with(&mut self, above: &Self) {
        if above.kinds().next().is_some() {
            let Self { run, unpack, container, .. } = above.clone();
            *self = Self { run, unpack, container, timeout: self.timeout };
        }
        self.timeout.override_with(&above.timeout);
    }
}

impl Shorthand for Package {
    const FORM: &'static str = "a table, like {run = \"install.sh\"}";
}

/// The value of a kernel parameter.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(transparent)]
pub(crate) struct Setting(pub(crate) Line);

impl Shorthand for Setting {
    const FORM: &'static str = "a number or a string";
    const IS_TABLE: bool = false;

    fn short(text: &str) -> Option<Self> {
        Line::try_from(text.to_owned()).ok().map(Self)
    }
}

/// A kernel module with its parameters (modprobe.d(5)).
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(transparent)]
pub(crate) struct Module(pub(crate) Line);

impl Shorthand for Module {
    const FORM: &'static str = "true, or the module's parameters as a string";
    const IS_TABLE: bool = false;

    fn short(text: &str) -> Option<Self> {
        Line::try_from(text.to_owned()).ok().map(Self)
    }

    fn plain() -> Option<Self> {
        Self::short("")
    }
}
