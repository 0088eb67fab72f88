//! The operators' configuration files: as facts for the judge, and as text for the product.

use std::collections::BTreeSet;
use std::fmt::{self, Write};

use linux::mac::Mac;

/// The machines at the beginning. The model knows hardware by these names, whatever the files [call](Files::name_of) it.
/// The first letter of a name is its group.
pub const MACHINES: [&str; 5] = ["a1", "a2", "a3", "b1", "b2"];
pub const GROUPS: [&str; 2] = ["a", "b"];
/// The machine that may be replaced, and the hardware that then gets its name.
pub const REPLACED: &str = "a3";
pub const SPARE: &str = "a4";
/// The machine that may get another name.
pub const RENAMED: &str = "a2";
/// The only image.
pub const IMAGE: &str = "node";

/// Returns the machines and the spare.
pub fn hardware() -> impl Iterator<Item = &'static str> {
    MACHINES.into_iter().chain([SPARE])
}

/// Returns the MAC address of `machine`.
pub fn mac(machine: &str) -> Mac {
    Mac([2, 0, 0, 0, machine.as_bytes()[0], machine.as_bytes()[1]])
}

/// A program that the kernel arguments name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Init {
    /// No build has it.
    Missing,
    /// Slim builds lack it.
    Optional,
}

impl Init {
    pub fn argument(self) -> &'static str {
        match self {
            Self::Missing => "init=/nope",
            Self::Optional => "init=/opt/init",
        }
    }
}

/// A file that `loaders` names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Loader {
    /// Every node has it.
    BuiltIn,
    /// No node has it.
    Mistyped,
}

impl Loader {
    fn value(self) -> &'static str {
        match self {
            Self::BuiltIn => "http:boot.ipxe",
            Self::Mistyped => "http:mistyped.ipxe",
        }
    }
}

/// Who gives the addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Dhcp {
    Site,
    Fabric,
}

impl Dhcp {
    fn value(self) -> &'static str {
        match self {
            Self::Site => "site",
            Self::Fabric => "fabric",
        }
    }
}

/// What the files say. The default is an empty file.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
#[expect(clippy::struct_excessive_bools, reason = "each is an independent line of the file")]
pub struct Files {
    pub refuses_strangers: bool,
    pub admits_listed: bool,
    /// Whether `[all]` has a `scratch` entry, which an unknown machine does not get.
    pub has_scratch: bool,
    /// The field `dhcp` of the subnet.
    pub dhcp: Option<Dhcp>,
    /// The number of addresses in the pool; `None` is enough for all.
    pub pool: Option<usize>,
    /// Whether machines are listed with their UUIDs too, which the list of a private fabric needs.
    pub has_uuids: bool,
    /// Whether [`RENAMED`] has its other name.
    pub is_renamed: bool,
    pub machines: BTreeSet<&'static str>,
    /// A machine whose group is missing here has none.
    pub groups: BTreeSet<&'static str>,
    /// A machine or a group, with its version.
    pub pin: Option<(&'static str, String)>,
    /// A machine or a group, with its kernel argument.
    pub init: Option<(&'static str, Init)>,
    /// A machine or a group, with its loader.
    pub loader: Option<(&'static str, Loader)>,
}

impl Files {
    /// Returns files with all machines and groups.
    pub fn complete(refuses_strangers: bool, admits_listed: bool) -> Self {
        let machines = MACHINES.into();
        Self {
            refuses_strangers,
            admits_listed,
            has_uuids: admits_listed,
            machines,
            groups: GROUPS.into(),
            ..Self::default()
        }
    }

    /// Drops the fields of sections that do not exist, so that equal texts mean equal facts.
    pub fn into_written(mut self) -> Self {
        let exists = |scope: &str| self.machines.contains(scope) || self.groups.contains(scope);
        self.pin = self.pin.take().filter(|(scope, _)| exists(scope));
        self.init = self.init.filter(|(scope, _)| exists(scope));
        self.loader = self.loader.filter(|(scope, _)| exists(scope));
        self.has_uuids &= !self.machines.is_empty();
        self.is_renamed &= self.lists(RENAMED);
        self
    }

    pub fn lists(&self, machine: &str) -> bool {
        self.machines.contains(machine)
    }

    /// Returns the name under which the files list the hardware `machine`, or would do so.
    pub fn name_of<'a>(&self, machine: &'a str) -> &'a str {
        match machine {
            SPARE => REPLACED,
            RENAMED if self.is_renamed => "login",
            _ => machine,
        }
    }

    /// Returns the other hardware that is listed under the name of `machine`.
    pub fn successor_of(&self, machine: &str) -> Option<&'static str> {
        let mut others = self.machines.iter().copied().filter(|other| *other != machine);
        others.find(|other| self.name_of(other) == self.name_of(machine))
    }

