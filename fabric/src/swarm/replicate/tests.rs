//! Replicas that talk over links which lose messages and break, in virtual time.

use std::assert_matches;
use std::collections::VecDeque;

use proptest::prelude::*;

use super::*;
use crate::id::Hash;
use crate::swarm::key::NodeKey;
use crate::swarm::protocol::FabricTag;
use crate::swarm::records::NewRecord;
use crate::swarm::records::batch::{Batch, Signer};
use crate::swarm::records::table::Table;

fn node(n: usize) -> NodeId {
    NodeId(Hash::of(&n.to_be_bytes()))
}

/// Returns the table of the nth node.
fn table(n: usize) -> Table {
    let key = NodeKey::from_bytes(&[u8::try_from(n + 1).unwrap(); 32]).unwrap();
    Table::with_capacity(Signer { key, tag: FabricTag::of(b"t") }, 64)
}

fn record(key: u8, value: u8) -> NewRecord {
    NewRecord { topic: 1, key: vec![key], value: vec![value], lifetime: None }
}

/// Writes a record and sends it.
fn put(replica: &mut Replica<Table>, record: NewRecord, now: Instant) {
    for batch in replica.table.put(vec![record], now).0 {
        replica.send(batch, now);
    }
}

struct Net {
    now: Instant,
    replicas: Vec<Replica<Table>>,
    links: BTreeSet<(usize, usize)>,
    wire: VecDeque<(usize, usize, Message<Batch>)>,
    sent: usize,
    records_sent: usize,
}

impl Net {
    fn new(nodes: usize) -> Self {
        let replicas = (0..nodes).map(|n| Replica::new(table(n))).collect();
        Self {
            now: Instant::now(),
            replicas,
            links: BTreeSet::new(),
            wire: VecDeque::new(),
            sent: 0,
            records_sent: 0,
        }
    }

    fn full(nodes: usize) -> Self {
        let mut net = Self::new(nodes);
        for a in 0..nodes {
            for b in a + 1..nodes {
                net.link(a, b);
            }
        }
        net
    }

    fn link(&mut self, a: usize, b: usize) {
        if a != b && self.links.insert((a.min(b), a.max(b))) {
            let da = self.replicas[a].digest();
            let db = self.replicas[b].digest();
            self.replicas[a].peer_up(node(b), db);
            self.replicas[b].peer_up(node(a), da);
            self.tell_neighbours();
        }
    }

    fn cut(&mut self, a: usize, b: usize) {
        if self.links.remove(&(a.min(b), a.max(b))) {
            self.replicas[a].peer_down(node(b));
            self.replicas[b].peer_down(node(a));
            self.wire.retain(|(from, to, _)| (from.min(to), from.max(to)) != (&a.min(b), &a.max(b)));
            self.tell_neighbours();
        }
    }

    fn tell_neighbours(&mut self) {
        let of = |n: usize| -> BTreeSet<NodeId> {
            self.links
                .iter()
                .filter(|l| l.0 == n || l.1 == n)
                .map(|l| node(if l.0 == n { l.1 } else { l.0 }))
                .collect()
        };
        for (a, b) in self.links.clone() {
            let na = of(a);
            let nb = of(b);
            self.replicas[a].set_neighbours(node(b), nb);
            self.replicas[b].set_neighbours(node(a), na);
        }
    }

    fn act(&mut self, from: usize, actions: Vec<Action<Batch>>) {
        for action in actions {
            if let Action::Send(to, message) = action {
                for to in to {
                    let to = (0..self.replicas.len()).find(|n| node(*n) == to).unwrap();
                    self.sent += 1;
                    if let Message::Items(records) | Message::Pulled(records) = &message {
                        self.records_sent += records.len();
                    }
                    self.wire.push_back((from, to, message.clone()));
                }
            }
        }
    }

    fn deliver(&mut self, mut lose: impl FnMut() -> bool) {
        while let Some((from, to, message)) = self.wire.pop_front() {
            if !lose() {
                let actions = self.replicas[to].receive(node(from), message, self.now);
                self.act(to, actions);
            }
        }
    }

    fn step(&mut self, by: Duration, mut lose: impl FnMut() -> bool) {
        self.now += by;
        for n in 0..self.replicas.len() {
            let actions = self.replicas[n].poll(self.now);
            self.act(n, actions);
        }
        self.deliver(&mut lose);
    }

    fn ping(&mut self) {
        for (a, b) in self.links.clone() {
            let da = self.replicas[a].digest();
            let db = self.replicas[b].digest();
            self.replicas[a].set_digest(node(b), db);
            self.replicas[b].set_digest(node(a), da);
        }
    }

    fn settle(&mut self) {
        for _ in 0..100 {
            self.ping();
            self.step(PULL_AGAIN, || false);
        }
    }

