//! `docs/05-storage/04-state.md`: `systemd-analyze` judges whether a service may start without its directories.

use anyhow::{Context, ensure};
use nix::sys::statvfs::{FsFlags, statvfs};
use testkit::{TIMEOUT, eventually};

use super::machine::{Machine, printed};
use super::systemd::VENDOR;
use crate::repository::manual::block_with;

const PAGE_MAC: &str = "52:54:00:00:00:11";
const SERVICE: &str = "[Service]\nExecStart=/bin/true\n";
/// The first has the name of both directories, the second names one in a drop-in, and the third needs none.
const SERVICES: [&str; 3] = ["etcd", "backup", "other"];
const DROP_IN: &str = r#"
[node.db1.files."/etc/systemd/system/backup.service.d/data.conf"]
text = "[Unit]\nRequiresMountsFor=/var/lib/etcd\n"
"#;
/// Checks the conditions and assertions of the unit `$1` in the root `$0`. The root itself may be below `/var`.
const JUDGE: &str = r#"for top in run etc usr/lib/systemd/system var; do mount -n --rbind "$0/$top" "/$top" || exit 2; done
exec systemd-analyze condition --unit="$1""#;

/// Returns the services that systemd would start now.
fn startable(machine: &Machine) -> anyhow::Result<Vec<&'static str>> {
    let mut startable = Vec::new();
    for name in SERVICES {
        let mut judge = machine.with_mounts("unshare");
        judge.args(["--mount", "sh", "-c", JUDGE]).arg(&machine.root).arg(format!("{name}.service"));
        let output = judge.output()?;
        ensure!(matches!(output.status.code(), Some(0 | 1)), "{output:?}");
        if output.status.success() {
            startable.push(name);
        }
    }
    Ok(startable)
}

#[test]
fn no_service_starts_without_its_directory() -> anyhow::Result<()> {
    let mut image = Vec::from(SERVICES.map(|name| (format!("{VENDOR}/{name}.service"), SERVICE)));
    image.push(("/var/lib/etcd/seed".into(), "of the image"));
    // The first stage puts these there.
    image.push(("/run/bootfabric/bin/bootfabric".into(), "-> /bootfabric"));
    image.push(("/run/bootfabric/stage.json".into(), "-> /node.json"));
    let Some(machine) = Machine::boot("directories", &image)? else { return Ok(()) };
    assert_eq!(startable(&machine)?, SERVICES);

    let block = block_with("docs/05-storage/04-state.md", PAGE_MAC);
    machine.set(&(block.replace(PAGE_MAC, &machine.host.mac().to_string()) + DROP_IN))?;
    machine.wait_for("applying", "scratch")?;
    assert_eq!(machine.read("/etc/etcd/site.conf"), "site = north\n");
    assert_eq!(startable(&machine)?, ["other"], "the directories are in memory");

    // At a boot, systemd starts this unit before the services. It finds no disk with the guide's serial number.
    let unit = machine.read("/run/systemd/system/local-fs.target.wants/bootfabric-scratch.service");
    let words = unit.lines().find_map(|line| line.strip_prefix("ExecStart=")).context("no unit")?;
    let mut start = machine.with_mounts("chroot");
    let scratch = machine.host.spawn("scratch", start.arg(&machine.root).args(words.split(' ')))?;
    for directory in ["/var/lib/etcd", "/etc/etcd"] {
        let path = machine.mounted(directory);
        let is_read_only = || statvfs(&path).is_ok_and(|found| found.flags().contains(FsFlags::ST_RDONLY));
        eventually("a read-only directory", TIMEOUT, || is_read_only().then_some(()))
            .with_context(|| scratch.describe())?;
    }
    scratch.kill()?;
    assert_eq!(startable(&machine)?, ["other"], "the disk is missing");

    let mount_disk = |directory: &str| {
        printed(machine.with_mounts("mount").args(["-n", "-t", "tmpfs", "disk"]).arg(machine.path(directory)))
    };
    mount_disk("/var/lib/etcd")?;
    assert_eq!(startable(&machine)?, ["backup", "other"]);
    mount_disk("/etc/etcd")?;
    assert_eq!(startable(&machine)?, SERVICES);
    Ok(())
}
