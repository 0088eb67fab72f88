//! Exchanges descriptions with nodes of release 0.1.4 and earlier: by gossip, and in the list after a greeting.
//!
//! Those nodes have no table of members. While one is live, this node also publishes its description by gossip, and
//! renews it. A peer subscribes only after it has connected, so a description that none accepts is published again.

pub(crate) mod gossip;

use std::sync::Arc;
use std::time::{Duration, Instant};

use libp2p::PeerId;
use libp2p::gossipsub::{MessageAcceptance, MessageId, PublishError};

use super::Driver;
use crate::id::{Hash, NodeId};
use crate::swarm::key::node_id;
use crate::swarm::member::{MemberError, SignedMember};
use crate::swarm::members::refresh_after;

/// Delay before a description is published, so that peers have subscribed.
const SUBSCRIBING: Duration = Duration::from_millis(250);

impl Driver {
    pub(super) fn on_gossip(&mut self, from: PeerId, id: &MessageId, bytes: &[u8], now: Instant) {
        let verdict = self.judge(node_id(&from), bytes, now);
        if matches!(verdict, MessageAcceptance::Reject) {
            self.offence(node_id(&from), "it forwarded forged gossip", now);
        }
        self.swarm.behaviour_mut().gossip.report_message_validation_result(id, &from, verdict);
    }

    fn judge(&mut self, from: NodeId, bytes: &[u8], now: Instant) -> MessageAcceptance {
        // What cannot be decoded may come from a later version.
        let Some(signed) = self.may_describe(from, now).then(|| gossip::decode(bytes).ok()).flatten() else {
            return MessageAcceptance::Ignore;
        };
        match self.receive_member(&signed, false, now) {
            Ok(true) => MessageAcceptance::Accept,
            Err(error) if error.is_offence() => MessageAcceptance::Reject,
            Ok(false) | Err(_) => MessageAcceptance::Ignore,
        }
    }

    /// Handles a list of members.
    pub(super) fn on_members(&mut self, from: NodeId, members: Vec<SignedMember>, now: Instant) {
        let is_older = self.links.peers.get(&from).is_some_and(|peer| peer.place.dialled_by_us);
        for member in members {
            if !self.may_describe(from, now) {
                return;
            }
            if let Err(error) = self.receive_member(&member, is_older, now) {
                tracing::debug!(?from, %error, "a member's description is not accepted");
                if error.is_offence() {
                    return self.offence(from, "it sent a forged description of a member", now);
                }
            }
        }
    }

    /// Counts one description against the rate limit of the peer that sent it; false if it exceeds the limit.
    fn may_describe(&mut self, from: NodeId, now: Instant) -> bool {
        self.links.peers.get_mut(&from).is_some_and(|peer| peer.gossip_pace.try_take(now))
    }

    /// Merges a description. Returns whether it is the current one of a live member, which gossip must pass on even if
    /// it came as news first.
    fn receive_member(
        &mut self,
        signed: &SignedMember,
        is_older: bool,
        now: Instant,
    ) -> Result<bool, MemberError> {
        let Some(member) = self.verify(signed, || true)? else { return Ok(false) };
        let members = &mut self.discovery.members;
        members.merge_description(Arc::clone(&member), is_older, now);
        Ok(members
            .table()
            .get(member.info.node)
            .is_some_and(|it| it.is_live() && it.member.signed == *signed))
    }

    /// Publishes this node's description by gossip, if a node of 0.1.4 needs it.
    pub(super) fn gossip_if_due(&mut self, now: Instant) {
        if !self.replication.me_unpublished || !self.discovery.members.has_gossipers() {
            self.timers.publish_at = None;
            return;
        }
        if *self.timers.publish_at.get_or_insert(now + SUBSCRIBING) > now {
            return;
        }
        self.timers.publish_at = None;
        self.replication.me_unpublished = false;
        let bytes = match gossip::encode(&self.discovery.members.own().signed) {
            Ok(bytes) => bytes,
            Err(error) => return tracing::warn!(%error, "this node's description cannot be published"),
        };
        match self.swarm.behaviour_mut().gossip.publish(self.topic.clone(), bytes) {
            Ok(_) | Err(PublishError::Duplicate) => {}
            Err(error) => {
                tracing::debug!(%error, "no peer accepts this node's description yet");
                self.timers.publish_at = Some(now + 4 * SUBSCRIBING);
                self.replication.me_unpublished = true;
            }
        }
    }

    /// Renews this node's description, if some member would let it expire.
    pub(super) fn refresh(&mut self, now: Instant) {
        let own = self.discovery.members.own();
        // Up to 20 % more or less, so that nodes which started together do not stay together.
        let [part, ..] = *Hash::of(&own.digest.to_be_bytes()).as_bytes();
        let pause = refresh_after(self.discovery.members.table().count());
        self.timers.refresh_at = now + pause * 4 / 5 + pause * u32::from(part) * 2 / (5 * 255);
        if self.discovery.members.must_refresh() {
            self.renew(own.revision.next(), now);
        }
    }
}