    fn digests(&self) -> BTreeSet<u64> {
        self.replicas.iter().map(Replica::digest).collect()
    }
}

#[test]
fn in_a_full_mesh_a_record_crosses_each_link_of_its_author_once() {
    let mut net = Net::full(10);
    put(&mut net.replicas[3], record(1, 1), net.now);
    net.step(BATCH, || false);
    net.step(BATCH, || false);
    assert_eq!(net.digests().len(), 1);
    assert_eq!(net.records_sent, 9);
}

#[test]
fn along_a_chain_a_record_reaches_the_end() {
    let mut net = Net::new(8);
    for n in 1..8 {
        net.link(n - 1, n);
    }
    put(&mut net.replicas[0], record(1, 1), net.now);
    for _ in 0..8 {
        net.step(BATCH, || false);
    }
    assert_eq!(net.digests().len(), 1);
    assert_eq!(net.records_sent, 7);
}

#[test]
fn a_newcomer_with_many_neighbours_fetches_the_table_once() {
    let mut net = Net::full(12);
    for key in 0..40 {
        put(&mut net.replicas[0], record(key, 1), net.now);
    }
    net.settle();
    net.replicas.push(Replica::new(table(12)));
    net.records_sent = 0;
    for n in 0..12 {
        net.link(n, 12);
    }
    net.settle();
    assert_eq!(net.digests().len(), 1);
    assert_eq!(net.records_sent, 40);
    net.sent = 0;
    net.settle();
    assert_eq!(net.sent, 0, "replicas that agree must send nothing");
}

#[test]
fn partitions_converge_when_one_link_joins_them() {
    let mut net = Net::new(8);
    for (a, b) in [(0, 1), (1, 2), (2, 3), (4, 5), (5, 6), (6, 7)] {
        net.link(a, b);
    }
    for n in 0..8 {
        put(&mut net.replicas[n], record(7, n as u8), net.now);
        put(&mut net.replicas[n], record(10 + n as u8, 1), net.now);
    }
    net.settle();
    assert_eq!(net.digests().len(), 2);
    net.link(3, 4);
    net.settle();
    assert_eq!(net.digests().len(), 1);
}

#[test]
fn a_large_table_is_pulled_in_parts() {
    let now = Instant::now();
    let signer = Signer { key: NodeKey::generate(), tag: FabricTag::of(b"t") };
    let mut replica = Replica::new(Table::new(signer));
    let large = |key: u32| NewRecord { key: key.to_be_bytes().to_vec(), value: vec![0; 256], ..record(0, 1) };
    replica.table.put((0..8000).map(large).collect(), now).1.unwrap();
    replica.peer_up(node(1), 0);
    let answer = replica.receive(node(1), Message::Pull(Box::default()), now);
    let len: usize = answer
        .iter()
        .map(|action| match action {
            Action::Send(_, Message::Pulled(records)) => {
                let len = records.iter().map(Table::wire_len).sum::<usize>();
                assert!(len <= MAX_BATCH_LEN);
                len
            }
            _ => 0,
        })
        .sum();
    assert!(len > MAX_ANSWER_LEN / 2 && len <= MAX_ANSWER_LEN);
    assert_matches!(answer.last(), Some(Action::Send(_, Message::PullEnd { complete: false, .. })));
    assert_eq!(replica.receive(node(1), Message::Pull(Box::default()), now), []);
}

#[derive(Debug, Clone)]
enum Event {
    Put(usize, u8, u8),
    Link(usize, usize),
    Cut(usize, usize),
    Step(u64),
    Ping,
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        4 => (0..5usize, 0..8u8, 0..4u8).prop_map(|(n, key, value)| Event::Put(n, key, value)),
        2 => (0..5usize, 0..5usize).prop_map(|(a, b)| Event::Link(a, b)),
        1 => (0..5usize, 0..5usize).prop_map(|(a, b)| Event::Cut(a, b)),
        4 => (1..4000u64).prop_map(Event::Step),
        1 => Just(Event::Ping),
    ]
}

proptest! {
    #[test]
    fn replicas_agree_after_loss_and_reconnection(
        events in prop::collection::vec(event(), 0..60),
        losses in prop::collection::vec(any::<bool>(), 1..40),
    ) {
        let mut net = Net::new(5);
        let mut losses = losses.into_iter().cycle();
        for event in events {
            match event {
                Event::Put(n, key, value) => { put(&mut net.replicas[n], record(key, value), net.now); }
                Event::Link(a, b) => net.link(a, b),
                Event::Cut(a, b) => net.cut(a, b),
                Event::Step(ms) => net.step(Duration::from_millis(ms), || losses.next() == Some(true)),
                Event::Ping => net.ping(),
            }
        }
        for n in 1..5 {
            net.link(n - 1, n);
        }
        net.settle();
        prop_assert_eq!(net.digests().len(), 1);
    }
}

