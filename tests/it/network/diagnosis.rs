//! What commands say about a real network: addresses that differ from the configuration, and bug reports.

mod addresses;
mod report;

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::Context;
use bootfabric::node::config::NodeConfig;
use fabric::swarm::NodeKey;
use netlab::Host;

use testkit::link::{Link, Node, put_image};
use testkit::operator::{Operator, each};
use testkit::{TIMEOUT, this_program};

/// The last byte of the address of the operator's computer.
const LAPTOP: u8 = 2;

fn address(last: u8) -> Ipv4Addr {
    Ipv4Addr::new(192, 168, 50, last)
}

/// A fabric in 192.168.50.0/24.
struct Office {
    operator: Operator,
    is_private: bool,
    link: Link,
}

impl Office {
    fn new(name: &'static str, is_private: bool) -> anyhow::Result<Option<Self>> {
        let Some(link) = Link::new(name)? else { return Ok(None) };
        let operator = Operator::new(this_program(), link.lab.directory().join("operator"))?;
        let private = if is_private { "--private" } else { "" };
        operator
            .done(&format!("init --subnet 192.168.50.0/24 --pool 192.168.50.200-192.168.50.240 {private}"))?;
        put_image(&operator.path("home"))?;
        Ok(Some(Self { operator, is_private, link }))
    }

    fn host(&self, name: &str, last: u8) -> anyhow::Result<Host> {
        self.link.host(name, &format!("{}/24", address(last)))
    }

    /// Sets the configuration, and returns the command's messages.
    fn configure(&self, text: &str) -> anyhow::Result<String> {
        fs::write(self.operator.path("cluster.toml"), text)?;
        self.operator.done("config set --yes cluster.toml")
    }

    fn up(&self) -> anyhow::Result<Node> {
        let host = self.host("laptop", LAPTOP)?;
        Ok(Node { process: self.operator.up_on(&host)?, host, address: address(LAPTOP) })
    }

    /// Starts `program` as the node of a machine that has the address `last`, and waits until its system runs.
    fn boot(&self, program: impl AsRef<Path>, host: &Host, last: u8) -> anyhow::Result<Node> {
        let images = self.operator.json("image ls")?;
        let config = NodeConfig {
            address: Some(format!("{}/24", address(last)).parse()?),
            first_peers: vec![address(LAPTOP)],
            release: Some(images[0]["id"].as_str().context("no image")?.parse()?),
            private: self.is_private,
            ..self.operator.config_of(host)?
        };
        if self.is_private {
            fs::create_dir_all(&config.state)?;
            let node = NodeKey::load_or_create(&config.state.join("node.key"))?.node_id();
            self.operator.done(&format!("member admit {node} --name {}", host.name()))?;
        }
        let process = self.operator.start_agent(program.as_ref(), host, &config)?;
        host.events().wait_for_name("node-started", TIMEOUT).with_context(|| process.describe())?;
        self.operator.wait("status", |status| {
            let mut machines = each(&status["machines"]);
            machines.any(|it| it["name"] == host.name() && it["online"] == true && it["configured"] != 0)
        })?;
        Ok(Node { host: host.clone(), process, address: address(last) })
    }

    /// Returns what a command prints on standard output.
    fn text(&self, words: &str) -> String {
        String::from_utf8_lossy(&self.operator.run(words).stdout).into_owned()
    }
}
