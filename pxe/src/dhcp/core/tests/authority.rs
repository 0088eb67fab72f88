//! Who assigns the addresses: by the configuration, and by what nodes remember.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use super::bench::{Bench, MAC, config, drain, member};
use super::site::{SITE, auto, offer_to, see};
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::{Authority, Config, Mode, Network, Subnet};
use crate::dhcp::core::{Arrival, Core, LISTEN_TIME};
use crate::dhcp::event::Stage;
use crate::dhcp::find_server::ServerOffer;
use crate::dhcp::fixtures::{self, Build, DISCOVER, REQUEST};
use crate::dhcp::lease::{Holder, LeaseRecord, LeaseState};
use crate::dhcp::packet::OptionCode;
use crate::dhcp::time::Time;

const SECOND: Duration = Duration::from_secs(1);
const OFFER: ServerOffer = ServerOffer { server: SITE, address: Ipv4Addr::new(10, 0, 0, 9) };

/// Node `n` in mode auto, on a link with this `authority`.
fn with(n: u8, authority: Authority) -> Config {
    let mut config = Config { mode: Mode::Auto, fabric: [1; 8], ..config(n) };
    config.subnets[0].authority = authority;
    config
}

/// Whether a DISCOVER gets an address within a second.
fn gets_address(bench: &mut Bench, discover: Build) -> bool {
    let mut sent = bench.broadcast(discover).sent;
    sent.extend(bench.wait(SECOND).sent);
    sent.iter().any(|(reply, ..)| !reply.yiaddr.is_unspecified())
}

fn gives_addresses(bench: &mut Bench) -> bool {
    gets_address(bench, fixtures::uefi_pxe(DISCOVER, MAC))
}

#[test]
fn no_node_offers_an_address_of_the_site_whatever_its_mode_and_whatever_operators_ask() {
    for mode in [Mode::Auto, Mode::Full] {
        let mut bench = Bench::new(Config { mode, ..with(1, Authority::Site) });
        assert!(!gives_addresses(&mut bench));
        bench.core.set_takeovers(bench.now, 1);
        bench.core.look_for_site_server(bench.now);
        bench.wait(600 * SECOND);
        assert!(!gives_addresses(&mut bench));
        assert!(!bench.broadcast(fixtures::uefi_pxe(DISCOVER, MAC)).reply().file.is_empty());
    }
}

#[test]
fn a_change_of_the_authority_takes_effect_at_once_in_both_directions() {
    let mut bench = Bench::new(Config { site_server: Some(OFFER), ..with(1, Authority::Auto) });
    for (authority, gives) in [(Authority::Site, false), (Authority::Fabric, true), (Authority::Site, false)]
    {
        bench.core.configure(bench.now, with(1, authority)).unwrap();
        assert_eq!(gives_addresses(&mut bench), gives, "{authority:?}");
    }
    assert_eq!(bench.core.site_offer(), None, "the takeover has ended the memory");
}

#[test]
fn a_server_that_still_runs_after_a_takeover_is_named_for_five_minutes() {
    let mut bench = Bench::new(with(1, Authority::Site));
    bench.choose_other(MAC, SITE);
    bench.core.configure(bench.now, with(1, Authority::Fabric)).unwrap();
    assert_eq!(bench.core.site_state(bench.now).rival, None);
    bench.choose_other(MAC, SITE);
    assert_eq!(bench.core.site_state(bench.now).rival, Some(SITE));
    bench.wait(300 * SECOND);
    assert_eq!(bench.core.site_state(bench.now).rival, None);
}

