//! Collects what a bug report needs from other nodes: the logs of a machine, and the packets of its boot.
//!
//! None of this data is replicated. A node requests the data when needed, and each node removes secrets before it answers.

pub(crate) mod journal;
mod own;

use std::cmp::Reverse;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Context;
use fabric::swarm::{MemberInfo, NodeKey, SwarmHandle};
use futures::future::join_all;
use linux::mac::Mac;
use model::version::Version;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use self::journal::Entry;
pub use self::own::Diagnostics;
pub(crate) use self::own::Own;
use self::own::Seen;
use super::ask::get;
use super::machine_states::States;
use crate::serve::route::DIAGNOSTICS;
use crate::tables::Topic;

/// How long a node may take to answer.
pub const TIMEOUT: Duration = Duration::from_secs(10);
/// Most nodes that are asked for their part of a boot. They are all asked at once.
const MAX_ASKED: usize = 128;
/// Most steps of a trace: about five boots.
const MAX_STEPS: usize = 100;

/// The last boots of one machine, as the nodes saw them.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Trace {
    /// The steps of DHCP, TFTP and HTTP, the oldest first. Each has the name of the node that served it.
    pub steps: Vec<(String, Entry)>,
    /// The DHCP packets, the oldest first.
    pub packets: Vec<Entry>,
    /// The node that saw those packets. Most of them are broadcast, so other nodes would only repeat them.
    pub witness: String,
    /// The nodes that gave no answer, each with the reason.
    pub silent: Vec<(String, String)>,
    /// The number of nodes that were not asked.
    pub left_out: usize,
}

/// Asks nodes, this one included.
#[derive(Clone)]
pub(crate) struct Collector {
    pub(crate) swarm: SwarmHandle,
    pub(crate) key: NodeKey,
    pub(crate) own: Own,
    pub(crate) states: Topic<States>,
}

impl Collector {
    /// Returns the diagnostics of the machine `mac`, or of this node if `mac` is `None`.
    pub(crate) async fn diagnostics(&self, mac: Option<Mac>) -> anyhow::Result<Diagnostics> {
        let Some(mac) = mac else { return self.own.diagnostics().await };
        let author = self.states.of(mac).await.map(|known| known.author);
        let members = self.swarm.members();
        // Just after a reboot, the machine's previous node may still be listed.
        let member = members
            .iter()
            .filter(|member| member.mac == Some(mac.0))
            .max_by_key(|member| Some(member.node) == author);
        let member = member.context("it runs no node that is online")?;
        if member.node == self.swarm.node() {
            return self.own.diagnostics().await;
        }
        self.ask(member, DIAGNOSTICS).await
    }

    /// Returns what the nodes have seen of a machine's boots.
    pub(crate) async fn trace(&self, mac: Mac) -> Trace {
        let known = self.states.of(mac).await;
        let author = known.as_ref().map(|known| known.author);
        let address = known.and_then(|known| known.state.address);
        let mut members = self.swarm.members().to_vec();
        // First the node that has reported the machine last, then those with the nearest addresses.
        let distance =
            |member: &MemberInfo| address.map(|address| address.to_bits() ^ member.address.to_bits());
        members.sort_by_key(|member| {
            (Some(member.node) != author, member.node != self.swarm.node(), distance(member))
        });
        let mut trace = Trace { left_out: members.len().saturating_sub(MAX_ASKED), ..Trace::default() };
        members.truncate(MAX_ASKED);
        let answers = join_all(members.iter().map(|member| self.seen_by(member, mac, address))).await;
        for (member, answer) in members.into_iter().zip(answers) {
            match answer {
                Ok(Seen { steps, packets }) => {
                    trace.steps.extend(steps.into_iter().map(|step| (member.name.clone(), step)));
                    if packets.len() > trace.packets.len() {
                        trace.packets = packets;
                        trace.witness = member.name;
                    }
                }
                Err(error) => trace.silent.push((member.name, format!("{error:#}"))),
            }
        }
        trace.steps.sort_by_key(|(_, step)| Reverse(step.age_millis));
        trace.steps.drain(..trace.steps.len().saturating_sub(MAX_STEPS));
        trace
    }

    async fn seen_by(
        &self,
        member: &MemberInfo,
        mac: Mac,
        address: Option<Ipv4Addr>,
    ) -> anyhow::Result<Seen> {
        if member.node == self.swarm.node() {
            return Ok(self.own.seen(mac, address).await);
        }
        let address = address.map_or_default(|address| format!("&address={address}"));
        self.ask(member, &format!("{DIAGNOSTICS}?mac={mac}{address}")).await
    }

    async fn ask<T: DeserializeOwned>(&self, member: &MemberInfo, name: &str) -> anyhow::Result<T> {
        let answer = tokio::time::timeout(TIMEOUT, get(&self.swarm, &self.key, member, name)).await;
        let version = Version::from_announced(&member.version);
        let body = answer.ok().context("its node did not answer in time")??;
        let body = body.with_context(|| format!("its node, bootfabric {version}, is too old for that"))?;
        serde_json::from_str(&body).ok().context("the answer of its node is malformed")
    }
}
