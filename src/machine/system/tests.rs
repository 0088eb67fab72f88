use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::sync::Arc;

use config::configuration::system::{Os, SystemQuery};
use config::configuration::{Configuration, one_text};
use fabric::trust::Settings;
use proptest::prelude::*;

use super::*;

/// A small Debian.
pub(super) fn debian() -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    let write = |path: &str, text: &str| {
        let path = root.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    };
    write("etc/passwd", "root:x:0:0:root:/root:/bin/bash\ndebian:x:1000:1000::/home/debian:/bin/sh\n");
    write("etc/group", "root:x:0:\nsudo:x:27:\ndebian:x:1000:\n");
    write("etc/shadow", "root:*:19000:0:99999:7:::\n");
    write("etc/gshadow", "root:*::\nsudo:*::\n");
    write("etc/hosts", "127.0.0.1 localhost\n10.77.0.5 printer");
    write("etc/skel/.profile", "# hello\n");
    write("etc/timezone", "Etc/UTC\n");
    write("etc/motd", "Debian\n");
    write("etc/sudoers", "");
    write("etc/ssh/sshd_config", "Include /etc/ssh/sshd_config.d/*.conf\n");
    write("etc/systemd/system/multi-user.target.wants/.keep", "");
    write("bin/bash", "");
    write("root/.bashrc", "");
    write("usr/lib/systemd/systemd", "");
    write("usr/lib/systemd/systemd-timesyncd", "");
    write("usr/share/zoneinfo/Europe/Berlin", "");
    for name in ["cron", "ssh"] {
        let unit = format!("usr/lib/systemd/system/{name}.service");
        write(&unit, &format!("[Install]\nWantedBy=multi-user.target\nAlias={name}d.service\n"));
        let wants = root.path().join("etc/systemd/system/multi-user.target.wants");
        symlink(format!("/{unit}"), wants.join(format!("{name}.service"))).unwrap();
    }
    symlink("/run/systemd/resolve/stub-resolv.conf", root.path().join("etc/resolv.conf")).unwrap();
    symlink("/usr/share/zoneinfo/Etc/UTC", root.path().join("etc/localtime")).unwrap();
    root
}

/// Returns everything in a root except the saved state of [`apply`].
fn tree(root: &Path) -> BTreeMap<String, Node> {
    fn walk(root: &RootDir, path: &str, all: &mut BTreeMap<String, Node>) {
        for name in root.names(path).unwrap() {
            let path = format!("{}/{}", path.trim_end_matches('/'), name.to_str().unwrap());
            let node = root.node(&path).unwrap();
            if path.starts_with("/etc/bootfabric") {
                continue;
            }
            if let Node::Directory(_) = node {
                walk(root, &path, all);
            }
            all.insert(path, node);
        }
    }
    let mut all = BTreeMap::new();
    walk(&RootDir::open(root).unwrap(), "/", &mut all);
    all
}

/// Returns the differences between two roots.
fn difference(a: &BTreeMap<String, Node>, b: &BTreeMap<String, Node>) -> Vec<String> {
    let paths: BTreeSet<&String> = a.keys().chain(b.keys()).collect();
    let paths = paths.into_iter().filter(|path| a.get(*path) != b.get(*path));
    paths.map(|path| format!("{path}: {:?} / {:?}", a.get(path), b.get(path))).collect()
}

pub(super) fn system(text: &str) -> System {
    system_on(text, "ID=debian")
}

/// Returns the system of a machine whose os-release file has the text `os`.
fn system_on(text: &str, os: &str) -> System {
    let text = format!("subnet.'10.77.0.0/22' = {{dns = '10.77.0.1', domain = 'lab.example'}}\n{text}");
    let mut files = one_text(&text);
    files.insert("seed".into(), b"#cloud-config\n".to_vec());
    let configuration = Configuration::read(&files, &Settings::default_for_bare_switch("test"));
    let configuration = Arc::new(configuration.unwrap_or_else(|error| panic!("{text}\n{error}")));
    let os = Os::read(os);
    let (system, problems) = configuration.system(SystemQuery {
        machine: None,
        name: "n1",
        address: Some([10, 77, 0, 9].into()),
        os: &os,
    });
    assert_eq!(problems, []);
    system
}

fn apply(system: &System, root: &Root) -> io::Result<Applied> {
    apply_with(system, root, &Options::default())
}

fn apply_to(root: &tempfile::TempDir, system: &System) -> Applied {
    apply(system, &Root::with_own_run(root.path()).unwrap()).unwrap()
}

