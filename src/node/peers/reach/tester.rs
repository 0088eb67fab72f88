//! Tests all ports of one member, and says what the answers mean.

use std::sync::Arc;

use async_trait::async_trait;
use fabric::swarm::MemberInfo;
use fleet::facts::Obstacle;
use model::ports;
use pxe::dhcp::arp;
use pxe::dhcp::interface::Interface;

use super::probe;
use super::rules::Outcome;
use crate::subjects::{Link, Options, Reader};

/// Tests whether a member can be reached.
#[async_trait]
pub(crate) trait Tester: Send + Sync {
    async fn test(&self, target: &MemberInfo) -> Outcome;
}

/// Tests over the network, as a booting machine would connect.
pub(crate) struct PortTester {
    pub(crate) options: Arc<Options>,
    pub(crate) link: Reader<Link>,
}

#[async_trait]
impl Tester for PortTester {
    async fn test(&self, target: &MemberInfo) -> Outcome {
        let at = |port| target.dial_address(port);
        let is_near = self.options.address.contains(&target.address);
        let (packet, is_taken, swarm, tftp) = tokio::join!(
            probe::send_full_packet(at(target.http_port)),
            probe::is_other_server(at(target.http_port)),
            probe::accepts(at(target.swarm_port)),
            // A router need not pass TFTP to a rack that has nodes of its own.
            async { !is_near || probe::answers_ping(at(ports::TFTP)).await },
        );
        let closed = |ports: &[(u16, bool)]| {
            ports.iter().filter(|(_, is_open)| !is_open).map(|(port, _)| *port).collect()
        };
        let tcp: Vec<u16> = closed(&[(target.http_port, packet.is_some()), (target.swarm_port, swarm)]);
        let is_silent = tcp.len() == 2;
        let udp: Vec<u16> = closed(&[(ports::TFTP, tftp)]);
        if tcp.is_empty() && udp.is_empty() {
            if is_taken {
                return Outcome::Failed(Obstacle::PortTaken(target.http_port));
            }
            let lost = packet.filter(|packet| !packet.has_arrived);
            return lost.map_or(Outcome::Passed, |packet| Outcome::Failed(Obstacle::Mtu(packet.bytes)));
        }
        let firewall = Obstacle::Firewall { tcp, udp };
        match (is_silent, is_near) {
            (true, false) => Outcome::Silent(firewall),
            (true, true) => match self.answers_arp(target).await {
                Some(true) => Outcome::Failed(firewall),
                Some(false) => Outcome::Silent(Obstacle::Isolation),
                None => Outcome::Silent(firewall),
            },
            (false, _) => Outcome::Failed(firewall),
        }
    }
}

impl PortTester {
    /// Asks by ARP, or without IPv4 by neighbour discovery. Returns `None` if this node cannot send the probe.
    async fn answers_arp(&self, target: &MemberInfo) -> Option<bool> {
        let interface = Interface::find(&self.link.get().name).ok()?;
        arp::probe_in(self.options.families, &interface, target.address, arp::PROBE_TIME).await.ok()
    }
}
