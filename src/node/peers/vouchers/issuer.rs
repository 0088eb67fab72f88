//! Answers the requests of machines for vouchers.
//!
//! [`Issuer`] reads `services`, the heads, the swarm's members and the *sightings*: records that a node has seen a machine boot.
//! It writes no subject (state that the node's tasks share).

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use config::configuration::Configuration;
use config::vouch::{Gate, Source, check_boot};
use fabric::codec;
use fabric::id::{Hash, NodeId};
use fabric::swarm::{MemberInfo, Record, SwarmHandle};
use model::event::{Event, Events};
use model::identity::voucher::{Answer, Refusal, Request};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::serve::hosts::host_at;
use crate::serve::sightings::Sightings;
use crate::subjects::{Options, Reader, Services};
use crate::tables::{Contents, Topic};
use crate::topic::{self, APPLICATION, REFUSALS};

/// Name of a record in errors.
const RECORD: &str = "refusal";
/// Timeout of the connection that shows whether a member still runs.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Why members have not vouched for the waiting machines, each with the age of that record.
#[derive(Default)]
pub(crate) struct Refusals(BTreeMap<NodeId, (Refusal, Duration)>);

impl Contents for Refusals {
    const TOPIC: u8 = REFUSALS;

    fn decode(mut records: Vec<Record>) -> Self {
        records.sort_by_key(|record| std::cmp::Reverse(record.age));
        let decode = |record: Record| {
            let node = NodeId(Hash::from_bytes(record.key.try_into().ok()?));
            Some((node, (codec::decode_prefix(RECORD, &record.value).ok()?, record.age)))
        };
        Self(records.into_iter().filter_map(decode).collect())
    }
}

impl Refusals {
    /// Returns why members have not vouched for `node`.
    pub(crate) fn of(&self, node: NodeId) -> Option<Refusal> {
        self.0.get(&node).map(|(refusal, _)| *refusal)
    }
}

pub(crate) struct Issuer {
    pub(crate) options: Arc<Options>,
    pub(crate) swarm: SwarmHandle,
    pub(crate) events: Events,
    pub(crate) services: Reader<Services>,
    pub(crate) sightings: Topic<Sightings>,
    pub(crate) refusals: Topic<Refusals>,
}

impl Issuer {
    /// Answers a `request` from `client`; `None` if this node cannot tell, which leaves the answer to another one.
    pub(crate) async fn answer(
        &self,
        request: &Request,
        client: SocketAddr,
        configuration: &Configuration,
    ) -> Option<Answer> {
        if !self.swarm.heads(|heads| configuration.admits_by_voucher(heads)) {
            return Some(Answer::NoVouchers);
        }
        let key = self.swarm.heads(fabric::heads::Heads::admission_key)?;
        if let Err(refusal) = self.check(request, client, configuration).await {
            if let Err(error) = self.record(request.node, client, refusal).await {
                tracing::debug!("cannot share why a machine waits: {error:#}");
            }
            return Some(Answer::Refused(refusal));
        }
        self.events.emit(Event::MemberVouched {
            node: request.node.to_string(),
            mac: request.mac.to_string(),
            address: client.ip().to_string(),
        });
        let voucher = key.vouch(request.node, request.mac.0);
        Some(Answer::Voucher(self.swarm.heads(|heads| heads.present(request.node, voucher))))
    }

    async fn check(
        &self,
        request: &Request,
        client: SocketAddr,
        configuration: &Configuration,
    ) -> Result<(), Refusal> {
        let is_inside = |address: &Ipv4Addr| {
            self.options.address.contains(address) || configuration.subnet_of(*address).is_some()
        };
        let address = configuration.number_of(client.ip()).filter(is_inside);
        let holder = match address {
            Some(address) => host_at(&self.services, address).await.mac(),
            None => None,
        };
        let seen = self.sightings.last(request.mac).await;
        let source = Source { address, port: client.port(), holder };
        check_boot(configuration, request, source, seen.map(|seen| seen.sighting))?;

        let is_rival = |member: &&MemberInfo| {
            member.node != request.node
                && (member.mac == Some(request.mac.0) || Some(member.address) == address)
        };
        for rival in self.swarm.members().iter().filter(is_rival) {
            if may_run(rival).await {
                return Err(Refusal::Running);
            }
        }
        let trust_root = self.options.trust_root;
        let checked =
            self.swarm.heads(|heads| Gate { trust_root, heads, configuration }.check_machine(request));
        // The machine continues without a reboot when an operator lists it or corrects its entry.
        if checked.is_err()
            && let Some(seen) = seen
            && let Err(error) = self.sightings.renew(request.mac, seen).await
        {
            tracing::debug!("cannot renew the sighting of a waiting machine: {error:#}");
        }
        checked
    }

    /// Tells all members why `node` waits, if it has asked this node to be admitted from the address of `client`.
    async fn record(&self, node: NodeId, client: SocketAddr, refusal: Refusal) -> anyhow::Result<()> {
        let waiting = self.swarm.waiting();
        let is_waiting =
            waiting.iter().any(|machine| machine.node == node && machine.address.ip() == client.ip());
        if !is_waiting || refusal == Refusal::UserPort {
            return Ok(());
        }
        let Refusals(known) = self.refusals.read_some(|key| key == node.0.as_bytes()).await;
        if known.get(&node).is_none_or(|(known, age)| *known != refusal || *age > APPLICATION / 2) {
            let value = codec::encode(RECORD, &refusal)?;
            self.refusals.write(vec![topic::record(REFUSALS, node.0.as_bytes().to_vec(), value)]).await?;
            self.refusals.notify();
        }
        Ok(())
    }
}

/// Whether the node of `member` may still run. After a reset it stays listed for some seconds, but its port is closed.
async fn may_run(member: &MemberInfo) -> bool {
    let Some(address) = member.swarm_address() else { return true };
    let connected = timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await;
    !matches!(connected, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}
