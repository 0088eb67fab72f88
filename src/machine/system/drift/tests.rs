use std::fs;
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::system::tests::{debian, system};
use crate::system::{Options, apply_with};

/// An entry of a configuration, what somebody does to it, and the name under which that is reported.
struct Case {
    entry: &'static str,
    disturb: fn(&Path),
    name: &'static str,
}

fn replace(root: &Path, file: &str, old: &str, new: &str) {
    let text = fs::read_to_string(root.join(file)).unwrap();
    assert!(text.contains(old), "{file} lacks {old}: {text}");
    fs::write(root.join(file), text.replace(old, new)).unwrap();
}

fn append(root: &Path, file: &str, line: &str) {
    fs::write(root.join(file), fs::read_to_string(root.join(file)).unwrap() + line).unwrap();
}

const CASES: [Case; 15] = [
    Case { entry: "files.'/etc/a'.text = 'a'", disturb: |root| append(root, "etc/a", "b"), name: "/etc/a" },
    Case {
        entry: "files.'/srv/b'.text = 'b'",
        disturb: |root| fs::remove_dir_all(root.join("srv")).unwrap(),
        name: "/srv/b",
    },
    Case {
        entry: "files.'/etc/c' = {text = 'c', mode = '0600'}",
        disturb: |root| fs::set_permissions(root.join("etc/c"), fs::Permissions::from_mode(0o644)).unwrap(),
        name: "/etc/c",
    },
    Case {
        entry: "files.'/etc/d'.text = 'd'",
        disturb: |root| chown(root.join("etc/d"), Some(7), None).unwrap(),
        name: "/etc/d",
    },
    Case {
        entry: "timezone = 'Europe/Berlin'",
        disturb: |root| {
            fs::remove_file(root.join("etc/localtime")).unwrap();
            symlink("UTC", root.join("etc/localtime")).unwrap();
        },
        name: "/etc/localtime",
    },
    Case {
        entry: "users.root.ssh-keys = 'ssh-ed25519 AAAA ann'",
        disturb: |root| append(root, "etc/ssh/authorized_keys.d/root", "ssh-ed25519 BBBB eve\n"),
        name: "/etc/ssh/authorized_keys.d/root",
    },
    Case {
        entry: "users.ann.uid = 1001",
        disturb: |root| replace(root, "etc/passwd", "ann:x:1001", "ann:x:0"),
        name: "user ann",
    },
    Case {
        entry: "users.bob.password-hash = '$6$old'",
        disturb: |root| replace(root, "etc/shadow", "$6$old", "$6$new"),
        name: "user bob",
    },
    Case {
        entry: "users.cy.admin = true",
        disturb: |root| replace(root, "etc/group", "sudo:x:27:cy", "sudo:x:27:"),
        name: "group sudo",
    },
    Case {
        entry: "groups.lab.gid = 2001",
        disturb: |root| replace(root, "etc/group", "lab:x:2001:\n", ""),
        name: "group lab",
    },
    Case {
        entry: "mounts.'/data'.what = 'a:/data'",
        disturb: |root| replace(root, "etc/fstab", "a:/data", "b:/data"),
        name: "/etc/fstab",
    },
    Case {
        entry: "sysctl.'vm.swappiness' = 1",
        disturb: |root| replace(root, "etc/sysctl.d/zz-bootfabric.conf", "= 1", "= 2"),
        name: "/etc/sysctl.d/zz-bootfabric.conf",
    },
    Case {
        entry: "units.ssh = 'enabled'",
        disturb: |root| {
            fs::remove_file(root.join("etc/systemd/system/multi-user.target.wants/ssh.service")).unwrap();
        },
        name: "unit ssh.service",
    },
    Case {
        entry: "units.cron = 'disabled'",
        disturb: |root| {
            symlink(
                "/usr/lib/systemd/system/cron.service",
                root.join("etc/systemd/system/multi-user.target.wants/cron.service"),
            )
            .unwrap();
        },
        name: "unit cron.service",
    },
    Case {
        entry: "",
        disturb: |root| replace(root, "etc/hosts", "10.77.0.9", "10.77.0.8"),
        name: "/etc/hosts",
    },
];

/// A root with a configuration, and what the node remembers of it.
struct Machine {
    root: tempfile::TempDir,
    written: Fingerprints,
}

impl Machine {
    fn new() -> Self {
        Self { root: debian(), written: Fingerprints::default() }
    }

    fn apply(&mut self, entries: &str, repairs: bool) -> FileWatch {
        self.apply_system(system(&format!("[all]\n{entries}")), repairs)
    }

    fn apply_system(&mut self, system: System, repairs: bool) -> FileWatch {
        let options = Options { notes: None, written: self.written.clone(), repairs };
        let applied = apply_with(&system, &Root::with_own_run(self.root.path()).unwrap(), &options).unwrap();
        assert_eq!(applied.problems, [""; 0]);
        self.written = applied.expected.fingerprints();
        FileWatch::new(self.root.path(), system, applied.expected).unwrap()
    }
}

