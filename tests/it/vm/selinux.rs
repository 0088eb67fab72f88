//! Debian with its SELinux policy, enforcing: from memory and from a disk. The root comes without labels.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use model::event::Event;

use super::stand_in::StandIn;
use testkit::cluster::assets::{Assets, RootKind};
use testkit::cluster::debian::Debian;
use testkit::cluster::{BOOT_DEADLINE, Boot, Cluster, MachineNode, failure_of, make_disk};
use testkit::parts::run;
use testkit::{eventually, this_program};

/// What is written before init starts.
const FIRST: &str = r#"
[all]
timezone = "Etc/UTC"
users.ann = {uid = 1234, ssh-keys = "KEY"}
sysctl."vm.swappiness" = 7
files."/etc/ssh/sshd_config.d/first.conf".text = "MaxSessions 7\n"
mounts."/srv/data" = {what = "tmpfs", type = "tmpfs", options = "size=1M"}
units.first.text = "[Service]\nType=oneshot\nExecStart=/bin/touch /run/first\n[Install]\nWantedBy=multi-user.target\n"
"#;
/// What the running machine adds.
const MORE: &str = r##"
users.bob = {uid = 1235, ssh-keys = "KEY"}
sysctl."vm.vfs_cache_pressure" = 77
files."/etc/cron.d/job".text = "\n"
files."/usr/local/bin/second" = {text = "#!/bin/sh\ntouch /run/second\n", mode = "0755"}
units.second.text = "[Service]\nType=oneshot\nExecStart=/usr/local/bin/second\n[Install]\nWantedBy=multi-user.target\n"
packages.tool = {run = "tool.sh"}
"##;

/// Words of the denials that come from gaps in Debian 12's policy. The two files have the labels that it asks for.
const POLICY_GAPS: [[&str; 3]; 5] = [
    ["{ relabelfrom }", ":systemd_tmpfiles_t:", "name=\"mtab\""],
    ["{ relabelfrom }", ":systemd_tmpfiles_t:", "name=\"root\""],
    ["{ search }", ":udev_t:", ":sysctl_fs_t:"],
    ["{ setrlimit }", ":udev_t:", "tclass=process"],
    ["{ checkpoint_restore }", ":getty_t:", "tclass=capability2"],
];

/// Half of the root's bytes and most of its files. Unpacking is slow in an emulated machine.
const UNUSED: [&str; 11] = [
    "./usr/lib/udev/hwdb.d",
    "./usr/lib/udev/hwdb.bin",
    "./usr/lib/x86_64-linux-gnu/gconv",
    "./usr/lib/x86_64-linux-gnu/perl",
    "./usr/lib/x86_64-linux-gnu/perl-base",
    "./usr/share/doc",
    "./usr/share/perl",
    "./usr/share/selinux",
    "./usr/share/zoneinfo/right",
    "./var/lib/dpkg",
    "./var/lib/selinux",
];

/// Starts a lab whose origin has the image, and the first configuration.
fn lab(name: &'static str, stand_in: Option<StandIn>) -> anyhow::Result<Option<Debian>> {
    let program = Path::new(this_program());
    let Some(cluster) = Cluster::in_test(program, name, RootKind::Debian, Boot::Bios)? else {
        return Ok(None);
    };
    let mut make = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/assets.sh"));
    make.arg("debian").env("NAME", "debian-selinux").env("ADD", "selinux-policy-default,policycoreutils");
    let made = String::from_utf8(run(&mut make).stdout)?;
    let root = cluster.lab().directory().join("root.tar");
    let debian = Path::new(made.trim().strip_prefix("DEBIAN_ROOT=").context("no root")?);
    if let Some(stand_in) = stand_in {
        stand_in.make(debian, &root)?;
    } else {
        std::fs::copy(debian, &root)?;
        run(Command::new("tar").args(["--delete", "-f"]).arg(&root).args(UNUSED));
    }
    let home = cluster.lab().directory().join("origin.home");
    run(Command::new(program).args(["init", "--fabric"]).arg(&home));
    let arguments = stand_in.map_or_default(StandIn::kernel_args);
    // Denials are audit messages.
    let line = Assets::kernel_cmdline(&format!(
        "{arguments} security=selinux enforcing=1 bootfabric.zram=lz4 bootfabric.hash=no"
    ))
    .replace("audit=0", "audit_backlog_limit=8192");
    let more = ["--version", "1", "--fast", "--disk", "--no-root-modules", "--cmdline", &line];
    cluster.assets().build(RootKind::Debian, &root, &home, &more)?;
    let origin = cluster.start_host("origin", home, &[])?;
    let bench = Debian { cluster, origin };
    run(Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(key(&bench)));
    configure(&bench, FIRST, stand_in)?;
    bench.log("the image is built");
    Ok(Some(bench))
}

