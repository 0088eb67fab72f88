//! The DHCP cores, with requests of clients, replies of other servers and leases of other nodes.

use std::assert_matches;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use pxe::dhcp::config::ProxyStyle;
use pxe::dhcp::core::{Arrival, Core, Output};
use pxe::dhcp::host::{Client, ClientLease, Identity};
use pxe::dhcp::packet::{BOOT_REPLY, MessageType, Packet};
use pxe::dhcp::time::Time;
use pxe::dhcp::{ClientKey, Config, LeaseRecord, MemberId, Mode, Network, Subnet};

const SERVER: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
const SERVER_MAC: [u8; 6] = [2, 0, 0, 0, 0, 1];

/// The first byte chooses the configuration. Then each part has an operation, a pause and a message.
pub(crate) fn run(bytes: &[u8]) -> Option<()> {
    let (&setup, bytes) = bytes.split_first()?;
    let mut core = core(setup);
    let mut now = Time::ZERO;
    let mut replies = 0;
    for part in crate::parts(bytes) {
        let (&[operation, pause], message) = part.split_first_chunk()?;
        let unicast = |port| Arrival {
            source: SocketAddrV4::new(Ipv4Addr::new(10, 0, 0, 100), 68),
            unicast: true,
            port,
        };
        match operation % 6 {
            0 => core.handle_packet(now, message, Arrival::broadcast()),
            1 => core.handle_packet(now, message, unicast(67)),
            2 => core.handle_packet(now, message, unicast(4011)),
            3 => {
                receive_as_client(message);
                core.observe_reply(now, message).ok()?;
            }
            4 => core.merge(now, &[fabric::codec::decode_prefix::<LeaseRecord>("lease", message).ok()?]),
            _ => core.address_taken(now, Ipv4Addr::from(*message.first_chunk::<4>()?), None),
        }
        replies += drain(&mut core);
        now = now + Duration::from_millis(10) * u32::from(pause).pow(3);
        core.handle_timeout(now);
        replies += drain(&mut core);
        let state = core.state(now);
        assert!(state.pool_held <= state.pool_size);
    }
    (replies > 0).then_some(())
}

/// Gives a reply to the client that it is meant for.
fn receive_as_client(message: &[u8]) -> Option<()> {
    let reply = Packet::parse(message).ok()?;
    let identity = Identity { mac: reply.chaddr().try_into().ok()?, machine: None };
    let mut client = Client::running(identity, reply.xid, reply.yiaddr, ClientLease::default());
    let lease = client.receive(Duration::ZERO, message)?;
    assert!(lease.renew_at <= lease.rebind_at && lease.rebind_at < lease.ends_at);
    client.accept(lease);
    assert!(client.poll(Duration::ZERO).is_none());
    Some(())
}

/// Serves the link and a relayed subnet. Their pools are small, so that a few packets fill them.
fn core(setup: u8) -> Core {
    let subnet = |third| {
        let address = |last| Ipv4Addr::new(10, 0, third, last);
        let network = Network::new(address(1), 24).unwrap();
        Subnet { ranges: vec![(address(100), address(102))], ..Subnet::whole(network) }
    };
    let mut config = Config::new(SERVER, ClientKey::ethernet(SERVER_MAC), subnet(0));
    config.subnets.push(subnet(1));
    config.mode = [Mode::Full, Mode::Auto, Mode::Proxy, Mode::Full][usize::from(setup % 4)];
    config.proxy_style = if setup & 4 == 0 { ProxyStyle::Bypass } else { ProxyStyle::Port4011 };
    config.sweep = setup & 8 != 0;
    config.answer_unknown = setup & 16 == 0;
    let mut core = Core::new(config, MemberId::new([0; 32])).unwrap();
    core.set_members(Time::ZERO, (0..=setup >> 6).map(|number| MemberId::new([number; 32])));
    core
}

/// Counts the replies. Each packet must be valid, each offer must come from a pool, and no other host gets the server's address.
fn drain(core: &mut Core) -> usize {
    let mut replies = 0;
    loop {
        match core.poll_output() {
            Output::Send { packet, .. } => {
                let packet = Packet::parse(&packet).unwrap();
                assert!(packet.yiaddr != SERVER || packet.chaddr() == SERVER_MAC, "{packet:?}");
                if packet.message_type == MessageType::Offer {
                    assert_matches!(
                        packet.yiaddr.octets(),
                        [0, 0, 0, 0] | [10, 0, 0 | 1, 100..=102],
                        "{packet:?}"
                    );
                }
                replies += usize::from(packet.op == BOOT_REPLY);
            }
            Output::Deadline(_) => return replies,
            _ => {}
        }
    }
}
