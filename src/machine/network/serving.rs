//! Checks whether the kernel's network lets a node serve machines, and restores the addresses that the node has added.
//!
//! `config::network::serving` makes the decisions; this module does the I/O.

use std::net::IpAddr;
use std::time::Duration;

use config::network::attempts::Attempts;
use config::network::fault::{NetworkFault, Problem};
use config::network::links::Step;
use config::network::observed::ObservedInterface;
use config::network::serving::{Comparison, Needs, Path, compare, conflict};
use ipnet::IpNet;

use crate::network::netlink::{self, LinkIndex, NetlinkError, RouteLookup};
use crate::network::observe::observe;
use crate::network::{ipv6, step};

/// What the kernel has after a check.
#[derive(Debug)]
pub struct Checked {
    /// The interface to serve on; `None` if there is none.
    pub interface: Option<ObservedInterface>,
    /// The steps that were carried out.
    pub steps: Vec<Step>,
    /// Why the node still cannot serve.
    pub problem: Option<Problem>,
}

/// Restores the node's own addresses, and returns what still keeps it from reaching these `machines`.
///
/// # Errors
/// If the kernel's network cannot be read.
pub fn check(
    needs: &Needs,
    machines: &[IpAddr],
    attempts: &mut Attempts,
    now: Duration,
) -> Result<Checked, NetlinkError> {
    let mut observed = observe()?;
    let Comparison { interface, mut steps, .. } = compare(needs, &observed, &[]);
    let needs = &Needs { last_index: interface.map(|seen| seen.index), ..needs.clone() };
    steps.retain(|step| attempts.attempt(step, now, || run(step).map_err(|error| error.to_string())).is_ok());
    if !steps.is_empty() {
        observed = observe()?;
    }
    let mut paths = Vec::new();
    for &to in machines {
        match netlink::route_to(to, needs.address.addr())? {
            RouteLookup::Through(link) => paths.push(Path { to, interface: Some(link.0) }),
            RouteLookup::Nowhere => paths.push(Path { to, interface: None }),
            RouteLookup::Local => {}
        }
    }
    let found = compare(needs, &observed, &paths);
    Ok(Checked { interface: found.interface.cloned(), steps, problem: found.problem })
}

fn run(step: &Step) -> Result<(), NetlinkError> {
    match step {
        Step::AddAddress(name, IpNet::V6(address)) => ipv6::add(name, *address),
        _ => step::run(step),
    }
}

/// Returns why a node must not start on `interface`, or must not add these addresses to it.
///
/// # Errors
/// If the kernel's network cannot be read.
pub fn find_conflict(interface: &str, added: &[IpNet]) -> Result<Option<NetworkFault>, NetlinkError> {
    let observed = observe()?;
    let problem = observed.named(interface).and_then(|seen| conflict(added, seen, &observed));
    Ok(problem.map(|problem| NetworkFault { interface: interface.to_owned(), problem }))
}

/// Adds an address to an interface of an operator's computer.
///
/// # Errors
/// If the kernel refuses.
pub fn add_address(interface: &str, address: IpNet) -> Result<(), NetlinkError> {
    netlink::add_address(LinkIndex::of(interface)?, address)
}

/// Removes an address from an interface, and keeps the other addresses of its subnet.
///
/// Succeeds if the address or the interface is already gone.
///
/// # Errors
/// If the kernel refuses.
pub fn remove_address(interface: &str, address: IpNet) -> Result<(), NetlinkError> {
    step::run(&Step::RemoveAddress(interface.to_owned(), address))
}