/// The questions and the expected files do not depend on what has changed.
#[track_caller]
fn assert_no_change(applied: &Applied) {
    let Applied { questions, expected, .. } = applied.clone();
    assert_eq!(*applied, Applied { questions, expected, ..Applied::default() });
}

const EVERYTHING: &str = "[all]\ntimezone = 'Europe/Berlin'\nntp = '10.77.0.1'\n\
    users.ann = {uid = 1001, admin = true, ssh-keys = ['ssh-ed25519 A ann', 'ssh-ed25519 B ann']}\n\
    users.root.ssh-keys = 'ssh-ed25519 A ann'\ngroups.hpc = {gid = 2000}\n\
    files.'/etc/motd' = {text = 'hello', mode = '0600', owner = 'ann'}\n\
    files.'/opt/new/deep/file'.text = 'x'\nfiles.'/usr/bin/tool'.link = '/opt/tool'\n\
    units = {cron = 'disabled', ssh = 'masked', 'own'.text = \"[Install]\\nWantedBy=multi-user.target\\n\"}\n\
    mounts.'/data disk' = {what = '10.77.0.1:/data', type = 'nfs'}\n\
    sysctl.'vm.swappiness' = 1\nmodules.loop = 'max_loop=8'\n";

#[test]
fn an_applied_system_matches_the_configuration() {
    let root = debian();
    let applied = apply_to(&root, &system(EVERYTHING));
    assert_eq!(applied.problems, [""; 0]);
    let read = |path: &str| fs::read_to_string(root.path().join(path)).unwrap();
    assert!(read("etc/passwd").ends_with("ann:x:1001:1001::/home/ann:/bin/bash\n"));
    assert!(read("etc/group").contains("sudo:x:27:ann\n") && read("etc/gshadow").contains("sudo:*::ann\n"));
    assert_eq!(read("etc/ssh/authorized_keys.d/ann"), "ssh-ed25519 A ann\nssh-ed25519 B ann\n");
    assert!(read("etc/ssh/sshd_config.d/00-bootfabric.conf").contains("/etc/ssh/authorized_keys.d/%u"));
    assert_eq!(read("etc/sudoers.d/bootfabric"), "ann ALL=(ALL:ALL) NOPASSWD: ALL\n");
    assert_eq!(read("home/ann/.profile"), "# hello\n");
    let home = fs::metadata(root.path().join("home/ann/.profile")).unwrap();
    assert_eq!((home.uid(), home.gid()), (1001, 1001));
    let hosts = read("etc/hosts");
    assert!(
        hosts.contains("10.77.0.5 printer\n") && hosts.contains("10.77.0.9\tn1.lab.example n1\n"),
        "{hosts}"
    );
    assert_eq!(read("etc/hostname"), "n1\n");
    assert!(
        read("etc/systemd/resolved.conf.d/bootfabric.conf").contains("DNS=10.77.0.1\nDomains=lab.example\n")
    );
    assert_eq!(read("etc/timezone"), "Europe/Berlin\n");
    assert_eq!(
        read("etc/fstab"),
        "10.77.0.1:/data /data\\040disk nfs nofail,x-systemd.before=remote-fs.target 0 0\n"
    );
    let link = |path: &str| fs::read_link(root.path().join(path)).unwrap().to_str().unwrap().to_owned();
    assert_eq!(link("etc/localtime"), "/usr/share/zoneinfo/Europe/Berlin");
    assert_eq!(link("etc/systemd/system/ssh.service"), "/dev/null");
    let wants = "etc/systemd/system/multi-user.target.wants";
    assert_eq!(link(&format!("{wants}/own.service")), "/etc/systemd/system/own.service");
    assert!(fs::symlink_metadata(root.path().join(wants).join("cron.service")).is_err());
}

#[test]
fn applying_twice_changes_nothing_and_removing_restores_the_image() {
    let root = debian();
    let nothing = system("");
    apply_to(&root, &nothing);
    let before = tree(root.path());
    let changed = apply_to(&root, &system(EVERYTHING)).changed;
    assert!(changed.len() > 20, "{changed:?}");
    assert_no_change(&apply_to(&root, &system(EVERYTHING)));
    apply_to(&root, &nothing);
    assert_eq!(difference(&tree(root.path()), &before), [""; 0]);
}

