//! Connects the DHCP service with the swarm: leases are replicated as records of the swarm, its members are the
//! responders, and the service's *stages* (discover, offer, ack and so on) are passed on as the steps of each machine's boot.
//!
//! [`DhcpOutput`] reads the service's leases and stages, and writes no subject (state that the node's tasks share).
//! It ends with the service.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, ensure};
use fabric::codec;
use fabric::id::NodeId;
use fabric::swarm::{NewRecord, Record, Succession, SwarmHandle};
use pxe::dhcp::core::Node;
use pxe::dhcp::driver::{self, BootEvents, DhcpHandle, Replication, Sockets as DhcpSockets, Stopped};
use pxe::dhcp::observation::Observation;
use pxe::dhcp::table::STALE_KEEP;
use pxe::dhcp::{ClientKey, Config, LeaseRecord, LeaseState, MemberId, Stage, Standing};
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::TryRecvError;
use tokio_util::sync::CancellationToken;

use super::sockets::{Nics, SocketRole, Sockets};
use super::step::Step;
use super::steps::Steps;
use crate::subjects::Member;
use crate::supervisor::{OnFailure, Stops, Task};
use crate::topic::LEASES;

/// Name of a lease record in errors.
const LEASE: &str = "lease record";

/// Returns the id of a node for the ranking of responders.
pub(crate) fn member_id(node: NodeId) -> MemberId {
    MemberId::new(*node.0.as_bytes())
}

/// Starts the service, without leases. Returns it with the task that must run beside it.
pub(super) fn start(
    nics: Nics<'_>,
    config: Config,
    standing: Standing,
    sockets: &mut Sockets,
    swarm: &SwarmHandle,
    steps: &Steps,
    stop: CancellationToken,
) -> anyhow::Result<(DhcpHandle, DhcpOutput)> {
    let me = member_id(swarm.node());
    let inherited = sockets.take_dhcp();
    let (handle, leases, stages) =
        driver::start_on_nics(nics.interface, nics.others, config, me, standing, inherited, &stop)?;
    if let Some(bound) = handle.sockets() {
        keep(sockets, bound).context("cannot duplicate a socket")?;
    }
    let observations = handle.observations();
    Ok((
        handle,
        DhcpOutput { leases, stages, observations, swarm: swarm.clone(), steps: steps.clone(), stop },
    ))
}

pub(super) struct DhcpOutput {
    leases: Replication,
    stages: BootEvents,
    observations: Receiver<Observation>,
    swarm: SwarmHandle,
    steps: Steps,
    /// Tells the service to end.
    stop: CancellationToken,
}

impl Task for DhcpOutput {
    const NAME: &'static str = "dhcp";
    // Other nodes would go on leaving this node's clients to it.
    const ON_FAILURE: OnFailure = OnFailure::Exit;
    const STOPS: Stops = Stops::Last;

    async fn run(&mut self) -> anyhow::Result<()> {
        tokio::join!(
            replicate(&mut self.leases, &self.swarm),
            forward(&mut self.stages, &mut self.observations, &self.steps)
        );
        ensure!(self.stop.is_cancelled(), "the DHCP service has ended");
        Ok(())
    }
}

/// Stores duplicates of the `bound` sockets in `sockets`, for a handover.
fn keep(sockets: &mut Sockets, bound: &DhcpSockets) -> std::io::Result<()> {
    sockets.keep(SocketRole::Dhcp, &bound.server)?;
    match &bound.boot {
        Some(boot) => sockets.keep(SocketRole::DhcpBoot, boot),
        None => Ok(()),
    }
}

/// Tells the DHCP service the other nodes, which of them are machines, and which of their computers need no lease.
pub(crate) async fn set_members(dhcp: &DhcpHandle, members: &[Member]) -> Result<(), Stopped> {
    let leaseless = members.iter().filter(|member| member.info.keeping.unwrap_or_default().has_added_address);
    let leaseless = leaseless.filter_map(|member| member.info.mac.map(ClientKey::ethernet));
    dhcp.set_leaseless(leaseless.collect()).await?;
    let machines =
        members.iter().filter(|member| member.info.keeping.is_some_and(|keeping| !keeping.is_operator));
    dhcp.set_machines(machines.filter_map(|member| member.info.mac.map(ClientKey::ethernet)).collect())
        .await?;
    let node = |Member { info, .. }: &Member| Node {
        id: member_id(info.node),
        address: Some(info.address),
        answers: info.boots,
    };
    dhcp.set_nodes(members.iter().map(node).collect()).await
}

