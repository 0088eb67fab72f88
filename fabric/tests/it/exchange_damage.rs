//! Honest nodes whose copies are damaged.

use std::fs::{File, Permissions};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::time::{Duration, Instant};

use fabric::exchange::Priority;
use fabric::store::Blob;

use crate::exchange_support::{Switch, arrives, connect, noise};

fn damage(blob: &Blob, chunks: impl Iterator<Item = u32>) {
    std::fs::set_permissions(blob.path(), Permissions::from_mode(0o644)).unwrap();
    let file = File::options().write(true).open(blob.path()).unwrap();
    for chunk in chunks {
        file.write_all_at(b"damage", blob.index().entry(chunk).unwrap().offset).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_damaged_holders_supply_a_newcomer_and_repair_each_other() {
    let switch = Switch::default();
    let bytes = noise(70, 2 << 20);
    let one = switch.node("one").await;
    let two = switch.node("two").await;
    let id = one.seed(&bytes).await;
    two.seed(&bytes).await;
    // No chunk is intact on both, so the newcomer meets the damage whomever it asks.
    let mut checks = Vec::new();
    for (first, holder) in [(0, &one), (1, &two)] {
        let blob = holder.store.blob(&id).unwrap();
        damage(&blob, (first..blob.index().count()).step_by(2));
        let mut found = holder.store.subscribe_damage();
        checks.push(tokio::spawn(async move {
            found.changed().await.unwrap();
            blob.verify().unwrap();
        }));
    }
    let newcomer = switch.node("newcomer").await;
    connect(&[&one, &two, &newcomer]).await;
    arrives(&newcomer.fetch(&one, &id, Priority::Root).await, &bytes).await;
    assert!(newcomer.handle.report().await.unwrap().bans.is_empty());
    switch.unplug(&newcomer, &[&one, &two]).await;

    for check in checks {
        check.await.unwrap();
    }
    for holder in [&one, &two] {
        let blob = holder.store.blob(&id).unwrap();
        assert!(!blob.is_complete());
        assert_eq!(blob.take_dropped(), blob.damaged().unwrap().count());
        arrives(&holder.fetch(holder, &id, Priority::Boot).await, &bytes).await;
        assert_eq!(blob.damaged(), None);
    }
}

#[tokio::test]
async fn the_checks_that_others_cause_are_bounded() {
    let node = Switch::default().node("node").await;
    let blob = node.store.blob(&node.seed(&noise(71, 300_000)).await).unwrap();
    let now = Instant::now();
    assert_eq!((0..1000).filter(|_| blob.admits_check(now)).count(), 64);
    assert!(blob.admits_check(now + Duration::from_secs(1)));
}
