//! Exports images, and changes their roots in a shell.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use insta::assert_snapshot;
use serde_json::Value;
use testkit::eventually;
use testkit::operator::Operator;
use testkit::parts::{KERNEL, done, failed, has, json_of, refused, run};
use testkit::small_disk::{small_disk, small_overlay};

use super::{leftovers, with_parts};

/// Deadline for events that come at once.
const DEADLINE: Duration = Duration::from_secs(20);
const BUILD: &str = "image build --name test --modules virtio --no-root-modules --no-shell --program /bin/busybox \
    --loader snponly.efi=loader --kernel kernel";
/// Adds a file of each kind to the root, and files that a plain copy would change.
const ROOT: &str = "cd root; mkdir -p bin dev proc run sys tmp etc srv/deep/er
cp /bin/busybox bin; ln -s busybox bin/sh; printf one >etc/one; ln etc/one srv/two; printf file >srv/deep/er/file
chown 1000:50 srv/deep; chmod 2770 srv/deep/er; mknod srv/null c 1 3; mknod srv/disk b 8 0; mkfifo srv/fifo
touch -d '2001-02-03 04:05:06Z' etc/one";
const UNPACK: &str = "tar --xattrs '--xattrs-include=*' --numeric-owner -xp";

/// Returns an operator with the image `test`, whose root has one file of each kind.
fn with_image() -> Operator {
    let operator = with_parts();
    operator.shell(ROOT);
    xattr::set(operator.path("root/etc/one"), "user.note", b"kept").unwrap();
    // cap_net_raw=ep (linux/capability.h: revision 2, effective, little endian).
    let capability = [1, 0, 0, 2, 0, 0x20, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    xattr::set(operator.path("root/sbin/init"), "security.capability", &capability).unwrap();
    operator.done(&format!("{BUILD} root --version 1")).unwrap();
    operator
}

/// Returns the command that runs `script` in the newest version of the image.
fn shell_command(operator: &Operator, options: &str, script: &str) -> Command {
    let mut command = operator.command(&format!("image shell test {options} -- /bin/busybox sh -euc"));
    command.arg(script);
    command
}

/// Runs `script` in the newest version of the image, with `--json`.
fn shell(operator: &Operator, options: &str, script: &str) -> Output {
    shell_command(operator, &format!("--json {options}"), script).output().unwrap()
}

fn images(operator: &Operator) -> Value {
    operator.done_json("image ls").unwrap()
}

/// Describes all files below `root` by name, with their hard link counts.
fn tree(root: &Path) -> BTreeMap<PathBuf, String> {
    let mut found = BTreeMap::new();
    let mut open = vec![root.to_owned()];
    while let Some(dir) = open.pop() {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            let metadata = path.symlink_metadata().unwrap();
            let kind = metadata.file_type();
            let content = if kind.is_file() { fs::read(&path).unwrap() } else { Vec::new() };
            let link = if kind.is_symlink() { fs::read_link(&path).unwrap() } else { PathBuf::new() };
            let names = if kind.is_dir() { 0 } else { metadata.nlink() };
            let attributes: BTreeMap<_, _> = xattr::list(&path)
                .unwrap()
                .map(|name| (name.clone(), xattr::get(&path, &name).unwrap()))
                .collect();
            let mode = (metadata.mode(), metadata.uid(), metadata.gid(), metadata.mtime());
            let what = (mode, metadata.rdev(), names, link, content.len(), attributes);
            found.insert(path.strip_prefix(root).unwrap().to_owned(), format!("{what:?} {content:?}"));
            if kind.is_dir() {
                open.push(path);
            }
        }
    }
    found
}

#[test]
fn gnu_tar_can_delete_from_an_exported_root() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let operator = with_image();
    operator.done("image export test -o out.tar").unwrap();
    let archive = operator.path("out.tar");
    assert_eq!(fs::metadata(&archive).unwrap().len() % 10_240, 0, "the last record is not full");
    operator.done("image export test --blob root -o out.squashfs").unwrap();
    assert_eq!(operator.shell("stat -c %a out.tar out.squashfs"), "600\n600\n");
    let names = || operator.shell("tar -tf out.tar");
    let expected = names().replace("./bin/busybox\n", "");
    operator.shell("tar --delete ./bin/busybox -f out.tar");
    assert_eq!(names(), expected);
}