fn names(watch: &mut FileWatch) -> BTreeSet<String> {
    watch.look().into_iter().map(|difference| difference.entry).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn exactly_the_disturbed_entries_are_named_until_an_operator_repairs_them(
        choices in proptest::array::uniform15((any::<bool>(), any::<bool>())),
    ) {
        let cases = || CASES.iter().zip(choices).filter(|(_, (is_set, _))| *is_set);
        let entries: Vec<&str> = cases().map(|(case, _)| case.entry).collect();
        let entries = entries.join("\n");
        let mut machine = Machine::new();
        let mut watch = machine.apply(&entries, false);
        prop_assert_eq!(names(&mut watch), BTreeSet::new());

        // A path that has changed within one tick of the kernel's clock, and kept its size, looks the same.
        std::thread::sleep(Duration::from_millis(11));
        let mut disturbed = BTreeSet::new();
        for (case, _) in cases().filter(|(_, (_, is_disturbed))| *is_disturbed) {
            (case.disturb)(machine.root.path());
            disturbed.insert(case.name.to_owned());
        }
        prop_assert_eq!(&names(&mut watch), &disturbed);
        prop_assert_eq!(&names(&mut machine.apply(&entries, false)), &disturbed, "the node has undone it by itself");
        prop_assert_eq!(names(&mut machine.apply(&entries, true)), BTreeSet::new());
    }
}

#[test]
fn what_users_and_packages_do_to_accounts_is_no_difference() {
    let mut machine = Machine::new();
    let mut watch = machine.apply("users.ann.admin = true\ngroups.lab = {}", false);
    let root = machine.root.path();
    append(root, "etc/passwd", "slurm:x:990:990::/:/bin/false\n");
    replace(root, "etc/passwd", "/home/ann:/bin/bash", "/home/ann:/bin/zsh");
    replace(root, "etc/shadow", "ann:*::", "ann:$6$own:20000:");
    replace(root, "etc/group", "sudo:x:27:ann", "sudo:x:27:ann,debian");
    replace(root, "etc/gshadow", "lab:!::", "lab:!::debian");
    append(root, "etc/hosts", "10.1.1.1 licence\n");
    fs::remove_file(root.join("home/ann/.profile")).unwrap();
    assert_eq!(watch.look(), []);
}

#[test]
fn a_new_password_of_one_user_does_not_undo_the_lock_of_another() {
    let entries = "users.ann = {}\nusers.bob.password-hash = '$6$b'";
    let mut machine = Machine::new();
    machine.apply(entries, false);
    replace(machine.root.path(), "etc/shadow", "bob:$6$b", "bob:!$6$b");
    replace(machine.root.path(), "etc/shadow", "ann:*::", "ann:$6$own:20000:");
    assert_eq!(names(&mut machine.apply(entries, false)), ["user bob".to_owned()].into());
}

#[test]
fn the_owners_on_a_light_machine_and_the_files_below_a_free_directory_are_not_compared() {
    let mut system =
        system("[all]\nfiles = {'/etc/a'.text = '', '/srv/b'.text = ''}\nmay-differ.'/srv' = true");
    system.make_light();
    let mut machine = Machine::new();
    let mut watch = machine.apply_system(system, false);
    chown(machine.root.path().join("etc/a"), Some(7), Some(7)).unwrap();
    append(machine.root.path(), "srv/b", "other");
    assert_eq!(watch.look(), []);
}

#[test]
fn sssd_may_give_its_files_to_its_group() {
    let mut machine = Machine::new();
    let mut watch = machine.apply("files.'/etc/sssd/sssd.conf' = {text = '', mode = '0600'}", false);
    let file = machine.root.path().join("etc/sssd/sssd.conf");
    chown(&file, None, Some(7)).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
    assert_eq!(watch.look(), []);
}

#[test]
fn an_entry_that_may_differ_is_written_only_when_it_changes() {
    let entries = |text: &str| format!("files.'/etc/a'.text = '{text}'\nmay-differ.'/etc/a' = true");
    let mut machine = Machine::new();
    let file = machine.root.path().join("etc/a");
    machine.apply(&entries("one"), true);
    fs::write(&file, "own").unwrap();
    assert_eq!(machine.apply(&entries("one"), true).look(), []);
    assert_eq!(fs::read_to_string(&file).unwrap(), "own");
    machine.apply(&entries("two"), true);
    assert_eq!(fs::read_to_string(&file).unwrap(), "two");
}

#[test]
fn only_a_file_that_everybody_may_read_gets_a_diff() {
    let mut system = system(
        "[all]\nusers.ann.password-hash = '$6$hidden'\n\
         files = {'/etc/public'.text = \"a\\nb\\n\", '/etc/own' = {text = 'hidden', mode = '0640'}, '/etc/secret' = {text = '', mode = '0644'}, '/root/token'.text = ''}",
    );
    system.files.get_mut("/etc/secret").unwrap().as_mut().unwrap().content =
        Content::Secret(b"hidden".to_vec());
    let mut machine = Machine::new();
    let mut watch = machine.apply_system(system, false);
    let root = machine.root.path();
    replace(root, "etc/public", "b", "c");
    replace(root, "etc/shadow", "hidden", "hidden2");
    append(root, "etc/own", "hidden");
    append(root, "root/token", "hidden");
    fs::set_permissions(root.join("root"), fs::Permissions::from_mode(0o700)).unwrap();
    append(root, "etc/secret", "hidden");
    let found = watch.look();
    assert!(found.len() == 5 && !format!("{found:?}").contains("hidden"), "{found:?}");
    assert_eq!(found[1].diff, ["@@ -1,2 +1,2 @@", " a", "-b", "+c"]);
}
