//! The configuration: set on one node, applied by all nodes, also by those that start later.

mod history;
mod restarts;

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::process::Stdio;

use anyhow::{Context, ensure};
use insta::assert_snapshot;
use netlab::Host;
use serde_json::Value;
use testkit::link::*;
use testkit::operator::Operator;
use testkit::{TIMEOUT, eventually, this_program};

use testkit::rollouts::Cluster;

/// Returns an operator in the directory of the lab.
fn operator(link: &Link) -> anyhow::Result<Operator> {
    Operator::new(this_program(), link.lab.directory().to_owned())
}

/// Returns the options that give a command the fabric and the state of `node`.
fn options_of(node: &Node) -> String {
    format!("--fabric {0}.own --state {0}.own/state", node.host.name())
}

/// Runs `bootfabric config WORDS` for a node, and returns its JSON.
fn config(link: &Link, node: &Node, words: &str) -> anyhow::Result<Value> {
    operator(link)?.done_json(&format!("config {words} {}", options_of(node)))
}

/// Sets a file on the node `at` and waits until all `nodes` apply it.
fn set(link: &Link, at: &Node, nodes: &[Node], text: &str) -> anyhow::Result<u64> {
    operator(link)?.write("machines.toml", text);
    let done = config(link, at, "set --yes machines.toml")?;
    let generation = done["generation"].as_u64().context("no generation")?;
    for node in nodes {
        let applied = |event: &netlab::Event| {
            event.is("machines-set") && event.number("generation") == Some(generation)
        };
        node.host.events().wait_for("machines-set", TIMEOUT, applied)?;
    }
    Ok(generation)
}

