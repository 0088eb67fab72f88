//! Volumes of the real LVM, md, LUKS and multipath, and a service that keeps them busy during the shutdown.

use std::path::Path;

use anyhow::{Context, ensure};
use netlab::{DiskBus, Hardware};

use super::TIMEOUT;
use testkit::cluster::MachineNode;
use testkit::cluster::debian::Debian;
use testkit::eventually;

/// The packages of their programs, as in a recipe.
pub(super) const PACKAGES: &str =
    r#""lvm2", "mdadm", "cryptsetup-bin", "systemd-cryptsetup", "multipath-tools""#;

/// The configuration that [`create`] needs. The multipath map has one path, and the name `mpatha`.
pub(super) const FILES: &str = r#"
[all.files."/etc/vault.key"]
text = "secret"
mode = "0600"
[all.files."/etc/multipath.conf"]
text = """
defaults {
  find_multipaths greedy
  user_friendly_names yes
}
blacklist_exceptions {
  property ID_SERIAL
}
"""
"#;

/// The configuration that uses the volumes. The service stops after `blk-availability` has deactivated the idle ones.
/// On a busy computer, udev may start later than a mount waits by default.
pub(super) const USERS: &str = r#"
[all.files."/etc/crypttab"]
text = "vault /dev/disk/by-id/virtio-CRYPT /etc/vault.key luks\n"
[all.mounts]
"/srv/plain" = { what = "/dev/plain/busy", options = "x-systemd.device-timeout=5min" }
"/srv/raid" = { what = "/dev/raid/busy", options = "x-systemd.device-timeout=5min" }
"/srv/idle" = { what = "/dev/raid/idle", options = "x-systemd.device-timeout=5min" }
"/srv/crypt" = { what = "/dev/crypt/busy", options = "x-systemd.device-timeout=5min" }
"/srv/multipath" = { what = "/dev/mapper/mpatha", options = "x-systemd.device-timeout=5min" }
[all.units.store]
text = """
[Unit]
RequiresMountsFor=/srv/plain /srv/raid /srv/crypt /srv/multipath
Before=blk-availability.service
[Service]
ExecStart=sh -c 'exec 3>>/srv/plain/log 4>>/srv/raid/log 5>>/srv/crypt/log 6>>/srv/multipath/log; \
  for log in 3 4 5 6; do echo started >&$$log; done; exec tail -f /dev/null'
ExecStop=sh -c 'ls /dev/mapper >/srv/plain/active'
[Install]
WantedBy=multi-user.target
"""
"#;

/// The shutdown would close the LUKS device and stop the array, so each carries a busy logical volume.
const CREATE: &str = "set -e
disk=/dev/disk/by-id/virtio
vgcreate plain $disk-PLAIN
mdadm --create /dev/md/pair --run --level 1 --assume-clean --raid-devices 2 $disk-RAID1 $disk-RAID2
vgcreate raid /dev/md/pair
cryptsetup luksFormat -q --pbkdf pbkdf2 --pbkdf-force-iterations 1000 $disk-CRYPT /etc/vault.key
cryptsetup open --key-file /etc/vault.key $disk-CRYPT vault
vgcreate crypt /dev/mapper/vault
for group in plain raid crypt; do lvcreate --yes --size 8M --name busy $group; done
lvcreate --yes --size 8M --name idle raid
for device in /dev/*/busy /dev/raid/idle /dev/mapper/mpatha; do mkfs.ext4 -q $device; done";

/// Deactivates a volume that only a new scan of the running array brings back.
pub(super) const DEACTIVATE: &str = "umount /srv/idle && lvchange --activate n raid/idle";

/// Checks that each program still manages its device, and that udev knows the name of the array.
const JUDGE: &str = "set -ex
systemctl is-active store systemd-cryptsetup@vault dev-md-pair.device | uniq | xargs test active =
mountpoint /srv/idle
mdadm --detail --test /dev/md/pair
multipathd show maps format %n | grep mpatha
lvchange --refresh raid/busy";

/// Adds the disks, as files in `directory`.
pub(super) fn attach(mut hardware: Hardware, directory: &Path) -> anyhow::Result<Hardware> {
    for serial in ["PLAIN", "RAID1", "RAID2", "CRYPT", "PATHS"] {
        let path = directory.join(format!("{serial}.disk"));
        std::fs::File::create(&path)?.set_len(64 << 20)?;
        // multipath ignores virtio disks.
        let bus = if serial == "PATHS" { DiskBus::Sata } else { DiskBus::Virtio };
        hardware = hardware.disk(bus, &path, serial);
    }
    Ok(hardware)
}

/// Makes the volumes and their filesystems.
pub(super) fn create(lab: &Debian, machine: &MachineNode) -> anyhow::Result<()> {
    lab.ssh(machine, CREATE).map(drop)
}

/// Waits until the service has started for the first time.
pub(super) fn wait_for_service(lab: &Debian, machine: &MachineNode) -> anyhow::Result<()> {
    let runs = || lab.ssh(machine, "mountpoint /srv/idle && test -s /srv/multipath/log").ok();
    eventually("the service starts", TIMEOUT, runs).map(drop).with_context(|| machine.machine.describe())
}

/// Checks the volumes after a soft reboot. The service has then started `starts` times.
pub(super) fn check(lab: &Debian, machine: &MachineNode, starts: usize) -> anyhow::Result<()> {
    let active = lab.ssh(machine, "xargs </srv/plain/active")?;
    ensure!(active == "control crypt-busy mpatha plain-busy raid-busy vault", "the shutdown left {active}");
    let logs = lab.ssh(machine, "cat /srv/*/log")?;
    ensure!(logs.lines().count() == 4 * starts, "{logs}");
    lab.ssh(machine, JUDGE).map(drop)
}
