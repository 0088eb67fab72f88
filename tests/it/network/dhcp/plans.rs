//! Address plans on two real nodes: a bond with one address, and servers that are machines or devices.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use anyhow::Context;
use netlab::pcap::DhcpKind;

use crate::commands::configuration::rendered;
use testkit::TIMEOUT;
use testkit::eventually;
use testkit::link::*;
use testkit::operator::Operator;

const PLAN: &str = "\
all.ntp = '172.20.8.11'
subnet.'172.20.8.0/23' = {routers = '172.20.8.20', dns = '172.20.8.11'}
device.gate = {mac = '02:bf:00:00:00:03', address = '172.20.8.20'}
node.n1 = {mac = ['02:bf:00:00:00:01', '02:bf:00:00:00:02'], address = '172.20.8.11'}
";

#[test]
fn a_name_server_gets_its_address_on_either_card_and_a_router_gets_its_own() -> anyhow::Result<()> {
    let Some(link) = Link::new("plans")? else { return Ok(()) };
    let operator = Operator::with_fabric("--subnet 172.20.8.0/23 --pool 172.20.9.100-172.20.9.200");
    operator.write("plan.toml", PLAN);
    operator.done("config set --yes plan.toml").unwrap();
    assert!(rendered(&operator, "plan.toml", "/etc/resolv.conf").contains("nameserver 172.20.8.11\n"));
    let home = operator.path("home");
    put_image(&home)?;
    let mut nodes = Vec::new();
    for last in [1, 2] {
        let host = link.host(&format!("node{last}"), &format!("172.20.8.{last}/23"))?;
        let process = link.up(&host, &home, &["--peer", "172.20.8.1"])?;
        nodes.push(Node::started(host, process)?);
    }
    eventually("the nodes know each other as responders", TIMEOUT, || {
        nodes.iter().all(|node| responders(node).is_ok_and(|count| count == 1)).then_some(())
    })?;
    let farm = Farm::new(&link.host("clients", "172.20.9.250/23")?)?;
    for (client, last) in [(1, 11), (3, 20)] {
        let (lease, _) = farm.lease(&BTreeSet::from([client]))?[&client];
        assert_eq!(lease.address, Ipv4Addr::new(172, 20, 8, last), "client {client}");
    }
    let offer_to = |xid| {
        farm.within(TIMEOUT)
            .find(|reply| reply.xid == xid && reply.kind == DhcpKind::Offer)
            .context("no offer")
    };
    // The machine boots again, from its other NIC.
    farm.send(2, 1, Ipv4Addr::UNSPECIFIED, b"\x3c\x20PXEClient:Arch:00007:UNDI:003016\x5d\x02\x00\x07")?;
    assert_eq!(offer_to(2)?.yiaddr, Ipv4Addr::new(172, 20, 8, 11));
    farm.discover(4)?;
    let offer = offer_to(4)?;
    let options = [3, 6, 42].map(|code| offer.options.get(&code).cloned().unwrap_or_default());
    assert_eq!(options, [[172, 20, 8, 20], [172, 20, 8, 11], [172, 20, 8, 11]]);
    Ok(())
}

#[test]
fn a_change_that_lets_strangers_boot_is_named() {
    let operator = Operator::with_fabric("");
    let warns = |text: &str| {
        operator.write("plan.toml", text);
        let output = operator.run("config set --yes plan.toml");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stderr).contains("nodes boot every computer")
    };
    assert!(!warns("strangers = 'no'"));
    assert!(warns("node.n1.mac = '02:bf:00:00:00:01'"));
}
