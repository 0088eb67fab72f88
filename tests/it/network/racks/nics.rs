//! Machines with a second NIC, with a NIC that resets its link, and with a new NIC.

use std::net::{Ipv4Addr, UdpSocket};
use std::time::Duration;

use anyhow::{Context, ensure};
use netlab::Host;

use testkit::link::{PXE_CLIENT, packet};
use testkit::racks::{ORIGIN, Site};
use testkit::{TIMEOUT, eventually};

const SECOND_NIC: &str = "02:00:00:00:ff:01";
const CLIENT: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 253);

fn run(host: &Host, script: &str) -> anyhow::Result<()> {
    let output = host.command("sh").args(["-ec", script]).output()?;
    ensure!(output.status.success(), "{script}: {output:?}");
    Ok(())
}

/// Plugs in a second NIC of `node`, and checks the boot services as a client that has kept that NIC's answer to ARP.
fn check_second_nic(site: &Site, node: &Host, address: Ipv4Addr, setup: &str) -> anyhow::Result<()> {
    let port = node.connect(&site.racks.switches[0], "eth1")?;
    run(node, &format!("ip link set eth1 address {SECOND_NIC} up; {setup}"))?;
    let client = site.cable(address.octets()[3] % 90 + 10, 0)?;
    run(&client, &format!("ip address add {CLIENT}/24 dev eth0"))?;
    let asks_for_file = packet(1, 3, CLIENT, &PXE_CLIENT);
    let asks_for_options = packet(1, 8, CLIENT, &[]);
    let socket = client.run_in(|| UdpSocket::bind((CLIENT, 68)))??;
    socket.set_read_timeout(Some(Duration::from_millis(500)))?;
    run(&client, &format!("ip neighbour replace {address} lladdr {SECOND_NIC} dev eth0 nud permanent"))?;
    for (port, request) in [(4011, asks_for_file), (67, asks_for_options)] {
        eventually(&format!("port {port} answers"), TIMEOUT, || {
            socket.send_to(&request, (address, port)).ok()?;
            socket.recv_from(&mut [0; 1500]).ok().filter(|(_, from)| from.port() == port)
        })?;
    }
    eventually("a file arrives by TFTP", TIMEOUT, || {
        let mut tftp = client.command("busybox");
        tftp.args(["tftp", "-g", "-b", "64", "-l", "-", "-r", "boot.ipxe", &address.to_string()]);
        tftp.output().ok().filter(|output| output.status.success() && output.stdout.starts_with(b"#!ipxe"))
    })?;
    port.down()?;
    Ok(client.delete()?)
}

#[test]
fn requests_that_arrive_on_a_second_card_are_answered() -> anyhow::Result<()> {
    let Some(site) = Site::new("second-card", 1, "")? else { return Ok(()) };
    let filter =
        |mode: u8| format!("for it in /proc/sys/net/ipv4/conf/*/rp_filter; do echo {mode} >$it; done");
    let with_address = format!("{}; ip address add 10.77.0.252/24 dev eth1 metric 1024", filter(2));
    check_second_nic(&site, &site.origin.0, ORIGIN, &with_address)?;
    let machine = site.boot(1, 0)?;
    check_second_nic(&site, &machine.host, machine.address(), &filter(0))
}

#[test]
fn a_replacement_gets_its_fixed_address_as_soon_as_the_old_machine_is_off() -> anyhow::Result<()> {
    let listed =
        |number: u8| format!("node.s1 = {{mac = '02:00:00:00:01:0{number}', address = '10.77.0.11'}}\n");
    let Some(site) = Site::new("replaced", 1, &listed(1))? else { return Ok(()) };
    let old = site.boot(1, 0)?;
    assert_eq!(old.address(), Ipv4Addr::new(10, 77, 0, 11));
    site.configure(&listed(2))?;
    let too_early = site.boot(2, 0)?;
    assert_ne!(too_early.address(), old.address());
    too_early.power_off()?;
    old.power_off()?;
    site.configure(&listed(3))?;
    assert_eq!(site.boot(3, 0)?.address(), old.address());
    Ok(())
}

#[test]
#[ignore = "verify: waits for the 30 s of a real spanning tree; the rules have a test without a clock"]
fn a_correct_mtu_stays_although_spanning_tree_blocks_the_port_after_it() -> anyhow::Result<()> {
    let Some(site) = Site::new("mtu-blocked", 1, "")? else { return Ok(()) };
    let machine = site.boot(1, 0)?;
    let host = &machine.host;
    let switch = site.racks.switches[0].namespace();
    switch.ip(&["link", "set", "br0", "type", "bridge", "forward_delay", "1500", "stp_state", "1"])?;
    // A real NIC resets its link with the change itself. Here no connection with the new size succeeds until the reset.
    run(
        host,
        "nft 'table ip reset_ { chain out { type filter hook output priority 0; tcp option maxseg size 8960 drop; }; }'",
    )?;
    site.configure("all.network.fabric = {ports = 'boot', mtu = 9000}")?;
    let has_changed = || {
        host.namespace()
            .ip(&["link", "show", host.interface()])
            .is_ok_and(|output| output.contains("mtu 9000 "))
    };
    eventually("the MTU changes", TIMEOUT, || has_changed().then_some(()))?;
    host.port().down()?;
    run(host, "nft flush ruleset; sleep 2")?;
    host.port().up()?;
    let set = host
        .events()
        .wait_for_name("network-set", 2 * TIMEOUT)
        .with_context(|| machine.process.describe())?;
    ensure!(set.value["undone"] == false && has_changed(), "{set:?}");
    Ok(())
}
