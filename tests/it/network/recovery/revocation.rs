//! An operator key is revoked during a partition, while its holder signs on the other side.

use std::fs;

use bootfabric::publish::{Publication, publish};
use fabric::id::Hash;
use fabric::store::{Store, StoreOptions};
use fabric::trust::{Head, KeyDir, SignedHead};
use serde_json::Value;
use testkit::TIMEOUT;

use super::{Computer, Site, list, put_version, stop};

/// Signs heads with the last generation, as no command does. The node of `thief` must not run.
fn sign_for_ever(thief: &Computer, heads: &[(&str, Option<Hash>)]) {
    let operator = KeyDir::new(thief.home().join("keys")).operator().unwrap();
    let sign = |&(name, target): &(&str, _)| {
        let head = Head { name: name.into(), generation: u64::MAX, target };
        SignedHead::sign(&operator, &head).unwrap().bytes().to_vec()
    };
    let publication = Publication { heads: heads.iter().map(sign).collect(), ..Publication::default() };
    let store = Store::open(&thief.home().join("store"), StoreOptions::default()).unwrap();
    publish(&store, operator.trust_root(), &publication).unwrap();
}

fn released(versions: &Value) -> Option<&str> {
    list(versions).iter().find(|version| version["released"] == true)?["version"].as_str()
}

