//! `up` shares its computer with a network manager, DHCP clients and servers, and other networks.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};

use anyhow::{Context, ensure};
use ipnet::Ipv4Net;
use netlab::pcap::DhcpKind;
use nix::sys::signal::Signal;

use crate::network::serving::{ANSWER, BUS, Laptop, install};
use crate::repository::manual::block_with;
use testkit::link::CLIENTS;
use testkit::{TIMEOUT, eventually, this_program};

const PAGE: &str = "docs/04-networking/01-basics.md";

/// Runs `up`, which must refuse to start, and returns its message.
fn refusal(laptop: &Laptop, first: &str) -> anyhow::Result<String> {
    let node = laptop.spawn(first, "")?;
    ensure!(node.wait(TIMEOUT)?.code() == Some(1), "{}", node.describe());
    ensure!(laptop.addresses()?.is_empty(), "it has left an address");
    Ok(node.log_tail())
}

#[test]
fn up_refuses_a_port_of_a_bridge_and_an_address_that_would_hide_the_site() -> anyhow::Result<()> {
    let Some(laptop) = Laptop::new("refusals")? else { return Ok(()) };
    let messages = refusal(&laptop, "ip link add vmbr0 up type bridge; ip link set eth0 master vmbr0")?;
    ensure!(messages.contains("`--interface vmbr0`"), "{messages}");
    let site = "ip link delete vmbr0; ip link add eth1 up type veth peer far; ip link set far up
        ip address add 10.77.9.5/16 dev eth1";
    let messages = refusal(&laptop, site)?;
    ensure!(messages.contains("10.77.0.0/16 on eth1") && messages.contains("--subnet"), "{messages}");
    Ok(())
}

#[test]
fn up_names_the_capability_that_it_lacks() -> anyhow::Result<()> {
    let Some(laptop) = Laptop::new("capability")? else { return Ok(()) };
    let without =
        format!("bootfabric() {{ exec setpriv --bounding-set=-net_admin {} \"$@\"; }}", this_program());
    let messages = refusal(&laptop, &without)?;
    ensure!(messages.contains("CAP_NET_ADMIN"), "{messages}");
    Ok(())
}

#[test]
fn the_node_restores_the_address_that_network_manager_removes() -> anyhow::Result<()> {
    let Some(laptop) = Laptop::new("manager")? else { return Ok(()) };
    let node = laptop.up("")?;
    // With a read-only /sys, NetworkManager does not wait for udev. The profile gives up sooner than the default one.
    let set_up = r"mkdir -p /etc/NetworkManager/system-connections; cd /etc/NetworkManager
        printf '%032d\n' 1 >/etc/machine-id
        printf '[main]\nplugins=keyfile\ndns=none\nauth-polkit=false\n[device]\nmanaged=1\n' >NetworkManager.conf
        umask 077; printf '[connection]\nid=wired\ntype=ethernet\n[ipv4]\nmethod=auto\ndhcp-timeout=2\n[ipv6]\nmethod=disabled\n' \
            >system-connections/wired.nmconnection
        mount -t tmpfs state /var/lib; mkdir /var/lib/NetworkManager; mount -t sysfs -o ro sys /sys";
    laptop.run(&format!("{}\n{BUS}\n{set_up}", install("network-manager")))?;
    let manager = laptop.host.spawn("manager", &mut laptop.shell("exec /usr/sbin/NetworkManager --debug"))?;
    manager.wait_for_log("(eth0)", TIMEOUT)?;
    // At its own start it would leave an interface alone that has an address.
    let _ = laptop.run("/usr/bin/nm-online -s -q; /usr/bin/nmcli connection up wired ifname eth0");
    node.wait_for_log("has added it again", TIMEOUT).with_context(|| manager.describe())?;
    laptop.wait_until_it_serves().map(drop)
}

#[test]
fn machines_give_the_computer_no_lease_while_its_node_has_added_an_address() -> anyhow::Result<()> {
    let Some(laptop) = Laptop::new("no-lease")? else { return Ok(()) };
    let node = laptop.up("--address 10.77.0.1/22")?;
    let machine = laptop.start_machine(&laptop.link.host("m1", "10.77.0.11/22")?, 11)?;
    laptop.host.events().wait_for_name("not-needed", TIMEOUT).with_context(|| machine.process.describe())?;
    let client = "exec busybox udhcpc -f -i eth0 -s /bin/true -T 1 -t 0";
    let _client = laptop.host.spawn("udhcpc", &mut laptop.shell(client))?;
    let count = |kind| {
        let trace = laptop.link.capture.trace().ok()?;
        let own = trace.dhcp_of(laptop.host.mac()).filter(|seen| !testkit::link::is_probe(seen));
        Some(own.filter(|seen| seen.kind == kind).count())
    };
    eventually("the client repeats", TIMEOUT, || count(DhcpKind::Discover).filter(|count| *count >= 4))?;
    assert_eq!(count(DhcpKind::Offer), Some(0));

    node.terminate()?;
    eventually("it gets a lease", TIMEOUT, || count(DhcpKind::Ack).filter(|count| *count > 0))?;
    Ok(())
}

