//! Keys, backups and their errors, without a network.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use fabric::store::{Store, StoreOptions};
use serde_json::{Value, json};
use testkit::parts::run;

use super::{configure, copy, init, list, refuses, wait_configured};
use testkit::operator::Operator;
use testkit::this_program;

/// Returns a computer with a fabric, and two empty ones.
pub(super) fn computers(parent: &Path) -> anyhow::Result<[Operator; 3]> {
    let computers =
        ["ann", "bob", "eve"].map(|name| Operator::new(this_program(), parent.join(name)).unwrap());
    init(&computers[0], false)?;
    Ok(computers)
}

/// Returns all files below `path` but locks and the empty list of peers that a restore adds.
pub(super) fn files(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let found =
        run(Command::new("find").arg(path).args(["-type", "f", "!", "-name", "lock", "-printf", "%P\n"]));
    let names = String::from_utf8(found.stdout).unwrap();
    let files = names.lines().map(|name| (PathBuf::from(name), fs::read(path.join(name)).unwrap()));
    let is_empty_list = |content: &[u8]| {
        serde_json::from_slice::<Value>(content).is_ok_and(|value| value == json!({"peers": []}))
    };
    files.filter(|(name, content)| !(name.ends_with("peers.json") && is_empty_list(content))).collect()
}

fn states(keys: &Value) -> Vec<(&str, bool, bool)> {
    list(keys)
        .iter()
        .map(|key| (key["name"].as_str().unwrap(), key["revoked"] == true, key["own"] == true))
        .collect()
}

#[test]
fn a_backup_restores_every_file() -> anyhow::Result<()> {
    let parent = tempfile::tempdir()?;
    let [ann, bob, _] = computers(parent.path())?;
    configure(&ann, "first")?;
    // Its index is a blob of its own.
    let mut large = vec![0; 24 << 20];
    blake3::Hasher::new().finalize_xof().fill(&mut large);
    let store = Store::open(&ann.path("home/store"), StoreOptions::default()).unwrap();
    let large = store.add_bytes(&large).unwrap().blob;
    assert!(store.blob(&large).unwrap().index().index_blob().is_some());
    let item = fabric::store::Item::Blob(large);
    store.pin(&fabric::store::Pin { name: "large".into(), item, reason: "a test".into() }).unwrap();
    store.set_limit(Some(1 << 30)).unwrap();

    // The store is still open, as if a node ran.
    ann.done("backup ../all.backup")?;
    let backup = parent.path().join("all.backup");
    assert_eq!(fs::metadata(&backup).unwrap().permissions().mode() & 0o777, 0o600);
    let root_key = run(Command::new("tar").arg("-xOf").arg(&backup).arg("keys/root.key")).stdout;
    assert_eq!(root_key, fs::read(ann.path("home/keys/root.key")).unwrap());
    bob.done("restore ../all.backup")?;
    assert!(files(&bob.path("home")) == files(&ann.path("home")));
    configure(&bob, "second")?;

    refuses(&ann, "backup ../all.backup", "--force")?;
    let before = fs::read(&backup).unwrap();
    lab::damage(&store.blob(&large).unwrap().path()).unwrap();
    refuses(&ann, "backup --force ../all.backup", "is damaged")?;
    assert!(fs::read(&backup).unwrap() == before);
    Ok(())
}

#[test]
fn a_truncated_or_damaged_backup_restores_nothing() -> anyhow::Result<()> {
    let parent = tempfile::tempdir()?;
    let [ann, bob, _] = computers(parent.path())?;
    ann.done("backup whole")?;
    let whole = fs::read(ann.path("whole")).unwrap();
    let end = whole.len();
    let cuts = [0, 100, 512, 1024, end / 1024 * 512, end - 2048, end - 1536, end - 1024, end - 512, end - 1];
    let flip = |text: &[u8]| {
        let mut damaged = whole.clone();
        damaged[whole.windows(text.len()).position(|window| window == text).unwrap() + 1] ^= 1;
        damaged
    };
    let flipped = [&b"\"config\""[..], b"bootfabric root key", b"BFSIGNED", b"a first stage"].map(flip);
    for bad in cuts.map(|cut| whole[..cut].to_vec()).into_iter().chain(flipped) {
        fs::write(bob.path("bad"), &bad).unwrap();
        refuses(&bob, "restore bad", "truncated")?;
        assert!(!bob.path("home").exists(), "{} of {end} bytes", bad.len());
    }
    Ok(())
}

