//! Recognises nodes that are not members of this fabric, so that they are not mistaken for the site's DHCP server.
//!
//! Such a node belongs to another fabric, or it belongs to this one and is revoked, a clone, or has just started. It is
//! recognised by its *probes* (DISCOVERs that look for other servers), or by the [mark](crate::dhcp::probe::mark) in its replies.
//!
//! A node *defers* to another fabric that was on the link first: it answers only listed machines. That is so if the node
//! detects the other fabric before its own has booted a machine, or just after its start. A fabric that has booted an
//! unlisted machine never defers, because its operator relies on that.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use super::decide::Plan;
use super::probing::{PROBE_EVERY, WATCH_EVERY};
use super::site::REPORT_AGAIN;
use super::{Core, Request};
use crate::dhcp::client::ClientKey;
use crate::dhcp::event::{DEFERS_TO_FABRIC, Stage};
use crate::dhcp::probe::FabricId;
use crate::dhcp::time::Time;

/// How long an address counts as a node's. A node in mode auto offers nothing later than [`PROBE_EVERY`] after a probe.
const NODE_MEMORY: Duration = PROBE_EVERY.saturating_mul(2);
/// How long another fabric counts as being on the link: it answers three probes in this time.
const ON_LINK: Duration = Duration::from_secs(200);
/// Time from the appearance of another fabric until each of its nodes that still makes offers has sent a probe. The
/// minute is for the client's REQUEST.
const ALL_KNOWN: Duration = PROBE_EVERY.saturating_add(Duration::from_secs(60));
/// Most nodes remembered; the one that has been silent longest is forgotten first. Few nodes of a link are non-members.
const MAX_NODES: usize = 1024;
/// The reason in the event about another fabric to which this node does not defer.
const OTHER_FABRIC: &str =
    "another fabric is on this link: run the nodes of one of the two with --dhcp off, or separate the links";
/// How long after its start an operator's computer detects another fabric on the link, which answers its first probe.
const OPERATOR_DETECTION_TIME: Duration = Duration::from_secs(5);
/// How long after its start a machine detects another fabric. It may send no probe, and waits for those of other nodes.
const MACHINE_DETECTION_TIME: Duration = WATCH_EVERY.saturating_add(OPERATOR_DETECTION_TIME);

/// The nodes that were seen lately, and were no members then.
#[derive(Debug, Default)]
pub(super) struct Fabrics {
    nodes: BTreeMap<Ipv4Addr, Sighting>,
    /// When another fabric appeared on the link, and when it was last seen.
    other: Option<(Time, Time)>,
    /// Whether that fabric was on the link first.
    is_other_first: bool,
    /// Whether this fabric has booted a machine, and whether it has booted one that was not listed.
    has_booted: bool,
    has_booted_unlisted: bool,
    /// The machines on which other nodes run.
    machines: BTreeSet<ClientKey>,
}

#[derive(Debug, Clone, Copy)]
struct Sighting {
    seen: Time,
    /// When the node was last reported, if it belongs to another fabric on this link.
    reported: Option<Time>,
    /// When the node was last reported as another server, if it belongs to this fabric.
    reported_as_server: Option<Time>,
}

impl Fabrics {
    /// Whether a node of any fabric has lately used this address.
    pub(super) fn has_node(&self, now: Time, address: Ipv4Addr) -> bool {
        self.nodes.get(&address).is_some_and(|node| now.since(node.seen) < NODE_MEMORY)
    }

    /// Whether another fabric is on the link.
    pub(super) fn has_other(&self, now: Time) -> bool {
        self.other.is_some_and(|(_, seen)| now.since(seen) < ON_LINK)
    }

    /// Whether an unknown server may still turn out to be a node of the other fabric. A switch may hide any reply.
    pub(super) fn may_have_unknown_nodes(&self, now: Time) -> bool {
        self.has_other(now) && self.other.is_some_and(|(appeared, _)| now.since(appeared) < ALL_KNOWN)
    }

    fn note(&mut self, now: Time, address: Ipv4Addr) -> &mut Sighting {
        if self.nodes.len() >= MAX_NODES && !self.nodes.contains_key(&address) {
            let oldest = self.nodes.iter().min_by_key(|(_, node)| node.seen);
            if let Some(oldest) = oldest.map(|(address, _)| *address) {
                self.nodes.remove(&oldest);
            }
        }
        let node = self.nodes.entry(address).or_insert(Sighting {
            seen: now,
            reported: None,
            reported_as_server: None,
        });
        node.seen = now;
        node
    }
}

