//! Handles newly received signed heads, and the changes in admission that follow from them.
//!
//! When memberships change, every connection with a node that is no longer admitted is closed.

use std::collections::BTreeSet;
use std::time::Instant;

use super::Driver;
use crate::id::NodeId;
use crate::swarm::SwarmEvent;
use crate::swarm::admission::{AdmissionControl, AdmissionEvent, Report};
use crate::swarm::membership::DisconnectReason;
use crate::swarm::shared_heads::NewHeads;
use crate::trust::Head;

/// Vouchers that a node keeps beyond twice its live members: those of handshakes that are under way.
const SPARE_VOUCHERS: usize = 64;

/// Waits until admission has changes; for ever in an open fabric. Cancel safe.
pub(super) async fn changed(admission: Option<&AdmissionControl>) {
    match admission {
        Some(admission) => admission.changed().await,
        None => std::future::pending().await,
    }
}

impl Driver {
    /// Whether a node may be a peer.
    pub(super) fn admits(&self, node: NodeId) -> bool {
        self.admission.as_ref().is_none_or(|admission| admission.admits(node))
    }

    /// Handles signed heads that came from peers, from handshakes or from an operator.
    pub(super) fn on_heads(&mut self, now: Instant) {
        let NewHeads { heads, unsent } = self.shared.heads.take_new_heads();
        for head in unsent {
            self.replication.heads.send(head, now);
        }
        if heads.is_empty() {
            return;
        }
        if let Some(admission) = self.admission.clone()
            && heads.iter().any(Head::concerns_members)
        {
            admission.learn(&heads);
            self.drop_non_members(now);
            self.discovery.members.mark_changed();
            self.on_admission(now);
        }
        self.emit(SwarmEvent::Heads(heads));
    }

    /// Stores the vouchers from the descriptions of the live members, and forgets the vouchers of nodes that are gone.
    pub(super) fn learn_vouchers(&self) {
        let live = self.discovery.members.live();
        let connected = self.links.connections.values().map(|connection| connection.node);
        let in_use: BTreeSet<NodeId> = live.iter().map(|member| member.info.node).chain(connected).collect();
        self.shared.heads.change_vouchers(|heads| {
            heads.forget_vouchers(2 * in_use.len() + SPARE_VOUCHERS, |node| in_use.contains(&node));
            for member in &live {
                if let Some(voucher) = member.info.voucher {
                    heads.add_voucher(member.info.node, voucher);
                }
            }
        });
    }

    /// Puts this node's new voucher into its description, and dials the members that have refused it.
    pub(super) fn on_own_voucher(&mut self, now: Instant) {
        self.on_heads(now);
        if let Err(error) = self.update_me(self.discovery.members.own().info.clone(), now) {
            tracing::warn!(%error, "this node's description cannot be signed");
        }
        self.discovery.members.dial().retry_all(now);
    }

    /// Handles the reports of the admission.
    pub(super) fn on_admission(&mut self, now: Instant) {
        let reports = self.admission.as_ref().map(|admission| admission.take_reports());
        for report in reports.into_iter().flatten() {
            match report {
                Report::Requested(waiting) => {
                    tracing::info!(node = ?waiting.node, name = waiting.name, "a machine asks to be admitted");
                    self.emit(SwarmEvent::Admission(AdmissionEvent::Requested(waiting)));
                }
                Report::Admitted(waiting) => {
                    self.discovery.members.dial().dial_now(waiting.address, waiting.node, now);
                }
                Report::Refused { by, at, why, member } => {
                    if let Some(at) = at {
                        self.discovery.members.dial().waits(at, now);
                    }
                    if member {
                        self.emit(SwarmEvent::Admission(AdmissionEvent::Refused { by, at, why }));
                    }
                }
            }
        }
    }

    /// Closes every connection with a node that is no longer admitted.
    fn drop_non_members(&mut self, now: Instant) {
        let non_members = self.links.peers.keys().filter(|node| !self.admits(**node));
        for node in non_members.copied().collect::<Vec<_>>() {
            tracing::warn!(?node, "a peer is no longer a member and is dropped");
            self.drop_peer(node, DisconnectReason::Dropped, now);
        }
        let connections = self.links.connections.iter().filter(|(_, known)| !self.admits(known.node));
        for id in connections.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.swarm.close_connection(id);
        }
    }
}
