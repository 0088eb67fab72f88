//! Checks judge the present, faults show and end, and a lab leaves the computer as it was. Only hosts run here.

use std::fs;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::json;
use testkit::parts::{User, done, refused};
use testkit::{TIMEOUT, eventually, this_program};

use super::{Running, left};

const RACKS: &str = "\
router.relay-to = 'one'
switch.r1 = { subnet = '10.77.0.0/22', rate = '100mbit' }
switch.r2.subnet = '10.88.2.0/24'
host.one = { switch = 'r1', address = '10.77.0.2/22' }
host.near = { switch = 'r1', address = '10.77.0.3/22' }
host.two = { switch = 'r2', address = '10.88.2.2/24', run = 'until [ -e /run/stop ]; do sleep 0.1; done; echo broken; exit 3' }
";

const ONE_HOST: &str = "[switch.core]\n[host.one]\nswitch = 'core'\n";

fn ping(from: &str, address: &str) -> String {
    format!("exec {from} -- ping -c 1 -W 1 {address}")
}

#[test]
fn inspect_lists_each_fault_until_it_is_removed() {
    let Some(lab) = Running::deploy(User::new(), RACKS) else { return };
    for (fault, name, shown, remedy) in [
        ("link one --down", "one", json!(["link down"]), "link one --clear"),
        ("link r1 --loss 0.1% --delay 50ms", "r1", json!(["loss 0.1%", "delay 50ms"]), "link r1 --clear"),
        ("link r1 --rate 2mbit", "r1", json!(["rate 2mbit"]), "link r1 --rate default"),
        ("split r1 one", "r1", json!(["split from one"]), "heal r1"),
        (
            "silence dhcp,http --of router",
            "router",
            json!(["dhcp silenced", "http silenced"]),
            "speak router",
        ),
    ] {
        lab.done(&format!("fault {fault}"));
        assert_eq!(lab.inspect(name, "faults"), shown);
        assert!(lab.done("inspect").contains(shown[0].as_str().unwrap()));
        lab.done(&format!("fault {remedy}"));
        assert_eq!(lab.inspect(name, "faults"), json!([]));
    }
    let uplink = lab.inspect("r1-uplink", "namespace");
    let rates = lab.done(&format!("exec one -- tc -n {} qdisc", uplink.as_str().unwrap()));
    assert!(rates.contains("rate 100Mbit"), "{rates}");

    // A fault outlasts a power cycle, and can end while its node is off.
    lab.done("fault split r1 one");
    lab.done("power cycle one");
    lab.fails(&ping("one", "10.77.0.3"), "");
    lab.fails("fault heal one", "`lab fault heal r1`");
    lab.done("fault heal r1");
    lab.done("fault link one --down");
    lab.done("power off one");
    lab.done("fault link one --up");
    lab.done("power on one");
    lab.done("exec one --within 20s -- ping -c 1 -W 1 10.88.2.2");

    lab.done("fault link router --down");
    lab.fails(&ping("one", "10.77.0.1"), "");
    lab.fails(&ping("two", "10.88.2.1"), "");
    lab.fails("fault split r1 r2", "r2 is not plugged into r1");
    lab.fails("power off r2", "`r2` is a switch");
}

#[test]
fn each_check_of_a_host_fails_when_it_is_false() {
    let Some(lab) = Running::deploy(User::new(), RACKS) else { return };
    let macs = || lab.done("exec '*' -- sh -c 'cat /sys/class/net/eth*/address'");
    let before = macs();
    assert!(before.lines().filter(|line| line.starts_with("router: 02:")).count() == 2, "{before}");
    lab.done("power cycle one router");
    assert_eq!(macs(), before);

    for check in [
        "wait healthy",
        "wait serving",
        "wait off",
        "expect boots",
        "expect copies-in",
        "expect megabytes-in",
    ] {
        let limit = if check.starts_with("expect") { "--at-most 1" } else { "" };
        lab.fails(&format!("{check} nobody {limit}"), "no `nobody`");
    }
    lab.fails("exec 'nobody*' -- true", "no host or machine `nobody*`");
    lab.fails("wait off one --within 1s", "one is not off");
    lab.fails("expect boots one --at-most 1", "one is no machine");
    lab.fails("expect megabytes-in one --at-least 1", "megabytes-in of one is 0.0");
    lab.fails("exec '*o*' -- sh -c 'ip address | grep -q 10.88.2'", "one: the command exited with status 1");
    lab.fails("capture one -- no such filter", "tcpdump has ended");

    lab.done("wait healthy two");
    lab.done("exec two -- touch /run/stop");
    eventually("the failure", TIMEOUT, || (lab.inspect("two", "state") == "failed").then_some(())).unwrap();
    lab.fails("wait healthy two", "broken");
    lab.done("power off one");
    lab.fails("wait serving one", "one is off");
}

#[test]
fn a_lab_whose_host_fails_at_once_is_not_deployed() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let user = User::new();
    user.write("lab.toml", format!("{ONE_HOST}run = 'no-such-program'\n"));
    let why = refused(&user.run(&["lab", "deploy"]));
    assert!(why.contains("no-such-program"), "{why}");
}

#[test]
fn a_lab_ends_with_the_script_that_has_deployed_it() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let user = User::new();
    let started = user.path("started");
    user.write("lab.toml", ONE_HOST);
    user.write("steps", format!("exec one -- sh -c 'touch {}; sleep 600'", started.display()));
    for signal in [Signal::SIGHUP, Signal::SIGKILL] {
        let mut run = user.command(&["lab", "run", "steps", "--deploy", "lab.toml"]);
        let mut run = run.process_group(0).stderr(Stdio::null()).spawn().unwrap();
        eventually("the script", TIMEOUT, || fs::remove_file(&started).ok()).unwrap();
        killpg(Pid::from_raw(run.id().cast_signed()), signal).unwrap();
        run.wait().unwrap();
        eventually("the end of the lab", TIMEOUT, || left(&user.path(".")).is_empty().then_some(())).unwrap();
    }
}

#[test]
fn in_a_lab_of_root_no_node_changes_the_computer() {
    const LAB: &str = "switch.s = {}\nhost.origin = { switch = 's', node = true }\nmachine.a = { switch = 's', light = true }";
    // Each attempt would change nothing if it succeeded.
    const STEPS: &str = "\
exec origin -- hostname renamed
wait healthy a
exec a -- sh -c '[ $(hostname) = a ] && [ ! -e DIRECTORY ] && [ $(ps | wc -l) -lt 10 ]'
exec a -- sh -c 'value=$(cat /proc/sys/vm/swappiness) && ! echo $value >/proc/sys/vm/swappiness'
exec a -- sh -c 'value=$(cat /proc/sys/net/core/somaxconn) && ! echo $value >/proc/sys/net/core/somaxconn'
exec * -- test ! -e DIRECTORY
exec a -- sh -c '! chmod 666 /dev/null && ! touch /run/bootfabric/bin/bootfabric && ! ls /proc/1/root/'
exec a -- sh -c '! mount -o remount,rw /proc && ! mknod /tmp/null c 1 3'
";
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("lab.toml"), LAB).unwrap();
    fs::write(directory.path().join("steps"), STEPS.replace("DIRECTORY", directory.path().to_str().unwrap()))
        .unwrap();
    // The namespace stands for the computer.
    let script = "hostname computer && \"$0\" lab run steps --deploy lab.toml && [ $(hostname) = computer ]";
    let mut run = Command::new("unshare");
    run.args(["--uts", "sh", "-c", script, this_program()])
        .current_dir(&directory)
        .env("TMPDIR", directory.path());
    done(&run.output().unwrap());
}
