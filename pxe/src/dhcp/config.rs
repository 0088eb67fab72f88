//! Configuration of the DHCP service.
//!
//! [`Config`] holds the operator's values; [`Settings`] is their checked form, which the core reads.
//!
//! The *link* is this node's own network segment. The *site's server* is a DHCP server outside of the fabric. A node that
//! *yields* to that server stops assigning addresses and serves only boot files.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use super::client::ClientKey;
pub use super::config_error::ConfigError;
use super::find_server::ServerOffer;
pub use super::identity::{BadMachineId, ClientIdentity, ClientMatch, MachineId};
pub use super::lease::LeaseTimes;
use super::loader::{LoaderTable, MissingFiles};
use super::packet::Packet;
use super::pool::Pool;
use super::probe::FabricId;
use super::reservation::Reservations;
pub use super::reservation::{Overrides, Reservation};
pub use super::subnet::{Authority, Network, Subnet};
use crate::ipv6::Families;

/// How this node takes part in DHCP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Mode {
    /// Serves addresses and boot files. No other DHCP server may be on the link.
    #[default]
    Full,
    /// Full until another DHCP server is found on the link, at the start or later; from then on a proxy.
    /// A proxy from the start if this node's address lies outside of all subnets.
    Auto,
    /// Serves only boot files, next to another DHCP server (PXE 2.1 §2.2, ports 67 and 4011).
    Proxy,
    /// Answers no client, but keeps the replicated leases.
    Off,
}

/// How a proxy offer names the boot file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ProxyStyle {
    /// The offer contains it, and option 43 tells the firmware to use it. Works with iPXE and EDK2.
    #[default]
    Bypass,
    /// The firmware asks port 4011 for it. Some vendors' UEFI needs this.
    Port4011,
}

/// Default of [`Config::step`]: longer than a reply takes on a busy link, and several steps fit before a client's first
/// retry, which comes after 1 s (udhcpc) to 4 s (firmware).
pub const STEP: Duration = Duration::from_millis(60);

/// The operator's values.
#[derive(Debug, Clone)]
pub struct Config {
    /// How this node answers.
    pub mode: Mode,
    /// This node's address on the link: the server id, and the address of TFTP and HTTP.
    pub server: Ipv4Addr,
    /// MAC address of this node's interface on the link.
    pub own: ClientKey,
    /// Port of this node's HTTP service.
    pub http_port: u16,
    /// All subnets. The link's own is the one that contains `server`, else the first; relays serve the others.
    pub subnets: Vec<Subnet>,
    /// Clients with an address, name or settings of their own.
    pub reservations: Vec<Reservation>,
    /// Addresses of other hosts. No client is offered one, unless it is reserved for that client or was its last.
    pub taken: BTreeSet<Ipv4Addr>,
    /// The loader of each client class.
    pub loaders: LoaderTable,
    /// Lease times.
    pub times: LeaseTimes,
    /// The delay per rank: the node of rank N for a client waits N steps for another node's reply before it answers.
    pub step: Duration,
    /// How proxy offers name the boot file.
    pub proxy_style: ProxyStyle,
    /// The fabric of this node.
    pub fabric: FabricId,
    /// Whether clients without a reservation or lease are answered. Of two fabrics on one link, one should answer them.
    pub answer_unknown: bool,
    /// Whether unknown clients are left to another fabric that was on the link first, despite `answer_unknown`.
    pub defers_to_fabrics: bool,
    /// Whether this node runs on an operator's computer, and not on a machine that the fabric has booted.
    pub is_operator: bool,
    /// Whether to probe the pool by ARP for addresses that unknown hosts use.
    pub sweep: bool,
    /// The kinds of addresses that this node has. Without IPv4, `server` is only its number.
    pub families: Families,
    /// The site's server that the node had yielded to in its previous run. Read only at the start.
    pub site_server: Option<ServerOffer>,
    /// How often operators have asked the nodes to take over from the site's server. Read only at the start.
    pub takeovers: u64,
}

impl Config {
    /// Returns a full server on one subnet, with defaults for all other values.
    #[must_use]
    pub fn new(server: Ipv4Addr, own: ClientKey, subnet: Subnet) -> Self {
        Self {
            mode: Mode::Full,
            server,
            own,
            http_port: 80,
            subnets: vec![subnet],
            reservations: Vec::new(),
            taken: BTreeSet::new(),
            loaders: LoaderTable::default(),
            times: LeaseTimes::default(),
            step: STEP,
            proxy_style: ProxyStyle::default(),
            fabric: FabricId::default(),
            answer_unknown: true,
            defers_to_fabrics: false,
            is_operator: false,
            sweep: true,
            families: Families::Ipv4,
            site_server: None,
            takeovers: 0,
        }
    }
}