fn key(bench: &Debian) -> PathBuf {
    bench.cluster.lab().directory().join("key")
}

fn configure(bench: &Debian, text: &str, stand_in: Option<StandIn>) -> anyhow::Result<()> {
    let text = text.to_owned() + &stand_in.map_or_default(StandIn::fields);
    let folder = tempfile::tempdir()?;
    let public = std::fs::read_to_string(key(bench).with_extension("pub"))?;
    std::fs::write(folder.path().join("all.toml"), text.replace("KEY", public.trim()))?;
    std::fs::write(folder.path().join("tool.sh"), "#!/bin/sh\ntouch /run/tool\n")?;
    bench.origin.operate(&["config", "set", "--yes", folder.path().to_str().context("a path")?]).map(drop)
}

/// Logs in with the key, and checks that the user can write at home.
fn log_in(bench: &Debian, machine: &MachineNode, user: &str) -> anyhow::Result<()> {
    let mut ssh = bench.origin.host.command("ssh");
    ssh.args(["-F", "none", "-o", "BatchMode=yes", "-o", "StrictHostKeyChecking=no"]);
    ssh.args(["-o", "UserKnownHostsFile=/dev/null", "-i"]).arg(key(bench));
    let output =
        ssh.arg(format!("{user}@{}", machine.started()?.address)).arg("touch file && id -Z").output()?;
    ensure!(output.stdout.starts_with(b"unconfined_u:unconfined_r:unconfined_t:"), "{user}: {output:?}");
    Ok(())
}

/// Checks that SELinux enforces, that its own tool finds no wrong label, and that it has denied nothing of ours.
fn check(bench: &Debian, machine: &MachineNode) -> anyhow::Result<()> {
    bench.sound(machine)?;
    // On a disk, the image's own `mount` creates /run/blkid with another label than the policy lists.
    // restorecon warns if it is missing.
    let looks = bench.ssh(
        machine,
        "mkdir -p /run/blkid; cat /sys/fs/selinux/enforce; echo; restorecon -nvRx -e /run/blkid / /run 2>&1; \
         cut -d: -f3 /proc/$(systemctl show -p MainPID --value bootfabric)/attr/current; \
         find /run/bootfabric -printf '%Z\\n' | cut -d: -f3 | sort -u; \
         /run/bootfabric/bin/bootfabric status >/dev/null && echo answers",
    )?;
    ensure!(looks == "1\ninitrc_t\nbin_t\ninitrc_runtime_t\nvar_run_t\nanswers", "{looks}");
    no_denials(bench, machine)
}

fn no_denials(bench: &Debian, machine: &MachineNode) -> anyhow::Result<()> {
    let log = bench.ssh(machine, "dmesg; journalctl --boot --output=cat")?;
    ensure!(
        log.contains("policy loaded") || log.contains("lsm=selinux"),
        "audit messages are missing: {log}"
    );
    let mut denials: Vec<_> =
        log.lines().filter(|line| line.contains("avc: ") && line.contains("denied")).collect();
    denials.retain(|line| !POLICY_GAPS.iter().any(|words| words.iter().all(|word| line.contains(word))));
    ensure!(denials.is_empty(), "{}", denials.join("\n"));
    Ok(())
}

