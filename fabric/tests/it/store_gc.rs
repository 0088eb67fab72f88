//! Pins and garbage collection.

use std::assert_matches;
use std::fs;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};

use fabric::codec;
use fabric::content::BlobRef;
use fabric::id::{BlobId, Hash, ObjectId};
use fabric::store::{Item, Pin, REMOVED, Root, Store, StoreError, StoreOptions};
use fabric::trust::{Operator, OperatorKey, RootKey, Signed, Statement, TrustError};

use crate::store_support::{assert_claims_hold, blob, fast, naming, noise, open_fast, run_bytes};

const MIB: usize = 1 << 20;

fn pin(name: &str, item: Item) -> Pin {
    Pin { name: name.into(), item, reason: String::new() }
}

/// Adds blobs from these seeds and an object that names them.
fn image(store: &Store, label: &str, seeds: &[u64]) -> ObjectId {
    let blobs: Vec<_> = seeds.iter().map(|&seed| store.add_bytes(&noise(seed, 100_000)).unwrap()).collect();
    store.put_object(&naming(label, &blobs)).unwrap()
}

fn id(seed: u64) -> BlobId {
    blob(seed, 100_000).1.blob()
}

fn blobs(store: &Store) -> Vec<BlobId> {
    store.blobs().iter().map(|info| info.reference.blob).collect()
}

fn sorted<const N: usize>(seeds: [u64; N]) -> Vec<BlobId> {
    let mut ids = seeds.map(id).to_vec();
    ids.sort_unstable();
    ids
}

#[test]
fn heads_and_pins_keep_items_and_the_report_names_them() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_fast(dir.path());
    let one = image(&store, "one", &[1, 2]);
    let two = image(&store, "two", &[2, 3]);
    let old = image(&store, "old", &[4]);
    image(&store, "nobody's", &[5]);
    store.add_bytes(&noise(6, 100_000)).unwrap();
    store.set_head("release.one", &one).unwrap();
    store.pin(&Pin { reason: "for the audit".into(), ..pin("audit", Item::Object(two)) }).unwrap();
    store.pin(&pin("six", Item::Blob(id(6)))).unwrap();
    store.set_head(&format!("{REMOVED}old"), &old).unwrap();
    drop(store);

    let store = open_fast(dir.path());
    let plan = store.garbage().unwrap();
    assert_eq!(blobs(&store).len(), 6, "a plan changes nothing");
    assert_eq!(store.gc().unwrap(), plan);
    assert_eq!(blobs(&store), sorted([1, 2, 3, 6]));
    let why = |item| &plan.kept.iter().find(|kept| kept.item == item).unwrap().why;
    let head = Root::Head("release.one".into());
    let audit = Root::Pin("audit".into());
    assert_eq!(why(Item::Blob(id(1))), std::slice::from_ref(&head));
    assert_eq!(why(Item::Blob(id(2))), &[head, audit.clone()]);
    assert_eq!(why(Item::Object(blob(3, 100_000).1.object_id())), &[audit]);
    assert!(store.object(&old).is_some(), "the object of a removed image must stay");
    assert!(plan.freed_blobs().eq(sorted([4, 5])), "{:?}", plan.freed);
    // Two blobs, their indexes, and the object that named one of them.
    assert_eq!(plan.freed.len(), 5);
    assert!(plan.freed_bytes > 200_000 && plan.kept_bytes > 400_000);
    assert!(store.verify(&|_| ()).unwrap().is_clean());
    // The second time there is no garbage.
    assert_eq!((store.gc().unwrap().freed, store.garbage().unwrap().kept_bytes), (vec![], plan.kept_bytes));

    assert!(store.unpin("audit").unwrap() && !store.unpin("audit").unwrap());
    assert!(store.remove_head("release.one").unwrap());
    store.gc().unwrap();
    assert_eq!(blobs(&store), sorted([6]));
    assert_eq!(store.pins().unwrap(), [pin("six", Item::Blob(id(6)))]);
}

