//! Chooses the address that `bootfabric up` or an installed machine serves from, and configures it on the interface.
//!
//! Bare machines reach a node only if they and the node are in one subnet. Where this node gives addresses, that is one of the
//! fabric's subnets; next to another DHCP server it is that server's. A missing address is added; existing ones
//! are never replaced. Without IPv4, it chooses only the number of the IPv6 address.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use config::configuration::Configuration;
use ipnet::{IpNet, Ipv4Net};
use linux::interface::has_link;
use linux::mac::Mac;
use machine::network::netlink::{self, LinkIndex};
use machine::network::{ipv6, serving};
use model::event::{Event, Events};
use model::families::{Families, Prefix};
use model::node_options::{DhcpMode, NodeConfig};
use pxe::dhcp::arp::{Prober, proxy_warning};
use pxe::dhcp::driver::Sockets as DhcpSockets;
use pxe::dhcp::find_server::{ServerOffer, find_server};
use pxe::dhcp::interface::Interface;
use pxe::dhcp::pool::pick_own_address;
use pxe::dhcp::probe::FabricId;
use pxe::dhcp::{Authority, ClientKey, MemberId, Network, Stage, Subnet};

use super::remote;
use crate::serve::dhcp;
use crate::serve::site_server::SiteServer;

/// Addresses tried before giving up: on a switch with few machines the first one is free.
const MAX_TRIES: usize = 16;
/// How often the node looks for a link, and how long it does so before it says why it waits.
const LINK_POLL: Duration = Duration::from_millis(50);
const QUIET_WAIT: Duration = Duration::from_secs(2);

/// An address for the node, and why the address must be added; `None` if the interface has it already.
type Chosen = (Ipv4Net, Option<String>);

/// The address that a node has chosen.
pub(crate) struct OwnAddress {
    pub(crate) address: Ipv4Net,
    /// Whether the node has added it to the interface.
    pub(crate) is_added: bool,
    /// Whether the machines are on another network, so that the node must answer no DHCP.
    pub(crate) is_remote: bool,
}

/// The inputs for choosing the address.
pub(crate) struct AddressChooser<'a> {
    pub(crate) config: &'a NodeConfig,
    /// The fabric's configuration, if the settings are known.
    pub(crate) configuration: Option<&'a Configuration>,
    /// Whether the interface gets an IPv4 address. Otherwise the address is only the node's number.
    pub(crate) has_ipv4: bool,
    /// The addresses that an installed machine should have, the best first.
    pub(crate) preferred: Vec<Ipv4Net>,
    /// Sockets to look for a DHCP server with; `None` if DHCP is off.
    pub(crate) sockets: Option<DhcpSockets>,
    pub(crate) node: MemberId,
    pub(crate) fabric: FabricId,
    /// How often operators have asked the nodes to take over from the site's DHCP server.
    pub(crate) takeovers: u64,
    pub(crate) events: &'a Events,
    /// How long to wait for a link before probing it. Without a link, every address would seem free.
    pub(crate) link_timeout: Duration,
    /// Whether this is an operator's computer. Unlike a machine, its node runs no DHCP client to replace a guessed address.
    pub(crate) is_attended: bool,
    /// Whether this is an operator's computer that may have been started on any network.
    pub(crate) may_be_remote: bool,
}

