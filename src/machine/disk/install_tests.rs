//! Installations on loop devices. Needs root.

use std::assert_matches;
use std::io::Read as _;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::process::Command;

use fabric::store::{Store, StoreOptions};

use super::*;
use crate::disk::check::{check, installed};
use crate::disk::device::Disk;
use crate::disk::layout::TooSmall;
use crate::disk::probe::{self, Content, ext};
use crate::disk::scratch::tests::others::make_md;
use crate::disk::{DiskError, ROOT_LABEL, STORE_LABEL, earlier_store, member_of, partitions};

#[path = "step_tests.rs"]
mod steps;

#[path = "slot_tests.rs"]
mod slots;

/// Moves this thread into a mount namespace of its own. Returns false if tests that need root are skipped.
///
/// Other tests create mount namespaces at any time. Each would get a copy of our mounts, and keep the disk busy.
fn ready() -> bool {
    let is_ready = netlab::ready_or_skip().unwrap();
    if is_ready {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
        run("mount", &["--make-rprivate", "/"]);
    }
    is_ready
}

/// A file as a disk, which is removed on drop.
struct Loop {
    path: PathBuf,
    file: tempfile::NamedTempFile,
}

impl Loop {
    /// Returns `None` if tests that need root are skipped.
    fn new(mib: u64) -> Option<Self> {
        Self::with(mib, &[])
    }

    fn with(mib: u64, options: &[&str]) -> Option<Self> {
        ready().then(|| Self::of(tempfile::NamedTempFile::new().unwrap(), mib, options))
    }

    fn of(file: tempfile::NamedTempFile, mib: u64, options: &[&str]) -> Self {
        file.as_file().set_len(mib << 20).unwrap();
        let arguments = [options, &["--find", "--show", file.path().to_str().unwrap()]].concat();
        let path = run("losetup", &arguments);
        Self { path: path.trim().into(), file }
    }

    fn table(&self) -> crate::disk::gpt::Table {
        let Disk { file, size, block, .. } =
            Disk::read_only(&self.path.display().to_string().parse().unwrap()).unwrap();
        match probe::content(&file, size, block).unwrap() {
            Content::Installed(table) => table,
            other => panic!("{other:?}"),
        }
    }

    /// Returns a partition as a device of its own.
    fn part(&self, number: usize) -> Loop {
        let table = self.table();
        let part = &table.partitions[number - 1];
        let start = part.start.to_string();
        let length = part.length.to_string();
        let file = tempfile::NamedTempFile::new().unwrap();
        let whole = self.path.to_str().unwrap();
        let path = run("losetup", &["--find", "--show", "--offset", &start, "--sizelimit", &length, whole]);
        Loop { path: path.trim().into(), file }
    }

    fn node(&self) -> &str {
        self.path.to_str().unwrap()
    }

    fn is_zero(&self) -> bool {
        run("sync", &[]);
        std::fs::read(self.file.path()).unwrap().iter().all(|byte| *byte == 0)
    }
}

impl Drop for Loop {
    fn drop(&mut self) {
        run("losetup", &["--detach", self.path.to_str().unwrap()]);
    }
}

/// A mounted filesystem, which is unmounted on drop.
struct Mounted(tempfile::TempDir);

impl Mounted {
    fn new(device: &str) -> Self {
        Self::with(device, "ro")
    }

    fn writable(device: &str) -> Self {
        Self::with(device, "rw")
    }

    /// Mounts a tmpfs of the given size in MiB.
    fn memory(mib: u64) -> Self {
        let directory = tempfile::tempdir().unwrap();
        run(
            "mount",
            &["-t", "tmpfs", "-o", &format!("size={mib}m"), "none", directory.path().to_str().unwrap()],
        );
        Self(directory)
    }

    fn with(device: &str, options: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        run("mount", &["-o", options, device, directory.path().to_str().unwrap()]);
        Self(directory)
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        run("umount", &[self.0.path().to_str().unwrap()]);
    }
}

fn run(program: &str, arguments: &[&str]) -> String {
    let output =
        Command::new(program).args(arguments).env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").output().unwrap();
    let words = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {arguments:?}: {words}");
    String::from_utf8(output.stdout).unwrap()
}

/// A store with a tiny image, the boot loader, and a small root with properties that copies easily lose.
struct Fixture {
    directory: tempfile::TempDir,
    blobs: Vec<String>,
    release: String,
}

