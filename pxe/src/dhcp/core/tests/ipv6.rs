//! DHCPv6 and advertisements. `dhcproto` decodes the replies.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::time::Duration;

use dhcproto::v6::{self, Decodable, DhcpOption, OptionCode, Status};

use super::bench::{Bench, MAC, config, drain, member};
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::{Config, Mode, Network, Overrides, Reservation, Subnet};
use crate::dhcp::core::Core;
use crate::dhcp::event::{BootEvent, Stage};
use crate::dhcp::fixtures;
use crate::dhcp::host::Identity;
use crate::dhcp::lease::LeaseRecord;
use crate::dhcp::time::Time;
use crate::dhcp::v6::client::{Client, Outcome};
use crate::dhcp::v6::tests::Build;
use crate::dhcp::v6::{LINK_SERVERS, MessageType, Outgoing, server_id};
use crate::ipv6::packet::{self, Packet, Target, link_local};
use crate::ipv6::{Families, Prefix};
use crate::ra::Solicitation;

const SECOND: Duration = Duration::from_secs(1);

fn prefix() -> Prefix {
    "2001:db8:a::/64".parse().unwrap()
}

fn far_prefix() -> Prefix {
    "2001:db8:b::/64".parse().unwrap()
}

/// Node `n` with both families, and a second subnet behind a relay.
fn both(n: u8) -> Config {
    let mut config = Config { families: Families::Both(prefix()), ..config(n) };
    config.subnets[0].ipv6 = Some(prefix());
    let far = Network::new([10, 0, 8, 0].into(), 22).unwrap();
    config.subnets.push(Subnet { ipv6: Some(far_prefix()), ..Subnet::whole(far) });
    config
}

fn only(n: u8) -> Config {
    Config { families: Families::Ipv6(prefix()), mode: Mode::Auto, ..both(n) }
}

fn start(config: Config) -> Bench {
    let mut bench = Bench::new(config);
    while bench.core.poll_ipv6().is_some() {}
    bench
}

/// What a core did after one input.
#[derive(Default)]
struct Sent {
    messages: Vec<Vec<u8>>,
    /// Router advertisements, each with its receiver.
    advertisements: Vec<([u8; 6], Vec<u8>)>,
    events: Vec<BootEvent>,
    records: Vec<LeaseRecord>,
}

fn sent(core: &mut Core) -> Sent {
    let done = drain(core);
    assert!(done.is_silent(), "a packet of IPv4");
    let mut sent = Sent { events: done.events, records: done.records, ..Sent::default() };
    while let Some(outgoing) = core.poll_ipv6() {
        match outgoing {
            Outgoing::Relay { message, .. } => sent.messages.push(message),
            Outgoing::Link(frame) => match Packet::parse(&frame.packet).unwrap().datagram(546) {
                Some(message) => sent.messages.push(message.to_vec()),
                None => sent.advertisements.push((frame.to, frame.packet[40..].to_vec())),
            },
        }
    }
    sent
}

fn on_link(bench: &mut Bench, mac: [u8; 6], message: &[u8]) -> Sent {
    let frame = packet::datagram(mac, LINK_SERVERS, [546, 547], message);
    bench.core.handle_ipv6_frame(bench.now, &frame.packet, mac);
    sent(&mut bench.core)
}

fn from_relay(bench: &mut Bench, build: &Build) -> Sent {
    let relay = SocketAddrV6::new("2001:db8:a::1".parse().unwrap(), 547, 0, 0);
    bench.core.handle_relayed_ipv6(bench.now, &build.0, relay);
    sent(&mut bench.core)
}

fn after(bench: &mut Bench, time: Duration) -> Sent {
    bench.now = bench.now + time;
    bench.core.handle_timeout(bench.now);
    sent(&mut bench.core)
}

impl Sent {
    fn reply(&self) -> v6::Message {
        assert_eq!(self.messages.len(), 1, "one reply");
        v6::Message::from_bytes(&self.messages[0]).unwrap()
    }

