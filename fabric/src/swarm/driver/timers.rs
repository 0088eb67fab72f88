//! Handles expired timers and other pending work before the driver waits again.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use libp2p::swarm::ConnectionId;
use nix::time::ClockId;

use super::{Driver, LONGEST_SLEEP};
use crate::swarm::SwarmEvent;
use crate::swarm::frame::Frame;
use crate::swarm::member::MemberInfo;
use crate::swarm::membership::DisconnectReason;
use crate::swarm::replicate::BATCH;
use crate::swarm::watch::Action;

/// Two updates of the member list are at least `LISTING` per member apart, but this delay is capped at `LONGEST_LISTING`.
/// Many tasks of a node read each update whole, and machines often come or go together.
const LISTING: Duration = Duration::from_millis(1);
const LONGEST_LISTING: Duration = Duration::from_millis(500);

/// Shortest suspend that counts. Reading the two clocks takes time too.
const LEAST_SUSPEND: Duration = Duration::from_secs(1);

/// Returns for how long this computer has been suspended since it booted (clock_gettime(2)).
pub(super) fn suspended() -> Duration {
    let read = |clock: ClockId| clock.now().map_or_default(Duration::from);
    read(ClockId::CLOCK_BOOTTIME).saturating_sub(read(ClockId::CLOCK_MONOTONIC))
}

impl Driver {
    pub(super) fn act(&mut self, now: Instant) {
        self.count_suspend(now);
        self.act_on_twins(now);
        self.act_on_watch(now);
        let actions = self.replication.heads.poll(now);
        self.replicate_heads(actions, now);
        for batch in self.replication.records.table.renew(now) {
            self.replication.records.send(batch, now);
        }
        let actions = self.replication.records.poll(now);
        self.replicate_records(actions, now);
        let actions = self.discovery.members.poll(now);
        self.act_for_members(actions, now);
        if self.timers.neighbours_at.is_some_and(|at| at <= now) {
            self.timers.neighbours_at = None;
            self.send_all(
                self.links.peers.keys(),
                &Frame::Neighbours(self.links.peers.keys().copied().collect()),
            );
        }
        if self.timers.refresh_at <= now {
            self.refresh(now);
        }
        self.close_silent(now);
        if self.timers.members_at <= now && self.discovery.members.take_changed() {
            let members = u32::try_from(self.discovery.members.table().count()).unwrap_or(u32::MAX);
            self.timers.members_at = now + LISTING.saturating_mul(members).min(LONGEST_LISTING);
            self.publish_members();
        }
        self.settle_mdns(now);
    }

    /// Ages the records by the time spent in suspend. Otherwise a laptop would bring back records that have expired elsewhere.
    fn count_suspend(&mut self, now: Instant) {
        let slept = suspended().saturating_sub(self.timers.suspended);
        if slept >= LEAST_SUSPEND {
            self.timers.suspended += slept;
            if let Some(topic) = self.timers.forgotten_after_suspend.filter(|_| !self.links.peers.is_empty())
            {
                self.forget_records(topic, &BTreeSet::new(), now);
            }
            for batch in self.replication.records.table.wake(slept, now) {
                self.replication.records.send(batch, now);
            }
        }
    }

    /// Sends at once the heads and records that are held back for batching. This node may have the only copy.
    pub(super) fn send_batches(&mut self, now: Instant) {
        let actions = self.replication.heads.poll(now + BATCH);
        self.replicate_heads(actions, now);
        let actions = self.replication.records.poll(now + BATCH);
        self.replicate_records(actions, now);
    }

    pub(super) fn next_deadline(&self, now: Instant) -> Instant {
        let silent = self.ungreeted().map(|(_, greet_by)| greet_by).min();
        [
            self.discovery.members.watch.next_deadline(),
            self.replication.heads.next_deadline(now),
            self.replication.records.next_deadline(now),
            self.discovery.members.next_deadline(now),
            self.discovery.twins.next_deadline(),
            self.timers.neighbours_at,
            self.timers.mdns_at,
            silent,
            self.discovery.members.is_changed().then_some(self.timers.members_at),
            Some(self.timers.refresh_at),
        ]
        .into_iter()
        .flatten()
        .fold(now + LONGEST_SLEEP, Instant::min)
    }

    fn act_on_watch(&mut self, now: Instant) {
        if self.discovery.members.watch.next_deadline().is_none_or(|at| at > now) {
            return;
        }
        self.update_watch(now);
        for action in self.discovery.members.watch.poll(now) {
            match action {
                Action::Ping(node) => {
                    self.ping(node);
                }
                Action::Suspect(node) => {
                    let others: Vec<_> =
                        self.links.peers.keys().filter(|peer| **peer != node).copied().collect();
                    self.send_all(&others, &Frame::Suspect(node));
                }
                Action::Dead(node) => {
                    tracing::info!(?node, "a peer no longer answers");
                    self.drop_peer(node, DisconnectReason::Broken, now);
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

    /// Returns another member's description as corrected by the `MemberCheck`, if one is set.
    fn checked<'a>(&self, member: &'a MemberInfo) -> Cow<'a, MemberInfo> {
        let check = self.discovery.check.as_ref().filter(|_| member.node != self.shared.node);
        let corrected = check.and_then(|check| self.shared.heads.read(|heads| check(member, heads)));
        corrected.map_or(Cow::Borrowed(member), Cow::Owned)
    }

    fn publish_members(&mut self) {
        self.learn_vouchers();
        let all = self.discovery.members.live();
        self.replication.records.table.set_live(all.iter().map(|member| member.info.node));
        self.replication.records.table.set_members(all.len());
        let live = all
            .iter()
            .map(|member| &member.info)
            .filter(|info| info.node == self.shared.node || self.admits(info.node));
        let live: Vec<Cow<'_, MemberInfo>> = live.map(|member| self.checked(member)).collect();
        if !live.iter().map(Cow::as_ref).eq(self.shared.members.borrow().iter()) {
            let live: std::sync::Arc<[MemberInfo]> = live.into_iter().map(Cow::into_owned).collect();
            self.shared.members.send_replace(live.clone());
            self.choose_beacon(&live);
            self.emit(SwarmEvent::Members(live));
        }
    }
}
