//! Sets up scratch on loop devices, with the real programs. Needs root. Each test sees only its own disks.

use std::assert_matches;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::process::Command;
use std::sync::Arc;

use config::configuration::layer::scratch::Kind;
use config::configuration::system::{Os, SystemQuery};
use config::configuration::{Configuration, one_text};
use fabric::trust::Settings;

use super::code::Shape;
use super::content::Content;
use super::label::Label;
use super::survey::Medium;
use super::*;

mod directories;
mod judged;
pub(in crate::disk) mod others;
mod released;

/// Returns the entries in the section `[all.scratch]`.
pub(super) fn entries(text: &str) -> Entries {
    let files = one_text(&format!("[all.scratch]\n{text}"));
    let configuration = Configuration::read(&files, &Settings::default_for_bare_switch("test")).unwrap();
    let query = SystemQuery { machine: None, name: "n1", address: None, os: &Os::default() };
    Arc::new(configuration).system(query).0.scratch
}

fn run(program: &str, arguments: &[&str]) -> String {
    let output = crate::programs::output(program, arguments).unwrap();
    assert!(output.status.success(), "{program} {arguments:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// A machine with one disk.
struct Machine {
    directory: tempfile::TempDir,
    disk: String,
    boots: u32,
}

impl Machine {
    /// Returns `None` if tests that need root are skipped.
    fn new(mib: u64) -> Option<Self> {
        netlab::ready_or_skip().unwrap().then_some(())?;
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
        run("mount", &["--make-rprivate", "/"]);
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("disk");
        File::create(&file).unwrap().set_len(mib << 20).unwrap();
        let disk = run("losetup", &["--find", "--show", "--partscan", file.to_str().unwrap()]);
        Some(Self { directory, disk, boots: 0 })
    }

    fn point(&self) -> PathBuf {
        self.directory.path().join("scratch")
    }

    fn partition(&self) -> String {
        format!("{}p1", self.disk)
    }

    fn describe(&self) -> Disk {
        Disk { medium: Some(Medium::Nvme), ..Disk::at(Path::new(&self.disk)) }
    }

    fn content(&self) -> Content {
        self.describe().content_of(&File::open(&self.disk).unwrap()).unwrap()
    }

    fn digest(&self) -> blake3::Hash {
        // While any process has the disk open, its cache misses what was written to a partition.
        run("blockdev", &["--flushbufs", &self.disk]);
        blake3::hash(&fs::read(&self.disk).unwrap())
    }

    /// Configures the entry `a` with these further fields, and makes an attempt. Returns all that it reports.
    fn attempt(&self, fields: &str) -> String {
        self.attempt_on(fields, &|| vec![self.describe()])
    }

    fn attempt_on(&self, fields: &str, disks: &dyn Fn() -> Vec<Disk>) -> String {
        let mount =
            if fields.contains("swap") { String::new() } else { format!("a.mount = {:?}", self.point()) };
        let fields: String = fields.split_terminator("; ").map(|field| format!("a.{field}\n")).collect();
        let entries = entries(&format!("a.disks = 'nvme'\n{fields}{mount}"));
        fs::write(self.directory.path().join(ENTRIES), serde_json::to_vec(&entries).unwrap()).unwrap();
        let attempt = Attempt {
            state: self.directory.path(),
            fabric: "ours".into(),
            boot: self.boots.to_string(),
            is_unit: false,
            is_early: false,
            disks,
            waits: Default::default(),
        };
        let Outcome { done, failures, notes } = attempt.run().unwrap();
        [done, failures, notes].concat().join("\n").replace(&self.disk, "DISK")
    }

    fn stop(&self) {
        let _ = Command::new("umount").arg(self.point()).output();
        let _ = crate::programs::output("swapoff", &[&self.partition()]);
    }

    fn forget(&self) {
        fs::remove_file(self.directory.path().join(RECORD)).unwrap();
    }

    fn reboot(&mut self) {
        self.stop();
        self.forget();
        self.boots += 1;
    }

    fn needs_reboot(&self) -> bool {
        needs_reboot(self.directory.path())
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.stop();
        let _ = crate::programs::output("losetup", &["--detach", &self.disk]);
    }
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o7777
}

/// Returns the field that a report proposes.
fn permission(report: &str) -> &str {
    &report[report.find("erase = ").unwrap()..][..22]
}

#[test]
fn fresh_scratch_is_emptied_by_a_reboot_and_by_nothing_else() {
    let Some(mut machine) = Machine::new(32) else { return };
    let file = machine.point().join("file");
    assert_eq!(machine.attempt("options = 'noexec'"), "a: new ext4 on DISK");
    assert_eq!(mode(&machine.point()), 0o1777);
    assert!(run("findmnt", &["-no", "OPTIONS", &machine.partition()]).contains("noexec"));
    assert!(run("sfdisk", &["--verify", &machine.disk]).contains("No errors detected"));
    assert_eq!(run("blkid", &["-p", "-o", "value", "-s", "PTTYPE", &machine.disk]), "gpt");
    fs::write(&file, "job").unwrap();

    assert_eq!((machine.attempt("options = 'noexec'").as_str(), machine.needs_reboot()), ("", false));
    assert_eq!((machine.attempt("type = 'xfs'").as_str(), machine.needs_reboot()), ("", true));
    // The attempt was killed before it wrote its record.
    machine.forget();
    assert_eq!(machine.attempt(""), "a: existing ext4 on DISK");
    assert!(file.exists());
    machine.stop();
    assert!(machine.attempt("").starts_with("a: it was turned off"), "an administrator's decision stays");
    assert_eq!((file.exists(), mode(&machine.point())), (false, 0o555));

    machine.reboot();
    assert_eq!(machine.attempt("mode = '0750'"), "a: new ext4 on DISK");
    assert_eq!((file.exists(), mode(&machine.point())), (false, 0o750));
    fs::remove_file(machine.directory.path().join(ENTRIES)).unwrap();
    assert!(machine.needs_reboot(), "the entry was removed");
}

#[test]
fn kept_files_stay_until_their_code_is_given_and_the_code_works_once() {
    for (kind, mib) in [("ext4", 32), ("xfs", 320)] {
        let Some(mut machine) = Machine::new(mib) else { return };
        let file = machine.point().join("file");
        let fresh = format!("type = '{kind}'");
        assert_eq!(machine.attempt(&fresh), format!("a: new {kind} on DISK"));
        fs::write(&file, "job").unwrap();
        assert_eq!(
            machine.attempt(&format!("{fresh}; keep = true")),
            "",
            "it counts while the disk is mounted"
        );
        machine.reboot();
        let report = machine.attempt(&fresh);
        assert!(report.contains("its files were kept"), "{report}");
        let erase = format!("{fresh}; keep = true; {}", permission(&report));
        assert_eq!((machine.attempt(&erase).as_str(), machine.needs_reboot()), ("", true));
        assert_eq!(fs::read_to_string(&file).unwrap(), "job");

        machine.reboot();
        assert_eq!(machine.attempt(&erase), format!("a: new {kind} on DISK"));
        assert!(!file.exists() && !machine.needs_reboot());
        fs::write(&file, "next job").unwrap();
        machine.reboot();
        assert_eq!(machine.attempt(&erase), format!("a: existing {kind} on DISK"));
        assert!(file.exists());
    }
}

#[test]
fn data_of_others_stays_and_an_old_code_does_not_fit_new_data() {
    let Some(mut machine) = Machine::new(16) else { return };
    let disk = machine.disk.clone();
    let partition = machine.partition();
    let refuses = |machine: &Machine, fields: &str, words: &str| {
        let before = machine.digest();
        let report = machine.attempt(fields);
        assert!(report.contains(words) && machine.digest() == before, "{report}");
        report
    };
    run("mkfs.ext4", &["-q", &disk]);
    refuses(&machine, "", "DISK holds an ext filesystem");
    assert_eq!(mode(&machine.point()), 0o555);
    run("wipefs", &["--all", &disk]);
    let report = refuses(&machine, "", "DISK holds data of an unknown kind");
    let erase = permission(&report);
    let holder = crate::disk::device::Disk::claim(&disk.parse().unwrap()).unwrap();
    refuses(&machine, erase, "DISK is in use");
    drop(holder);
    fs::write(machine.point().join("file"), "job").unwrap();
    refuses(&machine, erase, "a mount would hide the files");
    fs::remove_file(machine.point().join("file")).unwrap();
    assert_eq!(machine.attempt(erase), "a: new ext4 on DISK");

    machine.reboot();
    run("mkfs.ext4", &["-q", "-F", &partition]);
    refuses(&machine, erase, "DISK is damaged or was reformatted");
    run("mkfs.ext4", &["-q", "-F", &disk]);
    refuses(&machine, erase, "DISK holds an ext filesystem");
}

#[test]
fn swap_is_turned_on() {
    let Some(mut machine) = Machine::new(16) else { return };
    for _ in 0..2 {
        assert_eq!(machine.attempt("type = 'swap'; options = 'pri=7'"), "a: new swap on DISK");
        let swaps = run("swapon", &["--show=NAME,PRIO", "--raw"]);
        assert!(swaps.contains(&format!("{} 7", machine.partition())), "{swaps}");
        assert_eq!(machine.describe().obstacle, Some(survey::Obstacle::InUse));
        machine.reboot();
    }
}

#[test]
fn a_disk_is_recognised_at_each_stage_of_an_attempt() {
    const SIZE: u64 = 16 << 20;
    let label = |is_ready| Label {
        fabric: "f".repeat(12),
        entry: "e".repeat(24),
        set: uuid::Uuid::max().to_string(),
        index: 254,
        count: 255,
        length: 14 << 20,
        kind: Kind::Ext4,
        keep: false,
        boot: uuid::Uuid::max().to_string(),
        is_ready,
        swap: Some(uuid::Uuid::max().to_string()),
    };
    let disk = tempfile::tempfile().unwrap();
    disk.set_len(SIZE).unwrap();
    let read =
        |serial| Content::read(&disk, Shape { serial, size: SIZE, block: 512, partitions: &[] }).unwrap();
    let content = || read("S1");
    let is = |wanted: &Label, altered: bool| matches!(content(), Content::Scratch { label, change, .. } if label == *wanted && change.is_some() == altered);
    disk.write_all_at(b"data", 4096).unwrap();
    let before = content();
    assert_ne!(read("S2").code(), before.code());
    label(false).write(&disk).unwrap();
    assert_eq!(content(), before, "the code still fits");
    disk.write_all_at(&[0; 4], 4096).unwrap();
    assert!(is(&label(false), false));
    label(false).take(&disk, SIZE, 512).unwrap();
    assert!(is(&label(false), false));
    label(true).write(&disk).unwrap();
    assert!(is(&label(true), false));
    disk.write_all_at(b"XFSB", 1 << 20).unwrap();
    assert!(is(&label(true), true), "a part of the stripe was formatted");
    disk.write_all_at(&[0; 1024], 0).unwrap();
    assert_matches!(content(), Content::Foreign { .. }, "the label counts only with its table");
}

#[test]
fn a_damaged_list_of_entries_is_not_taken_for_an_empty_one() {
    let directory = tempfile::tempdir().unwrap();
    let state = directory.path();
    let active = Active {
        volume: entries("a = {disks = 'nvme', mount = '/scratch'}").remove("a").unwrap(),
        device: PathBuf::new(),
        notes: Vec::new(),
        codes: Vec::new(),
        bound: BTreeSet::new(),
    };
    let record = Record::from([("a".to_owned(), active)]);
    fs::write(state.join(RECORD), serde_json::to_vec(&record).unwrap()).unwrap();
    assert!(needs_reboot(state) && missing(state).unwrap().is_empty(), "the entry was removed");

    fs::write(state.join(ENTRIES), "{").unwrap();
    assert!(!needs_reboot(state));
    assert!(missing(state).unwrap_err().to_string().contains(ENTRIES));
}

#[test]
fn no_disk_is_erased_while_fstab_or_crypttab_cannot_be_read() {
    let Some(machine) = Machine::new(32) else { return };
    let before = machine.digest();
    run("mount", &["-t", "tmpfs", "none", "/etc"]);
    for table in ["/etc/fstab", "/etc/crypttab"] {
        fs::create_dir(table).unwrap();
        let reported = machine.attempt("");
        assert!(
            reported.contains(&format!("may be listed in a file that cannot be read ({table}: ")),
            "{reported}"
        );
        assert!(reported.contains(": repair it)"), "{reported}");
        fs::remove_dir(table).unwrap();
    }
    assert_eq!(machine.digest(), before);
}
