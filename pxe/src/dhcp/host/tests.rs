//! Runs the client against scripted servers, in virtual time.

use proptest::prelude::*;

use super::*;
use crate::dhcp::class::{self, ClientClass};
use crate::dhcp::fixtures::Build;
use crate::dhcp::probe;

const IDENTITY: Identity = Identity { mac: [2, 0, 0, 0, 0, 1], machine: None };
const OWN: Ipv4Addr = Ipv4Addr::new(172, 20, 8, 9);
const OTHER: Ipv4Addr = Ipv4Addr::new(172, 20, 8, 10);
const SITE: Ipv4Addr = Ipv4Addr::new(172, 20, 0, 1);
const ROGUE: Ipv4Addr = Ipv4Addr::new(192, 168, 1, 1);
const NODE: Ipv4Addr = Ipv4Addr::new(172, 20, 0, 2);
const LEASE: u64 = 3600;

/// The kinds of packets of RFC 2131 §4.3.6, as a server tells them apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sent {
    Discover,
    Select,
    Confirm,
    Renew,
    Rebind,
}

struct Bench {
    client: Client,
    now: Duration,
}

fn policy(authority: Authority) -> Policy {
    Policy { authority, ..Policy::default() }
}

impl Bench {
    fn running() -> Self {
        let mut client = Client::running(IDENTITY, 0, OWN, ClientLease::default());
        client.allow_move();
        Self { client, now: Duration::ZERO }
    }

    fn leased_by(server: Ipv4Addr) -> Self {
        let mut bench = Self::running();
        assert_eq!(bench.next(), Sent::Confirm);
        assert!(bench.answer(MessageType::Ack, server, OWN));
        bench
    }

    /// Lets the time pass until the client sends a packet.
    fn next_packet(&mut self) -> Outgoing {
        loop {
            self.now = self.now.max(self.client.deadline());
            if let Some(outgoing) = self.client.poll(self.now) {
                return outgoing;
            }
        }
    }

    /// Lets the time pass until the client sends a packet, and returns the packet's kind.
    fn next(&mut self) -> Sent {
        let outgoing = self.next_packet();
        let packet = Packet::parse(&outgoing.bytes).unwrap();
        assert_eq!(class::Client::classify(&packet).unwrap().class, ClientClass::Plain);
        assert_eq!(packet.ciaddr, outgoing.from);
        let has = |code| packet.option(code).is_some();
        match packet.message_type {
            MessageType::Discover => Sent::Discover,
            _ if has(OptionCode::ServerIdentifier) => Sent::Select,
            _ if has(OptionCode::RequestedIpAddress) => Sent::Confirm,
            _ if outgoing.to.is_broadcast() => Sent::Rebind,
            _ => Sent::Renew,
        }
    }

    fn until(&mut self, wanted: Sent) {
        assert!((0..30).any(|_| self.next() == wanted), "no {wanted:?}");
    }

    fn reply(&self, kind: MessageType, server: Ipv4Addr, address: Ipv4Addr) -> Build {
        let reply = Build::new(kind.into(), IDENTITY.mac)
            .field(0, &[BOOT_REPLY])
            .xid(self.client.transaction)
            .field(16, &address.octets())
            .address(OptionCode::ServerIdentifier, server)
            .address(OptionCode::SubnetMask, [255, 255, 0, 0].into())
            .option(OptionCode::AddressLeaseTime, &(LEASE as u32).to_be_bytes());
        if server == NODE { reply.field(90, &probe::mark([1; 8])) } else { reply }
    }

    /// Returns whether the reply has given the client a lease.
    fn receive(&mut self, reply: Build) -> bool {
        let lease = self.client.receive(self.now, &reply.end());
        lease.map(|lease| self.client.accept(lease)).is_some()
    }

    fn answer(&mut self, kind: MessageType, server: Ipv4Addr, address: Ipv4Addr) -> bool {
        self.receive(self.reply(kind, server, address))
    }