    fn reason(&self, stage: Stage) -> &str {
        self.events
            .iter()
            .find(|event| event.stage == stage)
            .and_then(|event| event.reason.as_deref())
            .unwrap()
    }
}

fn in_association(reply: &v6::Message, code: OptionCode) -> Option<&DhcpOption> {
    let Some(DhcpOption::IANA(association)) = reply.opts().get(OptionCode::IANA) else { panic!("{reply:?}") };
    association.opts.get(code)
}

fn address(reply: &v6::Message) -> Ipv6Addr {
    let Some(DhcpOption::IAAddr(lease)) = in_association(reply, OptionCode::IAAddr) else {
        panic!("{reply:?}")
    };
    assert!(lease.valid_life > 0);
    lease.addr
}

fn contains(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}

fn solicit() -> Build {
    Build::firmware(MessageType::Solicit, false).wanting(None)
}

fn request(address: Ipv6Addr) -> Build {
    let build = Build::firmware(MessageType::Request, false).wanting(Some(address));
    build.option(OptionCode::ServerId, &server_id([0; 8]))
}

#[test]
fn h8_firmware_and_ipxe_get_the_number_that_ipv4_gives_and_their_files() {
    let mut bench = start(both(1));
    let offered = on_link(&mut bench, MAC, &solicit().0);
    let offer = offered.reply();
    assert_eq!(offer.msg_type(), MessageType::Advertise);
    assert_eq!(offer.opts().get(OptionCode::Preference), Some(&DhcpOption::Preference(255)));
    assert!(contains(&offered.messages[0], "tftp://[2001:db8:a::a00:1]/snponly.efi"));
    let own = address(&offer);
    let leased = on_link(&mut bench, MAC, &request(own).0);
    assert_eq!((leased.reply().msg_type(), address(&leased.reply())), (MessageType::Reply, own));
    assert_eq!(leased.reason(Stage::Ack), format!("over IPv6, as {own}"));

    let release = Build::plain(MessageType::Release, MAC).option(OptionCode::ServerId, &server_id([0; 8]));
    let released = on_link(&mut bench, MAC, &release.wanting(Some(own)).0);
    assert!(released.reply().opts().get(OptionCode::StatusCode).is_some() && released.records.is_empty());
    let ipxe = on_link(&mut bench, MAC, &Build::ipxe(MessageType::Solicit).wanting(None).0);
    assert_eq!(address(&ipxe.reply()), own);
    assert!(contains(&ipxe.messages[0], "http://[2001:db8:a::a00:1]/boot.ipxe"));
    assert_eq!(Some(bench.broadcast(fixtures::plain(1, MAC)).reply().yiaddr), prefix().number_of(own));

    let http = on_link(&mut bench, [2; 6], &Build::firmware(MessageType::Solicit, true).wanting(None).0);
    assert!(contains(&http.messages[0], "http://[2001:db8:a::a00:1]/snponly.efi"));
    assert!(contains(&http.messages[0], "HTTPClient"));
}

#[test]
fn another_client_is_refused_an_address_that_is_taken() {
    let mut bench = start(both(1));
    let own = address(&on_link(&mut bench, MAC, &solicit().0).reply());
    on_link(&mut bench, MAC, &request(own).0);
    let refusal = on_link(&mut bench, [2; 6], &request(own).0).reply();
    let Some(DhcpOption::StatusCode(code)) = in_association(&refusal, OptionCode::StatusCode) else {
        panic!()
    };
    assert_eq!((code.status, in_association(&refusal, OptionCode::IAAddr)), (Status::NoAddrsAvail, None));
}

#[test]
fn other_hosts_get_no_address_and_no_advertisement() {
    for config in [both(1), only(1)] {
        let mut bench = start(config);
        let ignored = on_link(&mut bench, MAC, &Build::plain(MessageType::Solicit, MAC).wanting(None).0);
        assert!(
            ignored.messages.is_empty() && ignored.advertisements.is_empty() && ignored.events.is_empty()
        );
        assert_eq!(bench.core.advertisement(bench.now, MAC, Solicitation { source: link_local(MAC) }), None);
    }
}

