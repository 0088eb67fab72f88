//! All power fails in a site with a pair of Kea servers and radvd, and the parts return in each order.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;

use anyhow::{Context, ensure};
use bootfabric::node::config::NodeConfig;
use netlab::{Capture, Host, Process};
use serde_json::{Value, json};

use super::{Machine, SERVER, World};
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
const STRANGER: u8 = 7;

#[derive(Debug, Clone, Copy)]
enum Order {
    NodeFirst,
    InstalledFirst,
    SiteFirst,
    OnlyStandby,
}

struct Site {
    standby: Host,
    /// The site's programs that run, and the operator's node. The primary Kea is the first of them that starts.
    servers: Vec<Process>,
    node: Option<Process>,
    installed: Machine,
    diskless: Machine,
    stranger: Farm,
    capture: Capture,
    world: World,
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
fn start_servers(world: &World, standby: &Host, installed: &Host) -> anyhow::Result<Vec<Process>> {
    let primary = kea(&world.site, settings("primary", installed)?)?;
    Ok(vec![primary, kea(standby, settings("standby", installed)?)?, radvd(standby, "2001:db8:1::/64")?])
}

impl Site {
    /// Moves two machines in. `first_step` is the start of the configuration.
    fn new(name: &str, first_step: &str) -> anyhow::Result<Option<Self>> {
        let init = "--subnet 172.20.0.0/16 --pool 172.20.8.100-172.20.8.200";
        let Some(world) = World::new(name, init)? else { return Ok(None) };
        let capture = world.switch.capture("dhcp", "udp port 67 or udp port 68")?;
        let standby = world.lab.host_at("standby", format!("{STANDBY}/16").parse()?, &world.switch)?;
        let stranger = world.lab.host_at("stranger", "172.20.0.77/16".parse()?, &world.switch)?;
        let one = world.lab.host("m1", &world.switch)?;
        let two = world.lab.host("m2", &world.switch)?;
        let servers = start_servers(&world, &standby, &one)?;
        servers[0].wait_for_log("HA_LEASE_UPDATES_ENABLED", TIMEOUT)?;
        let machines = format!(
            "[node.m1]\nmac = '{}'\naddress = '{RESERVED}'\n[node.m2]\nmac = '{}'\n",
            one.mac(),
            two.mac()
        );
        world.set(&format!("{first_step}{machines}"))?;
        let node = Some(world.operator.up_on(&world.origin)?);
        world.operator.wait("status", |status| status["dhcp"]["gives_addresses"] == false)?;
        let installed = world.network_boot(&one, false)?;
        let diskless = world.network_boot(&two, true)?;
        let stranger = Farm::new(&stranger)?;
        let site = Self { standby, servers, node, installed, diskless, stranger, capture, world };
        site.check_machines()?;
        Ok(Some(site))
    }

    fn power_fails(&mut self) -> anyhow::Result<()> {
        self.installed.power_off()?;
        self.diskless.power_off()?;
        for process in self.node.take().into_iter().chain(self.servers.drain(..)) {
            process.kill()?;
        }
        Ok(fs::remove_dir_all(self.world.operator.path("state"))?)
    }

    fn start_node(&mut self) -> anyhow::Result<()> {
        self.node = Some(self.world.operator.up_on(&self.world.origin)?);
        Ok(())
    }

    fn start_installed(&mut self) -> anyhow::Result<()> {
        let Machine { host, config, .. } = &self.installed;
        let config = NodeConfig { address: None, first_peers: Vec::new(), release: None, ..config.clone() };
        self.installed = self.world.start(host, config)?;
        Ok(())
    }

    fn start_site(&mut self) -> anyhow::Result<()> {
        self.servers = start_servers(&self.world, &self.standby, &self.installed.host)?;
        Ok(())
    }

