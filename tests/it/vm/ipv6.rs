//! Real firmware boots over IPv6, in the lab of an unprivileged user.

use std::fs;
use std::path::Path;

use super::lab_try::{user_with_parts, verdict};
use testkit::cluster::assets::RootKind;
use testkit::parts::done;

/// How much of each console and log a failure prints, and of the timeline, in lines.
const LOG_LINES: usize = 60;
const TIMELINE_LINES: usize = 400;

/// Prints the consoles, logs and events that a lab has kept in `directory`.
fn print_files(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path();
        let count = match path.extension().and_then(|ending| ending.to_str()) {
            Some("console" | "log") => LOG_LINES,
            Some("jsonl") => TIMELINE_LINES,
            _ => continue,
        };
        let bytes = fs::read(&path).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes).replace('\x1b', "");
        let lines: Vec<&str> = text.lines().filter(|line| !line.contains("\"progress\"")).collect();
        println!("==> {}\n{}", path.display(), lines[lines.len().saturating_sub(count)..].join("\n"));
    }
}

/// Deploys the topology `lab` with the configuration `first`, and runs `script`, in which `SECOND` is a file with `second`.
fn run(lab: &str, first: &str, second: &str, script: &str) {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let user = user_with_parts(RootKind::Busybox);
    let lab = format!("name = 'six'\nconfig = 'first.toml'\ndefaults.memory = '768M'\n{lab}");
    let script = script.replace("SECOND", user.path("second.toml").to_str().unwrap());
    for (name, text) in [
        ("lab.toml", lab.as_str()),
        ("first.toml", first),
        ("second.toml", second),
        ("lab.steps", script.as_str()),
    ] {
        fs::write(user.path(name), text).unwrap();
    }
    done(&user.run(&["lab", "validate", "lab.toml", "lab.steps"]));
    done(&user.run(&["lab", "deploy", "lab.toml", "--keep", "kept"]));
    let status = user.command(&["lab", "run", "lab.steps"]).status().unwrap();
    let destroyed = user.run(&["lab", "destroy"]);
    if !status.success() {
        print_files(&user.path("kept/six"));
    }
    assert!(status.success(), "a step has failed");
    done(&destroyed);
}

const RACKS: &str = "\
init = ['--subnet', '10.61.0.0/24', '--pool', '10.61.0.16-10.61.0.250']
image.small.source = 'root.tar'
image.small.options = ['--kernel', 'kernel', '--modules', 'virtio', '--fast', '--no-root-modules', '--version', '1']
router.relay-to = ['origin', '10.61.0.5']
switch.near = {subnet = '10.61.0.0/24', ipv4 = false}
switch.far = {subnet = '10.62.0.0/24', ipv4 = false}
host.origin = {switch = 'near', address = '10.61.0.2/24', node = true}
machine.first = {switch = 'near', firmware = 'uefi', mac = '52:54:00:61:00:01', on = false}
machine.pxe = {switch = 'near', firmware = 'uefi', on = false}
machine.http = {switch = 'near', firmware = 'uefi-http', on = false}
machine.relayed = {switch = 'far', firmware = 'uefi', on = false}
";

const RACKS_CONFIGURATION: &str = "\
ipv4 = false
subnet.'10.61.0.0/24' = {ipv6 = 'fd61::/64', routers = '10.61.0.1'}
subnet.'10.62.0.0/24' = {ipv6 = 'fd62::/64', routers = '10.62.0.1', pools = '10.62.0.16-10.62.0.250'}
node.first = {mac = '52:54:00:61:00:01', address = '10.61.0.5'}
";

const RACKS_SCRIPT: &str = "\
wait serving origin --within 1m
power on first
wait healthy first --within 4m
exec first -- sh -c 'ip address | busybox grep fd61::a3d:5/64'
exec first -- sh -c '! ip address | busybox grep \"inet 10\"'
power off origin
power on pxe
wait healthy pxe --within 4m
power on http
wait healthy http --within 4m
power on relayed
wait healthy relayed --within 4m
exec relayed -- sh -c 'ip address | busybox grep fd62::a3e:'

power on origin              # the operator returns
wait serving origin --within 1m
exec origin -- bootfabric config set --yes SECOND
exec first --within 2m -- busybox grep changed /etc/greeting
exec pxe --within 1m -- busybox grep changed /etc/greeting
exec http --within 1m -- busybox grep changed /etc/greeting
exec relayed --within 1m -- busybox grep changed /etc/greeting

