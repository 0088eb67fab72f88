//! Encodes the messages of a client (RFC 2131 §4.3.6, table 5).
//!
//! The client sends no PXE boot options, like an operating system. A node would interpret a PXE request as a reboot of the
//! machine, and so as the failure of a new version.

use std::net::Ipv4Addr;

use dhcproto::v4::{self, DhcpOption, Flags};

use crate::dhcp::identity::MachineId;
use crate::dhcp::packet::{MessageType, OptionCode, encode_padded};

/// The options that the client asks for. The routes must come before the router (RFC 3442).
const WANTED: [OptionCode; 10] = [
    OptionCode::SubnetMask,
    OptionCode::ClasslessStaticRoute,
    OptionCode::Router,
    OptionCode::StaticRoutingTable,
    OptionCode::DomainNameServer,
    OptionCode::Hostname,
    OptionCode::DomainName,
    OptionCode::DomainSearch,
    OptionCode::InterfaceMtu,
    OptionCode::NtpServers,
];
/// The largest reply that the client accepts: one Ethernet frame.
const MAX_REPLY: u16 = 1500;
/// The hardware type at the start of a client identifier.
const ETHERNET: u8 = 1;

/// What servers know a machine by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// The MAC address of the machine's boot NIC.
    pub mac: [u8; 6],
    /// The machine's UUID.
    pub machine: Option<MachineId>,
}

/// A packet from port 68 to port 67.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outgoing {
    /// The UDP payload.
    pub bytes: Vec<u8>,
    /// The source; 0.0.0.0 without a confirmed lease.
    pub from: Ipv4Addr,
    /// A server, or 255.255.255.255.
    pub to: Ipv4Addr,
}

/// What every message says about its client.
#[derive(Debug, Clone, Copy)]
pub(super) struct Details<'a> {
    pub(super) identity: &'a Identity,
    pub(super) transaction: u32,
    /// How long the client has been asking. The standby of a pair of servers takes over when clients wait too long.
    pub(super) seconds: u16,
    pub(super) name: Option<&'a str>,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Message {
    /// Looks for servers, and names the address that the client prefers.
    Discover(Option<Ipv4Addr>),
    /// Takes an offer.
    Select { server: Ipv4Addr, address: Ipv4Addr },
    /// Asks whether an address is still right (INIT-REBOOT).
    Confirm(Ipv4Addr),
    /// Asks the server of the lease to extend it.
    Renew { server: Ipv4Addr, address: Ipv4Addr },
    /// Asks any server to extend the lease.
    Rebind(Ipv4Addr),
    /// Says that another host uses the address.
    Decline { server: Ipv4Addr, address: Ipv4Addr },
}

impl Message {
    pub(super) fn encode(self, details: &Details<'_>) -> Outgoing {
        let Details { identity, transaction, seconds, name } = *details;
        let none = Ipv4Addr::UNSPECIFIED;
        let from = match self {
            Self::Renew { address, .. } | Self::Rebind(address) => address,
            _ => none,
        };
        let to = match self {
            Self::Renew { server, .. } => server,
            _ => Ipv4Addr::BROADCAST,
        };
        let mut message = v4::Message::new_with_id(transaction, from, none, none, none, &identity.mac);
        if from == none {
            // An interface without an address receives only broadcasts.
            message.set_flags(Flags::default().set_broadcast());
        }
        if !matches!(self, Self::Decline { .. }) {
            message.set_secs(seconds);
        }
        for option in self.options(identity, name) {
            message.opts_mut().insert(option);
        }
        Outgoing { bytes: encode_padded(&message), from, to }
    }

    fn options(self, identity: &Identity, name: Option<&str>) -> Vec<DhcpOption> {
        let (kind, server, requested) = match self {
            Self::Discover(wanted) => (MessageType::Discover, None, wanted),
            Self::Select { server, address } => (MessageType::Request, Some(server), Some(address)),
            Self::Confirm(address) => (MessageType::Request, None, Some(address)),
            Self::Renew { .. } | Self::Rebind(_) => (MessageType::Request, None, None),
            Self::Decline { server, address } => (MessageType::Decline, Some(server), Some(address)),
        };
        // iPXE has got the lease with this identifier, and servers look a lease up by it.
        let id = [&[ETHERNET], &identity.mac[..]].concat();
        let mut options = vec![DhcpOption::MessageType(kind), DhcpOption::ClientIdentifier(id)];
        options.extend(server.map(DhcpOption::ServerIdentifier));
        options.extend(requested.map(DhcpOption::RequestedIpAddress));
        if kind != MessageType::Decline {
            options.push(DhcpOption::ParameterRequestList(WANTED.to_vec()));
            options.push(DhcpOption::MaxMessageSize(MAX_REPLY));
            options.extend(name.map(|name| DhcpOption::Hostname(name.to_owned())));
            let machine = identity.machine.map(|machine| [&[0], &machine.0[..]].concat());
            options.extend(machine.map(DhcpOption::ClientMachineIdentifier));
        }
        options
    }
}