impl Fixture {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let store =
            Store::open(&path("store"), StoreOptions { durable: false, ..StoreOptions::default() }).unwrap();
        let blob = |bytes: &[u8]| store.add_bytes(bytes).unwrap().blob.to_string();
        let blobs = vec![blob(b"a kernel"), blob(&vec![7; 3 << 20])];
        let other = store.add_bytes(b"of another image").unwrap();
        assert!(path("store/blobs").join(other.blob.to_string()).exists());
        let release = store.put_object(b"release").unwrap().to_string();
        fs::create_dir(path("grub")).unwrap();
        for (name, bytes) in crate::disk::grub::parts().unwrap() {
            fs::write(path("grub").join(name), bytes).unwrap();
        }
        let tree = path("tree");
        fs::create_dir_all(tree.join("etc")).unwrap();
        fs::write(tree.join("etc/fstab"), "# the image's\n/dev/root / auto defaults 0 0\ntmpfs /tmp tmpfs\n")
            .unwrap();
        fs::write(tree.join("program"), "x").unwrap();
        std::os::unix::fs::chown(tree.join("program"), Some(1000), Some(7)).unwrap();
        fs::set_permissions(tree.join("program"), fs::Permissions::from_mode(0o4755)).unwrap();
        fs::hard_link(tree.join("program"), tree.join("same")).unwrap();
        symlink("/nowhere", tree.join("link")).unwrap();
        run("mknod", &[tree.join("null").to_str().unwrap(), "c", "1", "3"]);
        let hole = fs::File::create(tree.join("hole")).unwrap();
        hole.write_all_at(b"end", 32 << 20).unwrap();
        xattr::set(tree.join("hole"), "user.kept", b"yes").unwrap();
        let late = fs::File::create(tree.join("in \"2040\"")).unwrap();
        late.set_modified(std::time::UNIX_EPOCH + std::time::Duration::from_secs(LATE)).unwrap();
        drop(store);
        Self { directory, blobs, release }
    }

    fn request(&self, disk: &Path) -> Request {
        let path = |name: &str| self.directory.path().join(name);
        Request {
            disk: disk.display().to_string(),
            wipe: false,
            image: Image {
                release: self.release.clone(),
                title: "small 1".into(),
                kernel: self.blobs[0].clone(),
                first_stage: self.blobs[1].clone(),
                root: self.blobs[1].clone(),
                // One blob can have several roles.
                blobs: [self.blobs.clone(), self.blobs.clone()].concat(),
            },
            line: "console=ttyS0 quiet".into(),
            store: path("store"),
            loader: path("grub"),
            root: Some(path("tree")),
            scratch: path("scratch"),
        }
    }
}

/// A time that needs more than 31 bits.
const LATE: u64 = 2_208_988_800;

fn quiet(_: &str) {}

