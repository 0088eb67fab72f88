use super::*;
use crate::id::Hash;

fn node(n: u8) -> NodeId {
    NodeId(Hash::from_bytes([n; 32]))
}

#[test]
fn a_node_watches_its_two_successors_in_the_ring() {
    let now = Instant::now();
    let mut watch = Watch::new(node(5), now);
    for n in [1, 2, 4, 7] {
        watch.peer_up(node(n), now);
    }
    assert_eq!(watch.poll(now + WATCH_EVERY), [Action::Ping(node(1)), Action::Ping(node(7))]);
    assert_eq!(watch.poll(now + PING_EVERY - Duration::from_millis(1)).len(), 2);
}

#[test]
fn released_peers_do_not_hide_the_member_that_a_node_answers_for() {
    let now = Instant::now();
    let mut watch = Watch::new(node(0), now);
    (1..=4).for_each(|n| watch.peer_up(node(n), now));
    (1..=2).for_each(|n| watch.set_outside_ring(node(n)));
    (1..=4).for_each(|n| watch.received(node(n), now + ALERT));
    assert_eq!(watch.poll(now + ALERT), [Action::Ping(node(1)), Action::Ping(node(3))]);
}

#[test]
fn a_silent_watched_peer_is_suspected_and_then_dead() {
    let now = Instant::now();
    let mut watch = Watch::new(node(0), now);
    watch.peer_up(node(1), now);
    let mut time = now;
    let mut seen = Vec::new();
    while !seen.contains(&Action::Dead(node(1))) {
        time = watch.next_deadline().unwrap();
        seen.extend(watch.poll(time));
    }
    assert_eq!(seen, [Action::Ping(node(1)), Action::Suspect(node(1)), Action::Dead(node(1))]);
    assert_eq!(time - now, WATCH_EVERY + ANSWER_WITHIN);
}

#[test]
fn any_message_after_the_ping_is_an_answer_and_an_older_one_is_not() {
    let now = Instant::now();
    let mut watch = Watch::new(node(0), now);
    watch.peer_up(node(1), now);
    watch.received(node(1), now + Duration::from_millis(10));
    let pinged = now + WATCH_EVERY + Duration::from_millis(10);
    assert_eq!(watch.poll(pinged), [Action::Ping(node(1))]);
    watch.received(node(1), pinged - Duration::from_millis(1));
    assert_eq!(watch.poll(pinged + SUSPECT_AFTER), [Action::Suspect(node(1))]);
    watch.received(node(1), pinged + SUSPECT_AFTER);
    assert_eq!(watch.poll(pinged + ANSWER_WITHIN), [Action::Ping(node(1))]);
}

#[test]
fn a_suspicion_makes_every_peer_ping_once() {
    let now = Instant::now();
    let mut watch = Watch::new(node(0), now);
    for n in 1..=9 {
        watch.peer_up(node(n), now);
    }
    assert!(!watch.suspect(node(9), now), "it just sent something");
    let later = now + WATCH_EVERY;
    assert!(
        watch.suspect(node(9), later) && !watch.suspect(node(9), later) && !watch.suspect(node(99), later)
    );
    assert!(watch.poll(later + ANSWER_WITHIN).contains(&Action::Dead(node(9))));
}

/// Nodes whose messages arrive at once, in virtual time.
struct Fabric {
    now: Instant,
    /// The nodes that have power.
    watches: BTreeMap<NodeId, Watch>,
    /// Sender and receiver of each ping.
    pings: Vec<(NodeId, NodeId)>,
    /// The watcher, the dead peer and the time of each verdict.
    verdicts: Vec<(NodeId, NodeId, Instant)>,
}

