//! Gives a node the kinds of addresses that the configuration names: IPv4, IPv6, or both.
//!
//! A node's sockets are bound to its addresses, so the node restarts when they change. It first adds and tests the new
//! addresses. If one cannot be used, the node keeps its old addresses and reports the error.

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use config::configuration::Configuration;
use config::network::BootNetwork;
use ipnet::{IpNet, Ipv4Net};
use machine::network::netlink::{self, LinkIndex};
use machine::network::{State, ipv6, serving};
use model::families::Families;
use model::node_options::NodeConfig;
use pxe::bind::{BindError, Transport};
use pxe::dhcp::interface::Interface;
use tokio::sync::{OwnedRwLockWriteGuard, RwLock};
use tokio::time::sleep;

use crate::subjects::{ActiveSettings, Link, Options, Phase, Reader, Role, Services, Shared, Writer};

/// How long a node delays its restart after the new configuration has arrived, so that its neighbours can fetch it.
const SETTLE: Duration = Duration::from_secs(3);
/// Pause before the next attempt at an address that cannot be used.
const RETRY: Duration = Duration::from_secs(30);

/// Watches whether a running node must change its addresses.
pub(super) struct FamilyWatch {
    pub(super) options: Arc<Options>,
    pub(super) settings: Reader<Option<Shared<ActiveSettings>>>,
    pub(super) phase: Reader<Phase>,
    pub(super) link: Reader<Link>,
    /// Delays a restart: the node holds this lock for reading while it publishes an operator's change (a publication).
    pub(super) restart: Arc<RwLock<()>>,
}

/// A change of a node's addresses. Its interface has the new ones already.
pub(super) struct AddressChange {
    pub(super) families: Families,
    /// The addresses that the interface lacked.
    added: Vec<IpNet>,
    configuration: Arc<Configuration>,
    _no_publication: OwnedRwLockWriteGuard<()>,
}

impl FamilyWatch {
    /// Waits until the node must start again with other addresses. A failure goes to `services`. Cancel safe.
    pub(super) async fn next(&self, services: &Writer<Services>) -> AddressChange {
        // Two kinds of node do not restart: that of the first stage, because PID 1 could not follow the restart,
        // and a stand-in, which serves only for seconds during an upgrade.
        self.phase.until(|phase| *phase != Phase::FirstStage && !self.options.role.is_stand_in()).await;
        loop {
            let seen = self.settings.get();
            let Some(configuration) = self.differing(seen.as_deref()) else {
                services.update(|services| services.address_problem = None);
                self.settings.until(|settings| *settings != seen).await;
                continue;
            };
            let has_failed = services.get().address_problem.is_some();
            tokio::select! {
                () = sleep(if has_failed { RETRY } else { SETTLE }) => {}
                () = self.settings.until(|settings| *settings != seen), if has_failed => {
                    services.update(|services| services.address_problem = None);
                }
            }
            let no_publication = Arc::clone(&self.restart).write_owned().await;
            // Undoing a change of the network would bring the old addresses back.
            let is_on_trial = State::read(&self.options.state).is_some_and(|state| state.trial.is_some());
            if is_on_trial || self.settings.get() != seen {
                continue;
            }
            let families = configuration.families_at(self.options.address.addr());
            match self.add_addresses(families, services.get().http_port, &configuration) {
                Ok(added) => {
                    return AddressChange { families, added, configuration, _no_publication: no_publication };
                }
                Err(error) => {
                    let why = format!("the node stays with {}: {error:#}", self.options.families);
                    if services.update(|services| services.address_problem = Some(why.clone())) {
                        tracing::warn!("{why}");
                    }
                }
            }
        }
    }

    /// Returns the configuration, if it gives this node other addresses than it has.
    fn differing(&self, settings: Option<&ActiveSettings>) -> Option<Arc<Configuration>> {
        let configuration = &settings?.configuration;
        let differs = configuration.families_at(self.options.address.addr()) != self.options.families;
        (differs && configuration.is_understood()).then(|| Arc::clone(configuration))
    }

