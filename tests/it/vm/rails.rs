//! `docs/08-integrations/06-gpus.md` on a machine with two NUMA nodes and nine NICs, whose driver is loaded again.

use std::fs;

use anyhow::ensure;
use netlab::Hardware;

use super::guide::{Guide, TIMEOUT};
use crate::network::gpu_rails::{configuration, places};
use testkit::cluster::MachineNode;
use testkit::cluster::assets::RootKind;
use testkit::eventually;

/// A router, a name for the boot NIC, a kernel parameter for one rail, and a unit that stands for a mount of Lustre.
const MORE: &str = r#"
[subnet."10.77.0.0/22"]
routers = "10.77.0.2"

[all]
network.mgmt = { ports = "boot", rename = true }
sysctl."net.ipv4.conf.rail3.arp_filter" = 1
units.share.text = """
[Unit]
After=network-online.target
Wants=network-online.target
[Service]
Type=oneshot
ExecStart=/bin/sh -c 'ip -br -4 address >/run/at-online'
[Install]
WantedBy=multi-user.target
"""
"#;
const SETTINGS: &str = "{ ip -br -4 address; ip -4 route show table all; ip rule; \
    grep . /sys/class/net/*/mtu /proc/sys/net/ipv4/conf/rail3/arp_filter; } | tr -s ' ' | sort";
/// The kilobytes of files in memory on each NUMA node.
const SPREAD: &str = "sed -n 's/.*Shmem: *\\([0-9]*\\).*/\\1/p' /sys/devices/system/node/node?/meminfo";

#[test]
#[ignore = "soak: a Debian with two processors and nine NICs"]
fn a_machine_with_eight_rails_keeps_them_when_their_driver_is_loaded_again() -> anyhow::Result<()> {
    let root = |_: &std::path::Path| super::guide::root_with("debian-nftables", "nftables");
    let Some(guide) = Guide::new("rails", "", Some("gpu"), root)? else { return Ok(()) };
    let mut text = configuration();
    for (slot, place) in (0x11..).zip(places()) {
        text = text.replace(&place, &format!("0000:00:{slot:x}.0"));
    }
    fs::write(guide.directory.join("cluster.toml"), text + MORE)?;
    guide.set()?;
    let cluster = &guide.lab.cluster;
    let spec = guide.spec("g01", 11)?.cpus(2).nics(9);
    let machine =
        cluster.lab().machine_with(&spec, &Hardware::default().two_numa_nodes(), cluster.switch())?;
    let machine = MachineNode { name: "g01".to_owned(), machine };
    guide.wait_for_boot(&machine)?;
    guide.expect(
        &machine,
        "grep -c '^rail.* UP *10.8' /run/at-online; systemctl is-active bootfabric-network",
        "8\nactive",
    )?;
    let configured = guide.lab.ssh(&machine, SETTINGS)?;
    for line in [
        "rail8 UP 10.88.0.11/22",
        "rail1/mtu:9000",
        "lookup 108",
        "default via 10.77.0.2 dev mgmt",
        "arp_filter:1",
    ] {
        ensure!(configured.contains(line), "no {line:?} in {configured}");
    }
    let spread: Vec<u64> =
        guide.lab.ssh(&machine, SPREAD)?.lines().map(str::parse).collect::<Result<_, _>>()?;
    guide.lab.log(&format!("kB of files on each NUMA node: {spread:?}"));
    ensure!(matches!(spread[..], [one, two] if one.abs_diff(two) < one / 5), "{spread:?}");

    let indexes = "cat /sys/class/net/rail1/ifindex";
    let before = guide.lab.ssh(&machine, indexes)?;
    let events = machine.later_events();
    guide
        .lab
        .ssh(&machine, "systemd-run sh -c 'sleep 2; modprobe -r virtio_net; sleep 5; modprobe virtio_net'")?;
    events.wait_for_name("leased", TIMEOUT)?;
    eventually("all settings", TIMEOUT, || {
        ensure!(guide.lab.ssh(&machine, indexes)? != before, "the driver is still the old one");
        guide.expect(&machine, SETTINGS, &configured)
    })?;
    guide.lab.log(&guide.lab.ssh(
        &machine,
        "journalctl -b -o short-monotonic | grep -E 'virtio_net|bootfabric\\[' | tail -n 40",
    )?);
    guide.lab.origin.operate(&["config", "status", "--wait"])?;
    guide.expect(&machine, "systemctl show --value --property NRestarts bootfabric", "0")?;

    // Only this machine can boot the next one.
    guide.lab.origin.process.kill()?;
    cluster.power_on("other", None)?.booted(RootKind::Busybox).map(drop)
}
