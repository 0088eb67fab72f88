//! The network faults that keep a node from serving on its host, each with its cause and remedy as text.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// Longest name of an interface in bytes (netdevice(7)).
const MAX_NAME: usize = 15;
/// Longest name of a chain of nftables, with its family and its table, that a text shows.
const MAX_CHAIN: usize = 40;
/// Most ports of a protocol that a text names. A node has fewer.
const MAX_PORTS: usize = 8;

/// A problem of the interface that a node serves on. Nodes send it to each other.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkFault {
    /// The name of the interface.
    pub interface: String,
    /// The problem.
    pub problem: Problem,
}

/// Why machines cannot reach a node. Add variants at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Problem {
    /// The interface does not exist.
    Gone,
    /// The interface is set down.
    Down,
    /// The interface has no carrier.
    NoLink,
    /// The interface is a port, so its frames go to a bridge or a bond.
    Port {
        /// The name of the bridge or bond.
        master: String,
    },
    /// The interface has lost the node's address. The node did not add that address, so it does not restore it.
    NoAddress(IpNet),
    /// Another program keeps removing the address that the node adds.
    AddressRemoved(IpNet),
    /// The address that the node adds would hide a part of another interface's network.
    Overlap {
        /// The name of that interface.
        other: String,
        /// The network of the other interface.
        network: IpNet,
    },
    /// No route leads to a machine.
    NoRoute {
        /// The machine's address.
        to: IpAddr,
    },
    /// The route to a machine leads through another interface.
    Route {
        /// The machine's address.
        to: IpAddr,
        /// The name of that interface.
        other: String,
    },
    /// Another interface is in the same subnet, and its route comes first.
    SameSubnet {
        /// The name of the other interface.
        other: String,
    },
    /// The computer's own firewall drops packets.
    Firewall(Blocked),
    /// The interface belongs to a VRF, whose routes and sockets are apart from the node's.
    Vrf {
        /// The name of the VRF.
        name: String,
    },
    /// Another program on the computer has bound a port of the node.
    SecondServer {
        /// The UDP port.
        port: u16,
        /// The name of that program.
        program: String,
    },
    /// Machines get leases, but no request for a boot script arrives, and the computer has netfilter rules.
    NoRequests {
        /// The HTTP port.
        port: u16,
    },
}

/// What a firewall drops.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blocked {
    /// The closed TCP ports.
    pub tcp: Vec<u16>,
    /// The closed UDP ports.
    pub udp: Vec<u16>,
    /// Whether the firewall drops the node's replies.
    pub replies: bool,
    /// What sets its rules.
    pub manager: Manager,
}

/// What sets the rules of a firewall. Only the remedy depends on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Manager {
    /// An unknown program, or a person.
    Unknown,
    /// ufw.
    Ufw,
    /// firewalld.
    Firewalld,
    /// The image and the configuration of a booted machine.
    Configuration,
    /// iptables.
    Iptables,
    /// nftables, with the family, the table and the name of the chain that drops the packets.
    Nftables(String),
}

impl Manager {
    /// Returns [`Self::Nftables`], or `Unknown` if the names are too long or unsafe in a shell command.
    pub fn nftables(family: &str, table: &str, name: &str) -> Self {
        let chain = format!("{family} {table} {name}");
        if is_plain_chain(&chain) { Self::Nftables(chain) } else { Self::Unknown }
    }
}