#[test]
fn an_exported_root_equals_the_original() {
    // Devices and owners require root, which the lab needs too.
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let operator = with_image();
    let before = tree(&operator.path("root"));
    for file in ["out.tar", "out.tar.zst"] {
        operator.done(&format!("image export test -o {file}")).unwrap();
        operator.shell(&format!("mkdir {file}.d; {UNPACK} -f {file} -C {file}.d"));
        assert_eq!(tree(&operator.path(&format!("{file}.d"))), before, "{file}");
    }

    let shown = operator.done_json("image show test").unwrap();
    let parts: Vec<_> = shown["first_stage"].as_array().unwrap().iter().map(|part| &part["name"]).collect();
    assert_eq!(parts, ["program", "modules: other", "index of the modules"]);

    operator.done("image export test@1 --blob kernel -o vmlinuz").unwrap();
    let kernel = fs::read(operator.path(&format!("kernel/boot/vmlinuz-{KERNEL}"))).unwrap();
    assert_eq!(fs::read(operator.path("vmlinuz")).unwrap(), kernel);
    operator.done("image export test --blob snponly.efi -o loader.out").unwrap();
    assert_eq!(fs::read(operator.path("loader.out")).unwrap(), b"loader");
    operator.done("image export test --blob root -o root.squashfs").unwrap();

    std::os::unix::fs::symlink("/dev/null", operator.path("disk")).unwrap();
    let mistakes = ["-o out.tar", "--blob root -o disk", "-o out.zip"];
    assert_snapshot!(
        mistakes.map(|words| operator.transcript(&format!("image export test {words}"))).concat()
    );
    // The loaders that follow depend on this computer.
    has(
        &operator.refused("image export test --blob core -o x").unwrap(),
        &["has root, kernel, first-stage, "],
    );
    let blobs = operator.path("home/store/blobs");
    let squashfs = fs::read(operator.path("root.squashfs")).unwrap();
    let held = fs::read_dir(blobs).unwrap().map(|entry| entry.unwrap().path());
    let held = held.filter(|path| path.is_file()).find(|path| fs::read(path).unwrap() == squashfs).unwrap();
    let mut damaged = squashfs;
    damaged[5000] ^= 1;
    fs::set_permissions(&held, PermissionsExt::from_mode(0o644)).unwrap();
    fs::write(held, damaged).unwrap();
    has(&operator.refused("image export test -o damaged.tar").unwrap(), &["is damaged in the store"]);
    assert!(!operator.path("damaged.tar").exists());
}

#[test]
fn an_exported_root_builds_again_with_its_kernel() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let operator = with_parts();
    let first = operator.done_json(&format!("{} root", BUILD.replace("--no-root-modules", ""))).unwrap();
    for file in ["out.tar", "out.tar.gz", "out.tar.xz", "out.tar.zst"] {
        operator.done(&format!("image export test@1 -o {file}")).unwrap();
        has(
            &operator.shell(&format!("tar -tf {file}")),
            &[&format!("./boot/vmlinuz-{KERNEL}\n"), "./sbin/init"],
        );
        let build =
            format!("image build {file} --name again --modules virtio --no-shell --program /bin/busybox");
        assert_eq!(
            operator.done_json(&build).unwrap()["release"]["kernel"],
            first["release"]["kernel"],
            "{file}"
        );
    }
}

