//! Chooses and probes the *witnesses*: the nodes whose answers show that a change has not cut this machine off.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use fabric::swarm::{MemberInfo, SwarmHandle};
use fleet::facts::Obstacle;
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use linux::mac::Mac;
use machine::http::connect_as_root;
use model::families::number_in;
use nix::errno::Errno;
use pxe::dhcp::arp;
use pxe::dhcp::interface::Interface;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use crate::peers::machine_states::States;
use crate::peers::reach::probe::send_full_packet;
use crate::subjects::{ActiveSettings, Member, Obstacles, Options, Reader, Shared};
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
/// Maximum number of operators' computers among the probed nodes.
const MAX_OPERATORS: usize = 4;

/// What this node knows about its peers.
#[derive(Clone)]
pub(crate) struct Witnesses {
    pub(crate) options: Arc<Options>,
    pub(crate) members: Reader<Arc<[Member]>>,
    pub(crate) obstacles: Reader<Obstacles>,
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
    pub(crate) states: Topic<States>,
    pub(crate) swarm: SwarmHandle,
}

impl Witnesses {
    /// Returns nodes that should answer, without asking any.
    ///
    /// They are spread over the fabric, so that few share a mistake, and no node is the first witness of all.
    pub(super) fn known(&self) -> Vec<SocketAddr> {
        self.choose(true)
    }

    /// Like [`Self::known`], without the operators' computers that may never have accepted a connection.
    pub(super) fn reachable(&self) -> Vec<SocketAddr> {
        self.choose(false)
    }

    fn choose(&self, with_any_operator: bool) -> Vec<SocketAddr> {
        let members = self.members.get();
        let serving = members.iter().map(|member| &member.info).filter(|info| info.http_port > 0);
        let (mut operators, mut machines): (Vec<_>, Vec<_>) =
            serving.partition(|info| info.keeping.is_some_and(|keeping| keeping.is_operator));
        // An operator's computer may be behind NAT, or have a firewall of its own.
        let is_reachable =
            |info: &&MemberInfo| info.boots && !self.obstacles.read(|all| all.contains_key(&info.node));
        if machines.is_empty() && !operators.iter().any(is_reachable) {
            return Vec::new();
        }
        operators.retain(|node| with_any_operator || is_reachable(node));
        let own = self.options.address.addr().to_bits();
        machines.sort_by_key(|info| info.address.to_bits().wrapping_sub(own));
        let step = machines.len().div_ceil(MAX_ASKED - MAX_OPERATORS).max(1);
        let chosen = machines.into_iter().step_by(step).chain(operators.into_iter().take(MAX_OPERATORS));
        chosen.map(|info| info.dial_address(info.http_port)).collect()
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
        known.sort();
        let asked = known.into_iter().take(MAX_ASKED);
        let asked = asked.map(|(is_configured, address)| async move {
            connect(address).await.is_ok().then_some((is_configured, address))
        });
        let mut answered: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
        if answered.iter().all(|(is_configured, _)| *is_configured) {
            answered.extend(self.connected_operators().await.into_iter().map(|address| (false, address)));
        }
        let has_others = answered.iter().any(|(is_configured, _)| !is_configured);
        let counts = answered.into_iter().filter(|(is_configured, _)| !(has_others && *is_configured));
        counts.map(|(_, address)| address).collect()
    }

    /// Returns the swarm addresses of the operators' nodes that answer over a connection, whichever side has dialled.
    async fn connected_operators(&self) -> Vec<SocketAddr> {
        let members = self.members.get();
        let all = members.iter().map(|member| &member.info);
        let operators = all.filter(|node| node.keeping.is_some_and(|keeping| keeping.is_operator));
        let asked = operators.map(|operator| async {
            let answers = self.swarm.answers(operator.node).await;
            operator.swarm_address().filter(|_| answers)
        });
        join_all(asked).await.into_iter().flatten().take(MAX_OPERATORS).collect()
    }

    /// Asks one witness. One that is known by its swarm address may be out of reach for a new connection.
    async fn ask(&self, address: SocketAddr) -> io::Result<()> {
        let members = self.members.get();
        match members.iter().find(|member| member.info.swarm_address() == Some(address)) {
            Some(member) if self.swarm.answers(member.info.node).await => Ok(()),
            Some(_) => Err(io::ErrorKind::TimedOut.into()),
            None => connect(address).await,
        }
    }

    /// Asks the `nodes` until one answers. If the first one does, no other is asked.
    pub(super) async fn ask_all(&self, nodes: &[SocketAddr]) -> ProbeResult {
        let mut asked = FuturesUnordered::new();
        for (index, node) in nodes.iter().enumerate() {
            asked.push(async move {
                if index > 0 {
                    sleep(HEAD_START).await;
                }
                (*node, self.ask(*node).await)
            });
        }
        let mut silent = Vec::new();
        let mut refusing = Vec::new();
        while let Some((node, result)) = asked.next().await {
            match result {
                Ok(()) => return ProbeResult::Answer,
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => refusing.push(node),
                Err(_) => silent.push(node),
            }
        }
        if let Some(node) = refusing.first()
            && self.refuses_itself(node.port()).await
        {
            silent.extend(refusing);
        }
        ProbeResult::Silence(silent)
    }

