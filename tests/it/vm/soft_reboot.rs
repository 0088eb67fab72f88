//! `rollout start --restart soft`, judged by the systemd of Debian 13.

mod volumes;

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use netlab::{DiskBus, EventLog, Hardware};

use super::roots::build_debian;
use testkit::cluster::assets::{Assets, RootKind};
use testkit::cluster::debian::Debian;
use testkit::cluster::{Boot, Cluster, MachineNode, check_not_downloaded};
use testkit::{eventually, this_program};

/// Longest time from the start of a rollout until the end of the machine's trial.
const TIMEOUT: Duration = Duration::from_secs(1200);
/// A network that the first stage cannot use, scratch, and a module whose option can be set only once.
const CONFIGURATION: &str = "
[all.network.bond0]
ports = ['boot']
bond = 'active-backup'
[all.scratch.local]
disks = 'serial:S1'
mount = '/scratch'
[all.modules]
dummy = 'numdummies=0'
";
/// Leaves things behind that the next system must not find, and a process that systemd spares.
const LITTER: &str = "mountpoint /scratch && touch /scratch/litter || exit; \
                      touch /etc/litter /run/litter /dev/shm/litter; ip link add litter type dummy; \
                      ip address add 192.0.2.1/24 dev lo label lo:litter; head -c 100M /dev/urandom >/var/fill; \
                      systemd-run -p DefaultDependencies=no -p SurviveFinalKillSignal=yes -p IgnoreOnIsolate=yes sleep 9999";
const FIND_LITTER: &str = "ls /etc/litter /run/litter /dev/shm/litter /scratch/litter 2>/dev/null; \
                           ip address | grep litter; pgrep -xa sleep; \
                           find /run/systemd/system /run/bootfabric/bin -perm -o+w ! -type l";
/// Prints the number of loop and zram devices that are in use.
const DEVICES: &str =
    "cat /sys/block/loop*/loop/backing_file 2>/dev/null | wc -l; cat /sys/block/zram*/initstate | grep -c 1";
const BOOT_ID: &str = "cat /proc/sys/kernel/random/boot_id";

/// Rolls out a version until the machine reports `state`. Returns the warnings of the command, and the events.
fn roll_out(
    lab: &Debian,
    machine: &MachineNode,
    arguments: &[&str],
    state: &str,
) -> anyhow::Result<(String, EventLog)> {
    let events = machine.later_events();
    let output =
        lab.origin.command(&["rollout", "start", "--yes", "--restart", "soft"]).args(arguments).output()?;
    ensure!(output.status.success(), "{output:?}");
    let has_ended = |event: &netlab::Event| is_step(event, "healthy") || is_step(event, "failed");
    let end = events.wait_for("the end of the trial", TIMEOUT, has_ended);
    let end = end.with_context(|| machine.machine.describe())?;
    ensure!(is_step(&end, state), "{end:?}: {}", machine.machine.describe());
    lab.log(&format!("{arguments:?}: {state}"));
    Ok((String::from_utf8(output.stderr)?, events))
}

fn is_step(event: &netlab::Event, state: &str) -> bool {
    event.is("rollout-step") && event.text("state") == Some(state)
}

/// Checks that the machine has compared the versions once, before it drained.
fn check_compared_first(events: &EventLog) -> anyhow::Result<()> {
    let mut order = events.all();
    order.retain(|event| event.is("versions-compared") || is_step(event, "draining"));
    ensure!(order.len() == 2 && is_step(&order[1], "draining"), "{order:?}");
    Ok(())
}

/// Rolls out the version that has another kernel and no multipath daemon.
fn check_broken_version(lab: &Debian, machine: &MachineNode) -> anyhow::Result<()> {
    // Longer than the mount waits for its device. Until then it counts as starting, and only the service has failed.
    let arguments = ["trixie@4", "--health", "true", "--patience", "6m"];
    let (warnings, events) = roll_out(lab, machine, &arguments, "failed")?;
    ensure!(warnings.contains("through their firmware: the kernel differs"), "{warnings}");
    let is_explained =
        events.all().iter().any(|event| event.text("why") == Some("no soft reboot: the kernel differs"));
    ensure!(is_explained, "{}", machine.machine.describe());
    let status = || String::from_utf8(lab.origin.command(&["rollout", "status"]).output().ok()?.stdout).ok();
    let failed = || status().filter(|text| text.contains("not healthy after"));
    let text = eventually("the status has the reason", TIMEOUT, failed)?;
    let reason = "mount /srv/multipath and 1 more worked before, and failed";
    ensure!(text.contains("0 of 1 healthy") && text.contains(reason), "{text}");
    Ok(())
}

