//! Decides when this node uses mDNS.
//!
//! Every node that runs mDNS answers every query by multicast. So only nodes without peers run it, and a few members on each
//! link, the *beacons*. Beacons let a node join that knows no peer's address, and let two fabrics with one trust root merge.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::Driver;
use crate::swarm::address::socket_addr;
use crate::swarm::dial::Source;
use crate::swarm::key::node_id;
use crate::swarm::mdns::{self, Found, Mdns, Mode};
use crate::swarm::member::MemberInfo;

/// Delay before mDNS changes its mode after peers came or went, which may be for a moment only.
pub(super) const MDNS_SETTLE: Duration = Duration::from_secs(3);
/// Beacons on a link: the members with the lowest ids.
const BEACONS: usize = 3;

impl Driver {
    /// Finds out whether this node is a beacon among the `live` members, which are sorted by id.
    pub(super) fn choose_beacon(&mut self, live: &[MemberInfo]) {
        if self.discovery.mdns_wanted {
            let me = &self.discovery.members.own().info;
            self.discovery.is_beacon = is_beacon(me, || netmask_of(me.address), live);
        }
    }

    /// Starts, stops or restarts mDNS, once its mode has differed from the wanted one for `MDNS_SETTLE`.
    pub(super) fn settle_mdns(&mut self, now: Instant) {
        let mode = match self.links.peers.is_empty() {
            true => Some(Mode::Eager),
            false => self.discovery.is_beacon.then_some(Mode::Calm),
        };
        if !self.discovery.mdns_wanted || self.discovery.mdns_mode == mode {
            self.timers.mdns_at = None;
            return;
        }
        if *self.timers.mdns_at.get_or_insert(now + MDNS_SETTLE) > now {
            return;
        }
        self.timers.mdns_at = None;
        self.discovery.mdns_mode = mode;
        let start =
            |mode| Mdns::start(mode, *self.swarm.local_peer_id(), self.discovery.listeners.subscribe());
        self.discovery.mdns = mode.and_then(|mode| start(mode).inspect_err(mdns::warn).ok());
    }

    pub(super) fn on_found(&mut self, found: Found, now: Instant) {
        for (peer, address) in found {
            let node = node_id(&peer);
            let Some(at) = socket_addr(&address).filter(|_| !self.links.peers.contains_key(&node)) else {
                continue;
            };
            let source = if self.discovery.members.is_live(node) { Source::News } else { Source::Unknown };
            self.discovery.members.dial().learn(at, source(node), now);
        }
    }
}

/// Whether fewer than [`BEACONS`] members on the link of `me` have a lower id. True if the `netmask` is unknown.
fn is_beacon(me: &MemberInfo, netmask: impl FnOnce() -> Option<Ipv4Addr>, live: &[MemberInfo]) -> bool {
    let before = live.iter().take_while(|member| member.node < me.node);
    if before.clone().nth(BEACONS - 1).is_none() {
        return true;
    }
    netmask().is_none_or(|mask| {
        before.filter(|member| member.address & mask == me.address & mask).nth(BEACONS - 1).is_none()
    })
}

/// Returns the netmask of the interface that has `address`.
fn netmask_of(address: Ipv4Addr) -> Option<Ipv4Addr> {
    let ip = |sockaddr: Option<nix::sys::socket::SockaddrStorage>| Some(sockaddr?.as_sockaddr_in()?.ip());
    nix::ifaddrs::getifaddrs()
        .ok()?
        .find(|interface| ip(interface.address) == Some(address))
        .and_then(|interface| ip(interface.netmask))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Hash, NodeId};

    #[test]
    fn each_link_has_three_beacons() {
        let member = |number: u8| MemberInfo {
            node: NodeId(Hash::from_bytes([number; 32])),
            ..MemberInfo::new("n", Ipv4Addr::new(10, 0, number / 10, number))
        };
        let live: Vec<_> = (0..20).map(member).collect();
        let beacons = |mask: Option<[u8; 4]>| -> Vec<u8> {
            (0..20).filter(|number| is_beacon(&member(*number), || mask.map(Into::into), &live)).collect()
        };
        assert_eq!(beacons(Some([255, 255, 0, 0])), [0, 1, 2]);
        assert_eq!(beacons(Some([255, 255, 255, 0])), [0, 1, 2, 10, 11, 12]);
        assert_eq!(beacons(None).len(), 20);
        assert_eq!(netmask_of(Ipv4Addr::LOCALHOST), Some(Ipv4Addr::new(255, 0, 0, 0)));
    }
}