    fn refuse(&mut self, server: Ipv4Addr) {
        self.answer(MessageType::Nak, server, Ipv4Addr::UNSPECIFIED);
    }

    fn terms(&self) -> &Terms {
        &self.client.client_lease().lease.as_ref().unwrap().terms
    }
}

fn terms(options: &[(u8, &[u8])]) -> Terms {
    let mut bench = Bench::running();
    bench.next();
    let mut ack = bench.reply(MessageType::Ack, SITE, OWN);
    for (code, value) in options {
        ack = ack.option(*code, value);
    }
    assert!(bench.receive(ack));
    bench.terms().clone()
}

#[test]
fn a_bare_machine_takes_the_first_offer_of_an_address() {
    let mut bench = Bench { client: Client::new(IDENTITY, 7, None), now: Duration::ZERO };
    assert_eq!(bench.next(), Sent::Discover);
    bench.answer(MessageType::Offer, NODE, Ipv4Addr::UNSPECIFIED);
    bench.answer(MessageType::Offer, SITE, OWN);
    bench.answer(MessageType::Offer, ROGUE, OTHER);
    assert_eq!((bench.next(), bench.now), (Sent::Select, Duration::ZERO));
    assert!(!bench.answer(MessageType::Ack, ROGUE, OTHER));
    assert!(!bench.receive(bench.reply(MessageType::Ack, SITE, OWN).xid(8)));
    assert!(bench.answer(MessageType::Ack, SITE, OWN));
    assert_eq!((bench.terms().address, bench.terms().prefix), (OWN, 16));
}

#[test]
fn an_offer_that_is_refused_or_not_confirmed_is_given_up() {
    let mut bench = Bench { client: Client::new(IDENTITY, 7, None), now: Duration::ZERO };
    bench.next();
    bench.answer(MessageType::Offer, SITE, OWN);
    assert_eq!([(); 4].map(|()| bench.next()), [Sent::Select, Sent::Select, Sent::Select, Sent::Discover]);
    bench.answer(MessageType::Offer, SITE, OWN);
    bench.next();
    bench.refuse(SITE);
    assert_eq!(bench.next(), Sent::Discover);
}

#[test]
fn it_renews_at_half_of_the_lease_and_rebinds_at_seven_eighths() {
    let mut bench = Bench::leased_by(SITE);
    assert!(!bench.client.is_asking());
    assert_eq!((bench.next(), bench.now.as_secs()), (Sent::Renew, LEASE / 2));
    assert!(bench.answer(MessageType::Ack, SITE, OWN));
    let began = bench.now.as_secs();
    let sent = [(); 11].map(|()| (bench.next(), bench.now.as_secs() - began));
    let renewals = [1800, 2475, 2812, 2981, 3065, 3125].map(|at| (Sent::Renew, at));
    let rebindings = [3150, 3375, 3487, 3547].map(|at| (Sent::Rebind, at));
    assert_eq!(sent[..], [&renewals[..], &rebindings, &[(Sent::Discover, LEASE)]].concat());
}

#[test]
fn the_times_of_the_server_count_if_they_are_in_order() {
    let first_renewal = |renew: u32, rebind: u32| {
        let mut bench = Bench::running();
        bench.next();
        let ack = bench.reply(MessageType::Ack, SITE, OWN);
        bench.receive(ack.option(58, &renew.to_be_bytes()).option(59, &rebind.to_be_bytes()));
        bench.next();
        bench.now.as_secs()
    };
    assert_eq!(first_renewal(100, 200), 100);
    assert_eq!([first_renewal(0, 0), first_renewal(9000, 9001)], [LEASE / 2; 2]);
}