#[test]
fn recently_added_items_are_kept_until_something_names_them() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_fast(dir.path());
    let one = image(&store, "one", &[1]);
    let (bytes, index) = blob(2, MIB);
    store.put_object(&index.encode()).unwrap();
    let fetched = store.begin(index.clone()).unwrap();
    fetched.write_run(0, run_bytes(&bytes, &index, 0, 3)).unwrap();
    assert_eq!(store.gc().unwrap().freed, []);
    // Once a head has referred to the item, it is no longer protected as recently added.
    store.set_head("one", &one).unwrap();
    store.set_head("one", &image(&store, "two", &[3])).unwrap();
    let report = store.gc().unwrap();
    assert!(report.freed_blobs().eq([id(1)]), "{report:?}");
    let two = store.put_object(&naming("fetched", &[index.reference()])).unwrap();
    store.pin(&pin("fetched", Item::Object(two))).unwrap();
    store.unpin("fetched").unwrap();
    // Nothing names the blob, but it is being fetched.
    let report = store.gc().unwrap();
    let why = &report.kept.iter().find(|kept| kept.item == Item::Blob(index.blob())).unwrap().why;
    assert_eq!(why, &[Root::Fetched]);
    assert!(store.object(&index.object_id()).is_some() && store.object(&two).is_none());
    fetched.write_run(3, run_bytes(&bytes, &index, 3, 1)).unwrap();
    assert_claims_hold(&fetched, &bytes);
    drop(fetched);
    assert!(store.gc().unwrap().freed_blobs().eq([index.blob()]));
    assert_eq!(fs::read_dir(dir.path().join("partial")).unwrap().count(), 0);
}

#[test]
fn collecting_single_objects_spares_those_in_use_and_all_other_garbage() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_fast(dir.path());
    let [old, other, named] = ["old", "other", "named"].map(|name| {
        let object = store.put_object(&naming(name, &[])).unwrap();
        store.set_head("one", &object).unwrap();
        object
    });
    store.gc_objects(&[old, named]).unwrap();
    assert_eq!([old, other, named].map(|id| store.object(&id).is_some()), [false, true, true]);
}

#[test]
fn a_collected_blob_stays_readable_through_its_open_file() {
    let dir = tempfile::tempdir().unwrap();
    open_fast(dir.path()).add_bytes(&noise(1, MIB)).unwrap();
    let store = open_fast(dir.path());
    let (bytes, index) = blob(1, MIB);
    let serving = store.blob(&index.blob()).unwrap();
    assert!(store.gc().unwrap().freed_blobs().eq([index.blob()]));
    assert!(serving.is_forgotten() && store.blob(&index.blob()).is_none() && !serving.path().exists());
    let mut read = vec![0; bytes.len()];
    serving.file().read_exact_at(&mut read, 0).unwrap();
    assert!(read == bytes);
}

#[test]
fn files_without_an_index_are_garbage_unless_something_names_them() {
    let dir = tempfile::tempdir().unwrap();
    let image = {
        let store = open_fast(dir.path());
        let image = image(&store, "image", &[1, 2]);
        store.set_head("image", &image).unwrap();
        store.add_bytes(&noise(3, 100_000)).unwrap();
        image
    };
    for seed in [1, 3] {
        fs::remove_file(dir.path().join("indexes").join(id(seed).to_string())).unwrap();
    }
    fs::write(dir.path().join("partial").join(format!("{}.have", id(4))), b"left over").unwrap();
    let store = open_fast(dir.path());
    let freed: Vec<_> = store.gc().unwrap().freed_blobs().collect();
    assert_eq!(freed, sorted([3, 4]));
    assert!(dir.path().join("blobs").join(id(1).to_string()).exists(), "the image names it");
    assert!(store.begin(blob(1, 100_000).1).unwrap().is_complete());
    assert_eq!(store.head("image").unwrap(), Some(image));
}

#[test]
fn nothing_is_removed_while_a_root_cannot_be_read() {
    let dir = tempfile::tempdir().unwrap();
    let strange = {
        let store = open_fast(dir.path());
        image(&store, "nobody's", &[1]);
        store.put_object(b"an object of a later version").unwrap()
    };
    let store = open_fast(dir.path());
    let absent = ObjectId(Hash::of(b"absent"));
    for (object, why) in [(absent, "is not in the store"), (strange, "cannot read which blobs")] {
        store.set_head("release", &object).unwrap();
        for error in [store.gc().unwrap_err(), store.garbage().unwrap_err()] {
            assert_matches!(error, StoreError::CannotCollect { .. });
            let source = std::error::Error::source(&error).unwrap().to_string();
            assert!(
                error.to_string().contains("head `release`") && source.contains(why),
                "{error}: {source}"
            );
        }
        let error = store.pin(&pin("p", Item::Object(object))).unwrap_err();
        assert_matches!(error, StoreError::NotHere { .. } | StoreError::Unreadable { .. });
    }
    assert_eq!(blobs(&store), sorted([1]));
    store.remove_head("release").unwrap();
    store.gc().unwrap();
    assert_eq!((blobs(&store), store.objects().unwrap()), (vec![], vec![]));
}

/// A statement that only a later version of the program knows.
struct Later(BlobRef);

