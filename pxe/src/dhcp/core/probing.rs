//! Decides when this node probes for [other servers](super::site), so that a larger fabric sends no more probes.
//!
//! A *probe* is a DISCOVER of the node itself. In mode auto, a node that finds a server *yields*: it stops assigning addresses.
//!
//! Each node probes twice at its start, and again when its [port](super::port) begins to forward. Later probes are
//! *shared*: all nodes of the link take the answer as their own, and a node that receives one postpones its own. If the
//! sender yields, it says so, and each node that has missed the answer probes for itself.
//!
//! A node never relies on others when it offers an address. It probes first, unless it has just done so.
//!
//! An operator's computer also probes at its start in the other modes, if it would defer to [another fabric](super::fabrics).
//!
//! While another fabric is on the link, nodes probe in every mode, and more often: both fabrics learn each other's nodes
//! that way, and notice when the other one is gone.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use super::{Core, Output};
use crate::dhcp::client::ClientKey;
use crate::dhcp::config::Mode;
use crate::dhcp::packet::Packet;
use crate::dhcp::probe::{self, ProbeKind};
use crate::dhcp::time::Time;

/// Time between the first two probes: the first may be lost.
const SECOND_PROBE: Duration = Duration::from_millis(200);
/// Longest time between two probes on a link, and the greatest age of a node's own probe when it offers an address.
pub(super) const PROBE_EVERY: Duration = Duration::from_secs(300);
/// Longest time between two probes on a link with another fabric.
pub(super) const WATCH_EVERY: Duration = Duration::from_secs(60);
/// In a check of the site's server, a node that has seen no answer sends its own probe after one to two times this delay.
const CHECK_ALONE: Duration = Duration::from_secs(10);
/// Each node's regular probe is due up to this much earlier, so that the others receive the first one in time.
const MAX_JITTER: Duration = Duration::from_secs(30);
/// Shortest time between two probes that are sent because an unknown server was named.
const PROBE_AGAIN: Duration = Duration::from_secs(2);
/// Number of recent probes whose answers are accepted.
const MAX_PROBES: usize = 8;

/// Why a node has sent its latest unshared probes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The node has started, or its port has begun to forward. A server that answers was there before it.
    Start,
    /// The node has started, and looks for no server.
    OtherFabrics,
    /// The node looks for a server that others have seen.
    #[default]
    Confirmation,
}

/// The probes of this node and of its link.
#[derive(Debug, Default)]
pub(super) struct Probing {
    pub(super) purpose: Purpose,
    /// When this node's next unshared probe is due. Probes of other nodes do not postpone it.
    own_at: Option<Time>,
    /// Whether the probe at `own_at` is sent twice.
    repeats: bool,
    /// When the next shared probe is due, unless another node sends it.
    shared_at: Option<Time>,
    /// When this node sent its latest probe.
    sent: Option<Time>,
    /// When any node last sent a probe whose answer counts for this node.
    covered: Option<Time>,
    /// Whether an unknown server was named since this node's latest probe.
    suspects_server: bool,
    /// The transactions of the latest unshared probes, the newest last.
    /// A server that pings first, or is busy, answers an older one.
    transactions: VecDeque<u32>,
}

impl Probing {
    /// Starts with a probe at once.
    pub(super) fn starting() -> Self {
        Self { own_at: Some(Time::ZERO), repeats: true, purpose: Purpose::Start, ..Self::default() }
    }

    /// Starts with a probe at once, of which only the answers of other fabrics count.
    pub(super) fn for_other_fabrics() -> Self {
        Self { purpose: Purpose::OtherFabrics, ..Self::starting() }
    }

    pub(super) fn next_due(&self) -> Option<Time> {
        self.own_at.into_iter().chain(self.shared_at).min()
    }
}

impl Core {
    /// Sends the probe that is due.
    pub(super) fn probe_if_due(&mut self) {
        let now = self.now;
        if self.probing.own_at.is_some_and(|at| at <= now) {
            self.probing.own_at = std::mem::take(&mut self.probing.repeats).then_some(now + SECOND_PROBE);
            self.send_probe(ProbeKind::Own);
        } else if self.probing.shared_at.take_if(|at| *at <= now).is_some() && self.sends_probes() {
            self.send_probe(ProbeKind::Shared);
        }
    }

    fn sends_probes(&self) -> bool {
        self.may_yield() || self.site.check_ends().is_some() || self.fabrics.has_other(self.now)
    }

    /// Plans the probes of a check: a shared one, and two of this node's own if that gets no answer here.
    pub(super) fn plan_check(&mut self) {
        self.probing.shared_at = Some(self.now + self.jitter(PROBE_AGAIN));
        self.probing.own_at = Some(self.now + CHECK_ALONE + self.jitter(CHECK_ALONE));
        self.probing.repeats = true;
        self.probing.purpose = Purpose::Confirmation;
    }

    /// Schedules a shared probe within [`WATCH_EVERY`], because another fabric has appeared.
    pub(super) fn watch_other_fabric(&mut self) {
        self.probing.shared_at = self.probing.shared_at.into_iter().chain([self.next_shared()]).min();
    }

