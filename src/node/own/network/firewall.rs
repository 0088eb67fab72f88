//! Finds out which of the node's ports this computer's own firewall blocks.

mod manager;

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::RangeFrom;

use config::network::fault::{Blocked, Manager};
use model::ports::{Ports, TFTP};
use pxe::bind::Transport;
use pxe::firewall::{self, Probe, Verdict};
use pxe::tftp::TftpCounters;

pub(super) use self::manager::has_rules;

/// The ports of DHCP (RFC 2131), and that of PXE's boot server.
pub(super) const DHCP_SERVER: u16 = 67;
const DHCP_CLIENT: u16 = 68;
const BOOT_SERVER: u16 = 4011;
/// Ports that probes use in place of a client's port or a TFTP transfer's. They lie above Linux's default ephemeral range.
const ANY_PORTS: RangeFrom<u16> = 61_000..;
/// Stands for a client without an address, because a probe cannot come from 0.0.0.0.
const NO_ADDRESS: Ipv4Addr = Ipv4Addr::new(0, 0, 0, 1);

/// The traffic that a firewall must pass.
#[derive(Debug, Clone)]
pub(super) struct Traffic {
    pub(super) interface: String,
    pub(super) node: Ipv4Addr,
    /// The address of a machine in the node's subnet.
    pub(super) machine: Ipv4Addr,
    pub(super) ports: Ports,
    /// Whether firmware gets its boot file only from port 4011.
    pub(super) needs_boot_server: bool,
    /// Whether the fabric has booted this computer, and the configuration does not open its ports yet.
    pub(super) could_be_opened: bool,
}

/// Tests the firewall, and believes real traffic more than its probes.
///
/// Some rules drop only a probe: those about broadcasts or MAC addresses, and one that wants DHCP from 0.0.0.0.
#[derive(Default)]
pub(super) struct Firewall {
    /// What the probes have found last, and the count of [`arrivals`] when they first did.
    finding: Option<(Blocked, u64)>,
}

impl Firewall {
    /// Returns what the firewall blocks; `None` if machines can boot.
    pub(super) async fn test(
        &mut self,
        traffic: Traffic,
        tftp: Option<&TftpCounters>,
    ) -> io::Result<Option<Blocked>> {
        let could_be_opened = traffic.could_be_opened;
        let probed =
            tokio::task::spawn_blocking(move || traffic.find_blocked()).await.map_err(io::Error::other)?;
        let Some(Found { blocked, untested }) = probed? else {
            self.finding = None;
            return Ok(None);
        };
        let arrived = tftp.map_or(0, |counters| arrivals(&blocked, counters));
        match &self.finding {
            Some((known, at_first)) if *known == blocked && arrived > *at_first => return Ok(None),
            _ => self.finding = Some((blocked.clone(), arrived)),
        }
        let found = manager::find().await;
        // `agent.open-ports` does not edit the saved rules of iptables.
        let manager =
            if could_be_opened && found != Manager::Iptables { Manager::Configuration } else { found };
        // ufw's default for incoming packets is to drop them, so one command should open both directions.
        let blocked = if manager == Manager::Ufw { untested } else { blocked };
        Ok(Some(Blocked { manager, ..blocked }))
    }
}

/// What the probes have found.
struct Found {
    blocked: Blocked,
    /// The `blocked` ports, and those whose probes the rules for outgoing packets have dropped.
    untested: Blocked,
}

/// Counts the packets from other hosts that could not have arrived if the `blocked` ports were closed.
fn arrivals(blocked: &Blocked, tftp: &TftpCounters) -> u64 {
    let requests = tftp.snapshot().requests;
    if blocked.udp.contains(&TFTP) {
        requests + tftp.pings()
    } else if blocked.udp.contains(&DHCP_SERVER) {
        requests
    } else {
        0
    }
}

impl Traffic {
    /// Returns what the firewall blocks; `None` if machines can boot. Blocks for a moment if it does.
    fn find_blocked(&self) -> io::Result<Option<Found>> {
        let first = self.test()?;
        // An overloaded kernel drops packets too.
        if first.is_some() { self.test() } else { Ok(first) }
    }

    fn test(&self) -> io::Result<Option<Found>> {
        // Connection tracking would treat a repeated probe as the rules did the first time.
        let any_port = fastrand::u16(ANY_PORTS);
        let requests = self.requests(any_port);
        let fates = firewall::test(&self.interface, &requests)?;
        let ports = |transport: Transport, meant: &[Verdict]| {
            let mut ports = Vec::new();
            for (probe, fate) in requests.iter().zip(&fates) {
                if probe.transport == transport && meant.contains(fate) {
                    ports.push(probe.to.port());
                }
            }
            ports
        };
        let tcp = ports(Transport::Tcp, &[Verdict::DroppedIncoming]);
        let udp = ports(Transport::Udp, &[Verdict::DroppedIncoming]);
        let replies =
            firewall::test(&self.interface, &self.replies(any_port))?.contains(&Verdict::DroppedOutgoing);
        // Chunks take the swarm's own streams if their port is closed.
        let stops_boots = replies
            || tcp.iter().any(|port| Some(*port) != self.ports.bulk)
            || udp.iter().any(|port| *port != BOOT_SERVER || self.needs_boot_server);
        let blocked = Blocked { tcp, udp, replies, manager: Manager::Unknown };
        let dropped = |transport| ports(transport, &[Verdict::DroppedIncoming, Verdict::DroppedOutgoing]);
        let untested =
            Blocked { tcp: dropped(Transport::Tcp), udp: dropped(Transport::Udp), ..blocked.clone() };
        Ok(stops_boots.then_some(Found { blocked, untested }))
    }

    /// Returns a machine's first packet to each port of the node.
    fn requests(&self, any_port: u16) -> Vec<Probe> {
        let request = |transport, from_port, port| Probe {
            transport,
            from: SocketAddrV4::new(self.machine, from_port),
            to: SocketAddrV4::new(self.node, port),
        };
        let discover = Probe {
            transport: Transport::Udp,
            from: SocketAddrV4::new(NO_ADDRESS, DHCP_CLIENT),
            to: SocketAddrV4::new(Ipv4Addr::BROADCAST, DHCP_SERVER),
        };
        let mut probes = vec![
            discover,
            request(Transport::Udp, any_port, TFTP),
            request(Transport::Udp, DHCP_CLIENT, BOOT_SERVER),
        ];
        let Ports { http, swarm, bulk } = self.ports;
        probes.extend(
            [http, swarm].into_iter().chain(bulk).map(|port| request(Transport::Tcp, any_port, port)),
        );
        probes
    }

    /// Returns the node's replies that a stateful firewall takes for new connections: an offer, and a block of TFTP.
    fn replies(&self, any_port: u16) -> [Probe; 2] {
        let reply = |from_port, to| Probe {
            transport: Transport::Udp,
            from: SocketAddrV4::new(self.node, from_port),
            to,
        };
        [
            reply(DHCP_SERVER, SocketAddrV4::new(Ipv4Addr::BROADCAST, DHCP_CLIENT)),
            reply(any_port, SocketAddrV4::new(self.machine, any_port)),
        ]
    }
}