#[test]
fn the_node_keeps_an_address_of_the_pool_whose_lease_ends() -> anyhow::Result<()> {
    let Some(laptop) = Laptop::new("lease-ends")? else { return Ok(()) };
    let node = laptop.up_after("ip address add 10.77.1.7/22 dev eth0", "")?;
    let events = laptop.host.events().from_now();
    laptop.run("ip address change 10.77.1.7/22 dev eth0 valid_lft 1 preferred_lft 1")?;
    events.wait_for_name("node-started", TIMEOUT).with_context(|| node.describe())?;
    assert_eq!(laptop.wait_until_it_serves()?, Ipv4Addr::new(10, 77, 1, 7));
    node.terminate()?;
    node.wait(TIMEOUT)?;
    assert_eq!(laptop.addresses()?, [""; 0]);
    Ok(())
}

#[test]
fn the_dnsmasq_of_libvirt_starts_after_the_node() -> anyhow::Result<()> {
    let Some(laptop) = Laptop::new("libvirt")? else { return Ok(()) };
    let _node = laptop.up("")?;
    let server = "ip link add virbr0 up type bridge; ip address add 192.168.122.1/24 dev virbr0
        exec dnsmasq -d -C /dev/null --except-interface=lo --bind-dynamic --interface=virbr0 --enable-tftp \
        --dhcp-range=192.168.122.2,192.168.122.254 --dhcp-leasefile=/run/leases";
    let dnsmasq = laptop.host.spawn("dnsmasq", &mut laptop.shell(server))?;
    dnsmasq.wait_for_log("sockets bound exclusively to interface virbr0", TIMEOUT)?;
    laptop.wait_until_it_serves()?;
    ensure!(dnsmasq.is_running() && !dnsmasq.log_tail().contains("in use"), "{}", dnsmasq.describe());
    Ok(())
}

#[test]
fn a_router_that_sends_machines_to_the_node_for_an_old_file_is_named() -> anyhow::Result<()> {
    const OWN: [u8; 4] = [10, 77, 3, 250];
    const ROUTER: [u8; 4] = [10, 77, 0, 254];
    let Some(laptop) = Laptop::new("old-file")? else { return Ok(()) };
    let router = laptop.link.host("router", "10.77.0.254/22")?;
    let mut dnsmasq = router.command("dnsmasq");
    dnsmasq.args([
        "-d",
        "-C",
        "/dev/null",
        "--port=0",
        "--no-ping",
        "--leasefile-ro",
        "--dhcp-range=10.77.0.0,static",
    ]);
    dnsmasq.args(["--dhcp-host=02:bf:00:00:00:02,10.77.3.250", "--dhcp-boot=menu.kpxe,,10.77.0.1"]);
    let dnsmasq = router.spawn("dnsmasq", &mut dnsmasq)?;
    dnsmasq.wait_for_log("DHCP", TIMEOUT)?;
    let _node = laptop.up_after("ip address add 10.77.0.1/22 dev eth0", "--dhcp proxy")?;
    // The node learns by ARP which machine asks for a file.
    let own_mac = ["link", "set", laptop.client.interface(), "address", "02:bf:00:00:00:02"];
    ensure!(laptop.client.command("ip").args(own_mac).status()?.success());
    let farm = testkit::link::Farm::new(&laptop.client)?;
    let send = |kind, options: &[u8]| {
        farm.send(2, kind, 0.into(), &[options, &testkit::link::PXE_CLIENT].concat())?;
        anyhow::Ok(farm.within(super::ANSWER).count())
    };
    testkit::eventually("the router is named", TIMEOUT, || {
        send(1, &[])?;
        send(3, &[&[54, 4][..], &ROUTER, &[50, 4], &OWN].concat())?;
        laptop.client.run_in(|| {
            let socket = std::net::UdpSocket::bind("0.0.0.0:0")?;
            socket.set_read_timeout(Some(super::ANSWER))?;
            socket.send_to(b"\0\x01menu.kpxe\0octet\0", "10.77.0.1:69")?;
            socket.recv(&mut [0; 100])
        })??;
        std::thread::sleep(super::ANSWER);
        let causes = laptop.operator.json("explain 02:bf:00:00:00:02")?["causes"].to_string();
        ensure!(
            causes.contains("`menu.kpxe` from the DHCP server 10.77.0.254") && !causes.contains("image"),
            "{causes}"
        );
        Ok(())
    })
}

