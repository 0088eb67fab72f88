//! What commands say about a real network: addresses that differ from the configuration, and bug reports.

mod addresses;
mod report;

use std::net::Ipv4Addr;

use anyhow::Context;
use model::node_options::NodeConfig;
use netlab::Host;
use serde_json::Value;

use testkit::link::{Link, Node};
use testkit::operator::{Operator, each};

/// The last byte of the address of the operator's computer.
const LAPTOP: u8 = 2;

fn address(last: u8) -> Ipv4Addr {
    Ipv4Addr::new(192, 168, 50, last)
}

/// The options of `init`.
const NETWORK: &str = "--subnet 192.168.50.0/24 --pool 192.168.50.200-192.168.50.240";

fn host(link: &Link, name: &str, last: u8) -> anyhow::Result<Host> {
    link.host(name, &format!("{}/24", address(last)))
}

fn up(link: &Link, operator: &Operator) -> anyhow::Result<Node> {
    let host = host(link, "laptop", LAPTOP)?;
    Ok(Node { process: operator.up_on(&host)?, host, address: address(LAPTOP) })
}

/// Starts the operator's program as the node of a machine with the address `last`, and waits until its system runs.
fn boot(operator: &Operator, host: &Host, last: u8, private: bool) -> anyhow::Result<Node> {
    let images = operator.json("image ls")?;
    let config = NodeConfig {
        address: Some(format!("{}/24", address(last)).parse()?),
        first_peers: vec![address(LAPTOP)],
        release: Some(images[0]["id"].as_str().context("no image")?.parse()?),
        private,
        ..operator.config_of(host)?
    };
    if private {
        operator.admit_in_advance(&config)?;
    }
    let node = Node::started(host.clone(), operator.start_agent(&operator.program, host, &config)?)?;
    let runs = |machine: &Value| {
        machine["name"] == host.name() && machine["online"] == true && machine["configured"] != 0
    };
    operator.wait("status", |status| each(&status["machines"]).any(runs))?;
    Ok(node)
}
