//! Key files: created once, private, and never replaced.

use std::assert_matches;
use std::fs;
use std::os::unix::fs::PermissionsExt;

use fabric::trust::{KeyDir, RootKey, TrustError};

#[test]
fn keys_are_created_once_and_private() {
    let dir = tempfile::tempdir().unwrap();
    let keys = KeyDir::new(dir.path().join("keys"));
    let made = keys.init("ann@laptop").unwrap();
    let read = keys.operator().unwrap();
    assert_eq!(read.grant(), made.grant());
    assert_eq!(read.trust_root(), keys.trust_root().unwrap());
    let text = fs::read_to_string(keys.path().join("root.key")).unwrap();
    let seed = hex::decode(text.strip_prefix("bootfabric root key 1 ").unwrap().trim()).unwrap();
    assert_eq!(RootKey::from_bytes(&seed.try_into().unwrap()).public(), keys.trust_root().unwrap());
    let mode = |name: &str| fs::metadata(keys.path().join(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!(
        ["root.key", "operator.key", "root.pub", "operator.grant"].map(mode),
        [0o600, 0o600, 0o644, 0o644]
    );
    assert_eq!(fs::metadata(keys.path()).unwrap().permissions().mode() & 0o777, 0o700);

    let error = keys.init("eve").unwrap_err();
    assert_matches!(error, TrustError::KeyExists { .. });
    assert_eq!(keys.operator().unwrap().grant().name(), "ann@laptop");
}

#[test]
fn the_root_key_may_be_kept_elsewhere() {
    let dir = tempfile::tempdir().unwrap();
    let keys = KeyDir::new(dir.path());
    keys.init("ann").unwrap();
    fs::remove_file(dir.path().join("root.key")).unwrap();
    assert!(keys.operator().is_ok());
    fs::remove_file(dir.path().join("operator.key")).unwrap();
    assert_matches!(keys.operator(), Err(TrustError::NoKey { what: "operator key", .. }));
    // No new root key replaces it.
    assert_matches!(keys.init("ann"), Err(TrustError::KeyExists { .. }));
}

#[test]
fn exposed_and_damaged_files_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let keys = KeyDir::new(dir.path());
    let error = keys.operator().unwrap_err().to_string();
    assert!(error.contains("operator.key") && error.contains("bootfabric init"), "{error}");
    keys.init("ann").unwrap();
    let path = dir.path().join("operator.key");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
    let error = keys.operator().unwrap_err().to_string();
    assert!(error.contains("mode 0640") && error.contains("chmod 600"), "{error}");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    let good = fs::read_to_string(&path).unwrap();
    for bad in
        ["", "bootfabric operator key 1 00", "bootfabric root key 1 00", &good[..good.len() - 2], "\u{fffd}"]
    {
        fs::write(&path, bad).unwrap();
        let error = keys.operator().unwrap_err();
        assert_matches!(error, TrustError::BadKeyFile { .. }, "{bad}: {error}");
    }
    let too_much = format!("{good}{}", "x".repeat(100_000));
    fs::write(&path, too_much).unwrap();
    assert!(keys.operator().is_err());
    fs::write(&path, vec![0xff; 100]).unwrap();
    assert!(keys.operator().unwrap_err().to_string().contains("operator.key"));
}

#[test]
fn a_grant_of_another_fabric_is_refused() {
    let one = tempfile::tempdir().unwrap();
    let two = tempfile::tempdir().unwrap();
    let ours = KeyDir::new(one.path());
    let theirs = KeyDir::new(two.path());
    ours.init("ann").unwrap();
    theirs.init("eve").unwrap();
    for file in ["operator.key", "operator.grant"] {
        fs::copy(two.path().join(file), one.path().join(file)).unwrap();
    }
    assert_matches!(ours.operator(), Err(TrustError::OtherFabric { .. }));
}