#[test]
fn firewalls_get_rules_for_ipv6_only_with_a_prefix() {
    let root = debian();
    let rules = "*filter\nCOMMIT\n";
    fs::create_dir_all(root.path().join("etc/ufw")).unwrap();
    fs::create_dir_all(root.path().join("usr/sbin")).unwrap();
    for (path, text) in [
        ("etc/ufw/before.rules", rules),
        ("etc/ufw/before6.rules", rules),
        ("etc/ufw/ufw.conf", "ENABLED=yes\n"),
        ("usr/sbin/nft", ""),
    ] {
        fs::write(root.path().join(path), text).unwrap();
    }
    let wants = root.path().join("etc/systemd/system/multi-user.target.wants");
    symlink("/usr/lib/systemd/system/ufw.service", wants.join("ufw.service")).unwrap();
    let read = |path: &str| fs::read_to_string(root.path().join(path)).unwrap();
    let plain = system("all.agent.open-ports = true");
    let families = model::families::Families::Both("fd09::/64".parse().unwrap());
    let problems = apply_to(&root, &System { families, ..plain.clone() }).problems;
    assert_eq!(problems, ["agent.open-ports: ufw drops all IPv6 packets: set IPV6=yes in /etc/default/ufw"]);
    assert!(read("etc/ufw/before6.rules").contains("ufw6-before-input -p udp"));

    assert_eq!(apply_to(&root, &plain).problems, [""; 0]);
    assert_eq!(read("etc/ufw/before6.rules"), rules);
    let others = read("etc/ufw/before.rules") + &read("etc/nftables.bootfabric.sh");
    assert!(["547", "ip6", "v6"].iter().all(|word| !others.contains(word)), "{others}");
}

#[test]
fn machines_without_an_address_keep_their_names() {
    let root = debian();
    let name = |last: u8, name: &str| {
        let now = BTreeMap::from([([10, 77, 1, last].into(), vec![name.to_owned()])]);
        name_others(&Root::with_own_run(root.path()).unwrap(), &now, &BTreeSet::new()).unwrap();
        fs::read_to_string(root.path().join("etc/hosts")).unwrap()
    };
    apply_to(&root, &system(EVERYTHING));
    let before = fs::read_to_string(root.path().join("etc/hosts")).unwrap();
    let hosts = name(5, "n5");
    assert!(hosts.starts_with(&before) && hosts.contains("\n10.77.1.5\tn5\t# "), "{hosts}");
    assert_no_change(&apply_to(&root, &system(EVERYTHING)));
    apply_to(&root, &system(""));
    assert!(name(6, "n5").contains("\n10.77.1.6\tn5\t# "));

    let whole = system("all.files.'/etc/hosts'.text = 'whole'");
    apply_to(&root, &whole);
    assert_eq!(name(5, "n5"), "whole");
    apply_to(&root, &system(""));
    assert!(name(5, "n5").contains("\n10.77.1.5\tn5\t# "));
}

#[test]
fn changes_by_users_and_administrators_are_kept() {
    let root = debian();
    apply_to(&root, &system("all.users = {ann = {admin = true}, bob = {}}\nall.groups.hpc = {}"));
    let path = |name: &str| root.path().join("etc").join(name);
    let read = |name: &str| fs::read_to_string(path(name)).unwrap();
    let change = |name: &str, from: &str, to: &str| {
        let text = read(name);
        assert!(text.contains(from), "{text}");
        fs::write(path(name), text.replace(from, to)).unwrap();
    };
    let bob = read("passwd").lines().find(|line| line.starts_with("bob:")).unwrap().to_owned();
    fs::write(path("passwd"), read("passwd") + "eve:x:1010:1010::/home/eve:/bin/sh\n").unwrap();
    change("passwd", &bob, &bob.replace("/bin/bash", "/bin/zsh"));
    change("shadow", "bob:*:", "bob:$6$own:");
    change("group", "sudo:x:27:ann", "sudo:x:27:ann,carl");
    fs::write(root.path().join("home/ann/.profile"), "mine").unwrap();
    fs::write(root.path().join("home/ann/thesis"), "years of work").unwrap();

    apply_to(&root, &system("all.users = {aaron = {}, bob = {}}"));
    let passwd = read("passwd");
    assert!(
        passwd.contains(&bob.replace("/bin/bash", "/bin/zsh")) && passwd.contains("eve:x:1010:"),
        "{passwd}"
    );
    assert!(!passwd.contains("ann:x") && read("shadow").contains("bob:$6$own:"), "{passwd}");
    assert!(read("group").contains("sudo:x:27:carl\n"), "{}", read("group"));
    assert_eq!(fs::read_to_string(root.path().join("home/ann/.profile")).unwrap(), "mine");
    assert!(root.path().join("home/ann/thesis").exists() && root.path().join("home/bob/.profile").exists());

    let shared = system("all.users = {bob = {}, service = {home = '/home/bob'}}");
    assert_eq!(apply_to(&root, &shared).problems, [""; 0], "two users may share a home directory");
    let home = fs::metadata(root.path().join("home/bob")).unwrap().uid();
    let problems = apply_to(&root, &system("all.users.bob.uid = 1999")).problems;
    assert!(
        problems.len() == 1 && problems[0].contains(&format!("chown -R --from={home} 1999:")),
        "{problems:?}"
    );

    apply_to(&root, &system(""));
    assert!(
        !read("passwd").contains("bob:")
            && !read("shadow").contains("bob:")
            && read("passwd").contains("eve:")
    );
}

