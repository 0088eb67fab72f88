//! Signed statements: forged, altered and unknown ones are refused.

use std::assert_matches;

use fabric::content::BlobRef;
use fabric::id::{BlobId, Hash, ObjectId};
use fabric::trust::{
    Arch, Grant, Head, Loader, Operator, OperatorKey, Release, RootFormat, RootKey, RootMode, Settings,
    Signed, SignedRelease, SignedSettings, TrustError, references,
};
use proptest::collection::vec;
use proptest::prelude::*;

fn root(seed: u8) -> RootKey {
    RootKey::from_bytes(&[seed; 32])
}

fn operator(root: &RootKey, seed: u8) -> Operator {
    let key = OperatorKey::from_bytes(&[seed; 32]);
    let grant = root.grant(key.public(), "ann").unwrap();
    Operator::new(key, grant).unwrap()
}

fn blob(seed: u8) -> BlobRef {
    BlobRef { blob: BlobId(Hash::of(&[seed])), size: 1000, index: ObjectId(Hash::of(&[seed, 1])) }
}

fn release(generation: u64) -> Release {
    Release {
        name: "debian".into(),
        version: format!("13.{generation}"),
        generation,
        arch: Arch::X86_64,
        kernel: blob(1),
        kernel_version: "6.12.57+deb13-amd64".into(),
        first_stage: blob(2),
        root: blob(3),
        root_format: RootFormat::Squashfs,
        loaders: vec![Loader { name: "snponly.efi".into(), blob: blob(4) }],
        cmdline: "console=ttyS0".into(),
        root_mode: RootMode::Overlay,
        memory_needed_mib: 768,
    }
}

#[test]
fn the_trust_root_verifies_what_an_operator_signed() {
    let root = root(1);
    let signed = Signed::sign(&operator(&root, 2), &release(7)).unwrap();
    let received = SignedRelease::decode(signed.bytes()).unwrap();
    let verified = received.verify_signer(&root.public()).unwrap();
    assert_eq!((verified.statement, verified.operator_name.as_str()), (release(7), "ann"));
    assert_eq!(received.object_id(), ObjectId(Hash::of(signed.bytes())));
    let settings = Settings::default_for_bare_switch("lab");
    let signed = Signed::sign(&operator(&root, 2), &settings).unwrap();
    assert_eq!(SignedSettings::decode(signed.bytes()).unwrap().verify(&root.public()).unwrap(), settings);
}

#[test]
fn references_of_statements_are_listed_and_unsigned_objects_have_none() {
    let root = root(1);
    let signed = Signed::sign(&operator(&root, 2), &release(7)).unwrap().bytes().to_vec();
    let mut named = references(&signed).unwrap();
    named.sort_by_key(|blob| blob.blob);
    let mut all: Vec<_> = [1, 2, 3, 4].map(blob).to_vec();
    all.sort_by_key(|blob| blob.blob);
    assert_eq!(named, all);
    let settings = Signed::sign(&operator(&root, 2), &Settings::default_for_bare_switch("lab")).unwrap();
    let head = Head { name: Head::CONFIG.into(), generation: 1, target: None };
    let head = Signed::sign(&operator(&root, 2), &head).unwrap();
    for names_none in [&settings.bytes()[..], head.bytes(), b"text", b"BFSIGNED", b""] {
        assert_eq!(references(names_none).unwrap(), []);
    }
    references(&signed[..signed.len() / 2]).unwrap_err();
}

#[test]
fn every_changed_byte_and_every_truncation_is_refused() {
    let root = root(1);
    let signed = Signed::sign(&operator(&root, 2), &release(7)).unwrap();
    let accepted = |bytes: &[u8]| {
        SignedRelease::decode(bytes).and_then(|decoded| decoded.verify(&root.public())).is_ok()
    };
    assert!(accepted(signed.bytes()));
    for at in 0..signed.bytes().len() {
        for mask in [0x01, 0x80, 0xff] {
            let mut bytes = signed.bytes().to_vec();
            bytes[at] ^= mask;
            assert!(!accepted(&bytes), "byte {at} changed by {mask:#x}");
        }
        assert!(!accepted(&signed.bytes()[..at]), "cut to {at} bytes");
    }
    assert!(!accepted(&[signed.bytes(), &b"\0"[..]].concat()));
}

