//! Remembers the foreign (third-party) images that machines have started from this node.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use fabric::id::ObjectId;

/// Most clients that are remembered. The earliest start is forgotten first.
const MAX_CLIENTS: usize = 4096;

/// The image that each client has started last. A one-time boot ends with the start, so it cannot name the release afterwards.
#[derive(Default)]
pub(crate) struct ForeignClients(BTreeMap<IpAddr, Start>);

struct Start {
    release: ObjectId,
    at: Instant,
    /// Whether another boot has begun at this address.
    is_over: bool,
}

impl ForeignClients {
    /// Records a start. Returns true, because that is a change.
    pub(crate) fn insert(&mut self, client: IpAddr, release: ObjectId, now: Instant) -> bool {
        if self.0.len() >= MAX_CLIENTS
            && let Some((&earliest, _)) = self.0.iter().min_by_key(|(_, start)| start.at)
        {
            self.0.remove(&earliest);
        }
        self.0.insert(client, Start { release, at: now, is_over: false });
        true
    }

    /// Records that another boot begins at the address of a client. Returns whether it was known.
    pub(crate) fn end(&mut self, client: IpAddr) -> bool {
        let Some(start) = self.0.get_mut(&client) else { return false };
        start.is_over = true;
        true
    }

    /// Returns the release that a client runs.
    pub(crate) fn get(&self, client: IpAddr) -> Option<ObjectId> {
        self.0.get(&client).filter(|start| !start.is_over).map(|start| start.release)
    }

    /// Returns the releases that were started within the last `period`. Machines may share an address, so a later boot
    /// there does not show that an installer has ended.
    pub(crate) fn started_within(&self, period: Duration, now: Instant) -> impl Iterator<Item = ObjectId> {
        let recent = self.0.values().filter(move |start| now.duration_since(start.at) < period);
        recent.map(|start| start.release)
    }
}