#[test]
fn a_request_is_repeated_if_its_answer_is_lost() {
    let mut net = Net::new(2);
    put(&mut net.replicas[0], record(0, 0), net.now);
    net.step(BATCH, || false);
    net.link(0, 1);
    let mut deliveries = 0;
    net.step(BATCH, || {
        deliveries += 1;
        deliveries == 2
    });
    assert_eq!(net.digests().len(), 2);
    net.settle();
    assert_eq!(net.digests().len(), 1);
}

#[test]
fn neighbours_that_never_answer_do_not_keep_a_node_from_pulling_others() {
    let mut replica = Replica::new(table(0));
    let mut now = Instant::now();
    let neighbours: BTreeSet<NodeId> = (1..=4).map(node).collect();
    neighbours.iter().for_each(|&neighbour| replica.peer_up(neighbour, 7));
    let mut asked = BTreeSet::new();
    for _ in &neighbours {
        for action in replica.poll(now) {
            let Action::Send(to, Message::Pull(_)) = action else { panic!("{action:?}") };
            asked.extend(to);
        }
        now += PULL_TIMEOUT;
    }
    assert_eq!(asked, neighbours);
}

#[test]
fn an_answer_that_arrives_slowly_is_not_requested_from_others_too() {
    let mut replica = Replica::new(table(0));
    let began = Instant::now();
    (1..=4).for_each(|number| replica.peer_up(node(number), 7));
    let asked = |replica: &mut Replica<_>, now| match replica.poll(now).pop() {
        Some(Action::Send(to, Message::Pull(_))) => Some(to[0]),
        _ => None,
    };
    let first = asked(&mut replica, began).unwrap();
    for second in (2..24).step_by(2) {
        let now = began + Duration::from_secs(second);
        assert_eq!(asked(&mut replica, now - Duration::from_millis(1)), None, "after {second} s");
        replica.receive(first, Message::Pulled(Vec::new()), now);
    }
    // It cannot keep the node waiting for ever, and a quick answer resets the timeout.
    let now = began + LONGEST_PULL_TIMEOUT;
    let second = asked(&mut replica, now).unwrap();
    replica.receive(second, Message::PullEnd { complete: true, digest: 7 }, now);
    assert!(asked(&mut replica, now).is_some());
    assert!(asked(&mut replica, now + PULL_TIMEOUT).is_some());
}

#[test]
fn a_node_whose_pulls_are_slow_sends_one_large_answer_at_a_time() {
    let mut replica = Replica::new(table(0));
    let began = Instant::now();
    for key in 0..60 {
        replica.table.put(vec![NewRecord { value: vec![key; 256], ..record(key, 0) }], began).1.unwrap();
    }
    (1..=4).for_each(|number| replica.peer_up(node(number), 7));
    let answered = |replica: &mut Replica<Table>, now| {
        let has_items = |number: &usize| {
            let answer = replica.receive(node(*number), Message::Pull(Box::new(table(1).digests())), now);
            assert!(!answer.is_empty(), "a refusal ends the pull too");
            answer.len() > 1
        };
        (1..=4).filter(has_items).count()
    };
    assert_eq!(answered(&mut replica, began), 4);
    replica.poll(began);
    let slow_at = began + PULL_TIMEOUT;
    replica.poll(slow_at);
    assert_eq!(answered(&mut replica, slow_at + PULL_AGAIN), 1);
    assert_eq!(answered(&mut replica, slow_at + 2 * PULL_AGAIN), 1);
    assert_eq!(answered(&mut replica, slow_at + SUSPECT_LINK), 4);
}

/// A table for which every item is outdated.
struct Refusing;

impl Replicated for Refusing {
    type Item = ();

    fn merge(&mut self, (): &(), _: Instant) -> Result<Option<()>, Refused> {
        Err(Refused::default())
    }

    fn digests(&self) -> Digests {
        Digests::default()
    }

    fn differing(&self, _: &Digests, _: Instant) -> impl Iterator<Item = ()> {
        std::iter::empty()
    }

    fn wire_len((): &()) -> usize {
        1
    }
}

#[test]
fn a_neighbour_with_more_outdated_items_than_one_answer_holds_does_not_keep_a_node_behind() {
    let now = Instant::now();
    for (items, has_caught_up) in [(vec![], false), (vec![()], true)] {
        let mut replica = Replica::new(Refusing);
        replica.peer_up(node(1), 7);
        replica.poll(now);
        replica.receive(node(1), Message::Pulled(items), now);
        replica.receive(node(1), Message::PullEnd { complete: false, digest: 7 }, now);
        assert_eq!(replica.has_caught_up(), has_caught_up);
    }
}
