//! The DHCPv6 client of a machine, without I/O. It gets an address from its own fabric, and renews it (RFC 8415 §18.2).
//!
//! Contract: call [`Client::poll`] after each input, and at [`Client::deadline`] at the latest. Times are those of one
//! monotonic clock.
//!
//! The client ignores servers outside its fabric: their leases do not contain the machine's *number*, the IPv4 address from
//! which the fabric makes the IPv6 address. A running machine never gives its address up: the machine asks for the
//! address for as long as it runs, so that switches which guard addresses keep their binding.

use std::net::Ipv6Addr;
use std::time::Duration;

use dhcproto::v6::OptionCode;

use super::grant::Grant;
use super::message::{Association, Options, counted, push};
use super::{DUID_MAC, DUID_UUID, MessageType, USER_CLASS, server_id};
use crate::dhcp::host::Identity;
use crate::dhcp::probe::FabricId;

/// Seconds between the packets of one exchange; the last pause repeats.
const PAUSES: [u64; 11] = [1, 1, 2, 4, 4, 4, 8, 8, 16, 32, 64];
/// REQUESTs for an offer after which the client looks for another.
const MAX_REQUESTS: usize = 4;
/// Shortest lease, whatever a server says: with a shorter one the client would renew constantly.
const MIN_LEASE: Duration = Duration::from_secs(10);
/// The IAID of the client's only identity association (IA_NA).
const ASSOCIATION: [u8; 4] = [0, 0, 0, 1];

/// What a node has answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The machine has the address for this long.
    Leased {
        /// The address.
        address: Ipv6Addr,
        /// The length of the lease.
        lifetime: Duration,
        /// The machine's other network settings, such as its name and its IPv4 router.
        grant: Grant,
    },
    /// The node at this address refuses the address of a running machine.
    Refused(Ipv6Addr),
}

#[derive(Debug, Clone, Copy)]
enum State {
    /// The client looks for an offer, preferably of this address.
    Looking(Option<Ipv6Addr>),
    /// The client requests an offered address.
    Offered(Ipv6Addr),
    /// The machine uses this address, whose lease ends at that time or has ended.
    Running(Ipv6Addr, Duration),
}

/// The client of one interface.
#[derive(Debug)]
pub struct Client {
    /// The client's DUID.
    id: Vec<u8>,
    /// The server DUID that all nodes of the fabric share.
    server: Vec<u8>,
    /// A counter of exchanges with a random start. Its low 24 bits are the transaction ID.
    transaction: u32,
    state: State,
    /// The number of packets sent in this exchange.
    sent: usize,
    /// The time of the first packet of this exchange.
    began_at: Duration,
    /// The time at which the next packet is due.
    send_at: Duration,
}

impl Client {
    /// Makes the client of a machine without an address. It prefers `wanted`. `transaction` must be random.
    #[must_use]
    pub fn new(identity: Identity, fabric: FabricId, transaction: u32, wanted: Option<Ipv6Addr>) -> Self {
        // A reservation may name the machine by its UUID. The frame shows the MAC address anyway.
        let id = match identity.machine {
            Some(machine) => [&[0, DUID_UUID], &machine.0[..]].concat(),
            None => [&[0, DUID_MAC, 0, 1], &identity.mac[..]].concat(),
        };
        Self {
            id,
            server: server_id(fabric),
            transaction,
            state: State::Looking(wanted),
            sent: 0,
            began_at: Duration::ZERO,
            send_at: Duration::ZERO,
        }
    }

    /// Makes the client of a machine that uses `address`. It asks for a lease at once.
    #[must_use]
    pub fn running(identity: Identity, fabric: FabricId, transaction: u32, address: Ipv6Addr) -> Self {
        Self {
            state: State::Running(address, Duration::ZERO),
            ..Self::new(identity, fabric, transaction, None)
        }
    }

    /// Asks for a new lease at once. A switch forgets its binding when a link drops.
    pub fn link_returned(&mut self) {
        let state = match self.state {
            State::Running(address, _) => State::Running(address, Duration::ZERO),
            other => other,
        };
        self.begin(state, Duration::ZERO);
    }

    /// Whether it expects a reply.
    #[must_use]
    pub fn is_asking(&self) -> bool {
        self.sent > 0
    }

