//! Handles the DHCPv4 requests that arrive in a fabric without IPv4.
//!
//! iPXE asks in both families, and waits 15 s for an answer over IPv4 before it uses its IPv6 lease. A *placeholder*
//! ends that wait: a link-local address without netmask, router or boot file. Only iPXE on a machine that has its IPv6
//! lease from this fabric gets one. No record is kept, and no packet is ever sent from that address.

use std::net::{Ipv4Addr, SocketAddrV4};

use super::ipv6::FIRST_RANKS;
use super::{Core, Output, Request};
use crate::dhcp::lease::Holder;
use crate::dhcp::packet::{CLIENT_PORT, MessageType, SERVER_PORT};
use crate::dhcp::reply::{self, Answer};

const NO_IPV4: &str = "its firmware asks over IPv4, and the configuration has `ipv4 = false`: put PXE or HTTP boot \
                       over IPv6 first in its boot order. A BIOS has neither, and needs iPXE in its NIC";

impl Core {
    /// Answers iPXE with a placeholder. Reports firmware that asks over IPv4, because it may never try IPv6.
    pub(super) fn handle_without_ipv4(&mut self, request: &Request) {
        if request.client.class.is_ipxe() {
            self.note_ipxe(request);
            self.send_placeholder(request);
        } else if request.packet.message_type == MessageType::Discover {
            self.report_obstacle(request, NO_IPV4);
        }
    }

    fn send_placeholder(&mut self, request: &Request) {
        let lease = self.table.get(&Holder::Client(request.key())).filter(|lease| lease.is_live(self.now));
        let Some(address) = lease.map(|lease| placeholder(lease.address)) else { return };
        // The node has no IPv4 address from which it could answer a relay.
        if !request.packet.giaddr.is_unspecified() || !self.may_answer(request) {
            return;
        }
        // Nodes without IPv4 do not see each other's replies, so no rank can stand by.
        let kind = match request.packet.message_type {
            MessageType::Discover if self.is_among_first(request, FIRST_RANKS) => MessageType::Offer,
            MessageType::Request if request.names_server(self.server()) => MessageType::Ack,
            _ => return,
        };
        let answer = Answer::Placeholder { kind, address };
        let packet = reply::write(&self.settings, &request.packet, &request.client, answer);
        let to = SocketAddrV4::new(Ipv4Addr::BROADCAST, CLIENT_PORT);
        self.packets.push_back(Output::Send { packet, to, from_port: SERVER_PORT });
    }
}

/// Returns an address in 169.254.1.0 to 169.254.254.255 (RFC 3927 §2.1) for the machine with this `number`.
fn placeholder(number: Ipv4Addr) -> Ipv4Addr {
    let [_, _, third, fourth] = number.octets();
    Ipv4Addr::new(169, 254, third % 254 + 1, fourth)
}