#[test]
fn without_a_prefix_a_node_sends_no_ipv6() {
    let mut bench = Bench::full();
    let ignored = on_link(&mut bench, MAC, &solicit().0);
    assert!(ignored.messages.is_empty() && ignored.advertisements.is_empty() && ignored.events.is_empty());
}

#[test]
fn only_firmware_takes_a_node_for_a_router_and_nobody_makes_an_address() {
    // Flags, router lifetime, and the flags of the prefix.
    let fields = |message: &[u8]| (message[5], message[7], message[27]);
    let mut bench = start(both(1));
    let offered = on_link(&mut bench, MAC, &solicit().0);
    let [(to, message)] = offered.advertisements.as_slice() else { panic!() };
    assert_eq!((*to, fields(message)), (MAC, (0, 30, 0x80)));
    for source in [link_local(MAC), Ipv6Addr::UNSPECIFIED] {
        let answer = bench.core.advertisement(bench.now, MAC, Solicitation { source }).unwrap();
        assert_eq!((answer.to, fields(&answer.packet[40..])), (MAC, (0x80, 0, 0x80)));
    }
}

/// Lets a router advertise itself with these `flags` for so many `seconds`, and an on-link prefix.
fn advertise(bench: &mut Bench, flags: u8, seconds: u8, on_link: Prefix) -> Sent {
    let mut message = vec![134, 0, 0, 0, 64, flags, 0, seconds];
    message.resize(16, 0);
    message.extend([3, 4, 64, 0x80, 0, 0, 9, 9, 0, 0, 9, 9, 0, 0, 0, 0]);
    message.extend(on_link.network().addr().octets());
    let frame = packet::discovery([4; 6], Target::group("ff02::1".parse().unwrap()), message);
    bench.core.handle_ipv6_frame(bench.now, &frame.packet, [4; 6]);
    sent(&mut bench.core)
}

/// Sends what iPXE does until it gives up. Returns which of its five solicitations the node answers.
fn solicit_as_ipxe(bench: &mut Bench) -> Vec<bool> {
    after(bench, 10 * SECOND);
    let mut answers = Vec::new();
    for (millis, asks_ipv4) in [(0, true), (125, false), (250, false), (500, false), (1000, true)] {
        bench.wait(Duration::from_millis(millis));
        if asks_ipv4 {
            bench.broadcast(fixtures::uefi_ipxe(1, MAC));
        }
        answers.push(bench.core.answers_solicitation(bench.now, MAC));
    }
    answers
}

#[test]
fn a_router_without_the_flag_or_the_prefix_is_named_once_and_the_node_answers_in_its_place() {
    for (flags, on_link, why) in [
        (0x40, prefix(), "(04:04:04:04:04:04) advertises without"),
        (0x80, far_prefix(), "does not advertise 2001:db8:a::/64"),
    ] {
        let mut bench = start(only(1));
        assert!(advertise(&mut bench, flags, 200, on_link).reason(Stage::Foreign).contains(why));
        assert!(advertise(&mut bench, flags, 200, on_link).events.is_empty());
        assert_eq!(solicit_as_ipxe(&mut bench), [true; 5]);
    }
}

#[test]
fn a_good_router_answers_first_and_the_node_before_ipxe_gives_up() {
    let mut bench = start(only(1));
    assert!(advertise(&mut bench, 0x80, 200, prefix()).events.is_empty());
    assert!(on_link(&mut bench, MAC, &solicit().0).advertisements.is_empty());
    for _ in 0..2 {
        assert_eq!(solicit_as_ipxe(&mut bench), [false, false, false, false, true]);
    }
    advertise(&mut bench, 0x80, 0, prefix());
    assert_eq!(solicit_as_ipxe(&mut bench), [true; 5], "the router has stopped");
}