#[test]
fn the_address_stays_while_the_server_is_away_and_is_leased_again_when_it_returns() {
    let mut bench = Bench::leased_by(SITE);
    let mut packets = 0;
    while bench.now < Duration::from_secs(24 * LEASE) {
        bench.next();
        packets += 1;
    }
    assert!(packets < 24 * 60, "{packets}");
    assert!(!bench.client.client_lease().is_withdrawn);
    bench.until(Sent::Discover);
    bench.answer(MessageType::Offer, NODE, OTHER);
    bench.answer(MessageType::Offer, SITE, OWN);
    assert_eq!(bench.next(), Sent::Select);
    assert!(bench.answer(MessageType::Ack, SITE, OWN));
    assert_eq!(bench.next(), Sent::Renew);
}

#[test]
fn after_a_refusal_of_the_site_it_gives_up_the_address_and_takes_another() {
    let mut bench = Bench::leased_by(SITE);
    bench.next();
    let refused_at = bench.now;
    bench.refuse(SITE);
    assert_eq!((bench.next(), bench.now), (Sent::Discover, refused_at + REFUSAL_WAIT + WITHDRAWAL_WAIT));
    assert!(bench.client.client_lease().is_withdrawn);
    assert_eq!(bench.next(), Sent::Discover);

    bench.answer(MessageType::Offer, SITE, OTHER);
    bench.next();
    let lease = bench.client.receive(bench.now, &bench.reply(MessageType::Ack, SITE, OTHER).end()).unwrap();
    let decline = Packet::parse(&bench.client.decline(bench.now, &lease).bytes).unwrap();
    assert_eq!(decline.message_type, MessageType::Decline);
    assert_eq!(decline.address_option(OptionCode::RequestedIpAddress), Some(OTHER));

    assert_eq!(bench.next(), Sent::Discover);
    bench.answer(MessageType::Offer, SITE, OTHER);
    bench.next();
    assert!(bench.answer(MessageType::Ack, SITE, OTHER));
    assert_eq!((bench.terms().address, bench.client.client_lease().is_withdrawn), (OTHER, false));
}

#[test]
fn only_a_site_moves_a_machine_and_only_one_that_it_has_leased_to() {
    let mut booting = Bench::leased_by(SITE);
    booting.client.may_change_address = false;
    let cases = [
        (Bench::leased_by(NODE), ROGUE),
        (Bench::leased_by(NODE), NODE),
        (Bench::leased_by(SITE), NODE),
        (Bench::running(), SITE),
        (booting, SITE),
    ];
    for (mut bench, server) in cases {
        for _ in 0..100 {
            match bench.next() {
                Sent::Discover => _ = bench.answer(MessageType::Offer, server, OTHER),
                Sent::Select if bench.client.offer.unwrap().address != OWN => panic!("{server} moves it"),
                _ => bench.refuse(server),
            }
        }
        let client_lease = bench.client.client_lease();
        assert_eq!((client_lease.refused_by, client_lease.is_withdrawn), (Some(server), false));
        assert!(bench.now > Duration::from_mins(80), "it floods the link");
        bench.until(Sent::Confirm);
        assert!(bench.answer(MessageType::Ack, server, OWN));
        assert_eq!(bench.client.client_lease().refused_by, None);
    }
}

#[test]
fn after_a_link_has_dropped_it_confirms_and_an_ack_overrules_a_refusal() {
    let mut bench = Bench::leased_by(SITE);
    bench.client.link_returned();
    assert_eq!((bench.next(), bench.now), (Sent::Confirm, Duration::ZERO));
    bench.until(Sent::Discover);
    bench.answer(MessageType::Offer, ROGUE, OTHER);
    assert_eq!(bench.next(), Sent::Confirm, "its lease is valid");
    bench.refuse(ROGUE);
    assert!(bench.answer(MessageType::Ack, SITE, OWN));
    assert_eq!((bench.next(), bench.client.client_lease().refused_by), (Sent::Renew, None));
}

