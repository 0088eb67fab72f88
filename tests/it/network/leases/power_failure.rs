//! All power fails in a site with a pair of Kea servers and radvd, and the parts return in each order.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;

use anyhow::{Context, ensure};
use model::node_options::NodeConfig;
use netlab::{Host, Process};
use serde_json::{Value, json};

use super::{GuestNetwork, LeaseHolder, SERVER};
use crate::repository::manual::block_with;
use testkit::link::{Farm, RETRY, is_probe, mac};
use testkit::site_servers::{in_pair, kea, radvd};
use testkit::{TIMEOUT, eventually};

const STANDBY: Ipv4Addr = Ipv4Addr::new(172, 20, 0, 3);
const ROUTER: &str = "172.20.0.254";
const NAME_SERVER: &str = "172.20.0.53";
/// The address that Kea reserves for the installed machine.
const RESERVED: &str = "172.20.0.11";
/// The number of the computer that is none of the fabric's.
const UNKNOWN_HOST: u8 = 7;

#[derive(Debug, Clone, Copy)]
enum StartOrder {
    NodeFirst,
    InstalledFirst,
    SiteFirst,
    OnlyStandby,
}

/// The parts of a site that lose their power together.
struct PoweredParts {
    standby: Host,
    /// The site's programs that run, and the operator's node. The primary Kea is the first of them that starts.
    servers: Vec<Process>,
    node: Option<Process>,
    installed: LeaseHolder,
    diskless: LeaseHolder,
    unknown_host: Farm,
    network: GuestNetwork,
}

/// Returns the settings of a Kea server in this `role`.
fn settings(role: &str, installed: &Host) -> anyhow::Result<Value> {
    let subnet = json!({
        "id": 1,
        "subnet": "172.20.0.0/16",
        "pools": [{"pool": "172.20.8.100-172.20.8.200"}],
        "option-data": [{"name": "routers", "data": ROUTER}, {"name": "domain-name-servers", "data": NAME_SERVER}],
        "reservations": [{"hw-address": installed.mac().to_string(), "ip-address": RESERVED}],
    });
    in_pair(json!({"valid-lifetime": 16, "subnet4": [subnet]}), role, [SERVER, STANDBY])
}

/// Starts both Kea servers and the router.
fn start_servers(network: &GuestNetwork, standby: &Host, installed: &Host) -> anyhow::Result<Vec<Process>> {
    let primary = kea(&network.site, settings("primary", installed)?)?;
    Ok(vec![primary, kea(standby, settings("standby", installed)?)?, radvd(standby, "2001:db8:1::/64")?])
}

impl PoweredParts {
    /// Moves two machines in. `first_step` is the start of the configuration.
    fn new(name: &'static str, first_step: &str) -> anyhow::Result<Option<Self>> {
        let init = "--subnet 172.20.0.0/16 --pool 172.20.8.100-172.20.8.200";
        let Some(network) = GuestNetwork::new(name, init)? else { return Ok(None) };
        let standby = network.link.host("standby", &format!("{STANDBY}/16"))?;
        let unknown_host = network.link.host("stranger", "172.20.0.77/16")?;
        let one = network.link.bare_host("m1")?;
        let two = network.link.bare_host("m2")?;
        let servers = start_servers(&network, &standby, &one)?;
        servers[0].wait_for_log("HA_LEASE_UPDATES_ENABLED", TIMEOUT)?;
        let machines = format!(
            "[node.m1]\nmac = '{}'\naddress = '{RESERVED}'\n[node.m2]\nmac = '{}'\n",
            one.mac(),
            two.mac()
        );
        network.operator.set_configuration(&format!("{first_step}{machines}"))?;
        let node = Some(network.operator.up_on(&network.origin)?);
        network.operator.wait("status", |status| status["dhcp"]["gives_addresses"] == false)?;
        let installed = network.network_boot(&one, false)?;
        let diskless = network.network_boot(&two, true)?;
        let unknown_host = Farm::new(&unknown_host)?;
        let site = Self { standby, servers, node, installed, diskless, unknown_host, network };
        site.check_machines()?;
        Ok(Some(site))
    }

    fn power_fails(&mut self) -> anyhow::Result<()> {
        self.installed.power_off()?;
        self.diskless.power_off()?;
        for process in self.node.take().into_iter().chain(self.servers.drain(..)) {
            process.kill()?;
        }
        Ok(fs::remove_dir_all(self.network.operator.path("state"))?)
    }

    fn start_node(&mut self) -> anyhow::Result<()> {
        self.node = Some(self.network.operator.up_on(&self.network.origin)?);
        Ok(())
    }

    fn start_installed(&mut self) -> anyhow::Result<()> {
        let LeaseHolder { host, config, .. } = &self.installed;
        let config = NodeConfig { address: None, first_peers: Vec::new(), release: None, ..config.clone() };
        self.installed = self.network.start(host, config)?;
        Ok(())
    }

    fn start_site(&mut self) -> anyhow::Result<()> {
        self.servers = start_servers(&self.network, &self.standby, &self.installed.host)?;
        Ok(())
    }

