//! Tracks whether the switch port forwards. Until a frame of another host has arrived, unanswered probes prove nothing.
//!
//! A *probe* is a DISCOVER by which the node looks for another DHCP server. The first frame of another host makes the node
//! probe again, and hold the clients' requests while it waits for the answer:
//!
//! | before that frame | held | for |
//! |---|---|---|
//! | spanning tree may have blocked the port | all | [`SERVER_TIME`] |
//! | silence, and the interface has an address of another network | unknown clients that do not boot | [`SERVER_TIME`] |
//! | silence | the same | [`LISTEN_TIME`] |
//!
//! On an empty switch the first frame is the DISCOVER of the first machine, so firmware does not wait after mere silence.

use std::net::Ipv4Addr;
use std::time::Duration;

use super::probing::Purpose;
use super::sweep::Sweep;
use super::{Core, LISTEN_TIME, Request};
use crate::dhcp::bpdu::Bpdu;
use crate::dhcp::config::Mode;
use crate::dhcp::find_server::SERVER_TIME;
use crate::dhcp::time::Time;

/// How long a node probes a silent link, so that it finds the server of a quiet site before the first machine asks.
const SILENCE_PROBED: Duration = Duration::from_secs(64);
/// Time between those probes.
const PROBE_PAUSE: Duration = Duration::from_secs(2);
/// How long a port counts as blocked after rapid spanning tree has said so: two of its intervals.
const RAPID_BLOCK: Duration = Duration::from_secs(4);

#[derive(Debug, Clone, Copy, Default)]
enum State {
    /// The driver does not watch the port.
    #[default]
    Unwatched,
    Down,
    /// No frame of another host has arrived since the link came up.
    Silent {
        since: Time,
        next_probe: Option<Time>,
    },
    /// The first such frame arrived at this time.
    Forwards {
        since: Time,
    },
}

/// What is known about the switch port.
#[derive(Debug, Default)]
pub(super) struct Port {
    state: State,
    /// When spanning tree lets the port forward, at the latest.
    blocked_until: Option<Time>,
    /// Whether the interface has an address outside of all subnets.
    has_outside_address: bool,
}

impl Port {
    pub(super) fn next_due(&self) -> Option<Time> {
        match self.state {
            State::Silent { next_probe, .. } => next_probe,
            _ => None,
        }
    }
}

impl Core {
    /// Waits for a first frame, because the service starts or the link has returned. `addresses` are the interface's.
    pub(in crate::dhcp) fn link_came_up(&mut self, now: Time, addresses: &[Ipv4Addr]) {
        self.advance(now);
        let has_outside_address = addresses.iter().any(|address| self.settings.subnet_of(*address).is_none());
        let state = State::Silent { since: self.now, next_probe: Some(self.now + PROBE_PAUSE) };
        self.port = Port { state, blocked_until: None, has_outside_address };
    }

    /// Notes that the interface has no link.
    pub(in crate::dhcp) fn link_went_down(&mut self) {
        self.port.state = State::Down;
        self.port.blocked_until = None;
    }

    /// Whether the core wants to know of the next frame.
    pub(in crate::dhcp) fn awaits_frame(&self) -> bool {
        matches!(self.port.state, State::Silent { .. })
    }

    /// Handles a frame of spanning tree, which a switch also sends on a port that it blocks.
    pub(in crate::dhcp) fn bpdu_arrived(&mut self, now: Time, bpdu: Bpdu) {
        self.advance(now);
        let now = self.now;
        let State::Silent { next_probe, .. } = &mut self.port.state else { return };
        let known = self.port.blocked_until;
        self.port.blocked_until = match bpdu {
            Bpdu::Classic { forward_delay } => known.or(Some(now + 2 * forward_delay)),
            Bpdu::Rapid { forwards: false } => Some(now + RAPID_BLOCK),
            Bpdu::Rapid { forwards: true } => known.map(|until| until.min(now)),
        };
        if self.port.blocked_until.is_some_and(|until| until > now) {
            next_probe.get_or_insert(now);
        }
    }

    /// Handles a frame of another host: the port forwards, and all earlier probes may have been lost.
    pub(in crate::dhcp) fn frame_arrived(&mut self, now: Time) {
        self.advance(now);
        // The kernel may report a link later than its first frame.
        if !matches!(self.port.state, State::Silent { .. } | State::Down) {
            return;
        }
        self.port.state = State::Forwards { since: self.now };
        if self.may_yield() || self.probing.purpose == Purpose::OtherFabrics {
            self.probe_again();
        }
        if self.acting() == Mode::Full && self.now > Time::ZERO + LISTEN_TIME {
            self.sweep = Sweep::new(self.settings.config.sweep);
        }
    }

    /// Probes a silent link if that is due.
    pub(super) fn probe_silence_if_due(&mut self) {
        let now = self.now;
        let may_yield = self.may_yield();
        let State::Silent { since, next_probe } = &mut self.port.state else { return };
        if next_probe.take_if(|at| *at <= now).is_none() || !may_yield {
            return;
        }
        let is_blocked = self.port.blocked_until.is_some_and(|until| now < until + SERVER_TIME);
        if is_blocked || now.since(*since) < SILENCE_PROBED {
            *next_probe = Some(now + PROBE_PAUSE);
        }
        self.probe_again();
    }

    /// Returns until when a request waits for the answer to a probe; `None` if it does not wait.
    pub(super) fn held_until(&self, request: &Request) -> Option<Time> {
        let after_opening = self.held_after_opening(request).filter(|until| self.now < *until);
        self.site.listening(self.now).max(after_opening)
    }

    /// Returns until when a request is held after the port began to forward, by the table at the top of this file.
    fn held_after_opening(&self, request: &Request) -> Option<Time> {
        let State::Forwards { since } = self.port.state else { return None };
        // No other server gets a request that is addressed to this node.
        if !self.may_yield() || request.arrival.unicast {
            return None;
        }
        // A server that pings answers one client after the other, so the probe may be the second.
        let server_time = if self.site.has_other_server() { 2 * SERVER_TIME } else { SERVER_TIME };
        // The first probe that passes is sent up to one pause after the port has opened.
        let for_all = self.port.blocked_until.map(|until| (until + PROBE_PAUSE).min(since) + server_time);
        let is_unknown = !request.client.class.boots() && !self.knows(request);
        let for_unknown = since + if self.port.has_outside_address { server_time } else { LISTEN_TIME };
        for_all.max(is_unknown.then_some(for_unknown))
    }
}