/// A subnet with its pool.
#[derive(Debug, Clone)]
pub struct ServedSubnet {
    /// The operator's values.
    pub subnet: Subnet,
    /// The addresses for clients.
    pub pool: Pool,
}

/// A checked configuration.
#[derive(Debug, Clone)]
pub struct Settings {
    pub(super) config: Config,
    pub(super) subnets: Vec<ServedSubnet>,
    /// This node's address as text, for `sname` and option 66.
    pub(super) server_name: String,
    pub(super) missing_files: MissingFiles,
    reservations: Arc<Reservations>,
}

impl Settings {
    /// Checks a configuration.
    ///
    /// # Errors
    /// [`ConfigError`] if the configuration is inconsistent.
    pub fn new(config: Config) -> Result<Self, ConfigError> {
        Self::after(None, config)
    }

    /// Like [`Self::new`], but reuses the checked reservations of `before` if subnets and reservations are unchanged.
    pub(super) fn after(before: Option<&Self>, mut config: Config) -> Result<Self, ConfigError> {
        if config.mode == Mode::Auto && !config.families.has_ipv4() {
            // Without IPv4, the node does not compete with a DHCPv4 server, and cannot probe for one.
            config.mode = Mode::Full;
        }
        config.subnets.sort_by_key(|subnet| !subnet.network.contains(config.server));
        let subnets: Vec<_> =
            config.subnets.iter().map(|s| ServedSubnet { subnet: s.clone(), pool: Pool::new(s) }).collect();
        let link = config.subnets.first().ok_or(ConfigError::NoSubnet)?;
        if config.mode == Mode::Full && !link.network.contains(config.server) {
            let address = link.network.address();
            let prefix = link.network.prefix();
            return Err(ConfigError::ServerOutside { server: config.server, address, prefix });
        }
        if let Some(empty) = subnets.iter().find(|served| served.pool.size() == 0) {
            return Err(ConfigError::EmptyPool(empty.subnet.network.address()));
        }
        check_overlap(&config.subnets)?;
        let is_same = |before: &&Self| {
            before.config.subnets == config.subnets && before.config.reservations == config.reservations
        };
        let reservations = match before.filter(is_same) {
            Some(before) => Arc::clone(&before.reservations),
            None => Arc::new(Reservations::new(&config.reservations, &config.subnets)?),
        };
        let server_name = config.server.to_string();
        Ok(Self { config, subnets, server_name, missing_files: MissingFiles::new(), reservations })
    }

    /// Finds the subnet of the client that sent a packet. Without a relay it is the link's own. Otherwise it is the one
    /// in the relay's link selection, else the one that lists the relay, else the one with the relay's address.
    #[must_use]
    pub fn subnet_for(&self, packet: &Packet) -> Option<&ServedSubnet> {
        let relay = packet.giaddr;
        if relay.is_unspecified() {
            return self.subnets.first();
        }
        if let Some(link) = packet.selected_link() {
            return self.subnet_of(link);
        }
        let named = self.subnets.iter().find(|served| served.subnet.relays.contains(&relay));
        named.or_else(|| self.subnet_of(relay))
    }

    /// Finds the subnet that contains an address.
    #[must_use]
    pub fn subnet_of(&self, address: Ipv4Addr) -> Option<&ServedSubnet> {
        self.subnets.iter().find(|served| served.subnet.network.contains(address))
    }

    /// Returns the IPv6 address of the machine with this number, if its subnet has a prefix.
    pub(super) fn ipv6_of(&self, number: Ipv4Addr) -> Option<Ipv6Addr> {
        Some(self.subnet_of(number)?.subnet.ipv6?.address(number))
    }

    /// Whether a subnet is that of this node's link.
    pub(super) fn is_link(&self, served: &ServedSubnet) -> bool {
        self.subnets.first().is_some_and(|link| link.subnet.network == served.subnet.network)
    }

    /// Whether this node's address lies in the link's subnet. Otherwise it cannot assign addresses there.
    #[must_use]
    pub fn is_on_its_subnet(&self) -> bool {
        self.subnets.first().is_some_and(|served| served.subnet.network.contains(self.config.server))
    }

    /// Whether this node must learn of another fabric at its start, before it answers an unknown client.
    pub(super) fn looks_for_fabrics(&self) -> bool {
        let config = &self.config;
        let may_defer = config.is_operator && config.answer_unknown && config.defers_to_fabrics;
        may_defer && config.mode != Mode::Off && config.families.has_ipv4()
    }

    /// Returns who assigns the addresses of this node's link.
    pub(super) fn link_authority(&self) -> Authority {
        self.subnet_of(self.config.server).map_or(Authority::Auto, |served| served.subnet.authority)
    }