    fn start_only_standby(&mut self) -> anyhow::Result<()> {
        let server = kea(&self.standby, settings("standby", &self.installed.host)?)?;
        self.servers = vec![server, radvd(&self.standby, "2001:db8:1::/64")?];
        Ok(())
    }

    /// Lets the parts return in this `order`. The machine without a disk asks from the start.
    fn come_back(&mut self, order: StartOrder) -> anyhow::Result<()> {
        self.power_fails()?;
        match order {
            StartOrder::NodeFirst => {
                self.start_node()?;
                self.check_that_machines_wait()?;
                self.start_installed()?;
                self.start_site()?;
            }
            StartOrder::InstalledFirst => {
                self.start_installed()?;
                ensure!(self.network.try_network_boot(&self.diskless.host, true)?.is_none(), "it has booted");
                self.start_node()?;
                self.start_site()?;
            }
            StartOrder::SiteFirst => {
                self.start_site()?;
                self.start_node()?;
                self.start_installed()?;
            }
            StartOrder::OnlyStandby => {
                self.start_installed()?;
                self.start_node()?;
                self.start_only_standby()?;
            }
        }
        self.unknown_host.discover(UNKNOWN_HOST)?;
        self.diskless = self.network.network_boot(&self.diskless.host, true)?;
        self.check_machines()
    }

    fn check_that_machines_wait(&self) -> anyhow::Result<()> {
        self.unknown_host.discover(UNKNOWN_HOST)?;
        ensure!(
            self.unknown_host.within(RETRY).all(|reply| reply.chaddr.0 != mac(UNKNOWN_HOST)),
            "a node answers"
        );
        ensure!(self.network.try_network_boot(&self.diskless.host, true)?.is_none(), "it has booted");
        let says_so = || {
            let output = self.network.operator.run("status --check");
            let text = String::from_utf8_lossy(&output.stdout);
            (output.status.code() == Some(3) && text.contains("wait for the site's DHCP server"))
                .then_some(())
        };
        eventually("`status` says that machines wait", TIMEOUT, says_so)
    }

    /// Checks that both machines have the site's network, and that no node has ever given an address.
    fn check_machines(&self) -> anyhow::Result<()> {
        for machine in [&self.installed, &self.diskless] {
            self.network.wait_for_resolver(machine, &format!("nameserver {NAME_SERVER}\n"))?;
            machine.wait_for_ip("route", &format!("default via {ROUTER}"))?;
            machine.wait_for_ip("-6 address", "2001:db8:1:")?;
            machine.wait_for_ip("-6 route", "default via fe80:")?;
        }
        self.installed.wait_for_ip("-4 address", &format!("inet {RESERVED}/16"))?;
        self.diskless.wait_for_ip("-4 address", "inet 172.20.8.")?;
        self.network.wait_for_status(RESERVED, &[])?;
        self.network.operator.wait("status", |status| status["dhcp"]["waiting_for_site"] == false)?;

        let trace = self.network.link.capture.trace()?;
        let is_of_site = |server| [Some(SERVER), Some(STANDBY)].contains(&server);
        let ours = trace
            .dhcp
            .iter()
            .filter(|message| message.op == 2 && !is_of_site(message.server_id()) && !is_probe(message));
        let machines = BTreeSet::from([self.installed.host.mac(), self.diskless.host.mac()]);
        for reply in ours {
            ensure!(
                reply.yiaddr.is_unspecified() && machines.contains(&reply.chaddr),
                "a node has sent {reply:?}"
            );
        }
        Ok(())
    }
}

/// Returns the configuration of the guide, for this site's subnet.
fn configuration_of_guide() -> String {
    let block = block_with("docs/04-networking/01-basics.md", "dhcp = \"site\"");
    block.replace("10.77.0.0/22", "172.20.0.0/16")
}

#[test]
fn after_a_power_failure_machines_get_the_sites_network_whatever_returns_first() -> anyhow::Result<()> {
    let Some(mut site) = PoweredParts::new("site-orders", &configuration_of_guide())? else { return Ok(()) };
    for order in
        [StartOrder::NodeFirst, StartOrder::InstalledFirst, StartOrder::OnlyStandby, StartOrder::SiteFirst]
    {
        site.come_back(order).with_context(|| format!("{order:?}"))?;
    }

    let later = [&site.installed, &site.diskless].map(|machine| (machine, machine.host.events().from_now()));
    site.servers[0].kill()?;
    for (machine, events) in later {
        machine.wait_for_lease(&events, STANDBY).context("the standby does not take over")?;
    }
    Ok(())
}

#[test]
#[ignore = "verify: waits for firmware to time out, as the test with the setting does"]
fn without_the_setting_a_node_remembers_the_sites_server_over_a_power_failure() -> anyhow::Result<()> {
    let Some(mut site) = PoweredParts::new("site-memory", "strangers = 'no'\n")? else { return Ok(()) };
    for order in [StartOrder::NodeFirst, StartOrder::InstalledFirst] {
        site.come_back(order).with_context(|| format!("{order:?}"))?;
    }
    Ok(())
}
