//! Racks behind a router, and machines in namespaces that get a lease, follow their boot script and run the real agent.

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, ensure};
use ipnet::Ipv4Net;
use model::families::Families;
use model::node_options::NodeConfig;
use netlab::{Host, Lab, Port, PortFilter, Process, Switch};
use node::control::{Request, ask_node};
use serde_json::Value;

use crate::first_stage::kernel_command;
use crate::network::{Network, add_address};
use crate::operator::{Operator, PARTS, each};
use crate::{TIMEOUT, eventually, this_program};

/// What udhcpc runs: configures the lease, and prints the server.
const ON_LEASE: &str = r#"#!/bin/sh
[ "$1" = bound ] || exit 0
ip address add "$ip/$mask" dev "$interface"
[ -z "$router" ] || ip route add default via "$router"
echo "$serverid"
"#;
/// The first node.
pub const ORIGIN: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 2);

/// The program that relays DHCP.
#[derive(Clone, Copy)]
pub enum Relay {
    Dnsmasq,
    Isc,
}

/// Switches and their router. Only IPv6 makes them pass multicast.
pub struct Racks {
    pub switches: Vec<Switch>,
    pub router: Host,
    pub network: Network,
    /// The router's address in each rack.
    subnets: Vec<Ipv4Net>,
    legs: Vec<Port>,
}

/// A machine whose agent runs.
pub struct Machine {
    pub host: Host,
    pub process: Process,
    /// The node that gave it its lease.
    pub server: Ipv4Addr,
    pub config: NodeConfig,
}

pub struct Site {
    pub operator: Operator,
    pub racks: Racks,
    pub origin: (Host, Process),
    lab: Lab,
}

impl Racks {
    /// Makes one rack for each address of the router.
    pub fn with_subnets(lab: &Lab, addresses: &[&str]) -> anyhow::Result<Self> {
        Self::with_network(lab, addresses, Network::Ipv4)
    }

    /// Makes one rack for each address of the router, with the IP families of `network`.
    pub fn with_network(lab: &Lab, addresses: &[&str], network: Network) -> anyhow::Result<Self> {
        let subnets: Vec<Ipv4Net> = addresses.iter().map(|address| address.parse().unwrap()).collect();
        let switches = (0..addresses.len())
            .map(|rack| lab.switch(&format!("rack{rack}")))
            .collect::<Result<Vec<_>, _>>()?;
        let router = lab.host("router", &switches[0])?;
        let mut legs = vec![router.port().clone()];
        for (rack, switch) in switches.iter().enumerate() {
            let interface = format!("eth{rack}");
            legs.extend((rack > 0).then(|| router.connect(switch, &interface)).transpose()?);
            for address in network.families(subnets[rack]).on_link(subnets[rack]) {
                add_address(&router, &interface, address)?;
            }
            legs[rack].filter(network.filter())?;
        }
        router.run_in(|| fs::write("/proc/sys/net/ipv4/ip_forward", "1"))??;
        if network != Network::Ipv4 {
            router.run_in(|| fs::write("/proc/sys/net/ipv6/conf/all/forwarding", "1"))??;
        }
        Ok(Self { switches, router, network, subnets, legs })
    }

    /// Returns the kinds of addresses in `rack`. One without the relay has only IPv4.
    pub fn families(&self, rack: usize) -> Families {
        self.subnets.get(rack).map_or(Families::Ipv4, |subnet| self.network.families(*subnet))
    }

    /// Returns the addresses of the host with this `number`.
    fn addresses(&self, number: Ipv4Addr) -> Vec<IpAddr> {
        let rack = self.subnets.iter().position(|subnet| subnet.contains(&number));
        rack.map_or(Families::Ipv4, |rack| self.families(rack)).addresses(number)
    }

    /// Adds a rack in which the router has `address`, but which the relay and the `[subnet]` sections leave out.
    pub fn add_without_relay(&mut self, lab: &Lab, address: Ipv4Net) -> anyhow::Result<Switch> {
        let rack = self.switches.len();
        let switch = lab.switch(&format!("rack{rack}"))?;
        let interface = format!("eth{rack}");
        self.legs.push(self.router.connect(&switch, &interface)?);
        self.router.namespace().ip(&["address", "add", &address.to_string(), "dev", &interface])?;
        self.switches.push(switch.clone());
        Ok(switch)
    }

