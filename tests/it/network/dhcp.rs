//! DHCP of several nodes on one switch: next to another DHCP server, next to another fabric, with nodes that fail and
//! links that split. The nodes are real programs in namespaces; the clients are those of Debian, and raw sockets.

mod move_in;
mod own_address;
mod plans;
mod real_switch;
mod stop;
mod u_boot;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, UdpSocket};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use netlab::Host;
use netlab::pcap::{DhcpKind, DhcpMessage};
use nix::sys::signal::Signal;
use pxe::dhcp::core::LISTEN_TIME;
use serde_json::json;

use testkit::TIMEOUT;
use testkit::link::*;
use testkit::site_servers::kea;
use testkit::{eventually, this_program};

#[test]
fn d7_five_nodes_send_one_offer_to_each_client() -> anyhow::Result<()> {
    let Some(link) = Link::new("five")? else { return Ok(()) };
    let nodes = link.nodes(&link.make_home("five", POOL)?, 5)?;
    let farm = Farm::new(&link.host("clients", CLIENTS)?)?;
    // A new node holds requests back for this long, and might then answer at the same moment as its standby.
    assert!(farm.next(Instant::now() + LISTEN_TIME).is_none(), "a node answered the probe of another");
    for n in 100..110 {
        farm.lease(&BTreeSet::from([n]))?;
    }
    let clients: BTreeSet<u8> = (0..50).collect();
    let leases = farm.lease(&clients)?;
    assert_eq!(distinct(leases.values()).len(), 50);
    assert!(leases.values().all(|(_, rounds)| *rounds == 1), "{leases:?}");
    // A standby would answer within this time.
    assert!(farm.next(Instant::now() + RETRY).is_none(), "a second answer");
    let counts = (link.count(DhcpKind::Discover)?, link.count(DhcpKind::Offer)?);
    assert_eq!(counts, (60, 60), "{:?}", link.capture.trace()?.dhcp);
    let servers: BTreeSet<_> = leases.values().map(|(offer, _)| offer.server).collect();
    assert!(
        servers.len() > 1 && servers.iter().all(|server| nodes.iter().any(|node| node.address == *server))
    );
    Ok(())
}

#[test]
fn a_client_whose_responder_dies_gets_the_same_address_from_another_node() -> anyhow::Result<()> {
    let Some(link) = Link::new("killed")? else { return Ok(()) };
    let nodes = link.nodes(&link.make_home("killed", POOL)?, 3)?;
    let farm = Farm::new(&link.host("clients", CLIENTS)?)?;
    let mut offers = BTreeMap::new();
    for n in 0..20 {
        farm.discover(n)?;
        // On a busy machine, standbys also answer earlier clients.
        let offer = farm.within(TIMEOUT).find(|offer| offer.xid == u32::from(n)).context("no offer")?;
        offers.insert(n, Offer { address: offer.yiaddr, server: offer.server_id().context("no server")? });
    }
    let dead = offers[&0].server;
    let node = nodes.iter().find(|node| node.address == dead).context("a node")?;
    node.process.kill()?;
    node.host.delete()?;
    let orphans: BTreeSet<u8> =
        offers.iter().filter(|(_, offer)| offer.server == dead).map(|(n, _)| *n).collect();
    for &n in &orphans {
        farm.request(n, offers[&n])?;
    }
    assert!(
        farm.within(Duration::from_millis(500)).all(|late| late.kind == DhcpKind::Offer),
        "the requests name the dead node"
    );
    let leases = farm.lease(&orphans)?;
    for (n, (lease, rounds)) in leases {
        assert_eq!((lease.address, rounds), (offers[&n].address, 1), "the next node offers the same address");
        assert_ne!(lease.server, dead);
    }
    Ok(())
}

