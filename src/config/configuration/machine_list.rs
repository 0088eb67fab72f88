//! The machines and devices of a configuration, as a value of its own.
//!
//! Building the list takes nearly all the time of reading a large configuration, and most changes do not affect the list.
//! So the list records hashes of its inputs, its [`Source`], and later configurations with the same source reuse the list.
//! The byte positions in a reused list may refer to another TOML text, which is why the module `review` reads everything.

mod by_name;
mod encoding;
mod source;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};

use super::Configuration;
use super::hosts::Hosts;
use super::layer::SystemLayer;
use super::reservations::Reservations;
use by_name::Machines;
pub(super) use source::{Fingerprint, Source};

/// The machines and devices of a valid configuration.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct MachineList {
    pub(super) source: Source,
    /// The `[node]` sections that have system settings.
    pub(super) sections: Vec<Section>,
    pub(crate) machines: Machines,
    /// The names of the machines of each group that has some.
    pub(super) members: BTreeMap<String, Vec<String>>,
    /// The pairs of groups that both list a machine, and so must not disagree.
    pub(super) overlapping: BTreeSet<[String; 2]>,
    pub(super) reservations: Reservations,
    /// The addresses of the devices, by name.
    pub(super) devices: BTreeMap<String, Ipv4Addr>,
    /// The section `[hosts]`.
    pub(super) outside: Hosts,
    /// The lines of `/etc/hosts` that all machines have.
    #[serde(skip)]
    pub(super) hosts: OnceLock<Arc<Hosts>>,
    /// The addresses that DHCP must not give.
    #[serde(skip)]
    pub(super) taken: OnceLock<BTreeSet<Ipv4Addr>>,
    /// Caches the output of templates that read other machines.
    #[serde(skip)]
    pub(super) rendered: super::template::Rendered,
}

/// The system settings of a `[node]` section.
#[derive(Debug, Clone)]
pub(super) struct Section {
    pub(super) name: String,
    pub(super) layer: Arc<SystemLayer>,
    /// The settings as they are written; `None` if the section has only `vars`.
    pub(super) fields: Option<toml::Table>,
}

impl Configuration {
    /// Returns its machines and devices, for [`Configuration::read_with`].
    pub fn machine_list(&self) -> &Arc<MachineList> {
        &self.list
    }

    /// Whether `other` has the same machines, devices, subnets, addresses and boot settings.
    /// This compares only hashes of the inputs, so `false` does not prove that they differ.
    pub fn has_same_list(&self, other: &Self) -> bool {
        self.list.source == other.list.source && self.list.source != Source::default()
    }

    /// Returns the name and the class of each machine. A class is a small integer for one combination of image and groups.
    pub fn names_with_class(&self) -> impl Iterator<Item = (&str, usize)> {
        self.list.machines.iter().map(|(name, machine)| (name.as_str(), machine.class))
    }

    /// Returns the list while the configuration is being read.
    pub(super) fn list_mut(&mut self) -> &mut MachineList {
        Arc::make_mut(&mut self.list)
    }
}
