//! `bootfabric lab try`, as an unprivileged user.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Output};

use crate::repository::manual::recipe_of_readme;

use crate::programs::lab::Running;
use testkit::cluster::assets::{Assets, RootKind};
use testkit::parts::{User, done, refused, run};
use testkit::this_program;

pub(super) fn verdict(output: &Output) -> serde_json::Value {
    let shown = String::from_utf8_lossy(&output.stderr);
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {shown}"))
}

/// Makes an unprivileged user, with a kernel and `root.tar` in the home directory.
pub(super) fn user_with_parts(root: RootKind) -> User {
    let assets = Assets::find(Path::new(this_program())).unwrap();
    let user = User::new();
    fs::copy(assets.root(root).unwrap(), user.path("root.tar")).unwrap();
    run(Command::new("cp").arg("-rL").arg(assets.kernel().unwrap()).arg(user.path("kernel")));
    user
}

const LAB: &str = "\
fabric = 'own/fabric'
patience = '2m'
[switch.s]
[host.origin]
switch = 's'
node = true
[machine.a]
switch = 's'
image = 'small@1'
memory = '512M'
clock = '2031-05-06T07:08:09'
blocked = '3s'
";

const SCRIPT: &str = "\
wait healthy a --within 3m
exec a -- sh -c 'echo \"it  works\"; cat /proc/cmdline' 
exec a -- sh -c 'busybox date +%Y | busybox grep 2031'
exec a -- sh -c '! dd if=/dev/zero of=/full bs=1M 2>/dev/null; busybox rm /full'
exec a -- busybox seq 10000
exec a -- sh -c ': >/first-boot'
exec a --within 4m -- sh -c '[ ! -e /first-boot ] || busybox reboot -f'
power off origin
exec a -- sh -c '! ping -c 1 -W 1 10.99.0.1'
power hang a
power resume a
exec a -- true
expect boots a --at-most 2
";

#[test]
#[ignore = "soak: six boots"]
fn an_unprivileged_user_tries_an_upgrade_and_an_image_that_does_not_fit() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let user = user_with_parts(RootKind::Busybox);
    let path = |name: &str| user.path(name);
    let parts = ["--kernel", "kernel", "--modules", "virtio", "--no-root-modules", "--fast"];
    done(&user.run(&["init", "--fabric", "own/fabric"]));
    for version in ["1", "2"] {
        let build =
            ["image", "build", "root.tar", "--name", "small", "--version", version, "--fabric", "own/fabric"];
        done(&user.run(&[&build[..], &parts].concat()));
    }

    let health = r#"d='a  b'; [ "${d}" = 'a  b' ] && [ ${#d} = 4 ] && [ "$$" -gt 1 ]"#;
    let upgrade = ["lab", "try", "small@2", "--from", "1", "--fabric", "own/fabric", "--json"];
    let upgrade = user.run(&[&upgrade[..], &["--patience", "100", "--health", health]].concat());
    done(&upgrade);
    let upgrade = verdict(&upgrade);
    let machines = upgrade["machines"].as_array().unwrap();
    let firmware: Vec<&str> = machines.iter().map(|one| one["firmware"].as_str().unwrap()).collect();
    assert!(upgrade["works"] == true && firmware == ["bios", "bios", "uefi"], "{upgrade}");

    let little = ["lab", "try", "root.tar", "--json", "--memory", "160", "--"];
    let output = user.run(&[&little[..], &parts].concat());
    let failed = verdict(&output);
    let failure = &failed["machines"][0]["failure"];
    assert!(!output.status.success() && failure["phase"] == "memory", "{failed}");
    assert!(failure["remedy"].as_str().unwrap().contains("more memory"), "{failed}");

    // A machine of a topology file: power, and commands without a network.
    fs::write(path("lab.toml"), LAB).unwrap();
    fs::write(path("one.steps"), SCRIPT).unwrap();
    done(&user.run(&["lab", "run", "one.steps", "--deploy", "lab.toml"]));

    // Copied fabrics, consoles and sockets are gone.
    let left = |name: &str| {
        let entries = fs::read_dir(path(name)).unwrap().map(|entry| entry.unwrap().file_name());
        entries.filter(|name| name.to_string_lossy().starts_with("bootfabric-lab-")).count()
    };
    assert_eq!((left("."), left("own")), (0, 0));
}

#[test]
#[ignore = "soak: one boot; light machines have the same checks in every run"]
fn the_checks_of_an_emulated_machine_judge_the_present() {
    const TEXT: &str = "\
health = 'test ! -e /run/broken'
image.small = { source = 'root.tar', options = ['--kernel', 'kernel', '--modules', 'virtio', '--no-root-modules', '--fast'] }
switch.s = {}
host.origin = { switch = 's', node = true }
machine.a = { switch = 's', memory = '512M', cards = 2, on = false }
machine.first = { switch = 's', light = true }
";
    let Some(lab) = Running::deploy(user_with_parts(RootKind::Busybox), TEXT) else { return };
    // A light machine boots the emulated one.
    for step in ["wait healthy first", "power off origin", "power on a", "wait healthy a", "wait serving a"] {
        lab.done(step);
    }
    lab.done("exec a -- touch /run/broken");
    lab.fails("wait healthy a --within 1s", "`test ! -e /run/broken` fails");
    lab.done("exec a -- rm /run/broken");
    lab.done("power hang a");
    lab.fails("wait healthy a --within 1s", "it hangs");
    assert_eq!(lab.inspect("a", "state"), "hung");
    lab.done("power resume a");
    lab.done("wait healthy a");

    lab.done("exec a -- ip link set eth1 up");
    for (change, carrier) in [("--down", 0), ("--clear", 1)] {
        lab.done(&format!("fault link a {change}"));
        for nic in ["eth0", "eth1"] {
            lab.done(&format!("exec a --within 1m -- grep -x {carrier} /sys/class/net/{nic}/carrier"));
        }
    }
    lab.done("exec a -- sh -c 'kill -KILL $(pidof bootfabric @bootfabric exe)'");
    lab.fails("wait serving a --within 1s", "a does not serve");
}