impl AddressChooser<'_> {
    /// Chooses the address, adds it to the interface if it is missing there, and reports both.
    pub(crate) async fn choose(&self) -> anyhow::Result<OwnAddress> {
        let interface = Interface::find(&self.config.interface)?;
        let mut prober = Prober::new(&interface);
        let found = self.find(&interface, &mut prober).await;
        if let Some(device) = prober.proxy() {
            self.emit_dhcp(device.to_string(), Stage::Foreign, None, proxy_warning(device));
        }
        let (chosen, reason) = found?;
        if let Some(address) = self.remote_address(&interface, &mut prober, reason.is_some()).await? {
            return Ok(OwnAddress { address, is_added: false, is_remote: true });
        }
        let added = reason.is_some() && self.has_ipv4;
        if added {
            if self.is_attended {
                refuse_conflict(&interface.name, &[chosen.into()])?;
            }
            add_address(&interface.name, chosen)?;
        }
        if let Some(mut reason) = reason {
            if !self.has_ipv4 {
                reason.push_str("; it is only the number in its IPv6 address");
            }
            if !has_link(&self.config.interface) {
                reason.push_str("; without a link, nothing shows that it is free");
            }
            self.events.emit(Event::AddressTaken {
                address: chosen.addr(),
                prefix: chosen.prefix_len(),
                reason,
            });
        }
        Ok(OwnAddress { address: chosen, is_added: added, is_remote: false })
    }

    /// Returns the interface's present address if the machines are on another network.
    ///
    /// That applies only if the node `would_add` an address of the machines' network. Beside another DHCP server it adds none,
    /// and this function only warns: the site may have machines in several networks.
    async fn remote_address(
        &self,
        interface: &Interface,
        prober: &mut Prober<'_>,
        would_add: bool,
    ) -> anyhow::Result<Option<Ipv4Net>> {
        let Some(configuration) = self.configuration.filter(|_| self.may_be_remote && self.has_ipv4) else {
            return Ok(None);
        };
        let present = self.present(interface)?;
        let Some(node) = remote::node_behind_router(self.config, configuration, &present, prober).await?
        else {
            return Ok(None);
        };
        let name = &interface.name;
        let consequence = if would_add {
            "So this node answers no DHCP, as with `--dhcp off`. To boot machines here, add `--dhcp full`"
        } else {
            "This node boots the computers there all the same. If they are not yours, restart it with `--dhcp off`"
        };
        tracing::warn!("the node {node} is behind a router, and not on the link of {name}. {consequence}");
        Ok(present.first().copied().filter(|_| would_add))
    }

    fn emit_dhcp(&self, mac: String, stage: Stage, address: Option<Ipv4Addr>, reason: String) {
        self.events.emit(Event::Dhcp {
            mac,
            class: String::new(),
            stage: dhcp::stage_name(stage).to_owned(),
            address,
            reason: Some(reason),
        });
    }

    /// Selects the address. Tries in this order: `preferred`, `--address`, the interface's addresses, the pool.
    async fn find(&self, interface: &Interface, prober: &mut Prober<'_>) -> anyhow::Result<Chosen> {
        let present = self.present(interface)?;
        let Some(configuration) = self.configuration else {
            let address = self.config.address.or_else(|| present.first().copied());
            let address =
                address.context("no settings in the store: make a fabric with `bootfabric init`")?;
            return widened(&present, address, None);
        };
        let mut known = self.config.address.iter().chain(&self.preferred).chain(&present);
        let subnet = known.find_map(|own| configuration.subnet_of(own.addr()));
        // A router may have given the interface another address in the prefix of a subnet.
        let prefixes: Vec<_> = ipv6::addresses(&interface.name).into_iter().map(Prefix::of).collect();
        let is_on_link =
            |subnet: &&Subnet| !self.has_ipv4 && subnet.ipv6.is_some_and(|prefix| prefixes.contains(&prefix));
        let subnet = subnet.or_else(|| configuration.subnets().find(is_on_link));
        let has_own = self.config.address.is_none()
            && present.iter().any(|own| configuration.link().network.contains(own.addr()));
        let subnet = match subnet {
            Some(subnet) if !has_own => subnet,
            _ => configuration.link(),
        };
        prober.set_families(Families::new(subnet.ipv6, self.has_ipv4));
        if let Some(address) = first_free(interface, prober, &present, &self.preferred).await? {
            if present.contains(&address) {
                return Ok((address, None));
            }
            return Ok((address, Some("this machine's fixed or last address".to_owned())));
        }
        if let Some(address) = self.config.address {
            ensure!(
                self.has_ipv4 || subnet.network.contains(address.addr()),
                "the fabric has `ipv4 = false`, and {} is in none of its subnets: leave out --address",
                address.addr()
            );
            return widened(&present, address, Some(subnet.network));
        }
        if subnet.authority == Authority::Site && self.is_attended {
            let address = self.wait_for_site_address(interface, subnet.network).await?;
            return widened(
                &self.present(&Interface::find(&interface.name)?)?,
                address,
                Some(subnet.network),
            );
        }
        let offer = match subnet.authority {
            Authority::Fabric => None,
            _ => self.other_server(interface, &present, subnet.network).await?,
        };
        match pick(&present, subnet.network, self.config.dhcp, offer) {
            Some(address) => widened(&present, address, Some(subnet.network)),
            None => {
                self.wait_for_link(interface).await?;
                take_from_pool(interface, prober, &present, subnet).await
            }
        }
    }

    /// Returns the IPv4 addresses of the interface, or without IPv4 the numbers in those of IPv6.
    fn present(&self, interface: &Interface) -> anyhow::Result<Vec<Ipv4Net>> {
        let mut present = interface.addresses.clone();
        if let Some(configuration) = self.configuration.filter(|_| !self.has_ipv4) {
            let addresses = ipv6::addresses(&interface.name).into_iter();
            let numbers = addresses.filter_map(|address| configuration.number_of(address.into()));
            present = numbers.map(|number| (number, configuration.prefix_of(number))).collect();
        }
        Ok(present
            .into_iter()
            .map(|(address, prefix)| Ipv4Net::new(address, prefix))
            .collect::<Result<_, _>>()?)
    }

    /// Returns an address that the interface has from the site, if possible one in `network`.
    ///
    /// An address of the pool would have no lease, and the site's server could give it to another host.
    async fn wait_for_site_address(
        &self,
        interface: &Interface,
        network: Network,
    ) -> anyhow::Result<Ipv4Net> {
        let name = &interface.name;
        let began = Instant::now();
        let mut has_warned = false;
        loop {
            let mut present = self.present(&Interface::find(name)?)?;
            present.retain(|own| !own.addr().is_link_local());
            if let Some(address) = present.iter().find(|own| network.contains(own.addr())).or(present.first())
            {
                return Ok(*address);
            }
            ensure!(
                began.elapsed() < self.link_timeout,
                "{name} has no address, and the configuration leaves addresses to the site's DHCP server: start that \
                 server, or name a free address with --address"
            );
            if !has_warned {
                has_warned = true;
                tracing::warn!("{name} has no address; waiting up to {} s", self.link_timeout.as_secs());
            }
            tokio::time::sleep(LINK_POLL).await;
        }
    }

    /// Sets the interface up, and waits until it has a link or the time is over.
    async fn wait_for_link(&self, interface: &Interface) -> anyhow::Result<()> {
        let name = &interface.name;
        if has_link(name) {
            return Ok(());
        }
        netlink::set_up(LinkIndex(interface.index), true)
            .with_context(|| format!("cannot bring {name} up"))?;
        let began = Instant::now();
        let mut has_warned = false;
        while !has_link(name) && began.elapsed() < self.link_timeout {
            if !has_warned && began.elapsed() >= QUIET_WAIT {
                has_warned = true;
                tracing::warn!("{name} has no link; waiting up to {} s", self.link_timeout.as_secs());
            }
            tokio::time::sleep(LINK_POLL).await;
        }
        Ok(())
    }

    /// Asks the link for another DHCP server where the answer matters: the interface has an address outside of the
    /// fabric's subnet, which machines can reach only if that server gives them their addresses.
    ///
    /// If that server is silent now, an earlier offer in the network of such an address counts.
    async fn other_server(
        &self,
        interface: &Interface,
        present: &[Ipv4Net],
        network: Network,
    ) -> anyhow::Result<Option<ServerOffer>> {
        let outside = present.iter().find(|own| self.has_ipv4 && !network.contains(own.addr()));
        let (DhcpMode::Auto, Some(outside), Some(sockets)) = (self.config.dhcp, outside, &self.sockets)
        else {
            return Ok(None);
        };
        self.wait_for_link(interface).await?;
        let Self { config, takeovers, .. } = *self;
        let mac = Mac(interface.mac);
        let Some(offer) = find_server(interface, sockets, self.node, self.fabric, outside.addr()).await?
        else {
            let remembered = SiteServer::offer(&config.store, mac, takeovers);
            return Ok(remembered.filter(|offer| present.iter().any(|own| own.contains(&offer.address))));
        };
        // The DHCP service reads the saved offer when it starts, and reports that server.
        if let Err(error) = (SiteServer { mac, offer, takeovers }).write(&config.store) {
            tracing::warn!("{error:#}");
        }
        Ok(Some(offer))
    }
}

