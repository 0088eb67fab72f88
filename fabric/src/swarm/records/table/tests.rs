mod eviction;
mod reboots;

use std::assert_matches;

use proptest::prelude::*;

use super::*;
use crate::swarm::key::NodeKey;
use crate::swarm::protocol::FabricTag;

const CAPACITY: usize = 6;

fn signer(n: u8) -> Signer {
    Signer { key: NodeKey::from_bytes(&[n + 1; 32]).unwrap(), tag: FabricTag::of(b"t") }
}

fn table(n: u8) -> Table {
    Table::with_capacity(signer(n), CAPACITY)
}

fn new(key: u8, value: u8) -> NewRecord {
    NewRecord { topic: 1, key: vec![key], value: vec![value], lifetime: None }
}

fn contents(table: &Table, now: Instant) -> Vec<(NodeId, Vec<u8>, Vec<u8>)> {
    let mut all: Vec<_> =
        table.topic(1, now).into_iter().map(|record| (record.author, record.key, record.value)).collect();
    all.sort();
    all
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// Records arrive in any order, may repeat, and may exceed the table's capacity.
    #[test]
    fn the_table_depends_on_the_set_of_records_alone(
        written in prop::collection::vec((0..3u8, prop::collection::vec((0..6u8, any::<u8>()), 1..4)), 1..12),
        order in prop::collection::vec(any::<prop::sample::Index>(), 0..20),
    ) {
        let now = Instant::now();
        let mut authors: Vec<_> = (0..3).map(|n| Table::new(signer(n))).collect();
        let batches = written.into_iter().flat_map(|(author, records)| {
            let records = records.into_iter().map(|(key, value)| new(key, value)).collect();
            authors[usize::from(author)].put(records, now).0
        });
        let batches: Vec<Batch> = batches.collect();
        let mut one = table(8);
        let mut other = table(9);
        for batch in &batches {
            one.merge(batch, now).unwrap();
        }
        for batch in order.iter().map(|index| index.get(&batches)).chain(batches.iter().rev()) {
            other.merge(batch, now).unwrap();
        }
        prop_assert_eq!(contents(&one, now), contents(&other, now));
        prop_assert_eq!(one.digests(), other.digests());
        prop_assert!(one.newest.len() <= CAPACITY);
        // The batches that a table forwards are enough for a new node to rebuild it.
        let mut third = table(10);
        for part in one.differing(&Digests::default(), now) {
            third.merge(&part, now).unwrap();
        }
        prop_assert_eq!(third.digests(), one.digests());
    }

    /// Batches mix topics, and their records are replaced and evicted one by one.
    #[test]
    fn the_index_finds_what_decoding_all_records_finds(
        written in prop::collection::vec(prop::collection::vec((0..3u8, 0..4u8), 1..5), 1..12),
    ) {
        let now = Instant::now();
        let mut table = table(1);
        for records in written {
            let records = records.into_iter().map(|(topic, key)| NewRecord { topic, ..new(key, 0) });
            // The table may be full.
            let _ = table.put(records.collect(), now);
            for topic in 0..3 {
                let all = table.records().map(|(author, stored)| {
                    Body::decode(&stored.body).unwrap().record(author, stored.age(now))
                });
                let expected: Vec<Record> = all.filter(|record| record.topic == topic).collect();
                prop_assert!(table.topics.get(&topic).map_or(0, BTreeSet::len) <= expected.len());
                prop_assert_eq!(table.topic(topic, now), expected);
            }
        }
        table.expire(now + MAX_AGE);
        prop_assert!(table.topics.values().all(BTreeSet::is_empty));
    }
}

#[test]
fn digests_show_what_differs() {
    let now = Instant::now();
    let mut one = Table::new(signer(1));
    let mut other = Table::new(signer(2));
    for key in 0..40 {
        for batch in one.put(vec![new(key, 0)], now).0 {
            other.merge(&batch, now).unwrap();
        }
    }
    assert_eq!(one.digests(), other.digests());
    one.put(vec![new(7, 1)], now).1.unwrap();
    let differing: Vec<_> = one.differing(&other.digests(), now).collect();
    assert!(differing.len() < 20, "{} batches for one change", differing.len());
    for batch in differing {
        other.merge(&batch, now).unwrap();
    }
    assert_eq!(one.digests(), other.digests());
}

