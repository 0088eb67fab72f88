//! Does what is due before the driver waits again.

use std::time::{Duration, Instant};

use libp2p::swarm::behaviour::toggle::Toggle;
use libp2p::swarm::behaviour::{FromSwarm, NewListenAddr};
use libp2p::swarm::{ConnectionId, NetworkBehaviour};

use super::Driver;
use crate::swarm::SwarmEvent;
use crate::swarm::behaviour::{self, MdnsMode};
use crate::swarm::frame::Frame;
use crate::swarm::member::MemberInfo;
use crate::swarm::watch::Action;

/// Longest sleep of the driver.
const LONGEST_SLEEP: Duration = Duration::from_secs(20);
/// Shortest time between two removals of old members. Their ages are minutes, so the driver does not wake for it.
const EXPIRE_EVERY: Duration = Duration::from_secs(5);
/// Delay before mDNS changes its mode after peers came or went, which may be for a moment only.
const MDNS_SETTLE: Duration = Duration::from_secs(3);

/// Minimum interval between two updates of the member list, per member. When 10,000 machines start together, each of
/// them changes the list.
const LISTING: Duration = Duration::from_micros(50);

impl Driver {
    pub(super) fn act(&mut self, now: Instant) {
        self.act_on_watch(now);
        let actions = self.replication.heads.poll(now);
        self.replicate_heads(actions, now);
        for batch in self.replication.records.table.renew(now) {
            self.replication.records.send(batch, now);
        }
        let actions = self.replication.records.poll(now);
        self.replicate_records(actions, now);
        for at in self.discovery.dial.poll(now) {
            self.dial_at(at, now);
        }
        if self.timers.neighbours_at.is_some_and(|at| at <= now) {
            self.timers.neighbours_at = None;
            self.send_all(
                self.links.peers.keys(),
                &Frame::Neighbours(self.links.peers.keys().copied().collect()),
            );
        }
        if self.timers.publish_at.is_some_and(|at| at <= now) {
            self.publish(now);
        }
        if self.timers.republish_at.take_if(|at| *at <= now).is_some() {
            self.republish_now(now);
        }
        if self.timers.refresh_at <= now {
            self.refresh(now);
        }
        self.close_silent(now);
        self.settle_mdns(now);
        if self.timers.expire_at <= now {
            self.timers.expire_at = now + EXPIRE_EVERY;
            self.discovery.members.expire(now);
        }
        if self.timers.members_at <= now && self.discovery.members.take_changed() {
            let members = u32::try_from(self.discovery.members.count()).unwrap_or(u32::MAX);
            self.timers.members_at = now + LISTING.saturating_mul(members);
            self.publish_members();
        }
    }

    pub(super) fn next_deadline(&self, now: Instant) -> Instant {
        let silent = self.ungreeted().map(|(_, greet_by)| greet_by).min();
        [
            self.discovery.watch.next_deadline(),
            self.replication.heads.next_deadline(now),
            self.replication.records.next_deadline(now),
            self.discovery.dial.next_deadline(),
            self.timers.neighbours_at,
            self.timers.publish_at,
            self.timers.mdns_at,
            silent,
            Some(self.timers.members_at).filter(|_| self.discovery.members.is_changed()),
            self.timers.republish_at,
            Some(self.timers.refresh_at),
        ]
        .into_iter()
        .flatten()
        .fold(now + LONGEST_SLEEP, Instant::min)
    }

    fn act_on_watch(&mut self, now: Instant) {
        if self.discovery.watch.next_deadline().is_none_or(|at| at > now) {
            return;
        }
        self.update_watch(now);
        for action in self.discovery.watch.poll(now) {
            match action {
                Action::Ping(node) => drop(self.ping(node)),
                Action::Suspect(node) => {
                    let others: Vec<_> =
                        self.links.peers.keys().filter(|peer| **peer != node).copied().collect();
                    self.send_all(&others, &Frame::Suspect(node));
                }
                Action::Dead(node) => {
                    tracing::info!(?node, "a peer no longer answers");
                    self.drop_peer(node, false, now);
                }
            }
        }
    }

    /// Returns the connections without a greeting, and their deadlines.
    fn ungreeted(&self) -> impl Iterator<Item = (ConnectionId, Instant)> {
        let greeted = |id, node| self.links.peers.get(node).is_some_and(|peer| peer.connection == id);
        self.links
            .connections
            .iter()
            .filter(move |(id, connection)| !greeted(**id, &connection.node))
            .map(|(id, connection)| (*id, connection.greet_by))
    }

    fn close_silent(&mut self, now: Instant) {
        let silent: Vec<ConnectionId> =
            self.ungreeted().filter(|(_, greet_by)| *greet_by <= now).map(|(id, _)| id).collect();
        for id in silent {
            if let Some(connection) = self.links.connections.get_mut(&id) {
                // Closing takes a moment.
                connection.greet_by = now + LONGEST_SLEEP;
            }
            self.swarm.close_connection(id);
        }
    }

    fn settle_mdns(&mut self, now: Instant) {
        if !self.discovery.mdns_wanted {
            return;
        }
        let mode = if self.links.peers.is_empty() { MdnsMode::Eager } else { MdnsMode::Calm };
        if self.discovery.mdns == Some(mode) {
            self.timers.mdns_at = None;
            return;
        }
        if *self.timers.mdns_at.get_or_insert(now + MDNS_SETTLE) > now {
            return;
        }
        self.timers.mdns_at = None;
        self.discovery.mdns = Some(mode);
        match behaviour::mdns(mode, *self.swarm.local_peer_id()) {
            Ok(mut mdns) => {
                for (listener_id, addr) in &self.discovery.listeners {
                    mdns.on_swarm_event(FromSwarm::NewListenAddr(NewListenAddr {
                        listener_id: *listener_id,
                        addr,
                    }));
                }
                self.swarm.behaviour_mut().mdns = Toggle::from(Some(mdns));
            }
            Err(error) => {
                tracing::warn!(%error, "mDNS does not work: only first peers and their peers are found");
            }
        }
    }

    fn publish_members(&mut self) {
        let mut live: Vec<MemberInfo> = self
            .discovery
            .members
            .live()
            .filter(|member| self.admits(member.node))
            .cloned()
            .chain([self.me.info.clone()])
            .collect();
        live.sort_unstable_by_key(|member| member.node);
        if **self.shared.members.borrow() != *live {
            let live: std::sync::Arc<[MemberInfo]> = live.into();
            self.shared.members.send_replace(live.clone());
            self.emit(SwarmEvent::Members(live));
        }
    }
}