/// Returns the address of the interface to serve from; `None` if one of the fabric's pool is needed.
fn pick(
    present: &[Ipv4Net],
    network: Network,
    dhcp: DhcpMode,
    offer: Option<ServerOffer>,
) -> Option<Ipv4Net> {
    let inside = || present.iter().find(|own| network.contains(own.addr())).copied();
    match (dhcp, offer) {
        (DhcpMode::Off | DhcpMode::Proxy | DhcpMode::Proxy4011, _) => present.first().copied(),
        (DhcpMode::Auto | DhcpMode::Full, None) => inside(),
        (DhcpMode::Auto | DhcpMode::Full, Some(offer)) => pick_beside(present, offer),
    }
}

/// Returns the address of the interface to serve from beside the server that has made `offer`.
pub(super) fn pick_beside(present: &[Ipv4Net], offer: ServerOffer) -> Option<Ipv4Net> {
    let same_network = present.iter().find(|own| own.contains(&offer.address));
    same_network.or(present.first()).copied()
}

/// Returns `address` with a prefix that reaches all of the fabric's subnet, if it lies there.
fn widened(present: &[Ipv4Net], address: Ipv4Net, network: Option<Network>) -> anyhow::Result<Chosen> {
    let network = network.filter(|network| network.contains(address.addr()));
    let prefix = network.map_or(address.prefix_len(), |network| network.prefix().min(address.prefix_len()));
    let wanted = Ipv4Net::new(address.addr(), prefix)?;
    let known = present.iter().filter(|own| own.addr() == wanted.addr()).min_by_key(|own| own.prefix_len());
    let added = match known {
        Some(known) if known.prefix_len() <= prefix => return Ok((*known, None)),
        Some(known) => format!("{known} does not reach all of the fabric's subnet"),
        None => "given with --address".to_owned(),
    };
    Ok((wanted, Some(added)))
}