#[test]
fn an_empty_disk_gets_all_partitions_with_their_content() {
    let Some(disk) = Loop::new(1024) else { return };
    let fixture = Fixture::new();
    let request = fixture.request(&disk.path);
    let done = install(&request, &quiet).unwrap();
    assert!(run("sfdisk", &["--verify", disk.path.to_str().unwrap()]).contains("No errors"));
    let parts: Vec<_> = (1..=5).map(|number| disk.part(number)).collect();
    let node = |number: usize| parts[number - 1].node();
    run("fsck.vfat", &["-n", node(2)]);
    run("fsck.vfat", &["-n", node(5)]);
    for (part, label, uuid) in [(3, STORE_LABEL, Some(&done.store)), (4, ROOT_LABEL, done.root.as_ref())] {
        run("fsck.ext4", &["-fn", node(part)]);
        let found = ext(&fs::File::open(node(part)).unwrap()).unwrap().unwrap();
        assert_eq!((found.label.as_str(), Some(&found.uuid)), (label, uuid));
    }

    let root = Mounted::new(node(4));
    let at = |name: &str| root.0.path().join(name);
    let program = fs::metadata(at("program")).unwrap();
    assert_eq!((program.mode(), program.uid(), program.gid(), program.nlink()), (0o10_4755, 1000, 7, 2));
    assert_eq!(program.ino(), fs::metadata(at("same")).unwrap().ino());
    assert_eq!(program.mtime(), fs::metadata(fixture.directory.path().join("tree/program")).unwrap().mtime());
    assert_eq!(fs::read_link(at("link")).unwrap(), Path::new("/nowhere"));
    assert_eq!(fs::metadata(at("null")).unwrap().rdev(), nix::sys::stat::makedev(1, 3));
    assert_eq!(fs::metadata(at("in \"2040\"")).unwrap().mtime(), LATE.cast_signed());
    let hole = fs::metadata(at("hole")).unwrap();
    assert!(hole.len() == (32 << 20) + 3 && hole.blocks() < 64, "{} blocks", hole.blocks());
    assert_eq!(xattr::get(at("hole"), "user.kept").unwrap().unwrap(), b"yes");
    let uuid = done.root.as_ref().unwrap();
    assert_eq!(
        fs::read_to_string(at("etc/fstab")).unwrap(),
        format!("UUID={uuid} / ext4 errors=remount-ro 0 1\n# the image's\ntmpfs /tmp tmpfs\n")
    );

    let kept = Mounted::new(node(3));
    let store = Store::open_reader(kept.0.path(), StoreOptions::default()).unwrap();
    let mut blobs: Vec<_> = store.blobs().into_iter().map(|info| info.reference.blob.to_string()).collect();
    blobs.sort();
    let mut wanted = fixture.blobs.clone();
    wanted.sort();
    assert_eq!(blobs, wanted, "the image, and no other");
    assert_eq!(store.head(RELEASE).unwrap().unwrap().to_string(), fixture.release);

    let efi = fatfs::FileSystem::new(
        fs::File::options().read(true).write(true).open(node(5)).unwrap(),
        fatfs::FsOptions::new().update_accessed_date(false),
    );
    let efi = efi.unwrap();
    let read = |name: &str| {
        let mut bytes = Vec::new();
        efi.root_dir().open_file(name).unwrap().read_to_end(&mut bytes).unwrap();
        bytes
    };
    let config = String::from_utf8(read("boot/grub.cfg")).unwrap();
    let line = format!("console=ttyS0 quiet bootfabric.root=disk:{uuid} bootfabric.store={}", done.store);
    assert!(config.contains(&line), "{config}");
    assert_eq!(read("boot/initrd"), vec![7; 3 << 20]);
    // Read by the code of GRUB.
    let seen = run("grub-fstest", &[disk.node(), "cat", "(loop0,gpt5)/boot/grub.cfg"]);
    assert_eq!(seen, config);
    assert!(!fixture.directory.path().join("scratch").exists());
}

const RELEASE: &str = model::settings::RELEASE_HEAD;

#[test]
fn an_installation_is_recognised_and_not_erased_without_permission() {
    let Some(disk) = Loop::new(1024) else { return };
    let fixture = Fixture::new();
    let mut request = fixture.request(&disk.path);
    let first = install(&request, &quiet).unwrap();
    let name: DiskName = request.disk.parse().unwrap();
    assert_eq!(installed(&name, &fixture.release, &[]).unwrap(), Some(first.clone()));
    assert_eq!(installed(&name, &"0".repeat(64), &[]).unwrap(), None);
    let refused = install(&request, &quiet).unwrap_err().to_string();
    assert!(refused.contains("holds an installation of bootfabric"), "{refused}");
    let whole = fs::File::options().write(true).open(&disk.path).unwrap();
    whole.write_all_at(&[0; 512], disk.table().partitions[1].start).unwrap();
    drop(whole);
    assert!(installed(&name, &fixture.release, &[]).unwrap_err().is::<crate::disk::slots::Damaged>());
    request.wipe = true;
    let second = install(&request, &quiet).unwrap();
    assert_ne!(first.root, second.root);
    assert_eq!(installed(&name, &fixture.release, &[]).unwrap(), Some(second));
}

#[test]
fn a_disk_that_is_too_small_or_in_use_or_has_data_is_not_changed() {
    let Some(disk) = Loop::new(256) else { return };
    let fixture = Fixture::new();
    let request = fixture.request(&disk.path);
    let error = install(&request, &quiet).unwrap_err();
    assert!(error.is::<TooSmall>(), "{error}");
    assert!(disk.is_zero());

    run("mke2fs", &["-q", "-t", "ext4", disk.path.to_str().unwrap()]);
    let error = install(&request, &quiet).unwrap_err().to_string();
    assert!(error.contains("holds an ext filesystem; nothing was written"), "{error}");
    let mounted = Mounted::new(disk.path.to_str().unwrap());
    let error = install(&Request { wipe: true, ..request }, &quiet).unwrap_err();
    assert!(error.to_string().contains("is in use"), "{error}");
    drop(mounted);
    run("fsck.ext4", &["-fn", disk.path.to_str().unwrap()]);
}