impl Fabric {
    /// Returns `count` nodes that have been at rest for a while.
    fn at_rest(count: u8, is_linked: impl Fn(u8, u8) -> bool) -> Self {
        let now = Instant::now();
        let watch = |me: u8| {
            let mut watch = Watch::new(node(me), now);
            let peers = (0..count).filter(|peer| *peer != me && is_linked(me.min(*peer), me.max(*peer)));
            peers.for_each(|peer| watch.peer_up(node(peer), now));
            (node(me), watch)
        };
        let mut fabric =
            Self { now, watches: (0..count).map(watch).collect(), pings: Vec::new(), verdicts: Vec::new() };
        fabric.run(3 * ALERT);
        fabric.pings.clear();
        fabric
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            let due = self.watches.iter().filter_map(|(me, watch)| Some((watch.next_deadline()?, *me))).min();
            let Some((at, me)) = due.filter(|(at, _)| *at <= end) else { break };
            self.now = self.now.max(at);
            for action in self.watches.get_mut(&me).unwrap().poll(self.now) {
                self.carry_out(me, action);
            }
        }
        self.now = end;
    }

    fn carry_out(&mut self, me: NodeId, action: Action) {
        let now = self.now;
        match action {
            Action::Ping(peer) => {
                self.pings.push((me, peer));
                if let Some(watch) = self.watches.get_mut(&peer) {
                    watch.pinged_by(me, now);
                    self.watches.get_mut(&me).unwrap().received(peer, now);
                }
            }
            Action::Suspect(suspect) => {
                for peer in self.watches[&me].peers.keys().copied().collect::<Vec<_>>() {
                    if self.watches.get_mut(&peer).is_some_and(|watch| watch.suspect(suspect, now)) {
                        self.carry_out(peer, Action::Ping(suspect));
                    }
                }
            }
            Action::Dead(peer) => {
                self.verdicts.push((me, peer, now));
                self.watches.get_mut(&me).unwrap().peer_down(peer, now);
            }
        }
    }

    /// Cuts the power of `victims`. Returns after which times their peers noticed it, the shortest first.
    fn cut(&mut self, victims: impl IntoIterator<Item = u8>) -> Vec<Duration> {
        let cut = self.now;
        let victims = victims.into_iter().map(node).collect::<Vec<_>>();
        self.watches.retain(|node, _| !victims.contains(node));
        self.run(IDLE_OUT_OF_TURN + ROUND + ANSWER_WITHIN);
        assert!(self.verdicts.iter().all(|(_, dead, _)| victims.contains(dead)));
        assert!(
            self.watches.values().all(|watch| victims.iter().all(|victim| !watch.peers.contains_key(victim)))
        );
        self.verdicts.iter().map(|(.., at)| *at - cut).collect()
    }
}

#[test]
fn a_full_mesh_at_rest_sends_few_pings_but_some_in_each_direction() {
    let mut fabric = Fabric::at_rest(33, |_, _| true);
    fabric.run(Duration::from_secs(900));
    assert_eq!(fabric.verdicts, []);
    assert!(fabric.pings.len() < 33 * 900 / 5, "{} pings", fabric.pings.len());
    // A successor sees a digest with each beat, and needs no turn.
    let directions = fabric.pings.iter().collect::<std::collections::BTreeSet<_>>();
    assert_eq!(directions.len(), 33 * 31);
}

#[test]
fn all_of_a_full_mesh_notice_a_death_at_rest_after_one_beat() {
    for delay in 0..7 {
        let mut fabric = Fabric::at_rest(9, |_, _| true);
        fabric.run(Duration::from_millis(1400) * delay);
        let times = fabric.cut([4]);
        assert!(times.len() == 8 && times[7] <= BEAT + SUSPECT_AFTER + ANSWER_WITHIN, "{times:?}");
    }
}

#[test]
fn many_deaths_at_once_are_noticed_together() {
    let times = Fabric::at_rest(20, |_, _| true).cut(3..17);
    assert!(times.iter().all(|time| *time <= BEAT + SUSPECT_AFTER + 2 * ANSWER_WITHIN), "{times:?}");
}

#[test]
fn a_node_that_is_nobodys_successor_has_a_watcher() {
    // The successors of 0 are 1 and 2, and 0 is the only peer of 5.
    let times = Fabric::at_rest(6, |lower, _| lower == 0).cut([5]);
    assert!(times[0] <= MISSED + ANSWER_WITHIN, "{times:?}");
}

#[test]
fn a_peer_that_ends_its_regular_pings_is_pinged_once() {
    let start = Instant::now();
    let mut watch = Watch::new(node(0), start);
    (1..=3).for_each(|n| watch.peer_up(node(n), start));
    let mut now = start + 2 * ALERT;
    watch.pinged_by(node(3), now - BEAT);
    watch.pinged_by(node(3), now);
    let end = now + IDLE;
    let mut pings = 0;
    while now < end {
        for action in watch.poll(now) {
            let Action::Ping(peer) = action else { panic!("{action:?}") };
            pings += usize::from(peer == node(3));
            watch.received(peer, now);
        }
        now = watch.next_deadline().unwrap();
    }
    assert_eq!(pings, 1);
}