    /// Returns the `[subnet]` sections, after the field `ipv4`.
    pub fn sections(&self) -> String {
        let section = |router: &Ipv4Net| {
            let [first, last] = [15, 249].map(|host| router.hosts().nth(host).unwrap());
            let ipv6 = self.network.prefix_field(*router);
            format!(
                "subnet.'{}' = {{pools = '{first}-{last}', routers = '{}'{ipv6}}}\n",
                router.trunc(),
                router.addr()
            )
        };
        let sections: String = self.subnets.iter().map(section).collect();
        format!("{}{sections}", self.network.ipv4_field())
    }

    /// Starts a relay. That of ISC relays only IPv4.
    pub fn relay(&self, relay: Relay, targets: &[Ipv4Addr]) -> anyhow::Result<Process> {
        let racks = 0..self.switches.len();
        let (program, arguments, ready): (_, Vec<String>, _) = match relay {
            Relay::Dnsmasq => {
                let mut pairs = Vec::new();
                for router in &self.subnets {
                    for target in targets {
                        let both = self.addresses(router.addr()).into_iter().zip(self.addresses(*target));
                        pairs.extend(both.map(|(own, to)| format!("--dhcp-relay={own},{to}")));
                    }
                }
                (
                    "dnsmasq",
                    ["-d", "-C", "/dev/null", "--port=0"]
                        .map(String::from)
                        .into_iter()
                        .chain(pairs)
                        .collect(),
                    "DHCP relay",
                )
            }
            Relay::Isc => {
                let interfaces = racks.flat_map(|rack| ["-i".to_owned(), format!("eth{rack}")]);
                (
                    "dhcrelay",
                    ["-d", "--no-pid"]
                        .map(String::from)
                        .into_iter()
                        .chain(interfaces)
                        .chain(targets.iter().map(Ipv4Addr::to_string))
                        .collect(),
                    "fallback",
                )
            }
        };
        let process = self.router.spawn(program, self.router.command(program).args(arguments))?;
        process.wait_for_log(ready, TIMEOUT)?;
        Ok(process)
    }

    /// Connects one rack to the router, or cuts it off.
    pub fn set_uplink(&self, rack: usize, is_up: bool) -> anyhow::Result<()> {
        Ok(self.legs[rack].forward(is_up)?)
    }

    pub fn set_spine(&self, is_up: bool) -> anyhow::Result<()> {
        Ok(self.legs.iter().try_for_each(|leg| leg.forward(is_up))?)
    }
}

impl Site {
    /// Starts the operator's node in rack 0, with the subnets and `more` in its configuration. Rack `r` is 10.77.`r`.0/24.
    pub fn new(name: &str, racks: usize, more: &str) -> anyhow::Result<Option<Self>> {
        if !netlab::ready_or_skip()? {
            return Ok(None);
        }
        let lab = Lab::new(name)?;
        let racks = Racks::with_subnets(&lab, &["10.77.0.1/24", "10.77.1.1/24", "10.77.2.1/24"][..racks])?;
        let operator = Operator::new(this_program(), lab.directory().join("operator"))?;
        operator.make_parts()?;
        fs::write(operator.path("on-lease"), ON_LEASE)?;
        fs::set_permissions(operator.path("on-lease"), fs::Permissions::from_mode(0o755))?;
        operator.done("init --subnet 10.77.0.0/24 --pool 10.77.0.16-10.77.0.250")?;
        operator.done(&format!("image build --name test --version 1 {PARTS}"))?;
        operator.set_configuration(&(racks.sections() + more))?;
        let host = lab.host_at("origin", format!("{ORIGIN}/24").parse()?, &racks.switches[0])?;
        host.namespace().ip(&["route", "add", "default", "via", "10.77.0.1"])?;
        let process = operator.up_on(&host)?;
        Ok(Some(Self { operator, racks, origin: (host, process), lab }))
    }