#[test]
fn a_damaged_blob_is_not_installed() {
    let Some(disk) = Loop::new(400) else { return };
    let fixture = Fixture::new();
    let request = Request { root: None, ..fixture.request(&disk.path) };
    fs::write(request.store.join("blobs").join(&request.image.kernel), "a kennel").unwrap();
    let error = install(&request, &quiet).unwrap_err().to_string();
    assert!(error.contains("is damaged in the store"), "{error}");
    check(&request.disk.parse().unwrap(), false).unwrap();
}

#[test]
fn a_disk_that_loses_a_filesystem_is_no_success() {
    let Some(disk) = Loop::new(400) else { return };
    let fixture = Fixture::new();
    let request = Request { root: None, ..fixture.request(&disk.path) };
    let lose = |step: &str| {
        if step == "partition table" {
            // Below the cache of the disk, where the store begins.
            disk.file.as_file().write_all_at(&[0; 4096], 66 << 20).unwrap();
        }
    };
    let error = install(&request, &lose).unwrap_err().to_string();
    assert!(error.contains("does not hold what was written"), "{error}");
}

/// A virtual machine opens its partition without a claim.
#[test]
fn a_disk_with_an_open_partition_is_not_changed() {
    let Some(disk) = Loop::with(400, &["--partscan"]) else { return };
    let whole = fs::File::options().write(true).open(&disk.path).unwrap();
    whole.write_all_at(b"a table", 0).unwrap();
    for number in [1_u8, 2] {
        let place = crate::disk::layout::Extent { start: u64::from(number) << 20, length: 1 << 20 };
        partitions::add(&whole, number.into(), place).unwrap();
    }
    let _user = fs::File::open(format!("{}p2", disk.node())).unwrap();
    let fixture = Fixture::new();
    let error =
        install(&Request { wipe: true, root: None, ..fixture.request(&disk.path) }, &quiet).unwrap_err();
    assert!(format!("{error:#}").contains("p2 is in use"), "{error:#}");
    assert_eq!(probe::read(&fs::File::open(&disk.path).unwrap(), 0, 7).unwrap(), b"a table");
    assert_eq!(partitions::known(&disk.path).len(), 2);
}

#[test]
fn a_raid_member_is_neither_a_store_nor_an_installation() {
    let Some(disk) = Loop::new(400) else { return };
    let fixture = Fixture::new();
    let request = Request { wipe: true, root: None, ..fixture.request(&disk.path) };
    let name: DiskName = request.disk.parse().unwrap();
    for version in ["0.90", "1.0", "1.2"] {
        // Each installation also clears the RAID of the one before.
        install(&request, &quiet).unwrap();
        let store = disk.part(3);
        let member = || member_of(&fs::File::open(store.node()).unwrap()).unwrap();
        assert_eq!(member(), None);
        make_md(version, store.node());
        assert_eq!(member(), Some("a RAID member"));
        assert_eq!(
            (installed(&name, &fixture.release, &[]).unwrap(), earlier_store(&name).unwrap()),
            (None, None)
        );
    }
}

/// After a power cut during the installation the disk is not bootable, and may be installed again without permission to
/// erase it.
#[test]
fn an_interrupted_installation_can_be_repeated() {
    let Some(disk) = Loop::new(1024) else { return };
    let fixture = Fixture::new();
    let mut request = fixture.request(&disk.path);
    request.root = Some(fixture.directory.path().join("no such tree"));
    assert!(install(&request, &quiet).is_err());
    assert!(disk.is_zero(), "a missing root is noticed before anything is written");
    request.root = None;
    let stopped = std::panic::catch_unwind(|| install(&request, &|step| assert_ne!(step, "boot loader")));
    assert!(stopped.is_err() && !disk.is_zero());
    let name: DiskName = request.disk.parse().unwrap();
    assert_eq!(installed(&name, &fixture.release, &[]).unwrap(), None);
    assert!(check(&name, false).is_ok());
    let done = install(&request, &quiet).unwrap();
    assert_eq!(done.root, None);
    assert_eq!(installed(&name, &"0".repeat(64), &[]).unwrap(), Some(done));
    assert_matches!(check(&name, false).unwrap_err().downcast(), Ok(DiskError::NotEmpty { .. }));
    assert_eq!(disk.table().partitions.len(), 5);
}
