//! The topics of the swarm's records: their numbers, their lifetimes, and the order in which a full table evicts them.
//!
//! A topic is one kind of record. Below, "by" names a record's key, and the author is the node that has written the record.
//! The numbers are an interface between versions: add, never renumber. 5 and 6 are not in use.

use std::time::Duration;

use fabric::swarm::{MAX_AGE, NewRecord};

/// Leases, by their holder.
pub(crate) const LEASES: u8 = 1;
/// States of machines, by MAC address.
pub(crate) const STATES: u8 = 2;
/// SSH host keys, by their type.
pub(crate) const HOST_KEYS: u8 = 3;
/// Paused rollouts, by their object.
pub(crate) const HOLDS: u8 = 4;
/// Where the author's key comes from.
pub(crate) const IDENTITIES: u8 = 7;
/// The neighbours that the author cannot reach.
pub(crate) const OBSTACLES: u8 = 8;
/// The chunks that boots read, by their root.
pub(crate) const BOOT_SETS: u8 = 9;
/// The machines of which the author keeps the log of a failed boot or a crash, by MAC address.
pub(crate) const BOOT_LOGS: u8 = 10;
/// The author's public key, for encrypted files.
pub(crate) const PUBLIC_KEYS: u8 = 11;
/// The images of which the author has the whole root or all files, by their blob.
pub(crate) const HOLDERS: u8 = 12;
/// The files of `up --files` that the author has, by the hash of their name.
pub(crate) const OWN_FILES: u8 = 13;
/// The orders to boot once that are active, by their id.
pub(crate) const ACTIVE_ORDERS: u8 = 14;
/// The orders to boot once that are done, by their id.
pub(crate) const DONE_ORDERS: u8 = 15;
/// The faults that the author has found in itself.
pub(crate) const FAULTS: u8 = 16;
/// The marks that a boot has ended, by the name of their machine.
pub(crate) const ENDED_MARKS: u8 = 17;
/// The addresses that devices have requested from other DHCP servers, by the name of the device.
pub(crate) const DEVICE_ADDRESSES: u8 = 18;
/// The parts of signed heads that are in conflict, by their hash.
pub(crate) const LOST_HEADS: u8 = 19;
/// The machines that have asked the author to be admitted, by their node id.
pub(crate) const APPLICANTS: u8 = 20;
/// What the author has last seen of a machine's firmware, by MAC address.
pub(crate) const SIGHTINGS: u8 = 21;
/// Why the author has not vouched for a waiting machine, by its node id.
pub(crate) const REFUSALS: u8 = 22;

/// The swarm renews such a record while its author runs.
const RENEWED: Option<Duration> = None;
/// How long a machine stays listed as waiting after the last member that it has asked has gone.
pub(crate) const APPLICATION: Duration = Duration::from_secs(60);
/// How long a machine may take from its PXE request until it asks for its voucher.
pub(crate) const SIGHTING: Duration = Duration::from_mins(15);
/// How long a member's pause of a rollout lasts unless an operator intervenes.
const HOLD: Duration = Duration::from_secs(3600);

/// Each topic with the lifetime of its records. A full table evicts from the top; the comments say what that costs.
///
/// Full tables converge only if all nodes have the same order. A new topic at the top preserves the order, because the swarm
/// evicts unknown topics first, the highest first. A new topic is also safe if no node writes it beside the previous release.
const TABLE: [(u8, Option<Duration>); 20] = [
    // `explain` does not say why a machine waits.
    (REFUSALS, Some(APPLICATION)),
    // The operator does not see a machine that waits, unless that asks the operator's own node.
    (APPLICANTS, Some(APPLICATION)),
    // A node that has just booted does not know of a conflict, until another one writes the records again.
    (LOST_HEADS, Some(MAX_AGE)),
    // `status` does not name a device that has another address.
    (DEVICE_ADDRESSES, Some(MAX_AGE)),
    // A node that has just booted shows a mark that has ended.
    (ENDED_MARKS, Some(MAX_AGE)),
    // A lazy root starts more slowly.
    (BOOT_SETS, RENEWED),
    // A log cannot be found.
    (BOOT_LOGS, Some(MAX_AGE)),
    // `member ls` lacks a detail.
    (IDENTITIES, RENEWED),
    // A blocked or sick node is not named.
    (OBSTACLES, RENEWED),
    (FAULTS, RENEWED),
    // SSH asks whether to trust a machine.
    (HOST_KEYS, RENEWED),
    // New files cannot be encrypted for a member.
    (PUBLIC_KEYS, RENEWED),
    // An operator must repeat an order.
    (ACTIVE_ORDERS, Some(model::foreign::once::LIFETIME)),
    // A machine waits to be admitted.
    (SIGHTINGS, Some(SIGHTING)),
    // Only ARP protects an address. A client's record ends soon after its lease.
    (LEASES, RENEWED),
    // A machine does not find what it boots.
    (OWN_FILES, RENEWED),
    (HOLDERS, RENEWED),
    // A rollout waits. A state that another node than the machine's own writes lasts `MAX_AGE`.
    (STATES, RENEWED),
    // A paused rollout continues.
    (HOLDS, Some(HOLD)),
    // An installer runs twice. These records outlast those of the active orders.
    (DONE_ORDERS, Some(MAX_AGE)),
];

/// Returns a record with the lifetime of its topic.
pub(crate) fn record(topic: u8, key: Vec<u8>, value: Vec<u8>) -> NewRecord {
    let row = TABLE.iter().find(|(number, _)| *number == topic);
    NewRecord { topic, key, value, lifetime: row.and_then(|(_, lifetime)| *lifetime) }
}

/// Returns all topics, beginning with the one that a full table evicts first.
pub(crate) fn eviction_order() -> Vec<u8> {
    TABLE.iter().map(|(topic, _)| *topic).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_topic_has_one_row() {
        let mut topics = eviction_order();
        topics.sort_unstable();
        assert_eq!(topics, (1..=4).chain(7..=REFUSALS).collect::<Vec<_>>());
    }

    #[test]
    fn the_end_of_an_order_outlasts_the_order() {
        let lifetime = |topic| record(topic, Vec::new(), Vec::new()).lifetime.unwrap();
        assert!(lifetime(DONE_ORDERS) > lifetime(ACTIVE_ORDERS));
        assert_eq!(eviction_order().last(), Some(&DONE_ORDERS));
    }
}