#[test]
fn a_superseded_record_is_sent_as_its_hash() {
    let now = Instant::now();
    let mut author = Table::new(signer(1));
    author.put((0..MAX_LEAVES as u8).map(|key| new(key, 0)).collect(), now).1.unwrap();
    author.put((1..MAX_LEAVES as u8).map(|key| new(key, 1)).collect(), now).1.unwrap();
    let batches: Vec<Batch> = author.differing(&Digests::default(), now).collect();
    let mut records: Vec<_> = batches.iter().map(|batch| batch.records().len()).collect();
    records.sort_unstable();
    assert_eq!(records, [1, MAX_LEAVES - 1]);
    let mut other = Table::new(signer(2));
    for batch in &batches {
        assert_eq!(other.merge(batch, now).unwrap().as_ref(), Some(batch));
        assert_eq!(other.merge(batch, now), Ok(None), "known");
    }
    assert_eq!(contents(&author, now), contents(&other, now));
}

#[test]
fn changed_records_and_foreign_signatures_are_refused() {
    let now = Instant::now();
    let mut author = Table::new(signer(1));
    let mut other = Table::new(signer(2));
    let batch = author.put(vec![new(1, 1), new(2, 2)], now).0.remove(0);
    let Leaf::Record { body, age } = &batch.leaves[0] else { panic!("{batch:?}") };
    let mut body = body.clone();
    *body.last_mut().unwrap() ^= 1;
    let changed =
        Batch { leaves: vec![Leaf::Record { body, age: *age }, batch.leaves[1].clone()], ..batch.clone() };
    let stolen = Batch { author: *signer(3).key.public().as_bytes(), ..batch.clone() };
    let elsewhere = Signer { tag: FabricTag::of(b"other"), ..signer(1) };
    let elsewhere = Table::new(elsewhere).put(vec![new(1, 1)], now).0.remove(0);
    for forged in [changed, stolen, elsewhere] {
        assert!(other.merge(&forged, now).unwrap_err().offence.is_some());
    }
    let long = Batch { leaves: vec![batch.leaves[0].clone(); MAX_LEAVES + 1], ..batch.clone() };
    assert_eq!(other.merge(&long, now), Err(Refused::default()));
    assert_eq!(contents(&other, now), []);
    // The table accepts the remaining records of a known batch, but ignores the signature sent with them.
    let first =
        Batch { leaves: vec![batch.leaves[0].clone(), Leaf::Hash(batch.hashes()[1])], ..batch.clone() };
    assert_eq!(other.merge(&first, now), Ok(Some(first)));
    let rest = other.merge(&Batch { signature: vec![0; 64], ..batch.clone() }, now).unwrap().unwrap();
    assert_eq!((rest.signature, rest.leaves.last()), (batch.signature, batch.leaves.last()));
}

#[test]
fn one_author_cannot_displace_the_records_of_others() {
    let now = Instant::now();
    let mut honest = Table::new(signer(1));
    let mut greedy = Table::new(signer(2));
    let mut full = table(3);
    for batch in honest.put(vec![new(1, 1), new(2, 1)], now).0 {
        full.merge(&batch, now).unwrap();
    }
    for batch in greedy.put((0..100).map(|key| new(key, 0)).collect(), now).0 {
        full.merge(&batch, now).unwrap();
    }
    assert_eq!((full.newest.len(), full.authors.count(honest.me)), (CAPACITY, 2));
    assert!(full.put(vec![new(1, 1)], now).1.is_ok(), "there is room for another author");
    assert_eq!((full.newest.len(), full.authors.count(honest.me)), (CAPACITY, 2));
}

#[test]
fn a_node_that_restarts_replaces_its_earlier_records() {
    let now = Instant::now();
    let mut before = Table::new(signer(1));
    let mut other = Table::new(signer(2));
    for value in 0..5 {
        for batch in before.put(vec![new(1, value), new(2, value)], now).0 {
            other.merge(&batch, now).unwrap();
        }
    }
    let mut after = Table::new(signer(1));
    let mut batches = after.put(vec![new(1, 9)], now).0;
    assert_eq!(other.merge(&batches.remove(0), now), Ok(None), "its revision is too low");
    for batch in other.differing(&after.digests(), now).collect::<Vec<_>>() {
        after.merge(&batch, now).unwrap();
    }
    for batch in after.renew(now) {
        other.merge(&batch, now).unwrap();
    }
    let expected = [(after.me, vec![1], vec![9]), (after.me, vec![2], vec![4])];
    assert_eq!(contents(&other, now), expected);
    assert_eq!(after.digests(), other.digests());
}