    /// Returns the time of the next message.
    #[must_use]
    pub fn deadline(&self) -> Duration {
        self.send_at
    }

    /// Returns the message that is due, for all servers and relays of the link.
    pub fn poll(&mut self, now: Duration) -> Option<Vec<u8>> {
        if now < self.send_at {
            return None;
        }
        if let State::Offered(address) = self.state
            && self.sent >= MAX_REQUESTS
        {
            self.begin(State::Looking(Some(address)), now);
        }
        if self.sent == 0 {
            self.began_at = now;
        }
        let pause = Duration::from_secs(PAUSES[self.sent.min(PAUSES.len() - 1)]);
        // The pause varies by up to an eighth, so that machines drift apart.
        self.send_at = now + pause + pause * (self.transaction % 64) / 512;
        self.sent = self.sent.saturating_add(1);
        Some(self.encode(now))
    }

    fn encode(&self, now: Duration) -> Vec<u8> {
        let (kind, address) = match self.state {
            State::Looking(wanted) => (MessageType::Solicit, wanted),
            State::Running(address, ends_at) if now < ends_at => (MessageType::Renew, Some(address)),
            State::Offered(address) | State::Running(address, _) => (MessageType::Request, Some(address)),
        };
        let mut message = vec![kind.into()];
        message.extend_from_slice(&self.transaction_id());
        push(&mut message, OptionCode::ClientId, &self.id);
        if kind != MessageType::Solicit {
            push(&mut message, OptionCode::ServerId, &self.server);
        }
        let hundredths =
            u16::try_from(now.saturating_sub(self.began_at).as_millis() / 10).unwrap_or(u16::MAX);
        push(&mut message, OptionCode::ElapsedTime, &hundredths.to_be_bytes());
        push(&mut message, OptionCode::ORO, &u16::from(OptionCode::OptBootfileParam).to_be_bytes());
        push(&mut message, OptionCode::UserClass, &counted(USER_CLASS));
        let lease = address.map(|address| (address, Duration::ZERO));
        push(&mut message, OptionCode::IANA, &Association { id: ASSOCIATION, lease }.encode());
        message
    }

    fn transaction_id(&self) -> [u8; 3] {
        let [_, id @ ..] = self.transaction.to_be_bytes();
        id
    }

    /// Starts the next exchange at the time `at`. Late replies belong to the old one.
    fn begin(&mut self, state: State, at: Duration) {
        self.state = state;
        self.transaction = self.transaction.wrapping_add(1);
        self.sent = 0;
        self.send_at = at;
    }

    /// Handles a message to port 546.
    pub fn receive(&mut self, now: Duration, bytes: &[u8]) -> Option<Outcome> {
        let (&[kind, a, b, c], options) = bytes.split_first_chunk()?;
        let options = Options(options);
        let is_ours = self.is_asking()
            && [a, b, c] == self.transaction_id()
            && options.get(OptionCode::ClientId) == Some(&self.id)
            && options.get(OptionCode::ServerId) == Some(&self.server);
        if !is_ours {
            return None;
        }
        // Nodes send the network settings as boot file parameters (RFC 5970 §3.2).
        let grant = Grant::decode(options.get(OptionCode::OptBootfileParam)?)?;
        let lease = options.association()?.lease.filter(|(_, lifetime)| !lifetime.is_zero());
        match (MessageType::from(kind), self.state, lease) {
            (MessageType::Advertise, State::Looking(_), Some((address, _))) => {
                self.begin(State::Offered(address), now);
                None
            }
            (
                MessageType::Reply,
                State::Offered(asked) | State::Running(asked, _),
                Some((address, lifetime)),
            ) if address == asked => {
                let lifetime = lifetime.max(MIN_LEASE);
                self.begin(State::Running(address, now + lifetime), now + lifetime / 2);
                Some(Outcome::Leased { address, lifetime, grant })
            }
            // The client waits for its next timeout, so that a node that always refuses causes no flood.
            (MessageType::Reply, State::Offered(_), None) => {
                self.begin(State::Looking(None), self.send_at);
                None
            }
            (MessageType::Reply, State::Running(..), None) => Some(Outcome::Refused(grant.server)),
            _ => None,
        }
    }
}