    /// Probes now, because the earlier probes may have been lost. Does nothing if a probe is due soon anyway.
    pub(super) fn probe_again(&mut self) {
        if self.may_yield() {
            self.probing.purpose = Purpose::Start;
        }
        if self.probing.own_at.is_none_or(|at| at > self.now + SECOND_PROBE) {
            self.probing.own_at = Some(self.now);
            self.probing.sent = None;
        }
    }

    /// Cancels the probes that look for the site's server.
    pub(super) fn stop_looking(&mut self) {
        self.probing.own_at = None;
        self.probing.shared_at = self.fabrics.has_other(self.now).then(|| self.next_shared());
    }

    /// Probes if this node's own probe is too old for an offer. Returns whether it did.
    pub(super) fn probe_before_offer(&mut self) -> bool {
        let longest = if self.probing.suspects_server { PROBE_AGAIN } else { PROBE_EVERY };
        let is_due = self.sends_probes() && self.probing.sent.is_none_or(|at| self.now.since(at) >= longest);
        if is_due {
            self.send_probe(ProbeKind::Shared);
        }
        is_due
    }

    /// Schedules a shared probe, because a client named an unknown server.
    /// All nodes see that client at the same time, so only rank 0 probes at once; the others add a random delay.
    pub(super) fn probe_soon(&mut self) {
        self.probing.suspects_server = true;
        if self.probing.covered.is_some_and(|at| self.now.since(at) < PROBE_AGAIN) {
            return;
        }
        if self.rank_in(self.settings.subnets.first(), &ClientKey::LOWEST) == 0 {
            return self.send_probe(ProbeKind::Shared);
        }
        let at = self.now + self.settings.config.step + self.jitter(PROBE_AGAIN);
        self.probing.shared_at = self.probing.shared_at.into_iter().chain([at]).min();
    }

    /// Handles a probe of this fabric. One that came through a relay says nothing about this link.
    pub(super) fn handle_own_fabric_probe(&mut self, packet: &Packet) {
        if !self.sends_probes() || !packet.giaddr.is_unspecified() {
            return;
        }
        match ProbeKind::of(packet) {
            ProbeKind::Shared => self.postpone_shared_probe(),
            ProbeKind::Yielded if self.may_yield() => {
                let at = self.now + self.jitter(PROBE_AGAIN);
                self.probing.own_at.get_or_insert(at);
                self.probing.purpose = Purpose::Confirmation;
                self.probing.suspects_server = true;
            }
            ProbeKind::Own | ProbeKind::Yielded => {}
        }
    }

    /// Returns the kind of probe that a reply answers, if its answer counts for this node.
    pub(super) fn answered_probe(&self, reply: &Packet, server: Ipv4Addr) -> Option<ProbeKind> {
        let is_shared = reply.xid == probe::shared_transaction(self.settings.config.fabric, reply.chaddr());
        let counts = self.settings.link_mode() == Mode::Auto && !self.is_node(server);
        if is_shared && (counts || probe::sender(reply).is_some()) {
            return Some(ProbeKind::Shared);
        }
        (self.is_for_this_node(reply) && self.probing.transactions.contains(&reply.xid))
            .then_some(ProbeKind::Own)
    }

    pub(super) fn is_for_this_node(&self, reply: &Packet) -> bool {
        self.settings.config.own.mac().is_some_and(|mac| reply.chaddr() == mac)
    }

    pub(super) fn send_probe(&mut self, kind: ProbeKind) {
        self.probing.sent = Some(self.now);
        self.probing.suspects_server = false;
        self.postpone_shared_probe();
        let config = &self.settings.config;
        let Some(mac) = config.own.mac() else { return };
        let xid = if kind == ProbeKind::Own {
            self.counter = self.counter.wrapping_add(1);
            let xid = probe::transaction(self.me, self.counter);
            if self.probing.transactions.len() >= MAX_PROBES {
                self.probing.transactions.pop_front();
            }
            self.probing.transactions.push_back(xid);
            xid
        } else {
            probe::shared_transaction(config.fabric, &mac)
        };
        let packet = probe::discover_as(kind, mac, xid, config.fabric, config.server);
        let to = SocketAddrV4::new(Ipv4Addr::BROADCAST, 67);
        self.packets.push_back(Output::Send { packet, to, from_port: 67 });
    }

    fn postpone_shared_probe(&mut self) {
        self.probing.covered = Some(self.now);
        self.probing.shared_at = Some(self.next_shared());
    }

    fn next_shared(&self) -> Time {
        let every = if self.fabrics.has_other(self.now) { WATCH_EVERY } else { PROBE_EVERY };
        self.now + every.saturating_sub(self.jitter(MAX_JITTER))
    }

    /// Returns a pseudo-random fraction of `time`, which differs between nodes and from second to second.
    fn jitter(&self, time: Duration) -> Duration {
        let draw = probe::transaction(self.me, self.now.since_start().as_secs());
        time.mul_f64(f64::from(draw) / f64::from(u32::MAX))
    }
}
