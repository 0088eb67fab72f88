use proptest::prelude::*;

use super::*;
use crate::dhcp::fixtures::{self, Build, DISCOVER, REQUEST};

const MAC: [u8; 6] = [0x52, 0x54, 0, 1, 2, 3];

fn classify(build: Build) -> Client {
    Client::classify(&Packet::parse(&build.end()).unwrap()).unwrap()
}

#[test]
fn captured_clients() {
    let x64 = ClientClass::UefiPxe { arch: Architecture::X64 };
    let http = ClientClass::UefiHttp { arch: Architecture::X64_Http };
    for kind in [DISCOVER, REQUEST] {
        for (build, class) in [
            (fixtures::bios_ipxe(kind, MAC), ClientClass::BiosIpxe),
            (fixtures::bios_pxe(kind, MAC), ClientClass::BiosPxe),
            (fixtures::uefi_pxe(kind, MAC), x64),
            (fixtures::uefi_ipxe(kind, MAC), ClientClass::UefiIpxe),
            (fixtures::uefi_http(kind, MAC), http),
            (fixtures::raspberry_pi(kind, [1, 2, 3]), ClientClass::RaspberryPi),
            (fixtures::plain(kind, MAC), ClientClass::Plain),
        ] {
            assert_eq!(classify(build).class, class);
        }
    }
}

#[test]
fn the_first_known_architecture_counts() {
    let client = classify(
        Build::new(DISCOVER, MAC)
            .option(OptionCode::ClassIdentifier, b"PXEClient:Arch:00009:UNDI:003000")
            .option(OptionCode::ClientSystemArchitecture, &[0x7f, 1, 0, 9, 0, 7]),
    );
    assert_eq!(client.class, ClientClass::UefiPxe { arch: Architecture::X64 });
}

#[test]
fn without_option_93_the_vendor_class_decides() {
    let client = classify(
        Build::new(DISCOVER, MAC).option(OptionCode::ClassIdentifier, b"PXEClient:Arch:00011:UNDI:003000"),
    );
    assert_eq!(client.class, ClientClass::UefiPxe { arch: Architecture::Arm64 });
    let client = classify(Build::new(DISCOVER, MAC).option(OptionCode::ClassIdentifier, b"PXEClient"));
    assert_eq!(client.class, ClientClass::BiosPxe);
}

#[test]
fn ipxe_is_detected_by_user_class_or_features() {
    for user_class in [&b"iPXE"[..], b"\x04iPXE"] {
        assert_eq!(
            classify(Build::new(DISCOVER, MAC).option(OptionCode::UserClass, user_class)).class,
            ClientClass::BiosIpxe
        );
    }
    let client = classify(Build::new(DISCOVER, MAC).option(IPXE_OPTIONS, &[19, 1, 1, 36, 1, 1, 24, 9]));
    assert_eq!(client.class, ClientClass::UefiIpxe);
    assert_eq!(
        classify(Build::new(DISCOVER, MAC).option(OptionCode::UserClass, b"gpxe")).class,
        ClientClass::Plain
    );
}

#[test]
fn a_raspberry_pi_running_a_system_is_plain() {
    let mac = [0xdc, 0xa6, 0x32, 1, 2, 3];
    assert_eq!(classify(fixtures::plain(DISCOVER, mac)).class, ClientClass::Plain);
}

#[test]
fn the_key_is_the_hardware_address_or_else_the_client_id() {
    let infiniband =
        Build::new(DISCOVER, [0; 6]).hardware(32, 0).option(OptionCode::ClientIdentifier, b"\xff\x01guid");
    let packet = Packet::parse(&infiniband.end()).unwrap();
    let key = Client::classify(&packet).unwrap().key;
    assert_eq!((key.hardware_type(), key.address().len()), (32, 16), "a digest of the id");
    let long = Build::new(DISCOVER, MAC).hardware(32, 8).end();
    assert_eq!(Client::classify(&Packet::parse(&long).unwrap()).unwrap().key.address().len(), 8);
    let nobody = Build::new(DISCOVER, MAC).hardware(1, 0).end();
    assert_eq!(Client::classify(&Packet::parse(&nobody).unwrap()), None);
}

proptest! {
    #[test]
    fn arbitrary_options_never_panic(options in proptest::collection::vec(any::<u8>(), 0..600)) {
        let mut bytes = Build::new(DISCOVER, MAC).end();
        bytes.pop();
        bytes.extend_from_slice(&options);
        if let Ok(packet) = Packet::parse(&bytes) {
            prop_assert!(Client::classify(&packet).is_some());
        }
    }
}
