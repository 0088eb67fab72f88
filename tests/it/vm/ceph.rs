//! `docs/08-integrations/08-ceph.md`. The OSDs run in virtual machines, the monitor and the manager in a host of the lab.

use std::path::PathBuf;

use anyhow::ensure;
use netlab::Process;

use super::guide::{Guide, Server, root_with};
use testkit::cluster::MachineNode;
use testkit::eventually;

const PAGE: &str = include_str!("../../../docs/08-integrations/08-ceph.md");
/// The server calls them for other machines, so it hides the directories of its own daemons.
const FUNCTIONS: &str =
    concat!("mount -t tmpfs none /var/lib/ceph\n", include_str!("../../../src/operator/request/ceph.sh"));

/// Makes a monitor for a cluster of two slow OSDs.
const MONITOR: &str = "
    cat >/etc/ceph/ceph.conf <<END
[global]
fsid = 6a0b7e52-3f5d-4c1e-9a47-1d2c8b9e0f31
mon_host = 10.77.0.3
osd_pool_default_size = 2
osd_pool_default_min_size = 1
osd_pool_default_pg_autoscale_mode = off
mon_osd_min_down_reporters = 1
mon_data_avail_crit = 1
END
    mkdir -p /run/ceph /var/lib/ceph/mgr/ceph-server
    ceph-authtool --create-keyring /root/keys --gen-key -n mon. --cap mon 'allow *'
    ceph-authtool /root/keys --gen-key -n client.admin --cap mon 'allow *' --cap osd 'allow *' --cap mgr 'allow *'
    cp /root/keys /etc/ceph/ceph.client.admin.keyring
    ceph-mon --mkfs -i server --keyring /root/keys";
const SETTINGS: &str = "
    ceph auth get-or-create mgr.server mon 'allow profile mgr' osd 'allow *' -o /var/lib/ceph/mgr/ceph-server/keyring
    ceph config set global osd_heartbeat_grace 120
    ceph config set osd osd_op_num_shards 1";
const WRITE: &str = "
    ceph osd pool create data 4
    for name in 1 2 3 4 5 6 7 8; do head -c 100K /dev/urandom >/root/$name; rados -p data put $name /root/$name; done";
const READ: &str =
    "for name in 1 2 3 4 5 6 7 8; do timeout 60 rados -p data get $name - | cmp - /root/$name; done";
const STATES: &str =
    "ceph pg ls-by-pool data --format json | grep -o '\"state\":\"[^\"]*' | cut -d '\"' -f 4 | sort -u";
const UP: &str = "ceph osd dump | grep -c '^osd.* up *in ' || true";
const FLAGGED: &str =
    "ceph osd dump | grep '^osd.*noout' | cut -d ' ' -f 1; ceph config-key ls | grep bootfabric || true";

fn root() -> anyhow::Result<PathBuf> {
    root_with("debian-ceph", "ceph-osd,ceph-mon,ceph-mgr,lvm2,chrony")
}

fn start_servers(server: &Server) -> anyhow::Result<[Process; 2]> {
    server.run(MONITOR)?;
    let monitor = server.start("monitor", "ceph-mon -f -i server")?;
    server.run(SETTINGS)?;
    Ok([monitor, server.start("manager", "ceph-mgr -f -i server")?])
}

/// Checks the drain against another machine and against an administrator, with the page's key.
fn check_drain(server: &Server) -> anyhow::Result<()> {
    server.run("cp rollout.keyring /etc/ceph/ceph.client.rollout.keyring")?;
    let own = server.run("ceph osd ls-tree s1")?;
    server.run(&format!("ceph osd add-noout {own}"))?;
    ensure!(server.call(FUNCTIONS, "s1", "drain")? == 0);
    ensure!(server.call(FUNCTIONS, "s2", "drain")? == 75);
    ensure!(server.call(FUNCTIONS, "s2", "resume")? == 0);
    ensure!(server.call(FUNCTIONS, "s1", "ready && resume")? == 0);
    ensure!(server.run(FLAGGED)? == format!("osd.{own}"));
    server.run(&format!("ceph osd rm-noout {own}"))?;

    // With this, the pool needs both OSDs. The only monitor is needed too.
    server.run("ceph osd pool set data min_size 2")?;
    server.wait(STATES, "active+clean")?;
    for name in ["s2", "server"] {
        // It is busy while the groups peer.
        eventually("the drain to fail", crate::vm::guide::TIMEOUT, || {
            ensure!(server.call(FUNCTIONS, name, "drain")? == 1);
            Ok(())
        })?;
        ensure!(server.call(FUNCTIONS, name, "resume")? == 0);
    }
    server.run("ceph osd pool set data min_size 1")?;
    ensure!(server.run(FLAGGED)?.is_empty());
    server.wait(STATES, "active+clean")
}

fn power_on(guide: &Guide, suffix: &str) -> anyhow::Result<[MachineNode; 2]> {
    let one = guide.power_on(&guide.spec(&format!("s1{suffix}"), 11)?, &[("one", "ONE")])?;
    let two = guide.power_on(&guide.spec(&format!("s2{suffix}"), 12)?, &[("two", "TWO")])?;
    guide.wait_for_boot(&one)?;
    guide.wait_for_boot(&two)?;
    Ok([one, two])
}

#[test]
#[ignore = "soak: six boots of an OSD"]
fn objects_survive_a_power_failure_and_stay_available_in_a_rollout() -> anyhow::Result<()> {
    let Some(guide) = Guide::new("ceph", PAGE, Some("ceph"), |_| root())? else { return Ok(()) };
    let server = guide.server(&root()?)?;
    let _daemons = start_servers(&server)?;
    server.run(guide.commands("client.rollout")?)?;
    guide.open_secrets()?;
    guide.set()?;

    let machines = power_on(&guide, "")?;
    let create = guide.commands("lvm create")?;
    std::thread::scope(|scope| {
        let threads = machines.each_ref().map(|machine| scope.spawn(|| guide.lab.ssh(machine, create)));
        threads.into_iter().try_for_each(|thread| thread.join().unwrap().map(drop))
    })?;
    server.wait(UP, "2")?;
    server.run(WRITE)?;
    server.wait(STATES, "active+clean")?;
    guide.lab.log("two OSDs have the objects");
    check_drain(&server)?;

    for machine in &machines {
        machine.machine.kill()?;
    }
    // No OSD is left to report the failure.
    server.run("ceph osd down 0 1")?;
    let machines = power_on(&guide, "-again")?;
    server.wait(UP, "2")?;
    server.run(&READ.replace("timeout 60", "timeout 300"))?;
    server.wait(STATES, "active+clean")?;
    guide.lab.log("after a power failure they return the same objects");

    let start = ["ceph@2", "--yes", "--group", "storage", "--drain", "ceph"];
    guide.lab.origin.operate(&[&["rollout", "start", "--patience", "20m"], start.as_slice()].concat())?;
    let mut reads_with_one = 0;
    guide.follow_rollout(|| {
        let up = server.run(UP)?;
        ensure!(up != "0", "both OSDs are down");
        server.run(&format!("{READ}; rados -p data put new /root/1; sleep 10"))?;
        reads_with_one += usize::from(up == "1");
        Ok(())
    })?;
    ensure!(reads_with_one > 1, "no OSD was down");
    ensure!(server.run(STATES)? == "active+clean" && server.run(FLAGGED)?.is_empty());
    for machine in &machines {
        guide.expect(machine, "grep -o lab.release=2 /proc/cmdline", "lab.release=2")?;
    }
    Ok(())
}
