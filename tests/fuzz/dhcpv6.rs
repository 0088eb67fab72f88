//! The DHCP core with messages of IPv6 clients, relays and routers, and the DHCPv6 client with damaged replies.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::time::Duration;

use pxe::dhcp::core::{Core, Output};
use pxe::dhcp::host::Identity;
use pxe::dhcp::probe::FabricId;
use pxe::dhcp::time::Time;
use pxe::dhcp::v6::Outgoing;
use pxe::dhcp::v6::client::{Client, Outcome};
use pxe::dhcp::v6::request::{MAX_MESSAGE, Request};
use pxe::dhcp::{ClientKey, Config, MemberId, Network, Subnet};
use pxe::ipv6::{Families, Prefix};
use pxe::ra::{Solicitation, link_local};

const SERVER: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
const RELAY: SocketAddrV6 = SocketAddrV6::new(Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 9), 547, 0, 0);
/// The machine that runs our own client.
const MACHINE: [u8; 6] = [2, 0, 0, 0, 2, 0];
/// The lengths of the headers of IPv6 and UDP, and the protocol number of UDP.
const IPV6_HEADER: usize = 40;
const UDP_HEADER: usize = 8;
const UDP: u8 = 17;

/// The first byte chooses the configuration. Then each part has an operation, a pause and a message.
///
/// The last operation lets the machine's client ask the core. Its message says which bits of the replies flip.
pub(crate) fn run(bytes: &[u8]) -> Option<()> {
    let (&setup, bytes) = bytes.split_first()?;
    let mut core = core(setup);
    let mut client = Client::new(Identity { mac: MACHINE, machine: None }, FabricId::default(), 0, None);
    let mut elapsed = Duration::ZERO;
    let mut is_answered = false;
    for part in crate::parts(bytes) {
        let (&[operation, pause], message) = part.split_first_chunk()?;
        let now = Time::ZERO + elapsed;
        let mac = [2, 0, 0, 0, 1, operation / 4];
        assert!(Request::parse(message).is_err() || message.len() <= MAX_MESSAGE);
        let mut flips: &[u8] = &[];
        match operation % 4 {
            0 => core.handle_ipv6_frame(now, &datagram(mac, message)?, mac),
            1 => core.handle_relayed_ipv6(now, message, RELAY),
            2 => {
                core.handle_ipv6_frame(now, message, mac);
                if let Some(asked) = Solicitation::parse(message) {
                    core.advertisement(now, mac, asked);
                }
            }
            _ => {
                receive(&mut client, elapsed, message);
                if let Some(own) = client.poll(elapsed) {
                    assert!(Request::parse(&own).is_ok());
                    core.handle_ipv6_frame(now, &datagram(MACHINE, &own)?, MACHINE);
                }
                flips = message;
            }
        }
        let mut replies = drain(&mut core);
        elapsed += Duration::from_millis(10) * u32::from(pause).pow(3);
        core.handle_timeout(Time::ZERO + elapsed);
        replies.extend(drain(&mut core));
        for mut reply in replies {
            is_answered = true;
            for (byte, flip) in reply.iter_mut().zip(flips) {
                *byte ^= flip;
            }
            receive(&mut client, elapsed, &reply);
        }
        let state = core.state(Time::ZERO + elapsed);
        assert!(state.pool_held <= state.pool_size);
    }
    is_answered.then_some(())
}

/// No reply may make the client renew at once.
fn receive(client: &mut Client, now: Duration, reply: &[u8]) {
    if let Some(Outcome::Leased { lifetime, .. }) = client.receive(now, reply) {
        assert!(now < client.deadline() && client.deadline() < now + lifetime);
    }
}

/// Returns the packet in which a client on the link sends `message`. The core reads no checksum of UDP.
fn datagram(mac: [u8; 6], message: &[u8]) -> Option<Vec<u8>> {
    let length = u16::try_from(UDP_HEADER + message.len()).ok()?;
    let [high, low] = length.to_be_bytes();
    let mut packet = vec![0x60, 0, 0, 0, high, low, UDP, 1];
    packet.extend(link_local(mac).octets());
    packet.extend(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 1, 2).octets());
    packet.extend([546, 547, length, 0].into_iter().flat_map(u16::to_be_bytes));
    packet.extend_from_slice(message);
    Some(packet)
}

/// Serves the link `fd00::/64` and the relayed `fd00:1::/64`. Their pools are small, so that a few packets fill them.
fn core(setup: u8) -> Core {
    let subnet = |third: u8| {
        let address = |last| Ipv4Addr::new(10, 0, third, last);
        Subnet {
            ranges: vec![(address(100), address(102))],
            ipv6: Some(Prefix::of(Ipv6Addr::new(0xfd00, third.into(), 0, 0, 0, 0, 0, 0))),
            ..Subnet::whole(Network::new(address(1), 24).unwrap())
        }
    };
    let mut config = Config::new(SERVER, ClientKey::ethernet([2, 0, 0, 0, 0, 1]), subnet(0));
    config.subnets.push(subnet(1));
    config.families = Families::new(subnet(0).ipv6, setup & 1 == 0);
    config.sweep = setup & 2 != 0;
    config.answer_unknown = setup & 4 == 0;
    let mut core = Core::new(config, MemberId::new([0; 32])).unwrap();
    core.set_members(Time::ZERO, (0..=setup >> 6).map(|number| MemberId::new([number; 32])));
    core
}

/// Returns the DHCPv6 replies. Each packet must have the length that it claims. Without IPv4 the core sends no such packet.
fn drain(core: &mut Core) -> Vec<Vec<u8>> {
    loop {
        match core.poll_output() {
            Output::Send { .. } => assert!(core.families().has_ipv4()),
            Output::Deadline(_) => break,
            _ => {}
        }
    }
    let mut replies = Vec::new();
    while let Some(outgoing) = core.poll_ipv6() {
        match outgoing {
            Outgoing::Link(frame) => {
                let (header, body) = frame.packet.split_at(IPV6_HEADER);
                assert_eq!(usize::from(u16::from_be_bytes([header[4], header[5]])), body.len());
                if header[6] == UDP {
                    replies.push(body[UDP_HEADER..].to_vec());
                }
            }
            Outgoing::Relay { message, to } => {
                assert_eq!(to, RELAY);
                replies.push(message);
            }
        }
    }
    replies
}
