//! Directories of the system on a loop device. The test's `/srv` and `/mnt` stand for the root in memory.

use std::os::unix::fs::{MetadataExt, chown, symlink};

use super::*;

const DATA: &str = "/srv/db-a";
const ENTRY: &str = "a = {disks = 'nvme', keep = true, directories = '/srv/db-a'}";

impl Machine {
    /// Gives the machine a new root, whose directory belongs to `uid` and has the file `seed`.
    fn boot(&mut self, uid: u32, seed: &str) {
        for top in ["/srv", "/mnt"] {
            if self.boots > 0 {
                run("umount", &["--recursive", top]);
            }
            run("mount", &["-t", "tmpfs", "root", top]);
        }
        let _ = fs::remove_file(self.directory.path().join(RECORD));
        self.boots += 1;
        fs::create_dir(DATA).unwrap();
        fs::set_permissions(DATA, fs::Permissions::from_mode(0o750)).unwrap();
        chown(DATA, Some(uid), Some(uid)).unwrap();
        if !seed.is_empty() {
            write("seed", seed);
        }
    }

    /// Makes an attempt with these `configured` files in the directory. Returns its failures and notes.
    fn bring_up(&self, entry: &str, configured: &[&str], is_early: bool, has_disk: bool) -> String {
        let mut entries = entries(entry);
        for files in entries.values_mut().flat_map(|entry| entry.directories.values_mut()) {
            files.extend(configured.iter().map(|name| (format!("{DATA}/{name}"), true)));
        }
        let state = self.directory.path();
        fs::write(state.join(ENTRIES), serde_json::to_vec(&entries).unwrap()).unwrap();
        if is_early {
            cover_directories(state).unwrap();
        }
        let attempt = Attempt {
            state,
            fabric: "ours".into(),
            boot: self.boots.to_string(),
            is_unit: is_early,
            is_early,
            disks: &|| has_disk.then(|| self.describe()).into_iter().collect(),
            waits: Default::default(),
        };
        let Outcome { failures, notes, .. } = attempt.run().unwrap();
        [failures, notes].concat().join("\n")
    }
}

