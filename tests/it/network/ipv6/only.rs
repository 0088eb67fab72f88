//! Fabrics without IPv4, and the way there and back.

use std::fs;
use std::net::UdpSocket;

use anyhow::{Context, ensure};
use ipnet::Ipv4Net;
use netlab::Event;
use serde_json::json;

use super::frames::Frames;
use super::switch::{Ipv6Switch, SUBNET, addresses, configuration, download, prefix, url_at};
use testkit::link::{Node, count_events};
use testkit::network::Network;
use testkit::site::DEADLINE;
use testkit::{TIMEOUT, eventually, this_program};

/// The shortest lease that a configuration may have.
const SHORT_LEASE: &str = "all.lease = 30\n";

#[test]
fn a_fabric_runs_and_renews_its_leases_without_any_ipv4_frame() -> anyhow::Result<()> {
    let Some(site) = Ipv6Switch::new("v6-open", Network::Ipv6, "")? else { return Ok(()) };
    let machines = run_fabric(&site, false)?;
    eventually("a machine renews its lease", TIMEOUT, || {
        (count_events(&machines[0].host, "leased-ipv6") > 1).then_some(())
    })?;
    let frames = Frames::of(&site.capture)?;
    frames.some(&format!("eth.src == {} && dhcpv6.msgtype == 5", machines[0].host.mac()))?;
    frames.none("ip || arp")
}

#[test]
fn a_private_fabric_runs_without_any_ipv4_frame() -> anyhow::Result<()> {
    let Some(site) = Ipv6Switch::new("v6-private", Network::Ipv6, "--private")? else { return Ok(()) };
    run_fabric(&site, true)?;
    Frames::of(&site.capture)?.none("ip || arp")
}

/// Boots two machines, changes their configuration, and checks each place that gives their addresses to other programs.
fn run_fabric(site: &Ipv6Switch, private: bool) -> anyhow::Result<Vec<Node>> {
    let operator = &site.operator;
    site.operator.set_configuration(&(configuration(Network::Ipv6, "first") + SHORT_LEASE))?;
    let origin = site.up(site.host("origin")?)?;
    let mut machines = Vec::new();
    for name in ["m1", "m2"] {
        machines.push(site.boot(name, private)?);
        if private {
            operator.admit_when_waiting(name)?;
        }
    }
    site.wait_for_peers(machines.len())?;
    site.operator.set_configuration(&(configuration(Network::Ipv6, "second") + SHORT_LEASE))?;
    site.wait_for_motd(&machines, "second")?;

    let targets = url_at(prefix().address(origin.address), "targets.json");
    for (machine, other) in machines.iter().zip(machines.iter().rev()) {
        let address = prefix().address(machine.address).to_string();
        let events = machine.host.events();
        let is_root = |event: &Event| event.is("blob-complete") && event.text("role") == Some("root");
        events.wait_for("the root", TIMEOUT, is_root)?;
        assert_eq!(events.wait_for_name("leased-ipv6", TIMEOUT)?.value["address"], address);

        let mac = machine.host.mac().to_string();
        operator.wait_until_listed(
            &json!({"mac": mac, "stage": "running", "ipv6": address, "ipv6_only": true}),
        )?;
        let inventory = operator.shown("inventory");
        ensure!(inventory.contains(&format!(" ansible_host={address}\n")), "{address}: {inventory}");
        let listed = download(&origin.host, &targets)?;
        ensure!(listed.contains(&format!("\"[{address}]:80\"")), "{address}: {listed}");
        eventually("/etc/hosts names the other machine", DEADLINE, || {
            let hosts = fs::read_to_string(operator.path(&format!("{}.etc/hosts", other.host.name())))?;
            let has = |wanted: &str| hosts.split_whitespace().any(|word| word == wanted);
            ensure!(has(&address) && !has(&machine.address.to_string()), "it is:\n{hosts}");
            Ok(())
        })?;
    }
    Ok(machines)
}

#[test]
fn a_running_fabric_leaves_ipv4_and_returns_only_by_way_of_both_families() -> anyhow::Result<()> {
    let Some(site) = Ipv6Switch::new("v6-change", Network::Ipv4, "")? else { return Ok(()) };
    let origin = site.up(site.host("origin")?)?;
    let machine = site.boot_over_ipv4(this_program(), "m1", 1, &origin)?;
    let nodes = [origin, machine];
    let before = site.wait_for_peers(1)?;

    for goal in [Network::Ipv6, Network::Ipv4] {
        site.operator.write("cluster.toml", configuration(goal, "skipped"));
        let why = site.operator.refused("config set --yes cluster.toml")?;
        assert!(why.to_lowercase().contains("ipv4"), "{why}");
        for network in [Network::Both, goal] {
            change(&site, &nodes, network).with_context(|| format!("{network:?}, on the way to {goal:?}"))?;
        }
    }
    site.operator.set_configuration(&configuration(Network::Ipv4, "last"))?;
    site.wait_for_motd(&nodes[1..], "last")?;
    let after = site.wait_for_peers(1)?;
    assert_eq!(after["node"], before["node"]);
    assert_eq!(after["peers"][0]["node"], before["peers"][0]["node"]);
    Ok(())
}

#[test]
fn a_node_that_has_lost_its_peers_answers_commands_and_relays_while_it_changes_its_families()
-> anyhow::Result<()> {
    let Some(site) = Ipv6Switch::new("v6-alone", Network::Both, "")? else { return Ok(()) };
    let host = site.host("origin")?;
    // Its predecessor may still have this port.
    let predecessor = host.run_in(|| UdpSocket::bind("[::]:547"))??;
    let origin = site.up(host)?;
    drop(predecessor);
    let peer = site.boot_over_ipv4(this_program(), "m1", 1, &origin)?;
    site.wait_for_peers(1)?;
    let known = site.operator.path("home/store/peers.json");
    eventually("the node remembers its peer", TIMEOUT, || known.exists().then_some(()))?;
    peer.process.terminate()?;
    site.wait_for_peers(0)?;

    // Each publication now waits for a peer as long as the node waits before it restarts.
    for network in [Network::Ipv6, Network::Both] {
        let later = origin.host.events().from_now();
        let messages = site.operator.set_configuration(&configuration(network, "alone"))?;
        ensure!(messages.contains("the node has no peers"), "{messages}");
        later.wait_for_name("node-started", TIMEOUT)?;
        eventually("the node listens for relays", TIMEOUT, || {
            let sockets = origin.host.command("ss").args(["-Hlun", "sport = 547"]).output().ok()?;
            (!sockets.stdout.is_empty()).then_some(())
        })?;
    }
    Ok(())
}

/// Sets another network, and waits until the same processes run in it and have found each other again.
fn change(site: &Ipv6Switch, nodes: &[Node], network: Network) -> anyhow::Result<()> {
    let later: Vec<_> = nodes.iter().map(|node| node.host.events().from_now()).collect();
    // The operator's node may not know yet that its peer has taken the last step.
    eventually("`config set` takes the next step", DEADLINE, || {
        site.operator.set_configuration(&configuration(network, "changing"))
    })?;
    for (node, events) in nodes.iter().zip(later) {
        events.wait_for_name("node-started", TIMEOUT).with_context(|| node.process.describe())?;
        let wanted = network.families(SUBNET).on_link(Ipv4Net::new(node.address, SUBNET.prefix_len())?);
        let found = addresses(&node.host)?;
        ensure!(found == wanted, "{} has {found:?} instead of {wanted:?}", node.host.name());
    }
    site.wait_for_peers(nodes.len() - 1).map(drop)
}
