//! Core: gets one address by DHCP (RFC 2131, section 3.1).
//!
//! It asks as an operating system does. A node would take a request with the options of PXE for a reboot, and so for
//! the failure of a new version.

use std::net::Ipv4Addr;

use dhcproto::v4::{DhcpOption, Encodable, Flags, MIN_PACKET_SIZE, Message};
use ipnet::Ipv4Net;
use linux::mac::Mac;
use model::kernel_line::value::{address, gateway, node_name};
use pxe::dhcp::packet::{BOOT_REPLY, MessageType, OptionCode, Packet};

/// REQUESTs without an answer after which the client looks for another server.
const MAX_REQUESTS: u32 = 3;

/// What a server has granted. Anybody can send it, so none of it decides what the machine runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Lease {
    pub(crate) address: Ipv4Net,
    pub(crate) gateway: Option<Ipv4Addr>,
    /// The machines that may be nodes: the DHCP server, and the boot server that it names.
    pub(crate) servers: Vec<Ipv4Addr>,
    pub(super) name: Option<String>,
}

impl Lease {
    /// Reads an OFFER or an ACK; `None` if it has no usable address.
    fn of(reply: &Packet) -> Option<Self> {
        let prefix = ipnet::ipv4_mask_to_prefix(reply.address_option(OptionCode::SubnetMask)?).ok()?;
        let router = reply.option(OptionCode::Router).and_then(|routers| routers.first_chunk::<4>());
        let mut servers = vec![reply.siaddr, reply.address_option(OptionCode::ServerIdentifier)?];
        servers.retain(|server| !server.is_unspecified());
        servers.dedup();
        let name = reply.option(OptionCode::Hostname).and_then(|name| std::str::from_utf8(name).ok());
        Some(Self {
            address: address(&format!("{}/{prefix}", reply.yiaddr)).ok()?,
            gateway: router.and_then(|router| gateway(&Ipv4Addr::from(*router).to_string()).ok()?),
            servers,
            name: name.and_then(|name| node_name(name).ok()),
        })
    }

    /// Returns it as words of a kernel line.
    pub(crate) fn words(&self) -> String {
        let peers: Vec<_> = self.servers.iter().map(Ipv4Addr::to_string).collect();
        let mut words = vec![format!("bootfabric.address={}", self.address)];
        words.extend((!peers.is_empty()).then(|| format!("bootfabric.peers={}", peers.join(","))));
        words.extend(self.gateway.map(|gateway| format!("bootfabric.gateway={gateway}")));
        words.extend(self.name.as_ref().map(|name| format!("bootfabric.name={name}")));
        words.join(" ")
    }
}

/// What to do after a reply.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    Wait,
    Send,
    Done(Lease),
}

pub(super) struct Client {
    mac: Mac,
    /// The machine's UUID, by which the configuration may know it.
    uuid: Option<[u8; 16]>,
    transaction: u32,
    /// The address that it asks for.
    pub(super) wanted: Option<Ipv4Addr>,
    /// The chosen server and its address for this machine.
    offer: Option<(Ipv4Addr, Ipv4Addr)>,
    requests: u32,
}

impl Client {
    pub(super) fn new(mac: Mac, uuid: Option<[u8; 16]>, transaction: u32) -> Self {
        Self { mac, uuid, transaction, wanted: None, offer: None, requests: 0 }
    }

    /// Returns the packet to broadcast: at first, after [`Next::Send`], and after each timeout.
    pub(super) fn packet(&mut self) -> Vec<u8> {
        self.offer = self.offer.filter(|_| self.requests < MAX_REQUESTS);
        let wanted = [OptionCode::SubnetMask, OptionCode::Router, OptionCode::Hostname];
        let mut options = vec![DhcpOption::ParameterRequestList(wanted.to_vec())];
        options.extend(self.uuid.map(|uuid| DhcpOption::ClientMachineIdentifier([&[0], &uuid[..]].concat())));
        match self.offer {
            Some((server, address)) => {
                self.requests += 1;
                options.push(DhcpOption::MessageType(MessageType::Request));
                options
                    .extend([DhcpOption::ServerIdentifier(server), DhcpOption::RequestedIpAddress(address)]);
            }
            None => {
                options.push(DhcpOption::MessageType(MessageType::Discover));
                options.extend(self.wanted.map(DhcpOption::RequestedIpAddress));
            }
        }
        let none = Ipv4Addr::UNSPECIFIED;
        let mut message = Message::new_with_id(self.transaction, none, none, none, none, &self.mac.0);
        // An interface without an address receives only broadcasts.
        message.set_flags(Flags::default().set_broadcast());
        for option in options {
            message.opts_mut().insert(option);
        }
        // Encoding fails only where an option is longer than a packet.
        let mut bytes = message.to_vec().unwrap_or_default();
        bytes.resize(bytes.len().max(MIN_PACKET_SIZE), 0);
        bytes
    }