exec origin -- bootfabric image set small --cmdline lab.release=2
exec origin --within 1m -- bootfabric rollout start small@2 --yes --wave 100% --max-down 3
exec origin --within 6m -- bootfabric rollout status
exec first --within 1m -- busybox grep lab.release=2 /proc/cmdline
exec pxe --within 1m -- busybox grep lab.release=2 /proc/cmdline
exec http --within 1m -- busybox grep lab.release=2 /proc/cmdline
exec relayed --within 1m -- busybox grep lab.release=2 /proc/cmdline
";

#[test]
#[ignore = "soak: four UEFI boots, and four more by a rollout"]
fn without_ipv4_machines_boot_from_each_other_and_through_a_relay_and_take_a_change_and_a_rollout() {
    let changed = format!("{RACKS_CONFIGURATION}all.files.'/etc/greeting'.text = 'changed'\n");
    run(RACKS, RACKS_CONFIGURATION, &changed, RACKS_SCRIPT);
}

const SIGNED: &str = "\
init = ['--subnet', '10.63.0.0/24', '--pool', '10.63.0.16-10.63.0.250']
image.small.source = 'root.tar'
image.small.options = ['--kernel', 'kernel', '--modules', 'virtio', '--fast', '--no-root-modules']
switch.bare.ipv4 = false
host.origin = {switch = 'bare', node = true}
machine.signed = {switch = 'bare', secure-boot = true, on = false}
";

const SIGNED_SCRIPT: &str = "\
wait serving origin --within 1m
power on signed
wait healthy signed --within 5m
exec signed -- sh -c 'dmesg | busybox grep \"locked down from EFI Secure Boot\"'
exec signed -- sh -c 'ip address | busybox grep fd63::a3f:'
";

/// The switch has no router, so the node also sends the advertisements.
#[test]
#[ignore = "soak: a boot with Secure Boot and a kexec"]
fn a_signed_image_boots_without_ipv4() {
    run(SIGNED, "ipv4 = false\nsubnet.'10.63.0.0/24'.ipv6 = 'fd63::/64'\n", "", SIGNED_SCRIPT);
}

const INSTALLED: &str = "\
init = ['--subnet', '10.64.0.0/24', '--pool', '10.64.0.16-10.64.0.250']
image.small.source = 'root.tar'
image.small.options = [
    '--kernel', 'kernel', '--modules', 'virtio', '--fast', '--disk',
    '--cmdline', 'bootfabric.root=disk bootfabric.disk=/dev/vda',
]
switch.bare = {}
host.origin = {switch = 'bare', node = true}
machine.a = {switch = 'bare', firmware = 'uefi', boot-over = 'ipv6', mac = '52:54:00:64:00:01', disk = '3G', on = false}
";

const INSTALLED_CONFIGURATION: &str = "\
subnet.'10.64.0.0/24'.ipv6 = 'fd64::/64'
node.a = {mac = '52:54:00:64:00:01', address = '10.64.0.5'}
";

const INSTALLED_SCRIPT: &str = "\
wait serving origin --within 1m
power on a
wait healthy a --within 4m
exec a -- sh -c 'ip address | busybox grep 10.64.0.5/24 && ip address | busybox grep fd64::a40:5/64'
exec origin -- bootfabric config set --yes SECOND
exec a --within 2m -- sh -c '! ip address | busybox grep 10.64.0.5/24'
exec a -- busybox sync
power off origin
power cycle a
wait healthy a --within 4m
exec a --within 1m -- sh -c 'ip address | busybox grep fd64::a40:5/64'
exec a -- sh -c '! ip address | busybox grep 10.64.0.5/24'
";

#[test]
#[ignore = "soak: an installation, and a start from the disk"]
fn with_both_families_a_machine_boots_over_ipv6_and_later_starts_from_its_disk_without_ipv4() {
    let without_ipv4 = format!("ipv4 = false\n{INSTALLED_CONFIGURATION}");
    run(INSTALLED, INSTALLED_CONFIGURATION, &without_ipv4, INSTALLED_SCRIPT);
}

#[test]
#[ignore = "soak: two boots, one of them with the iPXE ROM of a BIOS"]
fn e7_a_user_tries_an_image_without_ipv4() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let user = user_with_parts(RootKind::Busybox);
    let health = "ip address | busybox grep fd4c: && ! ip address | busybox grep 'inet 10'";
    let lab_try =
        ["lab", "try", "root.tar", "--network", "ipv6", "--json", "--patience", "180", "--health", health];
    let build = ["--", "--kernel", "kernel", "--modules", "virtio", "--fast", "--no-root-modules"];
    let tried = user.run(&[&lab_try[..], &build[..]].concat());
    done(&tried);
    assert_eq!(verdict(&tried)["works"], true);
}