#[test]
fn after_a_split_one_of_two_clients_with_the_same_address_is_refused() -> anyhow::Result<()> {
    let Some(link) = Link::new("split")? else { return Ok(()) };
    // The pool is hardly larger than the number of clients, so that both sides give the same addresses.
    let nodes = link.nodes(&link.make_home("split", "10.77.0.100-10.77.0.127")?, 4)?;
    let here = link.host("here", CLIENTS)?;
    let there = link.host("there", "10.77.3.251/22")?;
    let one = Farm::new(&here)?;
    let other = Farm::new(&there)?;
    let away = [nodes[2].host.port(), nodes[3].host.port(), there.port()];
    link.switch.split(&away)?;
    let mut leases = one.lease(&(0..12).collect())?;
    leases.append(&mut other.lease(&(100..112).collect())?);
    for side in [0..100, 100..200] {
        let here: Vec<_> = leases.iter().filter(|(n, _)| side.contains(*n)).map(|(_, lease)| lease).collect();
        assert_eq!(distinct(here.iter().copied()).len(), here.len(), "no address twice on one side");
    }
    let mut holders = BTreeMap::<Ipv4Addr, u32>::new();
    leases.values().for_each(|(offer, _)| *holders.entry(offer.address).or_default() += 1);
    let twice: BTreeSet<_> =
        holders.into_iter().filter(|(_, count)| *count > 1).map(|(address, _)| address).collect();
    ensure!(!twice.is_empty(), "the split made no duplicate");
    link.switch.heal()?;
    let found = |node: &Node| -> BTreeSet<Ipv4Addr> {
        let conflict = |event: &netlab::Event| event.is("dhcp") && event.text("stage") == Some("conflict");
        let events = node.host.events().all().into_iter().filter(|event| conflict(event));
        events.filter_map(|event| event.text("address")?.parse().ok()).collect()
    };
    eventually("every node finds every duplicate", Duration::from_secs(120), || {
        nodes.iter().all(|node| found(node).is_superset(&twice)).then_some(())
    })?;
    let shown = || -> Option<usize> { Some(status(&nodes[0]).ok()?["dhcp"]["conflicts"].as_array()?.len()) };
    eventually("status shows every duplicate", TIMEOUT, || shown().filter(|count| *count == twice.len()))?;
    // All clients renew twice; a refused one starts again. A node refuses its own client only after it has seen the rival
    // use the address. These clients do not answer ARP, so the node first sees that when the rival renews.
    let mut refused = BTreeSet::new();
    for (&n, (offer, _)) in leases.iter().chain(&leases) {
        if refused.contains(&n) {
            continue;
        }
        let farm = if n < 100 { &one } else { &other };
        farm.send(n, 3, offer.address, &[])?;
        let mut answers = farm.within(TIMEOUT).filter(|answer| answer.kind != DhcpKind::Offer);
        let answer =
            answers.find(|answer| answer.xid == u32::from(n)).context("a renewal is not answered")?;
        if answer.kind == DhcpKind::Nak {
            refused.insert(n);
        }
    }
    assert_eq!(refused.len(), twice.len(), "one of two is moved: {refused:?} of {leases:?}");
    for n in refused {
        let farm = if n < 100 { &one } else { &other };
        leases.append(&mut farm.lease(&BTreeSet::from([n]))?);
    }
    assert_eq!(distinct(leases.values()).len(), leases.len(), "{leases:?}");
    eventually("status shows no duplicate", TIMEOUT, || shown().filter(|count| *count == 0))?;
    Ok(())
}

