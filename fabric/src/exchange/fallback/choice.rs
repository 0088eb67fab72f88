//! Chooses one of two routes to a peer, from the results of requests and the time. Without I/O.
//!
//! Requests take the first route while it answers; a refusal is an answer too. When it fails, the same request
//! continues over the second route, and later ones take that at once. Meanwhile the first route is probed after growing
//! pauses, so that no request waits for it. A change is reported only when the second route has answered: if both are
//! silent, the peer is offline.

#[cfg(test)]
mod tests;

use std::time::Duration;

use crate::exchange::core::Time;

/// Pause before the first probe: a service that restarts is back in about this time.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// Longest pause. A probe costs a connection request; the second route costs several times the CPU time for each byte.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// If the first route worked for this long, the next pause is the shortest one again.
const STABLE: Duration = LONGEST_PAUSE;
/// A request that is cancelled sooner than this is no evidence that the route has failed.
const SILENCE: Duration = Duration::from_secs(1);
/// Silent requests in a row that count as a failure of the route. A single one may have met a busy peer.
const MAX_SILENCES: u32 = 2;

/// One of the two routes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RouteId {
    First,
    Second,
}

/// How a request ended on one route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The peer answered, with bytes or an error.
    Answered,
    /// There is no connection, or it broke.
    Unreachable,
    /// There is a connection, but no answer.
    Stalled,
}

/// A request under way on one route.
#[derive(Debug, Clone, Copy)]
pub(super) struct Attempt {
    /// The route that the request uses now.
    pub(super) route_id: RouteId,
    begun: Time,
    /// How many requests the first route had answered before.
    answers: u64,
    /// Whether the request has tried both routes.
    second_try: bool,
}

/// The choice for one peer.
#[derive(Debug)]
pub(super) struct RouteChoice {
    route_id: RouteId,
    /// When requests last switched to the first route.
    since: Time,
    /// When to probe the first route, while requests take the second.
    retry: Time,
    pause: Duration,
    probing: bool,
    /// How many requests and probes the first route has answered.
    answers: u64,
    /// Requests in a row that were cancelled while the first route answered nothing, and when the last was cancelled.
    silences: u32,
    silent_at: Time,
    /// The last change reported was the one to the second route.
    reported_second: bool,
    change: Option<RouteId>,
}

impl RouteChoice {
    pub(super) fn new(now: Time) -> Self {
        Self {
            route_id: RouteId::First,
            since: now,
            retry: now,
            pause: Duration::ZERO,
            probing: false,
            answers: 0,
            silences: 0,
            silent_at: now,
            reported_second: false,
            change: None,
        }
    }

    /// Returns the route that new requests take.
    pub(super) fn route_id(&self) -> RouteId {
        self.route_id
    }

    /// Begins a request.
    pub(super) fn begin(&self, now: Time) -> Attempt {
        Attempt { route_id: self.route_id, begun: now, answers: self.answers, second_try: false }
    }

    /// Whether the first route is to be probed now. The probe is under way until [`RouteChoice::probed`].
    pub(super) fn probe(&mut self, now: Time) -> bool {
        let due = self.route_id == RouteId::Second && !self.probing && now >= self.retry;
        self.probing |= due;
        due
    }

    /// Records how `attempt` ended on its route. True if it continues over the other route.
    pub(super) fn ended(&mut self, now: Time, attempt: &mut Attempt, ending: Outcome) -> bool {
        let continues = match (attempt.route_id, ending) {
            (RouteId::First, Outcome::Answered) => {
                self.first_answered(now);
                false
            }
            (RouteId::First, Outcome::Unreachable | Outcome::Stalled) => {
                self.leave_first(now, attempt.begun);
                true
            }
            (RouteId::Second, Outcome::Answered) => {
                self.second_answered();
                false
            }
            (RouteId::Second, Outcome::Unreachable) => {
                // Neither route is known to work, and the first is the cheaper one.
                self.return_to_first(now);
                true
            }
            // The peer is connected and does not answer: neither would it over the first route.
            (RouteId::Second, Outcome::Stalled) => false,
        };
        if !continues || attempt.second_try {
            return false;
        }
        let route_id = match attempt.route_id {
            RouteId::First => RouteId::Second,
            RouteId::Second => RouteId::First,
        };
        *attempt = Attempt { route_id, begun: now, answers: self.answers, second_try: true };
        true
    }

    /// Records that the caller cancelled `attempt`. True if requests leave the first route because of it.
    pub(super) fn cancelled(&mut self, now: Time, attempt: &Attempt) -> bool {
        let silent = attempt.route_id == RouteId::First
            && now - attempt.begun >= SILENCE
            && attempt.answers == self.answers
            // Requests that were cancelled together count once.
            && attempt.begun >= self.silent_at;
        if !silent || self.route_id == RouteId::Second {
            return false;
        }
        self.silences += 1;
        self.silent_at = now;
        if self.silences >= MAX_SILENCES {
            self.leave_first(now, attempt.begun);
        }
        self.route_id == RouteId::Second
    }

    /// Records the result of a probe.
    pub(super) fn probed(&mut self, now: Time, ending: Outcome) {
        self.probing = false;
        if ending == Outcome::Answered {
            self.first_answered(now);
        } else if self.route_id == RouteId::Second {
            self.pause = self.pause.saturating_mul(2).min(LONGEST_PAUSE);
            self.retry = now + self.pause;
        }
    }

    /// Takes the new route if it has changed since the last call.
    pub(super) fn take_change(&mut self) -> Option<RouteId> {
        self.change.take()
    }

    fn first_answered(&mut self, now: Time) {
        self.answers += 1;
        self.silences = 0;
        self.return_to_first(now);
        if std::mem::take(&mut self.reported_second) {
            self.change = Some(RouteId::First);
        }
    }

    fn second_answered(&mut self) {
        if self.route_id == RouteId::Second && !std::mem::replace(&mut self.reported_second, true) {
            self.change = Some(RouteId::Second);
        }
    }

    fn return_to_first(&mut self, now: Time) {
        if self.route_id == RouteId::Second {
            self.route_id = RouteId::First;
            self.since = now;
        }
    }

    /// Records a failure of the first route, in a request that began at `begun`.
    fn leave_first(&mut self, now: Time, begun: Time) {
        // Ignore requests that began before the switch back to the first route.
        if self.route_id == RouteId::Second || begun < self.since {
            return;
        }
        let stable = now - self.since >= STABLE;
        let pause = if stable { Duration::ZERO } else { self.pause.saturating_mul(2) };
        self.pause = pause.clamp(FIRST_PAUSE, LONGEST_PAUSE);
        self.route_id = RouteId::Second;
        self.retry = now + self.pause;
        self.silences = 0;
    }
}
