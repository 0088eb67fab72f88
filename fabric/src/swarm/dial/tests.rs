use super::*;

fn node(n: u8) -> NodeId {
    NodeId(Hash::from_bytes([n; 32]))
}

fn at(n: u16) -> SocketAddr {
    ([10, 0, 0, 1], n).into()
}

#[test]
fn first_peers_are_dialled_at_once_and_again_with_growing_pauses() {
    let now = Instant::now();
    let mut policy = DialPolicy::new(node(5), 32);
    policy.learn(at(1), Source::First, now);
    assert_eq!(policy.poll(now), [at(1)]);
    assert_eq!((policy.poll(now), policy.next_deadline()), (vec![], None));
    let mut last = now;
    for failures in 0..20u32 {
        policy.failed(at(1), last);
        let next = policy.next_deadline().unwrap();
        assert_eq!(next - last, (BACK_OFF * (1 << failures.min(10))).min(LONGEST_BACK_OFF));
        assert_eq!(policy.poll(next), [at(1)]);
        last = next;
    }
}

#[test]
fn the_newcomer_dials_and_the_older_node_waits() {
    let now = Instant::now();
    let mut policy = DialPolicy::new(node(5), 32);
    policy.learn(at(3), Source::Listed(node(3)), now);
    policy.learn(at(4), Source::News(node(4)), now);
    policy.learn(at(6), Source::News(node(6)), now);
    policy.learn(at(5), Source::News(node(5)), now);
    policy.learn(at(7), Source::News(node(7)), now);
    policy.learn(at(7), Source::Listed(node(7)), now);
    policy.learn(at(8), Source::News(node(8)), now);
    policy.arriving(node(8));
    let mut first = policy.poll(now);
    first.sort();
    assert_eq!(first, [at(3), at(7)]);
    assert_eq!(policy.poll(now + YIELD), [at(6)]);
    policy.left(node(8));
    assert_eq!(policy.poll(now + YIELD), [at(8)]);
    assert_eq!(policy.poll(now + 2 * YIELD), [at(4)]);
    policy.connected(node(4), None);
    policy.failed(at(4), now);
    assert_eq!(policy.poll(now + Duration::from_secs(99)), []);
}

#[test]
fn the_target_bounds_connections_and_one_node_is_dialled_at_one_address_only() {
    let now = Instant::now();
    let mut policy = DialPolicy::new(node(0), 3);
    for n in 1..20 {
        policy.learn(at(n), Source::Listed(node(1 + u8::try_from(n).unwrap())), now);
    }
    let dialled = policy.poll(now);
    assert_eq!(dialled.len(), 3);
    for at in &dialled {
        policy.connected(node(1 + u8::try_from(at.port()).unwrap()), Some(*at));
    }
    assert_eq!((policy.poll(now), policy.next_deadline()), (vec![], None));
    policy.disconnected(node(1 + u8::try_from(dialled[0].port()).unwrap()), false, now);
    assert_eq!(policy.poll(now).len(), 1);
}

#[test]
fn more_peers_are_dialled_for_a_while_when_no_peer_has_the_content() {
    let now = Instant::now();
    let mut policy = DialPolicy::new(node(0), 3);
    let other = |n: u16| node(u8::try_from(n).unwrap());
    (1..200).for_each(|n| policy.learn(at(n), Source::Listed(other(n)), now));
    let mut count = 0;
    let mut dial_all = |policy: &mut DialPolicy, now| {
        loop {
            let dialled = policy.poll(now);
            if dialled.is_empty() {
                return count;
            }
            count += dialled.len();
            dialled.iter().for_each(|at| policy.connected(other(at.port()), Some(*at)));
        }
    };
    assert_eq!(dial_all(&mut policy, now), 3);
    policy.seek(now);
    assert_eq!(dial_all(&mut policy, now), 3 + SOUGHT);
    policy.seek(now);
    assert_eq!(policy.next_deadline(), Some(now));
    assert_eq!((dial_all(&mut policy, now + SEEKING), policy.next_deadline()), (3 + SOUGHT, None));
    for _ in 0..20 {
        policy.seek(now);
        dial_all(&mut policy, now);
    }
    assert_eq!(dial_all(&mut policy, now), MOST_SOUGHT);
}

#[test]
fn own_and_foreign_addresses_are_not_dialled_and_dead_ones_are_forgotten() {
    let now = Instant::now();
    let mut policy = DialPolicy::new(node(0), 32);
    policy.learn(at(1), Source::First, now);
    policy.learn(at(2), Source::Unknown(node(9)), now);
    assert_eq!(policy.poll(now).len(), 2);
    policy.ourselves(at(1));
    policy.foreign(at(2), now);
    assert_eq!(policy.poll(now + FOREIGN_PAUSE / 2), []);
    assert_eq!(policy.poll(now + FOREIGN_PAUSE), [at(2)]);
    for _ in 0..MAX_FAILURES {
        policy.failed(at(2), now);
    }
    assert_eq!(policy.poll(now + FOREIGN_PAUSE * 2), []);
    assert_eq!(policy.addresses.len(), 1);
}