#[test]
#[ignore = "soak: installs Debian 13, and starts it four times"]
fn debian_13_keeps_its_volumes_in_soft_reboots_and_refuses_a_version_that_breaks_one() -> anyhow::Result<()> {
    let program = Path::new(this_program());
    let Some(cluster) = Cluster::in_test(program, "soft", RootKind::Debian, Boot::Bios)? else {
        return Ok(());
    };
    let home = cluster.make_home("origin")?;
    let assets = cluster.assets();
    let directory = cluster.lab().directory().to_owned();
    let file = |name: &str| directory.join(name).display().to_string();
    let packages = format!(r#""systemd-sysv", "e2fsprogs", {}"#, volumes::PACKAGES);
    build_debian(&cluster, &home, "trixie", "trixie", &packages)?;
    let mut edit = Command::new(program);
    edit.args(["image", "shell", "trixie", "--fabric"]).arg(&home).args(["--", "touch", "/etc/second"]);
    ensure!(edit.status()?.success(), "cannot edit the image");
    assets.image(&home, &["set", "trixie", "--root-mode", "zram"])?;
    assets.image(&home, &["export", "trixie", "-o", &file("root.tar")])?;
    let mut remove = Command::new("tar");
    remove.args(["--delete", "--wildcards", "-f", &file("root.tar"), "*/multipathd.service"]);
    ensure!(remove.status()?.success(), "cannot remove the multipath daemon");
    let kernel = assets.kernel()?.display().to_string();
    let line = Assets::kernel_cmdline("");
    let other_kernel = ["--name", "trixie", "--kernel", &kernel, "--modules", "virtio", "--cmdline", &line];
    assets.image(&home, &[&["build", &file("root.tar"), "--fast"][..], &other_kernel].concat())?;
    let configuration =
        format!("strangers = 'yes'\n[all]\nimage = 'trixie'\n{CONFIGURATION}{}", volumes::FILES);
    let lab = Debian { origin: cluster.start_host("origin", home, &[])?, cluster };
    lab.origin.configure(&configuration)?;

    std::fs::File::create(file("scratch.disk"))?.set_len(64 << 20)?;
    let hardware = Hardware::default().disk(DiskBus::Virtio, Path::new(&file("scratch.disk")), "S1");
    let hardware = volumes::attach(hardware, &directory)?;
    let spec = lab.cluster.spec("a").memory_mib(1536).reboots().failure("[fail]");
    let machine = lab.cluster.lab().machine_with(&spec, &hardware, lab.cluster.switch())?;
    let machine = MachineNode { name: machine.name().to_owned(), machine };
    machine.booted(RootKind::Debian)?;
    lab.sound(&machine)?;
    check_not_downloaded(machine.events(), &["first-stage"])?;
    volumes::create(&lab, &machine)?;
    lab.origin.configure(&(configuration + volumes::USERS))?;
    volumes::wait_for_service(&lab, &machine)?;
    let boot = lab.ssh(&machine, BOOT_ID)?;
    let used = lab.used_mib(&machine)?;

    for (version, devices, starts) in [("trixie@2", "1\n1", 2), ("trixie@3", "0\n1", 3)] {
        lab.ssh(&machine, LITTER)?;
        lab.ssh(&machine, volumes::DEACTIVATE)?;
        let (warnings, events) = roll_out(&lab, &machine, &[version], "healthy")?;
        check_compared_first(&events)?;
        ensure!(!warnings.contains("firmware"), "{warnings}");
        check_not_downloaded(&events, &["root", "kernel", "first-stage"])?;
        ensure!(
            lab.ssh(&machine, BOOT_ID)? == boot,
            "{version}: a new kernel runs: {}",
            machine.machine.describe()
        );
        volumes::check(&lab, &machine, starts)?;
        let found = lab.ssh(&machine, &format!("ls /etc/second; {FIND_LITTER}; {DEVICES}"))?;
        ensure!(found == format!("/etc/second\n{devices}"), "{version}: {found}");
        lab.ssh(
            &machine,
            "mountpoint /scratch && ip -4 address show bond0 | grep inet && test ! -e /run/reboot-required",
        )?;
        lab.log(&format!("{} MiB are in use, and {used} at first", lab.used_mib(&machine)?));
    }

    check_broken_version(&lab, &machine)?;
    let log = std::fs::read_to_string(lab.origin.process.log_path())?;
    ensure!(!log.contains("earlier peers"), "a reboot is no reason to check the link: {log}");
    Ok(())
}
