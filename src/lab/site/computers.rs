//! Other people's computers: ordinary DHCP clients that do not boot from the network. Does no input or output.
//!
//! Unlike a real client, they look at every answer, and not only at the first.

use netlab::Mac;
use netlab::pcap::{DhcpKind, DhcpMessage};

use crate::topology::site::SERVER_ADDRESS;

/// The number of computers. There are several, so that different nodes are the first to answer.
pub(crate) const COUNT: u8 = 8;
/// The start of their hardware addresses.
const VENDOR: [u8; 5] = [0x02, 0x73, 0x69, 0x74, 0x65];
/// Numbers of options (RFC 2132).
const REQUESTED_ADDRESS: u8 = 50;
const MESSAGE_TYPE: u8 = 53;
const SERVER_ID: u8 = 54;
const END: u8 = 255;
/// The option that asks for netmask, router and name servers.
const WANTED: [u8; 5] = [55, 3, 1, 3, 6];
/// The length of the fixed fields, the cookie after them, and the least length of a message (RFC 1542).
const FIXED_BYTES: usize = 236;
const COOKIE: [u8; 4] = [99, 130, 83, 99];
const LEAST_BYTES: usize = 300;

/// What an answer means for the computers.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The site has made an offer, which this message takes.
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
    let answer = DhcpMessage::parse(datagram).filter(|it| it.op == 2 && it.chaddr.0.starts_with(&VENDOR))?;
    let DhcpMessage { kind, chaddr, yiaddr, xid, .. } = answer;
    match (answer.server_id(), kind) {
        (Some(SERVER_ADDRESS), DhcpKind::Offer) => {
            let chosen =
                [&[SERVER_ID, 4][..], &SERVER_ADDRESS.octets(), &[REQUESTED_ADDRESS, 4], &yiaddr.octets()];
            Some(Outcome::Request(message(chaddr, xid, DhcpKind::Request, &chosen.concat())))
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

/// Returns a client's message that asks for an answer by broadcast (RFC 2131 §2).
fn message(mac: Mac, transaction: u32, kind: DhcpKind, options: &[u8]) -> Vec<u8> {
    let request_on_ethernet = [1, 1, 6, 0];
    let seconds_and_flags = [0, 0, 0x80, 0];
    let addresses = [0; 16];
    let mut bytes =
        [&request_on_ethernet[..], &transaction.to_be_bytes(), &seconds_and_flags, &addresses, &mac.0]
            .concat();
    bytes.resize(FIXED_BYTES, 0);
    bytes.extend([&COOKIE[..], &[MESSAGE_TYPE, 1, kind.into()], options, &WANTED, &[END]].concat());
    bytes.resize(bytes.len().max(LEAST_BYTES), 0);
    bytes
}
