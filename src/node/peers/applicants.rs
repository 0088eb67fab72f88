//! Replicates the list of *applicants*, the machines that wait for admission, to all members.
//!
//! A machine asks only a few members, and the operator's node may be none of them. So those members write a record.
//!
//! [`ApplicantWriter`] reads `asked` and `heads`. It writes no subject (state that the node's tasks share).

use std::collections::{BTreeMap, HashSet};
use std::net::SocketAddr;
use std::time::Duration;

use fabric::codec;
use fabric::id::{Hash, NodeId};
use fabric::swarm::{Record, SwarmHandle, Waiting};
use model::text::Printable;
use tokio::time::sleep;

use crate::subjects::{Reader, Revision, any_change};
use crate::supervisor::{OnFailure, Stops, Task};
use crate::tables::{Contents, Topic};
use crate::topic::{self, APPLICANTS, APPLICATION};

/// Name of a record in errors.
const RECORD: &str = "applicant";
/// How long requests are collected, so that machines that are powered on together share a signature.
const COLLECT: Duration = Duration::from_millis(300);
/// How often a node looks at its list while machines wait.
const REVIEW: Duration = Duration::from_secs(10);

/// The records of applicants. An empty value withdraws the author's earlier record.
pub(crate) struct Applicants(Vec<(Waiting, Record)>);

impl Contents for Applicants {
    const TOPIC: u8 = APPLICANTS;

    fn decode(records: Vec<Record>) -> Self {
        let decode = |record: Record| {
            let node = NodeId(Hash::from_bytes(<[u8; 32]>::try_from(record.key.as_slice()).ok()?));
            let (name, mac, address): (String, Option<[u8; 6]>, SocketAddr) =
                codec::decode_prefix(RECORD, &record.value).ok()?;
            Some((Waiting { node, name: Printable::line(&name).to_string(), mac, address }, record))
        };
        Self(records.into_iter().filter_map(decode).collect())
    }
}

impl Topic<Applicants> {
    /// Returns the machines that have asked this node or another member, and are not admitted yet; by name.
    pub(crate) async fn waiting(&self, swarm: &SwarmHandle) -> Vec<Waiting> {
        let Applicants(recorded) = self.read().await;
        let all = recorded.into_iter().map(|(machine, _)| machine).chain(swarm.waiting());
        let by_node: BTreeMap<NodeId, Waiting> = all.map(|machine| (machine.node, machine)).collect();
        let mut waiting = Vec::from_iter(by_node.into_values());
        swarm.heads(|heads| waiting.retain(|machine| !heads.admits(machine.node)));
        waiting.sort_by(|one, other| one.name.cmp(&other.name));
        waiting
    }
}

/// Keeps a record of each machine in this node's waiting list.
pub(crate) struct ApplicantWriter {
    pub(crate) swarm: SwarmHandle,
    pub(crate) asked: Reader<Revision>,
    pub(crate) heads: Reader<Revision>,
    pub(crate) applicants: Topic<Applicants>,
}

impl Task for ApplicantWriter {
    const NAME: &'static str = "applicants";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::First;

    async fn run(&mut self) -> anyhow::Result<()> {
        loop {
            let waiting = self.swarm.waiting();
            if let Err(error) = self.write(&waiting).await {
                tracing::debug!("cannot share the list of waiting machines: {error:#}");
            }
            tokio::select! {
                () = any_change([&mut self.asked, &mut self.heads]) => sleep(COLLECT).await,
                () = sleep(REVIEW), if !waiting.is_empty() => {}
            }
        }
    }
}

impl ApplicantWriter {
    /// Writes the `waiting` machines that no member has written lately, and withdraws those that have left the list.
    async fn write(&self, waiting: &[Waiting]) -> anyhow::Result<()> {
        let Applicants(recorded) = self.applicants.read().await;
        let listed: HashSet<NodeId> = waiting.iter().map(|machine| machine.node).collect();
        let record = |node: NodeId, value| topic::record(APPLICANTS, node.0.as_bytes().to_vec(), value);
        let mut fresh = HashSet::new();
        let mut records = Vec::new();
        for (machine, known) in recorded {
            if known.author == self.swarm.node() && !listed.contains(&machine.node) {
                records.push(record(machine.node, Vec::new()));
            } else if known.age < APPLICATION / 2 {
                fresh.insert(machine.node);
            }
        }
        for Waiting { node, name, mac, address } in
            waiting.iter().filter(|machine| !fresh.contains(&machine.node))
        {
            records.push(record(*node, codec::encode(RECORD, &(name, mac, address))?));
        }
        if !records.is_empty() {
            self.applicants.write(records).await?;
        }
        Ok(())
    }
}
