//! Disks with two slots that are damaged, or too small for the next version.

use std::io::Write;
use std::process::Stdio;
use std::time::{Duration, Instant};

use fabric::id::{Hash, ObjectId};
use fabric::trust::{Arch, Release, RootFormat, RootMode};

use super::*;
use crate::disk::fat;
use crate::disk::layout::Layout;
use crate::disk::slots::{Next, Slots, Unfit};

struct Installation {
    fixture: Fixture,
    /// The root of the next version.
    next: Mounted,
    layout: Layout,
    slots: Slots,
    disk: Loop,
}

impl Installation {
    fn new() -> Option<Self> {
        let disk = Loop::with(1024, &["--partscan"])?;
        let fixture = Fixture::new();
        let request = fixture.request(&disk.path);
        install(&request, &quiet).unwrap();
        let slots = Slots::on(&request.disk.parse().unwrap()).unwrap().unwrap();
        let layout = Layout::of(&disk.table()).unwrap();
        // The kernel may have been built without a reader for partition tables.
        let file = fs::File::open(&disk.path).unwrap();
        for (number, place) in (1..).zip(layout.extents()) {
            let _ = partitions::add(&file, number, place);
        }
        Some(Self { fixture, next: Mounted::memory(1), layout, slots, disk })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.fixture.directory.path().join(name)
    }

    fn writable(&self) -> fs::File {
        fs::File::options().read(true).write(true).open(&self.disk.path).unwrap()
    }

    /// Writes the version `second`, whose root has a directory /etc and what these `options` of `mksquashfs` add.
    fn write_next(&self, options: &[&str]) -> anyhow::Result<ObjectId> {
        fs::create_dir_all(self.next.0.path().join("etc"))?;
        let [tree, squashfs] =
            [self.next.0.path(), &self.path("squashfs")].map(|path| path.display().to_string());
        run("mksquashfs", &[&[&tree, &squashfs, "-comp", "zstd", "-noappend", "-quiet"], options].concat());
        let store = Store::open(&self.path("store"), StoreOptions::default())?;
        let release = Release {
            name: "second".into(),
            version: "2".into(),
            generation: 2,
            arch: Arch::X86_64,
            kernel: store.add_bytes(b"a kernel")?,
            kernel_version: "1".into(),
            first_stage: store.add_bytes(b"a first stage")?,
            root: store.add_bytes(&fs::read(squashfs)?)?,
            root_format: RootFormat::Squashfs,
            loaders: Vec::new(),
            cmdline: String::new(),
            root_mode: RootMode::Overlay,
            memory_needed_mib: 0,
        };
        let id = ObjectId(Hash::of(options.concat().as_bytes()));
        let state = self.fixture.directory.path();
        self.slots.write(&Next { id, release: &release, line: "", store: store.path(), state })?;
        Ok(id)
    }

    /// Starts the disk with a BIOS, and returns the title that GRUB's menu shows first.
    fn first_title(&self) -> &'static str {
        let console = self.path("console");
        let mut qemu = Command::new("qemu-system-x86_64");
        qemu.args(["-accel", "tcg", "-nographic", "-nic", "none", "-snapshot", "-drive"]);
        qemu.arg(format!("file={},format=raw", self.disk.node()));
        let mut qemu =
            qemu.stdin(Stdio::piped()).stdout(fs::File::create(&console).unwrap()).spawn().unwrap();
        let deadline = Instant::now() + Duration::from_secs(60);
        let mut shown = String::new();
        let mut title = None;
        while title.is_none() && Instant::now() < deadline {
            // After an error, GRUB waits ten seconds for a key.
            qemu.stdin.as_mut().unwrap().write_all(b" ").unwrap();
            std::thread::sleep(Duration::from_millis(100));
            shown = without_escapes(&String::from_utf8_lossy(&fs::read(&console).unwrap()));
            let places =
                ["small", "second"].into_iter().filter_map(|title| Some((shown.find(title)?, title)));
            title = places.min().map(|(_, title)| title);
        }
        qemu.kill().unwrap();
        qemu.wait().unwrap();
        title.unwrap_or_else(|| panic!("GRUB shows no version: {shown}"))
    }
}

