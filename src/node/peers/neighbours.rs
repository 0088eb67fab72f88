//! Handles the events of swarm and exchange: passes them to the subjects and the DHCP service, and reports them.
//!
//! The *exchange* transfers blobs between nodes. A *subject* is state that the node's tasks share.
//!
//! [`Neighbours`] reads `services`. It alone writes the subjects of the group `neighbours`, and tells the
//! [topics](Topics) which records have arrived. The swarm stalls while this task waits, so it waits only for the
//! DHCP service, which never waits for it.

use std::collections::{BTreeSet, HashSet};

use fabric::id::NodeId;
use fabric::peering::{Peering, PeeringEvent};
use fabric::swarm::{AdmissionEvent, MemberInfo, Record, SwarmEvent, SwarmHandle};
use fabric::trust::Head;
use linux::mac::Mac;
use model::event::{Event, Events};
use operator::members::WaitingStatus;

use super::machine_states;
use crate::serve::dhcp;
use crate::serve::step::Step;
use crate::serve::steps::Steps;
use crate::subjects::{Member, NeighbourWriters, NotAdmitted, Reader, Services, WITNESSES};
use crate::supervisor::{OnFailure, Stops, Task};
use crate::tables::Topics;
use crate::transfer::events::report;

/// Most members that a waiting machine asks for a voucher, beside its first peers.
const MAX_REFUSERS: usize = 4;

pub(crate) struct Neighbours {
    pub(crate) peering: Peering,
    pub(crate) swarm: SwarmHandle,
    pub(crate) topics: Topics,
    pub(crate) events: Events,
    pub(crate) steps: Steps,
    pub(crate) mac: Option<Mac>,
    pub(crate) services: Reader<Services>,
    pub(crate) write: NeighbourWriters,
}

impl Task for Neighbours {
    const NAME: &'static str = "neighbours";
    // The swarm reports each change only once, so a restarted task could not rebuild its state.
    const ON_FAILURE: OnFailure = OnFailure::Exit;
    const STOPS: Stops = Stops::Last;

    async fn run(&mut self) -> anyhow::Result<()> {
        let mut connected = HashSet::new();
        while let Some(event) = self.peering.next().await {
            if let Some(event) = report(&event, |peer| self.address_of(peer)) {
                self.events.emit(event);
            }
            let PeeringEvent::Swarm(event) = event else { continue };
            match event {
                SwarmEvent::PeerUp(peer, member, _, _) => {
                    self.steps.send(Step::Joined(member.address));
                    self.write.refused.set(None);
                    self.write.refused_by.set(BTreeSet::new());
                    connected.insert(peer);
                }
                SwarmEvent::PeerDown(peer) => {
                    connected.remove(&peer);
                }
                SwarmEvent::Records(records) => self.on_records(&records).await,
                SwarmEvent::Members(members) => self.on_members(&members).await,
                SwarmEvent::Heads(heads) => self.on_heads(&heads),
                SwarmEvent::Admission(event) => self.on_admission(event),
                SwarmEvent::Incompatible { .. } => {}
            }
            self.write.connected.set(connected.len());
        }
        anyhow::bail!("the swarm has ended")
    }
}

impl Neighbours {
    fn address_of(&self, peer: NodeId) -> String {
        let members = self.write.members.get();
        let member = members.iter().find(|member| member.info.node == peer);
        member.map_or_default(|member| member.info.address.to_string())
    }

    async fn on_records(&self, records: &[Record]) {
        self.topics.note_arrival(records);
        if self.mac.is_some_and(|mac| machine_states::contradict(records, self.swarm.node(), mac)) {
            self.write.contradicted.advance();
        }
        if let Some(dhcp) = self.services.get().dhcp {
            // Fails if the service has ended.
            let _ = dhcp.handle.merge(dhcp::leases(records)).await;
        }
    }

    async fn on_members(&self, members: &[MemberInfo]) {
        let others = members.iter().filter(|member| member.node != self.swarm.node());
        let others = others.map(|info| Member { info: info.clone() });
        self.write.members.set(others.collect());
        if let Some(dhcp) = self.services.get().dhcp {
            // Fails if the service has ended.
            let _ = dhcp::set_members(&dhcp.handle, &self.write.members.get()).await;
        }
    }

    fn on_heads(&self, heads: &[Head]) {
        for key in heads.iter().filter_map(Head::revocation) {
            tracing::warn!(key = key.fingerprint(), "an operator key is revoked");
        }
        self.write.heads.advance();
        if self.swarm.is_admitted() {
            self.write.refused.set(None);
        }
    }

    fn on_admission(&self, event: AdmissionEvent) {
        match event {
            AdmissionEvent::Requested(waiting) => {
                self.write.asked.advance();
                let WaitingStatus { node, name, mac, address, .. } = (&waiting).into();
                self.events.emit(Event::MemberWaiting {
                    node: node.to_string(),
                    name,
                    mac,
                    address: address.to_string(),
                });
            }
            AdmissionEvent::Refused { by, at, why } => {
                if let Some(at) = at {
                    self.write.refusers.modify(|addresses| {
                        let is_new = addresses.insert(at.ip());
                        if addresses.len() > MAX_REFUSERS
                            && let Some(other) = addresses.iter().find(|other| **other != at.ip()).copied()
                        {
                            addresses.remove(&other);
                            // Do not notify readers, which would start a request at once. The next request uses the new address.
                            return false;
                        }
                        is_new
                    });
                }
                // Anybody can claim to be a member.
                if self.swarm.heads(|heads| heads.admits(by)) {
                    self.write.refused_by.modify(|members| members.len() < WITNESSES && members.insert(by));
                }
                let refused = NotAdmitted { why, node: self.swarm.node() };
                // Every member repeats the refusal; report it once.
                if self.write.refused.set(Some(refused)) {
                    let reason = format!("{refused}; {}", refused.remedy());
                    self.events.emit(Event::NotAdmitted { node: refused.node.to_string(), reason });
                }
            }
        }
    }
}