/// A user cannot read or change system files through links in their home directory.
#[test]
fn links_in_a_home_directory_cannot_reach_system_files() {
    for image in ["with a place for keys", "without"] {
        let root = debian();
        if image == "without" {
            fs::write(root.path().join("etc/ssh/sshd_config"), "").unwrap();
        }
        let text = "[all]\nusers.ann = {uid = 1001, ssh-keys = 'key'}\nfiles.'/home/ann/.config/tool/rc'.text = 'x'\n";
        apply_to(&root, &system(text));
        let home = root.path().join("home/ann");
        let file = fs::metadata(home.join(".config/tool/rc")).unwrap();
        assert_eq!((file.uid(), fs::metadata(home.join(".config")).unwrap().uid()), (1001, 1001));
        let trap = root.path().join("etc/profile.d");
        fs::create_dir_all(trap.join("tool")).unwrap();
        for name in [".ssh", ".config"] {
            let _ = fs::remove_dir_all(home.join(name));
            symlink("/etc/profile.d", home.join(name)).unwrap();
        }
        for text in [&text.replace("'key'", "'evil'").replace("'x'", "'evil'"), ""] {
            apply_to(&root, &system(text));
            assert_eq!(fs::read_dir(&trap).unwrap().count(), 1, "{image}: {text}");
            assert_eq!(fs::read_dir(trap.join("tool")).unwrap().count(), 0, "{image}: {text}");
        }
    }
}

/// Creates a directory or a file of a user.
fn as_user(path: &Path, uid: u32, mode: u32, content: Option<&[u8]>) {
    match content {
        Some(content) => fs::write(path, content).unwrap(),
        None => fs::create_dir_all(path).unwrap(),
    }
    std::os::unix::fs::chown(path, Some(uid), Some(uid)).unwrap();
    fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(mode)).unwrap();
}

#[test]
fn a_link_in_the_directory_of_a_service_redirects_no_file_and_no_mount() {
    let root = debian();
    let app = root.path().join("srv/app");
    as_user(&app, 990, 0o755, None);
    let text = "all.files.'/srv/app/conf/app.conf'.text = 'one'\n";
    apply_to(&root, &system(text));
    let trap = root.path().join("etc/trap");
    fs::create_dir(&trap).unwrap();
    fs::remove_dir_all(app.join("conf")).unwrap();
    symlink("/etc/trap", app.join("conf")).unwrap();

    let text = text.replace("one", "two") + "all.mounts.'/srv/app/conf/data'.what = 'server:/data'\n";
    let problems = apply_to(&root, &system(&text)).problems;
    assert_eq!(
        problems.iter().filter(|problem| problem.contains("`conf` is a link")).count(),
        2,
        "{problems:?}"
    );
    assert_eq!(fs::read_dir(&trap).unwrap().count(), 0);
    assert!(!fs::read_to_string(root.path().join("etc/fstab")).unwrap_or_default().contains("server"));
}

#[test]
fn a_user_who_creates_a_path_first_does_not_get_the_file() {
    let root = debian();
    let at = |path: &str| root.path().join(path);
    as_user(&at("var/tmp"), 0, 0o1777, None);
    as_user(&at("var/tmp/own"), 1001, 0o755, None);
    as_user(&at("srv/app"), 990, 0o755, None);
    for path in ["var/tmp/file", "var/tmp/own/file"] {
        as_user(&at(path), 1001, 0o666, Some(b""));
    }
    as_user(&at("srv/app/kept"), 990, 0o640, Some(b""));
    as_user(&at("srv/app/program"), 990, 0o4755, Some(b""));
    let text = "[all.files]\n'/var/tmp/file'.text = 'x'\n'/var/tmp/own/file'.text = 'x'\n\
                '/srv/app/kept'.text = 'x'\n'/srv/app/program' = {text = 'x', owner = 'root'}\n";
    for _ in 0..2 {
        apply_to(&root, &system(text));
        let owner = |path: &str| {
            fs::metadata(at(path)).map(|metadata| (metadata.uid(), metadata.mode() & 0o7777)).unwrap()
        };
        let owners = ["var/tmp/file", "var/tmp/own/file", "srv/app/kept", "srv/app/program"].map(owner);
        assert_eq!(owners, [(0, 0o644), (0, 0o644), (990, 0o640), (0, 0o755)]);
    }
}

