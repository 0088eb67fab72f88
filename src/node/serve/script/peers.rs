//! Chooses the peers that a boot script names.

use std::net::{IpAddr, SocketAddr};

use config::configuration::Configuration;
use config::racks;
use fabric::swarm::MemberInfo;
use model::crowd::script::{MAX_SCRIPT_PEERS, choose_by_rack};
use model::families::number_in;

use crate::subjects::Member;

/// Returns the HTTP services that the script of `client` names, and how many are mates (in its `rack`).
/// `author` is the HTTP service and the rack of this node, which writes the script; `None` leaves this node out.
pub(crate) fn boot_peers(
    author: Option<(SocketAddr, &str)>,
    members: &[Member],
    (client, rack): (IpAddr, &str),
    configuration: &Configuration,
) -> (Vec<SocketAddr>, usize) {
    let number = number_in(client);
    // A node keeps the rack that it started with, and may be older than its subnet's section.
    let by_subnet = if racks::is_default(rack) { configuration.subnet_of(number) } else { None };
    let is_mate = |at: SocketAddr, own: &str| match by_subnet {
        Some(subnet) => subnet.network.contains(number_in(at.ip())),
        None => !rack.is_empty() && own == rack,
    };
    let servers = members.iter().map(|member| &member.info).filter(|info| info.boots).filter_map(|info| {
        let at = service_for_clients(info, client)?;
        Some((info.node, at, is_mate(at, &info.rack)))
    });
    choose_by_rack(author.map(|(at, own)| (at, is_mate(at, own))), &servers.collect::<Vec<_>>(), number)
}

/// Returns the HTTP service of a member in the family of `client`, if it has one there.
pub(crate) fn service_for_clients(member: &MemberInfo, client: IpAddr) -> Option<SocketAddr> {
    let address = if client.is_ipv6() { member.ipv6?.address.into() } else { member.main_address() };
    (address.is_ipv6() == client.is_ipv6()).then(|| SocketAddr::new(address, member.http_port))
}

/// Adds the `author` of a script as the last of the peers that [`boot_peers`] has chosen without it.
pub(crate) fn with_author_last(
    (mut peers, mut mates): (Vec<SocketAddr>, usize),
    author: SocketAddr,
) -> (Vec<SocketAddr>, usize) {
    if peers.len() >= MAX_SCRIPT_PEERS {
        // The last one may be the only peer in another rack.
        let dropped = MAX_SCRIPT_PEERS - 2;
        peers.remove(dropped);
        if dropped < mates {
            mates -= 1;
        }
    }
    peers.push(author);
    (peers, mates)
}

#[cfg(test)]
mod tests {
    use fabric::id::Hash;

    use super::*;
    use crate::serve::script::tests::make;

    #[test]
    fn all_nodes_rank_the_boot_servers_alike_and_clients_differ() {
        let member = |n: u8| {
            let info = fabric::swarm::MemberInfo::new("n", [10, 77, 0, n].into());
            let node = fabric::id::NodeId(Hash::of(&[n]));
            Member { info: fabric::swarm::MemberInfo { node, boots: n > 0, ..info } }
        };
        let members: Vec<_> = (0..5).map(member).collect();
        let turned: Vec<_> = (0..5).rev().map(member).collect();
        let configuration =
            Configuration::known_only(&fabric::trust::Settings::default_for_bare_switch("a")).unwrap();
        let peers = |members, client| boot_peers(None, members, (client, ""), &configuration).0;
        let mut firsts = std::collections::BTreeSet::new();
        for client in (0..100).map(|n| IpAddr::from([10, 77, 1, n])) {
            assert_eq!(peers(&members, client), peers(&turned, client));
            firsts.insert(number_in(peers(&members, client)[0].ip()).octets()[3]);
        }
        assert_eq!(firsts, [1, 2, 3, 4].into(), "node 0 boots no machine");
    }

    #[test]
    fn an_author_that_has_stepped_back_is_last_and_no_rack_mate() {
        let author = SocketAddr::new([10, 77, 0, 99].into(), 80);
        for (count, mates, expected, expected_mates) in [
            (0, 0, &[99][..], 0),
            (2, 2, &[1, 2, 99], 2),
            (5, 0, &[1, 2, 3, 5, 99], 0),
            (5, 4, &[1, 2, 3, 5, 99], 3),
        ] {
            let (peers, mates) = with_author_last((make(count).peers, mates), author);
            let peers: Vec<u8> = peers.iter().map(|peer| number_in(peer.ip()).octets()[3]).collect();
            assert_eq!((peers.as_slice(), mates), (expected, expected_mates));
        }
    }
}
