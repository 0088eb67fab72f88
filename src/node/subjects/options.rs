//! What is fixed while a node runs.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::LazyLock;

use anyhow::Context;
use config::configuration::Configuration;
use config::configuration::system::Interfaces;
use fabric::id::{Hash, NodeId, ObjectId};
use fabric::trust::{Release, RootMode, TrustRoot};
use ipnet::{IpNet, Ipv4Net};
use linux::mac::Mac;
use machine::lazy_root::{LazyFiles, LazyMode};
use model::families::Families;
use model::kernel_cmdline::sealed;
use model::node_options::{DhcpMode, NodeConfig};
use model::root_memory;
use pxe::dhcp::config::MachineId;
use pxe::dhcp::host::Identity;

#[cfg(test)]
use super::Origin;
use super::{ActiveSettings, Role};

/// File in the state directory with the configuration, for a successor whose predecessor is gone.
const CONFIG_FILE: &str = "node.json";
/// File in the state directory with the node's key.
const KEY_FILE: &str = "node.key";
/// The UUID that the machine's firmware reports.
const UUID_FILE: &str = "/sys/class/dmi/id/product_uuid";

/// Returns the name that `configuration` gives this machine, whose boot NIC has the MAC address `mac`.
pub(crate) fn name_in(configuration: &Configuration, mac: &str) -> Option<String> {
    configuration.name_of(mac.parse().ok(), machine_id()).map(str::to_owned)
}

/// Returns the UUID of this machine, unless many machines share it.
pub(crate) fn machine_id() -> Option<MachineId> {
    // Read once: the agent of the first stage enters a root without `/sys`.
    static UUID: LazyLock<Option<String>> = LazyLock::new(|| std::fs::read_to_string(UUID_FILE).ok());
    UUID.as_ref()?.trim().parse().ok()
}

/// The options of a running node.
#[derive(Debug)]
pub(crate) struct Options {
    pub(crate) node: NodeId,
    pub(crate) name: String,
    pub(crate) role: Role,
    /// The MAC address of the boot link; `None` if it is not an Ethernet one.
    pub(crate) mac: Option<Mac>,
    /// The node's address. It can move to another [interface](super::Link), but never changes: with a new lease
    /// the node starts again.
    pub(crate) address: Ipv4Net,
    /// The kinds of addresses that it has. Without IPv4, `address` is only its number.
    pub(crate) families: Families,
    pub(crate) trust_root: TrustRoot,
    pub(crate) private: bool,
    pub(crate) dhcp: DhcpMode,
    /// The state directory.
    pub(crate) state: PathBuf,
    /// The file or device for events.
    pub(crate) events: Option<PathBuf>,
    pub(crate) first_peers: Vec<IpAddr>,
    /// The release that the boot script names.
    pub(crate) release: Option<ObjectId>,
    /// The epoch of the signed heads when the machine booted.
    pub(crate) epoch: u64,
    /// The seal of the running signed image: a hash by which that image recognises its release.
    /// Set only while the node finds out whether the machine has booted the right image.
    pub(crate) image_to_check: Option<Hash>,
    /// The limit of `bootfabric.root-cache`, in bytes.
    root_cache: Option<u64>,
    /// The form in which other processes get these options.
    config: NodeConfig,
}

impl Options {
    pub(crate) fn new(config: NodeConfig, role: Role, node: NodeId) -> anyhow::Result<Self> {
        Ok(Self {
            node,
            name: config.name.clone(),
            role,
            mac: config.mac.parse().ok(),
            address: config.address.context("the node has no address")?,
            families: config.families,
            trust_root: config.trust_root,
            private: config.private,
            dhcp: config.dhcp,
            state: config.state.clone(),
            events: config.events.clone(),
            first_peers: config.peers(),
            release: config.release,
            epoch: config.epoch,
            image_to_check: sealed::booted(&config.state)
                .ok()
                .and_then(|line| sealed::unchecked(&line))
                .filter(|_| role.serves_first_stage()),
            root_cache: match LazyFiles::of(&config.state).mode() {
                Some(LazyMode::Cache(bytes)) => Some(bytes),
                _ => None,
            },
            config,
        })
    }

    /// Returns the directory of the store.
    pub(crate) fn store(&self) -> &std::path::Path {
        &self.config.store
    }

    /// Returns the file in the directory `state` that [`Self::save`] writes.
    pub(crate) fn file(state: &std::path::Path) -> PathBuf {
        state.join(CONFIG_FILE)
    }

    /// Returns the file in the directory `state` with the node's key.
    pub(crate) fn key_file(state: &std::path::Path) -> PathBuf {
        state.join(KEY_FILE)
    }