#[test]
fn a_shell_saves_its_result_under_another_name() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let operator = with_image();
    for (script, version) in [(":", "1"), ("echo gpu >/etc/kind", "2")] {
        let made = json_of(&shell(&operator, "--name gpu", script));
        assert_eq!((&made["release"]["name"], &made["release"]["version"]), (&"gpu".into(), &version.into()));
    }
    assert_eq!(
        operator.printed("image shell gpu --discard -- /bin/busybox cat /etc/kind").unwrap().trim(),
        "gpu"
    );
    has(
        &failed(&shell(&operator, "--name gpu", "false")),
        &["gpu@3 starts from test@1, without the changes of gpu@2"],
    );
    assert_eq!(operator.done_json("image show test").unwrap()["release"]["version"], "1");
    has(&failed(&shell(&operator, "--name NO!", "echo ran")), &["name"]);

    operator.write("gpu.toml", "name = 'gpu'\nfrom = 'test'\npackages = ['htop']");
    has(&operator.refused("image build gpu.toml").unwrap(), &["need apt"]);
    operator.write("gpu.toml", "name = 'gpu'\nfrom = 'test'\nsuite = 'trixie'");
    has(&operator.refused("image build gpu.toml").unwrap(), &["line 3: `suite` comes from the image `test`"]);
    operator.write("gpu.toml", "name = 'gpu'\nfrom = 'test'\ndisk = true");
    has(&operator.refused("image build gpu.toml").unwrap(), &["set them when you build `test`"]);
    assert_eq!(leftovers(&operator), 0);
}

#[test]
fn changes_in_a_shell_become_a_new_version() {
    // Mounting requires root, which the lab needs too.
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let operator = with_image();
    // No version is created if the command fails, changes nothing, or its changes are discarded.
    has(&failed(&shell(&operator, "", "rm /etc/one; exit 3")), &["its changes are discarded"]);
    let discarded = json_of(&shell(&operator, "--discard", "rm /etc/one"));
    assert_eq!(discarded["changes"]["removed"], 1);
    let idle = "test -c /dev/null && test -d /proc/1 && test -d /sys/class && test $$ = 1 && /bin/busybox touch /tmp/x /run/x";
    assert_eq!(json_of(&shell(&operator, "", idle))["release"], serde_json::Value::Null);

    let script = "
        echo new > /etc/new; mkdir /etc/dir; echo in > /etc/dir/file
        echo two > /etc/one; busybox chown 7:8 /srv/deep
        rm /srv/null /srv/fifo; rm -r /srv/deep/er; mkdir /srv/deep/er
        (while :; do :; done) &
    ";
    let script = script.replace("busybox ", "/bin/busybox ").replace("rm ", "/bin/busybox rm ");
    let script = script.replace("mkdir ", "/bin/busybox mkdir ");
    let made = json_of(&shell(&operator, "", &script));
    assert_eq!(made["release"]["version"], "2");
    assert_eq!(made["release"]["generation"], 2);
    let changes = (&made["changes"]["added"], &made["changes"]["changed"], &made["changes"]["removed"]);
    // /srv/deep/er comes back with another mode, and without its file. /srv/two is a hard link to /etc/one.
    assert_eq!(changes, (&3.into(), &4.into(), &3.into()));

    operator.done("image export test -o out.tar").unwrap();
    let out = operator.path("out");
    operator.shell(&format!("mkdir out; {UNPACK} -f out.tar -C out"));
    let before = tree(&operator.path("root"));
    let after = tree(&out);
    let gone = |path: &str| !after.contains_key(Path::new(path));
    assert!(
        ["srv/null", "srv/fifo", "srv/deep/er/file", "etc/resolv.conf", "tmp/x"]
            .iter()
            .all(|path| gone(path))
    );
    assert_eq!(fs::read(out.join("etc/dir/file")).unwrap(), b"in\n");
    assert_eq!(fs::read(out.join("etc/one")).unwrap(), b"two\n");
    assert_eq!(out.join("srv/two").metadata().unwrap().ino(), out.join("etc/one").metadata().unwrap().ino());
    let deep = out.join("srv/deep").metadata().unwrap();
    assert_eq!((deep.uid(), deep.gid()), (7, 8));
    for kept in ["srv/disk", "bin/busybox", "bin/sh", "sbin/init"] {
        assert_eq!(after[Path::new(kept)], before[Path::new(kept)], "{kept}");
    }
    // The earlier version did not change.
    operator.done("image export test@1 -o first.tar").unwrap();
    has(&operator.shell("tar -tf first.tar"), &["srv/deep/er/file"]);
    assert_eq!(leftovers(&operator), 0);
}

/// Names in the directory `path`.
fn names(path: &Path) -> Vec<String> {
    let names = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.collect()
}

