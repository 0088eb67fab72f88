//! Machines without an emulator, and twins of a configuration.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use testkit::parts::{User, done, has, refused};

use super::Running;
use crate::repository::manual::block_with;

const GUIDE: &str = "docs/01-getting-started/04-lab.md";

/// Runs a block of the guide as the user would, on a computer without QEMU.
fn run_block(user: &User, words: &str) {
    let programs = user.path("programs");
    fs::create_dir(&programs).unwrap();
    for entry in fs::read_dir("/usr/bin").unwrap().flatten() {
        if !entry.file_name().to_string_lossy().starts_with("qemu") && entry.file_name() != "bootfabric" {
            symlink(entry.path(), programs.join(entry.file_name())).unwrap();
        }
    }
    symlink(user.path("bootfabric"), programs.join("bootfabric")).unwrap();
    let mut shell = user.other(Path::new("/bin/sh"));
    let output = shell.args(["-exc", &block_with(GUIDE, words)]).env("PATH", programs).output().unwrap();
    user.run(&["lab", "destroy"]);
    done(&output);
}

fn write(user: &User, name: &str, text: &str) {
    fs::create_dir_all(user.path(name).parent().unwrap()).unwrap();
    user.write(name, text);
}

#[test]
fn the_first_topology_of_the_guide_needs_no_emulator() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let user = User::new();
    write(&user, "light.toml", &block_with(GUIDE, "[switch."));
    run_block(&user, "lab deploy light.toml");
}

#[test]
#[ignore = "soak: 40 machines boot three times, which takes both processors for minutes"]
fn the_twin_of_the_guide_rehearses_forty_machines_in_two_racks() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let user = User::new();
    for (name, words) in [("cluster.toml", "[all]"), ("nodes.toml", "n01.mac"), ("slurm.conf", "ClusterName")]
    {
        write(&user, &format!("cluster/{name}"), &block_with("docs/03-configuration/02-machines.md", words));
    }
    write(&user, "cluster/install-driver.sh", "#!/bin/sh\n");
    write(&user, "cluster/tools.tar.zst", "");
    write(&user, "cluster/racks.toml", &block_with(GUIDE, "group.compute.rack"));
    write(&user, "twin.toml", &block_with(GUIDE, "config = \"cluster\""));
    run_block(&user, "lab deploy twin.toml");
}

const TWO: &str = "\
health = 'test ! -e /run/broken'
switch.core = {}
switch.rack.uplink = 'core'
host.origin = { switch = 'core', node = true }
machine.a = { switch = 'rack', light = true, count = 2, memory = '700M' }
";

#[test]
fn each_check_of_a_machine_fails_when_it_is_false() {
    let Some(lab) = Running::deploy(User::new(), TWO) else { return };
    lab.done("wait healthy a*");
    assert!(lab.done("inspect").contains("start no firmware, kernel or init"));
    assert_eq!(
        lab.done("exec a* -- awk '/MemTotal/ { print $2 }' /proc/meminfo"),
        "a1: 716800\na2: 716800\n"
    );
    lab.fails("wait off a1 --within 1s", "a1 is not off");
    lab.fails("expect boots a1 --at-least 2", "boots of a1 is 1.00");
    lab.fails("expect copies-in a1 --at-most 0.5", "copies-in of a1 is 1.00");
    lab.fails("exec a1 -- head -c 600000 /dev/zero", "the output is cut");

    lab.done("exec a1 -- touch /run/broken");
    lab.fails("wait healthy a* --within 1s", "a1: health: `test ! -e /run/broken` fails");
    assert_eq!(lab.inspect("a1", "state"), "failed");
    lab.done("exec a1 -- reboot");
    lab.done("wait healthy a1");
    lab.done("expect boots a1 --at-least 2");

    lab.done("power hang a1");
    lab.fails("wait healthy a1 --within 1s", "it hangs");
    lab.fails("wait serving a1 --within 1s", "it hangs");
    assert_eq!(lab.inspect("a1", "state"), "hung");
    lab.fails(&format!("exec a2 -- ping -c 1 -W 1 {}", lab.inspect("a1", "address")), "");
    lab.done("power resume a1");
    lab.done("wait serving a1");

    lab.done("fault silence dhcp,tftp,http --of a1");
    lab.fails("wait serving a1 --within 1s", "dhcp is silenced");
    lab.done("fault speak a1");
    lab.done("fault link a1 --loss 100%");
    lab.fails("wait serving a1 --within 1s", "loses all frames");
    lab.done("fault link a1 --clear");

    lab.done("fault link a1 --down");
    lab.fails("wait serving a1 --within 1s", "its link is down");
    lab.done("exec a1 --within 20s -- grep -x 0 /sys/class/net/eth0/carrier");

    // Process 2 is the node.
    lab.done("exec a2 -- kill -KILL 2");
    lab.done("exec a2 --within 1m -- sh -c 'test ! -e /proc/2 && /run/bootfabric/bin/bootfabric status'");
    lab.done("wait serving a2");
    lab.done("expect boots a2 --at-most 1");
    lab.done("exec a2 -- sh -c '(sleep 0.2; poweroff) &'");
    lab.done("wait off a2");
    lab.fails("wait healthy a2", "switched itself off");
    lab.fails("wait serving a2", "switched itself off");
}