#[test]
fn however_up_ends_its_address_does_not_stay_and_those_of_the_operator_do() -> anyhow::Result<()> {
    let Some(laptop) = Laptop::new("leftovers")? else { return Ok(()) };
    laptop.up("--address 10.77.0.3/22")?.kill()?;
    let node = laptop.up("--address 10.77.0.1/22")?;
    assert_eq!(laptop.addresses()?, ["10.77.0.1/22"]);

    // By default, Linux removes the later addresses of a subnet with the first one.
    laptop.run(
        "echo 0 | tee /proc/sys/net/ipv4/conf/*/promote_secondaries; ip address add 10.77.0.2/22 dev eth0",
    )?;
    node.signal(Signal::SIGHUP)?;
    ensure!(node.wait(TIMEOUT)?.success(), "{}", node.describe());
    assert_eq!(laptop.addresses()?, ["10.77.0.2/22"]);

    // As under `nohup`.
    let node = laptop.up_after("trap '' HUP; ip address add 10.77.0.1/22 dev eth0", "")?;
    node.signal(Signal::SIGHUP)?;
    laptop.wait_until_it_serves()?;
    ensure!(node.is_running(), "{}", node.describe());
    node.terminate()?;
    node.wait(TIMEOUT)?;
    assert_eq!(laptop.addresses()?, ["10.77.0.2/22", "10.77.0.1/22"]);
    Ok(())
}

#[test]
fn a_silent_router_is_noted_and_the_guide_makes_the_first_node_that_router() -> anyhow::Result<()> {
    let Some(laptop) = Laptop::new("internet")? else { return Ok(()) };
    let site = laptop.link.lab.switch("site")?;
    let server = laptop.link.lab.host_at("server", "192.0.2.1/24".parse()?, &site)?;
    laptop.host.connect(&site, "wlan0")?;
    laptop.run("ip address add 192.0.2.5/24 dev wlan0; ip route add default via 192.0.2.1")?;
    std::fs::write(laptop.operator.path("cluster.toml"), block_with(PAGE, "routers = "))?;
    laptop.operator.done("config set --yes cluster.toml")?;
    let is_noted =
        || String::from_utf8_lossy(&laptop.operator.run("status").stdout).contains("router 10.77.0.1");

    let node = laptop.up("")?;
    node.wait_for_log("no host answers for the router 10.77.0.1", TIMEOUT)?;
    eventually("status notes it", TIMEOUT, || is_noted().then_some(()))?;
    laptop.wait_until_it_serves()?;
    node.terminate()?;
    node.wait(TIMEOUT)?;

    let steps = block_with(PAGE, "masquerade").replace("eth1", "eth0");
    let node = laptop.host.spawn("up", &mut laptop.shell(&steps))?;
    node.wait_for_log("Power them on", TIMEOUT)?;
    laptop.client.namespace().ip(&["route", "add", "default", "via", "10.77.0.1"])?;
    let listener = server.run_in(|| TcpListener::bind("192.0.2.1:443"))??;
    laptop.client.run_in(|| TcpStream::connect_timeout(&listener.local_addr()?, TIMEOUT))??;
    assert_eq!(listener.accept()?.1.ip().to_string(), "192.0.2.5");
    // The way in stays closed.
    server.namespace().ip(&["route", "add", "10.77.0.0/22", "via", "192.0.2.5"])?;
    let inside = laptop.client.run_in(|| TcpListener::bind("0.0.0.0:22"))??;
    let machine = SocketAddr::from((CLIENTS.parse::<Ipv4Net>()?.addr(), inside.local_addr()?.port()));
    let connect = || TcpStream::connect_timeout(&machine, ANSWER);
    laptop.host.run_in(connect)??;
    ensure!(server.run_in(connect)?.is_err(), "the site reaches a machine");
    assert_eq!(laptop.wait_until_it_serves()?, Ipv4Addr::new(10, 77, 0, 1));
    ensure!(!is_noted());
    Ok(())
}
