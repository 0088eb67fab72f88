//! Queues the requests that wait for this node's turn, and remembers the replies of other servers on the link.
//!
//! A node that is not the first responder of a client *stands by*: it waits, and answers only if it has seen no reply by then.

use std::collections::{BTreeSet, HashMap};
use std::net::Ipv4Addr;
use std::time::Duration;

use super::Request;
use crate::dhcp::client::ClientKey;
use crate::dhcp::lease::LeaseState;
use crate::dhcp::packet::MessageType;
use crate::dhcp::table::STALE_KEEP;
use crate::dhcp::time::Time;

/// Most clients that this node stands by for: several thousand machines that are powered on together.
const MAX_STANDBYS: usize = 4096;
/// Most replies remembered: one for each client that may be waiting.
const MAX_REPLIES: usize = 4096;
/// Shortest time for which an address in a reply counts as taken without a lease record: as long as an offer lasts.
const REPLY_LIFE: Duration = Duration::from_secs(12);

/// A request that waits for its turn.
#[derive(Debug)]
struct Waiting {
    arrived: Time,
    due: Time,
    request: Request,
}

/// The latest request of each client, until its turn comes.
#[derive(Debug, Default)]
pub(super) struct Standby {
    waiting: HashMap<ClientKey, Waiting>,
    by_due: BTreeSet<(Time, ClientKey)>,
    by_arrival: BTreeSet<(Time, ClientKey)>,
}

impl Standby {
    /// Adds a request; it replaces the client's earlier one. If too many wait, it drops the oldest one and returns
    /// true: a flood cannot keep newcomers out, and the dropped client sends its request again.
    pub(super) fn add(&mut self, arrived: Time, due: Time, request: Request) -> bool {
        let key = request.key();
        self.remove(&key);
        let oldest = self.by_arrival.first().filter(|_| self.waiting.len() >= MAX_STANDBYS).copied();
        let dropped = oldest.is_some_and(|(_, key)| self.remove(&key).is_some());
        self.by_due.insert((due, key));
        self.by_arrival.insert((arrived, key));
        self.waiting.insert(key, Waiting { arrived, due, request });
        dropped
    }

    /// Removes a client's request.
    pub(super) fn remove(&mut self, key: &ClientKey) -> Option<Request> {
        let Waiting { arrived, due, request } = self.waiting.remove(key)?;
        self.by_due.remove(&(due, *key));
        self.by_arrival.remove(&(arrived, *key));
        Some(request)
    }

    /// Removes a client's request if it belongs to this transaction.
    pub(super) fn cancel(&mut self, key: &ClientKey, xid: u32) {
        if self.waiting.get(key).is_some_and(|waiting| waiting.request.packet.xid == xid) {
            self.remove(key);
        }
    }

    /// Returns the type of a client's waiting request, if that [is repeated](Request::is_repeated).
    pub(super) fn repeated(&self, key: &ClientKey) -> Option<MessageType> {
        let request = &self.waiting.get(key)?.request;
        request.is_repeated.then_some(request.packet.message_type)
    }

    pub(super) fn pop_due(&mut self, now: Time) -> Option<Request> {
        let &(due, key) = self.by_due.first()?;
        if due > now {
            return None;
        }
        self.remove(&key)
    }

    pub(super) fn next_due(&self) -> Option<Time> {
        self.by_due.first().map(|&(due, _)| due)
    }
}

/// The sender of a reply seen on the link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Server {
    /// A node of this fabric, according to its lease records.
    Node,
    Unknown,
}

/// A reply of another server.
#[derive(Debug, Clone, Copy)]
struct Reply {
    xid: u32,
    server: Server,
    address: Option<Ipv4Addr>,
    /// Whether the client has requested the address. The reply itself was not seen then.
    is_requested: bool,
    seen: Time,
    until: Time,
}

/// The latest reply of another server to each client.
/// Its address counts as taken until the lease record arrives; a record may be lost with the node that wrote it.
#[derive(Debug, Default)]
pub(super) struct SeenReplies {
    by_client: HashMap<ClientKey, Reply>,
    by_address: HashMap<Ipv4Addr, ClientKey>,
    by_end: BTreeSet<(Time, ClientKey)>,
}

