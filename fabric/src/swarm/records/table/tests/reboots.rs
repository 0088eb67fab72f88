//! Machines that reboot under new keys.

use super::*;
use crate::codec;

const STATE: u8 = 1;
const LEASE: u8 = 2;
const HOST_KEY: u8 = 3;

pub(super) fn node(number: u32) -> Table {
    let mut seed = [7; 32];
    seed[..4].copy_from_slice(&number.to_be_bytes());
    Table::new(Signer { key: NodeKey::from_bytes(&seed).unwrap(), tag: FabricTag::of(b"t") })
}

fn counted(topic: u8, machine: u32, counter: u64) -> (NewRecord, Succession) {
    let record = NewRecord { topic, key: machine.to_be_bytes().to_vec(), value: vec![], lifetime: None };
    (record, Succession::Counter(counter))
}

fn host_key(machine: u32) -> (NewRecord, Succession) {
    let [a, b, c, d] = machine.to_be_bytes();
    (NewRecord { topic: HOST_KEY, ..new(0, 0) }, Succession::Machine([2, 0, a, b, c, d]))
}

/// Pulls as a replica does, and returns the number of batches with news.
pub(super) fn pull(to: &mut Table, from: &Table, now: Instant) -> usize {
    let answer: Vec<_> = from.differing(&to.digests(), now).collect();
    answer.iter().filter(|batch| to.merge(batch, now).unwrap().is_some()).count()
}

fn set_live(table: &mut Table, live: &[NodeId]) {
    table.set_live(live.iter().copied());
}

fn authors(table: &Table, topic: u8, now: Instant) -> Vec<NodeId> {
    table.topic(topic, now).iter().map(|record| record.author).collect()
}

/// Boots all machines three times. Each writes three records, and a neighbour writes its state before that.
fn boot_three_times(machines: u32, capacity: usize) {
    let now = Instant::now();
    let mut table = Table::with_capacity(signer(0), capacity);
    for boot in 0..3 {
        let mut nodes: Vec<_> = (0..machines).map(|machine| node(boot * machines + machine)).collect();
        let live: Vec<_> = nodes.iter().map(|node| node.me).collect();
        set_live(&mut table, &live);
        let counter = u64::from(boot) * 2;
        for (machine, node) in (0..).zip(&mut nodes) {
            let records = vec![
                counted(STATE, machine, counter + 1),
                counted(LEASE, machine, counter),
                host_key(machine),
                counted(STATE, (machine + 1) % machines, counter),
            ];
            for batch in node.put(records, now).0 {
                table.merge(&batch, now).unwrap();
            }
        }
        assert!(live.iter().all(|node| table.authors.count(*node) == 4), "boot {boot}");
        assert_eq!(table.newest.len(), 4 * live.len(), "boot {boot}");
    }
}

#[test]
fn later_boots_need_no_more_room_than_the_first() {
    boot_three_times(100, MAX_RECORDS / 100);
}

#[test]
#[ignore = "soak: signs and verifies 30,000 batches"]
fn soak_ten_thousand_machines_boot_three_times() {
    boot_three_times(10_000, MAX_RECORDS);
}

#[test]
fn no_claim_removes_the_records_of_a_live_node() {
    let now = Instant::now();
    let mut honest = node(1);
    let mut other_node = node(2);
    let mut table = node(3);
    honest.put(vec![counted(STATE, 1, 5), host_key(1)], now).1.unwrap();
    other_node.put(vec![counted(STATE, 1, 6), host_key(1)], now).1.unwrap();
    let live = [honest.me, other_node.me];
    set_live(&mut table, &live);
    pull(&mut table, &honest, now);
    pull(&mut table, &other_node, now);
    assert_eq!(table.authors.count(honest.me), 2);

    // If it is declared dead by mistake, it keeps them itself, and they return with it.
    set_live(&mut table, &[other_node.me]);
    set_live(&mut honest, &[other_node.me]);
    pull(&mut honest, &other_node, now);
    assert_eq!(table.authors.count(honest.me), 0);
    set_live(&mut table, &live);
    pull(&mut table, &honest, now);
    assert_eq!(table.authors.count(honest.me), 2);
}

#[test]
fn the_last_state_of_a_dead_machine_stays_until_a_later_one_exists() {
    let now = Instant::now();
    let mut old = node(1);
    let mut server = node(2);
    let mut new = node(3);
    let mut table = node(4);
    server.put(vec![counted(STATE, 1, 4), host_key(2)], now).1.unwrap();
    old.put(vec![counted(STATE, 1, 5), counted(LEASE, 9, 5), host_key(1)], now).1.unwrap();
    // Renewed records are replaceable too.
    let now = now + MAX_AGE / 2;
    assert_eq!(old.renew(now).len(), 1);
    // The new key has not heard of the old one yet.
    new.put(vec![counted(STATE, 1, 1)], now).1.unwrap();
    set_live(&mut table, &[server.me, new.me]);
    for from in [&old, &server, &new] {
        pull(&mut table, from, now);
    }
    assert_eq!(table.authors.count(old.me), 3);

    new.put(vec![counted(STATE, 1, 6), host_key(1)], now).1.unwrap();
    pull(&mut table, &new, now);
    assert_eq!(pull(&mut table, &old, now), 0, "replaced records do not return");
    assert_eq!(table.authors.count(old.me), 1);
    assert_eq!(authors(&table, LEASE, now), [old.me], "the lease that it gave to another client");
}