#[test]
#[ignore = "soak: one boot; twins of light machines are part of every run"]
fn a_twin_has_an_emulated_canary() {
    const TEXT: &str = "\
config = 'cluster.toml'
twin = true
image.small = { source = 'root.tar', options = ['--kernel', 'kernel', '--modules', 'virtio', '--no-root-modules', '--fast'] }
machine.n1 = { light = false, memory = '512M' }
";
    let user = user_with_parts(RootKind::Busybox);
    fs::write(user.path("cluster.toml"), "[node.'n[1-3]']\naddress = '10.77.0.11-10.77.0.13'\nrack = 'r1'\n")
        .unwrap();
    let Some(lab) = Running::deploy(user, TEXT) else { return };
    lab.done("wait healthy *");
    assert_eq!(lab.inspect("n1", "address"), "10.77.0.11");
    assert_eq!(lab.done("exec * -- hostname"), "n1: n1\nn2: n2\nn3: n3\n");
    // Only a real boot has the threads of a kernel.
    lab.done("exec n1 -- grep -x kthreadd /proc/2/comm");
    lab.fails("exec n2 -- grep -x kthreadd /proc/2/comm", "");
}

/// The regular test run already covers a machine with too little memory.
#[test]
#[ignore = "soak: two more trials, one with a Debian"]
fn a_verdict_names_why_an_image_fails() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let user = user_with_parts(RootKind::Debian);
    let try_with = |modules: &str| {
        let args = ["lab", "try", "root.tar", "--json", "--", "--kernel", "kernel", "--modules", modules];
        let output = user.run(&args);
        assert!(!output.status.success());
        verdict(&output)["machines"][0]["failure"].clone()
    };

    let no_driver = try_with("loop");
    assert!(no_driver["why"].as_str().unwrap().contains("driver"), "{no_driver}");

    let units = user.path("etc/systemd/system");
    fs::create_dir_all(units.join("multi-user.target.wants")).unwrap();
    let broken = "[Service]\nExecStart=/bin/sh -c 'echo no licence; exit 1'\n";
    fs::write(units.join("broken.service"), broken).unwrap();
    symlink("../broken.service", units.join("multi-user.target.wants/broken.service")).unwrap();
    let names = ["broken.service", "multi-user.target.wants/broken.service"];
    let mut add = Command::new("tar");
    add.arg("--append").arg("--file").arg(user.path("root.tar")).args(["--owner=0", "--group=0"]);
    run(add.arg("-C").arg(user.path(".")).args(names.map(|name| format!("./etc/systemd/system/{name}"))));
    let unit = try_with("virtio");
    let why = unit["why"].as_str().unwrap();
    assert!(why.contains("broken.service") && why.contains("no licence"), "{unit}");

    run(Command::new("tar").arg("-cf").arg(user.path("root.tar")).arg("-C").arg(user.path(".")).arg("etc"));
    let printed = refused(&user.run(&["lab", "try", "root.tar", "--", "--kernel", "kernel"]));
    assert!(printed.contains("has no init"), "{printed}");
}

/// systemd measures the boot only with a signed image and a TPM. The verdict needs a system that is not degraded, as a
/// rollout's health check does.
#[test]
#[ignore = "verify: only machines give `lab try` its verdict, and run systemd under Secure Boot"]
fn the_recipe_of_the_readme_is_healthy_with_secure_boot() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let user = User::new();
    fs::write(user.path("base.toml"), recipe_of_readme()).unwrap();
    let tried = user.with_ids(&["lab", "try", "base.toml", "--secure-boot", "--json"]);
    let shown = verdict(&tried);
    assert!(tried.status.success() && shown["works"] == true, "{shown}");
}

/// The first thing that a newcomer tries. Recipes need a range of user ids, which most distributions give to each user.
#[test]
#[ignore = "soak: installs a Debian, and boots it twice"]
fn an_unprivileged_user_tries_a_recipe_of_three_lines() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let user = User::new();
    let recipe = "suite = 'bookworm'\nkernel = 'linux-image-cloud-amd64'\n\
                  packages = ['systemd-sysv', 'udev', 'dbus', 'iproute2', 'kmod']\n";
    fs::write(user.path("base.toml"), recipe).unwrap();
    let tried = user.with_ids(&["lab", "try", "base.toml", "--json", "--report", "report.html"]);
    let shown = verdict(&tried);
    assert!(tried.status.success() && shown["works"] == true, "{shown}");
    assert!(fs::read_to_string(user.path("report.html")).unwrap().contains("VERDICT: base.toml works"));
}