/// Returns the first of `addresses` that no other host uses (RFC 5227).
async fn first_free(
    interface: &Interface,
    prober: &mut Prober<'_>,
    present: &[Ipv4Net],
    addresses: &[Ipv4Net],
) -> anyhow::Result<Option<Ipv4Net>> {
    for address in addresses {
        let context = || format!("cannot probe on {}", interface.name);
        let network = Network::new(address.addr(), address.prefix_len().clamp(8, 30))?;
        if present.contains(address)
            || !prober.is_used(address.addr(), network).await.with_context(context)?
        {
            return Ok(Some(*address));
        }
        tracing::warn!("another host uses this machine's address {}", address.addr());
    }
    Ok(None)
}

/// Takes a free address of the fabric's pool, after asking the link whether another host uses it (RFC 5227).
async fn take_from_pool(
    interface: &Interface,
    prober: &mut Prober<'_>,
    present: &[Ipv4Net],
    subnet: &Subnet,
) -> anyhow::Result<Chosen> {
    let name = &interface.name;
    let own = ClientKey::ethernet(interface.mac);
    let mut taken: BTreeSet<Ipv4Addr> = BTreeSet::new();
    for _ in 0..MAX_TRIES {
        let address = pick_own_address(subnet, &own, &taken).context("no address of the pool is free")?;
        if prober.is_used(address, subnet.network).await.with_context(|| format!("cannot probe on {name}"))? {
            taken.insert(address);
            continue;
        }
        let network = subnet.network.address();
        let prefix = subnet.network.prefix();
        let address = Ipv4Net::new(address, prefix)?;
        let added = match present.first() {
            None => format!("{name} had no address"),
            Some(other) => format!(
                "{other} is outside of the fabric's subnet {network}/{prefix}, and no other DHCP server answers on {name}"
            ),
        };
        return Ok((address, Some(added)));
    }
    anyhow::bail!(
        "the first {MAX_TRIES} addresses tried on {name} are in use: is another network on this link? \
         Give the interface an address, or choose another subnet with `bootfabric init`"
    )
}

/// Refuses an interface on which the node could not serve, and addresses that would cut the computer off a network.
pub(super) fn refuse_conflict(interface: &str, added: &[IpNet]) -> anyhow::Result<()> {
    match serving::find_conflict(interface, added)? {
        Some(fault) => anyhow::bail!("{}. {}", fault.cause(), fault.remedy()),
        None => Ok(()),
    }
}

/// Adds the node's address to an interface.
fn add_address(interface: &str, address: Ipv4Net) -> anyhow::Result<()> {
    match serving::add_address(interface, address.into()) {
        Err(error) if error.is_denied() => anyhow::bail!(
            "no permission to add {address} to {interface}: run as root, or with CAP_NET_ADMIN. A container also needs \
             the host's network, as with `docker run --network host --cap-add NET_ADMIN`"
        ),
        added => added.with_context(|| format!("cannot add {address} to {interface}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machines_can_reach_the_chosen_address() {
        let network = Network::new(Ipv4Addr::new(10, 77, 0, 0), 22).unwrap();
        let cidr = |text: &str| text.parse::<Ipv4Net>().unwrap();
        let site = cidr("192.168.7.5/24");
        let fabric = cidr("10.77.0.1/22");
        let offer = |text: &str| {
            let address = text.parse().unwrap();
            Some(ServerOffer { server: Ipv4Addr::new(192, 168, 7, 1), address })
        };
        let auto = |present: &[Ipv4Net], offer| pick(present, network, DhcpMode::Auto, offer);
        assert_eq!(auto(&[site, fabric], None), Some(fabric));
        assert_eq!(auto(&[fabric, site], offer("192.168.7.99")), Some(site));
        assert_eq!(auto(&[site], offer("10.9.9.9")), Some(site));
        assert_eq!(auto(&[site], None), None, "one of the pool is taken");
        assert_eq!(auto(&[], None), None);
        assert_eq!(pick(&[site, fabric], network, DhcpMode::Full, None), Some(fabric));
        assert_eq!(pick(&[site, fabric], network, DhcpMode::Proxy, None), Some(site));
    }
}
