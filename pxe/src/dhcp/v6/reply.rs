//! Encodes the answers of a node. Does not decide whether to answer, nor with which address.

use std::net::Ipv6Addr;
use std::time::Duration;

use dhcproto::v6::{OptionCode, Status};

use super::grant::Grant;
use super::message::{Association, counted, push, push_status};
use super::request::{Relay, Request};
use super::{MessageType, server_id};
use crate::dhcp::probe::FabricId;

/// With the highest preference, firmware takes an offer at once instead of collecting others for 6 s.
const PREFERENCE: u8 = 255;
/// The class without which firmware for HTTP boot drops a reply.
const HTTP_CLIENT: &[u8] = b"HTTPClient";

/// The content of a reply.
#[derive(Debug, Clone)]
pub(in crate::dhcp) enum Answer<'a> {
    /// An address.
    Lease {
        address: Ipv6Addr,
        lifetime: Duration,
        /// The URL of the boot file (RFC 5970).
        url: Option<String>,
        name_servers: &'a [Ipv6Addr],
    },
    /// The client must not use the address that it has named.
    Refusal { why: &'a str },
    /// The node has noted a RELEASE or a DECLINE.
    Done,
}

/// Encodes the reply to `request`, wrapped for each relay that it has passed.
/// `grant` holds further network settings for bootfabric's own client on a machine.
pub(in crate::dhcp) fn write(
    request: &Request,
    fabric: FabricId,
    answer: Answer<'_>,
    grant: Option<Grant>,
) -> Vec<u8> {
    let is_offer = request.kind == MessageType::Solicit;
    let kind = if is_offer { MessageType::Advertise } else { MessageType::Reply };
    let mut message = vec![kind.into()];
    message.extend_from_slice(&request.transaction);
    push(&mut message, OptionCode::ClientId, &request.client_id);
    push(&mut message, OptionCode::ServerId, &server_id(fabric));
    let id = request.association.map_or_default(|association| association.id);
    match answer {
        Answer::Lease { address, lifetime, url, name_servers } => {
            push(
                &mut message,
                OptionCode::IANA,
                &Association { id, lease: Some((address, lifetime)) }.encode(),
            );
            if is_offer {
                push(&mut message, OptionCode::Preference, &[PREFERENCE]);
            }
            if let Some(url) = url {
                push_boot_file(&mut message, request, &url);
            }
            if !name_servers.is_empty() {
                let servers: Vec<u8> = name_servers.iter().flat_map(Ipv6Addr::octets).collect();
                push(&mut message, OptionCode::DomainNameServers, &servers);
            }
        }
        Answer::Refusal { why } => push(&mut message, OptionCode::IANA, &refusal(request, id, why)),
        Answer::Done => push_status(&mut message, Status::Success, ""),
    }
    if let Some(grant) = grant {
        push(&mut message, OptionCode::OptBootfileParam, &grant.encode());
    }
    for relay in &request.relays {
        message = through(relay, &message);
    }
    message
}

fn push_boot_file(message: &mut Vec<u8>, request: &Request, url: &str) {
    push(message, OptionCode::OptBootfileUrl, url.as_bytes());
    if let Some((enterprise, class)) = &request.vendor_class
        && class.starts_with(HTTP_CLIENT)
    {
        push(message, OptionCode::VendorClass, &[&enterprise[..], &counted(HTTP_CLIENT)].concat());
    }
}

/// Encodes the `IA_NA` that refuses an address (RFC 8415 §18.3.2). An address in use gets a lifetime of zero (§18.3.4).
fn refusal(request: &Request, id: [u8; 4], why: &str) -> Vec<u8> {
    let in_use = request.address().filter(|_| request.kind != MessageType::Request);
    let mut value = Association { id, lease: in_use.map(|address| (address, Duration::ZERO)) }.encode();
    if in_use.is_none() {
        push_status(&mut value, Status::NoAddrsAvail, why);
    }
    value
}

/// Wraps a message for the relay that passes it on (RFC 8415 §19.3).
fn through(relay: &Relay, inner: &[u8]) -> Vec<u8> {
    let mut message = vec![MessageType::RelayRepl.into(), relay.hops];
    message.extend_from_slice(&relay.link.octets());
    message.extend_from_slice(&relay.peer.octets());
    if let Some(id) = &relay.interface_id {
        push(&mut message, OptionCode::InterfaceId, id);
    }
    if let Some(port) = &relay.source_port {
        push(&mut message, OptionCode::RelayPort, port);
    }
    push(&mut message, OptionCode::RelayMsg, inner);
    message
}
