use proptest::prelude::*;

use super::*;
use crate::dhcp::fixtures::{Build, DISCOVER};

const MAC: [u8; 6] = [2, 0, 0, 0, 0, 1];

#[test]
fn header_and_options() {
    let address = Ipv4Addr::new(10, 0, 0, 5);
    let bytes = Build::new(DISCOVER, MAC)
        .broadcast()
        .ciaddr(address)
        .address(OptionCode::RequestedIpAddress, address)
        .end();
    let packet = Packet::parse(&bytes).unwrap();
    assert_eq!((packet.op, packet.hardware_type, packet.xid), (1, 1, 0x0100_0001));
    assert_eq!(packet.chaddr(), MAC);
    assert_eq!(packet.ciaddr, address);
    assert!(packet.wants_broadcast());
    assert_eq!(packet.address_option(OptionCode::RequestedIpAddress), Some(address));
    assert_eq!(packet.message_type, MessageType::Discover);
}

#[test]
fn packets_that_are_not_dhcp_are_errors() {
    let good = Build::new(DISCOVER, MAC).end();
    assert_eq!(Packet::parse(&good[..239]), Err(PacketError::Short(239)));
    assert_eq!(Packet::parse(&vec![0; MAX_PACKET + 1]), Err(PacketError::Long(MAX_PACKET + 1)));
    let bad = |at, value: u8| Build::new(DISCOVER, MAC).field(at, &[value]).end();
    assert_eq!(Packet::parse(&bad(236, 0)), Err(PacketError::NoCookie));
    assert_eq!(Packet::parse(&bad(2, 17)), Err(PacketError::MacAddress(17)));
    assert_eq!(Packet::parse(&bad(2, 255)), Err(PacketError::MacAddress(255)));
    assert_eq!(Packet::parse(&good[..HEADER]), Err(PacketError::NoMessageType));
}

#[test]
fn a_malformed_option_hides_no_other() {
    // Typed decoders fail at a list of architectures and at a rapid commit with a value.
    let mut bytes = Build::new(DISCOVER, MAC)
        .option(OptionCode::ClientSystemArchitecture, &[0, 9, 0, 7])
        .option(OptionCode::RapidCommit, &[1])
        .option(OptionCode::ClassIdentifier, b"PXEClient")
        .end();
    bytes.pop();
    bytes.extend_from_slice(&[OptionCode::ClientMachineIdentifier.into(), 17, 0]);
    let packet = Packet::parse(&bytes).unwrap();
    assert_eq!(packet.option(OptionCode::ClientSystemArchitecture), Some(&[0, 9, 0, 7][..]));
    assert_eq!(packet.option(OptionCode::ClassIdentifier), Some(&b"PXEClient"[..]));
    assert_eq!(packet.option(OptionCode::ClientMachineIdentifier), None);
}

#[test]
fn the_parts_of_an_option_are_joined() {
    let bytes = Build::new(DISCOVER, MAC)
        .option(OptionCode::UserClass, b"iP")
        .option(OptionCode::OptionOverload, &[3])
        .field(108, &[OptionCode::UserClass.into(), 1, b'X', 255])
        .field(44, &[OptionCode::UserClass.into(), 1, b'E', 255])
        .end();
    let packet = Packet::parse(&bytes).unwrap();
    assert_eq!(packet.option(OptionCode::UserClass), Some(&b"iPXE"[..]));
    assert!(packet.file.is_empty(), "an overloaded file field is no name");
}

proptest! {
    #[test]
    fn both_decoders_read_the_same(
        xid: u32, flags: u16, addresses: [[u8; 4]; 4],
        options in proptest::collection::vec((any::<u8>(), proptest::collection::vec(any::<u8>(), 0..40)), 0..20),
    ) {
        let mut build = Build::new(DISCOVER, MAC).xid(xid).field(10, &flags.to_be_bytes());
        for (place, address) in (12..).step_by(4).zip(addresses) {
            build = build.field(place, &address);
        }
        // An overload option would make this decoder read the header's text fields as well.
        let is_option = |code: u8| !matches!(OptionCode::from(code), OptionCode::Pad | OptionCode::OptionOverload | OptionCode::End);
        for (code, value) in options.iter().filter(|(code, _)| is_option(*code)) {
            build = build.option(*code, value);
        }
        let bytes = build.end();
        let packet = Packet::parse(&bytes).unwrap();
        let message = Message::new(&bytes).unwrap();
        prop_assert_eq!((packet.xid, packet.flags), (message.xid(), message.flags().into()));
        prop_assert_eq!((packet.ciaddr, packet.yiaddr), (message.ciaddr(), message.yiaddr()));
        prop_assert_eq!((packet.siaddr, packet.giaddr), (message.siaddr(), message.giaddr()));
        // dhcproto joins only adjacent parts of an option; our decoder joins all parts.
        let mut joined = std::collections::BTreeMap::<_, Vec<u8>>::new();
        for option in message.opts() {
            joined.entry(option.code()).or_default().extend_from_slice(option.data());
        }
        for (code, value) in joined {
            prop_assert_eq!(packet.option(code), Some(&value[..]));
        }
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..1200)) {
        let _ = Packet::parse(&bytes);
    }

    #[test]
    fn arbitrary_options_never_panic(
        hlen: u8,
        options in proptest::collection::vec(any::<u8>(), 0..600),
    ) {
        let mut bytes = Build::new(DISCOVER, MAC).field(2, &[hlen]).end();
        bytes.pop();
        bytes.extend_from_slice(&options);
        prop_assert_eq!(Packet::parse(&bytes).is_ok(), hlen <= 16 && Packet::parse(&bytes).is_ok());
    }
}