    /// Returns the options for another process, with the interface that has the address now.
    pub(crate) fn config(&self, interface: &str) -> NodeConfig {
        NodeConfig { interface: interface.to_owned(), ..self.config.clone() }
    }

    /// Writes the options for a successor that finds no running node.
    pub(crate) fn save(&self, interface: &str) -> anyhow::Result<()> {
        self.config(interface).write(&Self::file(&self.state))
    }

    /// Returns the address at which other nodes reach this one.
    pub(crate) fn main_address(&self) -> IpAddr {
        self.families.main(self.address.addr())
    }

    /// See [`NodeConfig::added_addresses`].
    pub(crate) fn added_addresses(&self) -> Vec<IpNet> {
        self.config.added_addresses()
    }

    /// See [`NodeConfig::light`].
    pub(crate) fn is_light(&self) -> bool {
        self.config.light
    }

    /// Returns the interfaces that `settings` give to this machine. A light one has only the NIC that it boots from.
    pub(crate) fn interfaces(&self, settings: &ActiveSettings) -> Interfaces {
        if self.is_light() {
            return Interfaces::new();
        }
        settings.configuration.network(settings.own_name.as_deref())
    }

    /// Whether the node runs with `up --files`.
    pub(crate) fn serves_own_files(&self) -> bool {
        self.config.files.is_some()
    }

    /// Returns the MAC address as text, of whatever kind it is.
    pub(crate) fn mac_address(&self) -> &str {
        &self.config.mac
    }

    /// Returns the name that `configuration` gives this machine.
    pub(crate) fn name_in(&self, configuration: &Configuration) -> Option<String> {
        name_in(configuration, &self.config.mac)
    }

    /// Returns what DHCP servers know this machine by; `None` if its boot link is not an Ethernet one.
    pub(crate) fn dhcp_identity(&self) -> Option<Identity> {
        Some(Identity { mac: self.mac?.0, machine: machine_id() })
    }

    /// Returns the name of the node's rack; empty if it has none.
    pub(crate) fn rack(&self) -> &str {
        &self.config.rack
    }

    /// See [`NodeConfig::root_mode`].
    pub(crate) fn root_mode(&self, mode: RootMode) -> RootMode {
        self.config.root_mode(mode)
    }

    /// Returns how many bytes this machine keeps of a root with the root mode `mode`, if it never holds all of it.
    pub(crate) fn root_cache(&self, mode: RootMode) -> Option<u64> {
        self.root_cache.filter(|_| self.root_mode(mode) == RootMode::Overlay)
    }

    /// Returns the MiB of memory that this machine needs to boot `release`.
    pub(crate) fn needed_mib(&self, release: &Release) -> u64 {
        match self.root_cache(release.root_mode) {
            Some(cache) => root_memory::cached_mib(release, cache),
            None => root_memory::needed_mib(release, self.root_mode(release.root_mode)),
        }
    }

    /// See [`NodeConfig::drops_root`].
    pub(crate) fn drops_root(&self, mode: RootMode) -> bool {
        self.config.drops_root(mode)
    }

    /// See [`NodeConfig::shares_root`].
    pub(crate) fn shares_root(&self, mode: RootMode) -> Option<u8> {
        self.config.shares_root(mode)
    }
}

#[cfg(test)]
impl Options {
    /// Returns the options of a machine that the fabric booted, after `change`.
    pub(crate) fn example(origin: Origin, change: impl FnOnce(&mut NodeConfig)) -> Self {
        let root = fabric::trust::RootKey::generate().expect("random bytes");
        let mut config = NodeConfig::booted("example", "eth0", "52:54:00:00:00:01".into(), root.public());
        config.address = "10.77.0.1/24".parse().ok();
        change(&mut config);
        let role = Role::new(origin, &config);
        Self::new(config, role, NodeId(fabric::id::Hash::of(b"node"))).unwrap()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_become_a_role_and_reach_a_successor_unchanged() {
        for (volatile, awaits_disk) in [(false, false), (true, false), (true, true)] {
            let options = Options::example(Origin::FirstStage, |options| {
                options.volatile = volatile;
                options.awaits_disk = awaits_disk;
            });
            assert_eq!(
                (options.role.stores_in_memory(), options.role.awaits_disk()),
                (volatile, awaits_disk)
            );
            let passed = options.config("bond0");
            assert_eq!(
                (passed.volatile, passed.awaits_disk, &*passed.interface),
                (volatile, awaits_disk, "bond0")
            );
        }
        let laptop = Options::example(Origin::Operator, |options| {
            options.configures = false;
            options.mac = "00:01".into();
        });
        assert_eq!((laptop.role.owns_machine(), laptop.mac, laptop.mac_address()), (false, None, "00:01"));
    }
}
