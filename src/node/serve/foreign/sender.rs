//! Checks that the request to end a one-time boot (an order) comes from the machine that the order names.
//!
//! The machine's script is public, so anybody can read that request there.

use std::net::Ipv4Addr;

use fabric::id::Hash;
use linux::mac::Mac;
use model::foreign::once;
use pxe::dhcp::ClientKey;
use pxe::dhcp::core::LeasedClient;
use pxe::files::FileError;

use super::OVER;
use crate::serve::files::NodeFiles;
use crate::serve::hosts::{Host, host_at, neighbour_at};

impl NodeFiles {
    /// Checks that the machine of `order` boots at the address `client`.
    ///
    /// # Errors
    /// [`FileError::Forbidden`] if this node cannot tie the address to that machine.
    pub(super) async fn check_sender(&self, client: Ipv4Addr, order: Hash) -> Result<(), FileError> {
        let signed = self.catalog.swarm.heads(|heads| once::signed(heads, operator::publish::now()));
        let Some((head, _)) = signed.iter().find(|(_, signed)| signed.id == order) else {
            return Err(FileError::Forbidden(OVER.into()));
        };
        if self.machines_at(client).await.iter().any(|machine| once::head(machine) == *head) {
            return Ok(());
        }
        let machine = head.strip_prefix(once::HEAD).unwrap_or(head);
        let why = format!("this node has seen no PXE request of {machine} at {client}");
        tracing::warn!(
            "the one-time boot of {machine} stays pending: {why}. If {machine} has that address, let its DHCP relay \
             forward to a node, or set its `address` (docs/02-images/08-third-party.md)"
        );
        Err(FileError::Forbidden(why))
    }

    /// Returns the names of the machines whose firmware or boot loader uses `address`.
    async fn machines_at(&self, address: Ipv4Addr) -> Vec<String> {
        let Some(settings) = self.catalog.settings.get() else { return Vec::new() };
        let configuration = &settings.configuration;
        let neighbour = neighbour_at(address).await.map(|mac| ClientKey::ethernet(mac.0));
        let runs_node = address == self.address.addr()
            || self.members.get().iter().any(|member| member.info.address == address);
        let clients = match self.services.get().dhcp {
            Some(dhcp) => dhcp.handle.pxe_clients_at(address, neighbour).await.unwrap_or_default(),
            None if runs_node => Vec::new(),
            None => Vec::from_iter(neighbour.map(|key| LeasedClient { key, name: None })),
        };
        let mut machines = Vec::new();
        for LeasedClient { key, name } in clients {
            let listed = name.as_deref().or_else(|| configuration.name_of(Some(key), None));
            machines.push(once::machine(listed, key.mac().map(Mac)));
        }
        // Behind a router that relays only to the site's server, no node sees a request. A fixed address must do there.
        let is_unknown = matches!(host_at(&self.services, address).await, Host::Unknown);
        if is_unknown && !runs_node && !self.address.contains(&address) {
            let fixed =
                configuration.by_hardware().filter(|(key, _)| configuration.reserved(*key) == Some(address));
            machines.extend(fixed.map(|(_, name)| name.to_owned()));
        }
        machines
    }
}