#[test]
fn no_command_overwrites_keys_or_a_fabric() -> anyhow::Result<()> {
    let parent = tempfile::tempdir()?;
    let [ann, bob, eve] = computers(parent.path())?;
    ann.done("backup ../ann.backup")?;
    init(&eve, false)?;
    let before = [&ann, &eve].map(|computer| files(&computer.path("home")));
    for computer in [&ann, &eve] {
        let commands = ["restore ../ann.backup", "restore --peer 127.0.0.1", "init"];
        insta::allow_duplicates! {
            insta::assert_snapshot!("over_a_fabric", commands.map(|words| computer.transcript(words)).concat());
        }
    }
    let commands = [
        "key request",
        "key revoke --yes operator",
        "key replace operator",
        "key replace new --root-key ../eve/home/keys/root.key",
    ];
    insta::assert_snapshot!("over_keys", commands.map(|words| ann.transcript(words)).concat());
    assert!([&ann, &eve].map(|computer| files(&computer.path("home"))) == before);

    fs::create_dir(bob.path("home")).unwrap();
    copy(&eve.path("home/keys"), &bob.path("home"));
    refuses(&bob, "restore ../ann.backup", "keys of another fabric")?;
    assert_eq!(files(&bob.path("home")).len(), 4);

    fs::remove_dir_all(eve.path("home/keys")).unwrap();
    for command in ["init", "image ls"] {
        refuses(&eve, command, "not its keys")?;
    }
    refuses(&eve, "key replace new --root-key ../ann/home/keys", "does not fit")?;
    assert!(!eve.path("home/keys").exists());
    Ok(())
}

#[test]
fn backup_and_restore_leave_other_files_alone_and_say_which_keys_they_have() -> anyhow::Result<()> {
    let parent = tempfile::tempdir()?;
    let [ann, bob, eve] = computers(parent.path())?;
    let key = ann.path("home/keys/root.key");
    let stick = ann.path("root.key");
    fs::rename(&key, &stick).unwrap();
    refuses(&ann, "backup --force root.key", "is not a backup")?;
    std::os::unix::fs::symlink("/unmounted/root.key", &key).unwrap();
    assert!(ann.printed("backup ../ann.backup")?.contains("The root key is not in it"));

    for directory in ["restoring", ".bootfabric-restoring"] {
        fs::create_dir_all(bob.path("home").join(directory)).unwrap();
    }
    copy(&ann.path("home/store"), &bob.path("home/restoring"));
    bob.done("restore ../ann.backup")?;
    assert!(bob.path("home/restoring/store").exists());

    fs::create_dir_all(eve.path("home/keys")).unwrap();
    fs::copy(ann.path("home/keys/root.pub"), eve.path("home/keys/root.pub")).unwrap();
    refuses(&eve, "restore ../ann.backup", "no key that can sign")
}

#[test]
fn with_only_keys_every_error_leads_to_restore() -> anyhow::Result<()> {
    let parent = tempfile::tempdir()?;
    let [ann, bob, _] = computers(parent.path())?;
    ann.done("backup ../ann.backup")?;
    fs::create_dir(bob.path("home")).unwrap();
    copy(&ann.path("home/keys"), &bob.path("home"));
    let transcript =
        || ["init", "member admit n1", "config log", "up -i lo"].map(|words| bob.transcript(words)).concat();
    insta::assert_snapshot!("only_keys", transcript());
    // `up --peer` leaves an empty store.
    Store::open(&bob.path("home/store"), StoreOptions::default()).unwrap();
    insta::assert_snapshot!("keys_and_an_empty_store", transcript());
    bob.done("restore ../ann.backup")?;
    configure(&bob, "restored")?;
    Ok(())
}