impl Statement for Later {
    const KIND: u8 = 200;
    const NAME: &'static str = "statement of a later version";
    const FORMAT: u8 = 9;
    const MAX_PAYLOAD: usize = 1024;

    fn to_payload(&self) -> Result<Vec<u8>, TrustError> {
        Ok(codec::encode(Self::NAME, &(vec![self.0], "what only later versions can read")).unwrap())
    }

    fn from_payload(_: u8, _: &[u8]) -> Result<Self, TrustError> {
        Err(TrustError::Malformed { what: Self::NAME })
    }
}

#[test]
fn statements_of_later_versions_keep_the_blobs_that_they_name() {
    let dir = tempfile::tempdir().unwrap();
    let open = || Store::open(dir.path(), StoreOptions { durable: false, ..Default::default() }).unwrap();
    {
        let store = open();
        let root = RootKey::generate().unwrap();
        let key = OperatorKey::generate().unwrap();
        let operator = Operator::new(key.clone(), root.grant(key.public(), "ann").unwrap()).unwrap();
        let [named, _garbage] = [1, 2].map(|seed| store.add_bytes(&noise(seed, 100_000)).unwrap());
        let statement = Signed::sign(&operator, &Later(named)).unwrap();
        let unsigned = store.put_object(b"an unsigned object of a later version").unwrap();
        store.set_head("later", &store.put_object(statement.bytes()).unwrap()).unwrap();
        store.set_head("unsigned", &unsigned).unwrap();
    }
    let store = open();
    assert!(store.gc().unwrap().freed_blobs().eq([id(2)]));
    assert_eq!((blobs(&store), store.objects().unwrap().len()), (vec![id(1)], 3));
}

#[test]
fn pins_are_checked_listed_and_persistent() {
    let dir = tempfile::tempdir().unwrap();
    let [one, two] = [1, 2].map(|seed| Item::Blob(id(seed)));
    let kept = Pin { reason: "Käthe’s exam, until May".into(), ..pin("exam", one) };
    {
        let store = open_fast(dir.path());
        store.add_bytes(&noise(1, 100_000)).unwrap();
        store.pin(&pin("exam", one)).unwrap();
        store.pin(&kept).unwrap();
        assert_matches!(store.pin(&pin("exam", two)), Err(StoreError::PinExists { item, .. }) if item == one);
        assert_matches!(store.pin(&pin("two", two)), Err(StoreError::NotHere { .. }));
        assert_matches!(store.pin(&pin("../two", one)), Err(StoreError::Name { what: "pin", .. }));
        for reason in ["two\nlines".to_owned(), "long".repeat(51)] {
            let error = store.pin(&Pin { reason, ..pin("two", one) }).unwrap_err();
            assert_matches!(error, StoreError::Reason { .. });
        }
        // An index names its blob.
        let index = store.add_bytes(&noise(3, 100_000)).unwrap().index;
        store.pin(&pin("index", Item::Object(index))).unwrap();
    }
    let store = Store::open(dir.path(), fast()).unwrap();
    assert_eq!(store.pins().unwrap()[0], kept);
    assert_eq!(store.gc().unwrap().freed, []);
    fs::write(dir.path().join("pins/exam"), "blob of clay\n").unwrap();
    let error = store.gc().unwrap_err();
    assert_matches!(&error, StoreError::Damaged { path, .. } if path.ends_with("pins/exam"));
    assert!(store.unpin("exam").unwrap());
    assert!(store.gc().unwrap().freed_blobs().eq([id(1)]));
    // The store of a version without pins.
    drop(store);
    fs::remove_dir_all(dir.path().join("pins")).unwrap();
    assert_eq!(Store::open_reader(dir.path(), fast()).unwrap().pins().unwrap(), []);
}

#[test]
fn objects_that_are_collected_during_a_check_are_not_reported_as_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_fast(dir.path());
    for seed in 0..500 {
        store.put_object(&noise(seed, 10_000)).unwrap();
    }
    drop(store);
    let writer = open_fast(dir.path());
    let reader = Store::open_reader(dir.path(), fast()).unwrap();
    let collected = AtomicBool::new(false);
    let report = std::thread::scope(|scope| {
        for store in [&writer, &reader] {
            scope.spawn(|| {
                while !collected.load(Ordering::Relaxed) {
                    assert_eq!(store.verify(&|_| ()).unwrap().damaged_objects, []);
                }
            });
        }
        let report = writer.gc();
        collected.store(true, Ordering::Relaxed);
        report
    });
    assert_eq!(report.unwrap().freed.len(), 500);
}
