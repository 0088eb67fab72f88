//! Notices when `up` serves from the wrong address, because the site's DHCP server has answered only after the start.
//!
//! The site's machines cannot reach an address of the fabric's subnet. The node then starts again from the address that
//! it would have [chosen](super::own_address) beside that server.

use std::sync::Arc;

use ipnet::Ipv4Net;
use pxe::dhcp::find_server::ServerOffer;
use pxe::dhcp::interface::Interface;

use super::own_address::pick_beside;
use crate::poll::next_poll;
use crate::serve::dhcp_steps::DhcpSteps;
use crate::subjects::{Link, Member, Options, Reader, Services};

/// Watches a node that has chosen its address itself.
pub(super) struct SiteAddress {
    pub(super) options: Arc<Options>,
    /// The steps in which the DHCP service yields to another server.
    pub(super) yields: DhcpSteps,
    pub(super) link: Reader<Link>,
    pub(super) members: Reader<Arc<[Member]>>,
    pub(super) services: Reader<Services>,
    pub(super) has_warned: bool,
}

impl SiteAddress {
    /// Waits until another address of the interface serves the site better. Cancel safe.
    pub(super) async fn better(&mut self) -> Ipv4Net {
        loop {
            if let Some(address) = self.check().await {
                return address;
            }
            tokio::select! {
                _ = self.yields.next() => {}
                // The interface may get the site's address later, and members may leave.
                () = next_poll() => {}
            }
        }
    }

    /// Returns a better address, unless other members are in the node's present subnet. Warns once if the node must stay.
    async fn check(&mut self) -> Option<Ipv4Net> {
        let own = self.options.address;
        let offer = self.services.get().dhcp?.handle.site_offer().await.ok()??;
        let name = self.link.get().name;
        let interface = Interface::find(&name).ok()?;
        let added = self.options.config(&name).added_address;
        let all =
            interface.addresses.iter().filter_map(|&(address, prefix)| Ipv4Net::new(address, prefix).ok());
        let given: Vec<_> = all.filter(|address| Some(*address) != added).collect();
        let better = better_address(own, &given, offer);
        let is_needed = self.members.get().iter().any(|member| own.contains(&member.info.address));
        if better.is_some() && !is_needed {
            return better;
        }
        if !own.contains(&offer.address) && !self.has_warned {
            self.has_warned = true;
            let remedy = match better {
                Some(better) => format!("It moves to {better} when no other node is left in its subnet"),
                None => format!("Give {name} an address in that server's network"),
            };
            tracing::warn!(
                "machines that get their address from {} may not reach this node at {}. {remedy}",
                offer.server,
                own.addr()
            );
        }
        None
    }
}

/// Returns the address to move to from `own`. `given` are those of the interface that the node has not added.
fn better_address(own: Ipv4Net, given: &[Ipv4Net], offer: ServerOffer) -> Option<Ipv4Net> {
    let best = pick_beside(given, offer).filter(|best| best.addr() != own.addr())?;
    let is_better = best.contains(&offer.address) || !given.contains(&own);
    (is_better && !own.contains(&offer.address)).then_some(best)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_moves_only_if_the_sites_machines_gain_by_it() {
        let own: Ipv4Net = "10.9.0.7/22".parse().unwrap();
        let site: Ipv4Net = "172.20.8.2/16".parse().unwrap();
        let better = |given: &[Ipv4Net], offered: [u8; 4]| {
            better_address(own, given, ServerOffer { server: [192, 0, 2, 1].into(), address: offered.into() })
        };
        assert_eq!(better(&[site], [172, 20, 1, 1]), Some(site));
        assert_eq!(better(&[own, site], [172, 20, 1, 1]), Some(site));
        assert_eq!(better(&[site], [198, 51, 100, 1]), Some(site), "no router knows an added address");
        assert_eq!(better(&[site, own], [198, 51, 100, 1]), None);
        assert_eq!(better(&[site], [10, 9, 1, 1]), None);
        assert_eq!(better(&[], [172, 20, 1, 1]), None);
    }
}