impl NetworkFault {
    /// Says what was found, as a clause.
    pub fn cause(&self) -> String {
        let name = plain(&self.interface);
        match &self.problem {
            Problem::Gone => format!("the interface {name} is gone"),
            Problem::Down => format!("the interface {name} is down"),
            Problem::NoLink => format!("the interface {name} has no link"),
            Problem::Port { master } => format!("the interface {name} is a port of {}", plain(master)),
            Problem::NoAddress(address) => format!("the interface {name} has lost the address {address}"),
            Problem::AddressRemoved(address) => {
                format!("another program keeps removing the address {address} from {name}")
            }
            Problem::Overlap { other, network } => format!(
                "the node's address on {name} would cut this computer off from a part of {network} on {}",
                plain(other)
            ),
            Problem::NoRoute { to } => format!("no route leads to machines such as {to} on {name}"),
            Problem::Route { to, other } => {
                format!("packets to machines such as {to} leave through {} instead of {name}", plain(other))
            }
            Problem::SameSubnet { other } => {
                format!(
                    "packets to machines leave through {}, which has the same subnet as {name}",
                    plain(other)
                )
            }
            Problem::Firewall(blocked) => format!("its own firewall blocks {} on {name}", blocked.describe()),
            Problem::Vrf { name: vrf } => format!("the interface {name} is in the VRF {}", plain(vrf)),
            Problem::SecondServer { port, program } => format!(
                "another server on this computer ({}) also listens on {port}/udp of {name}",
                if is_plain(program) && program.len() <= MAX_NAME { program } else { "a program" }
            ),
            Problem::NoRequests { port } => {
                format!("machines get their leases on {name}, but their requests do not reach {port}/tcp")
            }
        }
    }

    /// Says what to do on that computer, as sentences.
    pub fn remedy(&self) -> String {
        const OTHER_SUBNET: &str = "the fabric to another subnet with `bootfabric config set --subnet` (docs/04-networking/04-racks.md)";
        let name = plain(&self.interface);
        match &self.problem {
            Problem::Gone => "Plug the adapter in again, or load its driver.".to_owned(),
            Problem::Down => format!("Run `sudo ip link set {name} up`."),
            Problem::NoLink => "Check the cable, and switch on the device at its other end.".to_owned(),
            // All ports of Open vSwitch have this master.
            Problem::Port { master } if master == "ovs-system" => {
                format!("Serve on the bridge that `sudo ovs-vsctl port-to-br {name}` prints.")
            }
            Problem::Port { master } => {
                let master = plain(master);
                format!(
                    "Start `up` again with `--interface {master}`. A running node also follows its address to {master}."
                )
            }
            Problem::NoAddress(address) => {
                format!(
                    "Run `sudo ip address add {address} dev {name}`, or give {name} another address in that subnet."
                )
            }
            Problem::AddressRemoved(_) => format!(
                "Make the network manager leave {name} alone, as with `sudo nmcli device set {name} managed no`."
            ),
            Problem::Overlap { other, .. } => format!(
                "Move {OTHER_SUBNET}. If no host on {} is in the fabric's subnet, you can also give {name} an address in \
                 that subnet yourself, with `ip address add`.",
                plain(other)
            ),
            Problem::NoRoute { to } => format!(
                "Restore the route to the subnet, or remove the rule that hides it: see `ip route get {to}` and `ip rule`."
            ),
            Problem::Route { to, other } => format!(
                "Take the subnet out of the VPN or the routes of {}: see `ip route get {to}` and `ip rule`. \
                 Or move {OTHER_SUBNET}.",
                plain(other)
            ),
            Problem::SameSubnet { other } => {
                format!("Remove the address of {} in that subnet, or move {OTHER_SUBNET}.", plain(other))
            }
            Problem::Firewall(blocked) => blocked.remedy(name),
            Problem::Vrf { .. } => {
                format!("Run `sudo ip link set {name} nomaster`, or serve on an interface outside of a VRF.")
            }
            Problem::SecondServer { port, .. } => format!(
                "Stop and disable it, or bind it to another interface. `sudo ss -ulpn sport = :{port}` shows its process."
            ),
            Problem::NoRequests { port } => format!(
                "Remove the rule that redirects or drops port {port}: `sudo nft list ruleset` or `sudo iptables-save` shows \
                 it. Or set another `http-port` in the configuration."
            ),
        }
    }
}

