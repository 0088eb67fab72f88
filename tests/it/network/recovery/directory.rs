//! Keys, backups and their errors, without a network.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use fabric::store::{Store, StoreOptions};
use serde_json::{Value, json};
use testkit::parts::run;

use super::{Computer, copy, list};

/// Returns a computer with a fabric, and two empty ones.
pub(super) fn computers(parent: &Path) -> [Computer; 3] {
    let computers = ["ann", "bob", "eve"].map(|name| Computer::alone(parent, name));
    computers[0].init(false);
    computers
}

/// Returns all files below `path` but locks and the empty list of peers that a restore adds.
pub(super) fn files(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let found =
        run(Command::new("find").arg(path).args(["-type", "f", "!", "-name", "lock", "-printf", "%P\n"]));
    let names = String::from_utf8(found.stdout).unwrap();
    let files = names.lines().map(|name| (PathBuf::from(name), fs::read(path.join(name)).unwrap()));
    let is_empty_list =
        |content: &[u8]| serde_json::from_slice::<Value>(content).is_ok_and(|it| it == json!({"peers": []}));
    files.filter(|(name, content)| !(name.ends_with("peers.json") && is_empty_list(content))).collect()
}

fn states(keys: &Value) -> Vec<(&str, bool, bool)> {
    list(keys)
        .iter()
        .map(|key| (key["name"].as_str().unwrap(), key["revoked"] == true, key["own"] == true))
        .collect()
}

#[test]
fn a_backup_restores_every_file() {
    let parent = tempfile::tempdir().unwrap();
    let [ann, bob, _] = computers(parent.path());
    ann.configure("first");
    // Its index is a blob of its own.
    let mut large = vec![0; 24 << 20];
    blake3::Hasher::new().finalize_xof().fill(&mut large);
    let store = Store::open(&ann.home().join("store"), StoreOptions::default()).unwrap();
    let large = store.add_bytes(&large).unwrap().blob;
    assert!(store.blob(&large).unwrap().index().index_blob().is_some());
    let item = fabric::store::Item::Blob(large);
    store.pin(&fabric::store::Pin { name: "large".into(), item, reason: "a test".into() }).unwrap();
    store.set_limit(Some(1 << 30)).unwrap();

    // The store is still open, as if a node ran.
    ann.run(&["backup", "../all.backup"]);
    let backup = parent.path().join("all.backup");
    assert_eq!(fs::metadata(&backup).unwrap().permissions().mode() & 0o777, 0o600);
    let root_key = run(Command::new("tar").arg("-xOf").arg(&backup).arg("keys/root.key")).stdout;
    assert_eq!(root_key, fs::read(ann.home().join("keys/root.key")).unwrap());
    bob.run(&["restore", "../all.backup"]);
    assert!(files(&bob.home()) == files(&ann.home()));
    bob.configure("second");

    ann.refuses(&["backup", "../all.backup"], "--force");
    let before = fs::read(&backup).unwrap();
    bootfabric::lab::damage(&store.blob(&large).unwrap().path()).unwrap();
    ann.refuses(&["backup", "--force", "../all.backup"], "is damaged");
    assert!(fs::read(&backup).unwrap() == before);
}

#[test]
fn a_truncated_or_damaged_backup_restores_nothing() {
    let parent = tempfile::tempdir().unwrap();
    let [ann, bob, _] = computers(parent.path());
    ann.run(&["backup", "whole"]);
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
        bob.refuses(&["restore", "bad"], "truncated");
        assert!(!bob.home().exists(), "{} of {end} bytes", bad.len());
    }
}

#[test]
fn no_command_overwrites_keys_or_a_fabric() {
    let parent = tempfile::tempdir().unwrap();
    let [ann, bob, eve] = computers(parent.path());
    ann.run(&["backup", "../ann.backup"]);
    eve.init(false);
    let before = [&ann, &eve].map(|computer| files(&computer.home()));
    for computer in [&ann, &eve] {
        computer.refuses(&["restore", "../ann.backup"], "already holds a fabric");
        computer.refuses(&["restore", "--peer", "127.0.0.1"], "already holds a fabric");
        computer.refuses(&["init"], "already a fabric");
    }
    ann.refuses(&["key", "request"], "already has the operator key");
    ann.refuses(&["key", "revoke", "--yes", "operator"], "last operator key");
    ann.refuses(&["key", "replace", "operator"], "already a key called");
    ann.refuses(
        &["key", "replace", "new", "--root-key", "../eve/fabric/keys/root.key"],
        "belongs to the fabric",
    );
    assert!([&ann, &eve].map(|computer| files(&computer.home())) == before);

    fs::create_dir(bob.home()).unwrap();
    copy(&eve.home().join("keys"), &bob.home());
    bob.refuses(&["restore", "../ann.backup"], "keys of another fabric");
    assert_eq!(files(&bob.home()).len(), 4);

    fs::remove_dir_all(eve.home().join("keys")).unwrap();
    for command in [&["init"][..], &["image", "ls"]] {
        eve.refuses(command, "not its keys");
    }
    eve.refuses(&["key", "replace", "new", "--root-key", "../ann/fabric/keys"], "does not fit");
    assert!(!eve.home().join("keys").exists());
}

