//! Simulates many clients that power on one after the other, and counts their retries.
//!
//! Each client behaves like firmware: it takes the first offer, and starts again if its DISCOVER or REQUEST has no
//! answer within a second.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::net::{Ipv4Addr, UdpSocket};
use std::time::{Duration, Instant};

use netlab::Host;
use netlab::pcap::{DhcpKind, DhcpMessage};

/// A client's first retry; iPXE, OVMF and udhcpc wait longer.
const RETRY: Duration = Duration::from_secs(1);
/// Time for the last clients.
const TIMEOUT: Duration = Duration::from_secs(20);
const DISCOVER: u8 = 1;
const REQUEST: u8 = 3;

/// One client.
struct Client {
    began: Instant,
    /// Number of messages sent; a timer belongs to one of them.
    sent: u32,
    /// Number of restarts.
    restarts: u32,
    done: Option<(Ipv4Addr, Duration)>,
}

/// The result of all clients.
pub(crate) struct Storm {
    clients: usize,
    /// The time from the start of the first client to that of the last.
    arrivals: Duration,
    served: usize,
    /// Number of clients by their restarts.
    restarts: BTreeMap<u32, usize>,
    longest: Duration,
    given_twice: usize,
}

/// Clients that share one socket.
struct ClientGroup {
    socket: UdpSocket,
    clients: Vec<Client>,
    timers: VecDeque<(Instant, usize, u32)>,
}

/// Powers `count` clients on, `rate` per second.
/// Calls `fault` with the server that made the offer to client `at`, before that client answers.
pub(crate) fn storm(host: &Host, count: usize, rate: u32, at: usize, fault: impl FnOnce(Ipv4Addr)) -> Storm {
    let mut crowd = ClientGroup::new(host);
    let mut fault = Some(fault);
    let began = Instant::now();
    let due = |n: usize| began + Duration::from_secs(1) / rate * u32::try_from(n).unwrap();
    let end = due(count) + TIMEOUT;
    while crowd.clients.iter().filter(|client| client.done.is_some()).count() < count && Instant::now() < end
    {
        while crowd.clients.len() < count && due(crowd.clients.len()) <= Instant::now() {
            let fresh = Client { began: Instant::now(), sent: 0, restarts: 0, done: None };
            crowd.clients.push(fresh);
            crowd.send(crowd.clients.len() - 1, DISCOVER, &[]);
        }
        crowd.restart_clients();
        let Some(message) = crowd.receive() else { continue };
        let n = message.xid as usize;
        let Some(client) = crowd.clients.get_mut(n).filter(|client| client.done.is_none()) else { continue };
        let Some(server) = message.server_id() else { continue };
        match message.kind {
            DhcpKind::Offer => {
                if n >= at
                    && let Some(fault) = fault.take()
                {
                    fault(server);
                }
                let take = [&[54, 4], &server.octets()[..], &[50, 4], &message.yiaddr.octets()].concat();
                crowd.send(n, REQUEST, &take);
            }
            DhcpKind::Ack => client.done = Some((message.yiaddr, client.began.elapsed())),
            _ => {}
        }
    }
    crowd.result()
}

impl ClientGroup {
    fn new(host: &Host) -> Self {
        let socket = host.run_in(|| UdpSocket::bind("0.0.0.0:68")).unwrap().unwrap();
        let device = std::ffi::OsString::from(host.interface());
        nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::BindToDevice, &device).unwrap();
        // The socket must not drop packets.
        nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::RcvBufForce, &(8 << 20)).unwrap();
        socket.set_broadcast(true).unwrap();
        socket.set_read_timeout(Some(Duration::from_millis(1))).unwrap();
        Self { socket, clients: Vec::new(), timers: VecDeque::new() }
    }

    fn send(&mut self, n: usize, kind: u8, options: &[u8]) {
        let number = u32::try_from(n).unwrap().to_be_bytes();
        let mut bytes = vec![0; 240];
        bytes[..4].copy_from_slice(&[1, 1, 6, 0]);
        bytes[4..8].copy_from_slice(&number);
        bytes[10] = 0x80;
        bytes[28..34].copy_from_slice(&[2, 0xbf, number[0], number[1], number[2], number[3]]);
        bytes[236..].copy_from_slice(&[99, 130, 83, 99]);
        bytes.extend_from_slice(&[53, 1, kind]);
        bytes.extend_from_slice(options);
        bytes.push(255);
        self.socket.send_to(&bytes, "255.255.255.255:67").unwrap();
        let client = &mut self.clients[n];
        client.sent += 1;
        self.timers.push_back((Instant::now() + RETRY, n, client.sent));
    }

    /// Restarts clients whose last message was not answered in time.
    fn restart_clients(&mut self) {
        while let Some(&(at, n, sent)) = self.timers.front()
            && at <= Instant::now()
        {
            self.timers.pop_front();
            let client = &mut self.clients[n];
            if client.done.is_none() && client.sent == sent {
                client.restarts += 1;
                self.send(n, DISCOVER, &[]);
            }
        }
    }

    fn receive(&self) -> Option<DhcpMessage> {
        let mut buffer = [0; 1500];
        let (length, _) = self.socket.recv_from(&mut buffer).ok()?;
        DhcpMessage::parse(&buffer[..length]).filter(|message| message.op == 2)
    }

    fn result(&self) -> Storm {
        let done: Vec<_> = self.clients.iter().filter_map(|client| client.done).collect();
        let mut restarts = BTreeMap::new();
        self.clients.iter().for_each(|client| *restarts.entry(client.restarts).or_default() += 1);
        let addresses: BTreeSet<_> = done.iter().map(|(address, _)| address).collect();
        Storm {
            clients: self.clients.len(),
            arrivals: self.clients.last().unwrap().began - self.clients[0].began,
            served: done.len(),
            restarts,
            longest: done.iter().map(|(_, took)| *took).max().unwrap_or_default(),
            given_twice: done.len() - addresses.len(),
        }
    }
}

impl fmt::Display for Storm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { clients, arrivals, served, longest, given_twice, .. } = self;
        write!(
            f,
            "{clients} clients started within {arrivals:.1?}; {served} were served, the slowest after {longest:.3?}; "
        )?;
        for (times, count) in self.restarts.iter().filter(|(times, _)| **times > 0) {
            write!(f, "{count} needed {} attempts; ", times + 1)?;
        }
        let most = self.restarts.keys().last().copied().unwrap_or_default();
        write!(f, "most restarts of one client: {most}; {given_twice} addresses given to two clients")
    }
}
