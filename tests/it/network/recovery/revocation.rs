//! An operator key is revoked during a partition, while its holder signs on the other side.

use std::fs;

use fabric::id::Hash;
use fabric::store::{Store, StoreOptions};
use fabric::trust::{Head, KeyDir, SignedHead};
use operator::publish::{Publication, publish};
use serde_json::Value;

use super::{
    add_operator, boot, computer, configure, list, refuses, release, start, stop, up, wait_configured,
    wait_connected, wait_peers,
};
use testkit::link::put_version;
use testkit::operator::Operator;

/// Signs heads with the last generation, as no command does. The node of `thief` must not run.
fn sign_for_ever(thief: &Operator, heads: &[(&str, Option<Hash>)]) {
    let operator = KeyDir::new(thief.path("home/keys")).operator().unwrap();
    let sign = |&(name, target): &(&str, _)| {
        let head = Head { name: name.into(), generation: u64::MAX, target };
        SignedHead::sign(&operator, &head).unwrap().bytes().to_vec()
    };
    let publication = Publication { heads: heads.iter().map(sign).collect(), ..Publication::default() };
    let store = Store::open(&thief.path("home/store"), StoreOptions::default()).unwrap();
    publish(&store, operator.trust_root(), &publication).unwrap();
}

fn released(versions: &Value) -> Option<&str> {
    list(versions).iter().find(|version| version["released"] == true)?["version"].as_str()
}

fn a_revocation_undoes_what_the_key_signs_in_a_partition(
    name: &'static str,
    private: bool,
) -> anyhow::Result<()> {
    let Some((link, ann, ann_host)) = start(name, private)? else { return Ok(()) };
    let (bob, bob_host) = computer(&link, "bob", 2)?;
    let _node = up(&ann, &ann_host, "10.77.0.11")?;
    add_operator(&ann, &bob, "bob")?;
    bob.done("restore --peer 10.77.0.1")?;
    put_version(&bob.path("home"), "3").unwrap();
    let node = up(&bob, &bob_host, "10.77.0.1")?;
    configure(&bob, "approved")?;
    let (far, far_node) = boot(&link, 11, 2, &bob)?;
    wait_configured(&ann, "approved")?;
    wait_connected(&ann, 2)?;
    // The key has signed version 3, and the revocation approves it.
    release(&bob, "3")?;

    link.switch.split(&[bob_host.port(), far_node.host.port()]).unwrap();
    wait_connected(&ann, 0)?;
    let revoked = ann.done_json("key revoke bob --yes")?;
    assert!(list(&revoked["kept"]).contains(&"config".into()), "{revoked}");
    configure(&bob, "stolen")?;
    stop(&node);
    put_version(&bob.path("home"), "4").unwrap();
    let stolen = release(&bob, "4")?;
    let settings = bob.done_json("config log")?[0]["id"].as_str().unwrap().parse();
    let heads = [
        ("config", settings.ok()),
        ("image/test/x86_64", Some(stolen.0)),
        ("rollout/all", None),
        ("member/ann", None),
    ];
    sign_for_ever(&bob, &heads);
    let _node = up(&bob, &bob_host, "10.77.0.11")?;
    wait_configured(&far, "stolen")?;
    far.wait("image ls", |versions| released(versions) == Some("4"))?;

    link.switch.heal().unwrap();
    wait_configured(&far, "approved")?;
    far.wait("image ls", |versions| released(versions) == Some("1") && list(versions).len() == 3)?;
    bob.wait("key ls", |keys| list(keys).iter().any(|key| key["own"] == true && key["revoked"] == true))?;
    fs::write(bob.path("late.toml"), "").unwrap();
    refuses(&bob, "config set --yes late.toml", "is revoked")?;
    let log = ann.done_json("config log")?;
    assert_eq!((&log[0]["operator"], &log[0]["revoked"]), (&"bob".into(), &true.into()), "{log}");
    assert!(log[0]["signed_at"].is_string(), "{log}");

    configure(&ann, "afterwards")?;
    wait_configured(&far, "afterwards")?;
    // Only the revoked key has admitted the node of its holder, which started during the partition.
    wait_peers(&ann, 1)?;
    boot(&link, 12, 1, &ann)?;
    assert!(!fs::read_to_string(far_node.process.log_path()).unwrap().contains("peer-banned"));
    Ok(())
}

#[test]
fn a_revocation_ends_a_partition_of_a_default_fabric() -> anyhow::Result<()> {
    a_revocation_undoes_what_the_key_signs_in_a_partition("revoke-open", false)
}

#[test]
fn a_revocation_ends_a_partition_of_a_private_fabric() -> anyhow::Result<()> {
    a_revocation_undoes_what_the_key_signs_in_a_partition("revoke-private", true)
}

#[test]
fn a_backup_from_before_a_theft_undoes_what_the_thief_signed() -> anyhow::Result<()> {
    let Some((link, thief, thief_host)) = start("theft", true)? else { return Ok(()) };
    configure(&thief, "approved")?;
    let node = up(&thief, &thief_host, "10.77.0.11")?;
    let (machine, _) = boot(&link, 11, 1, &thief)?;
    thief.done("backup ../before.backup")?;
    configure(&thief, "stolen")?;
    wait_configured(&machine, "stolen")?;
    stop(&node);

    let (ann, ann_host) = computer(&link, "new", 2)?;
    ann.done("restore ../before.backup")?;
    ann.done("key replace ann")?;
    ann.done("key revoke operator --yes")?;
    let _node = up(&ann, &ann_host, "10.77.0.11")?;
    wait_configured(&machine, "approved")?;
    configure(&ann, "afterwards")?;
    wait_configured(&machine, "afterwards")?;

    fs::remove_dir_all(thief.path("home/store")).unwrap();
    refuses(&thief, "restore --peer 10.77.0.11", "probably revoked")
}