/// Removes the terminal's control sequences. SeaBIOS moves the cursor at each tick of its timer, even within a word.
fn without_escapes(console: &str) -> String {
    let mut parts = console.split("\x1b[");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        text.extend(part.chars().skip_while(|c| !c.is_ascii_alphabetic()).skip(1));
    }
    text
}

#[test]
fn a_disk_starts_with_a_damaged_state_and_its_node_repairs_that() {
    let Some(installation) = Installation::new() else { return };
    let second = installation.write_next(&[]).unwrap();
    let directory = installation.fixture.directory.path();
    let state = installation.slots.update(directory, |state| state.choose(second)).unwrap();
    let damage = |file| {
        fat::overwrite(&installation.writable(), installation.layout.efi, file, &"\0".repeat(512)).unwrap();
    };

    damage("boot/grubenv");
    assert_eq!(installation.first_title(), "second");
    assert_eq!(installation.slots.update(directory, |_| {}).unwrap(), state);
    damage("boot/grubenv.bak");
    assert_eq!(installation.slots.state().unwrap(), state);
    damage("boot/grubenv");
    assert_eq!(installation.first_title(), "small");
}

#[test]
fn a_damaged_spare_root_is_made_again() {
    let Some(installation) = Installation::new() else { return };
    let spare = installation.layout.pair.unwrap().root.unwrap();
    // The superblock, then the descriptors of the block groups.
    for (at, file) in [(0, "one d 755 0 0"), (4096, "two d 755 0 0")] {
        let disk = installation.writable();
        disk.write_all_at(&[0xff; 4096], spare.start + at).unwrap();
        disk.sync_all().unwrap();
        let id = installation.write_next(&["-p", file]).unwrap();
        let uuid = installation.slots.find(id).unwrap().unwrap().root.unwrap();
        let partition = installation.disk.part(7);
        let root = Mounted::new(partition.node());
        assert!(fs::read_to_string(root.0.path().join("etc/fstab")).unwrap().contains(&uuid));
    }
}

#[test]
fn a_root_that_ext4_cannot_hold_is_refused_while_the_spare_version_is_whole() {
    let Some(installation) = Installation::new() else { return };
    let spare = installation.write_next(&[]).unwrap();
    let inodes = installation.layout.pair.unwrap().root.unwrap().length / 8192;
    let many: String = (0..inodes).map(|number| format!("{number:08} s 777 0 0 x\n")).collect();
    fs::write(installation.path("many"), many).unwrap();
    xattr::set(installation.next.0.path().join("etc"), "trusted.large", &[7; 5000]).unwrap();
    for (options, why) in [
        (&["-no-xattrs", "-pf", installation.path("many").to_str().unwrap()][..], "install a larger disk"),
        (&["-xattrs"], "/etc has more extended attributes"),
    ] {
        let error = installation.write_next(options).unwrap_err();
        assert!(error.is::<Unfit>() && error.to_string().contains(why), "{error}");
        assert_eq!(installation.slots.state().unwrap().spare_release, Some(spare));
    }
}

#[test]
fn a_spare_root_with_the_only_copy_of_a_users_file_is_not_overwritten() {
    let Some(installation) = Installation::new() else { return };
    let spare = installation.write_next(&["-p", "home d 755 0 0"]).unwrap();
    let partition = installation.disk.part(7);
    let in_home = |name: &str, change: &dyn Fn(PathBuf) -> std::io::Result<()>| {
        change(Mounted::writable(partition.node()).0.path().join("home").join(name)).unwrap();
    };
    in_home(".bash_history", &|path| fs::write(path, "ls"));
    in_home("thesis.tex", &|path| fs::write(path, "years of work"));

    let error = installation.write_next(&[]).unwrap_err();
    assert!(error.is::<Unfit>() && error.to_string().contains("/home/thesis.tex"), "{error}");
    assert_eq!(installation.slots.state().unwrap().spare_release, Some(spare));
    in_home("thesis.tex", &fs::remove_file);
    installation.write_next(&[]).unwrap();
}