#[test]
fn a_subnet_behind_a_relay_has_its_own_authority() {
    let relay = Ipv4Addr::new(10, 0, 8, 1);
    for (near, far) in [(Authority::Site, Authority::Fabric), (Authority::Fabric, Authority::Site)] {
        let mut config = with(1, near);
        config.subnets.push(Subnet { authority: far, ..Subnet::whole(Network::new(relay, 24).unwrap()) });
        let mut bench = Bench::new(config);
        assert_eq!(gives_addresses(&mut bench), near == Authority::Fabric);
        let relayed = fixtures::uefi_pxe(DISCOVER, [2; 6]).giaddr(relay);
        let arrival = Arrival { source: SocketAddrV4::new(relay, 67), unicast: true, port: 67 };
        assert_eq!(bench.arrive(relayed, arrival).reply().yiaddr.is_unspecified(), far == Authority::Site);
    }
}

#[test]
fn a_node_that_remembers_the_server_gives_no_address_until_a_takeover() {
    let mut bench = Bench::new(Config { site_server: Some(OFFER), ..with(1, Authority::Auto) });
    bench.wait(3600 * SECOND);
    assert!(!gives_addresses(&mut bench));
    bench.core.set_takeovers(bench.now, 1);
    assert_eq!(bench.core.site_state(bench.now).takeovers, 0, "the server has not outlasted it");
    assert!(bench.wait(30 * SECOND).stages().contains(&Stage::Resumed));
    assert!(gives_addresses(&mut bench));
}

#[test]
fn a_node_that_starts_while_the_server_is_silent_learns_of_it_from_the_others() {
    let office = ServerOffer { address: Ipv4Addr::new(192, 168, 1, 9), ..OFFER };
    for (offer, takeovers, yields) in [(OFFER, 0, true), (OFFER, 1, false), (office, 0, false)] {
        let mut old = Bench::new(Config { site_server: Some(offer), ..with(1, Authority::Auto) });
        let mut core = Core::new(Config { takeovers, ..with(2, Authority::Auto) }, member(2)).unwrap();
        let probe = drain(&mut core);
        let mut new = Bench { core, now: Time::ZERO };
        old.core.handle_packet(old.now, probe.bytes(), Arrival::broadcast());
        see(&mut new, drain(&mut old.core).bytes());
        new.wait(LISTEN_TIME);
        assert_eq!(gives_addresses(&mut new), !yields, "{offer:?} after {takeovers} takeovers");
        assert_eq!(new.core.site_offer(), yields.then_some(offer));
    }
}

#[test]
fn machines_count_as_waiting_until_one_takes_an_offer_of_the_site() {
    let mut bench = Bench::new(with(1, Authority::Site));
    let waits = |bench: &mut Bench, packet: Build, seconds: u32| {
        bench.wait(seconds * SECOND);
        bench.broadcast(packet);
        bench.core.site_state(bench.now).has_waiting_clients
    };
    assert!(!waits(&mut bench, fixtures::plain(DISCOVER, [4; 6]), 0));
    assert!(!waits(&mut bench, fixtures::uefi_pxe(DISCOVER, MAC), 10), "the first was no machine");
    assert!(!waits(&mut bench, fixtures::uefi_pxe(DISCOVER, MAC), 4));
    assert!(waits(&mut bench, fixtures::uefi_pxe(DISCOVER, MAC), 8));
    assert!(!waits(
        &mut bench,
        fixtures::uefi_pxe(REQUEST, MAC).address(OptionCode::ServerIdentifier, SITE),
        0
    ));
}

#[test]
fn beside_the_site_a_dead_node_does_not_stand_for_the_next_machine_at_its_address() {
    let (mut bench, probe) = auto();
    see(&mut bench, &offer_to(&probe, OFFER.address));
    let key = ClientKey::ethernet(MAC);
    let address = Ipv4Addr::new(10, 0, 0, 11);
    bench.core.set_members(bench.now, [1, 2].map(member));
    bench.merge(&[LeaseRecord {
        holder: Holder::Client(key),
        address,
        state: LeaseState::Member,
        counter: 9,
        since: 9,
        author: member(2),
        remaining_ms: 60_000,
    }]);
    assert_eq!(bench.core.client_at(bench.now, address).map(|client| client.key), Some(key));
    bench.core.set_members(bench.now, [member(1)]);
    assert_eq!(bench.core.client_at(bench.now, address), None);
}
