//! Removes the addresses that a node has added to an operator's computer.
//!
//! The `NodeConfig` file in the node's state directory names them. So if the node is killed, the next node removes them.

use std::path::{Path, PathBuf};

use ipnet::IpNet;
use model::node_options::NodeConfig;

use crate::start::families;
use crate::subjects::Options;

/// The addresses that a node has added. Dropping this removes them from the interface.
pub(super) struct AddedAddress {
    interface: String,
    addresses: Vec<IpNet>,
    /// The file with the node's `NodeConfig`.
    file: PathBuf,
}

impl AddedAddress {
    pub(super) fn of(config: &NodeConfig) -> Self {
        Self {
            interface: config.interface.clone(),
            addresses: config.added_addresses(),
            file: Options::file(&config.state),
        }
    }

    /// Removes what the last node with this `state` directory has left behind. No such node may be running.
    pub(super) fn remove_leftovers(state: &Path) {
        if let Ok(config) = NodeConfig::read(&Options::file(state)) {
            drop(Self::of(&NodeConfig { state: state.to_owned(), ..config }));
        }
    }

    /// Leaves the addresses on the interface.
    pub(super) fn keep(mut self) {
        self.addresses.clear();
    }
}

impl Drop for AddedAddress {
    fn drop(&mut self) {
        if self.addresses.is_empty() {
            return;
        }
        families::remove(&self.interface, std::mem::take(&mut self.addresses));
        // The operator may give the interface the same address later, and the next node must leave that alone.
        if let Ok(config) = NodeConfig::read(&self.file)
            && let Err(error) =
                (NodeConfig { added_address: None, added_ipv6: None, ..config }).write(&self.file)
        {
            tracing::warn!("{error:#}");
        }
    }
}