#[test]
fn a_huge_file_of_a_user_holds_up_only_its_own_path() {
    let root = debian();
    as_user(&root.path().join("var/tmp"), 0, 0o1777, None);
    as_user(&root.path().join("var/tmp/file"), 1001, 0o644, Some(&vec![0; 64 << 20]));
    for motd in ["one", "two"] {
        let text = format!("[all.files]\n'/var/tmp/file'.text = 'x'\n'/etc/motd'.text = '{motd}'\n");
        let problems = apply_to(&root, &system(&text)).problems;
        assert!(problems.iter().any(|problem| problem.contains("too large")), "{problems:?}");
        assert_eq!(fs::read_to_string(root.path().join("etc/motd")).unwrap(), motd);
    }
}

#[test]
fn files_of_lines_keep_other_encodings_and_links() {
    let root = debian();
    let passwd = root.path().join("etc/passwd");
    let latin =
        [fs::read(&passwd).unwrap(), b"j\xfcrg:x:1005:1005:J\xfcrg:/home/j:/bin/sh\n".to_vec()].concat();
    fs::write(&passwd, &latin).unwrap();
    let text = "[all]\nusers.ann.ssh-keys = 'k'\nmounts.'/data'.what = '/dev/sdb'\n";
    apply_to(&root, &system(text));
    assert!(fs::read(&passwd).unwrap().starts_with(&latin));
    apply_to(&root, &system(""));
    assert_eq!(fs::read(&passwd).unwrap(), latin);

    fs::write(root.path().join("etc/mounts"), "UUID=1 /boot ext4 defaults 0 0\n").unwrap();
    symlink("mounts", root.path().join("etc/fstab")).unwrap();
    assert!(apply_to(&root, &system(text)).problems[0].starts_with("/etc/fstab stays as it is"));
    assert!(fs::read_to_string(root.path().join("etc/fstab")).unwrap().starts_with("UUID=1"));
    // If `apply` cannot read the users, it removes none of their files.
    fs::rename(&passwd, root.path().join("etc/users")).unwrap();
    symlink("users", &passwd).unwrap();
    assert!(apply(&system(""), &Root::with_own_run(root.path()).unwrap()).is_err());
    assert!(root.path().join("etc/ssh/authorized_keys.d/ann").exists());
}

#[test]
fn a_mount_point_keeps_its_owner_and_hides_no_keys() {
    let root = debian();
    fs::write(root.path().join("etc/ssh/sshd_config"), "").unwrap();
    fs::create_dir(root.path().join("scratch")).unwrap();
    fs::set_permissions(root.path().join("scratch"), fs::Permissions::from_mode(0o1777)).unwrap();
    let text = "[all]\nmounts = {'/home' = {what = 'server:/home'}, '/scratch' = {what = '/dev/sdb'}}\nusers.ann.ssh-keys = 'k'\n";
    let applied = apply_to(&root, &system(text));
    assert!(applied.problems[0].contains("/home/ann is mounted"), "{applied:?}");
    assert!(!root.path().join("home/ann").exists());
    assert_eq!(fs::metadata(root.path().join("scratch")).unwrap().mode() & 0o7777, 0o1777);
}

#[test]
fn a_failed_restore_is_retried_later() {
    let root = debian();
    apply_to(&root, &system("all.files.'/etc/motd'.text = 'new'"));
    let motd = root.path().join("etc/motd");
    fs::remove_file(&motd).unwrap();
    fs::create_dir_all(motd.join("in the way")).unwrap();
    assert!(apply_to(&root, &system("")).problems[0].starts_with("/etc/motd: "));
    fs::remove_dir_all(&motd).unwrap();
    apply_to(&root, &system(""));
    assert_eq!(fs::read_to_string(&motd).unwrap(), "Debian\n");
}