#[test]
fn a_second_operator_signs_under_its_name_until_it_is_revoked() -> anyhow::Result<()> {
    let parent = tempfile::tempdir()?;
    let [ann, bob, eve] = computers(parent.path())?;
    // The root key is on a USB stick, and an editor has saved it.
    let home = ann.path("home/keys/root.key");
    let stick = ann.path("root.key");
    let text = format!("\u{feff}{}\r\n", fs::read_to_string(&home).unwrap().trim());
    fs::write(&stick, text).unwrap();
    fs::set_permissions(&stick, Permissions::from_mode(0o755)).unwrap();
    fs::remove_file(home).unwrap();

    let request = bob.done_json("key request")?;
    let add = format!("key add bob {}", request["key"].as_str().unwrap());
    refuses(&ann, &add, "--root-key")?;
    let add = format!("{add} --root-key root.key");
    let added = ann.done_json(&add)?;
    assert_eq!(ann.done_json(&add)?, added);
    let (start, rest) = added["grant"].as_str().unwrap().split_at(76);
    refuses(&bob, &format!("key accept {start}"), "not a whole grant")?;
    eve.done("key request")?;
    refuses(&eve, &format!("key accept {start} {rest}"), "it is for the key")?;
    bob.done(&format!("key accept '{start}\r\n {rest}'"))?;

    ann.done("backup ../ann.backup")?;
    bob.done("restore ../ann.backup")?;
    assert_eq!(states(&bob.done_json("key ls")?), [("bob", false, true), ("operator", false, false)]);
    let date = || String::from_utf8(run(Command::new("date").args(["-u", "+%FT%TZ"])).stdout).unwrap();
    let before = date();
    configure(&bob, "by bob")?;
    let log = bob.done_json("config log")?;
    assert_eq!((&log[0]["operator"], &log[1]["operator"]), (&"bob".into(), &"operator".into()));
    let signed_at = log[0]["signed_at"].as_str().unwrap();
    assert!((before.trim()..=date().trim()).contains(&signed_at), "{signed_at}");
    assert!(bob.printed("config log")?.contains(&format!("{signed_at}  by bob")));

    let revoke = "key revoke bob --root-key ../ann/root.key";
    refuses(&bob, revoke, "--yes")?;
    bob.done(&format!("{revoke} --yes"))?;
    wait_configured(&bob, "by bob")?;
    refuses(&bob, "image release test@2", "is revoked")?;
    refuses(&bob, "key revoke operator --root-key ../ann/root.key --yes", "last operator key")?;
    let old = fs::read(bob.path("home/keys/operator.key")).unwrap();
    bob.done("key replace bob-2 --root-key ../ann/root.key")?;
    assert!(files(&bob.path("home/keys")).values().any(|file| *file == old));
    bob.done("image release test@2")?;
    let expected = [("bob", true, false), ("bob-2", false, true), ("operator", false, false)];
    assert_eq!(states(&bob.done_json("key ls")?), expected);
    Ok(())
}

#[test]
fn the_root_key_alone_gives_a_new_computer_an_operator_key() -> anyhow::Result<()> {
    let parent = tempfile::tempdir()?;
    let [ann, bob, _] = computers(parent.path())?;
    let printed = bob.printed("key replace new --root-key ../ann/home/keys/root.key")?;
    assert!(printed.contains("bootfabric restore --peer"), "{printed}");
    copy(&ann.path("home/store"), &bob.path("home"));
    configure(&bob, "by the new key")?;
    assert_eq!(bob.done_json("config log")?[0]["operator"], "new");
    Ok(())
}

#[test]
fn key_replace_names_the_old_key_as_key_ls_does() -> anyhow::Result<()> {
    let parent = tempfile::tempdir()?;
    let [ann, ..] = computers(parent.path())?;
    let printed = ann.printed("key replace new")?;
    let (_, old) = printed.trim_end().split_once("bootfabric key revoke ").expect(&printed);
    assert!(ann.printed("key ls")?.contains(old), "{printed}");
    ann.done(&format!("key revoke {old} --yes"))?;
    assert_eq!(states(&ann.done_json("key ls")?), [("new", false, true), ("operator", true, false)]);
    Ok(())
}