#[test]
fn only_ipxe_with_an_ipv6_lease_gets_a_placeholder_and_that_has_nothing_but_an_address() {
    use dhcproto::v4::OptionCode as V4;
    let mut bench = start(only(1));
    assert!(bench.broadcast(fixtures::uefi_ipxe(1, MAC)).is_silent());
    let own = address(&on_link(&mut bench, MAC, &solicit().0).reply());
    on_link(&mut bench, MAC, &request(own).0);
    for other in [fixtures::uefi_ipxe(1, [2; 6]), fixtures::uefi_pxe(1, MAC), fixtures::plain(1, MAC)] {
        assert!(bench.broadcast(other).is_silent());
    }
    let offered = bench.broadcast(fixtures::uefi_ipxe(1, MAC));
    let placeholder = offered.reply().yiaddr;
    let acked = bench.broadcast(super::bench::select(fixtures::uefi_ipxe(3, MAC), placeholder));
    for done in [offered, acked] {
        let reply = done.reply();
        assert!(reply.yiaddr == placeholder && placeholder.is_link_local() && reply.file.is_empty());
        assert_eq!([V4::SubnetMask, V4::Router].map(|code| reply.option(code)), [None; 2]);
        assert_eq!(reply.option(175.into()), Some(&[176, 1, 1][..]));
        assert!(done.records.is_empty());
    }
}

#[test]
fn without_ipv4_the_installer_of_a_machine_gets_its_address() {
    let plain = Build::plain(MessageType::Solicit, MAC).wanting(None);
    for (config, is_answered) in [(both(1), false), (only(1), true)] {
        let mut bench = start(config);
        let own = address(&on_link(&mut bench, MAC, &solicit().0).reply());
        on_link(&mut bench, MAC, &request(own).0);
        let answered = on_link(&mut bench, MAC, &plain.0);
        assert_eq!(answered.messages.len(), usize::from(is_answered));
        assert!(!is_answered || address(&answered.reply()) == own && answered.advertisements.len() == 1);
    }
}

#[test]
fn behind_a_guard_the_record_of_an_untrusted_node_does_not_silence_a_repeated_request() {
    let mut nodes: Vec<Bench> = (1..=2)
        .map(|n| {
            let mut core = Core::new(both(n), member(n)).unwrap();
            core.set_members(Time::ZERO, [1, 2].map(member));
            sent(&mut core);
            Bench { core, now: Time::ZERO }
        })
        .collect();
    nodes.sort_by_key(|bench| {
        bench.core.rank_in(bench.core.settings.subnets.first(), &ClientKey::ethernet(MAC))
    });
    let [untrusted, trusted] = nodes.as_mut_slice() else { panic!() };
    let own = address(&on_link(untrusted, MAC, &solicit().0).reply());
    for (hundredths, answers) in [(0_u16, 0), (300, 1)] {
        after(untrusted, 3 * SECOND);
        after(trusted, 3 * SECOND);
        let message = request(own).option(OptionCode::ElapsedTime, &hundredths.to_be_bytes());
        on_link(trusted, MAC, &message.0);
        let records = on_link(untrusted, MAC, &message.0).records;
        assert!(!records.is_empty());
        trusted.merge(&records);
        let standby = after(trusted, SECOND);
        assert_eq!((standby.messages.len(), standby.records.len()), (answers, 0));
    }
}

#[test]
fn a_relay_selects_the_subnet_and_anything_may_show_the_hardware_address() {
    let link = far_prefix().address([10, 0, 8, 1].into());
    let random: Ipv6Addr = "fe80::1:2:3:4".parse().unwrap();
    let with_duid = Build::plain(MessageType::Solicit, MAC).option(OptionCode::ClientArchType, &[0, 7]);
    for build in [
        solicit()
            .relayed(link, random)
            .option(OptionCode::ClientLinklayerAddr, &[&[0, 1], &MAC[..]].concat()),
        solicit().relayed(link, link_local(MAC)),
        with_duid.wanting(None).relayed(link, random),
        // A switch has relayed it to the router.
        solicit().relayed(Ipv6Addr::UNSPECIFIED, link_local(MAC)).relayed(link, random),
    ] {
        let mut bench = start(both(1));
        let answered = from_relay(&mut bench, &build.option(OptionCode::InterfaceId, b"port 17"));
        let offer = answered.events.iter().find(|event| event.stage == Stage::Offer).unwrap();
        assert_eq!(offer.client.to_string(), ClientKey::ethernet(MAC).to_string());
        assert!(answered.reason(Stage::Offer).contains("2001:db8:b::a00:"));
        let reply = v6::RelayMessage::from_bytes(&answered.messages[0]).unwrap();
        assert_eq!((reply.msg_type(), reply.link_addr()), (MessageType::RelayRepl, link));
        assert!(contains(&answered.messages[0], "port 17") && answered.advertisements.is_empty());
    }
    let mut bench = start(both(1));
    assert!(
        from_relay(&mut bench, &solicit().relayed(link, random)).reason(Stage::Foreign).contains("option 79")
    );
    let lost = from_relay(&mut bench, &solicit().relayed("2001:db8:c::1".parse().unwrap(), link_local(MAC)));
    assert!(lost.reason(Stage::Unanswered).contains("its relay 2001:db8:c::1") && lost.messages.is_empty());
}

