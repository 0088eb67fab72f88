//! Two machines with two NICs each: a bond over the NIC that they boot over, and a VLAN on it. Another machine
//! boots over the bond. A wrong VLAN is reverted automatically.

use std::time::Duration;

use anyhow::ensure;
use model::event::Event;
use netlab::{Firmware, MachineSpec};
use testkit::cluster::debian::Debian;
use testkit::cluster::{MachineNode, parse};

/// The network of all machines.
const NETWORK: &str = r#"
[all.network.bond0]
ports = ["boot", "pci:0000:00:11.0"]
bond = "802.3ad"
mtu = 1400
[all.network.storage]
on = "bond0"
vlan = 20
mtu = 1400
address = "10.80.0.0/22"
table = 100
routes."10.99.0.0/16" = "10.80.0.1"
[all.network]
guests = {on = "bond0", vlan = 30}
br0 = {ports = "guests", bridge = true}
"#;
/// Enough memory for a machine that only gets as far as its first stage.
const SMALL_MIB: u32 = 224;

/// Longest time until a wrong network is undone.
const TIMEOUT: Duration = Duration::from_secs(120);

fn set(bench: &Debian, more: &str) -> anyhow::Result<()> {
    let output = bench.origin.configure(&format!("{NETWORK}{more}"))?;
    bench.log(&output);
    Ok(())
}

/// Sets the network that machines get when they boot.
pub(super) fn prepare(bench: &Debian) -> anyhow::Result<()> {
    set(bench, "")
}

/// Checks two machines that booted with that network, and boots another from them.
pub(super) fn check(bench: &Debian, machines: [&MachineNode; 2]) -> anyhow::Result<()> {
    for machine in machines {
        let looks = bench.ssh(
            machine,
            "ip -d link show bond0; grep -c '^Slave Int' /proc/net/bonding/bond0; ip -d link show storage; ip -o -4 address; \
             ip link show guests; ip rule; ip route show table 100; ip route",
        )?;
        let address = machine.started()?.address;
        let storage = format!("10.80.{}.{}", address.octets()[2] & 3, address.octets()[3]);
        for expected in [
            "bond mode 802.3ad",
            "mtu 1400",
            "master br0",
            "\n2\n",
            "vlan protocol 802.1Q id 20",
            &format!("bond0    inet {address}/22"),
            &format!("storage    inet {storage}/22"),
            &format!("from {storage} lookup 100"),
            "10.99.0.0/16 via 10.80.0.1 dev storage",
        ] {
            ensure!(looks.contains(expected), "no {expected:?} in {looks}");
        }
    }
    let other = machines[1].started()?.address.octets();
    let there = format!("10.80.{}.{}", other[2] & 3, other[3]);
    bench.ssh(machines[0], &format!("timeout 30 bash -c 'exec 3<>/dev/tcp/{there}/22'"))?;
    bench.log("both machines have the bond, and reach each other over the VLAN");
    // A bond without ports forgets its MAC address, as when their driver is loaded again.
    let before = bench.ssh(machines[0], "cat /sys/class/net/bond0/address")?;
    let release = "for port in $(cat /sys/class/net/bond0/bonding/slaves); do echo link set $port nomaster; done | ip -batch -";
    let returned = "until [ $(wc -w </sys/class/net/bond0/bonding/slaves) = 2 ]; do sleep 1; done";
    let after =
        bench.ssh(machines[0], &format!("{release}; {returned}; cat /sys/class/net/bond0/address"))?;
    ensure!(after == before, "the bond had {before}, and has {after}");
    wrong_vlan(bench, machines[0])?;

    bench.origin.process.kill()?;
    let spec = MachineSpec::new("small", Firmware::Bios).memory_mib(SMALL_MIB).without_taps();
    bench.cluster.power_on_as(&spec)?.wait_for("release-verified")?;
    bench.log("another machine gets its first stage over the bond");
    Ok(())
}

/// Moves the address of one machine to a VLAN without other hosts.
fn wrong_vlan(bench: &Debian, machine: &MachineNode) -> anyhow::Result<()> {
    let events = machine.later_events();
    let mac = machine.machine.mac();
    let wrong = format!(
        "[node.lost]\nmac = '{mac}'\nnetwork.wrong = {{on = 'bond0', vlan = 99, address = '10.77.0.0/22'}}\n"
    );
    set(bench, &wrong)?;
    let event = parse(&events.wait_for_name("network-set", TIMEOUT)?)?;
    ensure!(matches!(event, Event::NetworkSet { undone: true, .. }), "{event:?}");
    let looks = bench.ssh(machine, "ip -o -4 address show dev bond0; ls /sys/class/net")?;
    ensure!(looks.contains("inet 10.77.") && !looks.contains("wrong"), "{looks}");
    bench.log("a wrong VLAN took itself back");
    Ok(())
}
