//! Chooses the nodes that show whether a change has cut this machine off, and asks them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use fabric::swarm::MemberInfo;
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use linux::mac::Mac;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use crate::peers::machine_states::States;
use crate::peers::reach::probe::send_full_packet;
use crate::subjects::{ActiveSettings, Member, Obstacle, Obstacles, Options, Reader, Shared};
use crate::tables::Topic;

/// How long one node may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the first witness has before the others are asked too.
const HEAD_START: Duration = Duration::from_millis(200);
/// Pause between attempts to send a large packet.
const PAUSE: Duration = Duration::from_millis(500);
/// How long a newly started node waits to discover peers.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of nodes to probe.
const MAX_ASKED: usize = 16;
/// Most operators' computers among them.
const MAX_OPERATORS: usize = 4;

/// What this node knows about its peers.
#[derive(Clone)]
pub(crate) struct Witnesses {
    pub(crate) options: Arc<Options>,
    pub(crate) members: Reader<Arc<[Member]>>,
    pub(crate) obstacles: Reader<Obstacles>,
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
    pub(crate) states: Topic<States>,
}

impl Witnesses {
    /// Returns nodes that should answer, without asking any.
    ///
    /// They are spread over the fabric, so that few share a mistake, and no node is the first witness of all.
    pub(super) fn known(&self) -> Vec<SocketAddr> {
        let members = self.members.get();
        let serving = members.iter().map(|member| &member.info).filter(|it| it.http_port > 0);
        let (operators, mut machines): (Vec<_>, Vec<_>) =
            serving.partition(|it| it.keeping.is_some_and(|keeping| keeping.is_operator));
        // An operator's computer may be behind NAT, or have a firewall of its own.
        let is_reachable =
            |it: &&MemberInfo| it.boots && !self.obstacles.read(|all| all.contains_key(&it.node));
        if machines.is_empty() && !operators.iter().any(is_reachable) {
            return Vec::new();
        }
        let own = self.options.address.addr().to_bits();
        compact::sort_by_key(&mut machines, |it| it.address.to_bits().wrapping_sub(own));
        let step = machines.len().div_ceil(MAX_ASKED - MAX_OPERATORS).max(1);
        let chosen = machines.into_iter().step_by(step).chain(operators.into_iter().take(MAX_OPERATORS));
        chosen.map(|it| it.dial_address(it.http_port)).collect()
    }

    /// Returns nodes that answer now, to probe them again after a change of the interfaces.
    ///
    /// Managed machines may all move to the same wrong VLAN and still reach each other, so they are used only if no other
    /// node answers.
    pub(crate) async fn answering(&self) -> Vec<SocketAddr> {
        let _ = timeout(DISCOVERY_TIMEOUT, self.members.until(|members| !members.is_empty())).await;
        let states = self.states.read().await;
        let is_configured = |member: &MemberInfo| {
            let state = member.mac.and_then(|mac| states.get(&Mac(mac))).map(|known| &known.state);
            // Machines that are booting now will get the same configuration.
            state.is_some_and(|state| state.configured > 0 || !state.is_running())
        };
        let members = self.members.get();
        let members = members.iter().filter(|member| member.info.http_port > 0);
        let mut known: Vec<(bool, SocketAddr)> = members
            .map(|member| (is_configured(&member.info), member.info.dial_address(member.info.http_port)))
            .collect();
        compact::sort(&mut known);
        let asked = known.into_iter().take(MAX_ASKED);
        let asked = asked.map(|(is_configured, address)| async move {
            answers(address).await.then_some((is_configured, address))
        });
        let answered: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
        let has_others = answered.iter().any(|(is_configured, _)| !is_configured);
        let counts = answered.into_iter().filter(|(is_configured, _)| !(has_others && *is_configured));
        counts.map(|(_, address)| address).collect()
    }

    /// Whether neighbours report that they cannot connect to this node's swarm. A stateful firewall lets the node's own
    /// probes pass, and keeps the connections over which these reports arrive.
    pub(super) fn is_blocked(&self) -> bool {
        let Some(settings) = self.settings.get() else { return false };
        self.obstacles.read(|all| match all.get(&self.options.node).map(|it| &it.obstacle) {
            Some(Obstacle::Firewall { tcp, .. }) => tcp.contains(&settings.signed.swarm_port),
            _ => false,
        })
    }

    /// Whether packets of more than `before` bytes are lost on the way to other nodes, and arrive at none.
    ///
    /// Only a node that has a large MTU itself accepts such packets. This looks for one until `patience` is over. A lost
    /// packet is remembered, because the node that it was sent to may undo its own change meanwhile.
    pub(super) async fn lose_large_packets(&self, before: u32, patience: Duration) -> bool {
        // A router tells the sender that a packet is too large. A switch does not.
        let members = self.members.get();
        let near = members
            .iter()
            .map(|it| &it.info)
            .filter(|it| it.http_port > 0 && self.options.address.contains(&it.address));
        let nodes: Vec<SocketAddr> = near.take(MAX_ASKED).map(|it| it.dial_address(it.http_port)).collect();
        let end = Instant::now() + patience;
        let mut is_lost = false;
        loop {
            let sent = join_all(nodes.iter().map(|node| send_full_packet(*node))).await;
            for packet in sent.into_iter().flatten().filter(|packet| packet.bytes > before) {
                if packet.has_arrived {
                    return false;
                }
                is_lost = true;
            }
            if nodes.is_empty() || Instant::now() >= end {
                return is_lost;
            }
            sleep(PAUSE).await;
        }
    }
}

async fn answers(address: SocketAddr) -> bool {
    matches!(timeout(ANSWER_TIMEOUT, TcpStream::connect(address)).await, Ok(Ok(_)))
}

/// Whether one of the `nodes` accepts a connection. If the first one does, no other is asked.
pub(super) async fn any_answers(nodes: &[SocketAddr]) -> bool {
    let mut asked = FuturesUnordered::new();
    for (index, node) in nodes.iter().enumerate() {
        asked.push(async move {
            if index > 0 {
                sleep(HEAD_START).await;
            }
            answers(*node).await
        });
    }
    while let Some(answers) = asked.next().await {
        if answers {
            return true;
        }
    }
    false
}
