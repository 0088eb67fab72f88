//! The data that a template worker receives: the configuration, and the machine to render a template for.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use minijinja::Value;
use serde::{Deserialize, Serialize};

use crate::configuration::Configuration;
use crate::configuration::layer::SystemLayer;
use crate::configuration::system::Os;

/// A value of `vars`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) enum Data {
    Text(String),
    Integer(i64),
    Float(f64),
    Boolean(bool),
    List(Vec<Data>),
    Table(Table),
}

pub(super) type Table = BTreeMap<String, Data>;

impl Data {
    fn of(value: &toml::Value) -> Self {
        match value {
            toml::Value::String(text) => Self::Text(text.clone()),
            toml::Value::Integer(number) => Self::Integer(*number),
            toml::Value::Float(number) => Self::Float(*number),
            toml::Value::Boolean(is) => Self::Boolean(*is),
            toml::Value::Datetime(time) => Self::Text(time.to_string()),
            toml::Value::Array(all) => Self::List(all.iter().map(Self::of).collect()),
            toml::Value::Table(table) => Self::Table(Self::table(table)),
        }
    }

    fn table(table: &toml::Table) -> Table {
        table.iter().map(|(name, value)| (name.clone(), Self::of(value))).collect()
    }

    fn value(&self) -> Value {
        match self {
            Self::Text(text) => Value::from(text.as_str()),
            Self::Integer(number) => Value::from(*number),
            Self::Float(number) => Value::from(*number),
            Self::Boolean(is) => Value::from(*is),
            Self::List(all) => all.iter().map(Self::value).collect(),
            Self::Table(table) => Self::values(table).into(),
        }
    }

    /// Returns a table as templates see it.
    pub(super) fn values(table: &Table) -> BTreeMap<String, Value> {
        table.iter().map(|(name, data)| (name.clone(), data.value())).collect()
    }
}

/// The machine that a template is rendered for.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Subject {
    /// The machine's name in the configuration.
    pub(super) machine: Option<String>,
    pub(super) name: String,
    /// The machine's main address.
    pub(super) address: Option<IpAddr>,
    pub(super) domain: Option<String>,
}

impl Subject {
    /// Describes the `machine` of the configuration with the host name `name`, and its current address if that is known.
    pub(crate) fn of(
        configuration: &Configuration,
        machine: Option<&str>,
        name: &str,
        address: Option<Ipv4Addr>,
    ) -> Self {
        let address = address.or_else(|| configuration.addresses_of(machine?).first().copied());
        let domain = configuration.domain(address);
        let address = address.map(|number| configuration.main_address(number));
        Self { machine: machine.map(str::to_owned), name: name.to_owned(), address, domain }
    }
}

/// The distribution of the subject.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Distribution {
    pub(super) id: String,
    pub(super) version: String,
    pub(super) like: Vec<String>,
    /// Ansible's `os_family`.
    pub(super) family: Option<String>,
}

impl From<&Os> for Distribution {
    fn from(os: &Os) -> Self {
        let families = [("debian", "Debian"), ("rhel", "RedHat"), ("fedora", "RedHat"), ("suse", "Suse")];
        let family = families.iter().find(|(id, _)| os.is(id)).map(|(_, family)| (*family).to_owned());
        Self { id: os.id.clone(), version: os.version.clone(), like: os.like.clone(), family }
    }
}

/// What the configuration says about a machine.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Host {
    pub(super) subject: Subject,
    pub(super) groups: Vec<String>,
    pub(super) image: Option<String>,
    pub(super) rack: Option<String>,
    /// Indexes of its `vars` in [`Cluster::vars`], lowest precedence first.
    pub(super) layers: Vec<usize>,
}

/// All that templates can read of a configuration.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Cluster {
    /// The files by name, or why a template cannot read one.
    pub(super) files: BTreeMap<String, Result<String, String>>,
    pub(super) vars: Vec<Table>,
    /// The machines in natural order.
    pub(super) hosts: Vec<Host>,
    /// The names of all groups, with or without machines.
    pub(super) groups: Vec<String>,
    /// Stands for any unlisted machine.
    pub(super) stranger: Host,
}

impl Configuration {
    /// Whether templates read the same about all machines and groups in `other`. The files may differ.
    pub(crate) fn has_same_data_as(&self, other: &Self) -> bool {
        let data = |side| Cluster { files: BTreeMap::new(), ..Cluster::of(side) };
        self.has_same_list_and_vars(other) || data(self) == data(other)
    }

