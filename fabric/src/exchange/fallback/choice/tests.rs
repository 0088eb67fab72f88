//! Tests of route selection while routes fail and recover.

use proptest::prelude::*;

use super::*;
use crate::exchange::core::time::MS;
use crate::exchange::core::time::{SECOND, micros};

/// Which of the routes work.
#[derive(Debug, Clone, Copy)]
struct Working {
    first: bool,
    second: bool,
}

/// A peer whose routes work or fail; requests and probes end at once.
struct World {
    choice: RouteChoice,
    now: Time,
    working: Working,
    probes: Vec<Time>,
    changes: Vec<RouteId>,
}

impl World {
    fn new() -> Self {
        let working = Working { first: true, second: true };
        Self { choice: RouteChoice::new(Time(0)), now: Time(0), working, probes: vec![], changes: vec![] }
    }

    fn pass(&mut self, micros: u64) {
        self.now = self.now.after(micros);
    }

    fn ending(&self, route_id: RouteId) -> Outcome {
        let works = match route_id {
            RouteId::First => self.working.first,
            RouteId::Second => self.working.second,
        };
        if works { Outcome::Answered } else { Outcome::Unreachable }
    }

    /// Makes one request; returns its routes and whether it was answered.
    fn request(&mut self) -> (Vec<RouteId>, bool) {
        let mut attempt = self.choice.begin(self.now);
        if self.choice.probe(self.now) {
            self.probes.push(self.now);
            self.choice.probed(self.now, self.ending(RouteId::First));
        }
        let mut took = vec![];
        loop {
            took.push(attempt.route_id);
            let ending = self.ending(attempt.route_id);
            let continues = self.choice.ended(self.now, &mut attempt, ending);
            self.changes.extend(self.choice.take_change());
            if !continues {
                return (took, ending == Outcome::Answered);
            }
        }
    }
}

proptest! {
    /// The oracle: a request is answered exactly if one of the routes works.
    #[test]
    fn a_request_fails_only_if_both_routes_do(
        steps in prop::collection::vec((any::<bool>(), prop::bool::weighted(0.8), 0_u64..20_000), 1..200),
    ) {
        let mut world = World::new();
        let mut outage: Option<Time> = None;
        for (first, second, millis) in steps {
            world.pass(millis * MS);
            world.working = Working { first, second };
            let probes = world.probes.len();
            let (took, answered) = world.request();
            prop_assert_eq!(answered, first || second);
            prop_assert!(took.len() <= 2 && took.first() != took.get(1), "{:?}", took);
            prop_assert!(world.probes.len() <= probes + 1);
            // Once the first route works, requests use it again within the longest pause.
            outage = if first { outage } else { Some(world.now) };
            let stable = outage.is_none_or(|at| world.now - at > LONGEST_PAUSE);
            if first && stable {
                prop_assert_eq!(world.choice.route_id(), RouteId::First);
            }
        }
        for pair in world.changes.windows(2) {
            prop_assert_ne!(pair[0], pair[1]);
        }
    }

    #[test]
    fn the_retry_pause_is_bounded_for_any_order_of_results(
        steps in prop::collection::vec((0_usize..4, 0_u8..6, 0_u64..3_000), 0..200),
    ) {
        let mut choice = RouteChoice::new(Time(0));
        let mut now = Time(0);
        let mut attempts: Vec<Option<Attempt>> = vec![None; 4];
        for (slot, what, millis) in steps {
            now = now.after(millis * MS);
            let mut attempt = attempts[slot].take().unwrap_or_else(|| choice.begin(now));
            let ending = [Outcome::Answered, Outcome::Unreachable, Outcome::Stalled][usize::from(what % 3)];
            match what {
                0..3 => attempts[slot] = choice.ended(now, &mut attempt, ending).then_some(attempt),
                3 => {
                    choice.cancelled(now, &attempt);
                }
                4 if choice.probe(now) => choice.probed(now, ending),
                _ => attempts[slot] = Some(attempt),
            }
            prop_assert!(choice.pause <= LONGEST_PAUSE);
            if choice.route_id() == RouteId::Second {
                prop_assert!(choice.retry <= now + LONGEST_PAUSE);
            }
        }
    }
}

#[test]
fn an_outage_costs_one_repeated_request_and_few_probes() {
    let mut world = World::new();
    assert_eq!(world.request(), (vec![RouteId::First], true));
    world.working.first = false;
    assert_eq!(world.request(), (vec![RouteId::First, RouteId::Second], true));
    for _ in 0..600 {
        world.pass(SECOND);
        assert_eq!(world.request(), (vec![RouteId::Second], true));
    }
    let pauses: Vec<u64> = world.probes.windows(2).map(|pair| pair[1].since(pair[0]) / SECOND).collect();
    assert_eq!(pauses, [2, 4, 8, 16, 32, 60, 60, 60, 60, 60, 60, 60, 60]);
    world.working.first = true;
    world.pass(micros(LONGEST_PAUSE));
    assert!(world.request().1);
    assert_eq!(world.request().0, [RouteId::First]);
    assert_eq!(world.changes, [RouteId::Second, RouteId::First]);
}

#[test]
fn an_offline_peer_is_not_reported_and_returns_on_the_first_route() {
    let mut world = World::new();
    world.working = Working { first: false, second: false };
    for _ in 0..5 {
        assert_eq!(world.request(), (vec![RouteId::First, RouteId::Second], false));
        world.pass(SECOND);
    }
    world.working = Working { first: true, second: true };
    assert_eq!(world.request(), (vec![RouteId::First], true));
    assert!(world.changes.is_empty());
}

#[test]
fn an_unstable_route_is_probed_less_and_less_often() {
    let mut world = World::new();
    for pause in [1, 2, 4, 8] {
        world.working.first = false;
        assert!(world.request().1);
        assert_eq!(world.choice.pause, Duration::from_secs(pause));
        world.working.first = true;
        world.pass(micros(LONGEST_PAUSE));
        assert!(world.request().1);
        assert_eq!(world.request().0, [RouteId::First]);
    }
    // It works for long enough.
    world.pass(micros(STABLE));
    world.working.first = false;
    assert!(world.request().1);
    assert_eq!(world.choice.pause, FIRST_PAUSE);
}

#[test]
fn only_long_and_repeated_stalls_change_the_route() {
    let mut choice = RouteChoice::new(Time(0));
    let wait = |choice: &mut RouteChoice, from: Time, micros: u64| {
        let attempts = [choice.begin(from), choice.begin(from), choice.begin(from)];
        // All are cancelled together.
        for attempt in &attempts {
            choice.cancelled(from.after(micros), attempt);
        }
        choice.route_id()
    };
    for at in 0..9 {
        assert_eq!(wait(&mut choice, Time(at * SECOND), SECOND / 2), RouteId::First, "too short");
    }
    assert_eq!(wait(&mut choice, Time(10 * SECOND), 2 * SECOND), RouteId::First, "the first time");
    let mut answered = choice.begin(Time(13 * SECOND));
    assert!(!choice.ended(Time(13 * SECOND), &mut answered, Outcome::Answered));
    assert_eq!(wait(&mut choice, Time(14 * SECOND), 2 * SECOND), RouteId::First, "it answered in between");
    assert_eq!(wait(&mut choice, Time(17 * SECOND), 2 * SECOND), RouteId::Second);
}
