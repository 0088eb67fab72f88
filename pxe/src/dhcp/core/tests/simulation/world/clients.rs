//! The simulated clients: firmware that gets an address and renews it.

use std::net::Ipv4Addr;
use std::time::Duration;

use super::{Event, LINK, World};
use crate::dhcp::fixtures::{self, Build, DISCOVER, REQUEST};
use crate::dhcp::packet::{MessageType, OptionCode, Packet};
use crate::dhcp::time::Time;

/// Time of the firmware between OFFER and REQUEST.
const THINK: Duration = Duration::from_millis(20);
/// A client's first retry; iPXE, OVMF and udhcpc wait longer.
const RETRY: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Off,
    Selecting,
    Requesting { server: Ipv4Addr, address: Ipv4Addr },
    Bound { server: Ipv4Addr, address: Ipv4Addr, until: Time },
}

pub(crate) struct Client {
    pub(super) mac: [u8; 6],
    state: State,
    pub(super) xid: u32,
    pub(crate) rounds: u32,
}

impl Client {
    /// Makes client `n`, powered off.
    pub(super) fn new(n: usize) -> Self {
        let [high, low] = u16::try_from(n).unwrap().to_be_bytes();
        Self { mac: [2, 0, 0, 1, high, low], state: State::Off, xid: 0, rounds: 0 }
    }

    pub(crate) fn address(&self) -> Option<Ipv4Addr> {
        match self.state {
            State::Bound { address, .. } => Some(address),
            _ => None,
        }
    }

    pub(crate) fn offered(&self) -> Option<Ipv4Addr> {
        match self.state {
            State::Requesting { address, .. } | State::Bound { address, .. } => Some(address),
            _ => None,
        }
    }
}

impl World {
    pub(super) fn power_on(&mut self, client: usize) {
        let Some(one) = self.clients.get_mut(client) else { return };
        one.rounds = 0;
        self.discover(client);
    }

    /// Sends a packet that arrives `after` some time, to the server `only` or to all. Each copy is lost with `more_loss`.
    fn client_sends(
        &mut self,
        client: usize,
        build: &Build,
        only: Option<Ipv4Addr>,
        after: Duration,
        more_loss: u8,
    ) {
        for (node, relay) in self.receivers(client, only) {
            if more_loss == 0 || self.roll(100) >= more_loss.into() {
                let bytes = build.clone().xid(self.clients[client].xid).giaddr(relay).end();
                self.send(
                    after,
                    Event::Packet { node, bytes, unicast: only.is_some() || !relay.is_unspecified() },
                );
            }
        }
    }

    fn timer(&mut self, client: usize, after: Duration) {
        let xid = self.clients[client].xid;
        self.schedule(after, Event::Timer { client, xid });
    }

    fn discover(&mut self, client: usize) {
        let jitter = Duration::from_millis(self.roll(30));
        let xid = u32::try_from(self.roll(1 << 32)).unwrap();
        let one = &mut self.clients[client];
        one.xid = xid;
        one.state = State::Selecting;
        one.rounds += 1;
        let mac = one.mac;
        self.discovers += 1;
        self.client_sends(client, &fixtures::bios_ipxe(DISCOVER, mac), None, LINK, self.loss_of_discovers);
        self.timer(client, RETRY + jitter);
    }

    pub(super) fn client_timer(&mut self, client: usize) {
        let now = self.now;
        let Client { mac, state, .. } = self.clients[client];
        let extend = |address| fixtures::bios_ipxe(REQUEST, mac).ciaddr(address);
        match state {
            State::Off => {}
            State::Selecting => self.discover(client),
            State::Requesting { .. } => self.discover(client),
            State::Bound { until, .. } if until <= now => self.discover(client),
            // It renews at its server first, and later at any.
            State::Bound { server, address, until } if until.since(now) > 60 * RETRY => {
                self.client_sends(client, &extend(address), Some(server), LINK, 0);
                self.timer(client, 20 * RETRY);
            }
            State::Bound { address, until, .. } => {
                self.client_sends(client, &extend(address), None, LINK, 0);
                self.timer(client, (10 * RETRY).min(until.since(now)));
            }
        }
    }

    pub(super) fn client_reply(&mut self, client: usize, bytes: &[u8]) {
        let packet = Packet::parse(bytes).unwrap();
        if packet.xid != self.clients[client].xid {
            return;
        }
        let server = packet.address_option(OptionCode::ServerIdentifier).unwrap();
        let mac = self.clients[client].mac;
        let address = packet.yiaddr;
        match (packet.message_type, self.clients[client].state) {
            (MessageType::Offer, State::Selecting) => {
                self.clients[client].state = State::Requesting { server, address };
                let request = fixtures::bios_ipxe(REQUEST, mac)
                    .address(OptionCode::ServerIdentifier, server)
                    .address(OptionCode::RequestedIpAddress, address);
                self.client_sends(client, &request, None, THINK, 0);
            }
            (MessageType::Ack, State::Requesting { address: asked, .. }) if asked == address => {
                self.check_new(client, address);
                self.bind(client, &packet, server);
            }
            (MessageType::Ack, State::Bound { address: old, .. }) if old == address => {
                self.bind(client, &packet, server);
            }
            (MessageType::Nak, State::Requesting { .. } | State::Bound { .. }) => self.discover(client),
            _ => {}
        }
    }

    fn bind(&mut self, client: usize, packet: &Packet, server: Ipv4Addr) {
        let lease = Duration::from_secs(packet.u32_option(OptionCode::AddressLeaseTime).unwrap().into());
        let address = packet.yiaddr;
        let until = self.now + lease;
        self.clients[client].state = State::Bound { server, address, until };
        self.timer(client, lease / 2);
    }

    /// Records a violation if another client on the same side has the address.
    fn check_new(&mut self, client: usize, address: Ipv4Addr) {
        let holder = (0..self.clients.len()).find(|&other| {
            let one = &self.clients[other];
            other != client
                && self.side(other) == self.side(client)
                && matches!(one.state, State::Bound { address: held, until, .. } if held == address && until > self.now)
        });
        if let Some(holder) = holder {
            self.violations.push(format!("{:?}: {address} of client {holder} given to {client}", self.now));
        }
    }
}