fn write(name: &str, text: &str) {
    let path = Path::new(DATA).join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

fn read(name: &str) -> Option<String> {
    fs::read_to_string(Path::new(DATA).join(name)).ok()
}

#[test]
fn a_directory_begins_as_the_image_has_it_and_outlasts_images_and_entries() {
    let Some(mut machine) = Machine::new(32) else { return };
    machine.boot(101, "first");
    assert_eq!(machine.bring_up(ENTRY, &[], true, true), "");
    let found = fs::metadata(DATA).unwrap();
    assert_eq!((found.uid(), found.gid(), mode(Path::new(DATA))), (101, 101, 0o750));
    write("data", "kept");
    assert!(!machine.needs_reboot() && missing(machine.directory.path()).unwrap().is_empty());

    assert_eq!(machine.bring_up("", &[], false, true), "");
    assert!(machine.needs_reboot() && read("data").is_some());
    machine.boot(101, "second");
    assert_eq!(machine.bring_up("", &[], true, true), "");
    assert_eq!(read("data"), None);

    machine.boot(102, "third");
    let note = machine.bring_up(ENTRY, &[], true, true);
    assert!(note.contains("uid 101 on the disk, and to 102"), "{note}");
    assert_eq!((read("seed").unwrap().as_str(), read("data").unwrap().as_str()), ("first", "kept"));
}

#[test]
fn without_its_disk_a_directory_is_read_only_until_the_disk_returns() {
    let Some(mut machine) = Machine::new(32) else { return };
    machine.boot(0, "first");
    machine.bring_up(ENTRY, &[], true, true);
    write("data", "kept");

    machine.boot(0, "first");
    let failure = machine.bring_up(ENTRY, &[], true, false);
    assert!(failure.contains("need its directories do not start"), "{failure}");
    assert_eq!(
        fs::write(format!("{DATA}/data"), "").unwrap_err().kind(),
        std::io::ErrorKind::ReadOnlyFilesystem
    );
    assert_eq!(missing(machine.directory.path()).unwrap(), ["a"]);
    assert_eq!(machine.bring_up(ENTRY, &[], false, true), "");
    assert_eq!(read("data").unwrap(), "kept");

    run("umount", &[DATA]);
    assert!(machine.bring_up(ENTRY, &[], false, true).contains("it was unmounted"));
    assert!(fs::write(format!("{DATA}/data"), "").is_err());
}

#[test]
fn configured_files_are_written_and_removed_before_the_directory_is_mounted() {
    let Some(mut machine) = Machine::new(32) else { return };
    machine.boot(0, "image");
    write("seed", "configured");
    write("gone", "configured");
    assert_eq!(machine.bring_up(ENTRY, &["seed", "gone"], true, true), "");
    write("own", "of the service");
    symlink("/srv", format!("{DATA}/planted")).unwrap();

    machine.boot(0, "image");
    write("conf.d/new", "configured");
    write("planted/file", "configured");
    let note = machine.bring_up(ENTRY, &["conf.d/new", "planted/file"], true, true);
    assert!(
        note.contains("cannot write /srv/db-a/planted/file") && !Path::new("/srv/file").exists(),
        "{note}"
    );
    let found = ["seed", "gone", "own", "conf.d/new"].map(|name| read(name).unwrap_or_default());
    assert_eq!(found, ["image", "", "of the service", "configured"]);
}

#[test]
fn a_running_machine_hides_no_files_and_abandons_none() {
    let Some(mut machine) = Machine::new(32) else { return };
    machine.boot(0, "");
    assert_eq!(
        machine.bring_up("a = {disks = 'nvme', keep = true, mount = '/srv/db-a'}", &[], true, true),
        ""
    );
    write("data", "at the top");

    machine.boot(0, "in use");
    let failure = machine.bring_up(ENTRY, &[], false, true);
    assert!(failure.contains("files in memory"), "{failure}");
    write("seed", "still writable");
    let failure = machine.bring_up(ENTRY, &["seed"], false, true);
    assert!(failure.contains("move them into /mnt/bootfabric/a/directories/srv-db%2da/files"), "{failure}");
    let place = Path::new("/mnt/bootfabric/a/directories/srv-db%2da/files");
    fs::create_dir_all(place).unwrap();
    fs::rename("/mnt/bootfabric/a/data", place.join("data")).unwrap();
    assert_eq!(machine.bring_up(ENTRY, &["seed"], false, true), "");
    assert_eq!(read("data").unwrap(), "at the top");
}

#[test]
fn a_wider_or_narrower_path_hides_no_data() {
    // A boot hides a checkout in `/srv` or `/mnt`.
    let guide = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/05-storage/04-state.md"))
        .unwrap();
    let Some(mut machine) = Machine::new(32) else { return };
    let entry = |path| format!("state = {{disks = 'nvme', keep = true, directories = '{path}'}}");
    machine.boot(0, "");
    assert_eq!(machine.bring_up(&entry("/srv/db-a/main"), &[], true, true), "");
    write("main/data", "kept");

    machine.boot(0, "image");
    let failure = machine.bring_up(&entry(DATA), &[], true, true);
    assert!(
        failure.contains("data in /mnt/bootfabric/state/directories/srv-db%2da-main/files:"),
        "{failure}"
    );
    assert!(fs::write(format!("{DATA}/new"), "").is_err());
    let commands = guide
        .split("```")
        .find_map(|block| block.strip_prefix("sh\n").filter(|script| script.contains("mv ")));
    let commands = commands.unwrap().replace("/srv/db", DATA).replace("srv-db", "srv-db%2da");
    let (cd, steps) = commands.split_once('\n').unwrap();
    for step in steps.lines() {
        assert_ne!(machine.bring_up(&entry(DATA), &[], false, true), "", "it is mounted before {step}");
        run("sh", &["-ec", &format!("{cd}; {step}")]);
    }
    assert_eq!(machine.bring_up(&entry(DATA), &[], false, true), "");
    assert_eq!([read("main/data").unwrap(), read("seed").unwrap()], ["kept", "image"]);

    machine.boot(0, "");
    let failure = machine.bring_up(&entry("/srv/db-a/main"), &[], true, true);
    assert!(failure.contains("directories/srv-db%2da/files/main:"), "{failure}");
    assert_eq!(machine.bring_up(&entry("/srv/db-a/other"), &[], true, true), "");
}