#[test]
fn a_server_that_offers_another_address_is_asked_for_the_present_one_first() {
    for mut bench in [Bench::running(), Bench::leased_by(SITE)] {
        bench.until(Sent::Discover);
        bench.answer(MessageType::Offer, SITE, OTHER);
        assert_eq!(bench.next(), Sent::Select);
        assert!(!bench.answer(MessageType::Ack, SITE, OTHER));
        assert!(bench.answer(MessageType::Ack, SITE, OWN));
    }
    let mut bench = Bench::leased_by(SITE);
    bench.until(Sent::Discover);
    bench.answer(MessageType::Offer, SITE, OTHER);
    bench.next();
    bench.refuse(SITE);
    assert_eq!((bench.next(), bench.client.client_lease().is_withdrawn), (Sent::Discover, true));
}

#[test]
fn an_address_that_the_server_did_not_offer_is_confirmed_at_once() {
    let mut bench = Bench::leased_by(SITE);
    bench.until(Sent::Discover);
    bench.answer(MessageType::Offer, SITE, OTHER);
    bench.next();
    assert!(bench.answer(MessageType::Ack, SITE, OWN));
    let granted = bench.now;
    assert_eq!((bench.next(), bench.now), (Sent::Confirm, granted));
    assert!(bench.answer(MessageType::Ack, SITE, OWN));
    assert_eq!(bench.next(), Sent::Renew);
}

#[test]
fn a_stranger_ends_a_valid_lease_only_on_a_link_where_its_server_stays_silent() {
    let mut bench = Bench::leased_by(SITE);
    while bench.next() != Sent::Discover {
        bench.refuse(ROGUE);
    }
    assert_eq!((bench.now.as_secs(), bench.client.client_lease().is_withdrawn), (LEASE, false));
    let mut bench = Bench::leased_by(SITE);
    bench.client.link_returned();
    while bench.next() == Sent::Confirm {
        bench.refuse(ROGUE);
    }
    assert!(bench.client.client_lease().is_withdrawn);
    assert!((25..60).contains(&bench.now.as_secs()), "{:?}", bench.now);
}

#[test]
fn a_successor_continues_with_the_times_of_the_lease() {
    let client_lease = Bench::leased_by(SITE).client.client_lease().clone();
    let mut next =
        Bench { client: Client::running(IDENTITY, 9, OWN, client_lease), now: Duration::from_secs(9) };
    assert_eq!((next.next(), next.now.as_secs()), (Sent::Renew, LEASE / 2));
}

#[test]
fn a_site_changes_the_router_of_a_running_machine_and_a_node_does_not() {
    for (server, expected) in [(SITE, Some(OTHER)), (NODE, None)] {
        let mut bench = Bench::leased_by(server);
        bench.next();
        bench.receive(bench.reply(MessageType::Ack, server, OWN).address(OptionCode::Router, OTHER));
        assert_eq!(bench.terms().router(), expected);
    }
}

#[test]
fn a_loaders_address_is_given_up_if_the_site_refuses_it() {
    let mut bench =
        Bench { client: Client::running(IDENTITY, 0, OWN, ClientLease::default()), now: Duration::ZERO };
    bench.client.set_policy(policy(Authority::Site));
    // The first stage cannot move.
    while bench.now.as_secs() < 100 {
        bench.next();
        bench.refuse(SITE);
    }
    assert!(!bench.client.client_lease().is_withdrawn);
    let began = bench.now;
    bench.client.allow_move();
    while !bench.client.client_lease().is_withdrawn {
        match bench.next() {
            Sent::Discover => _ = bench.answer(MessageType::Offer, SITE, OTHER),
            _ => bench.refuse(SITE),
        }
    }
    assert!(bench.now - began < Duration::from_secs(5), "{:?}", bench.now - began);
}

/// Returns a machine that waits for the site's server, in the network of [`SITE`].
fn guest() -> Bench {
    let mut bench = Bench::running();
    let networks = vec![Network::new(SITE, 16).unwrap()];
    bench.client.set_policy(Policy { networks, ..policy(Authority::Site) });
    bench
}