fn a_revocation_undoes_what_the_key_signs_in_a_partition(name: &str, private: bool) {
    let Some((site, ann)) = Site::new(name, private) else { return };
    let bob = site.computer("bob", 2);
    let _node = ann.up("10.77.0.11");
    ann.add_operator(&bob, "bob");
    bob.run(&["restore", "--peer", "10.77.0.1"]);
    put_version(&bob.home(), "3").unwrap();
    let node = bob.up("10.77.0.1");
    bob.configure("approved");
    let far = site.boot(11, 2, &bob);
    ann.wait_configured("approved");
    ann.wait_connected(2);
    // The key has signed version 3, and the revocation approves it.
    let approved = bob.release("3");

    site.switch.split(&[bob.host().port(), far.computer.host().port()]).unwrap();
    ann.wait_connected(0);
    let revoked = ann.json(&["key", "revoke", "bob", "--yes"]);
    assert!(list(&revoked["kept"]).contains(&"config".into()), "{revoked}");
    bob.configure("stolen");
    stop(&node);
    put_version(&bob.home(), "4").unwrap();
    let stolen = bob.release("4");
    let settings = bob.json(&["config", "log"])[0]["id"].as_str().unwrap().parse();
    let mut heads =
        vec![("config", settings.ok()), ("image/test/x86_64", Some(stolen.0)), ("rollout/all", None)];
    heads.extend(private.then_some(("member/ann", None)));
    sign_for_ever(&bob, &heads);
    let _node = bob.up("10.77.0.11");
    far.computer.wait_configured("stolen");
    far.computer.wait_for(&["image", "ls"], |versions| released(versions) == Some("4"));

    site.switch.heal().unwrap();
    far.computer.wait_configured("approved");
    far.computer
        .wait_for(&["image", "ls"], |versions| released(versions) == Some("1") && list(versions).len() == 3);
    bob.wait_for(&["key", "ls"], |keys| {
        list(keys).iter().any(|key| key["own"] == true && key["revoked"] == true)
    });
    fs::write(bob.path("late.toml"), "").unwrap();
    bob.refuses(&["config", "set", "--yes", "late.toml"], "is revoked");
    let log = ann.json(&["config", "log"]);
    assert_eq!((&log[0]["operator"], &log[0]["revoked"]), (&"bob".into(), &true.into()), "{log}");
    assert!(log[0]["signed_at"].is_string(), "{log}");

    ann.configure("afterwards");
    far.computer.wait_configured("afterwards");
    if private {
        // Only the revoked key has admitted the node of its holder, which started during the partition.
        ann.wait_peers(1);
        site.boot(12, 1, &ann);
    } else {
        let machine = site.power_on(12, 2, approved, &ann);
        machine.agent.wait_for_log(r#""event":"blob-complete","role":"root""#, TIMEOUT).unwrap();
        site.power_on(13, 2, stolen, &ann)
            .agent
            .wait_for_log("is signed by the revoked key `bob`", TIMEOUT)
            .unwrap();
    }
    assert!(!fs::read_to_string(far.agent.log_path()).unwrap().contains("peer-banned"));
}

#[test]
fn a_revocation_ends_a_partition_of_an_open_fabric() {
    a_revocation_undoes_what_the_key_signs_in_a_partition("revoke-open", false);
}

#[test]
fn a_revocation_ends_a_partition_of_a_private_fabric() {
    a_revocation_undoes_what_the_key_signs_in_a_partition("revoke-private", true);
}

#[test]
fn a_backup_from_before_a_theft_undoes_what_the_thief_signed() {
    let Some((site, thief)) = Site::new("theft", true) else { return };
    thief.configure("approved");
    let node = thief.up("10.77.0.11");
    let machine = site.boot(11, 1, &thief).computer;
    thief.run(&["backup", "../before.backup"]);
    thief.configure("stolen");
    machine.wait_configured("stolen");
    stop(&node);

    let ann = site.computer("new", 2);
    ann.run(&["restore", "../before.backup"]);
    ann.run(&["key", "replace", "ann"]);
    ann.run(&["key", "revoke", "operator", "--yes"]);
    let _node = ann.up("10.77.0.11");
    machine.wait_configured("approved");
    ann.configure("afterwards");
    machine.wait_configured("afterwards");

    fs::remove_dir_all(thief.home().join("store")).unwrap();
    thief.refuses(&["restore", "--peer", "10.77.0.11"], "probably revoked");
}

#[test]
#[ignore = "soak: builds a release of its own"]
fn nodes_of_the_last_release_pass_on_a_revocation_and_serve_a_restore() {
    // The last release that knows no revocations.
    let build = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/build.sh");
    let built = testkit::parts::run(std::process::Command::new(build).arg("2c3bb0f")).stdout;
    let program = std::path::PathBuf::from(String::from_utf8(built).unwrap().trim());
    for private in [false, true] {
        let Some((site, ann)) = Site::new("mixed", private) else { return };
        let bob = site.computer("bob", 2);
        let node = ann.up("10.77.0.2");
        ann.add_operator(&bob, "bob");
        bob.run(&["restore", "--peer", "10.77.0.1"]);
        let bob = Computer { program: program.clone(), ..bob };
        let old = bob.up("10.77.0.1");
        bob.configure("approved");
        ann.wait_configured("approved");
        let revoked = ann.output(&["key", "revoke", "bob", "--yes"]);
        let messages = String::from_utf8_lossy(&revoked.stderr);
        assert!(
            revoked.status.success() && messages.contains("until you upgrade them (1 in all): bob"),
            "{messages}"
        );
        ann.configure("afterwards");
        bob.wait_configured("afterwards");
        stop(&node);

        // Only the old node is left to bring the revocation and the times.
        let new = site.computer("new", 3);
        new.run(&["restore", "--keys", "../ann/fabric/keys", "--peer", "10.77.0.2"]);
        assert_eq!(new.json(&["key", "ls"]), ann.json(&["key", "ls"]));
        assert_eq!(new.json(&["config", "log"]), ann.json(&["config", "log"]));

        // The old node obeys the key. The new one refuses that, and stays its peer.
        let node = new.up("10.77.0.2");
        new.wait_peers(1);
        bob.configure("stolen");
        for word in ["newer", "newest"] {
            new.configure(word);
        }
        bob.wait_configured("newest");
        assert!(
            list(&new.json(&["config", "log"])).iter().take(3).all(|entry| entry["operator"] == "operator")
        );
        for process in [&old, &node] {
            assert!(!fs::read_to_string(process.log_path()).unwrap().contains("banned"));
        }
    }
}
