//! A backup is whole or fails, and replaces no file that has more.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use fabric::store::{Store, StoreOptions};
use operator::publish::{Fabric, Signer, publish};
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::{Config, TestRunner};
use serde_json::json;

use super::directory::{computers, files};
use super::{boot, configure, copy, init, list, refuses, start, stop, up, wait_configured};
use testkit::operator::Operator;
use testkit::this_program;

/// Returns the file in the store of `computer` that contains `text`.
fn file_with(computer: &Operator, text: &str) -> PathBuf {
    let store = computer.path("home/store");
    let has = |content: &[u8]| content.windows(text.len()).any(|window| window == text.as_bytes());
    store.join(files(&store).into_iter().find(|(_, content)| has(content)).unwrap().0)
}

fn change(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut content = fs::read(path).unwrap();
    change(&mut content);
    fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
    fs::write(path, content).unwrap();
}

#[derive(Debug, Clone)]
enum Damage {
    Flip(Index, u8),
    Truncate(Index),
    Remove,
}

#[test]
fn after_any_damage_a_backup_fails_or_restores_whole() -> anyhow::Result<()> {
    let parent = tempfile::tempdir()?;
    let [ann, ..] = computers(parent.path())?;
    configure(&ann, "first")?;
    configure(&ann, "second")?;
    ann.done("store pin test@1")?;
    ann.done("backup ../good")?;
    let whole = files(&ann.path("home/store"));
    let is_content = |path: &&PathBuf| {
        ["objects", "blobs", "indexes"].iter().any(|top| path.starts_with(top))
            || path.to_string_lossy().starts_with("signed")
    };
    let targets: Vec<PathBuf> = whole.keys().filter(is_content).cloned().collect();
    let damage = prop_oneof![
        (any::<Index>(), 0..8u8).prop_map(|(at, bit)| Damage::Flip(at, bit)),
        any::<Index>().prop_map(Damage::Truncate),
        Just(Damage::Remove),
    ];
    let mut runner = TestRunner::new(Config { cases: 96, failure_persistence: None, ..Config::default() });
    let outcome =
        runner.run(&(prop::sample::select(targets), damage, any::<bool>()), |(file, damage, replaces)| {
            let work = tempfile::tempdir_in(parent.path()).unwrap();
            let [damaged, restored] = ["damaged", "restored"]
                .map(|name| Operator::new(this_program(), work.path().join(name)).unwrap());
            copy(&ann.path("home"), &damaged.path("home"));
            let path = damaged.path("home/store").join(&file);
            let backup = work.path().join("backup");
            let len = whole[&file].len();
            match damage {
                Damage::Flip(at, bit) => change(&path, |content| content[at.index(len)] ^= 1 << bit),
                Damage::Truncate(at) => change(&path, |content| content.truncate(at.index(len))),
                Damage::Remove => fs::remove_file(path).unwrap(),
            }
            if replaces {
                copy(&parent.path().join("good"), &backup);
            }
            let before = fs::read(&backup).ok();
            let status = damaged.run("backup --force ../backup").status;
            if status.success() {
                restored.done("restore ../backup").unwrap();
                prop_assert!(files(&restored.path("home/store")) == whole, "the restored store differs");
            } else {
                prop_assert_eq!(status.code(), Some(1));
                prop_assert!(fs::read(&backup).ok() == before, "the file has changed");
            }
            Ok(())
        });
    outcome.unwrap();
    Ok(())
}

#[test]
fn the_rest_of_a_damaged_store_is_saved_and_restored_only_on_request() -> anyhow::Result<()> {
    let parent = tempfile::tempdir()?;
    let [ann, bob, _] = computers(parent.path())?;
    configure(&ann, "a line to find")?;
    ann.done("backup good")?;
    change(&file_with(&ann, "a line to find"), |content| content.push(0));
    refuses(&ann, "backup ../rest", "lacks the active configuration")?;
    refuses(&ann, "backup good --force --allow-missing", "holds the active configuration")?;
    ann.done("backup ../rest --allow-missing")?;
    // The first check removes the object.
    refuses(&ann, "store verify", "were removed")?;
    refuses(&ann, "store verify", "lacks the active configuration")?;

    refuses(&bob, "restore ../rest", "lacks the active configuration")?;
    assert!(!bob.path("home").exists());
    bob.done("restore ../rest --allow-missing")?;
    configure(&bob, "written again")?;
    bob.done("backup whole")?;
    Ok(())
}

