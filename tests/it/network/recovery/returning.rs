//! Without multicast, an operator's node finds its fabric again, and commands say how many machines they reached.

use model::node_options::NodeConfig;
use netlab::{Host, Process};
use serde_json::json;

use super::{
    boot, computer, configure, copy, list, start, stop, wait_configured, wait_connected, wait_peers,
};
use testkit::operator::Operator;

use testkit::link::{CLIENTS, Farm, Node};
use testkit::{TIMEOUT, eventually, this_program};

const MDNS: u16 = 5353;
const NONE: &str = "Warning: the change reached no machine: ";
/// The file in which an operator's node remembers its peers.
const PEERS: &str = "home/store/peers.json";

/// Starts a node with a new key, without `--peer` and without mDNS.
fn up_alone(operator: &Operator, host: &Host, dhcp: &str) -> anyhow::Result<Process> {
    let _ = std::fs::remove_dir_all(operator.path("state"));
    host.port().silence(&[MDNS])?;
    let process = operator.up_with_options(host, &format!("--interface eth0 --dhcp {dhcp}"))?;
    operator.wait("status", |status| status["serves_boot"] == true)?;
    Ok(process)
}

fn wait_remembered(operator: &Operator, address: &str) -> anyhow::Result<()> {
    let has = || std::fs::read_to_string(operator.path(PEERS)).ok().filter(|text| text.contains(address));
    eventually("the node remembers its peer", TIMEOUT, has).map(drop)
}

/// Restarts the agent of a machine with a new key. It knows only the first peer of its last boot.
fn reboot(operator: &Operator, machine: &Node) -> anyhow::Result<Process> {
    machine.process.kill()?;
    let config = NodeConfig::read(&operator.path(&format!("{}.stage", machine.host.name())))?;
    std::fs::remove_dir_all(&config.state)?;
    machine.host.port().silence(&[MDNS])?;
    operator.start_first_stage(this_program().as_ref(), &machine.host, config)
}

#[track_caller]
fn assert_starts(line: &str, start: &str, remedy: &str) {
    assert!(line.starts_with(start) && line.contains(remedy), "{line}");
}

#[test]
fn a_returning_node_finds_rebooted_machines_and_changes_say_how_far_they_came() -> anyhow::Result<()> {
    let Some((link, ann, ann_host)) = start("returns", false)? else { return Ok(()) };
    let calm = "The change has reached no machine yet.";
    assert_starts(&configure(&ann, "first")?, calm, "bootfabric up");
    let node = up_alone(&ann, &ann_host, "off")?;
    assert_starts(&configure(&ann, "second")?, calm, "when they boot");
    assert!(ann.printed("status")?.contains("No machine has booted yet"));
    let machines = [boot(&link, 11, 1, &ann)?, boot(&link, 12, 1, &ann)?];
    wait_remembered(&ann, "10.77.0.11:7744")?;
    wait_remembered(&ann, "10.77.0.12:7744")?;
    stop(&node);
    for (_, node) in &machines {
        reboot(&ann, node)?;
    }
    assert_starts(&configure(&ann, "third")?, NONE, "bootfabric up");

    // With its cable unplugged, the node says what it knows, and keeps its list.
    let ann_host = link.host("moved", "10.77.0.2/22")?;
    let ann = ann.working_at(&ann_host)?;
    let remembered = std::fs::read(ann.path(PEERS)).unwrap();
    ann_host.port().forward(false).unwrap();
    let node = up_alone(&ann, &ann_host, "off")?;
    assert_starts(&configure(&ann, "fourth")?, NONE, "--peer");
    assert!(ann.printed("status")?.contains("has not found its earlier peers"));
    stop(&node);
    assert_eq!(std::fs::read(ann.path(PEERS)).unwrap(), remembered);

    // The machines do not know each other, so the node has to dial both.
    let _node = up_alone(&ann, &ann_host, "off")?;
    ann_host.port().forward(true).unwrap();
    wait_connected(&ann, 2)?;
    assert_eq!(configure(&ann, "fifth")?, "The change reached 2 machines.");
    for (machine, _) in &machines {
        wait_configured(machine, "fifth")?;
    }
    let both = json!({"confirmed": 2, "online": 2});
    assert_eq!(ann.done_json("image release test@2")?[0]["reach"], both);
    assert_eq!(ann.done_json("member keep-identity never")?["reach"], both);

    // The connections are still open, but nothing arrives.
    ann_host.port().forward(false).unwrap();
    assert_starts(&configure(&ann, "sixth")?, NONE, "link");
    Ok(())
}

#[test]
fn a_node_with_a_damaged_list_finds_a_fixed_address_among_dead_ones() -> anyhow::Result<()> {
    let Some((link, ann, ann_host)) = start("fixed", false)? else { return Ok(()) };
    let node = |number| {
        format!("node.n{number} = {{mac = '02:00:00:00:00:{number}', address = '10.77.0.{number}'}}\n")
    };
    std::fs::write(ann.path("cluster.toml"), (11..16).map(node).collect::<String>()).unwrap();
    let reach = &ann.done_json("config set --yes cluster.toml")?["reach"];
    assert_eq!(*reach, json!({"confirmed": 0, "online": 0}));
    let node = up_alone(&ann, &ann_host, "off")?;
    let _machine = boot(&link, 13, 1, &ann)?;
    stop(&node);
    std::fs::write(ann.path(PEERS), "{\"peers\": [").unwrap();

    let ann_host = link.host("moved", "10.77.0.2/22")?;
    let ann = ann.working_at(&ann_host)?;
    let node = up_alone(&ann, &ann_host, "off")?;
    node.wait_for_log("peers.json", TIMEOUT).unwrap();
    wait_peers(&ann, 1)?;
    wait_remembered(&ann, "10.77.0.13:7744")
}

#[test]
fn nodes_that_hear_each_other_answer_dhcp_join() -> anyhow::Result<()> {
    let Some((link, ann, ann_host)) = start("heard", false)? else { return Ok(()) };
    let (bob, bob_host) = computer(&link, "bob", 2)?;
    copy(&ann.path("home"), &bob.path("home"));
    let _nodes = [up_alone(&ann, &ann_host, "full")?, up_alone(&bob, &bob_host, "full")?];
    assert!(list(&ann.done_json("status")?["peers"]).is_empty());
    let clients = link.host("clients", CLIENTS)?;
    Farm::new(&clients).unwrap().lease(&[1].into()).unwrap();
    wait_peers(&ann, 1)
}

#[test]
fn the_first_admission_reaches_its_machine_and_a_restored_directory_finds_it() -> anyhow::Result<()> {
    let Some((link, ann, ann_host)) = start("restored", true)? else { return Ok(()) };
    let node = up_alone(&ann, &ann_host, "off")?;
    let (machine, machine_node) = boot(&link, 11, 1, &ann)?;
    machine_node.host.port().silence(&[MDNS]).unwrap();
    wait_remembered(&ann, "10.77.0.11:7744")?;
    stop(&node);

    let (bob, bob_host) = computer(&link, "bob", 2)?;
    bob.done("restore --keys ../ann/home --peer 10.77.0.11")?;
    let _node = up_alone(&bob, &bob_host, "off")?;
    assert_eq!(configure(&bob, "restored")?, "The change reached 1 machine.");
    wait_configured(&machine, "restored")
}