/// Another DHCP server, at its address and with its pool. It knows nothing of booting.
#[derive(Clone, Copy)]
struct OtherServer {
    address: &'static str,
    pool: [&'static str; 2],
}

/// In the fabric's subnet, with addresses outside of the fabric's pool.
const SITE: OtherServer = OtherServer { address: "10.77.3.254/22", pool: ["10.77.3.241", "10.77.3.249"] };
/// In a subnet of its own.
const SITE_OF_ITS_OWN: OtherServer =
    OtherServer { address: "192.168.7.1/24", pool: ["192.168.7.100", "192.168.7.110"] };

fn start_kea(link: &Link, site: OtherServer) -> anyhow::Result<Host> {
    let host = link.host("site", site.address)?;
    let subnet = json!({"id": 1, "subnet": "10.77.0.0/22", "pools": [{"pool": site.pool.join("-")}]});
    kea(&host, json!({"subnet4": [subnet]}))?;
    Ok(host)
}

fn start_dnsmasq(link: &Link, site: OtherServer) -> anyhow::Result<Host> {
    let host = link.host("site", site.address)?;
    let mut command = host.command("dnsmasq");
    command.args([
        "--keep-in-foreground",
        "--log-facility=-",
        "--conf-file=/dev/null",
        "--pid-file=",
        "--port=0",
        "--no-ping",
    ]);
    command.args(["--bind-interfaces", "--interface", host.interface()]);
    command.arg(format!("--dhcp-range={},600", site.pool.join(",")));
    command.arg(format!("--dhcp-leasefile={}", link.lab.directory().join("dnsmasq.leases").display()));
    host.spawn("dnsmasq", &mut command)?.wait_for_log("DHCP, IP range", TIMEOUT)?;
    Ok(host)
}

/// Checks that a PXE client gets an address from the other server and a boot file from the node, and other clients
/// nothing from the node.
fn check_beside_a_site(link: &Link, node: &Node, site: Ipv4Addr) -> anyhow::Result<()> {
    let farm = Farm::new(&link.host("clients", CLIENTS)?)?;
    farm.send(1, 1, Ipv4Addr::UNSPECIFIED, &PXE_CLIENT)?;
    let mut answers = BTreeMap::new();
    let end = Instant::now() + TIMEOUT;
    while answers.len() < 2 {
        let answer = farm.next(end).with_context(|| format!("only {answers:?}"))?;
        if answer.xid == 1 {
            answers.insert(answer.server_id().context("no server")?, answer);
        }
    }
    let lease = &answers[&site];
    let file = &answers[&node.address];
    assert!(lease.yiaddr.octets()[3] >= 241 && lease.kind == DhcpKind::Offer);
    assert!(file.yiaddr.is_unspecified());
    assert_eq!((file.file.as_str(), file.siaddr), ("snponly.efi", node.address));
    assert_eq!(file.options.get(&60).map(Vec::as_slice), Some(&b"PXEClient"[..]));
    // Only the other server answers an operating system.
    let client = link.bare_host("udhcpc")?;
    udhcpc(&client)?;
    let trace = link.capture.trace()?;
    assert!(trace.dhcp_of(client.mac()).filter_map(|seen| seen.server_id()).all(|server| server == site));
    // Firmware that got no file in an offer asks port 4011.
    let socket = link.host("firmware", "10.77.3.249/22")?.run_in(|| UdpSocket::bind("0.0.0.0:4011"))??;
    socket.set_read_timeout(Some(TIMEOUT))?;
    let bytes = packet(1, 3, Ipv4Addr::new(10, 77, 3, 249), &PXE_CLIENT);
    socket.send_to(&bytes, (node.address, 4011))?;
    let mut buffer = [0; 1500];
    let (length, from) = socket.recv_from(&mut buffer)?;
    let ack = DhcpMessage::parse(&buffer[..length]).context("no DHCP")?;
    assert_eq!((ack.kind, ack.file.as_str(), from.port()), (DhcpKind::Ack, "snponly.efi", 4011));
    Ok(())
}

#[test]
fn beside_dnsmasq_a_node_is_a_proxy() -> anyhow::Result<()> {
    let Some(link) = Link::new("dnsmasq")? else { return Ok(()) };
    start_dnsmasq(&link, SITE)?;
    let node = link.start("node", 1, &link.make_home("dnsmasq", POOL)?, &[])?;
    node.wait_for_stage("yielded")?;
    check_beside_a_site(&link, &node, Ipv4Addr::new(10, 77, 3, 254))
}

#[test]
fn beside_kea_a_node_is_a_proxy() -> anyhow::Result<()> {
    let Some(link) = Link::new("kea")? else { return Ok(()) };
    start_kea(&link, SITE)?;
    let node = link.start("node", 1, &link.make_home("kea", POOL)?, &[])?;
    node.wait_for_stage("yielded")?;
    check_beside_a_site(&link, &node, Ipv4Addr::new(10, 77, 3, 254))
}

#[test]
fn all_nodes_yield_when_kea_answers_a_shared_probe() -> anyhow::Result<()> {
    let Some(link) = Link::new("shared")? else { return Ok(()) };
    let nodes = link.nodes(&link.make_home("shared", POOL)?, 3)?;
    // A node probes twice at its start. If Kea answered those probes, no node would send a shared one.
    eventually("each node has sent both probes of its start", TIMEOUT, || {
        let messages = link.capture.trace().ok()?.dhcp;
        let probes = messages.iter().filter(|seen| seen.kind == DhcpKind::Discover && is_probe(seen));
        let count = |node: &Node| probes.clone().filter(|seen| seen.chaddr == node.host.mac()).count();
        nodes.iter().all(|node| count(node) >= 2).then_some(())
    })?;
    let farm = Farm::new(&link.host("early", "10.77.3.252/22")?)?;
    start_kea(&link, SITE)?;
    // Kea sends each offer to its client's MAC address, so the nodes hear only a REQUEST name it.
    let chosen = Offer { address: SITE.pool[0].parse()?, server: Ipv4Addr::new(10, 77, 3, 254) };
    let have_yielded = || nodes.iter().all(|node| node.has_reached("yielded"));
    repeat_until("all nodes yield", || farm.request(78, chosen), have_yielded)?;
    let says_yielded =
        |seen: &DhcpMessage| seen.options.get(&77).is_some_and(|class| class == b"\x07yielded");
    eventually("the prober says that it has yielded", TIMEOUT, || {
        link.capture.trace().ok()?.dhcp.iter().any(|seen| says_yielded(seen)).then_some(())
    })?;
    Ok(())
}

#[test]
fn a_node_yields_to_a_dhcp_server_that_starts_later() -> anyhow::Result<()> {
    let Some(link) = Link::new("later")? else { return Ok(()) };
    let node = link.start("node", 1, &link.make_home("later", POOL)?, &[])?;
    let farm = Farm::new(&link.host("early", "10.77.3.252/22")?)?;
    farm.lease(&BTreeSet::from([77]))?;
    start_dnsmasq(&link, SITE)?;
    // The node sees the server's OFFER to any client.
    repeat_until("the node yields", || farm.discover(78), || node.has_reached("yielded"))?;
    check_beside_a_site(&link, &node, Ipv4Addr::new(10, 77, 3, 254))
}

#[test]
fn all_nodes_give_addresses_again_when_the_operator_says_that_the_server_is_gone() -> anyhow::Result<()> {
    let Some(link) = Link::new("resume")? else { return Ok(()) };
    let site = start_dnsmasq(&link, SITE)?;
    let home = link.make_home("resume", POOL)?;
    let nodes = link.nodes(&home, 2)?;
    let gives = |node: &Node| status(node).is_ok_and(|status| status["dhcp"]["gives_addresses"] == true);
    eventually("the nodes yield", TIMEOUT, || (!nodes.iter().any(gives)).then_some(()))?;
    let own = link.lab.directory().join("node1.own");
    let mut resume = nodes[0].host.command(this_program());
    resume.args(["dhcp", "resume", "--fabric"]).arg(&own).arg("--state").arg(own.join("state"));

    let refusal = testkit::parts::refused(&resume.output()?);
    ensure!(refusal.contains("the DHCP server 10.77.3.254 assigns the addresses"), "{refusal}");
    ensure!(!nodes.iter().any(gives));

    site.port().down()?;
    testkit::parts::done(&resume.output()?);
    ensure!(gives(&nodes[0]));
    eventually("the other node gives addresses", TIMEOUT, || gives(&nodes[1]).then_some(()))?;
    Farm::new(&link.host("client", "10.77.3.252/22")?)?.lease(&BTreeSet::from([77])).map(drop)
}

#[test]
fn a_request_during_the_start_is_answered() -> anyhow::Result<()> {
    let Some(link) = Link::new("first")? else { return Ok(()) };
    let node = link.start("node", 1, &link.make_home("first", POOL)?, &[])?;
    let farm = Farm::new(&link.host("clients", CLIENTS)?)?;
    // The node answers after it has looked for other servers.
    farm.discover(1)?;
    let offer = farm.next(Instant::now() + TIMEOUT).context("no offer")?;
    assert_eq!(offer.server_id(), Some(node.address));
    assert_eq!(link.count(DhcpKind::Discover)?, 1);
    Ok(())
}

#[test]
fn two_fabrics_on_one_switch_report_each_other() -> anyhow::Result<()> {
    let Some(link) = Link::new("two")? else { return Ok(()) };
    let one = link.start("one", 1, &link.make_home("one", "10.77.0.16-10.77.1.239")?, &[])?;
    let two = link.start("two", 2, &link.make_home("two", "10.77.2.16-10.77.3.239")?, &[])?;
    one.wait_for_stage("other-fabric")?;
    two.wait_for_stage("other-fabric")?;
    assert!(!one.has_reached("yielded") && !two.has_reached("yielded"), "neither is another DHCP server");
    // Neither has booted a machine, so each leaves an unknown one to the other.
    let farm = Farm::new(&link.host("clients", CLIENTS)?)?;
    farm.discover(1)?;
    assert!(farm.within(RETRY).all(|answer| answer.yiaddr.is_unspecified()));
    Ok(())
}

#[test]
fn no_node_offers_an_address_that_an_unknown_host_uses() -> anyhow::Result<()> {
    let Some(link) = Link::new("foreign")? else { return Ok(()) };
    // Of two addresses, one is in use.
    let home = link.make_home("foreign", "10.77.0.100-10.77.0.101")?;
    let _squatter = link.host("squatter", "10.77.0.100/22")?;
    let nodes = link.nodes(&home, 2)?;
    eventually("a node finds it", TIMEOUT, || {
        let found = |event: &netlab::Event| {
            event.text("stage") == Some("foreign") && event.text("address") == Some("10.77.0.100")
        };
        nodes.iter().any(|node| node.host.events().all().iter().any(|event| found(event))).then_some(())
    })?;
    let farm = Farm::new(&link.host("clients", CLIENTS)?)?;
    let leases = farm.lease(&BTreeSet::from([1]))?;
    assert_eq!(leases[&1].0.address, Ipv4Addr::new(10, 77, 0, 101));
    Ok(())
}

/// Repeats `act` until `has_reacted`, but no more often than a client does: a flooded server does not answer.
fn repeat_until(
    what: &str,
    act: impl Fn() -> anyhow::Result<()>,
    has_reacted: impl Fn() -> bool,
) -> anyhow::Result<()> {
    let mut last = None;
    eventually(what, TIMEOUT, || {
        if has_reacted() {
            return Some(());
        }
        if last.is_none_or(|at: Instant| at.elapsed() > RETRY) {
            act().ok()?;
            last = Some(Instant::now());
        }
        None
    })
}

#[test]
fn real_clients_get_renew_and_release_their_addresses() -> anyhow::Result<()> {
    let Some(link) = Link::new("clients")? else { return Ok(()) };
    let _nodes = link.nodes(&link.make_home("clients", POOL)?, 2)?;
    let count = |host: &Host, kind: DhcpKind| -> usize {
        let trace = link.capture.trace().unwrap_or_default();
        trace.dhcp_of(host.mac()).filter(|seen| seen.kind == kind).count()
    };
    let wait = |host: &Host, kind: DhcpKind, least: usize| {
        eventually(&format!("{kind:?} of {}", host.name()), TIMEOUT, || {
            (count(host, kind) >= least).then_some(())
        })
    };
    let script = link.lab.directory().join("udhcpc.sh");
    std::fs::write(
        &script,
        "#!/bin/sh\n[ -n \"$ip\" ] && ip addr replace $ip/$mask dev $interface && echo configured\nexit 0\n",
    )?;
    std::fs::set_permissions(&script, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;

    let host = link.bare_host("udhcpc")?;
    let mut command = host.command("busybox");
    let udhcpc =
        host.spawn("udhcpc", command.args(["udhcpc", "-f", "-R", "-i", "eth0", "-s"]).arg(&script))?;
    let logged = |text| std::fs::read_to_string(udhcpc.log_path()).unwrap_or_default().matches(text).count();
    // A signal also ends the script, and without its address the client could not send a release.
    eventually("udhcpc has its address", TIMEOUT, || (logged("configured") == 1).then_some(()))?;
    // A client ignores signals while it sets its address.
    repeat_until("udhcpc renews", || Ok(udhcpc.signal(Signal::SIGUSR1)?), || logged(" obtained ") >= 2)?;
    wait(&host, DhcpKind::Ack, 2)?;
    udhcpc.terminate()?;
    wait(&host, DhcpKind::Release, 1)?;

    let host = link.bare_host("dhclient")?;
    let file = |name: &str| link.lab.directory().join(name);
    let dhclient = |more: &[&str]| -> anyhow::Result<()> {
        let mut command = host.command("dhclient");
        command.args(["-4", "-1", "-cf", "/dev/null", "-sf"]).arg(&script);
        command
            .arg("-lf")
            .arg(file("dhclient.leases"))
            .arg("-pf")
            .arg(file("dhclient.pid"))
            .args(more)
            .arg("eth0");
        ensure!(host.spawn("dhclient", &mut command)?.wait(TIMEOUT)?.success(), "dhclient failed");
        Ok(())
    };
    dhclient(&[])?;
    wait(&host, DhcpKind::Ack, 1)?;
    dhclient(&["-x"])?;
    // dhclient remembers its lease (INIT-REBOOT).
    dhclient(&[])?;
    wait(&host, DhcpKind::Ack, 2)?;
    assert_eq!(count(&host, DhcpKind::Discover), 1);
    let address = link
        .capture
        .trace()?
        .dhcp_of(host.mac())
        .find(|seen| seen.kind == DhcpKind::Ack)
        .map(|seen| seen.yiaddr);
    host.add_address(format!("{}/22", address.context("no address")?).parse()?)?;
    dhclient(&["-r"])?;
    wait(&host, DhcpKind::Release, 1)?;

    let host = link.bare_host("dhcpcd")?;
    let mut command = host.command("unshare");
    // dhcpcd stores leases and sockets by interface name, so it needs directories of its own.
    let script = "mount -t tmpfs none /var/lib/dhcpcd && mount -t tmpfs none /run && \
                  exec dhcpcd -4 -B -f /dev/null -c /bin/true --noarp -p eth0";
    let dhcpcd = host.spawn("dhcpcd", command.args(["--mount", "sh", "-c", script]))?;
    let log = || std::fs::read_to_string(dhcpcd.log_path()).unwrap_or_default();
    // dhcpcd releases nothing until it has logged the lease, even if the node has sent the ACK.
    eventually("dhcpcd has its lease", TIMEOUT, || log().contains(": leased ").then_some(()))?;
    repeat_until(
        "dhcpcd gives it back",
        || Ok(dhcpcd.signal(Signal::SIGALRM)?),
        || log().contains("received SIGALRM"),
    )?;
    wait(&host, DhcpKind::Release, 1).with_context(log)?;
    Ok(())
}

/// Prints the time from `up` to the first OFFER.
#[test]
fn the_first_offer_comes_soon_after_up() -> anyhow::Result<()> {
    let Some(link) = Link::new("soon")? else { return Ok(()) };
    let operator = link.operator_with_image("")?;
    let farm = Farm::new(&link.host("clients", CLIENTS)?)?;
    let host = link.host("node", "10.77.0.1/22")?;
    let began = Instant::now();
    let process = host.spawn("up", &mut operator.command_on(&host, "up --interface eth0"))?;
    let offer = loop {
        ensure!(began.elapsed() < TIMEOUT, "no offer: {}", process.describe());
        farm.discover(1)?;
        if let Some(message) = farm.next(Instant::now() + Duration::from_millis(20)) {
            break message;
        }
    };
    let took = began.elapsed();
    println!("first OFFER {took:.3?} after the start of `up`");
    assert_eq!(offer.kind, DhcpKind::Offer);
    Ok(())
}

#[test]
fn a_device_gets_its_address_and_is_no_machine() -> anyhow::Result<()> {
    let Some(link) = Link::new("devices")? else { return Ok(()) };
    let operator = link.operator_with_image("")?;
    let [switch, bmc, machine] = [1, 2, 3].map(|number| netlab::Mac(mac(number)));
    let text = format!(
        "device.leaf1 = {{mac = '{switch}', address = '10.77.0.20'}}\n\
         node.n1 = {{mac = '{machine}', bmc = {{mac = '{bmc}', address = '10.77.0.21', user = 'admin'}}}}\n"
    );
    operator.set_configuration(&text)?;
    let _origin = operator.up(&link, "origin", 1)?;
    let leases = Farm::new(&link.host("clients", CLIENTS)?)?.lease(&[1, 2].into())?;
    let addresses: Vec<_> = leases.values().map(|(offer, _)| offer.address.to_string()).collect();
    assert_eq!(addresses, ["10.77.0.20", "10.77.0.21"]);
    let machines = operator.json("status")?["machines"].to_string();
    assert!(
        machines.contains("n1") && !machines.contains("leaf1") && !machines.contains("n1-bmc"),
        "{machines}"
    );
    insta::assert_snapshot!("explain_device", operator.transcript("explain leaf1"));
    Ok(())
}