#[test]
fn an_image_with_cloud_init_gets_a_seed() {
    let root = debian();
    let text = "all.user-data = 'seed'\n";
    assert!(apply_to(&root, &system(text)).problems[0].contains("no cloud-init"));
    fs::create_dir_all(root.path().join("usr/bin")).unwrap();
    fs::write(root.path().join("usr/bin/cloud-init"), "").unwrap();
    assert_eq!(apply_to(&root, &system(text)).problems, [""; 0]);
    let read = |path: &str| fs::read_to_string(root.path().join(path)).unwrap();
    let seed = |name: &str| read(&format!("var/lib/cloud/seed/nocloud/{name}"));
    assert_eq!(
        (seed("user-data"), seed("network-config")),
        ("#cloud-config\n{}\n".into(), "config: disabled\n".into())
    );
    assert!(seed("meta-data").contains("local-hostname: n1\n"));
    let settings = read("etc/cloud/cloud.cfg.d/99-bootfabric.cfg");
    assert!(settings.contains("NoCloud") && settings.contains("network: {config: disabled}"), "{settings}");
    // Without user data, cloud-init searches no other source, and the image's own seed is kept.
    apply_to(&root, &system(""));
    assert_eq!(seed("user-data"), "#cloud-config\n{}\n");
    fs::create_dir_all(root.path().join("var/lib/cloud/seed/nocloud")).unwrap();
    let other = debian();
    for path in ["usr/bin/cloud-init", "var/lib/cloud/seed/nocloud/user-data"] {
        fs::create_dir_all(other.path().join(path).parent().unwrap()).unwrap();
        fs::write(other.path().join(path), "own").unwrap();
    }
    apply_to(&other, &system(""));
    let own = |path: &str| fs::read_to_string(other.path().join(path)).unwrap();
    assert_eq!(own("var/lib/cloud/seed/nocloud/user-data"), "own");
    assert!(!own("etc/cloud/cloud.cfg.d/99-bootfabric.cfg").contains("NoCloud"));
}

#[test]
fn the_name_of_a_machine_with_an_address_leaves_the_loopback() {
    let root = debian();
    fs::write(root.path().join("etc/hosts"), "127.0.1.1 n1.lab.example n1\n").unwrap();
    apply_to(&root, &system(""));
    let hosts = fs::read_to_string(root.path().join("etc/hosts")).unwrap();
    assert!(hosts.lines().find(|line| line.contains("n1")).unwrap().starts_with("10.77.0.9"), "{hosts}");
}

#[test]
fn a_ca_in_the_place_of_any_distribution_reaches_the_place_of_the_image() {
    let text = "all.files = {'/usr/local/share/ca-certificates/a.pem'.text = 'a', '/etc/pki/ca-trust/source/anchors/b.crt'.text = 'b'}";
    assert!(apply_to(&debian(), &system(text)).problems[0].contains("add the package ca-certificates"));
    for (program, files) in [
        (
            "update-ca-certificates",
            ["/usr/local/share/ca-certificates/a.pem.crt", "/usr/local/share/ca-certificates/b.crt"],
        ),
        (
            "update-ca-trust",
            ["/etc/pki/ca-trust/source/anchors/a.pem.crt", "/etc/pki/ca-trust/source/anchors/b.crt"],
        ),
    ] {
        let root = debian();
        fs::create_dir(root.path().join("usr/sbin")).unwrap();
        fs::write(root.path().join("usr/sbin").join(program), "").unwrap();
        assert_eq!(apply_to(&root, &system(text)).problems, [""; 0]);
        let opened = RootDir::open(root.path()).unwrap();
        assert_eq!(files.map(|path| opened.read(path).unwrap()), ["a", "b"]);
        let unit =
            opened.read("/run/systemd/system/sysinit.target.wants/bootfabric-certificates.service").unwrap();
        assert!(unit.contains(&format!("ExecStart={program} ")), "{unit}");
    }
}

/// Directory links in an image cannot affect files outside of that image.
#[test]
fn links_of_an_image_stay_inside_its_root() {
    let root = debian();
    let outside = tempfile::tempdir().unwrap();
    symlink(outside.path(), root.path().join("opt")).unwrap();
    symlink("../../../../../../../../..", root.path().join("srv")).unwrap();
    let text = "all.files = {'/opt/a'.text = 'a', '/srv/b'.text = 'b', '/etc/motd'.text = 'new'}\n";
    let problems = apply_to(&root, &system(text)).problems;
    assert!(problems[0].starts_with("/opt/a: the link /opt leads to nothing in the root"), "{problems:?}");
    assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
    assert!(!Path::new("/b").exists() && root.path().join("b").exists());
    assert_eq!(fs::read_to_string(root.path().join("etc/motd")).unwrap(), "new");
}