#[test]
fn a_killed_export_leaves_nothing() {
    // Devices and owners require root, which the lab needs too.
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let operator = with_image();
    for dir in ["tools", "out"] {
        fs::create_dir(operator.path(dir)).unwrap();
    }
    // A tar without end.
    let tool = operator.path("tools/sqfs2tar");
    let pid = operator.path("pid");
    fs::write(&tool, format!("#!/bin/sh\necho $$ > {0}.part\nmv {0}.part {0}\nexec yes\n", pid.display()))
        .unwrap();
    fs::set_permissions(&tool, PermissionsExt::from_mode(0o755)).unwrap();
    let path = format!("{}:{}", operator.path("tools").display(), std::env::var("PATH").unwrap());
    let mut export = operator.command("image export test -o out/test.tar");
    let mut export = export.env("PATH", path).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let written = || {
        let pid = fs::read_to_string(&pid).ok()?;
        let io = fs::read_to_string(format!("/proc/{}/io", pid.trim())).ok()?;
        let written = io.lines().find_map(|line| line.strip_prefix("wchar: "))?.parse::<u64>().ok()?;
        (written > 1 << 20).then(|| pid.trim().to_owned())
    };
    let tool = eventually("a part is written", DEADLINE, written).unwrap();
    export.kill().unwrap();
    export.wait().unwrap();
    let ended = || (!Path::new(&format!("/proc/{tool}")).exists()).then_some(());
    eventually("what wrote it ends", DEADLINE, ended).unwrap();
    assert_eq!(names(&operator.path("out")), Vec::<String>::new());
    operator.done("image export test -o out/test.tar").unwrap();
    assert_eq!(names(&operator.path("out")), ["test.tar"]);
    let mode = operator.path("out/test.tar").metadata().unwrap().mode();
    assert_eq!(mode & 0o7777, 0o600);
}

#[test]
fn an_export_to_a_full_disk_leaves_nothing() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let operator = with_image();
    let _disk = small_disk(&operator.path("small"), "64k");
    for (options, file) in [("", "small/test.tar"), ("", "small/test.tar.zst"), ("--blob root", "small/root")]
    {
        let message = operator.refused(&format!("image export test {options} -o {file}")).unwrap();
        has(&message, &[&format!("cannot write `{file}`"), "are needed there", "No space left on device"]);
        assert_eq!(names(&operator.path("small")), Vec::<String>::new());
    }
}

#[test]
fn a_killed_shell_leaves_nothing() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let operator = with_image();
    let before = images(&operator);
    let time = format!("{}", 1_000_000 + std::process::id());
    let script = format!("echo > /etc/new; /bin/busybox touch /srv/ready; exec /bin/busybox sleep {time}");
    let mut child = shell_command(&operator, "--json", &script)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    // Finds the process inside by the last word of its command.
    let sleeping = || {
        fs::read_dir("/proc").unwrap().find_map(|entry| {
            let path = entry.ok()?.path();
            let line = fs::read(path.join("cmdline")).ok()?;
            let is_it = line.ends_with(format!("sleep\0{time}\0").as_bytes());
            is_it.then_some(path)
        })
    };
    let inside = eventually("the command sleeps", DEADLINE, sleeping).unwrap();
    let has_loop_device =
        || operator.shell("losetup -l -n -O BACK-FILE").contains(operator.directory.to_str().unwrap());
    assert!(has_loop_device() && inside.join("root/srv/ready").exists());
    child.kill().unwrap();
    child.wait().unwrap();
    eventually("it ends", DEADLINE, || sleeping().is_none().then_some(())).unwrap();
    eventually("the loop device goes", DEADLINE, || (!has_loop_device()).then_some(())).unwrap();
    assert_eq!(images(&operator), before);
    let next = shell(&operator, "--discard", "test ! -e /etc/new");
    assert!(next.status.success(), "{next:?}");
    assert_eq!(leftovers(&operator), 0);
    assert_eq!(images(&operator), before);
}

