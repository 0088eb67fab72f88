//! Handles the commands of [`SwarmHandle`](crate::swarm::SwarmHandle).

use std::collections::BTreeSet;
use std::time::Instant;

use super::Driver;
use crate::swarm::dial::Source;
use crate::swarm::frame::Frame;
use crate::swarm::handle::{Command, Connected, StreamPurpose};
use crate::swarm::replicate::Message;

/// Signed heads in one frame; each has less than 1 KiB.
const HEADS_PER_FRAME: usize = 64;

impl Driver {
    /// Handles a command. Sending the reply fails if the caller has given up, which is ignored.
    pub(super) fn on_command(&mut self, command: Command, now: Instant) {
        match command {
            Command::Open { to, purpose, reply } => {
                if let Some((peer, connection)) = self.connection_of(to) {
                    let protocol = match purpose {
                        StreamPurpose::Object => self.names.object.clone(),
                        StreamPurpose::Patch => self.names.patch.clone(),
                        StreamPurpose::Bulk => self.names.bulk.clone(),
                    };
                    let opened = self.swarm.behaviour_mut().streams.open(peer, connection, protocol);
                    let _ = reply.send(opened);
                }
            }
            Command::UpdateMe { me, reply } => {
                let _ = reply.send(self.update_me(me, now));
            }
            Command::PutRecords { records, reply } => {
                let (batches, result) = self.replication.records.table.put(records, now);
                batches.into_iter().for_each(|batch| self.replication.records.send(batch, now));
                let _ = reply.send(result);
            }
            Command::Topic { topic, reply } => {
                let _ = reply.send(self.replication.records.table.topic(topic, now));
            }
            Command::EvictionOrder(topics) => self.replication.records.table.set_eviction_order(topics),
            Command::ForgetRecords { topic, kept } => self.forget_records(topic, &kept, now),
            Command::ForgetAfterSuspend(topic) => self.timers.forgotten_after_suspend = Some(topic),
            Command::Dial(address) => self.discovery.members.dial().learn(address, Source::First, now),
            Command::TryAddress(address) => {
                let is_peer = |peer: &Connected| peer.info.member.swarm_address() == Some(address);
                let is_peer = self.shared.peers.read().values().any(is_peer);
                let greeting =
                    self.links.connections.values().filter_map(|connection| connection.dialled.as_ref());
                if !is_peer && !self.links.dials.values().chain(greeting).any(|at| *at == address) {
                    self.dial_at(address, now);
                }
            }
            Command::CheckMembers(check) => {
                self.discovery.check = Some(check);
                self.discovery.members.mark_changed();
            }
            Command::Seek => self.discovery.members.dial().seek(now),
            Command::Offence { node, why } => self.offence(node, why, now),
            Command::HasCaughtUp(reply) => {
                let _ = reply.send(self.replication.heads.has_caught_up());
            }
            Command::HasAllRecords(reply) => {
                let _ = reply.send(self.replication.records.has_caught_up());
            }
            Command::ConfirmRecord { topic, key, reply } => {
                // A peer that has connected since the record was written may not have pulled it yet.
                let Some(batch) = self.replication.records.table.own_batch((topic, key), now) else { return };
                let peers = self.links.peers.keys();
                self.send_all(peers.clone(), &Frame::Records(Message::Items(vec![batch])));
                let _ = reply.send(peers.filter_map(|node| self.ping(*node)).collect());
            }
            Command::ConfirmHeads { mut signed, reply } => {
                signed.retain(|head| self.shared.heads.may_send(head));
                let peers = self.links.peers.keys();
                for part in signed.chunks(HEADS_PER_FRAME) {
                    let items = part.iter().map(|head| head.to_vec()).collect();
                    self.send_all(peers.clone(), &Frame::Heads(Message::Items(items)));
                }
                let _ = reply.send(peers.filter_map(|node| self.ping(*node)).collect());
            }
            Command::Ping { node, reply } => {
                let _ = reply.send(Vec::from_iter(self.ping(node)));
            }
            Command::Vouched(reply) => {
                self.on_own_voucher(now);
                let _ = reply.send(());
            }
            Command::HeadsChanged(reply) => {
                self.on_heads(now);
                let _ = reply.send(());
            }
        }
    }

    /// Forgets the records of a topic except the `kept` keys, and pulls those that peers have.
    pub(super) fn forget_records(&mut self, topic: u8, kept: &BTreeSet<Vec<u8>>, now: Instant) {
        self.replication.records.table.forget(topic, kept, now);
        self.replication.records.pull_again();
    }

    fn connection_of(
        &self,
        node: crate::id::NodeId,
    ) -> Option<(libp2p::PeerId, libp2p::swarm::ConnectionId)> {
        let connection = self.links.peers.get(&node)?.connection;
        Some((self.links.connections.get(&connection)?.peer, connection))
    }
}
