//! The other hosts of a boot network: relays, devices, and hosts with static addresses.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use super::bench::{Bench, MAC, SERVER, config, drain, member};
use crate::dhcp::class::ClientClass;
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::{Config, Mode, Network, Overrides, Reservation, Subnet};
use crate::dhcp::core::{Core, TAKEN_HOLD};
use crate::dhcp::event::Stage;
use crate::dhcp::fixtures::{Build, DISCOVER, INFORM, RELEASE, REQUEST, bios_pxe, plain};
use crate::dhcp::lease::{Holder, LeaseRecord, LeaseState};
use crate::dhcp::packet::{IPXE_OPTIONS, MessageType, OptionCode};

const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 5, 0, 1);
const ROUTERS: [Ipv4Addr; 2] = [Ipv4Addr::new(10, 5, 0, 2), Ipv4Addr::new(10, 5, 0, 3)];

fn mac(number: u8) -> [u8; 6] {
    [2, 0, 0, 0, 1, number]
}

/// Returns the configuration of node `n` with a rack whose pool is 10.5.0.2 to 10.5.0.6.
fn with_rack(n: u8) -> Config {
    let mut config = config(n);
    let ranges = vec![(ROUTERS[0], Ipv4Addr::new(10, 5, 0, 6))];
    let network = Network::new(GATEWAY, 24).unwrap();
    config.subnets.push(Subnet { ranges, routers: vec![GATEWAY], ..Subnet::whole(network) });
    config
}

/// Forwards a packet as a relay does that wants to be the client's server.
fn overridden(packet: Build) -> Build {
    let information = [&[11, 4][..], &GATEWAY.octets()].concat();
    packet.giaddr(GATEWAY).option(OptionCode::RelayAgentInformation, &information)
}

fn taking(address: Ipv4Addr) -> Build {
    plain(REQUEST, MAC)
        .address(OptionCode::ServerIdentifier, GATEWAY)
        .address(OptionCode::RequestedIpAddress, address)
}

#[test]
fn no_client_gets_the_address_of_a_relay_that_has_been_silent_since() {
    let mut bench = Bench::new(with_rack(1));
    for router in ROUTERS {
        bench.unicast(plain(DISCOVER, MAC).giaddr(router), router);
    }
    bench.wait(2 * TAKEN_HOLD);
    let mut offered = BTreeSet::new();
    for number in 0..20 {
        let done = bench.unicast(plain(DISCOVER, mac(number)).giaddr(GATEWAY), GATEWAY);
        offered.insert(done.reply().yiaddr.octets()[3]);
    }
    assert_eq!(offered, [4, 5, 6].into());
}

#[test]
fn an_offer_is_withdrawn_when_its_address_turns_out_to_be_a_relay() {
    let mut bench = Bench::new(with_rack(1));
    let offered = bench.unicast(plain(DISCOVER, MAC).giaddr(GATEWAY), GATEWAY).reply().yiaddr;
    let request = super::bench::select(plain(REQUEST, MAC), offered);
    assert_eq!(bench.unicast(request.giaddr(offered), offered).reply().message_type, MessageType::Nak);
}

#[test]
fn an_address_of_another_host_goes_only_to_a_client_that_has_it() {
    let mut bench = Bench::full();
    let held = bench.lease(|kind| plain(kind, MAC));
    let taken = (100..=198).map(|last| Ipv4Addr::new(10, 0, 0, last)).chain([held]).collect();
    bench.core.configure(bench.now, Config { taken, ..config(1) }).unwrap();
    assert_eq!(bench.lease(|kind| plain(kind, MAC)), held);
    let wish = plain(DISCOVER, mac(1)).address(OptionCode::RequestedIpAddress, Ipv4Addr::new(10, 0, 0, 100));
    assert_eq!(bench.broadcast(wish).reply().yiaddr, Ipv4Addr::new(10, 0, 0, 199));
}

#[test]
fn a_host_that_asks_for_options_keeps_its_static_address() {
    let address = Bench::full().lease(|kind| plain(kind, MAC));
    let mut bench = Bench::full();
    bench.unicast(plain(INFORM, mac(1)).ciaddr(address), address);
    assert_ne!(bench.lease(|kind| plain(kind, MAC)), address);
}

#[test]
fn a_relay_may_pose_as_the_server() {
    let mut bench = Bench::new(with_rack(1));
    let done = bench.unicast(overridden(plain(DISCOVER, MAC)), GATEWAY);
    let address = done.reply().yiaddr;
    assert_eq!(done.reply().address_option(OptionCode::ServerIdentifier), Some(GATEWAY));
    assert_eq!(done.reply().siaddr, SERVER, "a first stage finds its first peer there");
    let done = bench.unicast(overridden(taking(address)), GATEWAY);
    assert_eq!((done.reply().message_type, done.reply().yiaddr), (MessageType::Ack, address));
    assert_eq!(done.reply().address_option(OptionCode::ServerIdentifier), Some(GATEWAY));

    let release = plain(RELEASE, MAC).ciaddr(address).address(OptionCode::ServerIdentifier, GATEWAY);
    assert_eq!(bench.unicast(overridden(release), GATEWAY).stages(), [Stage::Release]);
    let of_other_server = overridden(taking(Ipv4Addr::new(10, 5, 0, 99)));
    assert!(bench.unicast(of_other_server, GATEWAY).is_silent());
}