#[test]
fn missing_distribution_settings_are_reported() {
    let root = debian();
    fs::create_dir_all(root.path().join("usr/sbin")).unwrap();
    fs::write(root.path().join("usr/sbin/chronyd"), "").unwrap();
    let text = "all = {ntp = '10.77.0.1', users.ann.admin = true, units.missing = 'enabled'}\n";
    let problems = apply_to(&root, &system_on(text, "ID=other")).problems;
    for word in ["`admin-group` in its [os.ID]", "`time-sources` in its [os.ID]", "no such unit"] {
        assert!(problems.iter().any(|problem| problem.contains(word)), "{word}: {problems:#?}");
    }
    let text = format!("{text}os.other = {{admin-group = 'sudo', time-sources = '/etc/chrony/x'}}\n");
    let Applied { problems, changed, .. } = apply_to(&root, &system_on(&text, "ID=other"));
    assert!(problems.len() == 1 && changed.contains_key("/etc/chrony/x"), "{problems:?}");
}

#[test]
fn the_time_servers_of_a_lease_count_only_without_configured_ones_and_need_no_program() {
    let leased = |text| System { leased_ntp: vec!["172.20.0.1".into()], ..system(text) };
    let root = debian();
    fs::create_dir_all(root.path().join("usr/sbin")).unwrap();
    fs::write(root.path().join("usr/sbin/chronyd"), "").unwrap();
    for (text, server) in [("", "172.20.0.1"), ("all.ntp = 'time.example'", "time.example")] {
        let system = leased(text);
        assert_eq!(apply_to(&root, &system).problems, [""; 0]);
        let sources = root.path().join(system.time_sources.unwrap().trim_start_matches('/'));
        assert_eq!(fs::read_to_string(sources).unwrap(), format!("server {server} iburst\n"));
    }
    fs::remove_dir_all(root.path().join("usr")).unwrap();
    assert_eq!(apply_to(&root, &leased("")).problems, [""; 0]);
}

#[test]
fn missing_parts_of_an_image_are_reported_and_the_rest_is_applied() {
    let root = debian();
    fs::remove_dir_all(root.path().join("usr")).unwrap();
    let text = "[all]\ntimezone = 'Europe/Berlin'\nntp = 'x.example'\nunits.ssh = 'enabled'\n\
                users.ann.groups = 'none'\nfiles.'/etc/motd' = {text = 'x', owner = 'nobody-here'}\nfiles.'/bin'.text = 'x'\n";
    let Applied { problems, changed, .. } = apply_to(&root, &system(text));
    for word in ["tzdata", "chrony", "no systemd", "groups.none", "nobody-here", "a directory"] {
        assert!(problems.iter().any(|problem| problem.contains(word)), "{word}: {problems:#?}");
    }
    assert!(changed.contains_key("/etc/motd") && changed.contains_key("/etc/passwd"));
}

#[test]
fn an_interrupted_apply_loses_nothing() {
    let root = debian();
    let opened = Root::with_own_run(root.path()).unwrap();
    let before = tree(root.path());
    // The machine stopped after it saved the original state and before it wrote any file.
    let system = system("all.files.'/etc/motd'.text = 'new'");
    let node = opened.node("/etc/motd").unwrap();
    let backup = Backup {
        nodes: [("/etc/motd".into(), Original { node, home: None, only_if: None })].into(),
        ..Backup::default()
    };
    opened.save_backup(&backup).unwrap();
    apply(&system, &opened).unwrap();
    assert_eq!(fs::read_to_string(root.path().join("etc/motd")).unwrap(), "new");
    assert_ne!(tree(root.path()), before);
    fs::write(root.path().join("etc/bootfabric/configured"), "of a later version").unwrap();
    assert!(apply(&system, &opened).unwrap_err().to_string().contains("another version"));
}

#[test]
fn an_id_that_the_image_uses_leaves_accounts_as_they_were() {
    let root = debian();
    apply_to(&root, &system("all = {users.ann.uid = 1001, groups.hpc.gid = 2000}"));
    let applied = apply_to(&root, &system("all = {users.ann.uid = 1000, groups.hpc.gid = 27}"));
    assert_eq!((applied.problems.len(), applied.changed), (2, BTreeMap::new()));
}

#[test]
fn a_misspelt_unit_is_reported_in_every_state() {
    let root = debian();
    for state in ["enabled", "disabled", "masked", "masked"] {
        let problems = apply_to(&root, &system(&format!("all.units.crno = '{state}'"))).problems;
        assert!(problems.concat().contains("no such unit"), "{state}: {problems:?}");
    }
    assert_eq!(apply_to(&root, &system("all.units.'dev-sda2.swap' = 'masked'")).problems, [""; 0]);
}

