//! Finds out which of the node's ports this computer's own firewall blocks.

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::Path;

use config::network::fault::{Blocked, Manager};
use model::ports::{Ports, TFTP};
use pxe::bind::Transport;
use pxe::firewall::{self, Fate, Probe};

/// The ports of DHCP (RFC 2131), and that of PXE's boot server.
const DHCP_SERVER: u16 = 67;
const DHCP_CLIENT: u16 = 68;
const BOOT_SERVER: u16 = 4011;
/// Stands for the port of a client or of a TFTP transfer. Linux gives it to no connection.
const ANY_PORT: u16 = 65_001;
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
    /// Whether the fabric has booted this computer.
    pub(super) is_machine: bool,
}

impl Traffic {
    /// Returns what the firewall blocks; `None` if machines can boot. Blocks for a moment if it does.
    pub(super) fn find_blocked(&self) -> io::Result<Option<Blocked>> {
        let first = self.test()?;
        // An overloaded kernel drops packets too.
        if first.is_some() { self.test() } else { Ok(first) }
    }

    fn test(&self) -> io::Result<Option<Blocked>> {
        let requests = self.requests();
        let fates = firewall::test(&self.interface, &requests)?;
        let closed = |transport: Transport| {
            let mut ports = Vec::new();
            for (probe, fate) in requests.iter().zip(&fates) {
                if probe.transport == transport && *fate == Fate::DroppedIncoming {
                    ports.push(probe.to.port());
                }
            }
            ports
        };
        let tcp = closed(Transport::Tcp);
        let udp = closed(Transport::Udp);
        let replies = firewall::test(&self.interface, &self.replies())?.contains(&Fate::DroppedOutgoing);
        // Chunks take the swarm's own streams if their port is closed.
        let stops_boots = replies
            || tcp.iter().any(|port| Some(*port) != self.ports.bulk)
            || udp.iter().any(|port| *port != BOOT_SERVER || self.needs_boot_server);
        Ok(stops_boots.then(|| Blocked { tcp, udp, replies, manager: self.manager() }))
    }

    /// Returns a machine's first packet to each port of the node.
    fn requests(&self) -> Vec<Probe> {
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
            request(Transport::Udp, ANY_PORT, TFTP),
            request(Transport::Udp, DHCP_CLIENT, BOOT_SERVER),
        ];
        let Ports { http, swarm, bulk } = self.ports;
        probes.extend(
            [http, swarm].into_iter().chain(bulk).map(|port| request(Transport::Tcp, ANY_PORT, port)),
        );
        probes
    }

    /// Returns the node's replies that a stateful firewall takes for new connections: an offer, and a block of TFTP.
    fn replies(&self) -> [Probe; 2] {
        let reply = |from_port, to| Probe {
            transport: Transport::Udp,
            from: SocketAddrV4::new(self.node, from_port),
            to,
        };
        [
            reply(DHCP_SERVER, SocketAddrV4::new(Ipv4Addr::BROADCAST, DHCP_CLIENT)),
            reply(ANY_PORT, SocketAddrV4::new(self.machine, ANY_PORT)),
        ]
    }

    fn manager(&self) -> Manager {
        let ufw = std::fs::read_to_string("/etc/ufw/ufw.conf").unwrap_or_default();
        if self.is_machine {
            Manager::Configuration
        } else if ufw.lines().any(|line| line.trim() == "ENABLED=yes") {
            Manager::Ufw
        } else if Path::new("/run/firewalld").exists() {
            Manager::Firewalld
        } else {
            Manager::Unknown
        }
    }
}
