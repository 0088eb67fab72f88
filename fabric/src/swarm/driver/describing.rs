//! Signs this node's member description, verifies those that peers send, and executes the membership core's actions.
//!
//! A *description* is what a node publishes about itself. *News* is gossip: a description with its member's state (alive,
//! suspect or dead). A *twin* is another running node with this node's key.

use std::sync::Arc;
use std::time::Instant;

use super::Driver;
use crate::id::{Hash, NodeId};
use crate::swarm::frame::Frame;
use crate::swarm::member::{Description, MemberError, MemberInfo, Presence, Revision, SignedMember};
use crate::swarm::members::{News, refresh_after};
use crate::swarm::membership::Action;
use crate::swarm::protocol::ProtocolRange;
use crate::swarm::replicate::Message;

impl Driver {
    pub(super) fn act_for_members(&mut self, actions: Vec<Action>, now: Instant) {
        for action in actions {
            match action {
                Action::Send(to, message) => self.send_all(&to, &frame(message)),
                Action::Dial(at) => self.dial_at(at, now),
                Action::Ping(node) => {
                    self.ping(node);
                }
                Action::Renew(revision) => self.renew(revision, now),
            }
        }
    }

    /// Sends the digest of the table of members to a peer.
    pub(super) fn send_digest(&self, to: NodeId) {
        self.send(to, &frame(Message::Digest(self.discovery.members.digest())));
    }

    /// Handles the list of members that follows a greeting.
    pub(super) fn on_members(&mut self, from: NodeId, members: Vec<SignedMember>, now: Instant) {
        // If this node dialled the peer, the listed members were in the fabric before this node.
        let is_older = self.links.peers.get(&from).is_some_and(|peer| peer.place.dialled_by_us);
        for signed in members {
            if !self.links.peers.get_mut(&from).is_some_and(|peer| peer.list_pace.try_take(now)) {
                return;
            }
            match self.verify(&signed, || true) {
                Ok(Some(member)) => {
                    self.discovery.members.merge_description(member, is_older, now);
                }
                Ok(None) => {}
                Err(error) => {
                    tracing::debug!(?from, %error, "a member's description is not accepted");
                    if error.is_offence() {
                        return self.offence(from, "it sent a forged description of a member", now);
                    }
                }
            }
        }
    }

    pub(super) fn on_news(&mut self, from: NodeId, message: Message<News<SignedMember>>, now: Instant) {
        let Some(peer) = self.links.peers.get(&from) else { return };
        let is_dialled = peer.place.dialled_by_us;
        let mut pace = peer.news_pace.clone();
        let mut is_forged = false;
        let message = message.filter_map(|News { member, state, seconds }| {
            let verified = self.verify(&member, || !is_forged && pace.try_take(now));
            is_forged |= verified.as_ref().is_err_and(MemberError::is_offence);
            Some(News { member: verified.ok()??, state, seconds })
        });
        if is_forged {
            return self.offence(from, "it sent a forged description of a member", now);
        }
        if let Some(peer) = self.links.peers.get_mut(&from) {
            peer.news_pace = pace;
        }
        let actions = self.discovery.members.receive(from, is_dialled, message, now);
        self.act_for_members(actions, now);
    }

    /// Returns the verified description; `None` if it is outdated, or `may_verify` refuses the work.
    fn verify(
        &self,
        signed: &SignedMember,
        may_verify: impl FnOnce() -> bool,
    ) -> Result<Option<Arc<Description>>, MemberError> {
        let (revision, claimed) = signed.claim()?;
        match self.discovery.members.table().get(claimed.node).map(|known| &known.member) {
            Some(known) if known.signed == *signed => Ok(Some(Arc::clone(known))),
            // An outdated description with this node's key may be that of a twin.
            Some(known) if known.revision > revision && claimed.node != self.shared.node => Ok(None),
            _ => may_verify().then(|| signed.verify(self.tag)).transpose(),
        }
    }

    /// Changes this node's description.
    pub(super) fn update_me(&mut self, mut me: MemberInfo, now: Instant) -> Result<(), MemberError> {
        let own = self.discovery.members.own();
        me.node = self.shared.node;
        me.protocols = ProtocolRange::OURS;
        me.voucher = self.shared.heads.read(|heads| heads.voucher_of(me.node));
        if me.swarm_port == 0 {
            me.swarm_port = own.info.swarm_port;
        }
        if me == own.info {
            return Ok(());
        }
        self.describe(me, self.discovery.members.next_revision(), now)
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

    /// Publishes this node's description again, with a higher revision.
    pub(super) fn renew(&mut self, revision: Revision, now: Instant) {
        if let Err(error) = self.describe(self.discovery.members.own().info.clone(), revision, now) {
            tracing::warn!(%error, "this node's description cannot be signed");
        }
    }

    /// Tells the peers that this node shuts down. They pass it on to all.
    pub(super) fn announce_leaving(&self) {
        let info = self.discovery.members.own().info.clone();
        if let Ok(last) = Description::sign(
            &self.key,
            self.tag,
            info,
            self.discovery.members.next_revision(),
            Presence::Left,
        ) {
            self.send_all(self.links.peers.keys(), &frame(Message::Items(vec![News::fresh(last)])));
        }
    }

    /// Signs `info` with `revision`, and makes it this node's description.
    fn describe(&mut self, info: MemberInfo, revision: Revision, now: Instant) -> Result<(), MemberError> {
        let own = Description::sign(&self.key, self.tag, info, revision, Presence::Refutes)?;
        self.discovery.members.set_own(own, now);
        Ok(())
    }
}

fn frame(message: Message<News>) -> Frame {
    Frame::Membership(message.filter_map(|News { member, state, seconds }| {
        Some(News { member: member.signed.clone(), state, seconds })
    }))
}
