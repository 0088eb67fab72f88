//! A full filesystem: the error names the missing space, no verified chunk is lost, and writing continues once there is
//! space.
//!
//! Runs on a small tmpfs in a mount namespace of a child process.

use std::assert_matches;
use std::fs;
use std::io::Write;

use fabric::store::{Store, StoreError, StoreOptions, WriteError};
use nix::mount::{MsFlags, mount};

use crate::store_support::{
    assert_claims_hold, blob, child, child_dir, finish, noise, open, own_mounts, run_bytes,
};

const MIB: usize = 1 << 20;

#[test]
fn a_full_filesystem_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let output = finish(child(own_mounts(), "store_full::child_fills_a_tmpfs", dir.path()));
    assert!(output.contains("tmpfs was full"), "the child did nothing: {output}");
}

#[test]
#[ignore = "child: a_full_filesystem_loses_nothing starts it in a mount namespace"]
fn child_fills_a_tmpfs() {
    let Some(dir) = child_dir() else { return };
    mount(Some("tmpfs"), &dir, Some("tmpfs"), MsFlags::empty(), Some("size=4m")).unwrap();
    let (big_bytes, big) = blob(50, 6 * MIB);
    // A machine that needs a part of a blob does not need space for all of it.
    let store = Store::open(&dir, StoreOptions { whole: false, ..StoreOptions::default() }).unwrap();
    store.begin(big.clone()).unwrap().write_run(0, run_bytes(&big_bytes, &big, 0, 1)).unwrap();
    store.forget(&big.blob()).unwrap();
    drop(store);
    let store = open(&dir);

    // A blob that does not fit is refused before any of it is written.
    let refused = [
        store.begin(big.clone()).unwrap_err(),
        store.add_file(source(&big_bytes).path(), &|_| ()).unwrap_err(),
    ];
    for error in refused {
        assert_matches!(error, StoreError::Full { needed, available, .. } if needed == big.size() && available < 4 << 20);
    }
    assert!(store.blob(&big.blob()).is_none());

    // Another program fills the filesystem while a blob is written.
    let (bytes, index) = blob(51, 3 * MIB);
    let partial = store.begin(index.clone()).unwrap();
    partial.write_run(0, run_bytes(&bytes, &index, 0, 10)).unwrap();
    let filler = dir.join("filler");
    let mut file = fs::File::create(&filler).unwrap();
    while file.write(&[1; 4096]).is_ok() {}
    let error = partial.write_run(10, run_bytes(&bytes, &index, 10, 20)).unwrap_err();
    assert_matches!(&error, WriteError::Store(error) if error.is_full());
    assert!(error.to_string().contains("not enough space"), "{error}");
    let object = noise(52, 5000);
    assert!(store.put_object(&object).unwrap_err().is_full());
    assert!(store.add_bytes(&noise(53, 100_000)).unwrap_err().is_full());
    assert!(store.space().unwrap().available < 4096);
    assert!(partial.have().count() >= 10);
    assert_claims_hold(&partial, &bytes);
    println!("tmpfs was full");

    // The next process loses nothing either.
    let held = partial.have().count();
    drop((store, partial));
    drop(file);
    fs::remove_file(&filler).unwrap();
    let store = open(&dir);
    let partial = store.begin(index).unwrap();
    assert_eq!(partial.have().count(), held);
    partial.write_run(0, &bytes).unwrap();
    assert!(partial.is_complete());
    assert_claims_hold(&partial, &bytes);
}

#[test]
fn a_store_on_a_full_filesystem_opens_and_accepts_what_it_has() {
    let dir = tempfile::tempdir().unwrap();
    let output = finish(child(own_mounts(), "store_full::child_repeats_its_writes", dir.path()));
    assert!(output.contains("tmpfs was full"), "the child did nothing: {output}");
}

#[test]
#[ignore = "child: a_store_on_a_full_filesystem_opens_and_accepts_what_it_has starts it in a mount namespace"]
fn child_repeats_its_writes() {
    let Some(dir) = child_dir() else { return };
    mount(Some("tmpfs"), &dir, Some("tmpfs"), MsFlags::empty(), Some("size=1m")).unwrap();
    let write_all = |store: &Store| {
        let object = store.put_object(b"a release").unwrap();
        store.set_head("release", &object).unwrap();
        store.keep_signed_heads(&["a signed head".into()]).unwrap();
        object
    };
    let store = open(&dir);
    let object = write_all(&store);
    let other = store.put_object(b"another release").unwrap();
    drop(store);
    // Another program takes the block of the process id as soon as it is free.
    fs::write(dir.join("lock"), "").unwrap();
    let mut filler = fs::File::create(dir.join("filler")).unwrap();
    while filler.write(&[1; 4096]).is_ok() {}

    let store = open(&dir);
    write_all(&store);
    assert!(store.set_head("release", &other).unwrap_err().is_full());
    assert_eq!(store.head("release").unwrap(), Some(object));
    println!("tmpfs was full");
}

/// Creates a file outside of the tmpfs.
fn source(bytes: &[u8]) -> tempfile::NamedTempFile {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(bytes).unwrap();
    file
}
