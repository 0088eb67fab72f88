//! Carries out the steps that change interfaces.

use config::network::links::Step;

use super::ethtool;
use super::netlink::{self, LinkIndex, NetlinkError};

/// Sends the request of a step to the kernel.
pub(super) fn run(step: &Step) -> Result<(), NetlinkError> {
    let index = |name: &String| LinkIndex::of(name);
    let or_gone = |done: Result<(), NetlinkError>| match done {
        Err(error) if error.is_gone() => Ok(()),
        done => done,
    };
    match step {
        Step::Rename { from, to } => netlink::rename(index(from)?, to),
        Step::RemoveRule(rule) => or_gone(netlink::remove_rule(rule)),
        Step::RemoveRoute(name, route) => {
            or_gone(index(name).and_then(|link| netlink::remove_route(link, route)))
        }
        Step::RemoveAddress(name, address) => {
            // Otherwise the kernel also removes the later addresses of the same subnet.
            let _ = std::fs::write(format!("/proc/sys/net/ipv4/conf/{name}/promote_secondaries"), "1");
            or_gone(index(name).and_then(|link| netlink::remove_address(link, *address)))
        }
        Step::Clear(name) => netlink::clear(name),
        Step::Release(name) => or_gone(index(name).and_then(|link| netlink::set_master(link, None))),
        Step::Delete(name) => or_gone(index(name).and_then(netlink::delete)),
        Step::Create(name, kind) => {
            // The bonding module may have created a bond with this name when it loaded.
            match netlink::create(name, kind) {
                Err(error) if error.already_exists() => {
                    netlink::delete(index(name)?)?;
                    netlink::create(name, kind)
                }
                done => done,
            }
        }
        Step::Join { port, master } => {
            let port = index(port)?;
            let master = index(master)?;
            netlink::set_up(port, false)?;
            netlink::set_master(port, Some(master))?;
            netlink::set_up(port, true)
        }
        Step::SetMode(name, mode) => netlink::set_infiniband_mode(index(name)?, *mode),
        Step::SetMacAddress(name, mac) => netlink::set_mac_address(index(name)?, *mac),
        Step::SetMtu(name, mtu) => netlink::set_mtu(index(name)?, *mtu),
        Step::Tune(name, tuning) => ethtool::tune(index(name)?, tuning),
        Step::Up(name) => netlink::set_up(index(name)?, true),
        Step::Down(name) => or_gone(index(name).and_then(|link| netlink::set_up(link, false))),
        Step::AddAddress(name, address) => netlink::add_address(index(name)?, *address),
        Step::AddSubnetRoute(name, address) => netlink::add_subnet_route(index(name)?, *address),
        Step::AddRoute(name, route) => netlink::set_route(index(name)?, route),
        Step::AddRule(rule) => match netlink::add_rule(rule) {
            Err(error) if error.already_exists() => Ok(()),
            done => done,
        },
    }
}
