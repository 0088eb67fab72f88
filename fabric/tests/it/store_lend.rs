//! Blobs in files outside of the store: lent files, and files moved out of the store.

use std::assert_matches;
use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use fabric::store::{Blob, Store, StoreError};
use nix::mount::{MsFlags, mount};

use crate::store_support::{blob, child, child_dir, files, finish, noise, open, own_mounts, run_bytes};

const MIB: usize = 1 << 20;

fn assert_serves(blob: &Blob, bytes: &[u8]) {
    assert!(blob.is_complete() && blob.is_lent() && blob.holds(0..bytes.len() as u64));
    let mut read = vec![0; bytes.len()];
    blob.file().read_exact_at(&mut read, 0).unwrap();
    assert!(read == bytes);
}

#[test]
fn a_lent_file_is_served_where_it_is_and_never_touched() {
    let dir = tempfile::tempdir().unwrap();
    let (bytes, index) = blob(1, 3 * MIB);
    let file = dir.path().join("movie");
    let home = dir.path().join("store");
    fs::write(&file, &bytes).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
    let inode = fs::metadata(&file).unwrap().ino();
    let untouched = || {
        let metadata = fs::metadata(&file).unwrap();
        (metadata.ino(), metadata.mode() & 0o777) == (inode, 0o640) && fs::read(&file).unwrap() == bytes
    };

    let store = open(&home);
    assert_eq!(store.lend_file(&file, &|_| ()).unwrap(), index.reference());
    assert_eq!(store.lend_file(&file, &|_| ()).unwrap(), index.reference());
    let lent = store.blob(&index.blob()).unwrap();
    assert_serves(&lent, &bytes);
    assert_eq!((lent.path(), store.blobs()[0].lent), (file.clone(), true));
    // Its index can be served although it is not on disk.
    assert_eq!(store.object(&index.object_id()).unwrap(), index.encode());
    assert_eq!(files(&home), [] as [PathBuf; 0]);
    assert!(store.verify(&|_| ()).unwrap().is_clean() && untouched());
    assert!(store.begin(index.clone()).unwrap().is_complete());
    assert!(store.forget(&index.blob()).unwrap() && untouched());
    assert!(store.object(&index.object_id()).is_none());

    // The next process does not know the blob.
    store.lend_file(&file, &|_| ()).unwrap();
    drop((store, lent));
    let store = open(&home);
    assert!(store.blobs().is_empty() && untouched());
    // After an import the store has its own copy.
    store.lend_file(&file, &|_| ()).unwrap();
    store.add_file(&file, &|_| ()).unwrap();
    let own = store.blob(&index.blob()).unwrap();
    assert!(!own.is_lent() && own.path().starts_with(&home) && untouched());
}

#[test]
fn a_lent_file_that_changes_is_no_longer_served() {
    let dir = tempfile::tempdir().unwrap();
    let (bytes, index) = blob(2, MIB);
    let file = dir.path().join("file");
    fs::write(&file, &bytes).unwrap();
    let store = open(&dir.path().join("store"));
    store.lend_file(&file, &|_| ()).unwrap();
    let lent = store.blob(&index.blob()).unwrap();
    let changed = fs::File::options().write(true).open(&file).unwrap();
    changed.write_all_at(b"other", index.entry(3).unwrap().offset).unwrap();
    let report = store.verify(&|_| ()).unwrap();
    assert_eq!((report.damaged[0].bad, report.damaged[0].lent), (1, true));
    assert!(report.damaged[0].to_string().contains("serve it again"), "{}", report.damaged[0]);
    assert!(!lent.is_complete() && !lent.have().has(3) && lent.have().has(2));
    assert!(lent.write_run(3, run_bytes(&bytes, &index, 3, 1)).is_err(), "a lent file must not be written");
    assert!(store.blob(&index.blob()).is_none());
    // It can be fetched into the store.
    store.begin(index.clone()).unwrap().write_run(0, &bytes).unwrap();
    assert!(store.blob(&index.blob()).unwrap().is_complete());
    assert_eq!(fs::read(&file).unwrap().len(), bytes.len());
}

