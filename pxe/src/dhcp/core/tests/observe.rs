//! Boot files of the site's server, and U-Boot.

use std::net::{Ipv4Addr, SocketAddrV4};

use super::bench::{Bench, MAC, SERVER, config, drain};
use super::site::{SITE, auto, offer_to, see};
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::{Config, Mode};
use crate::dhcp::core::LISTEN_TIME;
use crate::dhcp::fixtures::{self, Build, DISCOVER, OFFER, REQUEST};
use crate::dhcp::observation::Observation;
use crate::dhcp::packet::{MessageType, OptionCode};

const ACK: u8 = 5;
const XID: u32 = 7;
/// Offsets of fields (RFC 2131 §2).
const YIADDR: usize = 16;
const SIADDR: usize = 20;
const FILE: usize = 108;

/// A proxy that has made an offer to [`MAC`].
fn proxy() -> Bench {
    let mut bench = Bench::new(Config { mode: Mode::Proxy, ..config(1) });
    assert!(!bench.broadcast(fixtures::bios_ipxe(DISCOVER, MAC).xid(XID)).is_silent());
    bench
}

fn reply(kind: u8, xid: u32) -> Build {
    Build::new(kind, MAC).field(0, &[2]).xid(xid).address(OptionCode::ServerIdentifier, SITE)
}

fn offer() -> Build {
    reply(OFFER, XID).field(YIADDR, &[10, 0, 0, 9])
}

fn request() -> Build {
    fixtures::bios_ipxe(REQUEST, MAC).xid(XID).address(OptionCode::ServerIdentifier, SITE)
}

fn other(file: &str) -> Observation {
    Observation::OtherBootFile { client: ClientKey::ethernet(MAC), server: SITE, file: file.to_owned() }
}

#[test]
fn only_a_boot_file_that_leads_away_from_the_fabric_is_reported() {
    let named = |file: &str| offer().option(OptionCode::BootfileName, file.as_bytes());
    let pxe = offer().option(OptionCode::ClassIdentifier, b"PXEClient");
    for (offer, expected) in [
        (offer(), None),
        (offer().field(FILE, b"old.0"), Some("old.0")),
        (named("old.0\0").field(SIADDR, &SITE.octets()), Some("old.0")),
        (reply(OFFER, XID).field(FILE, b"of-a-proxy"), Some("of-a-proxy")),
        (named("http://old/a").field(SIADDR, &SERVER.octets()), Some("http://old/a")),
        (pxe.option(OptionCode::VendorExtensions, b"\x09\x04\x80\x00\x01a\xff"), Some("")),
        (named("undionly.kpxe").field(SIADDR, &SERVER.octets()), None),
        (named("undionly.kpxe").option(OptionCode::TFTPServerName, b"10.0.0.1\0"), None),
        (named("http://10.0.0.1:8080/boot.ipxe"), None),
        (named("of-another-exchange").xid(8), None),
    ] {
        let mut bench = proxy();
        let bytes = offer.end();
        see(&mut bench, &bytes);
        let leads_away = |seen: &Observation| !matches!(seen, Observation::FileAtNode { .. });
        assert_eq!(bench.core.poll_observation().filter(leads_away), expected.map(other));
        see(&mut bench, &bytes);
        assert_eq!(bench.core.poll_observation().filter(leads_away), None, "once for each exchange");
    }
}

#[test]
fn a_server_whose_reply_was_not_seen_is_asked_once_and_for_no_address() {
    let mut bench = proxy();
    let done = bench.broadcast(request());
    let inform = done.reply();
    assert_eq!(done.to(), SocketAddrV4::new(SITE, 67));
    assert_eq!(
        (inform.message_type, inform.ciaddr, inform.chaddr()),
        (MessageType::Inform, SERVER, &MAC[..])
    );
    assert_eq!(inform.option(OptionCode::UserClass), Some(&b"iPXE"[..]));
    assert_ne!(inform.xid, XID);
    assert!(bench.broadcast(request()).is_silent());

    // Some servers answer to the port that the INFORM came from.
    bench.unicast(reply(ACK, inform.xid).field(FILE, b"old.0"), SITE);
    assert_eq!(bench.core.poll_observation(), Some(other("old.0")));
    assert_eq!(bench.core.state(bench.now).counters.malformed, 0);

    let mut bench = proxy();
    see(&mut bench, &offer().end());
    assert!(bench.broadcast(request()).is_silent(), "the reply was seen");
    let mut bench = Bench::new(Config { mode: Mode::Proxy, answer_unknown: false, ..config(1) });
    bench.broadcast(fixtures::bios_ipxe(DISCOVER, MAC).xid(XID));
    assert!(bench.broadcast(request()).is_silent(), "it is no machine of the fabric");
}

#[test]
fn u_boot_is_recognised_in_each_of_its_exchanges() {
    let discover = |class: &[u8], arch: u8, undi: u8| {
        Build::new(DISCOVER, MAC)
            .option(OptionCode::ClassIdentifier, class)
            .option(OptionCode::ClientSystemArchitecture, &[0, arch])
            .option(OptionCode::ClientNetworkInterface, &[1, undi, 0])
    };
    for (discover, is_u_boot) in [
        (discover(b"U-Boot.armv8", 22, 0), true),
        (discover(b"PXEClient:Arch:0000b:UNDI:003000", 11, 0), true),
        (discover(b"PXEClient:Arch:00011:UNDI:003000", 11, 0), true),
        (discover(b"PXEClient:Arch:00011:UNDI:003000", 11, 3), false),
    ] {
        let mut bench = Bench::full();
        bench.broadcast(discover);
        let expected = is_u_boot.then_some(Observation::UBoot { client: ClientKey::ethernet(MAC) });
        assert_eq!(bench.core.poll_observation(), expected);
    }
}

#[test]
fn a_lease_gets_no_boot_file_from_a_proxy_for_a_machine_that_is_no_longer_listed() {
    let (mut bench, probe) = auto();
    bench.wait(LISTEN_TIME);
    bench.lease(|kind| fixtures::bios_ipxe(kind, MAC));
    see(&mut bench, &offer_to(&probe, Ipv4Addr::new(10, 0, 0, 9)));
    assert!(!bench.broadcast(fixtures::bios_ipxe(DISCOVER, MAC)).is_silent());
    bench.core.configure(bench.now, Config { answer_unknown: false, ..config(1) }).unwrap();
    assert!(bench.broadcast(fixtures::bios_ipxe(DISCOVER, MAC)).is_silent());
}

#[test]
fn a_node_that_looks_again_gives_no_address_before_it_has_probed() {
    let (mut bench, _) = auto();
    bench.wait(LISTEN_TIME);
    bench.core.look_for_site_server(bench.now);
    assert!(bench.broadcast(fixtures::plain(DISCOVER, MAC)).is_silent());
    bench.core.handle_timeout(bench.now);
    let probe = drain(&mut bench.core).sent.remove(0).0;
    see(&mut bench, &offer_to(&probe, Ipv4Addr::new(10, 0, 0, 9)));
    assert!(bench.wait(LISTEN_TIME).is_silent());
}