    /// Whether this machine's own firewall refuses connections to `port`. No host has the first address of the subnet.
    async fn refuses_itself(&self, port: u16) -> bool {
        let nobody = self.options.families.main(self.options.address.network());
        connect((nobody, port).into())
            .await
            .is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    }

    /// Whether one of the `nodes` answers ARP or neighbour discovery on `interface`. The probe passes no firewall of this machine.
    pub(super) async fn is_any_on_link(&self, interface: &str, nodes: &[SocketAddr]) -> bool {
        let Ok(interface) = Interface::find(interface) else { return false };
        let numbers = nodes.iter().map(|node| number_in(node.ip()));
        let near = numbers.filter(|number| self.options.address.contains(number));
        let asked =
            near.map(|number| arp::probe_in(self.options.families, &interface, number, arp::PROBE_TIME));
        join_all(asked).await.into_iter().any(|answer| answer.unwrap_or(false))
    }

    /// Whether neighbours report that they cannot connect to this node's swarm. A stateful firewall lets the node's own
    /// probes pass, and keeps the connections over which these reports arrive.
    pub(super) fn is_blocked(&self) -> bool {
        let Some(settings) = self.settings.get() else { return false };
        self.obstacles.read(|all| match all.get(&self.options.node).map(|blockage| &blockage.obstacle) {
            Some(Obstacle::Firewall { tcp, .. }) => tcp.contains(&settings.signed.swarm_port),
            _ => false,
        })
    }

    /// Whether packets of more than `before` bytes are lost on the way to other nodes, and arrive at none.
    ///
    /// Only a node that has a large MTU itself accepts such packets. This looks for one until `max_wait` is over. A lost
    /// packet is remembered, because the node that it was sent to may undo its own change meanwhile.
    pub(super) async fn lose_large_packets(&self, before: u32, max_wait: Duration) -> bool {
        // A router tells the sender that a packet is too large. A switch does not.
        let members = self.members.get();
        let near = members
            .iter()
            .map(|member| &member.info)
            .filter(|info| info.http_port > 0 && self.options.address.contains(&info.address));
        let nodes: Vec<SocketAddr> =
            near.take(MAX_ASKED).map(|info| info.dial_address(info.http_port)).collect();
        let end = Instant::now() + max_wait;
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

/// The result of probing several nodes.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ProbeResult {
    /// One node has answered.
    Answer,
    /// No node has answered. The listed nodes have not refused the connection either.
    Silence(Vec<SocketAddr>),
}

/// Connects to `address`. Works around a local lack of ports, descriptors or memory, so that an error points to the network.
async fn connect(address: SocketAddr) -> io::Result<()> {
    loop {
        let mut connected = timeout(ANSWER_TIMEOUT, TcpStream::connect(address)).await?;
        // Users can hold all local ports, but none of the privileged ones.
        if connected.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
            && has_local_ports()
        {
            connected = timeout(ANSWER_TIMEOUT, connect_as_root(None, address)).await?;
        }
        let Err(error) = connected else { return Ok(()) };
        match error.raw_os_error().map(Errno::from_raw) {
            Some(Errno::EMFILE | Errno::ENFILE | Errno::ENOMEM | Errno::ENOBUFS) => {
                tracing::warn!(%error, "cannot test the change yet");
                sleep(ANSWER_TIMEOUT).await;
            }
            _ => return Err(error),
        }
    }
}

/// Whether the kernel's parameters leave any port for a connection. If not, a change is at fault, and no user.
fn has_local_ports() -> bool {
    let read = |name: &str| std::fs::read_to_string(format!("/proc/sys/net/ipv4/{name}")).unwrap_or_default();
    leaves_port(&read("ip_local_port_range"), &read("ip_local_reserved_ports"))
}

/// Whether a port in `range` is not `reserved`. Both are as in the kernel's networking/ip-sysctl.rst.
fn leaves_port(range: &str, reserved: &str) -> bool {
    let ports = |text: &str| {
        let mut ends = text.split(['-', '\t', ' ']).filter_map(|end| end.trim().parse::<u16>().ok());
        let first = ends.next()?;
        Some(first..=ends.next().unwrap_or(first))
    };
    let reserved: Vec<_> = reserved.split(',').filter_map(ports).collect();
    ports(range).is_none_or(|mut all| all.any(|port| !reserved.iter().any(|taken| taken.contains(&port))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_parameters_that_reserve_the_whole_range_leave_no_port() {
        for (reserved, is_left) in
            [("\n", true), ("40000\n", true), ("1024-40000,40002\n", true), ("40000,40001-65535\n", false)]
        {
            assert_eq!(leaves_port("40000\t40002\n", reserved), is_left, "{reserved}");
        }
    }
}