#[test]
fn a_successor_learns_what_has_changed_and_a_retry_writes_only_what_has_failed() {
    let root = debian();
    let state = tempfile::tempdir().unwrap();
    let opened = Root::with_own_run(root.path()).unwrap();
    symlink("/later", root.path().join("opt")).unwrap();
    let system = system("all.files = {'/etc/motd'.text = 'new', '/opt/a'.text = 'a'}");
    let options = |written| Options { notes: Some(state.path().join("notes")), written, repairs: false };
    let first = apply_with(&system, &opened, &options(Fingerprints::default())).unwrap();
    assert!(first.changed.contains_key("/etc/motd") && first.failed.iter().eq(["/opt/a"]), "{first:?}");
    assert_eq!(apply_with(&system, &opened, &options(Fingerprints::default())).unwrap(), first);

    fs::remove_file(state.path().join("notes")).unwrap();
    fs::create_dir(root.path().join("later")).unwrap();
    fs::write(root.path().join("etc/motd"), "by hand").unwrap();
    let retry = apply_with(&system, &opened, &options(first.expected.fingerprints())).unwrap();
    assert!(retry.changed.keys().eq(["/opt/a"]) && retry.problems.is_empty(), "{retry:?}");
}

/// Optional fragments of a configuration.
const PARTS: [&str; 15] = [
    "files.'/etc/hosts'.text = 'whole'",
    "timezone = 'Europe/Berlin'",
    "ntp = ['10.77.0.1', 'time.example']",
    "users.ann = {uid = 1001, admin = true, ssh-keys = 'k'}",
    "users.debian = {shell = '/bin/bash', groups = 'sudo'}",
    "users.root.ssh-keys = 'k'",
    "groups.hpc = {gid = 2000}",
    "files.'/etc/motd'.text = 'x'",
    "files.'/etc/new/a'.text = 'a'",
    "files.'/etc/new/b'.link = 'a'",
    "units.cron = 'disabled'",
    "units.ssh = 'masked'",
    "units.own.text = \"[Install]\\nWantedBy=new.target\\n\"",
    "mounts.'/data' = {what = '/dev/sdb'}",
    "sysctl = {'vm.swappiness' = 1}",
];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    fn any_configuration_applies_independently_of_the_previous_one_and_leaves_nothing_behind(
        first in proptest::sample::subsequence(&PARTS[..], 0..=PARTS.len()),
        second in proptest::sample::subsequence(&PARTS[..], 0..=PARTS.len()),
    ) {
        let text = |parts: &[&str]| format!("[all]\n{}\n", parts.join("\n"));
        let first = system(&text(&first));
        let second = system(&text(&second));
        let changed = debian();
        let fresh = debian();
        apply_to(&changed, &first);
        prop_assert_eq!(apply_to(&changed, &first).changed, BTreeMap::new());
        apply_to(&changed, &second);
        apply_to(&fresh, &second);
        prop_assert_eq!(difference(&tree(changed.path()), &tree(fresh.path())), Vec::<String>::new());
        let nothing = system("");
        let image = debian();
        for root in [&changed, &image] {
            apply_to(root, &nothing);
        }
        prop_assert_eq!(difference(&tree(changed.path()), &tree(image.path())), Vec::<String>::new());
    }
}

#[test]
fn settled_hosts_are_planned_again_only_if_they_or_the_file_change() {
    let root = debian();
    let opened = Root::with_own_run(root.path()).unwrap();
    let path = root.path().join("etc/hosts");
    let original = fs::read_to_string(&path).ok();
    let mut written = Fingerprints::default();
    let mut apply = |system: &System| {
        let is_planned = |plan: plan::Plan| plan.texts.iter().any(|text| text.path == HOSTS);
        let was_planned =
            is_planned(plan::plan_after(written.hosts, system, &opened, &opened.backup().unwrap()));
        let options = Options { written: written.clone(), repairs: true, ..Options::default() };
        written = apply_with(system, &opened, &options).unwrap().expected.fingerprints();
        was_planned
    };
    let with_head = |more: &str| system(&format!("hosts.'10.77.0.60' = 'head'\n{more}"));
    assert!(apply(&with_head("")));
    let settled = fs::read_to_string(&path).unwrap();
    assert!(!apply(&with_head("all.files.'/etc/new'.text = 'x'")));
    assert!(!apply(&with_head("")));

    fs::write(&path, settled.replace("10.77.0.60\thead\n", "")).unwrap();
    assert!(apply(&with_head("")));
    assert!(fs::read_to_string(&path).unwrap().contains("\thead\n"));
    assert!(!apply(&with_head("all.files.'/etc/new'.text = 'x'")));
    // The originals of the lines have outlasted the calls that left the file alone.
    assert!(apply(&system("")));
    let text = fs::read_to_string(&path).unwrap();
    assert!(!text.contains("head") && text.starts_with(&original.unwrap_or_default()), "{text}");
}