#[test]
fn a_home_router_does_not_move_a_machine_that_waits_for_the_site() {
    let mut bench = guest();
    for _ in 0..50 {
        match bench.next() {
            Sent::Discover => _ = bench.answer(MessageType::Offer, ROGUE, Ipv4Addr::new(192, 168, 1, 9)),
            Sent::Confirm => bench.refuse(ROGUE),
            other => panic!("{other:?}"),
        }
    }
    assert!(!bench.client.client_lease().is_withdrawn);
}

#[test]
fn a_site_that_does_not_know_the_machine_yet_takes_its_address_only_if_it_does_not_offer_it() {
    for offers in [true, false] {
        let mut bench = guest();
        assert_eq!(bench.next(), Sent::Confirm);
        bench.refuse(SITE);
        assert_eq!((bench.next(), bench.client.client_lease().is_withdrawn), (Sent::Discover, false));
        if offers {
            bench.answer(MessageType::Offer, SITE, OWN);
            assert_eq!(bench.next(), Sent::Select);
            assert!(bench.answer(MessageType::Ack, SITE, OWN));
        } else {
            assert_eq!(bench.next(), Sent::Confirm);
            bench.refuse(SITE);
        }
        bench.next();
        assert_eq!(bench.client.client_lease().is_withdrawn, !offers);
    }
}

#[test]
fn after_a_takeover_a_machine_asks_the_nodes_at_once() {
    let mut bench = Bench::leased_by(SITE);
    bench.client.set_policy(policy(Authority::Fabric));
    assert_eq!((bench.next(), bench.now), (Sent::Confirm, Duration::ZERO));
    assert!(bench.answer(MessageType::Ack, NODE, OWN));
}

#[test]
fn another_server_changes_nothing_while_a_nodes_lease_lasts() {
    for authority in [Authority::Auto, Authority::Fabric] {
        let mut bench = Bench::leased_by(NODE);
        bench.client.set_policy(policy(authority));
        bench.client.link_returned();
        while bench.now.as_secs() < LEASE - 100 {
            bench.next();
            bench.answer(MessageType::Offer, ROGUE, OWN);
            assert!(!bench.answer(MessageType::Ack, ROGUE, OWN), "{authority:?}");
        }
        assert!(bench.answer(MessageType::Ack, NODE, OWN));
    }
}

#[test]
fn when_the_nodes_yield_a_machine_asks_the_site_at_once_and_keeps_only_configured_routes() {
    for (keeps_fabric_network, router) in [(false, SITE), (true, NODE)] {
        let mut bench = Bench::running();
        bench.next();
        bench.receive(bench.reply(MessageType::Ack, NODE, OWN).address(OptionCode::Router, NODE));
        bench.client.set_policy(Policy { keeps_fabric_network, ..policy(Authority::Site) });
        assert_eq!((bench.next(), bench.now), (Sent::Discover, Duration::ZERO));
        assert!(!bench.answer(MessageType::Ack, NODE, OWN));
        bench.answer(MessageType::Offer, SITE, OWN);
        for expected in [Sent::Select, Sent::Renew] {
            assert_eq!(bench.next(), expected);
            let ack = bench.reply(MessageType::Ack, SITE, OWN).address(OptionCode::Router, SITE);
            assert!(bench.receive(ack.address(OptionCode::DomainNameServer, SITE)));
            assert_eq!(bench.terms().router(), Some(router));
            assert_eq!(bench.terms().name_servers.is_empty(), keeps_fabric_network);
        }
    }
}

#[test]
fn a_machine_that_waits_asks_at_once_when_the_server_appears() {
    let mut bench = Bench::running();
    bench.client.set_policy(policy(Authority::Site));
    while bench.now.as_secs() < 300 {
        bench.next();
    }
    let before = bench.now;
    bench.client.site_server_appeared();
    assert_eq!((bench.next(), bench.now), (Sent::Discover, before));
}

