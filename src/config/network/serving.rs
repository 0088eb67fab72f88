//! Compares what a node needs for serving machines with the kernel's network. Does no I/O.
//!
//! It knows no network manager or VPN by name. Its steps change only the addresses that the node has added to an
//! operator's computer; [`repair`](super::repair) restores the network of a booted machine.

use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net};

use crate::network::fault::Problem;
use crate::network::links::{MAIN_TABLE, Step};
use crate::network::observed::{Observed, ObservedInterface};

/// What a node needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Needs {
    /// The interface that the operator or the configuration has named.
    pub interface: String,
    /// The interface's permanent MAC address, if it is a NIC. A NIC may return under another name.
    pub nic: Option<String>,
    /// The index of the interface that the node has used last.
    pub last_index: Option<u32>,
    /// The address at which other nodes reach this one.
    pub address: IpNet,
    /// The addresses that the node has added to an operator's computer.
    pub added: Vec<IpNet>,
}

/// Where the kernel would send a packet from the node's address to a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Path {
    /// The machine's address.
    pub to: IpAddr,
    /// The index of the outgoing interface; `None` if there is no route.
    pub interface: Option<u32>,
}

/// The result of a comparison.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Comparison<'a> {
    /// The interface to serve on; `None` if there is none.
    pub interface: Option<&'a ObservedInterface>,
    /// The steps that restore the node's own addresses, or withdraw those that do harm.
    pub steps: Vec<Step>,
    /// Why the node cannot serve, as long as no step is carried out.
    pub problem: Option<Problem>,
}

/// Compares the `needs` with the kernel's interfaces, and with its `paths` to some machines.
pub fn compare<'a>(needs: &Needs, observed: &'a Observed, paths: &[Path]) -> Comparison<'a> {
    let Some(seen) = locate(needs, observed) else {
        return Comparison { problem: Some(Problem::Gone), ..Comparison::default() };
    };
    if let Some(problem) = conflict(&needs.added, seen, observed) {
        let present = needs.added.iter().filter(|address| seen.addresses.contains(address));
        let steps = present.map(|address| Step::RemoveAddress(seen.name.clone(), *address)).collect();
        return Comparison { interface: Some(seen), steps, problem: Some(problem) };
    }
    let problem = if !seen.is_up {
        Some(Problem::Down)
    } else if !seen.has_link {
        Some(Problem::NoLink)
    } else if has_address(seen, needs.address) {
        paths.iter().find_map(|path| detour(path, needs.address, seen, observed))
    } else if needs.added.contains(&needs.address) {
        Some(Problem::AddressRemoved(needs.address))
    } else {
        Some(Problem::NoAddress(needs.address))
    };
    Comparison { interface: Some(seen), steps: restore(needs, seen), problem }
}

/// Returns why a node must not serve on the interface `seen`, or must not add these addresses to it.
pub fn conflict(added: &[IpNet], seen: &ObservedInterface, observed: &Observed) -> Option<Problem> {
    if let Some(master) = seen.master {
        return Some(Problem::Port { master: observed.name_of(master).unwrap_or_default().to_owned() });
    }
    if let Some(vrf) = seen.vrf {
        return Some(Problem::Vrf { name: observed.name_of(vrf).unwrap_or_default().to_owned() });
    }
    for other in observed.interfaces.iter().filter(|other| other.index != seen.index && other.has_link) {
        // The longer prefix wins, so the computer would lose a part of the wider network.
        let is_hidden = |network: &&IpNet| {
            added.iter().any(|own| network.contains(own) && network.prefix_len() < own.prefix_len())
        };
        if let Some(network) = other.addresses.iter().find(is_hidden) {
            return Some(Problem::Overlap { other: other.name.clone(), network: network.trunc() });
        }
    }
    None
}