/// The value of a lease record: address, state, counter, counter of the claim, milliseconds left. The holder is the
/// record's key, and the author is the node that signed the record.
type Value = (Ipv4Addr, LeaseState, u64, u64, u32);

/// Decodes the leases among `records`. Malformed ones come from another version or an attacker, and are ignored.
pub(crate) fn leases(records: &[Record]) -> Vec<LeaseRecord> {
    records.iter().filter(|record| record.topic == LEASES).filter_map(lease).collect()
}

fn lease(record: &Record) -> Option<LeaseRecord> {
    let holder = codec::decode(LEASE, &record.key).ok()?;
    let (address, state, counter, since, left): Value = codec::decode_prefix(LEASE, &record.value).ok()?;
    // Subtract the record's age from the remaining time.
    let age = u32::try_from(record.age.as_millis()).unwrap_or(u32::MAX);
    let author = member_id(record.author);
    let remaining_ms = left.saturating_sub(age);
    Some(LeaseRecord { holder, address, state, counter, since, author, remaining_ms })
}

/// How long leases are batched, so that not every packet of a boot storm wakes the swarm. A standby responder waits ten times
/// as long before it answers.
const COLLECT: Duration = Duration::from_millis(2);
/// How long stages are batched before they become steps.
const COLLECT_STAGES: Duration = Duration::from_millis(5);

async fn replicate(replication: &mut Replication, swarm: &SwarmHandle) {
    while let Some(mut leases) = replication.recv().await {
        tokio::time::sleep(COLLECT).await;
        while let Ok(more) = replication.try_recv() {
            leases.extend(more);
        }
        let records = leases.iter().filter_map(new_record).collect();
        if let Err(error) = swarm.put_replaceable(records).await {
            tracing::debug!(%error, "leases were not replicated");
        }
    }
}

fn new_record(lease: &LeaseRecord) -> Option<(NewRecord, Succession)> {
    let LeaseRecord { holder, address, state, counter, since, remaining_ms, .. } = *lease;
    let value: Value = (address, state, counter, since, remaining_ms);
    // A node keeps its own address while it runs. Other nodes remember a lease for a while after its end.
    let lifetime = Duration::from_millis(remaining_ms.into()) + STALE_KEEP;
    let record = NewRecord {
        topic: LEASES,
        key: codec::encode(LEASE, &holder).ok()?,
        value: codec::encode(LEASE, &value).ok()?,
        lifetime: (state != LeaseState::Member).then_some(lifetime),
    };
    Some((record, Succession::Counter(counter)))
}

/// Sends stages and observations. An observation comes after the stages of its exchange.
async fn forward(stages: &mut BootEvents, observations: &mut Receiver<Observation>, steps: &Steps) {
    loop {
        let mut observed = Vec::new();
        tokio::select! {
            stage = model::event::next(stages) => {
                let Some(stage) = stage else { return };
                steps.send(Step::Dhcp(stage));
            }
            Some(observation) = model::event::next(observations) => observed.push(observation),
        }
        observed.extend(std::iter::from_fn(|| waiting(observations)));
        while let Some(stage) = waiting(stages) {
            steps.send(Step::Dhcp(stage));
        }
        for observation in observed {
            steps.send(Step::Observed(observation));
        }
        tokio::time::sleep(COLLECT_STAGES).await;
    }
}

/// Returns the next value that has arrived already.
fn waiting<T: Clone>(receiver: &mut Receiver<T>) -> Option<T> {
    loop {
        match receiver.try_recv() {
            Err(TryRecvError::Lagged(_)) => {}
            received => return received.ok(),
        }
    }
}

/// Returns the name of a stage in events.
pub(crate) fn stage_name(stage: Stage) -> &'static str {
    match stage {
        Stage::Discover => "discover",
        Stage::Offer => "offer",
        Stage::Request => "request",
        Stage::Ack => "ack",
        Stage::Nak => "nak",
        Stage::Decline => "decline",
        Stage::Release => "release",
        Stage::Inform => "inform",
        Stage::ProxyOffer => "proxy-offer",
        Stage::ProxyAck => "proxy-ack",
        Stage::Unanswered => "unanswered",
        Stage::PoolFull => "pool-full",
        Stage::Conflict => "conflict",
        Stage::OwnAddressLost => "own-address-lost",
        Stage::OtherServer => "other-server",
        Stage::OtherFabric => "other-fabric",
        Stage::Yielded => "yielded",
        Stage::Foreign => "foreign",
        Stage::Resumed => "resumed",
    }
}