#[test]
fn a_forged_counter_does_not_replace_the_one_that_follows_it() {
    let now = Instant::now();
    let mut forger = node(1);
    let mut honest = node(2);
    let mut table = node(3);
    forger.put(vec![counted(STATE, 1, u64::MAX)], now).1.unwrap();
    honest.put(vec![counted(STATE, 1, 0)], now).1.unwrap();
    set_live(&mut table, &[forger.me]);
    pull(&mut table, &honest, now);
    pull(&mut table, &forger, now);
    assert_eq!(table.authors.count(honest.me), 1);
}

#[test]
fn released_nodes_read_a_record_with_a_succession_and_unknown_ones_are_ignored() {
    type Released = (u8, Vec<u8>, u64, u32, Vec<u8>);
    let batch = node(1).put(vec![(new(4, 5), Succession::Counter(9))], Instant::now()).0.remove(0);
    let Leaf::Record { body, .. } = &batch.leaves[0] else { panic!("{batch:?}") };
    let fields: Released = codec::decode_prefix("record", body).unwrap();
    assert_eq!(fields, (1, vec![4], 1, 259_200, vec![5]));
    for later in [&[][..], &[99, 1]] {
        let body = Body::decode(&[&codec::encode("record", &fields).unwrap(), later].concat()).unwrap();
        assert_eq!((body.value, body.succession), (vec![5], None));
    }
}

#[test]
fn a_full_table_evicts_dead_authors_first_but_leaves_them_a_part() {
    let now = Instant::now();
    let mut table = Table::with_capacity(signer(0), 32);
    let mut busy = node(99);
    set_live(&mut table, &[busy.me]);
    for machine in 0..20 {
        let mut dead = node(machine);
        dead.put(vec![counted(STATE, machine, 1)], now).1.unwrap();
        pull(&mut table, &dead, now);
    }
    for (written, kept) in [(25, 25), (200, 28)] {
        busy.put((0..written).map(|key| new(key, 0)).collect(), now).1.unwrap();
        pull(&mut table, &busy, now);
        assert_eq!((table.authors.count(busy.me), table.newest.len()), (kept, 32));
    }
}

/// Returns one batch for each record: its author, its machine, and its counter unless it is a host key.
fn signed(written: &[(usize, u32, Option<u64>)], nodes: &mut [Table], now: Instant) -> Vec<Batch> {
    let sign = |&(author, machine, counter): &(usize, u32, Option<u64>)| {
        let record = counter.map_or_else(|| host_key(machine), |counter| counted(STATE, machine, counter));
        nodes[author].put(vec![record], now).0
    };
    written.iter().flat_map(sign).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// Each table gets some of the records, in any order, while its list of members is wrong.
    #[test]
    fn tables_become_equal_once_they_agree_on_who_is_live(
        written in prop::collection::vec(
            (0..5usize, 0..4u32, prop::option::weighted(0.8, prop_oneof![9 => 0..5u64, 1 => any::<u64>()])),
            1..20,
        ),
        events in prop::collection::vec((0..3usize, any::<prop::sample::Index>(), any::<[bool; 5]>()), 0..40),
        truth: [bool; 5],
        capacity in prop_oneof![Just(MAX_RECORDS), 4..12usize],
    ) {
        let now = Instant::now();
        let mut nodes: Vec<_> = (0..5).map(node).collect();
        let batches = signed(&written, &mut nodes, now);
        let live = |flags: [bool; 5]| -> Vec<_> {
            nodes.iter().zip(flags).filter(|(_, is_live)| *is_live).map(|(node, _)| node.me).collect()
        };
        let mut tables = [0, 1, 2].map(|n| Table::with_capacity(signer(n), capacity));
        for (table, batch, view) in events {
            set_live(&mut tables[table], &live(view));
            tables[table].merge(batch.get(&batches), now).unwrap();
        }
        tables.iter_mut().for_each(|table| set_live(table, &live(truth)));
        for _ in 0..4 {
            for pair in [[0, 1], [1, 0], [1, 2], [2, 1], [2, 0], [0, 2]] {
                let [to, from] = tables.get_disjoint_mut(pair).unwrap();
                pull(to, from, now);
            }
        }
        prop_assert!(tables.iter().all(|table| table.digests() == tables[0].digests()));
    }
}