    /// Returns the configured mode, overridden by the subnet's setting of who assigns this link's addresses.
    pub(super) fn link_mode(&self) -> Mode {
        match (self.config.mode, self.link_authority()) {
            (Mode::Auto | Mode::Full, Authority::Site) => Mode::Proxy,
            (Mode::Auto, Authority::Fabric) => Mode::Full,
            (mode, _) => mode,
        }
    }

    /// Finds the reservation of a client.
    #[must_use]
    pub fn reservation(&self, client: &ClientIdentity<'_>) -> Option<&Reservation> {
        self.reservations.of(client)
    }

    /// Returns the names of the listed machines that get their address from a pool.
    pub(super) fn pool_machines(&self) -> &BTreeSet<String> {
        &self.reservations.pool_machines
    }

    /// Whether an address is reserved for any client.
    pub(super) fn is_reserved(&self, address: Ipv4Addr) -> bool {
        self.reservations.is_reserved(address)
    }

    /// Whether an address is reserved for another client.
    #[must_use]
    pub fn is_reserved_for_another(&self, client: &ClientIdentity<'_>, address: Ipv4Addr) -> bool {
        self.reservations.is_reserved(address)
            && self.reservation(client).is_none_or(|own| own.address != Some(address))
    }

    /// Whether a client may get `address`: it is reserved for this client, or it is in a pool and belongs to no router,
    /// DNS server or reservation. No client gets this node's address.
    #[must_use]
    pub fn allows(&self, client: &ClientIdentity<'_>, address: Ipv4Addr) -> bool {
        let Some(served) = self.subnet_of(address) else { return false };
        (served.pool.contains(address) || self.is_reserved(address)) && self.allows_lease(client, address)
    }

    /// Whether a client may keep a lease of `address`. Unlike [`Self::allows`], accepts an address outside of the pools.
    pub(super) fn allows_lease(&self, client: &ClientIdentity<'_>, address: Ipv4Addr) -> bool {
        let Some(served) = self.subnet_of(address) else { return false };
        let own = self.reservation(client).is_some_and(|reservation| reservation.address == Some(address));
        let is_ordinary = !self.is_reserved(address) && !served.subnet.is_infrastructure(address);
        (own || is_ordinary) && address != self.config.server
    }
}

fn check_overlap(subnets: &[Subnet]) -> Result<(), ConfigError> {
    for (index, one) in subnets.iter().enumerate() {
        for other in subnets.iter().skip(index + 1) {
            let a = one.network;
            let b = other.network;
            if a.contains(b.address()) || b.contains(a.address()) {
                return Err(ConfigError::Overlap(a.address(), b.address()));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn config() -> Config {
        let network = Network::new(Ipv4Addr::new(10, 0, 0, 7), 24).unwrap();
        Config::new(
            Ipv4Addr::new(10, 0, 0, 1),
            ClientKey::ethernet([2, 0, 0, 0, 0, 1]),
            Subnet::whole(network),
        )
    }

    #[test]
    fn contradictions_are_errors() {
        assert!(Settings::new(config()).is_ok());
        let outside = Config { server: Ipv4Addr::new(10, 0, 1, 1), ..config() };
        assert_matches!(Settings::new(outside), Err(ConfigError::ServerOutside { .. }));
        let mut twice = config();
        twice.subnets.extend(config().subnets);
        assert_matches!(Settings::new(twice), Err(ConfigError::Overlap(..)));
        let mut reserved = config();
        let client = ClientKey::ethernet([2, 0, 0, 0, 0, 9]);
        let address = Ipv4Addr::new(10, 0, 0, 255);
        reserved.reservations.push(Reservation::of_address(client, address));
        assert_matches!(Settings::new(reserved), Err(ConfigError::Reservation { .. }));
    }

    #[test]
    fn only_its_client_gets_a_reserved_address() {
        let mut config = config();
        let mine = ClientKey::ethernet([2, 0, 0, 0, 0, 9]);
        let other = ClientKey::ethernet([2, 0, 0, 0, 0, 8]);
        let address = Ipv4Addr::new(10, 0, 0, 50);
        config.reservations.push(Reservation::of_address(mine, address));
        let settings = Settings::new(config).unwrap();
        let mine = ClientIdentity::of_key(mine);
        let other = ClientIdentity::of_key(other);
        assert!(settings.allows(&mine, address));
        assert!(!settings.allows(&other, address));
        assert!(!settings.allows(&mine, Ipv4Addr::new(10, 0, 0, 1)), "the server's own");
        assert!(settings.allows(&other, Ipv4Addr::new(10, 0, 0, 51)));
    }
}
