//! The two steps of an installation by the first stage: interruptions, and disks that fail.

use std::assert_matches;

use super::*;
use crate::disk::Prepared;
use crate::disk::probe::{MARK, MARK_AT};
use crate::disk::step::{Sizes, Step};

/// A disk that is prepared and filled, with its filesystems mounted as in the first stage.
struct Filled {
    // Dropped first: the disk is busy while they are mounted.
    root: Mounted,
    _store: Mounted,
    disk: Loop,
    fixture: Fixture,
    prepared: Prepared,
    finish: Step,
}

fn prepare(request: &Request, answer: &Path, root: u64) -> Step {
    Step::Prepare {
        disk: request.disk.clone(),
        wipe: request.wipe,
        sizes: Sizes { boot: 4 << 20, blobs: 4 << 20, root: Some(root) },
        loader: request.loader.clone(),
        answer: answer.into(),
    }
}

fn part(disk: &Loop, number: u32) -> String {
    format!("{}p{number}", disk.node())
}

fn prepared(answer: &Path) -> Prepared {
    serde_json::from_slice(&fs::read(answer).unwrap()).unwrap()
}

impl Filled {
    fn new() -> Option<Self> {
        Loop::with(1024, &["--partscan"]).map(Self::on)
    }

    fn on(disk: Loop) -> Self {
        Self::of(disk, Fixture::new())
    }

    fn of(disk: Loop, fixture: Fixture) -> Self {
        let request = fixture.request(&disk.path);
        let answer = fixture.directory.path().join("answer");
        prepare(&request, &answer, 1 << 20).run(&quiet).unwrap();
        let prepared = prepared(&answer);
        let store = Mounted::writable(&part(&disk, 3));
        let root = Mounted::writable(&part(&disk, 4));
        for name in ["blobs", "indexes"] {
            run("cp", &["-r", request.store.join(name).to_str().unwrap(), store.0.path().to_str().unwrap()]);
        }
        fs::write(root.0.path().join("program"), "x").unwrap();
        let finish = Step::Finish {
            prepared: Box::new(prepared.clone()),
            image: request.image.clone(),
            line: request.line.clone(),
            loader: request.loader.clone(),
            store: store.0.path().into(),
            root: Some(root.0.path().into()),
        };
        Self { root, _store: store, disk, fixture, prepared, finish }
    }

    fn installed(&self) -> Option<Installed> {
        installed(&self.disk.node().parse().unwrap(), &self.fixture.release, &[]).unwrap()
    }

    /// Writes to the disk below its filesystems.
    fn write(&self, bytes: &[u8], at: u64) {
        let file = fs::File::options().write(true).open(&self.disk.path).unwrap();
        file.write_all_at(bytes, at).unwrap();
        file.sync_all().unwrap();
    }
}

#[test]
fn a_disk_is_filled_between_two_steps_and_bootable_after_the_second() {
    let Some(disk) = Loop::with(1024, &["--partscan"]) else { return };
    let fixture = Fixture::new();
    let request = fixture.request(&disk.path);
    let answer = fixture.directory.path().join("answer");
    let error = prepare(&request, &answer, 2 << 30).run(&quiet).unwrap_err();
    assert!(error.is::<TooSmall>() && disk.is_zero(), "{error}");

    // After a power cut between the steps the disk is not bootable, and may be prepared again.
    prepare(&request, &answer, 1 << 20).run(&quiet).unwrap();
    let name: DiskName = request.disk.parse().unwrap();
    assert_eq!(installed(&name, &fixture.release, &[]).unwrap(), None);
    let mut head = vec![0; 1 << 10];
    disk.file.as_file().read_exact_at(&mut head, 0).unwrap();
    assert!(head.iter().all(|byte| *byte == 0), "no table yet");
    let first = prepared(&answer);

    let filled = Filled::on(disk);
    let Filled { disk, prepared, finish, .. } = &filled;
    assert_ne!(first.store(), prepared.store(), "the filesystems are new");
    for (number, uuid) in [(3, prepared.store()), (4, prepared.root().unwrap())] {
        let found = ext(&fs::File::open(part(disk, number)).unwrap()).unwrap().unwrap();
        assert_eq!(found.uuid, uuid);
    }
    finish.run(&quiet).unwrap();
    let done = filled.installed().unwrap();
    assert_eq!((done.root.as_deref(), done.store.as_str()), (prepared.root(), prepared.store()));
    assert!(run("sfdisk", &["--verify", disk.node()]).contains("No errors"));
    let tag = ["--probe", "--match-tag", "PART_ENTRY_NAME", "--output", "value", &part(disk, 3)];
    assert_eq!(run("blkid", &tag).trim(), "bootfabric store", "the kernel's partitions match the table");
}

