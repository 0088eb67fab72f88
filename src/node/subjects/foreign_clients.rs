//! The foreign images that machines have started from this node.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use fabric::id::ObjectId;

/// Most clients that are remembered. The earliest start is forgotten first.
const MAX_CLIENTS: usize = 4096;

/// The release that each client has started, and when. An order for one boot is over by then, and no longer says so.
#[derive(Default)]
pub(crate) struct ForeignClients(BTreeMap<IpAddr, (ObjectId, Instant)>);

impl ForeignClients {
    /// Records a start. Returns true, because that is a change.
    pub(crate) fn insert(&mut self, client: IpAddr, release: ObjectId, now: Instant) -> bool {
        if self.0.len() >= MAX_CLIENTS
            && let Some((&earliest, _)) = self.0.iter().min_by_key(|(_, (_, started))| *started)
        {
            self.0.remove(&earliest);
        }
        self.0.insert(client, (release, now));
        true
    }

    /// Forgets a client that begins another boot. Returns whether it was known.
    pub(crate) fn remove(&mut self, client: IpAddr) -> bool {
        self.0.remove(&client).is_some()
    }

    pub(crate) fn get(&self, client: IpAddr) -> Option<ObjectId> {
        self.0.get(&client).map(|(release, _)| *release)
    }

    /// Returns the releases that were started within the last `period`.
    pub(crate) fn started_within(&self, period: Duration, now: Instant) -> impl Iterator<Item = ObjectId> {
        let recent = self.0.values().filter(move |(_, started)| now.duration_since(*started) < period);
        recent.map(|(release, _)| *release)
    }
}