#[test]
fn backup_and_restore_leave_other_files_alone_and_say_which_keys_they_have() {
    let parent = tempfile::tempdir().unwrap();
    let [ann, bob, eve] = computers(parent.path());
    let key = ann.home().join("keys/root.key");
    let stick = ann.path("root.key");
    fs::rename(&key, &stick).unwrap();
    ann.refuses(&["backup", "--force", "root.key"], "is not a backup");
    std::os::unix::fs::symlink("/unmounted/root.key", &key).unwrap();
    assert!(ann.run(&["backup", "../ann.backup"]).contains("The root key is not in it"));

    for directory in ["restoring", ".bootfabric-restoring"] {
        fs::create_dir_all(bob.home().join(directory)).unwrap();
    }
    copy(&ann.home().join("store"), &bob.home().join("restoring"));
    bob.run(&["restore", "../ann.backup"]);
    assert!(bob.home().join("restoring/store").exists());

    fs::create_dir_all(eve.home().join("keys")).unwrap();
    fs::copy(ann.home().join("keys/root.pub"), eve.home().join("keys/root.pub")).unwrap();
    eve.refuses(&["restore", "../ann.backup"], "no key that can sign");
}

#[test]
fn with_only_keys_every_error_leads_to_restore() {
    let parent = tempfile::tempdir().unwrap();
    let [ann, bob, _] = computers(parent.path());
    ann.run(&["backup", "../ann.backup"]);
    fs::create_dir(bob.home()).unwrap();
    copy(&ann.home().join("keys"), &bob.home());
    let check = || {
        let commands = [&["init"][..], &["member", "admit", "n1"], &["config", "log"], &["up", "-i", "lo"]];
        commands.iter().for_each(|command| bob.refuses(command, "bootfabric restore"));
    };
    check();
    // `up --peer` leaves an empty store.
    Store::open(&bob.home().join("store"), StoreOptions::default()).unwrap();
    check();
    bob.run(&["restore", "../ann.backup"]);
    bob.configure("restored");
}

#[test]
fn a_second_operator_signs_under_its_name_until_it_is_revoked() {
    let parent = tempfile::tempdir().unwrap();
    let [ann, bob, eve] = computers(parent.path());
    // The root key is on a USB stick, and an editor has saved it.
    let home = ann.home().join("keys/root.key");
    let stick = ann.path("root.key");
    let text = format!("\u{feff}{}\r\n", fs::read_to_string(&home).unwrap().trim());
    fs::write(&stick, text).unwrap();
    fs::set_permissions(&stick, Permissions::from_mode(0o755)).unwrap();
    fs::remove_file(home).unwrap();

    let request = bob.json(&["key", "request"]);
    let add = ["key", "add", "bob", request["key"].as_str().unwrap(), "--root-key", "root.key"];
    ann.refuses(&add[..4], "--root-key");
    let added = ann.json(&add);
    assert_eq!(ann.json(&add), added);
    let (start, rest) = added["grant"].as_str().unwrap().split_at(76);
    bob.refuses(&["key", "accept", start], "not a whole grant");
    eve.run(&["key", "request"]);
    eve.refuses(&["key", "accept", start, rest], "it is for the key");
    bob.run(&["key", "accept", &format!("{start}\r\n {rest}")]);

    ann.run(&["backup", "../ann.backup"]);
    bob.run(&["restore", "../ann.backup"]);
    assert_eq!(states(&bob.json(&["key", "ls"])), [("bob", false, true), ("operator", false, false)]);
    let date = || String::from_utf8(run(Command::new("date").args(["-u", "+%FT%TZ"])).stdout).unwrap();
    let before = date();
    bob.configure("by bob");
    let log = bob.json(&["config", "log"]);
    assert_eq!((&log[0]["operator"], &log[1]["operator"]), (&"bob".into(), &"operator".into()));
    let signed_at = log[0]["signed_at"].as_str().unwrap();
    assert!((before.trim()..=date().trim()).contains(&signed_at), "{signed_at}");
    assert!(bob.run(&["config", "log"]).contains(&format!("{signed_at}  by bob")));

    let revoke = ["key", "revoke", "bob", "--root-key", "../ann/root.key", "--yes"];
    bob.refuses(&revoke[..5], "--yes");
    bob.run(&revoke);
    bob.wait_configured("by bob");
    bob.refuses(&["image", "release", "test@2"], "is revoked");
    bob.refuses(
        &["key", "revoke", "operator", "--root-key", "../ann/root.key", "--yes"],
        "last operator key",
    );
    let old = fs::read(bob.home().join("keys/operator.key")).unwrap();
    bob.run(&["key", "replace", "bob-2", "--root-key", "../ann/root.key"]);
    assert!(files(&bob.home().join("keys")).values().any(|file| *file == old));
    bob.run(&["image", "release", "test@2"]);
    let expected = [("bob", true, false), ("bob-2", false, true), ("operator", false, false)];
    assert_eq!(states(&bob.json(&["key", "ls"])), expected);
}

#[test]
fn the_root_key_alone_gives_a_new_computer_an_operator_key() {
    let parent = tempfile::tempdir().unwrap();
    let [ann, bob, _] = computers(parent.path());
    let printed = bob.run(&["key", "replace", "new", "--root-key", "../ann/fabric/keys/root.key"]);
    assert!(printed.contains("bootfabric restore --peer"), "{printed}");
    copy(&ann.home().join("store"), &bob.home());
    bob.configure("by the new key");
    assert_eq!(bob.json(&["config", "log"])[0]["operator"], "new");
}

#[test]
fn key_replace_names_the_old_key_as_key_ls_does() {
    let parent = tempfile::tempdir().unwrap();
    let [ann, ..] = computers(parent.path());
    let printed = ann.run(&["key", "replace", "new"]);
    let (_, old) = printed.trim_end().split_once("bootfabric key revoke ").expect(&printed);
    assert!(ann.run(&["key", "ls"]).contains(old), "{printed}");
    ann.run(&["key", "revoke", old, "--yes"]);
    assert_eq!(states(&ann.json(&["key", "ls"])), [("new", false, true), ("operator", true, false)]);
}