#[test]
fn a_shell_on_a_full_disk_leaves_nothing_but_its_work() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let operator = with_image();
    let _disk = small_disk(&operator.path("small"), "24m");
    operator.shell("cp -a home small");
    let state = || {
        (
            operator.done_json("image ls --fabric small/home").unwrap(),
            operator.shell("find small/home ! -type d | sort"),
        )
    };
    let before = state();
    // The first has no room for its changes, the second leaves too little for the new version.
    let dd = "/bin/busybox dd if=/dev/urandom of=/srv/noise bs=1M";
    let shell = |options: &str, script: &str| {
        shell_command(&operator, &format!("--fabric small/home {options}"), script).output().unwrap()
    };
    let message = refused(&shell("", &format!("{dd} count=100")));
    assert!(message.contains("its changes are discarded"), "{message}");
    assert_eq!(state(), before);

    let message = refused(&shell("", &format!("echo work >/etc/new; {dd} count=12")));
    assert!(message.contains("No space left on device"), "{message}");
    assert_eq!(state().0, before.0);
    let name = message.split("--resume ").nth(1).unwrap().trim();
    refused(&shell(&format!("--resume {name}"), "false"));
    done(&shell(&format!("--resume {name}"), "/bin/busybox rm /srv/noise"));
    assert_eq!(shell("--discard", "/bin/busybox cat /etc/new").stdout, b"work\n");
    assert_eq!(names(&operator.path("small/home/store/shells")), [""; 0]);
}

#[test]
fn a_shell_in_a_container_saves_resumes_and_notices_a_full_disk() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let operator = with_image();
    let fabric = operator.path("home");
    fs::rename(&fabric, operator.path("outside")).unwrap();
    let _overlay = small_overlay(&fabric, "64m");
    operator.shell("cp -aT outside home");

    // No version can be made of a root without an init, so the changes are kept.
    let script = "echo work >/etc/new; /bin/busybox rm -r /srv/deep /sbin/init";
    let message = refused(&shell(&operator, "", script));
    let name = message.split("--resume ").nth(1).expect(&message).split_whitespace().next().unwrap();
    let script = "echo '#!/bin/sh' >/sbin/init; /bin/busybox chmod 755 /sbin/init";
    let saved = shell(&operator, &format!("--resume {name}"), script);
    assert_eq!(json_of(&saved)["changes"], serde_json::json!({"added": 1, "changed": 1, "removed": 1}));
    let seen = shell(&operator, "--discard", "test ! -e /srv/deep; /bin/busybox cat /etc/new");
    assert!(seen.stdout.starts_with(b"work\n"), "{seen:?}");

    // Another program fills the disk after the shell has begun. The shell's own writes still succeed.
    let before = images(&operator);
    let script = "echo ready; read line; /bin/busybox dd if=/dev/urandom of=/srv/noise bs=1M count=4";
    let mut shell = shell_command(&operator, "--json", script)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    shell.stdout.as_mut().unwrap().read_exact(&mut [0; 6]).unwrap();
    fs::write(fabric.join("filler"), vec![1; 64 << 20]).unwrap_err();
    shell.stdin.take().unwrap().write_all(b"\n").unwrap();
    let message = refused(&shell.wait_with_output().unwrap());
    assert!(message.contains("is its disk full?"), "{message}");
    fs::remove_file(fabric.join("filler")).unwrap();
    assert_eq!(images(&operator), before);
    assert_eq!(names(&fabric.join("store/shells")), [""; 0]);
}

#[test]
fn a_small_change_in_a_shell_is_a_small_download() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let operator = with_image();
    // Small files that compress, in an order that is not that of their names.
    let mut names = vec!["./bin".to_owned(), "./sbin".to_owned(), "./etc".to_owned()];
    for number in (0..3000).map(|number| number * 1237 % 3000) {
        let lines =
            (0..60).map(|line| format!("line {}\n", blake3::hash(format!("{number} {line}").as_bytes())));
        operator.write(&format!("root/{number}"), lines.collect::<String>());
        names.push(number.to_string());
    }
    run(Command::new("tar").current_dir(operator.path("root")).args(["-cf", "../root.tar"]).args(names));
    operator.done(&format!("{BUILD} root.tar --version 2 --fast")).unwrap();
    done(&shell(&operator, "", "echo changed > /etc/one"));
    let diff = operator.done_json("image diff test@2 test@3").unwrap();
    let root = diff["blobs"].as_array().unwrap().iter().find(|blob| blob["role"] == "root").unwrap();
    assert!(root["shared_percent"].as_f64().unwrap() > 85.0, "{root}");
}
