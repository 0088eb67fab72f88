//! Finds the MAC addresses of a Redfish system.
//!
//! `EthernetInterfaces` can be empty, or list only zeros or the link to the BMC. Then the addresses may be among the chassis' `NetworkAdapters`.

use std::collections::BTreeMap;

use linux::mac::Mac;
use serde_json::Value;

use super::{Https, Redfish, link, links};
use crate::failure::Failure;
use crate::identify::Link;

/// JSON pointers to the MAC address of an interface, a function or a port. The first valid address wins.
const ADDRESSES: [&str; 6] = [
    "/MACAddress",
    "/PermanentMACAddress",
    "/Ethernet/MACAddress",
    "/Ethernet/PermanentMACAddress",
    "/Ethernet/AssociatedMACAddresses/0",
    "/AssociatedNetworkAddresses/0",
];
/// The collections of a network adapter that have addresses.
const PARTS: [&str; 3] = ["NetworkDeviceFunctions", "Ports", "NetworkPorts"];

impl<H: Https> Redfish<H> {
    /// Returns the network ports of `system`, each with its link.
    pub(super) fn nics(&mut self, system: &Value) -> Result<BTreeMap<Mac, Link>, Failure> {
        let mut nics = BTreeMap::new();
        add(&mut nics, &self.members(&system["EthernetInterfaces"])?);
        // The adapters of a shared chassis belong to several machines.
        let chassis =
            links(&system["Links"]["Chassis"]).next().filter(|_| nics.is_empty() && self.id.is_none());
        if let Some(chassis) = chassis {
            let chassis = self.get(chassis)?.success("describe the chassis")?.body;
            for adapter in self.members(&chassis["NetworkAdapters"])? {
                for part in PARTS {
                    add(&mut nics, &self.members(&adapter[part])?);
                }
            }
        }
        Ok(nics)
    }

    /// Reads the members of the collection that `reference` links to. One that does not exist is empty.
    fn members(&mut self, reference: &Value) -> Result<Vec<Value>, Failure> {
        const WHAT: &str = "list the NICs";
        let Some(path) = link(reference) else { return Ok(Vec::new()) };
        let collection = self.get(path)?;
        if collection.status == 404 {
            return Ok(Vec::new());
        }
        let paths = self.paths(collection.success(WHAT)?.body, WHAT)?;
        paths.iter().map(|path| Ok(self.get(path)?.success(WHAT)?.body)).collect()
    }
}

/// Adds the MAC address and the link state of each resource to `nics`.
fn add(nics: &mut BTreeMap<Mac, Link>, resources: &[Value]) {
    // A host interface is the USB link between the machine and its BMC.
    for resource in resources.iter().filter(|resource| link(&resource["Links"]["HostInterface"]).is_none()) {
        let mut addresses =
            ADDRESSES.iter().filter_map(|place| resource.pointer(place)?.as_str()?.parse().ok());
        if let Some(mac) = addresses.find(|mac: &Mac| mac.is_unicast()) {
            let known = nics.entry(mac).or_insert(Link::Unknown);
            *known = link_of(resource).max(*known);
        }
    }
}

fn link_of(port: &Value) -> Link {
    let cannot_boot = port["InterfaceEnabled"] == false
        || port["Status"]["State"] == "Disabled"
        || port["EthernetInterfaceType"] == "Virtual"
        || ["LinkNetworkTechnology", "ActiveLinkTechnology"]
            .iter()
            .any(|field| port[field].as_str().is_some_and(|kind| kind != "Ethernet"));
    match port["LinkStatus"].as_str() {
        Some("LinkUp" | "Up") if !cannot_boot => Link::Up,
        Some("LinkDown" | "NoLink" | "Down") => Link::Down,
        _ => Link::Unknown,
    }
}
