//! Messages of real clients and relays for tests, and the tests of the decoder.

use std::net::Ipv6Addr;

use dhcproto::v6::OptionCode;
use proptest::prelude::*;

use super::message::{Association, Options, counted, push};
use super::request::{MAX_MESSAGE, Request, RequestError};
use super::*;
use crate::damage::{Random, damaged};

/// A client's message.
#[derive(Clone)]
pub(in crate::dhcp) struct Build(pub(in crate::dhcp) Vec<u8>);

impl Build {
    /// Returns the message of an operating system, which has a DUID with time and MAC address.
    pub(in crate::dhcp) fn plain(kind: MessageType, mac: [u8; 6]) -> Self {
        Self(vec![kind.into(), 7, 8, 9])
            .option(OptionCode::ClientId, &[&[0, 1, 0, 1, 9, 9, 9, 9], &mac[..]].concat())
    }

    /// Returns that of EDK2 for PXE or HTTP boot, whose DUID is the machine's UUID.
    pub(in crate::dhcp) fn firmware(kind: MessageType, is_http: bool) -> Self {
        let class: &[u8] =
            if is_http { b"HTTPClient:Arch:00016:UNDI:003001" } else { b"PXEClient:Arch:00007:UNDI:003001" };
        Self(vec![kind.into(), 1, 2, 3])
            .option(OptionCode::ClientId, &[0, 4].into_iter().chain(1..=16).collect::<Vec<u8>>())
            .option(OptionCode::ClientArchType, &[0, if is_http { 16 } else { 7 }])
            .option(OptionCode::VendorClass, &[&343_u32.to_be_bytes()[..], &counted(class)].concat())
    }

    pub(in crate::dhcp) fn ipxe(kind: MessageType) -> Self {
        Self::firmware(kind, false).option(OptionCode::UserClass, &counted(b"iPXE"))
    }

    pub(in crate::dhcp) fn option(mut self, code: OptionCode, value: &[u8]) -> Self {
        push(&mut self.0, code, value);
        self
    }

    /// Asks for an address.
    pub(in crate::dhcp) fn wanting(self, address: Option<Ipv6Addr>) -> Self {
        let lease = address.map(|address| (address, std::time::Duration::ZERO));
        self.option(OptionCode::IANA, &Association { id: [9; 4], lease }.encode())
    }

    /// Wraps it as a relay does.
    pub(in crate::dhcp) fn relayed(self, link: Ipv6Addr, peer: Ipv6Addr) -> Self {
        let header = [&[MessageType::RelayForw.into(), 0][..], &link.octets(), &peer.octets()].concat();
        Self(header).option(OptionCode::RelayMsg, &self.0)
    }
}

fn through_a_relay() -> Build {
    let address = "2001:db8::1".parse().unwrap();
    let request = Build::ipxe(MessageType::Request).wanting(Some(address));
    request.relayed(address, address).option(OptionCode::InterfaceId, b"eth7")
}

#[test]
fn messages_beyond_a_bound_are_refused() {
    let solicit = || Build::firmware(MessageType::Solicit, false);
    let error = |build: Build| Request::parse(&build.0).unwrap_err();
    let nested = |count| {
        let mut build = solicit();
        for _ in 0..count {
            build = build.relayed(Ipv6Addr::LOCALHOST, Ipv6Addr::LOCALHOST);
        }
        build
    };
    assert_eq!(Request::parse(&nested(8).0).unwrap().relays.len(), 8);
    assert_eq!(error(nested(9)), RequestError::Relays);
    assert_eq!(error(solicit().option(OptionCode::ORO, &[0; MAX_MESSAGE])), RequestError::Long);
    assert_eq!(error(solicit().option(OptionCode::ServerId, &[0; 131])), RequestError::Long);
    assert_eq!(error(nested(1).option(OptionCode::InterfaceId, &[0; 256])), RequestError::Long);
    assert_eq!(error(Build(vec![1, 2, 3, 4])), RequestError::NoClient);
    assert_eq!(error(Build(vec![12; 33])), RequestError::Short);
}

#[test]
fn whatever_is_decoded_from_a_damaged_message_gets_a_reply_of_bounded_size() {
    let good = through_a_relay().0;
    let other = Build::plain(MessageType::Renew, [2; 6]).wanting(None).0;
    let mut random = Random(6);
    let mut answered = 0;
    for _ in 0..20_000 {
        if let Ok(request) = Request::parse(&damaged(&good, &other, &mut random)) {
            let reply = reply::write(&request, [1; 8], reply::Answer::Refusal { why: "no" }, None);
            assert!(reply.len() <= MAX_MESSAGE);
            answered += 1;
        }
    }
    assert!(answered > 100, "{answered}");
}

proptest! {
    #[test]
    fn no_bytes_cause_a_panic(kind in 0_u8..14, rest in proptest::collection::vec(any::<u8>(), 0..300)) {
        let bytes = [&[kind], &rest[..]].concat();
        let _ = Request::parse(&bytes);
        let _ = grant::Grant::decode(&bytes);
    }

    #[test]
    fn the_first_option_of_a_code_is_found_among_any_others(
        options in proptest::collection::vec((0_u16..8, proptest::collection::vec(any::<u8>(), 0..20)), 0..12),
        wanted in 0_u16..8,
    ) {
        let mut bytes = Vec::new();
        for (code, value) in &options {
            push(&mut bytes, (*code).into(), value);
        }
        let first = options.iter().find(|(code, _)| *code == wanted).map(|(_, value)| value.as_slice());
        prop_assert_eq!(Options(&bytes).get(wanted.into()), first);
    }
}
