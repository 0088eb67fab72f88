//! `bootfabric dhcp stop` with several nodes.

use std::collections::BTreeSet;

use anyhow::ensure;

use testkit::link::count_events;
use testkit::link::{CLIENTS, Farm, Link, Node, PXE_CLIENT, RETRY, mac};
use testkit::operator::{Operator, each};
use testkit::{TIMEOUT, eventually};

fn wait_for_responders(operator: &Operator, count: usize) -> anyhow::Result<()> {
    let responders = |status: &serde_json::Value| {
        each(&status["peers"]).filter(|peer| peer["serves_boot"] == true).count()
    };
    operator.wait("status", |status| responders(status) == count).map(drop)
}

/// Whether a node answers firmware or an operating system.
fn is_answered(farm: &Farm, client: u8) -> anyhow::Result<bool> {
    farm.discover(client)?;
    farm.send(client, 1, std::net::Ipv4Addr::UNSPECIFIED, &PXE_CLIENT)?;
    Ok(farm.within(RETRY).any(|reply| reply.xid == u32::from(client)))
}

fn wait_for_stops(node: &Node, count: usize) -> anyhow::Result<()> {
    eventually("the node stops", TIMEOUT, || {
        (count_events(&node.host, "dhcp-stopped") == count).then_some(())
    })
}

#[test]
fn no_node_answers_after_a_stop_even_if_it_restarts_or_joins_later() -> anyhow::Result<()> {
    let Some(link) = Link::new("stop")? else { return Ok(()) };
    let first = link.operator_with_image("")?;
    insta::assert_snapshot!("stop_without_node", first.transcript("dhcp stop"));
    let second = link.colleague_of(&first, "second")?;
    let third = link.colleague_of(&first, "third")?;
    let _origin = first.up(&link, "origin", 1)?;
    let mut other = second.up(&link, "other", 2)?;
    wait_for_responders(&first, 1)?;
    let farm = Farm::new(&link.host("clients", CLIENTS)?)?;
    farm.lease(&BTreeSet::from([1]))?;

    farm.send(9, 1, std::net::Ipv4Addr::UNSPECIFIED, &PXE_CLIENT)?;
    let explain_booting = format!("explain {}", linux::mac::Mac(mac(9)));
    first.wait(&explain_booting, |explanation| explanation["machine"]["state"] == "booting")?;

    let stopped = first.json("dhcp stop")?;
    ensure!(stopped["stopped"] == true && each(&stopped["answering"]).len() == 0, "{stopped}");
    ensure!(!is_answered(&farm, 2)?);
    let status = second.json("status")?;
    ensure!(status["dhcp_stopped"] == true && status["serves_boot"] == false, "{status}");
    ensure!(second.shown("status").contains("DHCP is stopped for all nodes"));
    for explain in ["explain 02:00:00:00:00:99", &explain_booting] {
        let causes = first.json(explain)?["causes"].take();
        ensure!(causes[0]["remedy"].to_string().contains("dhcp resume"), "{causes}");
    }

    other.process.terminate()?;
    other.process.wait(TIMEOUT)?;
    other.process = second.up_on(&other.host)?;
    wait_for_stops(&other, 2)?;
    wait_for_stops(&third.up(&link, "late", 3)?, 1)?;
    ensure!(!is_answered(&farm, 3)?);

    first.done("dhcp resume")?;
    wait_for_responders(&first, 2)?;
    farm.lease(&BTreeSet::from([4])).map(drop)
}