#[test]
fn a_waiting_node_dials_again_and_an_admitted_machine_is_dialled_at_once() {
    let now = Instant::now();
    let mut policy = DialPolicy::new(node(5), 32);
    policy.learn(at(1), Source::Unknown(node(1)), now);
    let mut time = now + YIELD;
    for _ in 0..2 * MAX_FAILURES {
        assert_eq!(policy.poll(time), [at(1)]);
        policy.waits(at(1), time);
        policy.failed(at(1), time);
        time += WAIT;
    }
    policy.dial_now(at(1), node(1), time);
    policy.dial_now(at(2), node(2), time);
    assert_eq!(policy.poll(time).len(), 2);
}

#[test]
fn strangers_are_dialled_whatever_the_degree() {
    let now = Instant::now();
    let mut policy = DialPolicy::new(node(0), 1);
    policy.connected(node(1), None);
    policy.learn(at(2), Source::Listed(node(2)), now);
    policy.learn(at(3), Source::Unknown(node(3)), now);
    assert_eq!(policy.next_deadline(), Some(now));
    assert_eq!((policy.poll(now), policy.next_deadline()), (vec![at(3)], None));
}

#[test]
fn dead_addresses_leave_room_for_new_ones_and_the_deadline_agrees() {
    let now = Instant::now();
    let mut policy = DialPolicy::new(node(0), 32);
    for n in 1..30 {
        policy.learn(at(n), Source::First, now);
    }
    for _ in 0..4 {
        for at in policy.poll(now) {
            policy.failed(at, now);
        }
    }
    let later = now + LONGEST_BACK_OFF;
    assert_eq!(policy.poll(later).len(), MAX_RETRYING);
    assert_eq!((policy.poll(later), policy.next_deadline()), (vec![], None));
    policy.learn(at(99), Source::Listed(node(99)), later);
    assert_eq!(policy.next_deadline(), Some(later));
    assert_eq!((policy.poll(later), policy.next_deadline()), (vec![at(99)], None));
}

#[test]
fn addresses_are_bounded() {
    let now = Instant::now();
    let mut policy = DialPolicy::new(node(0), 32);
    for n in 0..u16::MAX {
        policy.learn(at(n), Source::First, now);
    }
    assert_eq!(policy.addresses.len(), MAX_ADDRESSES);
}

#[test]
fn incoming_connections_do_not_stop_a_node_from_dialling_peers() {
    let now = Instant::now();
    let mut policy = DialPolicy::new(node(0), 8);
    for n in 100..150 {
        policy.connected(node(n), None);
    }
    for n in 1..20 {
        policy.learn(at(n), Source::News(node(u8::try_from(n).unwrap())), now);
    }
    let dialled = policy.poll(now + 2 * YIELD);
    assert_eq!(dialled.len(), 8 / MIN_DIALLED_PART);
    for at in dialled {
        policy.connected(node(u8::try_from(at.port()).unwrap()), Some(at));
    }
    assert_eq!(policy.next_deadline(), None);
}

#[test]
fn one_machine_with_many_addresses_neither_fills_the_table_nor_goes_first() {
    let now = Instant::now();
    let mut policy = DialPolicy::new(node(0), 2);
    for n in 1..1200 {
        policy.learn(at(n), Source::Listed(node(1)), now);
    }
    let others = [2, 3].map(|ip| SocketAddr::from(([10, 0, 0, ip], 7744)));
    others.iter().zip(2..).for_each(|(at, n)| policy.learn(*at, Source::Listed(node(n)), now));
    assert_eq!(policy.addresses.len(), MAX_ADDRESSES);
    let dialled = policy.poll(now);
    assert_eq!(dialled.len(), 2);
    assert!(dialled.iter().any(|at| others.contains(at)), "{dialled:?}");
}

#[test]
fn fake_strangers_leave_room_for_members() {
    let now = Instant::now();
    let mut policy = DialPolicy::new(node(0), 32);
    for n in 1..100 {
        policy.learn(at(n), Source::Unknown(node(u8::try_from(n).unwrap())), now);
    }
    policy.learn(at(200), Source::Listed(node(200)), now);
    let dialled = policy.poll(now);
    assert!(dialled.len() == MAX_DIALING_UNKNOWN + 1 && dialled.contains(&at(200)), "{dialled:?}");
}
