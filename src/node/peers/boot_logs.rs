//! The logs of failed boots and of crashes.
//!
//! The log of a failed boot stays with the node that the machine has reported to. The log of a crash stays with the
//! machine's own node.
//!
//! A log is too large for a record. The node writes a record without the log, so that other nodes know whom to ask. The record's
//! value is empty for a failed boot. For a crash, it is the seconds from the crash until the record was written.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use fabric::swarm::{NodeKey, Record, SwarmHandle};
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

/// The logs that this node stores, oldest first, each encoded as the URL query of a machine's report.
#[derive(Clone, Default)]
pub(crate) struct StoredLogs(Arc<Mutex<VecDeque<(Mac, String)>>>);

impl StoredLogs {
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

/// A log that a node has sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundLog {
    /// The time since the failure.
    pub age: Duration,
    /// Whether the kernel crashed. Otherwise a phase of the first stage failed.
    pub is_crash: bool,
    /// The messages, oldest first.
    pub lines: Vec<String>,
}

/// Keeps logs, and finds those that other nodes keep.
#[derive(Clone)]
pub(crate) struct BootLogs {
    pub(crate) swarm: SwarmHandle,
    pub(crate) key: NodeKey,
    pub(crate) stored: StoredLogs,
}

impl BootLogs {
    /// Keeps the log in the `query` of a machine's report, if that has one.
    pub(crate) async fn keep(&self, mac: Mac, query: &str) {
        if boot_log::lines(query).is_some() {
            self.offer(mac, query.to_owned(), Vec::new()).await;
        }
    }

    /// Keeps the log of a crash of this node's machine, which was `age` ago.
    pub(crate) async fn keep_crash(&self, mac: Mac, age: Duration, lines: &[String]) {
        self.offer(mac, boot_log::query(lines), age.as_secs().to_be_bytes().to_vec()).await;
    }

    async fn offer(&self, mac: Mac, query: String, value: Vec<u8>) {
        self.stored.put(mac, query);
        let record = topic::record(BOOT_LOGS, mac.0.to_vec(), value);
        if let Err(error) = self.swarm.put_records(vec![record]).await {
            tracing::debug!(%error, "other nodes do not learn of a boot log");
        }
    }

    /// Returns the latest log of a machine; `None` if there is none, or its node does not answer.
    /// The log of a failed boot counts only while the machine `is_booting`.
    pub(crate) async fn find(&self, mac: Mac, is_booting: bool) -> Option<FoundLog> {
        let records = self.swarm.records(BOOT_LOGS).await;
        let latest = latest(&records, mac, is_booting)?;
        let log = if latest.author == self.swarm.node() {
            self.stored.get(mac)?
        } else {
            let members = self.swarm.members();
            let route = format!("{BOOT_LOG}{mac}");
            let author = members.iter().find(|member| member.node == latest.author)?;
            let answer = tokio::time::timeout(TIMEOUT, get(&self.swarm, &self.key, author, &route)).await;
            let Ok(Ok(Some(log))) = answer else { return None };
            log
        };
        let crash = crash_age(latest);
        Some(FoundLog {
            age: crash.unwrap_or(latest.age),
            is_crash: crash.is_some(),
            lines: boot_log::lines(&log)?,
        })
    }
}

/// Returns the record that was written last of those that count for a machine.
fn latest(records: &[Record], mac: Mac, is_booting: bool) -> Option<&Record> {
    let counts = |record: &&Record| record.key == mac.0 && (is_booting || crash_age(record).is_some());
    records.iter().filter(counts).min_by_key(|record| record.age)
}

/// Returns the time since the crash; `None` if the record is about a failed boot.
fn crash_age(record: &Record) -> Option<Duration> {
    let seconds = u64::from_be_bytes(*record.value.first_chunk()?);
    Some(Duration::from_secs(seconds).saturating_add(record.age))
}

#[cfg(test)]
mod tests {
    use fabric::id::{Hash, NodeId};

    use super::*;

    #[test]
    fn a_crash_outlasts_the_failures_of_the_next_boot() {
        let mac = Mac([2; 6]);
        let record = |value: &[u8], age| Record {
            topic: BOOT_LOGS,
            key: mac.0.to_vec(),
            author: NodeId(Hash::of(value)),
            value: value.to_vec(),
            age: Duration::from_secs(age),
        };
        let records = [record(&100_u64.to_be_bytes(), 20), record(&[], 10)];
        assert_eq!(latest(&records, mac, true).map(crash_age), Some(None));
        assert_eq!(latest(&records, mac, false).and_then(crash_age), Some(Duration::from_secs(120)));
        assert_eq!(latest(&records[1..], mac, false), None);
    }

    #[test]
    fn the_log_that_was_written_first_makes_room() {
        let stored = StoredLogs::default();
        let mac = |number: u16| Mac([2, 0, 0, 0, number.to_be_bytes()[0], number.to_be_bytes()[1]]);
        for number in (0..256).chain([0, 256]) {
            stored.put(mac(number), number.to_string());
        }
        assert_eq!([0, 1, 256].map(|number| stored.get(mac(number)).is_some()), [true, false, true]);
    }
}
