//! Resolves machine names and addresses on the command line, from the configuration and from what a node has seen.

use std::net::Ipv4Addr;
use std::sync::Arc;

use config::configuration::Configuration;
use config::configuration::directory::Directory;
use fleet::Machine;
use linux::mac::Mac;
use node::control::status::MachineEntry;
use operator::publish::Fabric;

use super::args::NodeArgs;
use super::target::open_node;

/// Builds the lookup table of the listed machines and of those that a node has `seen`.
pub(super) fn with_seen(configuration: Option<&Configuration>, seen: &[MachineEntry]) -> Directory {
    let mut directory = configuration.map_or_default(Directory::of);
    // Online machines come first: the address of an offline one may have gone to another machine.
    for is_online in [true, false] {
        for machine in seen.iter().filter(|machine| machine.online == is_online) {
            directory.add_seen(&machine.name, &machine.mac, machine.address);
        }
    }
    directory
}

/// Builds the lookup table of the `fleet`, which is all machines that a node knows.
/// Adds the configuration only if a `typed` word is not in the fleet, and looks like an address or a domain name.
pub(super) fn of_fleet(node: &NodeArgs, fleet: &[Machine], typed: &[&str]) -> Directory {
    let mut directory = Directory::default();
    for is_up in [true, false] {
        for machine in fleet.iter().filter(|machine| machine.up == is_up) {
            directory.add_seen(&machine.name, &machine.id, machine.address);
        }
    }
    let may_be_listed = |word: &&str| word.contains(['.', ':']) || word.parse::<Mac>().is_ok();
    if typed.iter().any(|word| directory.find(word).is_none() && may_be_listed(word))
        && let Some(configuration) = open_node(node).as_ref().and_then(configuration)
    {
        directory.add_configured(&configuration);
    }
    directory
}

/// Looks `word` up among the `[device]` sections of the node's configuration. Returns the name and the fixed address.
pub(super) fn device(node: &NodeArgs, word: &str) -> Option<(String, Ipv4Addr)> {
    let configuration = configuration(&open_node(node)?)?;
    configuration.find_device(word).map(|(name, address)| (name.to_owned(), address))
}

fn configuration(fabric: &Fabric) -> Option<Arc<Configuration>> {
    fabric.configuration(&fabric.settings().ok()?).ok()
}