    /// Whether `other` has the same machine list and shared `vars`: a fast proof of `has_same_data_as` that visits no machine.
    fn has_same_list_and_vars(&self, other: &Self) -> bool {
        self.has_same_list(other)
            && self.unlisted_groups == other.unlisted_groups
            && self.common_vars().eq(other.common_vars())
    }

    /// Returns the `vars` of `[all]` and of the groups as (group, name, value). The group is empty for `[all]`.
    pub(super) fn common_vars(&self) -> impl Iterator<Item = (&str, &String, &toml::Value)> {
        let groups = self.groups.iter().map(|(name, layer)| (name.as_str(), layer));
        let layers = self.system.iter().map(|all| ("", all)).chain(groups);
        layers.flat_map(|(group, layer)| layer.vars.iter().map(move |(name, value)| (group, name, value)))
    }

    /// Returns the entries of `vars`, and the other fields, that differ in `other` for any machine.
    /// `None` if the list of machines, or a name or an address in it, differs.
    pub(crate) fn changed_variables(&self, other: &Self) -> Option<BTreeSet<String>> {
        if self.has_same_list_and_vars(other) {
            return Some(BTreeSet::new());
        }
        let [old, new] = [self, other].map(Cluster::of);
        if old.hosts.len() != new.hosts.len() {
            return None;
        }
        let mut has_other_groups = old.groups != new.groups;
        let mut changed = BTreeSet::new();
        let mut compared = HashSet::new();
        for (before, after) in old.hosts.iter().zip(&new.hosts).chain([(&old.stranger, &new.stranger)]) {
            if before.subject != after.subject {
                return None;
            }
            has_other_groups |= before.groups != after.groups;
            changed.extend((before.image != after.image).then(|| "image".to_owned()));
            changed.extend((before.rack != after.rack).then(|| "rack".to_owned()));
            if !compared.insert((&before.layers, &after.layers)) || old.vars_of(before).eq(new.vars_of(after))
            {
                continue;
            }
            for name in old.vars_of(before).chain(new.vars_of(after)).flat_map(Table::keys) {
                let values = |table: &'_ Table| table.get(name).cloned();
                if !old.vars_of(before).filter_map(values).eq(new.vars_of(after).filter_map(values)) {
                    changed.insert(name.clone());
                }
            }
        }
        if has_other_groups {
            // A group named `all` replaces the built-in `groups.all`, the list of all machines.
            if self.group_names().contains("all") || other.group_names().contains("all") {
                return None;
            }
            changed.extend(["groups", "group_names"].map(str::to_owned));
        }
        Some(changed)
    }
}

impl Cluster {
    /// Returns the layers of the `vars` of a host, lowest precedence first.
    fn vars_of<'a>(&'a self, host: &'a Host) -> impl Iterator<Item = &'a Table> {
        host.layers.iter().filter_map(|index| self.vars.get(*index))
    }

    pub(super) fn of(configuration: &Configuration) -> Self {
        Self::with_machines(configuration, configuration.names_in_order())
    }

    /// Builds a cluster with only these `machines`. That is enough for templates that read nothing about other machines.
    pub(super) fn with_machines(configuration: &Configuration, machines: Vec<&str>) -> Self {
        let files = configuration.files.iter().map(|(name, content)| {
            let text = if configuration.secrets.contains(name) {
                Err(format!("`{name}` is a secret: a template would show it to everybody"))
            } else {
                let why = |_| format!("`{name}` is not UTF-8, as a template must be: copy it with `source`");
                String::from_utf8(content.clone()).map_err(why)
            };
            (name.clone(), text)
        });
        let mut vars = Vec::new();
        let mut indexes: HashMap<*const SystemLayer, usize> = HashMap::new();
        let mut host = |machine: Option<&str>| {
            let layers =
                configuration.layers_of(machine).filter(|layer| !layer.vars.is_empty()).map(|layer| {
                    *indexes.entry(Arc::as_ptr(layer)).or_insert_with(|| {
                        vars.push(Data::table(&layer.vars));
                        vars.len() - 1
                    })
                });
            Host {
                subject: Subject::of(configuration, machine, machine.unwrap_or_default(), None),
                groups: configuration.groups_of(machine).to_vec(),
                image: configuration.image_of(machine).map(str::to_owned),
                rack: Some(configuration.rack_of(machine, None)).filter(|rack| !rack.is_empty()),
                layers: layers.collect(),
            }
        };
        let hosts = machines.into_iter().map(|name| host(Some(name))).collect();
        let stranger = host(None);
        let groups = configuration.group_sections.iter().cloned().collect();
        Self { files: files.collect(), vars, hosts, groups, stranger }
    }
}
