//! A machine with systemd-networkd, chrony, a timer, and an NFS mount whose server comes late.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};

use super::set;
use testkit::cluster::assets::{Assets, RootKind};
use testkit::cluster::debian::Debian;
use testkit::cluster::{BOOT_DEADLINE, Boot, Cluster};
use testkit::{eventually, this_program};

/// The machine is its own NFS server, because this computer may have none in its kernel.
const FIRST: &str = r#"
[all]
ntp = "ORIGIN"
network.bond0 = {ports = "boot", bond = "active-backup", primary = "boot"}
files."/etc/exports".text = "/export 127.0.0.1(rw,fsid=0,no_root_squash,no_subtree_check)\n"
files."/etc/nfs.conf.d/quick.conf".text = "[nfsd]\ngrace-time=10\nlease-time=10\n"
[all.mounts]
"/export" = {what = "tmpfs", type = "tmpfs"}
"/scratch" = {what = "127.0.0.1:/", type = "nfs4", options = "x-systemd.mount-timeout=15"}
"/dev/shm" = {what = "tmpfs", type = "tmpfs", options = "size=7M"}
"/dev/hugepages2M" = {what = "none", type = "hugetlbfs", options = "pagesize=2M"}
[all.units]
systemd-networkd = "enabled"
nfs-server = "disabled"
job.text = """
[Unit]
RequiresMountsFor=/scratch
[Service]
Type=oneshot
ExecStart=/bin/touch /scratch/job
[Install]
WantedBy=multi-user.target
"""
"#;
/// What the second configuration adds.
const MORE: &str = r#"
weekly.text = "[Service]\nType=oneshot\nExecStart=/bin/touch /run/weekly\n"
"weekly.timer".text = "[Timer]\nOnActiveSec=7d\n[Install]\nWantedBy=timers.target\n"
[all.swap]
"/dev/loop7" = "pri=5"
"#;

#[test]
#[ignore = "soak: a Debian of its own, which waits for a mount"]
fn a_machine_is_not_degraded_once_its_nfs_server_has_come() -> anyhow::Result<()> {
    let program = Path::new(this_program());
    let Some(cluster) = Cluster::in_test(program, "services", RootKind::Debian, Boot::Bios)? else {
        return Ok(());
    };
    let mut make = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/assets.sh"));
    let made =
        make.arg("debian").env("NAME", "debian-nfs").env("ADD", "chrony,nfs-kernel-server").output()?;
    let root = std::str::from_utf8(&made.stdout)?.trim().strip_prefix("DEBIAN_ROOT=");
    let root = Path::new(root.with_context(|| String::from_utf8_lossy(&made.stderr).into_owned())?);
    let home = cluster.lab().directory().join("origin.home");
    ensure!(Command::new(program).args(["init", "--fabric"]).arg(&home).status()?.success());
    let version = ["--version", "1", "--fast", "--cmdline", &Assets::kernel_cmdline("")];
    cluster.assets().build(RootKind::Debian, root, &home, &version)?;
    let origin = cluster.start_host("origin", home, &[])?;
    let bench = Debian { cluster, origin };
    // With `-x`, chrony leaves the clock alone.
    let mut chronyd = bench.origin.host.command("chronyd");
    chronyd.args(["-x", "-d", "-u", "root", "local stratum 8", "allow", "cmdport 0", "bindcmdaddress /"]);
    chronyd.arg(format!("pidfile {}", bench.cluster.lab().directory().join("chronyd.pid").display()));
    let _server = bench.origin.host.spawn("chronyd", &mut chronyd)?;
    set(&bench, FIRST)?;

    let machine = bench.cluster.power_on_as(&bench.cluster.spec("a").memory_mib(1024))?;
    machine.booted(RootKind::Debian)?;
    let status = || bench.origin.operate(&["config", "status"]).unwrap_or_default();
    let shows = |words: &str| {
        eventually(words, BOOT_DEADLINE, || status().contains(words).then_some(())).with_context(status)
    };
    shows("2 problems, the first: mount /scratch: ")?;
    let before = bench
        .ssh(&machine, "systemctl show -p Before scratch.mount; cat /sys/class/net/bond0/bonding/primary")?;
    ensure!(before.contains("remote-fs.target") && before.ends_with("eth0"), "{before}");
    bench.log("the machine has booted without its server, and reports that");

    bench.ssh(&machine, "truncate -s 8M /run/swap && losetup /dev/loop7 /run/swap && mkswap /dev/loop7")?;
    let bond = "bond = '802.3ad', lacp-rate = 'fast', hash-policy = 'layer2+3'";
    let second = FIRST.replace("\"disabled\"", "\"enabled\"").replace("size=7M", "size=9M");
    set(&bench, &(second.replace("bond = \"active-backup\", primary = \"boot\"", bond) + MORE))?;
    shows("1 of 1 machines have")?;
    let looks = bench.ssh(
        &machine,
        "chronyc waitsync 60 0 0 1 >/dev/null && echo synchronized; ls /export /run/weekly; findmnt -rno SIZE /dev/shm; \
         findmnt -rno FSTYPE /dev/hugepages2M; swapon --raw --noheadings --show=NAME,PRIO; \
         systemctl is-active weekly.timer systemd-networkd systemd-networkd-wait-online; \
         cd /sys/class/net/bond0/bonding; cat lacp_rate xmit_hash_policy",
    )?;
    let expected = "synchronized\n/export:\njob\n9M\nhugetlbfs\n/dev/loop7 5\nactive\nactive\nactive\nfast 1\nlayer2+3 2";
    ensure!(looks == expected, "{looks}");
    bench.sound(&machine)
}