impl Core {
    /// Sets the machines on which other nodes run. Operators' computers are not among them.
    pub fn set_machines(&mut self, machines: BTreeSet<ClientKey>) {
        let mut added = machines.difference(&self.fabrics.machines);
        let has_unlisted = added.any(|machine| self.reservation_of(*machine).is_none());
        self.fabrics.has_booted |= !machines.is_empty();
        self.fabrics.has_booted_unlisted |= has_unlisted;
        self.fabrics.machines = machines;
    }

    /// Records that this fabric has booted a machine, if `plan` serves a boot client.
    pub(super) fn note_answer(&mut self, request: &Request, plan: &Plan) {
        if request.client.class.boots() && matches!(plan, Plan::Ack(_) | Plan::ProxyOffer | Plan::ProxyAck) {
            self.fabrics.has_booted = true;
            self.fabrics.has_booted_unlisted |=
                self.settings.reservation(&request.client.identity()).is_none();
        }
    }

    /// Whether this node answers clients that have neither a reservation nor a lease.
    pub(super) fn answers_unknown(&self) -> bool {
        self.settings.config.answer_unknown && !self.defers_to_fabric(self.now)
    }

    /// Whether this node leaves unknown clients to another fabric, although the configuration allows them.
    pub(super) fn defers_to_fabric(&self, now: Time) -> bool {
        let config = &self.settings.config;
        let fabrics = &self.fabrics;
        let is_second = fabrics.is_other_first && fabrics.has_other(now) && !fabrics.has_booted_unlisted;
        is_second
            && config.answer_unknown
            && config.defers_to_fabrics
            && (config.is_operator || self.reservation_of(config.own).is_some())
    }

    /// Returns the addresses of the nodes of other fabrics that were seen on the link in the last minutes.
    #[must_use]
    pub fn other_fabrics(&self, now: Time) -> Vec<Ipv4Addr> {
        let is_listed = |node: &Sighting| node.reported.is_some() && now.since(node.seen) < ON_LINK;
        self.fabrics.nodes.iter().filter(|(_, node)| is_listed(node)).map(|(address, _)| *address).collect()
    }

    /// Notes that `server` is a node of `fabric`, and answers on this link.
    pub(super) fn note_fabric(&mut self, fabric: FabricId, server: Ipv4Addr) {
        let now = self.now;
        if fabric == self.settings.config.fabric {
            if !self.is_node(server) {
                self.fabrics.note(now, server).reported = None;
            }
        } else {
            self.note_other_fabric(server);
        }
        self.forget_server(server);
    }

    /// Reports a node of this fabric that gives addresses and is no member. The two may not have found each other yet.
    pub(super) fn report_unconnected_node(&mut self, server: Ipv4Addr) {
        let now = self.now;
        let Some(node) = self.fabrics.nodes.get_mut(&server).filter(|node| node.reported.is_none()) else {
            return;
        };
        if node.reported_as_server.is_none_or(|at| now.since(at) >= REPORT_AGAIN) {
            node.reported_as_server = Some(now);
            let why = "a node of this fabric gives addresses on this link, and is not connected to this one";
            self.emit_about(server, Stage::OtherServer, why.to_owned());
        }
    }

    fn note_other_fabric(&mut self, server: Ipv4Addr) {
        let now = self.now;
        if let Some((appeared, _)) = self.fabrics.other.filter(|_| self.fabrics.has_other(now)) {
            self.fabrics.other = Some((appeared, now));
        } else {
            self.fabrics.other = Some((now, now));
            self.fabrics.is_other_first = if self.settings.config.is_operator {
                !self.fabrics.has_booted || now.since_start() < OPERATOR_DETECTION_TIME
            } else {
                now.since_start() < MACHINE_DETECTION_TIME
            };
            self.site.forget_clients();
            self.watch_other_fabric();
        }
        let node = self.fabrics.note(now, server);
        if node.reported.is_none_or(|at| now.since(at) >= REPORT_AGAIN) {
            node.reported = Some(now);
            let why = if self.defers_to_fabric(now) { DEFERS_TO_FABRIC } else { OTHER_FABRIC };
            self.emit_about(server, Stage::OtherFabric, why.to_owned());
        }
    }
}
