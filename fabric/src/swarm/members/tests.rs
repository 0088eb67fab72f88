use std::net::Ipv4Addr;

use super::*;
use crate::id::Hash;
use crate::swarm::member::MemberInfo;

const SECOND: Duration = Duration::from_secs(1);

fn node(number: u32) -> NodeId {
    NodeId(Hash::of(&number.to_be_bytes()))
}

fn described(number: u32, revision: u64, presence: Presence) -> Arc<Description> {
    let info = MemberInfo { node: node(number), swarm_port: 1, ..MemberInfo::new("n", Ipv4Addr::LOCALHOST) };
    Description::unsigned(info, Revision(revision), presence)
}

fn news(number: u32, revision: u64, state: State) -> News {
    News { state, ..News::fresh(described(number, revision, Presence::Refutes)) }
}

fn table() -> (Members, Instant) {
    (Members::new(described(0, 3, Presence::Refutes)), Instant::now())
}

fn state(members: &Members, number: u32) -> Option<State> {
    members.get(node(number)).map(|entry| entry.state)
}

#[test]
fn a_suspect_dies_unless_it_refutes_and_only_a_higher_revision_brings_it_back() {
    let (mut members, now) = table();
    let alone = members.digests();
    for number in [1, 2] {
        members.add(&news(number, 5, State::Alive), now).unwrap();
        members.add(&news(number, 5, State::Suspect), now).unwrap();
    }
    assert_eq!(members.add(&news(1, 5, State::Alive), now), None, "anybody can repeat that");
    members.add(&news(2, 6, State::Alive), now).unwrap();
    let late = members.next_expiry().unwrap();
    assert!(!members.expire_due(|_| false, late - SECOND) && members.count() == 3);
    assert!(members.expire_due(|_| false, late));
    assert_eq!([1, 2].map(|number| state(&members, number)), [Some(State::Dead), Some(State::Alive)]);
    assert_eq!(members.add(&news(1, 5, State::Alive), late), None);
    members.add(&News::fresh(described(2, 7, Presence::Left)), late).unwrap();
    assert_eq!((members.count(), members.digests()), (1, alone));
    members.add(&news(1, 6, State::Alive), late).unwrap();
    members.expire_due(|_| false, late + REMEMBER_DEAD);
    assert_eq!([1, 2].map(|number| state(&members, number)), [Some(State::Alive), None]);
}

#[test]
fn the_verdict_of_another_node_is_only_a_suspicion() {
    let (mut members, now) = table();
    members.add(&news(1, 5, State::Alive), now);
    for number in [1, 2] {
        members.add(&news(number, 5, State::Dead), now).unwrap();
    }
    assert_eq!([1, 2].map(|number| state(&members, number)), [Some(State::Suspect), Some(State::Dead)]);
    assert_eq!(members.take_raised().len(), 1, "the suspect must hear of it");
}

#[test]
fn a_newcomer_remembers_a_suspect_for_longer_than_the_suspicion_lasts() {
    let (mut members, now) = table();
    members.add(&News { seconds: 3, ..news(1, 5, State::Suspect) }, now);
    let later = now + REMEMBER_DEAD / 2;
    members.expire_due(|_| false, later);
    members.add(&news(1, 5, State::Alive), later);
    assert_eq!(state(&members, 1), Some(State::Dead));
}

#[test]
fn a_node_exceeds_each_revision_that_says_something_wrong_about_it() {
    let to_exceed = |news: News| {
        let (mut members, now) = table();
        assert_eq!((members.add(&news, now), state(&members, 0)), (None, Some(State::Alive)));
        members.to_exceed().map(|revision| revision.0)
    };
    assert_eq!([news(0, 3, State::Alive), news(0, 2, State::Dead)].map(to_exceed), [None; 2]);
    assert_eq!([news(0, 3, State::Suspect), news(0, 9, State::Alive)].map(to_exceed), [Some(3), Some(9)]);
    assert_eq!(to_exceed(News::fresh(described(0, 3, Presence::Left))), Some(3), "an earlier run");
}

#[test]
fn passing_on_the_description_of_a_node_without_an_address_does_not_renew_it() {
    let (mut first, now) = table();
    let info = MemberInfo { swarm_port: 0, ..described(1, 5, Presence::Refutes).info.clone() };
    first.add(&News::fresh(Description::unsigned(info, Revision(5), Presence::Refutes)), now);
    let mut second = Members::new(described(2, 0, Presence::Refutes));
    let later = now + max_age(2) / 2;
    for news in first.differing(&Digests::default(), later) {
        second.add(&news, later);
    }
    assert!(second.get(node(1)).is_some_and(Entry::is_live));
    assert!(!first.expire_due(|peer| peer == node(1), now + max_age(2)), "a connection renews it");
    assert!(second.expire_due(|_| false, now + max_age(2)));
    assert!(!second.get(node(1)).is_some_and(Entry::is_live));
}

#[test]
fn the_ring_has_each_other_member_once() {
    let (mut members, now) = table();
    for number in 1..500 {
        members.add(&news(number, 0, State::Alive), now);
    }
    let mut expected: Vec<NodeId> = (1..500).map(node).collect();
    expected.sort_by_key(|other| (*other < node(0), *other));
    assert_eq!(members.successors().map(|entry| entry.member.info.node).collect::<Vec<_>>(), expected);
}

#[test]
fn fake_members_at_one_address_are_evicted_for_others() {
    let (mut members, now) = table();
    let mut add = |number: u32, last| {
        let info = MemberInfo { node: node(number), ..MemberInfo::new("n", Ipv4Addr::new(10, 0, 0, last)) };
        members.add(&News::fresh(Description::unsigned(info, Revision(0), Presence::Refutes)), now).is_some()
    };
    let most = u32::try_from(MAX_MEMBERS).unwrap();
    assert!((1..=most).all(|number| add(number, 1)));
    assert!(!add(most + 1, 1) && add(most + 1, 2));
    assert_eq!(members.count(), MAX_MEMBERS + 1);
}

#[test]
fn refreshing_gets_rarer_as_the_fabric_grows() {
    assert_eq!(refresh_after(1), SHORTEST_REFRESH);
    assert_eq!(refresh_after(50), Duration::from_secs(200));
    assert_eq!(refresh_after(usize::MAX), LONGEST_REFRESH);
}