/// Finds the interface to serve on. Another program may have moved the address to a bridge, or renamed the NIC.
fn locate<'a>(needs: &Needs, observed: &'a Observed) -> Option<&'a ObservedInterface> {
    let is_same_nic = |seen: &&ObservedInterface| needs.nic.is_some() && seen.nic == needs.nic;
    let named = observed.named(&needs.interface).or_else(|| observed.interfaces.iter().find(is_same_nic));
    if named.is_some_and(|seen| seen.master.is_none()) {
        return named;
    }
    // The bridge may have lost the address since the node has followed it there.
    let is_followed = |seen: &&ObservedInterface| {
        needs.last_index == Some(seen.index) && named.is_some_and(|port| port.master == Some(seen.index))
    };
    observed.holder_of(needs.address).or_else(|| observed.interfaces.iter().find(is_followed)).or(named)
}

fn has_address(seen: &ObservedInterface, address: IpNet) -> bool {
    seen.addresses.iter().any(|present| present.addr() == address.addr())
}

/// Returns the steps that give the interface the node's own addresses again.
fn restore(needs: &Needs, seen: &ObservedInterface) -> Vec<Step> {
    let name = &seen.name;
    let mut steps = Vec::new();
    if !seen.is_up {
        // A person has set it down, unless it was just plugged in. Under another name, udev may not be done with it.
        let is_replugged = needs.last_index != Some(seen.index) && *name == needs.interface;
        if needs.added.is_empty() || !is_replugged {
            return steps;
        }
        steps.push(Step::Up(name.clone()));
    }
    for address in &needs.added {
        let has_route =
            seen.routes.iter().any(|route| route.to == address.trunc() && route.place().1 == MAIN_TABLE);
        match *address {
            _ if !seen.addresses.contains(address) => steps.push(Step::AddAddress(name.clone(), *address)),
            IpNet::V4(own) if !has_route && own.prefix_len() < 32 => {
                steps.push(Step::AddSubnetRoute(name.clone(), own));
            }
            _ => {}
        }
    }
    steps
}

/// Returns the problem, if the packets of a `path` do not leave through the interface `seen`.
fn detour(path: &Path, address: IpNet, seen: &ObservedInterface, observed: &Observed) -> Option<Problem> {
    if path.interface == Some(seen.index) {
        return None;
    }
    let Some(other) = observed.interfaces.iter().find(|other| Some(other.index) == path.interface) else {
        return Some(Problem::NoRoute { to: path.to });
    };
    let is_in_subnet = |present: &IpNet| present.contains(&path.to) && address.contains(&present.addr());
    if other.addresses.iter().any(is_in_subnet) {
        return Some(Problem::SameSubnet { other: other.name.clone() });
    }
    Some(Problem::Route { to: path.to, other: other.name.clone() })
}

/// The address with which a node restarts after it has lost its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewAddress {
    /// The address.
    pub address: Ipv4Net,
    /// Whether the node must add the address to the operator's computer itself, and remove it on exit.
    pub is_added: bool,
}

/// The source of the addresses in a node's subnet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Addressing {
    /// Another server, or a person.
    Others,
    /// The nodes, so machines reach only an address of this subnet.
    Nodes {
        /// Whether the node's address lies in their pool.
        is_in_pool: bool,
    },
}

/// Chooses a new address for a node on an operator's computer whose interface has dropped `lost`.
///
/// `present` are the addresses that the interface still has.
pub fn replacement(lost: Ipv4Net, present: &[Ipv4Net], addressing: Addressing) -> Option<NewAddress> {
    let given = |address: &Ipv4Net| NewAddress { address: *address, is_added: false };
    let in_subnet = present.iter().find(|address| lost.contains(&address.addr()));
    let Addressing::Nodes { is_in_pool } = addressing else {
        return in_subnet
            .or_else(|| present.iter().find(|address| !address.addr().is_link_local()))
            .map(given);
    };
    match in_subnet {
        Some(narrow) if narrow.prefix_len() > lost.prefix_len() => {
            let address = Ipv4Net::new(narrow.addr(), lost.prefix_len()).ok()?;
            Some(NewAddress { address, is_added: true })
        }
        Some(address) => Some(given(address)),
        // The computer's own lease has ended. No other host can have the address, because the node has claimed it.
        None => is_in_pool.then_some(NewAddress { address: lost, is_added: true }),
    }
}

#[cfg(test)]
mod tests;