/// Fetches the boot script of `node` from the address of `client`.
pub(crate) fn script(client: &Host, node: &Node, query: &str) -> anyhow::Result<String> {
    let mut stream = client.run_in(|| TcpStream::connect((node.address, 80)))??;
    write!(stream, "GET /boot.ipxe{query} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    Ok(text)
}

#[test]
fn the_boot_script_has_the_parameters_of_modules() -> anyhow::Result<()> {
    let Some(link) = Link::new("parameters")? else { return Ok(()) };
    let nodes = link.nodes(&link.make_home("parameters", POOL)?, 1)?;
    let text = "all.modules.virtio_net = 'napi_weight=32'\n[node.n1]\nmac = '52:54:00:00:00:01'\n";
    set(&link, &nodes[0], &nodes, text)?;
    let asked = script(&link.host("clients", CLIENTS)?, &nodes[0], "?mac=52:54:00:00:00:01&uuid=")?;
    assert!(asked.contains(" stage.virtio_net.napi_weight=32 bootfabric.release="), "{asked}");
    Ok(())
}

#[test]
fn all_nodes_apply_the_machines_file_that_one_node_got() -> anyhow::Result<()> {
    let Some(link) = Link::new("machines")? else { return Ok(()) };
    let home = link.make_home("machines", POOL)?;
    let nodes = link.nodes(&home, 3)?;
    let host = link.host("clients", CLIENTS)?;
    let farm = Farm::new(&host)?;
    let before = farm.lease(&BTreeSet::from([1]))?[&1].0.address;

    // There are enough reserved clients that each node answers some.
    let mut text = "[group.g]\nkernel-args = 'bootfabric.root=zram'\noptions.mtu = 9000\n".to_owned();
    for n in 1..=20 {
        text += &format!(
            "[node.n{n}]\nmac = '02:bf:00:00:00:{n:02x}'\naddress = '10.77.0.{}'\ngroup = 'g'\n",
            200 + n
        );
    }
    let first = set(&link, &nodes[1], &nodes, &text)?;
    let leases = farm.lease(&(1..=20).collect())?;
    for (n, (lease, _)) in &leases {
        assert_eq!(lease.address, Ipv4Addr::new(10, 77, 0, 200 + n));
    }
    let servers: BTreeSet<_> = leases.values().map(|(lease, _)| lease.server).collect();
    assert!(servers.len() > 1, "several nodes answer: {servers:?}");
    let trace = link.capture.trace()?;
    let offer =
        trace.dhcp.iter().find(|seen| seen.yiaddr == Ipv4Addr::new(10, 77, 0, 201)).context("no offer")?;
    assert_eq!(offer.options.get(&26).map(Vec::as_slice), Some(&[0x23, 0x28][..]));
    assert_eq!(offer.options.get(&12).map(Vec::as_slice), Some(&b"n1"[..]));

    // Each node serves each machine its own kernel command line, by lease and by the address in the query.
    host.add_address("10.77.0.201/22".parse()?)?;
    for node in &nodes {
        let asked = script(&host, node, "")?;
        assert!(asked.contains("chain --replace") && asked.contains("?mac=${netX/mac}"), "{asked}");
        let named = script(&host, node, "?mac=02:bf:00:00:00:01&uuid=")?;
        assert!(named.contains(" quiet bootfabric.root=zram bootfabric.release="), "{named}");
        assert!(named.contains(" bootfabric.name=n1"), "{named}");
        let other = script(&host, node, "?mac=02:bf:00:00:00:77&uuid=")?;
        assert!(!other.contains("zram") && other.contains("bootfabric.release="), "{other}");
    }

    // A node that starts later with the old settings gets the new ones.
    let late = link.start("late", 9, &home, &["--peer", "10.77.0.1"])?;
    late.host.events().wait_for_name("machines-set", TIMEOUT)?;
    let shown = config(&link, &late, "show")?;
    assert_eq!(shown["generation"].as_u64(), Some(first));
    assert_eq!(shown["files"]["machines.toml"].as_str(), Some(text.as_str()));

    // Unknown clients are ignored, and later answered again.
    let closed = set(&link, &nodes[2], &nodes, "strangers = 'no'\n")?;
    let applied = |event: &netlab::Event| event.number("generation") == Some(closed);
    late.host.events().wait_for("machines-set", TIMEOUT, applied)?;
    farm.discover(99)?;
    assert!(farm.next(std::time::Instant::now() + 2 * RETRY).is_none(), "an unknown client was answered");
    let last = set(&link, &nodes[0], &nodes, "")?;
    assert_eq!(last, first + 2);
    eventually("an unknown client gets an address", TIMEOUT, || farm.lease(&BTreeSet::from([99])).ok())?;
    assert!(before != Ipv4Addr::new(10, 77, 0, 201));

    // Any node can take the place of the first one.
    nodes[0].process.kill()?;
    assert_eq!(set(&link, &nodes[1], &nodes[1..], "all.timezone = 'Etc/UTC'\n")?, last + 1);
    Ok(())
}

/// Different nodes answer the machines, while `config name` runs on only one of them.
#[test]
fn machines_get_names_in_the_order_in_which_they_are_powered_on() -> anyhow::Result<()> {
    let Some(link) = Link::new("names")? else { return Ok(()) };
    let home = link.make_home("names", POOL)?;
    let nodes = link.nodes(&home, 3)?;
    let farm = Farm::new(&link.host("clients", CLIENTS)?)?;
    let own = link.lab.directory().join(format!("{}.own", nodes[0].host.name()));
    let mut name = nodes[0].host.command(this_program());
    name.args(["config", "name", "n[1-6]", "--fabric"]).arg(&own).arg("--state").arg(own.join("state"));
    let mut naming = name.stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(naming.stdout.take().context("no output")?).lines();
    for n in 1..=6 {
        farm.send(60 + n, 1, Ipv4Addr::UNSPECIFIED, &PXE_CLIENT)?;
        let mut line = || lines.next().context("it has ended")?.context("no line");
        assert_eq!(line()?, format!("[node.n{n}]"));
        assert_eq!(line()?, format!("mac = \"02:bf:00:00:00:{:02x}\"", 60 + n));
    }
    ensure!(naming.wait()?.success(), "it does not end after the last name");
    Ok(())
}

#[test]
fn a_machine_that_is_booting_is_neither_done_nor_offline() -> anyhow::Result<()> {
    let Some(link) = Link::new("booting")? else { return Ok(()) };
    let nodes = link.nodes(&link.make_home("booting", POOL)?, 1)?;
    set(&link, &nodes[0], &nodes, "node.n1.mac = '02:bf:00:00:00:01'")?;
    let state = || config(&link, &nodes[0], "status").map(|status| status["machines"][0]["state"].clone());
    assert_eq!(state()?, "offline");
    Farm::new(&link.host("clients", CLIENTS)?)?.send(1, 1, Ipv4Addr::UNSPECIFIED, &PXE_CLIENT)?;
    eventually("the state `booting`", TIMEOUT, || state().ok().filter(|state| state == "booting"))?;
    let error = config(&link, &nodes[0], "status --wait --ignore-offline --timeout=1").unwrap_err();
    assert!(error.to_string().contains("1 of 1 machines are not done"), "{error}");
    Ok(())
}

#[test]
fn a_file_with_mistakes_changes_nothing_and_all_are_reported() -> anyhow::Result<()> {
    let Some(link) = Link::new("mistakes")? else { return Ok(()) };
    let home = link.make_home("mistakes", POOL)?;
    let nodes = link.nodes(&home, 1)?;
    let before = config(&link, &nodes[0], "show")?;
    let operator = operator(&link)?;
    let transcript =
        |words| operator.transcript(&format!("config {words} machines.toml {}", options_of(&nodes[0])));
    operator.write("machines.toml", "[node.n1]\naddress = '10.1.2.3'\n\n[all]\nlease = 1\n");
    let mistakes = ["check", "set --yes"].map(transcript).concat();
    operator.write("machines.toml", "all.timezone = 'Etc/UTC'\n");
    assert_snapshot!(mistakes + &transcript("set"));
    assert_eq!(config(&link, &nodes[0], "show")?, before);
    Ok(())
}

#[test]
fn after_a_split_all_nodes_agree_and_the_losing_change_can_be_restored() -> anyhow::Result<()> {
    let Some(link) = Link::new("config-split")? else { return Ok(()) };
    let home = link.make_home("config-split", POOL)?;
    let nodes = link.nodes(&home, 4)?;
    let shown = |node: &Node| -> anyhow::Result<String> {
        let shown = config(&link, node, "show")?;
        Ok(shown["files"]["machines.toml"].as_str().context("no file")?.to_owned())
    };
    link.switch.split(&[nodes[2].host.port(), nodes[3].host.port()])?;
    let texts = ["[all]\ntimezone = 'Etc/UTC'\n", "[all]\ntimezone = 'Europe/Berlin'\n"];
    let first = set(&link, &nodes[0], &nodes[..2], texts[0])?;
    assert_eq!(first, set(&link, &nodes[2], &nodes[2..], texts[1])?);
    link.switch.heal()?;
    let agreed = eventually("all nodes have the same configuration", TIMEOUT, || {
        let all: BTreeSet<String> = nodes.iter().map(|node| shown(node).unwrap_or_default()).collect();
        all.into_iter().next().filter(|one| nodes.iter().all(|node| shown(node).is_ok_and(|own| own == *one)))
    })?;
    let lost = texts.iter().position(|text| *text != agreed).context("neither text lost")?;

    // A node on the losing side lists the lost configuration and can set it again.
    let node = nodes.get(1 + 2 * lost).context("a node")?;
    let log = config(&link, node, "log")?;
    let entry = log.as_array().and_then(|log| log.iter().find(|entry| entry["lost"] == true));
    let entry = entry.with_context(|| format!("nothing lost in {log}"))?;
    assert_eq!(entry["generation"], first);

    let id = entry["id"].as_str().context("no id")?;
    config(&link, node, &format!("get --at {id} lost"))?;
    assert_eq!(operator(&link)?.read("lost/machines.toml"), texts[lost]);
    assert_eq!(set(&link, node, &nodes, texts[lost])?, first + 1);
    Ok(())
}

/// Reconfigures `count` running machines from a node other than the origin, and times each change.
fn change_systems(name: &'static str, count: u8) -> anyhow::Result<()> {
    let Some(cluster) = Cluster::new(name, count, |_| Vec::new())? else { return Ok(()) };
    let Cluster { link, home, origin, machines: running, .. } = &cluster;
    let names = format!("[group.login]\n[node.login1]\nmac = '{}'\ngroup = 'login'\n", running[0].host.mac());
    let named = set(link, origin, &[], &names)?;
    eventually("the new name in /etc/hosts of all others", TIMEOUT, || {
        running[1..]
            .iter()
            .all(|machine| machine.read("/etc/hosts").contains("10.77.0.1\tlogin1"))
            .then_some(())
    })?;
    let inventory = eventually("the new name in the inventory", TIMEOUT, || {
        cluster.operate(&["inventory"]).ok().filter(|text| text.contains("login1 ansible_host=10.77.0.1\n"))
    })?;
    assert!(inventory.ends_with("[login]\nlogin1\n") && !inventory.contains("m01"), "{inventory}");

    origin.process.kill()?;
    let other = link.start("other", 251, home, &["--peer", "10.77.0.1"])?;
    eventually("the other node has the configuration", TIMEOUT, || {
        config(link, &other, "show").ok().filter(|shown| shown["generation"] == named)
    })?;
    for round in 1..=5 {
        let began = std::time::Instant::now();
        let generation = set(link, &other, &[], &format!("all.files.'/etc/motd'.text = '{round}'\n{names}"))?;
        let applied =
            |event: &netlab::Event| event.is("configured") && event.number("generation") == Some(generation);
        for machine in running {
            machine.host.events().wait_for("configured", TIMEOUT, applied)?;
            assert_eq!(machine.read("/etc/motd"), round.to_string());
        }
        println!("{count} systems changed {:.2?} after `config set` began", began.elapsed());
        eventually("`config status` shows all as done", TIMEOUT, || {
            config(link, &other, "status").ok().filter(|status| status["done"] == count)
        })?;
    }

    // The configuration knows this machine by its UUID, not by its MAC address.
    let by_uuid = "[node.m02]\nuuid = '4c4c4544-0042-4d10-8056-b4c04f4d3732'\nimage = 'test@2'\n";
    set(link, &other, &[], by_uuid)?;
    eventually("`status` shows only m02 as behind", TIMEOUT, || {
        let status = status(&other).ok()?;
        let behind = status["machines"].as_array()?.iter().filter(|machine| machine["behind"] == true);
        behind.map(|machine| &machine["name"]).eq(["m02"].iter()).then_some(())
    })?;
    Ok(())
}

#[test]
fn running_systems_change_while_the_origin_is_gone() -> anyhow::Result<()> {
    change_systems("systems", 3)
}

#[test]
#[ignore = "bench: how soon a change reaches 32 systems"]
fn soak_thirty_two_running_systems_change() -> anyhow::Result<()> {
    change_systems("systems32", 32)
}