#[test]
fn a_relay_gets_the_reply_at_port_547_unless_it_asks_for_its_source_port() {
    let relayed = || solicit().relayed(far_prefix().address([10, 0, 8, 1].into()), link_local(MAC));
    for (build, port) in [(relayed(), 547), (relayed().option(OptionCode::RelayPort, &[0, 0]), 40_000)] {
        let mut bench = start(both(1));
        bench.core.handle_relayed_ipv6(bench.now, &build.0, "[2001:db8:a::1]:40000".parse().unwrap());
        let replies: Vec<_> = std::iter::from_fn(|| bench.core.poll_ipv6()).collect();
        let Some(Outgoing::Relay { message, to }) = replies.last() else { panic!("{replies:?}") };
        assert_eq!(to.port(), port);
        assert_eq!(message[34..].starts_with(&[0, 135, 0, 2]), port != 547);
    }
}

#[test]
fn what_keeps_a_machine_from_booting_is_reported() {
    let elsewhere =
        Build::ipxe(MessageType::Request).option(OptionCode::ServerId, &[0, 3, 0, 1, 9]).wanting(None);
    for (mode, build, expected) in [
        (Mode::Full, elsewhere, "another DHCPv6 server"),
        (Mode::Full, Build::ipxe(MessageType::InformationRequest), "the flag M"),
        (Mode::Proxy, solicit(), "another DHCP server gives the IPv4 addresses"),
    ] {
        let refused = on_link(&mut start(Config { mode, ..both(1) }), MAC, &build.0);
        assert!(refused.reason(Stage::Unanswered).contains(expected) && refused.messages.is_empty());
    }
}

#[test]
fn without_ipv4_a_node_sends_none_and_names_the_firmware_that_needs_it() {
    let mut core = Core::new(only(1), member(1)).unwrap();
    sent(&mut core);
    let mut bench = Bench { core, now: Time::ZERO };
    let bios = fixtures::Build::new(1, MAC).option(dhcproto::v4::OptionCode::ClassIdentifier, b"PXEClient");
    bench.core.handle_packet(bench.now, &bios.end(), crate::dhcp::core::Arrival::broadcast());
    assert!(sent(&mut bench.core).reason(Stage::Unanswered).contains("`ipv4 = false`"));
    assert!(bench.broadcast(fixtures::plain(1, MAC)).is_silent());
    assert_eq!(on_link(&mut bench, MAC, &solicit().0).messages.len(), 1);
    assert!(after(&mut bench, 600 * SECOND).messages.is_empty());
}

#[test]
fn a_device_gets_its_address_only_without_ipv4() {
    let fixed = Ipv4Addr::new(10, 0, 0, 50);
    let device = Reservation {
        client: ClientKey::ethernet(MAC).into(),
        address: Some(fixed),
        name: Some("n1-bmc".into()),
        overrides: Overrides { is_device: true, ..Overrides::default() },
    };
    let ask = |config| {
        let mut bench = start(Config { reservations: vec![device.clone()], ..config });
        on_link(&mut bench, MAC, &Build::plain(MessageType::Solicit, MAC).wanting(None).0)
    };
    assert!(ask(both(1)).messages.is_empty());
    assert_eq!(address(&ask(only(1)).reply()), prefix().address(fixed));
}