#[test]
fn requests_have_the_host_name_and_the_seconds_since_the_first() {
    let mut bench = Bench::leased_by(SITE);
    bench.client.set_policy(Policy { name: Some("gpu01".into()), ..Policy::default() });
    let seconds = |bench: &mut Bench| {
        let bytes = bench.next_packet().bytes;
        assert_eq!(Packet::parse(&bytes).unwrap().option(OptionCode::Hostname), Some(&b"gpu01"[..]));
        u16::from_be_bytes([bytes[8], bytes[9]])
    };
    assert_eq!([seconds(&mut bench), seconds(&mut bench)], [0, 675]);
    bench.until(Sent::Discover);
    bench.now += Duration::from_secs(3);
    bench.answer(MessageType::Offer, SITE, OWN);
    assert_eq!(seconds(&mut bench), 1800, "as in its DISCOVER");
    assert!(bench.answer(MessageType::Ack, SITE, OWN));
    assert_eq!(seconds(&mut bench), 0);
}

#[test]
fn the_mtu_time_servers_and_static_routes_are_read() {
    let routes: (u8, &[u8]) =
        (33, &[10, 0, 0, 0, 172, 20, 0, 7, 192, 0, 2, 9, 172, 20, 0, 7, 0, 0, 0, 0, 172, 20, 0, 7]);
    let read = terms(&[(26, &9000_u16.to_be_bytes()), (42, &[172, 20, 0, 1]), routes]);
    assert_eq!((read.mtu, read.time_servers), (Some(9000), vec![SITE]));
    assert_eq!(read.routes.iter().map(|route| route.prefix).collect::<Vec<_>>(), [8, 32]);
    assert_eq!(terms(&[routes, (121, &[0, 172, 20, 0, 1])]).routes.len(), 1);
    assert_eq!(terms(&[(26, &576_u16.to_be_bytes())]).mtu, None);
}

#[test]
fn classless_routes_replace_the_router() {
    let router: (u8, &[u8]) = (3, &[172, 20, 0, 1, 172, 20, 0, 2]);
    assert_eq!(terms(&[router]).router(), Some(SITE));
    assert_eq!(terms(&[router, (121, &[33, 1, 2, 3, 4, 5, 6, 7, 8, 9])]).router(), Some(SITE));
    assert_eq!(terms(&[(3, &[172, 20, 255, 255])]).routes, []);
    let classless = terms(&[router, (121, &[9, 10, 255, 172, 20, 0, 7, 24, 192, 0, 2, 0, 0, 0, 0])]);
    let routed = Route { network: [10, 128, 0, 0].into(), prefix: 9, via: Some([172, 20, 0, 7].into()) };
    let on_link = Route { network: [192, 0, 2, 0].into(), prefix: 24, via: None };
    assert_eq!(classless.routes, [routed, on_link]);
}

#[test]
fn search_domains_are_decompressed_and_stay_single_words() {
    let list: &[u8] = b"\x03lab\x07example\x00\x03a\nb\x00\x06campus\xc0\x04\x01x\xc0\x1b";
    assert_eq!(terms(&[(15, b"ignored"), (119, list)]).search, ["lab.example", "campus.example"]);
    assert_eq!(terms(&[(15, b"a.example. b\nnameserver c\0")]).search, ["a.example", "c"]);
    assert_eq!(terms(&[(12, b"n1 bootfabric.shell=yes")]).name, None);
}

proptest! {
    #[test]
    fn no_option_can_panic_the_client_or_add_a_word(
        options in prop::collection::vec(
            (prop::sample::select(vec![3, 6, 12, 15, 26, 33, 42, 58, 59, 119, 121]), prop::collection::vec(any::<u8>(), 0..40)),
            0..6,
        ),
    ) {
        let options: Vec<(u8, &[u8])> = options.iter().map(|(code, value)| (*code, &value[..])).collect();
        let terms = terms(&options);
        prop_assert!(terms.routes.iter().all(|route| route.prefix <= 32));
        prop_assert!(terms.search.iter().all(|name| name.bytes().all(|byte| byte.is_ascii_graphic())));
    }
}
