//! `docs/05-storage/04-state.md`, with etcd, mdadm and three container runtimes.

use std::fs;

use anyhow::ensure;
use testkit::eventually;

use super::guide::{Guide, containers_root, output};

const PAGE: &str = include_str!("../../../docs/05-storage/04-state.md");
const SERIAL: &str = "S4EWNX0R";
/// Runs a container with each runtime.
const CONTAINERS: &str = "
    mkdir -p /tmp/box/bin; cp /bin/busybox /tmp/box/bin; tar -C /tmp/box -cf /tmp/box.tar .
    docker import /tmp/box.tar box >/dev/null
    docker run --rm --network none --security-opt apparmor=unconfined box /bin/busybox echo docker
    docker info --format '{{.Driver}}'
    podman import -q /tmp/box.tar box >/dev/null
    podman run --rm --network none box /bin/busybox echo podman
    podman info --format '{{.Store.GraphDriverName}}'
    docker save box | ctr images import - >/dev/null
    ctr run --rm $(ctr images ls -q | grep box) box /bin/busybox echo containerd";

#[test]
#[ignore = "soak: two boots of a Debian with container runtimes"]
fn etcd_keeps_its_data_and_does_not_start_without_its_disk() -> anyhow::Result<()> {
    let Some(guide) = Guide::new("state", PAGE, None, |_| containers_root())? else { return Ok(()) };
    let mirror = guide.directory.join("mirror.toml");
    let aside = guide.directory.with_file_name("mirror.toml");
    fs::rename(&mirror, &aside)?;
    let more = guide.directory.join("more.toml");
    fs::write(&more, "node.db1.files.'/etc/etcd/conf.d/old.conf'.text = 'old'\n")?;
    guide.set()?;

    let first = guide.power_on(&guide.spec("first", 11)?, &[("state", SERIAL), ("a", "A"), ("b", "B")])?;
    guide.wait_for_boot(&first)?;
    let script =
        "stat -c '%U %a' /var/lib/etcd; stat -f -c %T /var/lib/etcd /etc/etcd; cat /etc/etcd/conf.d/old.conf";
    guide.expect(&first, script, "etcd 700\next2/ext3\next2/ext3\nold")?;
    guide.expect(&first, "etcdctl put key kept; echo own >/etc/etcd/own.conf", "OK")?;
    guide.expect(
        &first,
        "stat -c %s /etc/resolv.conf; perl -e 'rename q(/usr/share/perl5), q(/usr/share/moved) or die'",
        "0",
    )?;
    guide.expect(&first, CONTAINERS, "docker\noverlay2\npodman\noverlay\ncontainerd")?;
    guide.lab.log("etcd is on the disk, and containers run in memory");
    guide.lab.ssh(
        &first,
        &format!("set -e\n{}", guide.commands("mdadm --create")?.replace("--run", "--run --size 64M")),
    )?;
    fs::rename(&aside, &mirror)?;
    guide.set()?;
    eventually("the mirror", crate::vm::guide::TIMEOUT, || {
        guide.expect(&first, "mountpoint -q /srv/data; echo mirrored >/srv/data/file; sync", "")
    })?;
    guide.lab.ssh(&first, "mdadm --wait /dev/md/data; sync")?;
    first.machine.kill()?;

    fs::remove_file(more)?;
    guide.edit("north", "south")?;
    guide.set()?;
    // The entry does not know this serial number, and the mirror lacks a disk.
    let second = guide.power_on(&guide.spec("second", 11)?, &[("state", "OTHER"), ("b", "B")])?;
    let script =
        "systemctl is-system-running --wait || systemctl show -P ActiveState -P AssertResult etcd | sort
        journalctl -q -t etcd; touch /var/lib/etcd/file 2>&1 | grep -o Read-only";
    guide.expect(&second, script, "degraded\ninactive\nno\nRead-only")?;
    eventually("the reason", crate::vm::guide::TIMEOUT, || {
        let status = output(&mut guide.lab.origin.ask(&["status"]))?;
        ensure!(status.contains(SERIAL) && status.contains("do not start"), "{status}");
        guide.lab.log(&status);
        Ok(())
    })?;
    eventually("half of the mirror", crate::vm::guide::TIMEOUT, || {
        guide.expect(&second, "cat /srv/data/file", "mirrored")
    })?;

    guide.edit(SERIAL, "OTHER")?;
    guide.set()?;
    eventually("etcd", crate::vm::guide::TIMEOUT, || {
        guide.expect(&second, "etcdctl get key --print-value-only", "kept")
    })?;
    guide.expect(
        &second,
        "cat /etc/etcd/site.conf /etc/etcd/own.conf; ls /etc/etcd/conf.d",
        "site = south\nown",
    )?;
    eventually("no problem", crate::vm::guide::TIMEOUT, || guide.lab.origin.operate(&["config", "status"]))?;
    guide.lab.sound(&second)
}