#[test]
fn a_node_in_the_rack_does_not_take_such_a_relay_for_another_server() {
    let server = Ipv4Addr::new(10, 5, 0, 50);
    let mut local = Bench::new(Config { server, mode: Mode::Auto, ..with_rack(2) });
    local.wait(Duration::from_secs(1));
    let mut core = Core::new(with_rack(1), member(3)).unwrap();
    let own_address = drain(&mut core).records;
    let mut target = Bench { core, now: local.now };
    local.merge(&own_address);

    let offer = target.unicast(overridden(plain(DISCOVER, MAC)), GATEWAY);
    local.merge(&offer.records);
    local.core.observe_reply(local.now, offer.bytes()).unwrap();
    assert_eq!(local.broadcast(taking(offer.reply().yiaddr)).stages(), []);
}

#[test]
fn a_device_that_calls_itself_firmware_gets_no_loader() {
    let mut config = config(1);
    let address = Ipv4Addr::new(10, 0, 0, 20);
    let overrides = Overrides { is_device: true, ..Overrides::default() };
    config
        .reservations
        .push(Reservation { overrides, ..Reservation::of_address(ClientKey::ethernet(MAC), address) });
    let done = Bench::new(config).broadcast(bios_pxe(DISCOVER, MAC));
    assert_eq!((done.reply().yiaddr, done.reply().file.len()), (address, 0));
    assert_eq!(done.events[0].class, Some(ClientClass::Plain));
}

#[test]
fn a_bootp_client_is_reported_now_and_then() {
    let mut bench = Bench::full();
    for wipes_cookie in [false, true] {
        let at = if wipes_cookie { 236 } else { 240 };
        let request = || Build::new(DISCOVER, MAC).field(at, &[0; 3]);
        let done = bench.broadcast(request());
        assert!(done.is_silent() && done.events[0].reason.as_ref().unwrap().contains("BOOTP"));
        assert_eq!(bench.broadcast(request()).stages(), []);
        bench.wait(Duration::from_secs(60));
    }
}

#[test]
fn an_ipxe_that_cannot_run_the_script_gets_a_loader() {
    const HTTP: u8 = 19;
    const TFTP: u8 = 21;
    const BZIMAGE: u8 = 24;
    const EFI: u8 = 36;
    for (arch, features, file) in [
        (0, &[HTTP, TFTP, BZIMAGE][..], "http://10.0.0.1/boot.ipxe"),
        (0, &[HTTP, TFTP], "undionly.kpxe"),
        (0, &[TFTP, BZIMAGE], "undionly.kpxe"),
        (0, &[], "http://10.0.0.1/boot.ipxe"),
        (7, &[HTTP, TFTP, EFI], "http://10.0.0.1/boot.ipxe"),
        (7, &[TFTP, EFI], "snponly.efi"),
    ] {
        let listed: Vec<u8> = features.iter().flat_map(|feature| [*feature, 1, 1]).collect();
        let discover = Build::new(DISCOVER, MAC)
            .option(OptionCode::ClientSystemArchitecture, &[0, arch])
            .option(OptionCode::UserClass, b"iPXE")
            .option(IPXE_OPTIONS, &[&[235, 3, 1, 0, 0], &listed[..]].concat());
        assert_eq!(Bench::full().broadcast(discover).reply().file, file.as_bytes(), "{features:?}");
    }
}

#[test]
fn a_node_whose_clone_has_displaced_its_record_is_reported_once() {
    let mut bench = Bench::new(config(1));
    let claim = |number: u8| LeaseRecord {
        holder: Holder::Client(ClientKey::ethernet(mac(number))),
        address: Ipv4Addr::new(10, 0, 0, 150 + number),
        state: LeaseState::Member,
        counter: number.into(),
        since: number.into(),
        author: member(2),
        remaining_ms: 60_000,
    };
    let sees_original = |bench: &mut Bench| {
        bench.core.address_taken(bench.now, claim(1).address, Some(ClientKey::ethernet(mac(1))));
        drain(&mut bench.core).stages()
    };
    bench.core.merge(bench.now, &[claim(1)]);
    assert_eq!(sees_original(&mut bench), []);
    bench.core.merge(bench.now, &[claim(2)]);
    assert_eq!(sees_original(&mut bench), [Stage::Foreign]);
    assert_eq!(sees_original(&mut bench), []);
}
