//! Publishes this node's description by gossip, and handles those of others.
//!
//! A peer subscribes only after it has connected. If no peer has subscribed yet, the description is published again a
//! moment later.

use std::time::{Duration, Instant};

use libp2p::PeerId;
use libp2p::gossipsub::{MessageAcceptance, MessageId, PublishError};

use super::Driver;
use crate::id::Hash;
use crate::swarm::gossip;
use crate::swarm::key::node_id;
use crate::swarm::member::{MemberError, MemberInfo, Revision, SignedMember};
use crate::swarm::members::refresh_after;

/// Delay before republishing a description that no peer accepted.
const RETRY: Duration = Duration::from_secs(1);
/// Pause before this node publishes a higher revision than another process with its key.
const OUTBID: Duration = Duration::from_secs(1);

impl Driver {
    pub(super) fn on_gossip(&mut self, from: PeerId, id: &MessageId, bytes: &[u8], now: Instant) {
        let verdict = self.judge(from, bytes, now);
        if matches!(verdict, MessageAcceptance::Reject) {
            self.offence(node_id(&from), "it forwarded forged gossip", now);
        }
        self.swarm.behaviour_mut().gossip.report_message_validation_result(id, &from, verdict);
    }

    fn judge(&mut self, from: PeerId, bytes: &[u8], now: Instant) -> MessageAcceptance {
        if !self.may_describe(node_id(&from), now) {
            return MessageAcceptance::Ignore;
        }
        match gossip::decode(bytes) {
            Ok(member) => match self.receive_member(member, false, now) {
                Ok(true) => MessageAcceptance::Accept,
                Err(error) if error.is_offence() => MessageAcceptance::Reject,
                Ok(false) | Err(_) => MessageAcceptance::Ignore,
            },
            // It may come from a later version.
            Err(_) => MessageAcceptance::Ignore,
        }
    }

    /// Publishes this node's description.
    pub(super) fn publish(&mut self, now: Instant) {
        self.timers.publish_at = None;
        self.replication.me_unpublished = false;
        let bytes = match gossip::encode(&self.me.signed) {
            Ok(bytes) => bytes,
            Err(error) => return tracing::warn!(%error, "this node's description cannot be published"),
        };
        match self.swarm.behaviour_mut().gossip.publish(self.topic.clone(), bytes) {
            Ok(_) | Err(PublishError::Duplicate) => {}
            Err(error) => {
                tracing::debug!(%error, "no peer accepts this node's description yet");
                self.replication.me_unpublished = true;
                // If there is no peer, the timer is set when the next one connects.
                self.timers.publish_at = (!self.links.peers.is_empty()).then_some(now + RETRY);
            }
        }
    }

    /// Publishes this node's description once there is a peer.
    pub(super) fn publish_soon(&mut self, now: Instant) {
        if self.links.peers.len() == 1 || self.replication.me_unpublished {
            self.timers.publish_at.get_or_insert(now + RETRY / 4);
        }
    }

    /// Publishes this node's description, changed or not, with a new revision.
    pub(super) fn republish(&mut self, info: MemberInfo, now: Instant) -> Result<(), MemberError> {
        let revision = Revision(self.me.revision.0.saturating_add(1));
        let signed = SignedMember::sign(&self.key, self.tag, &info, revision)?;
        self.me = super::LocalMember { info, revision, signed };
        self.timers.republish_at = None;
        self.plan_refresh(now);
        self.publish(now);
        Ok(())
    }

    /// Publishes this node's description again.
    pub(super) fn republish_now(&mut self, now: Instant) {
        if let Err(error) = self.republish(self.me.info.clone(), now) {
            tracing::warn!(%error, "this node's description cannot be signed");
        }
    }

    /// Publishes a revision beyond that of another process with this node's key. Not at once: the first stage and its
    /// successor have the same key for a moment, and would outbid each other as fast as they can.
    pub(super) fn republish_soon(&mut self, beyond: Revision, now: Instant) {
        self.me.revision = self.me.revision.max(beyond);
        self.republish_by(now + OUTBID);
    }

    /// Publishes a new revision at `latest`, or earlier.
    pub(super) fn republish_by(&mut self, latest: Instant) {
        self.timers.republish_at = Some(self.timers.republish_at.map_or(latest, |at| at.min(latest)));
    }

    /// Renews this node's description, unless all members are peers: their connections keep it live.
    pub(super) fn refresh(&mut self, now: Instant) {
        self.plan_refresh(now);
        if !self.discovery.members.are_all_connected() {
            self.republish_now(now);
        }
    }

    fn plan_refresh(&mut self, now: Instant) {
        self.timers.refresh_at = now + self.jittered(refresh_after(self.discovery.members.count()));
    }

    /// Varies a pause by up to 20 %, depending on this node and its revision.
    pub(super) fn jittered(&self, pause: Duration) -> Duration {
        let seed =
            Hash::of(&[self.shared.node.0.as_bytes().as_slice(), &self.me.revision.0.to_be_bytes()].concat());
        let part = seed.as_bytes().first().copied().unwrap_or(0);
        pause * 4 / 5 + pause * u32::from(part) * 2 / (5 * 255)
    }
}
