//! Runs one core: takes packets and returns its output.
//!
//! `dhcproto` decodes each reply as well, so that the server is not judged by its own decoder alone.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use dhcproto::v4::{Decodable, Message, borrowed};

use crate::dhcp::client::ClientKey;
use crate::dhcp::config::{Config, Network, Subnet};
use crate::dhcp::core::{Arrival, Core, Output};
use crate::dhcp::event::{BootEvent, Stage};
use crate::dhcp::fixtures::{self, Build, DISCOVER, REQUEST};
use crate::dhcp::lease::LeaseRecord;
use crate::dhcp::packet::{OptionCode, Packet};
use crate::dhcp::rank::MemberId;
use crate::dhcp::time::Time;

pub(super) const SERVER: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
pub(super) const MAC: [u8; 6] = [0x52, 0x54, 0, 1, 2, 3];

pub(super) fn member(n: u8) -> MemberId {
    MemberId::new([n; 32])
}

/// Node `n`: member `n` at 10.0.0.`n`, pool 10.0.0.100 to 10.0.0.199.
pub(super) fn config(n: u8) -> Config {
    let network = Network::new(SERVER, 24).unwrap();
    let ranges = vec![(Ipv4Addr::new(10, 0, 0, 100), Ipv4Addr::new(10, 0, 0, 199))];
    let subnet = Subnet { ranges, ..Subnet::whole(network) };
    let server = Ipv4Addr::new(10, 0, 0, n);
    Config { sweep: false, ..Config::new(server, ClientKey::ethernet([2, 0, 0, 0, 0, n]), subnet) }
}

/// One core and its time.
pub(super) struct Bench {
    pub(super) core: Core,
    pub(super) now: Time,
}

/// What a core did after one input.
#[derive(Default)]
pub(super) struct Done {
    pub(super) sent: Vec<(Packet, std::net::SocketAddrV4, Vec<u8>)>,
    pub(super) records: Vec<LeaseRecord>,
    pub(super) events: Vec<BootEvent>,
    pub(super) asked: Vec<Ipv4Addr>,
    pub(super) deadline: Option<Time>,
}

impl Done {
    pub(super) fn reply(&self) -> &Packet {
        assert_eq!(self.sent.len(), 1, "one reply");
        &self.sent[0].0
    }

    pub(super) fn to(&self) -> std::net::SocketAddrV4 {
        assert_eq!(self.sent.len(), 1, "one reply");
        self.sent[0].1
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.sent[0].2
    }

    pub(super) fn is_silent(&self) -> bool {
        self.sent.is_empty()
    }

    pub(super) fn stages(&self) -> Vec<Stage> {
        self.events.iter().map(|event| event.stage).collect()
    }
}

/// Decodes a reply with this crate and with `dhcproto`, and compares all that both understand.
fn check_reply(bytes: &[u8]) -> Packet {
    let packet = Packet::parse(bytes).unwrap();
    let message = Message::from_bytes(bytes).unwrap();
    assert_eq!((packet.op, packet.hardware_type), (message.opcode().into(), message.htype().into()));
    assert_eq!((packet.xid, packet.flags), (message.xid(), message.flags().into()));
    assert_eq!(packet.chaddr(), message.chaddr());
    assert_eq!(
        [packet.ciaddr, packet.yiaddr, packet.siaddr, packet.giaddr],
        [message.ciaddr(), message.yiaddr(), message.siaddr(), message.giaddr()]
    );
    let file = message.fname().unwrap_or_default();
    assert_eq!(packet.file, file.strip_suffix(&[0]).unwrap_or(file));
    // The typed decoder stops at the first value that it cannot parse. The relay's option comes last and is a copy.
    let typed: BTreeSet<_> = message.opts().iter().map(|(&code, _)| code).collect();
    for option in borrowed::Message::new(bytes).unwrap().opts() {
        let code = option.code();
        assert!(typed.contains(&code) || code == OptionCode::RelayAgentInformation, "{code:?}: {option:?}");
        assert_eq!(packet.option(code), Some(option.data()), "{code:?}");
    }
    packet
}

pub(super) fn drain(core: &mut Core) -> Done {
    let mut done = Done::default();
    loop {
        match core.poll_output() {
            Output::Send { packet, to, .. } => done.sent.push((check_reply(&packet), to, packet)),
            Output::Replicate(records) => done.records.extend(records),
            Output::Event(event) => done.events.push(event),
            Output::ArpProbe(address) => done.asked.push(address),
            Output::Deadline(deadline) => {
                done.deadline = deadline;
                return done;
            }
        }
    }
}

impl Bench {
    pub(super) fn new(config: Config) -> Self {
        let mut core = Core::new(config, member(1)).unwrap();
        drain(&mut core);
        Self { core, now: Time::ZERO }
    }

    pub(super) fn full() -> Self {
        Self::new(config(1))
    }

    pub(super) fn wait(&mut self, time: Duration) -> Done {
        self.now = self.now + time;
        self.core.handle_timeout(self.now);
        drain(&mut self.core)
    }

    pub(super) fn arrive(&mut self, build: Build, arrival: Arrival) -> Done {
        self.core.handle_packet(self.now, &build.end(), arrival);
        drain(&mut self.core)
    }

    pub(super) fn broadcast(&mut self, build: Build) -> Done {
        self.arrive(build, Arrival::broadcast())
    }

    pub(super) fn unicast(&mut self, build: Build, source: Ipv4Addr) -> Done {
        let source = std::net::SocketAddrV4::new(source, 68);
        self.arrive(build, Arrival { source, unicast: true, port: 67 })
    }

    pub(super) fn merge(&mut self, records: &[LeaseRecord]) -> Done {
        self.core.merge(self.now, records);
        drain(&mut self.core)
    }

    /// Broadcasts a packet, and lets up to a second pass until the core answers. No host answers ARP.
    pub(super) fn ask(&mut self, build: Build) -> Done {
        let mut done = self.broadcast(build);
        let end = self.now + Duration::from_secs(1);
        while let Some(at) = done.deadline.filter(|at| done.is_silent() && *at <= end) {
            done = self.wait(at.since(self.now));
        }
        done
    }

    /// Lets a client take the offer of `server`, whose replies this core does not see.
    pub(super) fn choose_other(&mut self, mac: [u8; 6], server: Ipv4Addr) -> Done {
        self.broadcast(fixtures::plain(DISCOVER, mac));
        let request = fixtures::plain(REQUEST, mac).address(OptionCode::ServerIdentifier, server);
        self.broadcast(request.address(OptionCode::RequestedIpAddress, Ipv4Addr::new(10, 0, 0, 9)))
    }

    /// Runs a whole exchange and returns the leased address. `client` builds the packet for each message type.
    pub(super) fn lease(&mut self, client: impl Fn(u8) -> Build) -> Ipv4Addr {
        let offer = self.broadcast(client(DISCOVER)).reply().yiaddr;
        let ack = self.broadcast(select(client(REQUEST), offer));
        assert_eq!(ack.reply().message_type, crate::dhcp::packet::MessageType::Ack);
        assert_eq!(ack.reply().yiaddr, offer);
        offer
    }
}

/// A REQUEST that takes an offer of [`SERVER`].
pub(super) fn select(request: Build, address: Ipv4Addr) -> Build {
    request.address(OptionCode::ServerIdentifier, SERVER).address(OptionCode::RequestedIpAddress, address)
}