#[test]
fn force_replaces_no_backup_that_has_more() -> anyhow::Result<()> {
    let parent = tempfile::tempdir()?;
    let [ann, bob, eve] = computers(parent.path())?;
    let replace = "backup --force ../ann.backup";
    let path = parent.path().join("ann.backup");
    fs::write(&path, "").unwrap();
    ann.done(replace)?;
    bob.done("restore ../ann.backup")?;
    // The old key stays under another name, and a removed version is no loss.
    ann.done("key replace ann")?;
    ann.done("image rm test@2")?;
    ann.done(replace)?;
    let before = fs::read(&path).unwrap();

    init(&eve, false)?;
    refuses(&eve, replace, "another fabric")?;
    refuses(&bob, replace, "holds operator.key")?;
    fs::remove_dir_all(bob.path("home/keys")).unwrap();
    copy(&ann.path("home/keys"), &bob.path("home"));
    refuses(&bob, replace, "that this directory does not have")?;

    let key = ann.path("home/keys/root.key");
    let stick = ann.path("root.key");
    fs::rename(&key, &stick).unwrap();
    refuses(&ann, replace, "holds root.key")?;
    fs::write(&key, format!("bootfabric root key 1 {}\n", "0".repeat(64))).unwrap();
    refuses(&ann, replace, "is damaged")?;
    fs::rename(&stick, &key).unwrap();

    // The store of an administrator who never downloaded this root.
    let root = file_with(&ann, "root 1").file_name().unwrap().to_str().unwrap().parse().unwrap();
    Store::open(&ann.path("home/store"), StoreOptions::default()).unwrap().forget(&root).unwrap();
    refuses(&ann, replace, "holds the root of test@1")?;
    assert_eq!(ann.done_json("backup other")?["missing"], json!(["test@1"]));
    assert!(fs::read(&path).unwrap() == before);
    assert_eq!(ann.done_json("store verify")?["absent"], json!(["the root of test@1"]));
    let released = ann.run("image release test@1");
    assert!(String::from_utf8_lossy(&released.stderr).contains("test@1 is incomplete"), "{released:?}");

    for content in [&b"boot"[..], &before[..600]] {
        fs::write(&path, content).unwrap();
        refuses(&ann, replace, "name another file")?;
    }
    Ok(())
}

#[test]
fn a_rollout_that_was_signed_without_a_node_is_no_garbage() -> anyhow::Result<()> {
    let parent = tempfile::tempdir()?;
    let [ann, ..] = computers(parent.path())?;
    let home = operator::home::Home::at(Some(&ann.path("home"))).unwrap();
    for plan in ["an earlier plan", "a plan"] {
        let fabric = Fabric::of(home.store().unwrap(), home.trust_root()?).unwrap();
        let operator = home.operator().unwrap();
        let mut signer = Signer::new(&fabric, &operator);
        let object = signer.object(plan.as_bytes());
        signer.head("rollout/all".into(), Some(object.0)).unwrap();
        publish(&fabric.store, fabric.trust_root, &signer.publication).unwrap();
    }
    assert_eq!(list(&ann.done_json("store gc")?["freed"]).len(), 1);
    ann.done("backup whole")?;
    fs::remove_file(file_with(&ann, "a plan")).unwrap();
    refuses(&ann, "backup other", "lacks the plan of `rollout/all`")
}

#[test]
fn a_machine_repairs_the_store_for_the_next_backup() -> anyhow::Result<()> {
    let Some((link, ann, ann_host)) = start("repair", false)? else { return Ok(()) };
    configure(&ann, "a line to find")?;
    let node = up(&ann, &ann_host, "10.77.0.11")?;
    let (machine, _) = boot(&link, 11, 1, &ann)?;
    wait_configured(&machine, "a line to find")?;
    stop(&node);
    change(&file_with(&ann, "a line to find"), |content| content.push(0));
    refuses(&ann, "backup file", "lacks the active configuration")?;
    let _node = up(&ann, &ann_host, "10.77.0.11")?;
    wait_configured(&ann, "a line to find")?;
    ann.done("backup file")?;
    Ok(())
}