    /// Gives the name of [`REPLACED`] to the hardware that does not have it.
    pub fn swap_hardware(&mut self) {
        let (old, new) = if self.lists(SPARE) { (SPARE, REPLACED) } else { (REPLACED, SPARE) };
        self.machines.remove(old);
        self.machines.insert(new);
    }

    /// Returns these files with the hardware `new` in place of the one that has its name.
    pub fn with_hardware(&self, new: &str) -> Self {
        let mut files = self.clone();
        if self.successor_of(new).is_some() {
            files.swap_hardware();
        }
        files
    }

    /// Whether `machine` is in the group `scope`, or has that name.
    pub fn covers(&self, scope: &str, machine: &str) -> bool {
        let is_member = self.groups.contains(scope) && machine.starts_with(scope);
        scope == rollout::ALL || self.lists(machine) && (scope == machine || is_member)
    }

    pub fn pin_of(&self, machine: &str) -> Option<&str> {
        let (scope, version) = self.pin.as_ref()?;
        self.covers(scope, machine).then_some(version)
    }

    pub fn init_of(&self, machine: &str) -> Option<Init> {
        let (scope, init) = self.init?;
        self.covers(scope, machine).then_some(init)
    }

    pub fn loader_of(&self, machine: &str) -> Option<Loader> {
        let (scope, loader) = self.loader?;
        self.covers(scope, machine).then_some(loader)
    }

    /// Returns `cluster.toml`.
    pub fn text(&self) -> String {
        let mut text = String::new();
        if self.refuses_strangers {
            text.push_str("strangers = 'no'\n");
        }
        if self.admits_listed {
            text.push_str("admit = 'listed'\n");
        }
        if self.has_scratch {
            text.push_str("all.scratch.local = {disks = 'all', mount = '/scratch'}\n");
        }
        if self.dhcp.is_some() || self.pool.is_some() {
            text.push_str("[subnet.'10.77.0.0/22']\n");
        }
        if let Some(who) = self.dhcp {
            writeln!(text, "dhcp = '{}'", who.value()).unwrap();
        }
        if let Some(size) = self.pool {
            writeln!(text, "pools = '10.77.0.20-10.77.0.{}'", 19 + size).unwrap();
        }
        for group in &self.groups {
            writeln!(text, "[group.{group}]").unwrap();
            self.write_fields(group, &mut text);
        }
        for machine in &self.machines {
            writeln!(text, "[node.{}]\nmac = '{}'", self.name_of(machine), mac(machine)).unwrap();
            if self.has_uuids {
                writeln!(text, "uuid = '4c4c4544-0042-4d10-8056-b4c04f4d37{machine}'").unwrap();
            }
            if let Some(group) = self.groups.iter().find(|group| machine.starts_with(**group)) {
                writeln!(text, "group = '{group}'").unwrap();
            }
            self.write_fields(machine, &mut text);
        }
        text
    }

    fn write_fields(&self, section: &str, text: &mut String) {
        if let Some((_, version)) = self.pin.as_ref().filter(|(scope, _)| *scope == section) {
            writeln!(text, "image = '{IMAGE}@{version}'").unwrap();
        }
        if let Some((_, init)) = self.init.filter(|(scope, _)| *scope == section) {
            writeln!(text, "kernel-args = '{}'", init.argument()).unwrap();
        }
        if let Some((_, loader)) = self.loader.filter(|(scope, _)| *scope == section) {
            writeln!(text, "loaders.bios-ipxe = '{}'", loader.value()).unwrap();
        }
    }
}

impl fmt::Display for Files {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = |names: &BTreeSet<&str>| Vec::from_iter(names.iter().copied()).join(" ");
        write!(f, "machines [{}], groups [{}]", words(&self.machines), words(&self.groups))?;
        if self.refuses_strangers {
            f.write_str(", no strangers")?;
        }
        if self.admits_listed {
            f.write_str(", admit listed")?;
        }
        if self.has_scratch {
            f.write_str(", scratch for all")?;
        }
        if let Some(who) = self.dhcp {
            write!(f, ", addresses from the {}", who.value())?;
        }
        if let Some(size) = self.pool {
            write!(f, ", a pool of {size}")?;
        }
        for machine in self.machines.iter().filter(|machine| self.name_of(machine) != **machine) {
            write!(f, ", {machine} is called {}", self.name_of(machine))?;
        }
        if let Some((scope, loader)) = self.loader {
            write!(f, ", {scope} loads {}", loader.value())?;
        }
        if let Some((scope, version)) = &self.pin {
            write!(f, ", {scope} has {IMAGE}@{version}")?;
        }
        if let Some((scope, init)) = self.init {
            write!(f, ", {scope} has {}", init.argument())?;
        }
        Ok(())
    }
}