    fn start_only_standby(&mut self) -> anyhow::Result<()> {
        let server = kea(&self.standby, settings("standby", &self.installed.host)?)?;
        self.servers = vec![server, radvd(&self.standby, "2001:db8:1::/64")?];
        Ok(())
    }

    /// Lets the parts return in this `order`. The machine without a disk asks from the start.
    fn come_back(&mut self, order: Order) -> anyhow::Result<()> {
        self.power_fails()?;
        match order {
            Order::NodeFirst => {
                self.start_node()?;
                self.check_that_machines_wait()?;
                self.start_installed()?;
                self.start_site()?;
            }
            Order::InstalledFirst => {
                self.start_installed()?;
                ensure!(self.world.try_network_boot(&self.diskless.host, true)?.is_none(), "it has booted");
                self.start_node()?;
                self.start_site()?;
            }
            Order::SiteFirst => {
                self.start_site()?;
                self.start_node()?;
                self.start_installed()?;
            }
            Order::OnlyStandby => {
                self.start_installed()?;
                self.start_node()?;
                self.start_only_standby()?;
            }
        }
        self.stranger.discover(STRANGER)?;
        self.diskless = self.world.network_boot(&self.diskless.host, true)?;
        self.check_machines()
    }

    fn check_that_machines_wait(&self) -> anyhow::Result<()> {
        self.stranger.discover(STRANGER)?;
        ensure!(self.stranger.within(RETRY).all(|reply| reply.chaddr.0 != mac(STRANGER)), "a node answers");
        ensure!(self.world.try_network_boot(&self.diskless.host, true)?.is_none(), "it has booted");
        let says_so = || {
            let output = self.world.operator.run("status --check");
            let text = String::from_utf8_lossy(&output.stdout);
            (output.status.code() == Some(3) && text.contains("wait for the site's DHCP server"))
                .then_some(())
        };
        Ok(eventually("`status` says that machines wait", TIMEOUT, says_so)?)
    }

    /// Checks that both machines have the site's network, and that no node has ever given an address.
    fn check_machines(&self) -> anyhow::Result<()> {
        for machine in [&self.installed, &self.diskless] {
            self.world.wait_for_resolver(machine, &format!("nameserver {NAME_SERVER}\n"))?;
            machine.wait_for_ip("route", &format!("default via {ROUTER}"))?;
            machine.wait_for_ip("-6 address", "2001:db8:1:")?;
            machine.wait_for_ip("-6 route", "default via fe80:")?;
        }
        self.installed.wait_for_ip("-4 address", &format!("inet {RESERVED}/16"))?;
        self.diskless.wait_for_ip("-4 address", "inet 172.20.8.")?;
        self.world.wait_for_status(RESERVED, &[])?;
        self.world.operator.wait("status", |status| status["dhcp"]["waiting_for_site"] == false)?;

        let trace = self.capture.trace()?;
        let is_of_site = |server| [Some(SERVER), Some(STANDBY)].contains(&server);
        let ours = trace.dhcp.iter().filter(|it| it.op == 2 && !is_of_site(it.server_id()) && !is_probe(it));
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
    let block = block_with("docs/guide/your-network.md", "dhcp = \"site\"");
    block.replace("10.77.0.0/22", "172.20.0.0/16")
}

#[test]
fn after_a_power_failure_machines_get_the_sites_network_whatever_returns_first() -> anyhow::Result<()> {
    let Some(mut site) = Site::new("site-orders", &configuration_of_guide())? else { return Ok(()) };
    for order in [Order::NodeFirst, Order::InstalledFirst, Order::OnlyStandby, Order::SiteFirst] {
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
fn without_the_setting_a_node_remembers_the_sites_server_over_a_power_failure() -> anyhow::Result<()> {
    let Some(mut site) = Site::new("site-memory", "strangers = 'no'\n")? else { return Ok(()) };
    for order in [Order::NodeFirst, Order::InstalledFirst] {
        site.come_back(order).with_context(|| format!("{order:?}"))?;
    }
    Ok(())
}