/// Two routed racks of a private fabric. The secret `token` is not on the disk.
const ROUTED: &str = "\
all.image = 'compute'
[all.files]
'/etc/key'.secret = 'key'
'/etc/token'.secret = 'token'
'/etc/motd'.text = 'first'
[subnet.'10.77.0.0/22']
routers = '10.77.0.1'
[subnet.'10.88.1.0/24']
routers = '10.88.1.254'
pools = '10.88.1.100-10.88.1.200'
[node.head]
mac = '52:54:00:00:00:01'
address = '10.77.0.2'
image = 'service@7'
[node.'n[1-2]']
address = '10.88.1.1-10.88.1.2'
rack = 'far'
";

#[test]
fn a_twin_has_the_subnets_and_images_of_its_configuration_and_no_real_secret() {
    let user = User::new();
    write(&user, "cluster/cluster.toml", ROUTED);
    write(&user, "cluster/key", "the real key");
    let Some(lab) = Running::deploy(user, "config = 'cluster'\ntwin = true\ninit = ['--private']\n") else {
        return;
    };
    lab.done("wait healthy head n*");
    assert_eq!(lab.inspect("n2", "address"), "10.88.1.2");
    assert_eq!(lab.inspect("n2", "switches"), serde_json::json!(["far"]));
    lab.done("exec n1 -- sh -c 'ip route | grep \"default via 10.88.1.254\" && ping -c 1 head'");

    // Waves are planned for the machines that the origin knows to be running.
    lab.done("exec origin --within 2m -- sh -c 'bootfabric status | grep \"All 3 machines are up\"'");
    write(&lab.0, "cluster/cluster.toml", &ROUTED.replace("first", "second"));
    let plan = lab.done(&format!(
        "exec origin -- sh -c 'bootfabric config set --yes --waves {} 2>&1'",
        lab.0.path("cluster").display()
    ));
    assert!(plan.contains("reboots through DHCP") && !plan.contains("kexec"), "{plan}");
    lab.done("exec n* --within 2m -- grep second /etc/motd");
    let secrets = lab.done("exec n2 -- cat /etc/key /etc/token");
    assert_eq!(secrets.matches("stands in for the secret").count(), 2, "{secrets}");
}

#[test]
fn a_part_of_a_site_with_its_own_dhcp_server_boots_and_gets_a_version_from_this_computer() {
    let user = User::new();
    let cluster = ROUTED
        .replace("routers", "dhcp = 'site'\nrouters")
        .replace("n[1-2]", "n[1-4]")
        .replace(".1.2'", ".1.4'");
    write(
        &user,
        "cluster/cluster.toml",
        &cluster.replace("[node.head]", "[group.service]\n[node.head]\ngroup = 'service'"),
    );
    write(&user, "lab.toml", "config = 'cluster'\ntwin = 'n5'\n");
    has(&refused(&user.run(&["lab", "validate"])), &["lab.toml:2: twin:", "n5"]);
    let Some(lab) = Running::deploy(user, "config = 'cluster'\ntwin = 'n1,@service'\n") else { return };
    lab.done("wait healthy head n*");
    assert_eq!([lab.inspect("head", "address"), lab.inspect("n1", "address")], ["10.77.0.2", "10.88.1.1"]);
    lab.fails("power on n2", "n2");
    lab.done("exec origin -- grep 10.88.1.1 /run/site.leases");
    lab.done("exec origin --within 1m -- bootfabric status --check");

    let own_network = fs::read_link("/proc/self/ns/net").unwrap();
    assert_eq!(
        lab.done("exec origin --online -- readlink /proc/self/ns/net").trim(),
        own_network.to_str().unwrap()
    );
    lab.done("exec origin --online -- bootfabric image set compute --cmdline quiet");
    lab.done("exec origin --online -- bootfabric rollout start compute@2 --yes");
    lab.done("exec n1 --within 2m -- grep quiet /proc/cmdline");
}

#[test]
fn light_machines_boot_behind_a_relay_without_ipv4() {
    let text = "network = 'ipv6'\nrouter.relay-to = 'origin'\n\
                switch.near.subnet = '10.77.0.0/22'\nswitch.far.subnet = '10.88.1.0/24'\n\
                host.origin = { switch = 'near', node = true, address = '10.77.0.2/22' }\n\
                machine.a = { switch = 'far', light = true }";
    let Some(lab) = Running::deploy(User::new(), text) else { return };
    lab.done("wait healthy a --within 2m");
    assert!(lab.inspect("a", "address").as_str().unwrap().starts_with("fd4c:a58:100:"));
}