    pub fn configure(&self, more: &str) -> anyhow::Result<()> {
        self.operator.set_configuration(&(self.racks.sections() + more)).map(drop)
    }

    pub fn remove_origin(&self) -> anyhow::Result<()> {
        self.origin.0.port().down()?;
        self.origin.1.kill()?;
        Ok(())
    }

    /// Cables the machine `m{number}`, whose MAC address is `02:00:00:00:01:{number}`.
    pub fn cable(&self, number: u8, rack: usize) -> anyhow::Result<Host> {
        let host = self.lab.host(&format!("m{number}"), &self.racks.switches[rack])?;
        host.namespace().ip(&["link", "set", host.interface(), "address", &mac(&host)])?;
        host.port().filter(PortFilter { multicast: true, dhcp_replies: false })?;
        Ok(host)
    }

    pub fn boot(&self, number: u8, rack: usize) -> anyhow::Result<Machine> {
        self.boot_on(&self.cable(number, rack)?, true)
    }

    /// Boots a machine from the network, and waits until it boots others.
    pub fn boot_on(&self, host: &Host, volatile: bool) -> anyhow::Result<Machine> {
        let mut client = host.command("busybox");
        client.args(["udhcpc", "-nqfB", "-t", "30", "-T", "1", "-i", host.interface(), "-s"]);
        let output = client.arg(self.operator.path("on-lease")).output()?;
        ensure!(output.status.success(), "{} got no lease: {output:?}", host.name());
        let server: Ipv4Addr = String::from_utf8(output.stdout)?.trim().parse()?;
        let line = model::kernel_cmdline::Parsed::read(&kernel_command(host, server, &mac(host))?).line;
        let config = NodeConfig {
            mac: mac(host),
            address: line.address,
            first_peers: line.peers,
            release: line.release,
            rack: line.rack,
            volatile,
            ..self.operator.config_of(host)?
        };
        self.start(host, server, config)
    }

    /// Starts a machine that has lost power from its disk: with its store, but without an address or peers.
    pub fn start_from_disk(&self, off: &Machine) -> anyhow::Result<Machine> {
        off.host.port().up()?;
        let config =
            NodeConfig { address: None, first_peers: Vec::new(), release: None, ..off.config.clone() };
        self.start(&off.host, off.server, config)
    }

    fn start(&self, host: &Host, server: Ipv4Addr, config: NodeConfig) -> anyhow::Result<Machine> {
        let process = self.operator.start_agent(Path::new(this_program()), host, &config)?;
        let machine = Machine { host: host.clone(), process, server, config };
        machine.wait("it boots others", |status| status["serves_boot"] == true)?;
        Ok(machine)
    }
}

fn mac(host: &Host) -> String {
    format!("02:00:00:00:01:{:0>2}", host.name().trim_start_matches('m'))
}

impl Machine {
    pub fn address(&self) -> Ipv4Addr {
        self.config.address.unwrap().addr()
    }

    pub fn power_off(&self) -> anyhow::Result<()> {
        self.host.port().down()?;
        self.process.kill()?;
        self.host.namespace().ip(&["-4", "address", "flush", "dev", self.host.interface()])?;
        Ok(())
    }

    /// Waits until its status is as `wanted`.
    pub fn wait(&self, what: &str, wanted: impl Fn(&Value) -> bool) -> anyhow::Result<Value> {
        let status = || ask_node::<Value>(&self.config.state, &Request::STATUS, Some(TIMEOUT));
        eventually(what, 2 * TIMEOUT, || status().ok().filter(&wanted)).with_context(|| {
            format!("{:?}; {}", status().map(|status| status["peers"].to_string()), self.process.describe())
        })
    }
}

/// Waits until each of the `machines` lists the others as nodes that boot machines, and no more.
pub fn agree(machines: &[&Machine]) -> anyhow::Result<()> {
    let is_whole = |status: &Value| {
        each(&status["peers"]).count() + 1 == machines.len()
            && each(&status["peers"]).all(|peer| peer["serves_boot"] == true)
    };
    machines.iter().try_for_each(|machine| machine.wait("all agree", is_whole).map(drop))
}
