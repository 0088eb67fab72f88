//! Decides whose DHCP answers a machine follows: those of the fabric's nodes, or those of the site's own DHCP server.

use std::net::Ipv4Addr;

use config::configuration::Configuration;
use pxe::dhcp::Authority;
use pxe::dhcp::find_server::ServerOffer;
use pxe::dhcp::host::{ClientLease, Policy};

/// What the decision depends on.
pub(super) struct Situation<'a> {
    /// `None` until the node has one that it understands.
    pub(super) configuration: Option<&'a Configuration>,
    /// The machine's name in the configuration.
    pub(super) listed_as: Option<&'a str>,
    /// The machine's host name if the configuration does not list the machine.
    pub(super) provisional_name: &'a str,
    pub(super) address: Ipv4Addr,
    pub(super) client_lease: &'a ClientLease,
    /// An offer from the site's DHCP server, if this machine's node has left the addresses to that server.
    pub(super) offer: Option<ServerOffer>,
}

impl Situation<'_> {
    pub(super) fn policy(&self) -> Policy {
        let name = Some(self.listed_as.unwrap_or(self.provisional_name).to_ascii_lowercase());
        let Some(configuration) = self.configuration else { return Policy { name, ..Policy::default() } };
        let Some(subnet) = configuration.subnet_of(self.address) else {
            // Only the site can have given this address, unless the configuration has dropped the subnet.
            let authority =
                if self.client_lease.node_lease().is_some() { Authority::Auto } else { Authority::Site };
            return Policy { authority, name, ..Policy::default() };
        };
        // A home router offers addresses of another network, and must not move the machines there.
        let has_site_server = self.offer.is_some_and(|offer| subnet.network.contains(offer.address));
        let is_undecided = subnet.authority == Authority::Auto;
        Policy {
            authority: if is_undecided && has_site_server { Authority::Site } else { subnet.authority },
            keeps_fabric_network: is_undecided
                && configuration.gateway_of(self.address, self.listed_as).is_some(),
            networks: configuration.subnets().map(|subnet| subnet.network).collect(),
            name,
        }
    }
}

#[cfg(test)]
mod tests {
    use config::configuration::one_text;
    use fabric::trust::Settings;

    use super::*;

    const INSIDE: [u8; 4] = [10, 77, 0, 9];
    const OUTSIDE: [u8; 4] = [192, 168, 1, 9];

    fn policy(subnet: &str, address: [u8; 4], offered: Option<[u8; 4]>) -> (Authority, bool) {
        let text = format!("subnet.'10.77.0.0/22' = {{{subnet}}}");
        let settings = Settings::default_for_bare_switch("test");
        let configuration = Configuration::read(&one_text(&text), &settings).unwrap();
        let situation = Situation {
            configuration: Some(&configuration),
            listed_as: None,
            provisional_name: "n1",
            address: address.into(),
            client_lease: &ClientLease::default(),
            offer: offered
                .map(|offered| ServerOffer { server: [192, 0, 2, 1].into(), address: offered.into() }),
        };
        let Policy { authority, keeps_fabric_network, .. } = situation.policy();
        (authority, keeps_fabric_network)
    }

    #[test]
    fn a_decision_counts_before_an_observation_and_a_foreign_network_never() {
        for (subnet, address, offered, expected) in [
            ("", INSIDE, None, (Authority::Auto, false)),
            ("", INSIDE, Some(INSIDE), (Authority::Site, false)),
            ("", INSIDE, Some(OUTSIDE), (Authority::Auto, false)),
            ("", OUTSIDE, None, (Authority::Site, false)),
            ("routers = '10.77.0.1'", INSIDE, Some(INSIDE), (Authority::Site, true)),
            ("dhcp = 'site', routers = '10.77.0.1'", INSIDE, None, (Authority::Site, false)),
            ("dhcp = 'fabric'", INSIDE, Some(INSIDE), (Authority::Fabric, false)),
        ] {
            assert_eq!(policy(subnet, address, offered), expected, "{subnet} {address:?} {offered:?}");
        }
    }
}