impl SeenReplies {
    /// Notes a reply. Its address, if it has one, belongs to the client for `life`.
    pub(super) fn add(
        &mut self,
        now: Time,
        key: ClientKey,
        xid: u32,
        server: Server,
        address: Option<Ipv4Addr>,
        life: Duration,
    ) {
        if life.is_zero()
            && self.by_client.get(&key).is_some_and(|known| known.is_requested && known.xid == xid)
        {
            // An offer that came too late.
            return;
        }
        self.remove(&key);
        if self.by_client.len() >= MAX_REPLIES
            && let Some(&(_, first)) = self.by_end.first()
        {
            self.remove(&first);
        }
        let until = now + life.max(REPLY_LIFE);
        self.by_end.insert((until, key));
        if let Some(address) = address {
            self.by_address.insert(address, key);
        }
        self.by_client.insert(key, Reply { xid, server, address, is_requested: false, seen: now, until });
    }

    /// Notes that a client has requested `address` from another server.
    pub(super) fn add_requested(&mut self, now: Time, key: ClientKey, xid: u32, address: Ipv4Addr) {
        self.add(now, key, xid, Server::Unknown, Some(address), STALE_KEEP);
        if let Some(reply) = self.by_client.get_mut(&key) {
            reply.is_requested = true;
        }
    }

    fn remove(&mut self, key: &ClientKey) {
        self.forget_address(key);
        if let Some(reply) = self.by_client.remove(key) {
            self.by_end.remove(&(reply.until, *key));
        }
    }

    /// Lets a lease record of a client replace its reply. A requested address stays until a record confirms one.
    pub(super) fn note_record(&mut self, key: &ClientKey, state: LeaseState) {
        let is_requested = self.by_client.get(key).is_some_and(|reply| reply.is_requested);
        if !is_requested || matches!(state, LeaseState::Bound | LeaseState::Member) {
            self.forget_address(key);
        }
    }

    pub(super) fn forget_address(&mut self, key: &ClientKey) {
        if let Some(address) = self.by_client.get_mut(key).and_then(|reply| reply.address.take())
            && self.by_address.get(&address) == Some(key)
        {
            self.by_address.remove(&address);
        }
    }

    pub(super) fn purge(&mut self, now: Time) {
        while let Some(&(until, key)) = self.by_end.first()
            && until <= now
        {
            self.remove(&key);
        }
    }

    /// Returns the address that another server offered or gave to this client.
    pub(super) fn address_of(&self, now: Time, key: &ClientKey) -> Option<Ipv4Addr> {
        self.by_client.get(key).filter(|reply| now < reply.until)?.address
    }

    /// Returns the client to which another server offered or gave this address.
    pub(super) fn client_at(&self, now: Time, address: Ipv4Addr) -> Option<ClientKey> {
        self.by_address.get(&address).copied().filter(|key| self.address_of(now, key) == Some(address))
    }

    /// Whether another server offered or gave this address to another client.
    pub(super) fn is_offered_to_another(&self, now: Time, key: &ClientKey, address: Ipv4Addr) -> bool {
        self.client_at(now, address).is_some_and(|other| other != *key)
    }

    /// Whether another client has requested this address from another server.
    pub(super) fn is_requested_by_another(&self, now: Time, key: &ClientKey, address: Ipv4Addr) -> bool {
        let reply = self.by_address.get(&address).and_then(|other| self.by_client.get(other));
        reply.is_some_and(|reply| reply.is_requested) && self.is_offered_to_another(now, key, address)
    }

    /// Returns who answered this request already.
    /// The answer may be read before the request, because they arrive at different sockets.
    pub(super) fn answered_just_now(&self, now: Time, request: &Request, within: Duration) -> Option<Server> {
        let reply = self.by_client.get(&request.key())?;
        let is_answer = reply.xid == request.packet.xid && !reply.is_requested;
        (is_answer && now.since(reply.seen) < within).then_some(reply.server)
    }
}
