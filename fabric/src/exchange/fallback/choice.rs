//! Core: chooses one of two routes to a peer, from the results of requests and the time. Without I/O.
//!
//! Requests take the first route while it answers; a refusal is an answer too. When it fails, the same request
//! continues over the second route, and later ones take that at once. Meanwhile the first route is probed after growing
//! pauses, so that no request waits for it. A change is reported only when the second route has answered: if both are
//! silent, the peer is offline.

#[cfg(test)]
mod tests;

use super::super::core::Time;
use super::super::core::time::SECOND;

/// Pause before the first probe: a service that restarts is back in about this time.
const FIRST_PAUSE: u64 = SECOND;
/// Longest pause. A probe costs a connection request; the second route costs several times the CPU time for each byte.
const LONGEST_PAUSE: u64 = 60 * SECOND;
/// If the first route worked for this long, the next pause is the shortest one again.
const STABLE: u64 = LONGEST_PAUSE;
/// A request that was cancelled earlier than this says nothing about the route.
const SILENCE: u64 = SECOND;
/// Silent requests in a row that count as a failure of the route. A single one may have met a busy peer.
const MAX_SILENCES: u32 = 2;

/// One of the two routes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    First,
    Second,
}

/// How a request ended on one route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    /// The peer answered, with bytes or an error.
    Answered,
    /// There is no connection, or it broke.
    Unreachable,
    /// There is a connection, but no answer.
    Stalled,
}

/// A request while it runs.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ask {
    /// Its current route.
    pub(super) way: Way,
    begun: Time,
    /// How many requests the first route had answered before.
    answers: u64,
    /// It has tried both routes.
    second_try: bool,
}

/// The choice for one peer.
#[derive(Debug)]
pub(super) struct RouteChoice {
    way: Way,
    /// Since when requests take the first route, if they do.
    since: Time,
    /// When the first route is to be probed, if they do not.
    retry: Time,
    pause: u64,
    probing: bool,
    answers: u64,
    silences: u32,
    silent_at: Time,
    /// The last change reported was the one to the second route.
    reported_second: bool,
    change: Option<Way>,
}

impl RouteChoice {
    pub(super) fn new(now: Time) -> Self {
        Self {
            way: Way::First,
            since: now,
            retry: now,
            pause: 0,
            probing: false,
            answers: 0,
            silences: 0,
            silent_at: now,
            reported_second: false,
            change: None,
        }
    }

    /// Returns the route that new requests take.
    pub(super) fn way(&self) -> Way {
        self.way
    }

    /// Begins a request.
    pub(super) fn begin(&self, now: Time) -> Ask {
        Ask { way: self.way, begun: now, answers: self.answers, second_try: false }
    }

    /// Whether the first route is to be probed now. The probe is under way until [`RouteChoice::probed`].
    pub(super) fn probe(&mut self, now: Time) -> bool {
        let due = self.way == Way::Second && !self.probing && now >= self.retry;
        self.probing |= due;
        due
    }

    /// Records how `ask` ended on its route. True if it continues over the other route.
    pub(super) fn ended(&mut self, now: Time, ask: &mut Ask, ending: Ending) -> bool {
        let continues = match (ask.way, ending) {
            (Way::First, Ending::Answered) => {
                self.first_answered(now);
                false
            }
            (Way::First, Ending::Unreachable | Ending::Stalled) => {
                self.leave_first(now, ask.begun);
                true
            }
            (Way::Second, Ending::Answered) => {
                self.second_answered();
                false
            }
            (Way::Second, Ending::Unreachable) => {
                // Neither route is known to work, and the first is the cheaper one.
                self.return_to_first(now);
                true
            }
            // The peer is connected and does not answer: neither would it over the first route.
            (Way::Second, Ending::Stalled) => false,
        };
        if !continues || ask.second_try {
            return false;
        }
        let way = match ask.way {
            Way::First => Way::Second,
            Way::Second => Way::First,
        };
        *ask = Ask { way, begun: now, answers: self.answers, second_try: true };
        true
    }

    /// Records that the caller cancelled `ask`. True if requests leave the first route because of it.
    pub(super) fn cancelled(&mut self, now: Time, ask: &Ask) -> bool {
        let silent = ask.way == Way::First
            && now.since(ask.begun) >= SILENCE
            && ask.answers == self.answers
            // Requests that were cancelled together count once.
            && ask.begun >= self.silent_at;
        if !silent || self.way == Way::Second {
            return false;
        }
        self.silences += 1;
        self.silent_at = now;
        if self.silences >= MAX_SILENCES {
            self.leave_first(now, ask.begun);
        }
        self.way == Way::Second
    }

    /// Records the result of a probe.
    pub(super) fn probed(&mut self, now: Time, ending: Ending) {
        self.probing = false;
        if ending == Ending::Answered {
            self.first_answered(now);
        } else if self.way == Way::Second {
            self.pause = self.pause.saturating_mul(2).min(LONGEST_PAUSE);
            self.retry = now.after(self.pause);
        }
    }

    /// Takes the new route if it has changed since the last call.
    pub(super) fn take_change(&mut self) -> Option<Way> {
        self.change.take()
    }

    fn first_answered(&mut self, now: Time) {
        self.answers += 1;
        self.silences = 0;
        self.return_to_first(now);
        if std::mem::take(&mut self.reported_second) {
            self.change = Some(Way::First);
        }
    }

    fn second_answered(&mut self) {
        if self.way == Way::Second && !std::mem::replace(&mut self.reported_second, true) {
            self.change = Some(Way::Second);
        }
    }

    fn return_to_first(&mut self, now: Time) {
        if self.way == Way::Second {
            self.way = Way::First;
            self.since = now;
        }
    }

    /// Records a failure of the first route, in a request that began at `begun`.
    fn leave_first(&mut self, now: Time, begun: Time) {
        // A request from before the route worked again says nothing about it.
        if self.way == Way::Second || begun < self.since {
            return;
        }
        let stable = now.since(self.since) >= STABLE;
        let pause = if stable { 0 } else { self.pause.saturating_mul(2) };
        self.pause = pause.clamp(FIRST_PAUSE, LONGEST_PAUSE);
        self.way = Way::Second;
        self.retry = now.after(self.pause);
        self.silences = 0;
    }
}
