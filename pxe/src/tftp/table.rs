//! Tracks the transfers under way, and decides whether one more may begin. Does no I/O.
//!
//! A transfer is *unanswered* until the client's first ACK, so its source address may be forged.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use tokio_util::sync::CancellationToken;

use crate::ipv6::counted_as;
use crate::slots::{Slot, select_victim};

/// Most unanswered transfers per address. Anybody can forge the source address of a request: this limits the traffic to
/// the victim to about 12 kB/s. A machine that boots has one such transfer at a time.
const MAX_UNANSWERED: usize = 32;

/// What the table and a running transfer share.
#[derive(Debug, Clone, Default)]
pub(super) struct TransferState {
    /// Set once the client has answered. From then on, an identical request starts a new transfer.
    pub(super) answered: Arc<AtomicBool>,
    /// Ends the transfer.
    pub(super) abort: CancellationToken,
}

#[derive(Debug)]
struct Entry {
    id: u64,
    request: Bytes,
    state: TransferState,
}

impl Entry {
    fn answered(&self) -> bool {
        self.state.answered.load(Ordering::Relaxed)
    }
}

/// What to do with a request.
#[derive(Debug)]
pub(super) enum RequestDecision {
    /// Begin a transfer with this id and state.
    Begin(u64, TransferState),
    /// The client repeated its request; the transfer under way answers it.
    Repeated,
    /// A limit is reached. Send no answer: firmware retries after some seconds, while an ERROR would end its boot.
    Full,
}

/// The transfers under way, by the client's address and port.
#[derive(Debug)]
pub(super) struct Table {
    entries: HashMap<SocketAddr, Entry>,
    max: usize,
    next_id: u64,
}

impl Table {
    pub(super) fn new(max: usize) -> Self {
        Self { entries: HashMap::new(), max, next_id: 0 }
    }

    pub(super) fn request(&mut self, client: SocketAddr, request: &[u8]) -> RequestDecision {
        if let Some(entry) = self.entries.get(&client) {
            if entry.request == request && !entry.answered() {
                return RequestDecision::Repeated;
            }
            // Boot ROMs with a fixed port request their next file this way.
            self.abort(client);
        }
        let unanswered = |(of, entry): &(&SocketAddr, &Entry)| {
            counted_as(of.ip()) == counted_as(client.ip()) && !entry.answered()
        };
        if self.entries.iter().filter(unanswered).count() >= MAX_UNANSWERED {
            return RequestDecision::Full;
        }
        if self.entries.len() >= self.max {
            let taken = self.entries.iter().map(|(of, entry)| Slot {
                key: (entry.id, *of),
                client: counted_as(of.ip()),
                idle: !entry.answered(),
            });
            match select_victim(taken, counted_as(client.ip())) {
                Some((_, other)) => self.abort(other),
                None => return RequestDecision::Full,
            }
        }
        let id = self.next_id;
        self.next_id += 1;
        let state = TransferState::default();
        let request = Bytes::copy_from_slice(request);
        self.entries.insert(client, Entry { id, request, state: state.clone() });
        RequestDecision::Begin(id, state)
    }

    fn abort(&mut self, client: SocketAddr) {
        if let Some(entry) = self.entries.remove(&client) {
            entry.state.abort.cancel();
        }
    }

    /// Removes the transfer `id` of `client`, which is over. One that replaced it stays.
    pub(super) fn finished(&mut self, client: SocketAddr, id: u64) {
        if self.entries.get(&client).is_some_and(|entry| entry.id == id) {
            self.entries.remove(&client);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn client(host: u8, port: u16) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, host], port))
    }

    fn begin(table: &mut Table, client: SocketAddr, request: &[u8]) -> (u64, TransferState) {
        match table.request(client, request) {
            RequestDecision::Begin(id, state) => (id, state),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_repeated_request_starts_no_new_transfer() {
        let mut table = Table::new(9);
        let (_, state) = begin(&mut table, client(1, 1), b"a");
        assert_matches!(table.request(client(1, 1), b"a"), RequestDecision::Repeated);
        assert!(!state.abort.is_cancelled());
    }

    #[test]
    fn a_client_with_a_fixed_port_begins_its_next_file() {
        let mut table = Table::new(9);
        let (first, state) = begin(&mut table, client(1, 1), b"a");
        let (_, other) = begin(&mut table, client(1, 1), b"b");
        assert!(state.abort.is_cancelled());
        other.answered.store(true, Ordering::Relaxed);
        begin(&mut table, client(1, 1), b"b");
        assert!(other.abort.is_cancelled());
        table.finished(client(1, 1), first);
        assert_eq!(table.entries.len(), 1, "the end of the old transfer leaves the new one alone");
    }

    #[test]
    fn requests_with_forged_senders_do_not_block_clients() {
        let mut table = Table::new(4);
        let (_, honest) = begin(&mut table, client(1, 1), b"a");
        honest.answered.store(true, Ordering::Relaxed);
        let forged: Vec<_> = (10..20).map(|host| begin(&mut table, client(host, 1), b"a").1).collect();
        assert!(!honest.abort.is_cancelled(), "a client that answers keeps its transfer");
        assert_eq!(forged.iter().filter(|state| !state.abort.is_cancelled()).count(), 3);
        begin(&mut table, client(2, 1), b"a");
        assert_eq!(table.entries.len(), 4);
    }

    #[test]
    fn one_address_has_few_unanswered_transfers() {
        let mut table = Table::new(100);
        for port in 0..MAX_UNANSWERED {
            begin(&mut table, client(1, port as u16), b"a");
        }
        assert_matches!(table.request(client(1, 99), b"a"), RequestDecision::Full);
        begin(&mut table, client(2, 99), b"a");
    }
}