#[test]
fn records_expire_unless_their_author_renews_them() {
    let now = Instant::now();
    let mut author = Table::new(signer(1));
    let mut other = Table::new(signer(2));
    let short = NewRecord { lifetime: Some(Duration::from_secs(60)), ..new(1, 1) };
    for batch in author.put(vec![short, new(2, 2)], now).0 {
        other.merge(&batch, now).unwrap();
    }
    let later = now + Duration::from_secs(60);
    other.expire(later);
    assert_eq!(contents(&other, later), [(author.me, vec![2], vec![2])]);
    let passed_on = author.differing(&Digests::default(), later).next().unwrap();
    assert_eq!(other.merge(&passed_on, later), Ok(None), "an expired record does not return");
    assert_eq!(author.renew(later), []);
    let half = now + MAX_AGE / 2;
    for batch in author.renew(half) {
        other.merge(&batch, half).unwrap();
    }
    let end = now + MAX_AGE;
    other.expire(end);
    assert_eq!(contents(&other, end), [(author.me, vec![2], vec![2])]);
    let end = half + MAX_AGE;
    other.expire(end);
    assert_eq!((other.newest.len(), other.digests().fold(), other.batches.len()), (0, 0, 0));
}

#[test]
fn long_keys_and_values_are_refused() {
    let now = Instant::now();
    let mut table = Table::new(signer(1));
    let long = NewRecord { key: vec![1; 65], ..new(1, 1) };
    let (batches, result) = table.put(vec![long, new(2, 2)], now);
    assert_matches!(result, Err(RecordError::TooLong { what: "key", .. }));
    assert_eq!(batches.len(), 1, "the others are written");
    let long = NewRecord { value: vec![0; 257], ..new(1, 1) };
    assert_matches!(table.put(vec![long], now).1, Err(RecordError::TooLong { what: "value", .. }));
}

#[test]
fn two_processes_with_one_key_outbid_each_other_only_at_a_slow_pace() {
    let now = Instant::now();
    let mut twins = [Table::new(signer(1)), Table::new(signer(1))];
    twins[1].put(vec![new(1, 1)], now).1.unwrap();
    let mut batches = twins[0].put(vec![new(2, 0), new(1, 0)], now).0;
    let mut rounds = 0;
    while let Some(batch) = batches.pop() {
        rounds += 1;
        assert!(rounds < 4 * REWRITE_BURST);
        let twin = &mut twins[rounds as usize % 2];
        twin.merge(&batch, now).unwrap();
        batches = twin.renew(now);
    }
    assert_eq!(twins[rounds as usize % 2].renew(now + Duration::from_secs(1)).len(), 1);
}

#[test]
fn records_age_during_a_suspend_and_only_the_own_ones_are_renewed() {
    let now = Instant::now();
    let mut laptop = table(0);
    laptop.merge(&table(1).put(vec![new(1, 1)], now).0[0], now).unwrap();
    laptop.put(vec![new(2, 2)], now).1.unwrap();
    assert!(laptop.wake(MAX_AGE / 4, now).is_empty());
    assert_eq!(laptop.topic(1, now).iter().map(|record| record.age).collect::<Vec<_>>(), [MAX_AGE / 4; 2]);
    assert_eq!(laptop.wake(MAX_AGE, now).len(), 1);
    assert_eq!(contents(&laptop, now), [(laptop.me, vec![2], vec![2])]);
}

#[test]
fn a_forgotten_record_reaches_no_new_node_and_returns_from_a_peer_that_has_it() {
    let now = Instant::now();
    let mut laptop = table(0);
    let mut peer = table(1);
    peer.merge(&laptop.put(vec![new(1, 1), new(2, 2)], now).0[0], now).unwrap();
    laptop.forget(1, &BTreeSet::from([vec![2]]), now);
    let mut rebooted = table(2);
    for batch in laptop.differing(&rebooted.digests(), now) {
        rebooted.merge(&batch, now).unwrap();
    }
    assert_eq!(contents(&rebooted, now), [(laptop.me, vec![2], vec![2])]);
    for batch in peer.differing(&laptop.digests(), now) {
        laptop.merge(&batch, now).unwrap();
    }
    assert_eq!(contents(&laptop, now), contents(&peer, now));
}
