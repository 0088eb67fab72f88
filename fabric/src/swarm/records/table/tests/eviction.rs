//! Full tables.

use super::reboots::{node, pull};
use super::*;

/// The last topic is protected, and 9 is not listed.
const ORDER: [u8; 3] = [2, 1, 3];

fn ordered(n: u8, capacity: usize) -> Table {
    let mut table = Table::with_capacity(signer(n), capacity);
    table.set_eviction_order(ORDER.to_vec());
    table
}

fn records(topic: u8, count: u32) -> Vec<NewRecord> {
    (0..count).map(|key| NewRecord { topic, key: key.to_be_bytes().to_vec(), ..new(0, 0) }).collect()
}

fn counts(table: &Table, now: Instant) -> [usize; 4] {
    [9, 2, 1, 3].map(|topic| table.topic(topic, now).len())
}

#[test]
fn an_author_loses_unknown_topics_first_and_then_follows_the_order() {
    let now = Instant::now();
    let mut author = node(1);
    author.put([9, 2, 1, 3].into_iter().flat_map(|topic| records(topic, 2)).collect(), now).1.unwrap();
    let mut table = ordered(1, 12);
    let mut seen = Vec::new();
    for more in [5, 7, 9] {
        author.put(records(1, more + 2), now).1.unwrap();
        pull(&mut table, &author, now);
        seen.push(counts(&table, now));
    }
    assert_eq!(seen, [[1, 2, 7, 2], [0, 1, 9, 2], [0, 0, 10, 2]]);
}

#[test]
fn the_protected_topic_stays_although_its_author_has_the_most_but_cannot_fill_the_table() {
    let now = Instant::now();
    let mut table = ordered(1, 40);
    let mut server = node(100);
    server.put(records(3, 10), now).1.unwrap();
    pull(&mut table, &server, now);
    for mut other in (0..20).map(node) {
        other.put(records(1, 2), now).1.unwrap();
        pull(&mut table, &other, now);
    }
    assert_eq!(counts(&table, now), [0, 0, 30, 10]);
    server.put(records(3, 100), now).1.unwrap();
    pull(&mut table, &server, now);
    assert_eq!(counts(&table, now), [0, 0, 30, 10]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn a_full_table_depends_on_the_set_of_records_alone(
        written in prop::collection::vec((0..3u32, 1..5u8, 1..6u32), 1..10),
    ) {
        let now = Instant::now();
        let mut authors: Vec<_> = (0..3).map(node).collect();
        let mut batches = Vec::new();
        for (author, topic, count) in written {
            batches.extend(authors[author as usize].put(records(topic, count), now).0);
        }
        let mut one = ordered(8, 8);
        let mut other = ordered(9, 8);
        for (first, last) in batches.iter().zip(batches.iter().rev()) {
            one.merge(first, now).unwrap();
            other.merge(last, now).unwrap();
        }
        prop_assert_eq!(one.digests(), other.digests());
    }
}

#[test]
fn a_table_shrinks_with_the_fabric_and_gets_its_records_back() {
    let now = Instant::now();
    let mut table = Table::new(signer(1));
    table.set_eviction_order(ORDER.to_vec());
    table.set_members(5000);
    let most = u32::try_from(MAX_RECORDS).unwrap();
    table.put([records(1, most), records(3, 5)].concat(), now).1.unwrap();

    table.set_members(100);
    assert!(table.renew(now).is_empty());
    assert_eq!(table.len(), MAX_RECORDS);

    table.set_members(5000);
    assert_eq!(table.renew(now).len(), 1);
    assert_eq!(table.len(), MAX_RECORDS + 5);
}

#[test]
#[ignore = "soak: signs and verifies 10,000 batches"]
fn soak_ten_thousand_members_of_a_private_fabric_lose_no_record() {
    // The lengths of the values. A member writes its address, its state, two host keys, the source of its key and its
    // public key, and may report obstacles and faults. For a machine that it boots it writes a lease, a state, and the
    // end of an order.
    const LENGTHS: [usize; 11] = [20, 130, 80, 160, 10, 32, 40, 10, 20, 130, 0];
    let now = Instant::now();
    let mut table = Table::new(signer(1));
    table.set_members(10_000);
    for mut member in (0..10_000).map(node) {
        let record =
            |(topic, length)| NewRecord { topic, key: vec![0; 8], value: vec![0; length], lifetime: None };
        for batch in member.put((0..).zip(LENGTHS).map(record).collect(), now).0 {
            table.merge(&batch, now).unwrap();
        }
    }
    assert_eq!(table.len(), 10_000 * LENGTHS.len());
}