#[test]
fn grants_of_another_root_are_refused() {
    let ours = root(1);
    let theirs = root(9);
    let signed = Signed::sign(&operator(&theirs, 2), &release(7)).unwrap();
    let error = signed.verify(&ours.public()).unwrap_err();
    assert_matches!(error, TrustError::OtherFabric { .. });
    assert!(error.to_string().contains(&ours.public().fingerprint()), "{error}");

    // A grant that claims to come from our root.
    let key = OperatorKey::from_bytes(&[2; 32]);
    let mut forged = theirs.grant(key.public(), "eve").unwrap().bytes().to_vec();
    forged[..32].copy_from_slice(ours.public().as_bytes());
    let forged = Grant::decode(&forged).unwrap();
    assert_matches!(forged.verify(&ours.public(), "release"), Err(TrustError::BadGrant { .. }));
    assert_matches!(Operator::new(key, forged), Err(TrustError::BadGrant { .. }));

    // A valid grant with another key.
    let grant = ours.grant(OperatorKey::from_bytes(&[2; 32]).public(), "ann").unwrap();
    assert!(Operator::new(OperatorKey::from_bytes(&[3; 32]), grant).is_err());
}

#[test]
fn a_grant_is_valid_only_for_its_own_operator() {
    let root = root(1);
    let ann = operator(&root, 2);
    let eve = operator(&root, 3);
    let by_ann = Signed::sign(&ann, &release(7)).unwrap();
    let grant_at = 11;
    let mut mixed = by_ann.bytes().to_vec();
    mixed[grant_at..grant_at + eve.grant().bytes().len()].copy_from_slice(eve.grant().bytes());
    let error = SignedRelease::decode(&mixed).unwrap().verify(&root.public()).unwrap_err();
    assert_matches!(error, TrustError::BadSignature { .. });
}

#[test]
fn other_kinds_and_later_formats_are_refused() {
    let root = root(1);
    let signed = Signed::sign(&operator(&root, 2), &Settings::default_for_bare_switch("lab")).unwrap();
    let error = SignedRelease::decode(signed.bytes()).unwrap_err();
    assert_matches!(error, TrustError::Kind { what: "release", kind: 2 });
    let mut bytes = signed.bytes().to_vec();
    bytes[8] = 1;
    assert!(
        SignedRelease::decode(&bytes).unwrap().verify(&root.public()).is_err(),
        "a kind cannot be changed"
    );
    bytes[9] = 200;
    let error = SignedRelease::decode(&bytes).unwrap_err().to_string();
    assert!(error.contains("format 200") && error.contains("same program version"), "{error}");
    let error = SignedSettings::decode(&vec![0; 1 << 20]).unwrap_err();
    assert_matches!(error, TrustError::TooLong { .. });
}

proptest! {
    #[test]
    fn garbage_never_panics(bytes in vec(any::<u8>(), 0..400)) {
        let root = root(1).public();
        let grant = root_grant();
        let head = [&b"BFSIGNED\x01\x01"[..], &[grant.len() as u8], &grant].concat();
        for bytes in [bytes.clone(), [&b"BFSIGNED\x01\x01"[..], &bytes].concat(), [head, bytes].concat()] {
            prop_assert!(SignedRelease::decode(&bytes).and_then(|signed| signed.verify(&root)).is_err());
            let _ = Grant::decode(&bytes);
        }
    }

    #[test]
    fn correctly_signed_garbage_never_panics(payload in vec(any::<u8>(), 0..200)) {
        let _ = <Release as fabric::trust::Statement>::from_payload(1, &payload);
        let _ = <Settings as fabric::trust::Statement>::from_payload(1 + payload.len() as u8 % 2, &payload);
        let _ = <Head as fabric::trust::Statement>::from_payload(1, &payload);
    }
}

fn root_grant() -> Vec<u8> {
    operator(&root(1), 2).grant().bytes().to_vec()
}