#[test]
fn lending_completes_a_partial_blob_and_refuses_directories() {
    let dir = tempfile::tempdir().unwrap();
    let (bytes, index) = blob(3, MIB);
    let file = dir.path().join("file");
    fs::write(&file, &bytes).unwrap();
    let store = open(&dir.path().join("store"));
    let fetched = store.begin(index.clone()).unwrap();
    assert_eq!(store.lend_file(&file, &|_| ()).unwrap(), index.reference());
    assert!(fetched.is_complete() && !fetched.is_lent());
    let error = store.lend_file(dir.path(), &|_| ()).unwrap_err();
    assert_matches!(error, StoreError::NotAFile { .. });
    assert!(store.lend_file(&dir.path().join("none"), &|_| ()).is_err());
}

/// Fetches a blob, moves it to `to` and checks both.
fn move_out(store: &Store, seed: u64, to: &Path) -> u64 {
    let (bytes, index) = blob(seed, 2 * MIB);
    let fetched = store.begin(index.clone()).unwrap();
    fetched.write_run(0, run_bytes(&bytes, &index, 0, 3)).unwrap();
    let error = store.move_out(&index.blob(), to).unwrap_err();
    assert_matches!(error, StoreError::Incomplete { .. });
    fetched.write_run(3, run_bytes(&bytes, &index, 3, index.count() - 3)).unwrap();
    store.move_out(&index.blob(), to).unwrap();
    assert_eq!(fs::read(to).unwrap(), bytes);
    // The mode is that of a new file with the umask of this process.
    let plain = to.with_extension("plain");
    fs::write(&plain, b"").unwrap();
    assert_eq!(fs::metadata(to).unwrap().mode() & 0o777, fs::metadata(&plain).unwrap().mode() & 0o644);
    fs::remove_file(plain).unwrap();
    assert_eq!(fs::read_dir(to.parent().unwrap()).unwrap().count(), 1, "the directory has an extra file");
    assert_serves(&store.blob(&index.blob()).unwrap(), &bytes);
    assert_serves(&fetched, &bytes);
    assert_eq!(fetched.path(), to);
    assert_eq!(store.object(&index.object_id()).unwrap(), index.encode());
    assert_eq!(files(store.path()), [] as [PathBuf; 0]);
    fetched.file().metadata().unwrap().ino()
}

#[test]
fn a_moved_file_is_still_served() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir.path().join("store"));
    let to = dir.path().join("out/file");
    fs::create_dir(to.parent().unwrap()).unwrap();
    fs::write(&to, b"what was there before").unwrap();
    let inode = move_out(&store, 4, &to);
    assert_eq!(fs::metadata(&to).unwrap().ino(), inode, "the file was copied instead of moved");
    // The second time it is copied, because the first file no longer belongs to the store.
    let again = dir.path().join("again");
    store.move_out(&blob(4, 2 * MIB).1.blob(), &again).unwrap();
    assert!(to.exists() && fs::metadata(&again).unwrap().ino() != inode);
    drop(store);
    assert!(open(&dir.path().join("store")).blobs().is_empty());
}

#[test]
fn a_file_that_cannot_be_moved_stays() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir.path().join("store"));
    let id = store.add_bytes(&noise(5, MIB)).unwrap().blob;
    fs::create_dir_all(dir.path().join("full/of")).unwrap();
    for to in ["none/file", "full"] {
        assert!(store.move_out(&id, &dir.path().join(to)).is_err(), "{to}");
        let kept = store.blob(&id).unwrap();
        assert!(kept.is_complete() && !kept.is_lent() && kept.path().exists());
        assert_eq!(fs::metadata(kept.path()).unwrap().mode() & 0o777, 0o444);
    }
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
    drop(store);
    assert!(open(&dir.path().join("store")).blob(&id).unwrap().is_complete());
}

#[test]
fn a_file_is_moved_to_another_filesystem() {
    let dir = tempfile::tempdir().unwrap();
    let output = finish(child(own_mounts(), "store_lend::child_moves_to_a_tmpfs", dir.path()));
    assert!(output.contains("moved"), "the child did nothing: {output}");
}

#[test]
#[ignore = "child: a_file_is_moved_to_another_filesystem starts it in a mount namespace"]
fn child_moves_to_a_tmpfs() {
    let Some(dir) = child_dir() else { return };
    let home = dir.join("store");
    let out = dir.join("out");
    fs::create_dir(&out).unwrap();
    mount(Some("tmpfs"), &out, Some("tmpfs"), MsFlags::empty(), Some("size=8m")).unwrap();
    move_out(&open(&home), 6, &out.join("file"));
    println!("moved");
}