fn change_live(bench: &Debian, machine: &MachineNode, stand_in: Option<StandIn>) -> anyhow::Result<()> {
    configure(bench, &(FIRST.replace("MaxSessions 7", "MaxSessions 8") + MORE), stand_in)?;
    let status = || bench.origin.operate(&["config", "status"]).unwrap_or_default();
    let applied = || status().contains("1 of 1 machines have").then_some(());
    eventually("the change", BOOT_DEADLINE, applied).with_context(status)?;
    let looks =
        bench.ssh(machine, "ls /run/first /run/second /run/tool; cat /proc/sys/vm/vfs_cache_pressure")?;
    ensure!(looks == "/run/first\n/run/second\n/run/tool\n77", "{looks}");
    log_in(bench, machine, "bob")
}

#[test]
#[ignore = "verify: only a kernel of its own enforces SELinux"]
fn an_enforcing_machine_takes_a_login_and_a_live_change() -> anyhow::Result<()> {
    let Some(bench) = lab("selinux", None)? else { return Ok(()) };
    let machine = bench.cluster.power_on_as(&bench.origin.direct("a", 61, "")?.memory_mib(1024))?;
    let Event::RootMounted { mode, .. } = machine.wait_for("root-mounted")? else {
        anyhow::bail!("another event")
    };
    ensure!(mode == "zram", "the builder has chosen {mode}");
    machine.wait_for("handed-over")?;
    bench.sound(&machine)?;
    log_in(&bench, &machine, "ann")?;
    change_live(&bench, &machine, None)?;
    bench.ssh(&machine, "bootfabric node upgrade && systemctl restart bootfabric")?;
    check(&bench, &machine)
}

#[test]
#[ignore = "soak: a Debian of its own, with SELinux"]
fn an_enforcing_machine_runs_from_a_disk_and_without_the_module_not_from_an_overlay() -> anyhow::Result<()> {
    let Some(bench) = lab("selinux-disk", None)? else { return Ok(()) };
    let spec = bench.origin.direct("a", 61, "bootfabric.root=overlay")?.memory_mib(1024);
    let overlay = bench.cluster.power_on_as(&spec)?;
    let (error, remedy) = failure_of(overlay.events(), "label")?;
    ensure!(remedy.contains("bootfabric.root=zram"), "{error} / {remedy}");
    overlay.machine.kill()?;

    let disk = bench.cluster.lab().directory().join("b.disk");
    make_disk(&disk)?;
    let spec = bench.origin.direct("b", 62, "bootfabric.root=disk bootfabric.disk=/dev/vda")?;
    let machine = bench.cluster.power_on_as(&spec.memory_mib(1024).disk(&disk))?;
    machine.wait_for("disk-installed")?;
    check(&bench, &machine)?;
    log_in(&bench, &machine, "ann")
}

#[test]
#[ignore = "soak: a Debian of its own, with SELinux"]
fn with_the_module_an_enforcing_machine_runs_from_an_overlay_that_is_still_arriving() -> anyhow::Result<()> {
    let Some(bench) = lab("selinux-overlay", Some(StandIn::Packages))? else { return Ok(()) };
    // With a cache the root never arrives, so the reader works for the whole test.
    for (name, number, line) in [("b", 62, "bootfabric.lazy=yes"), ("a", 61, "bootfabric.root-cache=256M")] {
        let machine =
            bench.cluster.power_on_as(&bench.origin.direct(name, number, line)?.memory_mib(1024))?;
        let Event::RootMounted { mode, .. } = machine.wait_for("root-mounted")? else {
            anyhow::bail!("another event")
        };
        ensure!(mode == "overlay", "the builder has chosen {mode}");
        machine.wait_for("handed-over")?;
        bench.sound(&machine)?;
        log_in(&bench, &machine, "ann")?;
        if name == "a" {
            bench.ssh(&machine, "test -e /sys/block/nbd0/pid")?;
        } else {
            change_live(&bench, &machine, Some(StandIn::Packages))?;
            bench.ssh(&machine, "systemctl start bootfabric-root.target")?;
        }
        let looks = bench.ssh(&machine, "cat /sys/fs/selinux/enforce; restorecon -nvRx / 2>&1")?;
        ensure!(looks == "1", "{looks}");
        StandIn::Packages.check(&bench, &machine)?;
        no_denials(&bench, &machine)?;
        machine.machine.kill()?;
    }
    Ok(())
}