    /// Adds the addresses of `families` that the interface lacks, and returns them. Adds none if a port is taken there.
    fn add_addresses(
        &self,
        families: Families,
        http_port: u16,
        configuration: &Configuration,
    ) -> anyhow::Result<Vec<IpNet>> {
        let interface = self.link.get().name;
        let in_use = self.options.families.on_link(self.options.address);
        let ports = configuration.ports();
        let ports: Vec<u16> = [http_port, ports.swarm].into_iter().chain(ports.bulk).collect();
        let mut added = Vec::new();
        let mut attempt = || {
            for address in
                families.on_link(self.options.address).into_iter().filter(|address| !in_use.contains(address))
            {
                if add_if_missing(&interface, address, self.options.role)? {
                    added.push(address);
                }
                for at in ports.iter().map(|port| SocketAddr::new(address.addr(), *port)) {
                    TcpListener::bind(at).map_err(|error| BindError::new(Transport::Tcp, at, None, error))?;
                }
            }
            anyhow::Ok(())
        };
        if let Err(error) = attempt() {
            remove(&interface, added);
            return Err(error);
        }
        Ok(added)
    }
}

impl AddressChange {
    /// Takes the old addresses off the interface of the stopped node at `number`, and writes the new ones into `config`.
    pub(super) fn finish(self, config: &mut NodeConfig, role: Role, number: Ipv4Net) {
        let wanted = self.families.on_link(number);
        if role.owns_machine() {
            if let Err(error) = self.rebase(config, number) {
                tracing::warn!("the interface may keep an old address: {error:#}");
            }
        } else {
            // The operator's own addresses stay.
            let (kept, unwanted): (Vec<_>, Vec<_>) =
                config.added_addresses().into_iter().partition(|added| wanted.contains(added));
            remove(&config.interface, unwanted);
            config.added_address = None;
            config.added_ipv6 = None;
            for address in kept.into_iter().chain(self.added) {
                match address {
                    IpNet::V4(address) => config.added_address = Some(address),
                    IpNet::V6(address) => config.added_ipv6 = Some(address),
                }
            }
        }
        config.families = self.families;
    }

    /// Applies the new families to the machine's network, and saves its state.
    fn rebase(&self, config: &NodeConfig, number: Ipv4Net) -> anyhow::Result<()> {
        let mac = config.mac.parse().ok().context("the NIC has no Ethernet address")?;
        let mut state = State::current(&config.state, &config.interface, mac, number, config.families)?;
        // A machine that has booted without IPv4 knows no router of that family.
        let configured = self.configuration.gateway_of(number.addr(), Some(&config.name));
        let gateway = if config.families.has_ipv4() { state.base.gateway } else { configured };
        let base = BootNetwork { families: self.families, gateway, ..state.base.clone() };
        state.rebase(base, &BTreeSet::new())?;
        state.write(&config.state)
    }
}

/// Makes sure that the interface of a starting node has its IPv6 address. If that fails, a node with IPv4 starts without it.
pub(super) fn add_ipv6(config: &mut NodeConfig, role: Role) -> anyhow::Result<()> {
    let Some((prefix, number)) = config.families.prefix().zip(config.address) else { return Ok(()) };
    let address = prefix.on_link(number.addr());
    match add_if_missing(&config.interface, address.into(), role) {
        Ok(true) if !role.owns_machine() => config.added_ipv6 = Some(address),
        Ok(_) => {}
        // The running node tries again, and reports the error.
        Err(_) if config.families.has_ipv4() => config.families = Families::Ipv4,
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Adds `address` unless the interface has it. Returns whether it was added.
fn add_if_missing(interface: &str, address: IpNet, role: Role) -> anyhow::Result<bool> {
    match address {
        IpNet::V4(ipv4) => {
            let found = Interface::find(interface)?;
            if found.addresses.iter().any(|(present, _)| *present == ipv4.addr()) {
                return Ok(false);
            }
            netlink::add_address(LinkIndex(found.index), address)
                .with_context(|| format!("cannot add {address} to {interface}"))?;
        }
        IpNet::V6(ipv6) if ipv6::addresses(interface).contains(&ipv6.addr()) => return Ok(false),
        IpNet::V6(ipv6) => {
            let add = if role.owns_machine() { ipv6::assign } else { ipv6::add };
            add(interface, ipv6).with_context(|| {
                format!(
                    "cannot add {address} to {interface}; is IPv6 turned off by the sysctl \
                     net.ipv6.conf.{interface}.disable_ipv6, or by ipv6.disable on the kernel command line?"
                )
            })?;
        }
    }
    Ok(true)
}

/// Removes addresses from an interface, which may no longer exist.
pub(super) fn remove(interface: &str, addresses: Vec<IpNet>) {
    for address in addresses {
        if let Err(error) = serving::remove_address(interface, address) {
            tracing::warn!("cannot remove {address} from {interface}: {error}");
        }
    }
}