/// A killed process cannot report what it has done.
#[test]
fn the_second_step_continues_wherever_another_was_killed() {
    let Some(filled) = Filled::new() else { return };
    let finish = &filled.finish;
    finish.run(&quiet).unwrap();
    let done = filled.installed();
    assert!(done.is_some());
    // Killed after its last write: nothing is left to do.
    finish.run(&|step| panic!("{step}")).unwrap();
    // Killed before its last write: the disk must not be bootable while the next process rewrites the loader.
    filled.write(MARK, MARK_AT);
    let loader = |step: &str| {
        if step == "boot loader" {
            assert_eq!(filled.installed(), None);
        }
    };
    finish.run(&loader).unwrap();
    assert_eq!(filled.installed(), done);
    // Another program has changed the partition table.
    filled.write(&[0; 512], 512);
    let error = finish.run(&quiet).unwrap_err();
    assert_matches!(error.downcast_ref(), Some(DiskError::Changed(_)), "{error}");
}

/// With permission to erase the disk, two slots replace the one root, even after a power cut in between.
#[test]
fn another_release_replaces_the_root_and_keeps_the_store() {
    let Some(disk) = Loop::with(1024, &["--partscan"]) else { return };
    let old = Fixture::new();
    fs::remove_file(old.directory.path().join("grub").join(crate::disk::loader::SELECT)).unwrap();
    let filled = Filled::of(disk, old);
    filled.finish.run(&quiet).unwrap();
    let Filled { root, _store: store, disk, prepared: first, .. } = filled;
    let fixture = Fixture::new();
    fs::write(store.0.path().join(crate::disk::KEY_FILE), "the node's").unwrap();
    drop((root, store));
    let mut request = fixture.request(&disk.path);
    let answer = fixture.directory.path().join("answer");
    let refused = prepare(&request, &answer, 1 << 20).run(&quiet).unwrap_err();
    assert_matches!(refused.downcast_ref(), Some(DiskError::NotEmpty { .. }), "{refused}");
    let release = format!("holds an installation of the release {}", &fixture.release[..16]);
    assert!(refused.to_string().contains(&release), "{refused}");
    for wipe in [true, false] {
        request.wipe = wipe;
        prepare(&request, &answer, 1 << 20).run(&quiet).unwrap();
        let second = prepared(&answer);
        assert!(second.store() == first.store() && second.root() != first.root());
        assert!(first.layout.pair.is_none() && second.layout.pair.is_some());
        assert_eq!(installed(&request.disk.parse().unwrap(), &fixture.release, &[]).unwrap(), None);
        let store = Mounted::new(&part(&disk, 3));
        assert_eq!(fs::read(store.0.path().join(crate::disk::KEY_FILE)).unwrap(), b"the node's");
    }
    // A root that has no room there needs another layout.
    request.wipe = true;
    prepare(&request, &answer, 500 << 20).run(&quiet).unwrap_err();
}

#[test]
fn a_disk_with_a_damaged_filesystem_is_not_made_bootable() {
    let Some(filled) = Filled::new() else { return };
    let device = part(&filled.disk, 4).replace("/dev/", "");
    fs::write(Path::new("/sys/fs/ext4").join(device).join("trigger_fs_error"), "test").unwrap();
    for _ in 0..2 {
        let error = filled.finish.run(&quiet).unwrap_err();
        assert!(error.to_string().contains("was damaged while it was filled"), "{error}");
        assert_eq!(filled.installed(), None);
    }
}

/// The disk is a file on a full filesystem: the kernel's background writeback fails, and the writer gets no error.
#[test]
fn a_failed_write_in_the_background_is_noticed() {
    if !ready() {
        return;
    }
    let memory = Mounted::memory(128);
    let disk = Loop::of(tempfile::NamedTempFile::new_in(memory.0.path()).unwrap(), 1024, &["--partscan"]);
    let filled = Filled::on(disk);
    run("sync", &[]);
    let ballast = memory.0.path().join("ballast");
    let written = std::io::copy(&mut std::io::repeat(1), &mut fs::File::create(&ballast).unwrap());
    assert!(written.is_err(), "memory is full");
    fs::write(filled.root.0.path().join("large"), vec![7; 8 << 20]).unwrap();
    let error = filled.finish.run(&quiet).unwrap_err();
    assert!(error.to_string().starts_with("cannot write to "), "{error}");
    assert_eq!(filled.installed(), None);
}
