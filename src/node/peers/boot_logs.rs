//! The logs of failed boots. Each stays with the node that the machine has reported to.
//!
//! A log is too large for a record. The node writes an empty one, so that others know whom to ask.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use fabric::swarm::{NodeKey, SwarmHandle};
use linux::mac::Mac;
use model::boot_log;
use parking_lot::Mutex;
use pxe::files::{FileError, ServedFile};

use super::ask::get;
use crate::serve::route::BOOT_LOG;
use crate::topic::{self, BOOT_LOGS};

/// Most machines whose logs a node keeps, in 8 KiB each at most.
const MAX_LOGS: usize = 256;
/// How long the node that has a log may take to answer.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The logs that this node keeps, oldest first, each as the query that it came in.
#[derive(Clone, Default)]
pub(crate) struct Kept(Arc<Mutex<VecDeque<(Mac, String)>>>);

impl Kept {
    /// Answers another node's request for the log of the machine `mac`.
    pub(crate) fn file(&self, mac: &str) -> Result<ServedFile, FileError> {
        let log = mac.parse().ok().and_then(|mac| self.get(mac)).ok_or(FileError::NotFound)?;
        Ok(ServedFile::memory("text/plain", log))
    }

    fn get(&self, mac: Mac) -> Option<String> {
        self.0.lock().iter().find(|(owner, _)| *owner == mac).map(|(_, log)| log.clone())
    }

    fn put(&self, mac: Mac, log: String) {
        let mut logs = self.0.lock();
        logs.retain(|(owner, _)| *owner != mac);
        if logs.len() >= MAX_LOGS {
            logs.pop_front();
        }
        logs.push_back((mac, log));
    }
}

/// Keeps logs, and finds those that other nodes keep.
#[derive(Clone)]
pub(crate) struct BootLogs {
    pub(crate) swarm: SwarmHandle,
    pub(crate) key: NodeKey,
    pub(crate) kept: Kept,
}

impl BootLogs {
    /// Keeps the log in the `query` of a machine's report, if that has one.
    pub(crate) async fn keep(&self, mac: Mac, query: &str) {
        if boot_log::lines(query).is_none() {
            return;
        }
        self.kept.put(mac, query.to_owned());
        let record = topic::record(BOOT_LOGS, mac.0.to_vec(), Vec::new());
        if let Err(error) = self.swarm.put_records(vec![record]).await {
            tracing::debug!(%error, "other nodes do not learn of a boot log");
        }
    }

    /// Returns the latest log of a machine with its age; `None` if there is none, or its node does not answer.
    pub(crate) async fn find(&self, mac: Mac) -> Option<(Duration, Vec<String>)> {
        let records = self.swarm.records(BOOT_LOGS).await;
        let latest = records.iter().filter(|record| record.key == mac.0).min_by_key(|record| record.age)?;
        let log = if latest.author == self.swarm.node() {
            self.kept.get(mac)?
        } else {
            let (members, route) = (self.swarm.members(), format!("{BOOT_LOG}{mac}"));
            let keeper = members.iter().find(|member| member.node == latest.author)?;
            tokio::time::timeout(TIMEOUT, get(&self.swarm, &self.key, keeper, &route)).await.ok()?.ok()??
        };
        Some((latest.age, boot_log::lines(&log)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_that_was_written_first_makes_room() {
        let (kept, mac) = (Kept::default(), |number: u16| {
            Mac([2, 0, 0, 0, number.to_be_bytes()[0], number.to_be_bytes()[1]])
        });
        for number in (0..256).chain([0, 256]) {
            kept.put(mac(number), number.to_string());
        }
        assert_eq!([0, 1, 256].map(|number| kept.get(mac(number)).is_some()), [true, false, true]);
    }
}