    pub(super) fn receive(&mut self, bytes: &[u8]) -> Next {
        let is_ours =
            |it: &Packet| it.op == BOOT_REPLY && it.xid == self.transaction && it.chaddr() == self.mac.0;
        let Some(reply) = Packet::parse(bytes).ok().filter(is_ours) else { return Next::Wait };
        let Some(server) = reply.address_option(OptionCode::ServerIdentifier) else { return Next::Wait };
        let is_chosen = self.offer.is_some_and(|(chosen, _)| chosen == server);
        match (reply.message_type, Lease::of(&reply)) {
            (MessageType::Offer, Some(_)) if self.offer.is_none() => {
                self.offer = Some((server, reply.yiaddr));
                self.requests = 0;
                Next::Send
            }
            (MessageType::Ack, Some(lease)) if is_chosen => Next::Done(lease),
            (MessageType::Nak, _) if is_chosen => {
                // The next timeout starts again, so that a server that always refuses causes no flood.
                self.offer = None;
                Next::Wait
            }
            _ => Next::Wait,
        }
    }
}

#[cfg(test)]
mod tests {
    use dhcproto::v4::Opcode;
    use pxe::dhcp::class::{self, ClientClass};

    use super::*;

    const MAC: Mac = Mac([2, 0, 0, 0, 0, 1]);

    fn reply(kind: MessageType, server: u8, address: [u8; 4], name: &str) -> Vec<u8> {
        let none = Ipv4Addr::UNSPECIFIED;
        let mut message = Message::new_with_id(7, none, address.into(), none, none, &MAC.0);
        message.set_opcode(Opcode::BootReply);
        for option in [
            DhcpOption::MessageType(kind),
            DhcpOption::ServerIdentifier([10, 0, 0, server].into()),
            DhcpOption::SubnetMask([255, 255, 255, 0].into()),
            DhcpOption::Router(vec![[10, 0, 0, 254].into(), [10, 0, 0, 253].into()]),
            DhcpOption::Hostname(name.into()),
        ] {
            message.opts_mut().insert(option);
        }
        message.to_vec().unwrap()
    }

    fn sent(client: &mut Client) -> MessageType {
        let packet = Packet::parse(&client.packet()).unwrap();
        assert_eq!(class::Client::classify(&packet).unwrap().class, ClientClass::Plain);
        packet.message_type
    }

    fn words(name: &str) -> String {
        let mut client = Client::new(MAC, Some([3; 16]), 7);
        assert_eq!(sent(&mut client), MessageType::Discover);
        assert_eq!(client.receive(&reply(MessageType::Offer, 3, [0; 4], name)), Next::Wait, "a proxy");
        assert_eq!(client.receive(&reply(MessageType::Offer, 1, [10, 0, 0, 9], name)), Next::Send);
        assert_eq!(sent(&mut client), MessageType::Request);
        assert_eq!(client.receive(&reply(MessageType::Ack, 2, [10, 0, 0, 8], name)), Next::Wait);
        match client.receive(&reply(MessageType::Ack, 1, [10, 0, 0, 9], name)) {
            Next::Done(lease) => lease.words(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_server_can_add_no_word_to_the_kernel_line() {
        let plain = "bootfabric.address=10.0.0.9/24 bootfabric.peers=10.0.0.1 bootfabric.gateway=10.0.0.254";
        assert_eq!(words("n1"), format!("{plain} bootfabric.name=n1"));
        for hostile in ["n1 bootfabric.shell=yes", "n1\trdinit=/bin/sh", "\"", "n1\n"] {
            assert_eq!(words(hostile), plain);
        }
    }

    #[test]
    fn a_server_that_refuses_or_falls_silent_is_given_up() {
        let mut client = Client::new(MAC, None, 7);
        let offer = reply(MessageType::Offer, 1, [10, 0, 0, 9], "n1");
        client.receive(&offer);
        assert_eq!([(); 4].map(|()| sent(&mut client) == MessageType::Request), [true, true, true, false]);
        client.receive(&offer);
        client.receive(&reply(MessageType::Nak, 1, [0; 4], "n1"));
        assert_eq!(sent(&mut client), MessageType::Discover);
        assert_eq!(Client::new(MAC, None, 8).receive(&offer), Next::Wait);
    }
}
