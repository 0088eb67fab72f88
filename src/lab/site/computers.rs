//! Simulates the other computers of a site, which is an existing network with its own DHCP server. Does no input or output.
//!
//! They are ordinary DHCP clients that do not boot from the network, so only the site's server should answer them.
//! Unlike a real client, they look at every answer, and not only at the first.

use netlab::Mac;
use netlab::pcap::{DhcpKind, DhcpMessage};

use crate::light::dhcp;
use crate::topology::site::SERVER_ADDRESS;

/// The number of computers. There are several, so that different nodes are the first to answer.
pub(crate) const COUNT: u8 = 8;
/// The start of their MAC addresses.
const VENDOR: [u8; 5] = [0x02, 0x73, 0x69, 0x74, 0x65];
/// The option that asks for netmask, router and name servers.
const WANTED: [u8; 5] = [55, 3, 1, 3, 6];

/// What an answer means for the computers.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The site's server has made an offer. The value is the REQUEST that accepts it.
    Request(Vec<u8>),
    /// The site has given a lease.
    Leased,
    /// Another server has answered.
    Wrong(String),
}

/// Returns the DISCOVER of the computer `number`.
pub(crate) fn discover(number: u8, transaction: u32) -> Vec<u8> {
    let [a, b, c, d, e] = VENDOR;
    message(Mac([a, b, c, d, e, number]), transaction, DhcpKind::Discover, &[])
}

/// Judges a datagram to the client port. Returns `None` if it does not matter to these computers.
pub(crate) fn judge(datagram: &[u8]) -> Option<Outcome> {
    let answer = DhcpMessage::parse(datagram)
        .filter(|message| message.op == 2 && message.chaddr.0.starts_with(&VENDOR))?;
    let DhcpMessage { kind, chaddr, yiaddr, xid, .. } = answer;
    match (answer.server_id(), kind) {
        (Some(SERVER_ADDRESS), DhcpKind::Offer) => {
            let chosen = dhcp::choice(SERVER_ADDRESS, yiaddr);
            Some(Outcome::Request(message(chaddr, xid, DhcpKind::Request, &chosen)))
        }
        (Some(SERVER_ADDRESS), DhcpKind::Ack) => Some(Outcome::Leased),
        (Some(SERVER_ADDRESS), _) => None,
        (server, _) => {
            let server = server.map_or("an unnamed server".to_owned(), |server| server.to_string());
            let what = match kind {
                DhcpKind::Nak => "a refusal".to_owned(),
                _ if yiaddr.is_unspecified() => "a boot file".to_owned(),
                _ => format!("the address {yiaddr}"),
            };
            Some(Outcome::Wrong(format!("{server} sent {what} to the other computer {chaddr}")))
        }
    }
}

fn message(mac: Mac, transaction: u32, kind: DhcpKind, options: &[u8]) -> Vec<u8> {
    dhcp::message(mac, transaction, 0, kind, &[options, &WANTED].concat())
}
