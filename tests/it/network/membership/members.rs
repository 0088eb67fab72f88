//! An operator's node and many machines with real agents, on a switch that passes no mDNS.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

use netlab::{Host, Process};
use node::control::{Request, ask_node};
use serde_json::Value;

use testkit::link::{Link, Node};
use testkit::operator::{ORIGIN, Operator, PARTS, each, get, release_for};
use testkit::{TIMEOUT, eventually};

const MDNS: u16 = 5353;
/// Timeout until all agree. Hundreds of nodes share this computer.
const AGREEMENT: Duration = Duration::from_secs(300);

/// Nodes by the last byte of their address. Number 1 is the operator's.
pub(super) struct Members {
    pub(super) operator: Operator,
    release: String,
    pub(super) hosts: BTreeMap<u8, Host>,
    pub(super) running: BTreeMap<u8, Process>,
    pub(super) link: Link,
}

pub(super) fn address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, number)
}

impl Members {
    /// Starts the operator's node, and cables the machines up to the number `last`.
    pub(super) fn new(name: &'static str, last: u8) -> anyhow::Result<Option<Self>> {
        let Some(link) = Link::new(name)? else { return Ok(None) };
        let operator = link.operator_with_parts("--subnet 10.77.0.0/22 --pool 10.77.1.0-10.77.3.250")?;
        operator.done(&format!("image build --name test --version 1 {PARTS}"))?;
        let Node { host, process, .. } = operator.up(&link, "origin", 1)?;
        let release = release_for(&host, ORIGIN)?;
        let running = BTreeMap::from([(1, process)]);
        let mut cluster = Self { operator, release, hosts: BTreeMap::from([(1, host)]), running, link };
        (2..=last).try_for_each(|number| cluster.cable(number))?;
        Ok(Some(cluster))
    }

    pub(super) fn cable(&mut self, number: u8) -> anyhow::Result<()> {
        let host = self.link.host(&format!("m{number}"), &format!("{}/22", address(number)))?;
        self.hosts.insert(number, host);
        Ok(())
    }

    /// Blocks mDNS, and makes all entries of the ARP tables permanent. The namespaces share one limit for the others,
    /// which is 1,024 on most computers.
    pub(super) fn without_multicast(self) -> anyhow::Result<Self> {
        let mut entries = String::new();
        for (number, host) in &self.hosts {
            let address = address(*number);
            let mac = host.mac();
            let nic = host.interface();
            writeln!(entries, "neighbour replace {address} lladdr {mac} dev {nic} nud permanent")?;
        }
        let file = self.operator.path("neighbours");
        fs::write(&file, entries)?;
        for host in self.hosts.values() {
            host.port().silence(&[MDNS])?;
            ensure!(host.command("ip").arg("-batch").arg(&file).status()?.success());
        }
        Ok(self)
    }

    /// Boots a machine with a new key and an empty store.
    pub(super) fn boot(&mut self, number: u8, program: impl AsRef<Path>) -> anyhow::Result<()> {
        let host = &self.hosts[&number];
        for kind in ["state", "store"] {
            let directory = self.operator.path(&format!("{}.{kind}", host.name()));
            if directory.exists() {
                fs::remove_dir_all(directory)?;
            }
        }
        host.port().up()?;
        let node = self.operator.boot(program.as_ref(), host, number, &self.release, false)?;
        self.running.insert(number, node.process);
        // Each boot takes some milliseconds of every node, and they all share this computer.
        eventually("the node to start", AGREEMENT, || self.named_by(number))?;
        Ok(())
    }

    /// Cuts the power of machines: they send nothing more.
    pub(super) fn power_off(&mut self, numbers: impl Iterator<Item = u8> + Clone) -> anyhow::Result<()> {
        numbers.clone().try_for_each(|number| self.hosts[&number].port().down())?;
        for number in numbers {
            self.running.remove(&number).context("it is off")?.kill()?;
        }
        Ok(())
    }

    pub(super) fn status(&self, number: u8) -> anyhow::Result<Value> {
        let state = if number == 1 { "state".into() } else { format!("m{number}.state") };
        ask_node(&self.operator.path(&state), &Request::STATUS, Some(TIMEOUT))
    }

    /// Returns the machines that `status` on a node shows as online.
    pub(super) fn online(&self, number: u8) -> anyhow::Result<BTreeSet<u8>> {
        let status = self.status(number)?;
        let online = each(&status["machines"]).filter(|machine| machine["online"] == true);
        Ok(online.filter_map(|machine| machine["name"].as_str()?.strip_prefix('m')?.parse().ok()).collect())
    }

    /// Waits until the `status` of each running node that is `inside` shows exactly those, and its boot script names no
    /// other. Returns when the last `status` was right, give or take the time to ask them all.
    pub(super) fn agree(&self, inside: impl Fn(u8) -> bool) -> anyhow::Result<Instant> {
        let nodes: BTreeSet<u8> = self.running.keys().copied().filter(|number| inside(*number)).collect();
        self.agree_on(&nodes, &nodes)
    }

    /// Waits as [`Self::agree`] does, until the nodes `asked` know that `nodes` run.
    pub(super) fn agree_on(&self, asked: &BTreeSet<u8>, nodes: &BTreeSet<u8>) -> anyhow::Result<Instant> {
        let truth: BTreeSet<u8> = nodes.iter().copied().filter(|number| *number != 1).collect();
        let wrong = |number| Ok::<_, anyhow::Error>(&self.online(number)? ^ &truth);
        for &number in asked {
            let is_right = || wrong(number).is_ok_and(|all| all.is_empty()).then_some(());
            eventually(&format!("node {number} to know who runs"), AGREEMENT, is_right).with_context(
                || format!("it is wrong about {:?}; {}", wrong(number), self.running[&number].describe()),
            )?;
        }
        let agreed = Instant::now();
        for &number in asked {
            let named = eventually("a boot script", AGREEMENT, || self.named_by(number))?;
            ensure!(named.is_subset(nodes), "the script of node {number} names {:?}", &named - nodes);
        }
        Ok(agreed)
    }

    /// Returns the nodes in the boot script of a node, once it has one.
    fn named_by(&self, number: u8) -> Option<BTreeSet<u8>> {
        let host = &self.hosts[&number];
        let (_, script) = get(host, address(number), &format!("/boot.ipxe?mac={}", host.mac())).ok()?;
        let script = String::from_utf8(script).ok().filter(|text| text.contains("bootfabric.peers="))?;
        let words = script.split(|letter: char| !letter.is_ascii_digit() && letter != '.');
        Some(words.filter_map(|word| word.strip_prefix("10.77.0.")?.parse().ok()).collect())
    }
}