impl Blocked {
    /// Returns each protocol that has closed ports, with their numbers as text.
    fn ports(&self) -> Vec<(&'static str, Vec<String>)> {
        let numbers = |ports: &[u16]| ports.iter().take(MAX_PORTS).map(u16::to_string).collect();
        let mut all: Vec<(_, Vec<_>)> = vec![("udp", numbers(&self.udp)), ("tcp", numbers(&self.tcp))];
        all.retain(|(_, ports)| !ports.is_empty());
        all
    }

    /// Returns the closed ports as `67/udp`.
    fn labels(&self) -> Vec<String> {
        let mut labels = Vec::new();
        for (protocol, ports) in self.ports() {
            labels.extend(ports.iter().map(|port| format!("{port}/{protocol}")));
        }
        labels
    }

    fn describe(&self) -> String {
        let mut parts = self.labels();
        if self.replies {
            parts.push("outgoing replies".to_owned());
        }
        parts.join(", ")
    }

    /// Returns a `command` for each protocol, which gets its name and its closed ports with commas between them.
    fn commands(&self, command: impl Fn(&str, &str) -> String) -> Vec<String> {
        self.ports().iter().map(|(protocol, ports)| command(protocol, &ports.join(","))).collect()
    }

    fn remedy(&self, interface: &str) -> String {
        match &self.manager {
            Manager::Ufw => {
                let mut commands = self.commands(|protocol, ports| {
                    format!("sudo ufw allow in on {interface} proto {protocol} to any port {ports}")
                });
                if self.replies {
                    commands.push(format!("sudo ufw allow out on {interface}"));
                }
                format!("Run `{}`.", commands.join(" && "))
            }
            Manager::Firewalld if !self.replies => {
                let options: Vec<String> = self.labels().iter().map(|port| format!("--add-port={port}")).collect();
                format!(
                    "Run `sudo firewall-cmd {}`, and again with --permanent. Add --zone if {interface} is not in the \
                     default zone.",
                    options.join(" ")
                )
            }
            Manager::Configuration if !self.replies => {
                "Set `agent.open-ports = true` in [all] of the configuration, and run `bootfabric config set`."
                    .to_owned()
            }
            Manager::Iptables if !self.replies => {
                let commands = self.commands(|protocol, ports| {
                    format!("sudo iptables -I INPUT -i {interface} -p {protocol} -m multiport --dports {ports} -j ACCEPT")
                });
                format!("Run `{}`, and add that to your saved rules.", commands.join(" && "))
            }
            Manager::Nftables(chain) if !self.replies && is_plain_chain(chain) => {
                let commands = self.commands(|protocol, ports| {
                    format!("sudo nft 'insert rule {chain} iifname \"{interface}\" {protocol} dport {{ {ports} }} accept'")
                });
                format!("Run `{}`, and add that to your saved rules.", commands.join(" && "))
            }
            _ => {
                "Accept these packets in its rules, which `sudo nft list ruleset` or `sudo iptables-save` shows."
                    .to_owned()
            }
        }
    }
}

/// Returns the name of an interface, unless a shell or a terminal would interpret it. It may come from another node.
fn plain(name: &str) -> &str {
    if name.len() <= MAX_NAME && is_plain(name) { name } else { "INTERFACE" }
}

fn is_plain_chain(chain: &str) -> bool {
    chain.len() <= MAX_CHAIN && chain.split(' ').count() == 3 && chain.split(' ').all(is_plain)
}

fn is_plain(word: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    !word.is_empty() && !word.starts_with('-') && word.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_an_interface_cannot_change_a_command() {
        let remedy = |name: &str| NetworkFault { interface: name.into(), problem: Problem::Down }.remedy();
        assert_eq!(remedy("enp3s0.20"), "Run `sudo ip link set enp3s0.20 up`.");
        for name in ["a;reboot", "$(id)", "a\u{1b}[2J", "", "-force"] {
            assert_eq!(remedy(name), "Run `sudo ip link set INTERFACE up`.");
        }
    }
}
