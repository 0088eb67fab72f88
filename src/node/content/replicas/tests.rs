//! Runs the tasks `keeper` and `copies` of several machines, in paused time.

use std::collections::BTreeMap;

use anyhow::ensure;
use async_trait::async_trait;
use fabric::content::BlobRef;
use fabric::trust::{Arch, Release, RootFormat, RootMode};
use parking_lot::Mutex;

use super::*;
use crate::content::reporting::CopyReporter;
use crate::subjects::{Downloaded, KnownRelease, Offer, Shared};
use crate::tables::memory::{MemoryNode, MemorySwarm, becomes, stays};
use crate::transfer::copies::tests::{node, root};

/// The size of each root, and the memory of a machine that has room for it.
const ROOT_MIB: u64 = 100;
const ROOM_MIB: u64 = 1024;
/// How long the download of a root takes.
const DOWNLOAD: Duration = Duration::from_secs(60);

fn release(name: &str) -> Shared<KnownRelease> {
    let Root { blob, releases, .. } = root(name, ROOT_MIB);
    let release = Release {
        name: name.to_owned(),
        version: "1".to_owned(),
        generation: 1,
        arch: Arch::X86_64,
        kernel: root("kernel", 1).blob,
        kernel_version: "6".to_owned(),
        first_stage: root("first stage", 1).blob,
        root: blob,
        root_format: RootFormat::Squashfs,
        loaders: Vec::new(),
        cmdline: String::new(),
        root_mode: RootMode::Overlay,
        memory_needed_mib: 0,
    };
    Shared::new(KnownRelease { id: releases[0], release })
}

/// The numbers of the machines that have all of the root `rare`, which none of them runs.
type Holders = BTreeSet<u8>;

/// A store that knows only that root.
struct MemoryStore {
    number: u8,
    holders: Arc<Writer<Holders>>,
    free_mib: Mutex<u64>,
    /// How many downloads are still to fail.
    failures: Mutex<u32>,
}

#[async_trait]
impl RootStore for MemoryStore {
    fn amount(&self, blob: BlobId) -> Amount {
        let is_here = blob == root("rare", ROOT_MIB).blob.blob && self.holders.get().contains(&self.number);
        if is_here { Amount::Whole } else { Amount::Nothing }
    }

    fn held_bytes(&self, blob: BlobId) -> u64 {
        if self.amount(blob) == Amount::Whole { ROOT_MIB << 20 } else { 0 }
    }

    fn free_bytes(&self) -> anyhow::Result<u64> {
        Ok(*self.free_mib.lock() << 20)
    }

    async fn download(&self, _: &BlobRef) -> anyhow::Result<()> {
        sleep(DOWNLOAD).await;
        let mut failures = self.failures.lock();
        let fails = *failures > 0;
        *failures = failures.saturating_sub(1);
        ensure!(!fails, "the source has stalled");
        self.holders.modify(|holders| holders.insert(self.number));
        Ok(())
    }

    async fn delete(&self, root: &BlobRef) -> anyhow::Result<()> {
        self.forget(root.blob).await
    }

    async fn forget(&self, _: BlobId) -> anyhow::Result<()> {
        self.holders.modify(|holders| holders.remove(&self.number));
        Ok(())
    }
}

struct Machine {
    node: MemoryNode,
    store: Arc<MemoryStore>,
}

/// Machines that run the image `own`, while `rare` is in use too.
struct Site {
    swarm: MemorySwarm,
    holders: Arc<Writer<Holders>>,
}

impl Site {
    /// Returns a site whose machines with these numbers will start with the root.
    fn new(holders: &[u8]) -> Self {
        let site = Self { swarm: MemorySwarm::new(), holders: Arc::default() };
        site.holders.set(holders.iter().copied().collect());
        site
    }

    fn start(&self, number: u8) -> Machine {
        let mut node = self.swarm.join(node(number, 0));
        let store = Arc::new(MemoryStore {
            number,
            holders: Arc::clone(&self.holders),
            free_mib: Mutex::new(ROOM_MIB),
            failures: Mutex::new(0),
        });
        let rare = release("rare");
        let in_use = fixed(BTreeMap::from([(rare.id, rare)]));
        let own = fixed(Some(release("own")));
        let replicas = Writer::default();
        let reporter = CopyReporter {
            options: Arc::clone(&node.options),
            store: store.clone(),
            release: own.clone(),
            in_use: in_use.clone(),
            nodes: node.nodes.clone(),
            downloaded: fixed(Downloaded::Root),
            phase: Writer::default().reader(),
            share: fixed(None),
            staged: fixed(None),
            replicas: replicas.reader(),
            step: Writer::default().reader(),
            fitness: Writer::default().reader(),
            holders: node.topics.get(),
            offer: Writer::default(),
            reports: Writer::default(),
        };
        node.spawn(ReplicaKeeper {
            options: Arc::clone(&node.options),
            store: store.clone(),
            releases: Releases { own, held: in_use.clone() },
            in_use,
            reports: reporter.reports.reader(),
            nodes: node.nodes.clone(),
            staged: fixed(None),
            replicas,
            unfinished: BTreeSet::new(),
        });
        node.announce(reporter.offer.reader(), |offer: &Offer, info| {
            info.release = offer.release;
            info.spare_mib = offer.room_mib;
        });
        node.spawn(reporter);
        Machine { node, store }
    }
}

/// Returns a subject that never changes.
fn fixed<T>(value: T) -> Reader<T> {
    tokio::sync::watch::channel(value).1.into()
}

fn are(expected: &[u8]) -> impl Fn(&Holders) -> bool {
    move |holders| holders.iter().eq(expected)
}

#[tokio::test(start_paused = true)]
async fn keepers_without_room_delete_their_copies_only_when_two_new_keepers_have_the_root() {
    let site = Site::new(&[1, 2]);
    let holders = site.holders.reader();
    let old = [1, 2].map(|number| site.start(number));
    assert!(stays(&holders, 60, are(&[1, 2])).await);
    for machine in &old {
        *machine.store.free_mib.lock() = 0;
    }

    let _first = site.start(3);
    assert!(becomes(&holders, 120, |holders| *holders != [1, 2].into()).await);
    assert!(stays(&holders, 600, are(&[1, 2, 3])).await, "{:?}", holders.get());

    let _second = site.start(4);
    assert!(becomes(&holders, 120, |holders| *holders != [1, 2, 3].into()).await);
    assert!(Holders::from([3, 4]).is_subset(&holders.get()), "{:?}", holders.get());
    assert!(becomes(&holders, 10, are(&[3, 4])).await);
    assert!(stays(&holders, 600, are(&[3, 4])).await);
}

#[tokio::test(start_paused = true)]
async fn a_machine_takes_over_only_when_a_keeper_dies_and_repeats_a_failed_download() {
    let site = Site::new(&[1, 2]);
    let holders = site.holders.reader();
    let [dying, _other] = [1, 2].map(|number| site.start(number));
    assert!(stays(&holders, 60, are(&[1, 2])).await);
    let spare = site.start(3);
    assert!(stays(&holders, 600, are(&[1, 2])).await);
    assert_eq!(site.swarm.writes(), 2, "each keeper reports its copy once");

    *spare.store.failures.lock() = 1;
    dying.node.stop().await;
    let limit = 2 * DOWNLOAD + 2 * RETRY;
    assert!(becomes(&holders, limit.as_secs(), |holders| holders.contains(&3)).await);
    assert_eq!(*spare.store.failures.lock(), 0);
}
