//! The open connections, and which of them is closed to admit a new one. Pure bookkeeping.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio_util::sync::CancellationToken;

use crate::slots::{Slot, select_victim};

/// What the table and a connection share.
#[derive(Debug, Clone, Default)]
pub(super) struct ConnectionState {
    /// Set while a request is answered. Connections without it are idle, and are evicted first.
    pub(super) answering: Arc<AtomicBool>,
    /// Closes the connection.
    pub(super) close: CancellationToken,
}

/// Open connections in the order in which they were accepted.
#[derive(Debug)]
pub(super) struct Connections {
    open: BTreeMap<u64, (IpAddr, ConnectionState)>,
    max: usize,
    next: u64,
}

impl Connections {
    pub(super) fn new(max: usize) -> Self {
        Self { open: BTreeMap::new(), max, next: 0 }
    }

    /// Registers a connection of `client`, evicting another one if necessary; `None` if it must be closed at once.
    pub(super) fn opened(&mut self, client: IpAddr) -> Option<(u64, ConnectionState)> {
        if self.open.len() >= self.max && !self.make_room(client) {
            return None;
        }
        self.next += 1;
        let state = ConnectionState::default();
        self.open.insert(self.next, (client, state.clone()));
        Some((self.next, state))
    }

    /// Closes one connection, for when the system has run out of file descriptors.
    pub(super) fn close_one(&mut self) {
        self.make_room(Ipv4Addr::UNSPECIFIED.into());
    }

    fn make_room(&mut self, newcomer: IpAddr) -> bool {
        let taken = self.open.iter().map(|(&key, (client, state))| Slot {
            key,
            client: *client,
            idle: !state.answering.load(Ordering::Relaxed),
        });
        let given_up = select_victim(taken, newcomer).and_then(|key| self.open.remove(&key));
        given_up.is_some_and(|(_, state)| {
            state.close.cancel();
            true
        })
    }

    pub(super) fn closed(&mut self, id: u64) {
        self.open.remove(&id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_connections_of_one_address_make_room_for_others() {
        let [greedy, honest] = [1, 2].map(|host| IpAddr::from([192, 0, 2, host]));
        let mut connections = Connections::new(3);
        let held: Vec<_> = (0..3).filter_map(|_| connections.opened(greedy)).collect();
        assert!(connections.opened(greedy).is_none(), "no address displaces itself");
        let (id, state) = connections.opened(honest).unwrap();
        assert_eq!(held.iter().filter(|(_, state)| state.close.is_cancelled()).count(), 1);
        assert!(held[0].1.close.is_cancelled() && !state.close.is_cancelled(), "the oldest is closed");
        connections.closed(id);
        assert!(connections.opened(greedy).is_some());
        connections.close_one();
        assert_eq!(connections.open.len(), 2);
    }

    #[test]
    fn a_new_client_does_not_displace_the_only_active_connection_of_another() {
        let mut connections = Connections::new(2);
        for host in [1, 2] {
            let (_, state) = connections.opened([192, 0, 2, host].into()).unwrap();
            state.answering.store(true, Ordering::Relaxed);
        }
        assert!(connections.opened([192, 0, 2, 3].into()).is_none());
    }
}
