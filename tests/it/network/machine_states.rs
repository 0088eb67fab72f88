//! The states of machines: the node that boots a machine writes them, all nodes show them.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Instant;

use anyhow::Context;
use netlab::Host;
use netlab::pcap::DhcpKind;
use serde_json::Value;

use testkit::TIMEOUT;
use testkit::eventually;
use testkit::link::*;
use testkit::operator::get;

/// Boots client `n` as UEFI firmware until it has an address. Returns the address and the server.
fn boot(farm: &Farm, n: u8) -> anyhow::Result<Offer> {
    let end = Instant::now() + TIMEOUT;
    farm.send(n, 1, Ipv4Addr::UNSPECIFIED, &PXE_CLIENT)?;
    loop {
        let message = farm.next(end).context("no answer")?;
        let Some(server) = message.server_id().filter(|_| message.xid.to_be_bytes()[3] == n) else {
            continue;
        };
        let offer = Offer { address: message.yiaddr, server };
        match message.kind {
            DhcpKind::Offer => {
                let chosen = [&[54, 4][..], &server.octets(), &[50, 4], &offer.address.octets()].concat();
                farm.send(n, 3, Ipv4Addr::UNSPECIFIED, &[&PXE_CLIENT[..], &chosen].concat())?;
            }
            DhcpKind::Ack => return Ok(offer),
            _ => {}
        }
    }
}

/// Makes a host with the address of a lease.
fn at(link: &Link, name: &str, lease: Offer) -> anyhow::Result<Host> {
    link.host(name, &format!("{}/22", lease.address))
}

/// Returns the machines that a node shows, without the times, which differ between the nodes.
fn machines(node: &Node) -> anyhow::Result<Vec<Value>> {
    let mut machines = status(node)?["machines"].as_array().cloned().context("no machines")?;
    for machine in &mut machines {
        machine.as_object_mut().context("no object")?.remove("seconds").context("no time")?;
    }
    Ok(machines)
}

/// Waits until all nodes show the same machines, one of which satisfies `is`.
fn all_show(nodes: &[Node], what: &str, is: impl Fn(&Value) -> bool) -> anyhow::Result<Value> {
    let shown = || -> anyhow::Result<Option<Value>> {
        let lists = nodes.iter().map(machines).collect::<anyhow::Result<Vec<_>>>()?;
        let same = lists.windows(2).all(|pair| pair[0] == pair[1]);
        Ok(lists[0].iter().find(|machine| same && is(machine)).cloned())
    };
    let found = eventually(what, TIMEOUT, || shown().ok().flatten());
    found.with_context(|| format!("{:#?}", nodes.iter().map(machines).collect::<Vec<_>>()))
}

#[test]
fn all_nodes_show_a_machine_that_one_of_them_boots_and_why_another_one_fails() -> anyhow::Result<()> {
    let Some(link) = Link::new("states")? else { return Ok(()) };
    let home = link.make_home("states", POOL)?;
    let nodes = link.nodes(&home, 3)?;
    for node in &nodes {
        let name = node.host.name();
        all_show(&nodes, name, |machine| {
            machine["name"] == name && machine["stage"] == "running" && machine["online"] == true
        })?;
    }

    let host = link.host("clients", CLIENTS)?;
    let farm = Farm::new(&host)?;
    let boots = boot(&farm, 1)?;
    let fails = boot(&farm, 2)?;
    let of = |n: u8, key: &'static str, value: &'static str| {
        move |machine: &Value| machine["mac"] == format!("02:bf:00:00:00:{n:02x}") && machine[key] == value
    };
    let silent = all_show(&nodes, "a machine with an address", of(1, "stage", "dhcp"))?;
    assert_eq!((&silent["online"], &silent["failure"]), (&false.into(), &"".into()));
    assert_eq!(silent["address"], boots.address.to_string());

    // A scanner with an ordinary lease requests files of all nodes.
    let (leased, _) = farm.lease(&BTreeSet::from([3]))?[&3];
    let scanner = at(&link, "scanner", leased)?;
    for node in &nodes {
        for path in ["/api/v1.0", "/boot.ipxe", "/report/index.html"] {
            assert_ne!(get(&scanner, node.address, path)?.0, "000", "no answer");
        }
    }

    // One machine contacts the node that gave it its address, and the other one another node.
    let release = status(&nodes[0])?["release"]["id"].as_str().context("no release")?.to_owned();
    let loading = at(&link, "loading", boots)?;
    let failing = at(&link, "failing", fails)?;
    let other = nodes.iter().find(|node| node.address != boots.server).context("no other node")?;
    get(&loading, other.address, &format!("/boot/{release}/kernel"))?;
    get(&failing, fails.server, "/report/root/no%20peer%20answers")?;
    let loads = all_show(&nodes, "a machine that loads its kernel", of(1, "stage", "kernel"))?;
    assert_eq!(
        (&loads["image"], &loads["version"], &loads["behind"]),
        (&"test".into(), &"1".into(), &false.into())
    );
    let failed = all_show(&nodes, "a machine that fails", of(2, "failure", "root: no peer answers"))?;
    assert_eq!(failed["stage"], "first-stage");
    let shown = machines(&nodes[0])?;
    assert!(shown.iter().all(|machine| machine["mac"] != "02:bf:00:00:00:03"), "{shown:#?}");
    Ok(())
}