#[test]
fn few_of_forty_nodes_answer_and_the_others_follow_when_those_are_gone() {
    let mut nodes: Vec<Bench> = (1..=40)
        .map(|n| {
            let mut core = Core::new(both(n), member(n)).unwrap();
            core.set_members(Time::ZERO, (1..=40).map(member));
            sent(&mut core);
            Bench { core, now: Time::ZERO }
        })
        .collect();
    // No records pass between the nodes, so each that stands by answers.
    let answering = |nodes: &mut Vec<Bench>, build: &Build| {
        let mut answers = Vec::new();
        for (index, bench) in nodes.iter_mut().enumerate() {
            let messages = [on_link(bench, MAC, &build.0).messages, after(bench, SECOND).messages].concat();
            answers
                .extend(messages.first().map(|message| (index, v6::Message::from_bytes(message).unwrap())));
        }
        answers
    };
    let offers = answering(&mut nodes, &solicit());
    assert_eq!(offers.len(), 4);
    let own = address(&offers[0].1);
    for (index, _) in offers.into_iter().rev() {
        nodes.remove(index);
    }
    assert!(answering(&mut nodes, &request(own)).is_empty());
    let replies =
        answering(&mut nodes, &request(own).option(OptionCode::ElapsedTime, &100_u16.to_be_bytes()));
    assert_eq!(replies.len(), 12);
    assert!(replies.iter().all(|(_, reply)| address(reply) == own));
}

/// Passes the client's due message to the node, and the answer back. Returns the type of the message.
fn exchange(bench: &mut Bench, client: &mut Client) -> (MessageType, Option<Outcome>) {
    let now = client.deadline().max(bench.now.since_start());
    bench.now = Time::from_start(now);
    let message = client.poll(now).unwrap();
    let answers = on_link(bench, MAC, &message).messages;
    (
        v6::Message::from_bytes(&message).unwrap().msg_type(),
        answers.first().and_then(|answer| client.receive(now, answer)),
    )
}

#[test]
fn a_machine_gets_its_network_and_renews_its_lease_for_life() {
    let mut bench = start(only(1));
    let mut client = Client::new(Identity { mac: MAC, machine: None }, [0; 8], 77, None);
    assert_eq!(exchange(&mut bench, &mut client), (MessageType::Solicit, None));
    let (MessageType::Request, Some(lease)) = exchange(&mut bench, &mut client) else { panic!() };
    let Outcome::Leased { lifetime, grant, .. } = &lease else { panic!() };
    assert_eq!(
        (grant.server, grant.bits, grant.has_ipv4),
        (prefix().address([10, 0, 0, 1].into()), 24, false)
    );
    assert_eq!(client.deadline(), *lifetime / 2);
    for _ in 0..5 {
        assert_eq!(exchange(&mut bench, &mut client), (MessageType::Renew, Some(lease.clone())));
    }
    client.link_returned();
    assert_eq!(exchange(&mut bench, &mut client), (MessageType::Request, Some(lease)));
}

#[test]
fn a_running_machine_keeps_asking_for_a_refused_address_and_ignores_other_fabrics() {
    let mut bench = start(only(1));
    let taken = address(&on_link(&mut bench, [2; 6], &solicit().0).reply());
    on_link(&mut bench, [2; 6], &request(taken).0);
    let identity = Identity { mac: MAC, machine: None };
    let mut client = Client::running(identity, [0; 8], 5, taken);
    let refusal = Some(Outcome::Refused(prefix().address([10, 0, 0, 1].into())));
    for _ in 0..3 {
        assert_eq!(exchange(&mut bench, &mut client), (MessageType::Request, refusal.clone()));
    }
    let mut outsider = Client::new(identity, [1; 8], 5, None);
    for _ in 0..3 {
        assert_eq!(exchange(&mut bench, &mut outsider), (MessageType::Solicit, None));
    }
}
