//! Converts the network devices of one Warewulf node.
//!
//! The device in the fabric's subnet gives the machine its `mac` and `address`. The others become entries of `network`.

use std::collections::HashSet;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use model::names::is_host_name;

use super::device::{BOND_PORT, Device};
use super::{DEVICES, Layer};
use crate::configuration::file::field;
use crate::import::draft::{Draft, Entry, Listed, Remarks, number, one_or_many, quoted};

/// The routers of the boot network, the name servers, and the first search domain.
pub(super) type Options = [Vec<String>; 3];
/// The names of these options in a subnet, and as DHCP options of a machine.
const OPTIONS: [(&str, &str); 3] = [
    ("routers", "options.routers"),
    ("dns", "options.domain-name-servers"),
    ("domain", "options.domain-name"),
];
/// Stands for a NIC that the operator has to name.
const UNKNOWN_NIC: &str = "pci:ADDRESS";
/// The largest MTU of InfiniBand in datagram mode (the kernel's Documentation/infiniband/ipoib.rst).
const DATAGRAM_MTU: u32 = 4092;

/// The devices of one machine.
struct Devices<'a> {
    all: &'a [Device],
    /// The one with the machine's address.
    boot: &'a Device,
    /// The NIC over which the machine boots: that device, or one below it.
    nic: &'a Device,
    subnet: Ipv4Net,
}

fn ports<'a>(all: &'a [Device], bond: &'a Device) -> impl Iterator<Item = &'a Device> {
    all.iter().filter(|port| bond.kind == "bond" && [&bond.name, &bond.network].contains(&&port.master))
}

fn parent<'a>(all: &'a [Device], device: &Device) -> Option<&'a Device> {
    let (parent, _) = device.vlan()?;
    all.iter().find(|other| other.name == parent)
}

/// Returns the NIC below a device: the port that has a bond's MAC address, or else the first with any.
fn nic_below<'a>(all: &'a [Device], device: &'a Device) -> &'a Device {
    let lower = parent(all, device).unwrap_or(device);
    let nics = ports(all, lower).chain([lower]).filter(|port| port.nic().is_some());
    nics.min_by_key(|port| (port.kind == "bond", port.nic() != lower.nic())).unwrap_or(device)
}

impl Devices<'_> {
    /// Returns how `ports` and `on` refer to a device: by a bond's name, `boot` or a MAC address.
    /// `None` if one of its NICs has no MAC address.
    fn port(&self, device: &Device) -> Option<String> {
        if device.kind == "bond" {
            let mut ports = ports(self.all, device).peekable();
            let is_whole = ports.peek().is_some()
                && ports.all(|member| member.kind != "bond" && self.port(member).is_some());
            is_whole.then(|| device.name.clone())
        } else if device.network == self.nic.network {
            Some("boot".into())
        } else {
            device.nic()
        }
    }

    /// Returns the TOML fields that define a device as a bond, a VLAN or a NIC. The bool says that all its NICs are identified.
    fn kind(&self, device: &Device) -> (Vec<String>, bool) {
        let named = |device: &Device| match self.port(device) {
            Some(port) => port,
            None if device.kind == "bond" => device.name.clone(),
            None => UNKNOWN_NIC.to_owned(),
        };
        let (mut fields, lowest) = if device.kind == "bond" {
            let mode = match device.mode.as_str() {
                // Warewulf 4.5 has no other mode.
                "" if ports(self.all, device).any(|port| port.kind == BOND_PORT) => "802.3ad",
                "" => "balance-rr",
                mode => mode,
            };
            let ports: Vec<String> = ports(self.all, device).map(named).collect();
            let mut fields =
                vec![format!("ports = {}", one_or_many(&ports)), format!("bond = {}", quoted(mode))];
            if matches!(mode, "802.3ad" | "balance-xor" | "balance-tlb" | "balance-alb") {
                let policy =
                    if device.hash_policy.is_empty() { "layer2+3" } else { device.hash_policy.as_str() };
                fields.push(format!("hash-policy = {}", quoted(policy)));
            }
            (fields, device)
        } else if let Some((_, id)) = device.vlan() {
            // The VLAN's own `hwaddr` is that of its NIC.
            let parent =
                parent(self.all, device).filter(|lower| lower.kind == "bond" || self.port(lower).is_some());
            let parent = parent.unwrap_or(device);
            // The kernel names a partition by its key in hexadecimal.
            let id = match u16::from_str_radix(id, 16) {
                Ok(key) if device.is_infiniband() => format!("pkey = {key:#x}"),
                _ => format!("vlan = {}", number(id)),
            };
            (vec![format!("on = {}", quoted(&named(parent))), id], parent)
        } else {
            (vec![format!("ports = {}", quoted(&named(device)))], device)
        };
        if device.is_infiniband() && device.mtu.parse::<u32>().is_ok_and(|mtu| mtu > DATAGRAM_MTU) {
            fields.push("mode = \"connected\"".into());
        }
        (fields, self.port(lowest).is_some())
    }

    /// Returns the entry of `network` for a device, if it needs one. `prefix` is the default prefix length.
    fn entry(
        &self,
        device: &Device,
        prefix: Option<u8>,
        owner: &str,
        remarks: &mut Remarks,
    ) -> Option<Entry> {
        let is_boot = device.network == self.boot.network;
        let line = device.line;
        let mut note = |what: &str, why: &str| {
            remarks.note(line, &format!("{DEVICES}.{}{what}", device.network), owner, why);
        };
        if device.is_off && !is_boot {
            note("", "it is not started at boot");
            return None;
        }
        if !device.master.is_empty() {
            note(".tags.master", &format!("the machine has no bond `{}`", device.master));
        }
        let mut addresses = Vec::new();
        let mut fields = Vec::new();
        if is_boot && device.vlan().is_some() && !device.address.is_empty() {
            // The fabric address moves to the interface that lists it.
            let routed = device.prefix.filter(|_| device.is_outside(self.subnet));
            addresses.push(format!("{}/{}", device.address, routed.unwrap_or(self.subnet.prefix_len())));
        } else if !is_boot && !device.address.is_empty() {
            match device.prefix.or(prefix).filter(|_| !device.has_bad_netmask) {
                Some(prefix) => addresses.push(format!("{}/{prefix}", device.address)),
                None => note(".ipaddr", "it has no valid netmask"),
            }
        }
        if !is_boot && !device.gateway.is_empty() {
            note(".gateway", "to send all traffic there, set `routes.default` of this interface");
        }
        addresses.extend(Some(device.ipv6.clone()).filter(|address| !address.is_empty()));
        if !addresses.is_empty() {
            fields.push(format!("address = {}", one_or_many(&addresses)));
        }
        // Warewulf lists each address in /etc/hosts, under the names of its device and of its network.
        let suffix = format!("-{}", device.name.replace(|c: char| !c.is_ascii_alphanumeric(), "-"));
        if !is_boot && !addresses.is_empty() && is_host_name(&format!("n{suffix}")) {
            fields.push(format!("name-suffix = {}", quoted(&suffix)));
            if device.network != device.name {
                note(
                    " (host name)",
                    &format!("its only name in /etc/hosts ends in `{suffix}`: add others to [hosts]"),
                );
            }
        }
        if !device.mtu.is_empty() {
            fields.push(format!("mtu = {}", number(&device.mtu)));
        }
        fields.extend(
            device.routes.iter().map(|(to, via)| format!("{} = {}", field("routes", to), quoted(via))),
        );
        if fields.is_empty() && device.kind != "bond" && device.vlan().is_none() {
            if !is_boot {
                note("", "it has no address, so it is left to the image");
            }
            return None;
        }
        let (kind, has_nics) = self.kind(device);
        let fields = [kind, fields].concat().join(", ");
        let name = if device.name == "default" { "fabric" } else { device.name.as_str() };
        let entry = Entry::new(&field("network", name), format!("{{ {fields} }}"), line);
        if !has_nics {
            let why = match (device.kind.as_str(), device.is_infiniband()) {
                ("bond", _) => "it has no ports, or one without `hwaddr`",
                (_, true) => "its InfiniBand port has no `hwaddr` of 8 or 20 bytes",
                _ => "its NIC has no `hwaddr`",
            };
            note(
                "",
                &format!("{why}: add the PCI address from `bootfabric hardware`. It is written as a comment"),
            );
            return Some(entry.commented());
        }
        Some(entry)
    }
}

/// Adds the devices in the `merged` layers of a machine to `listed`. Up to 4.5, the default netmask has 24 bits.
pub(super) fn convert(
    merged: &Layer,
    subnet: Ipv4Net,
    is_old: bool,
    listed: &mut Listed,
    remarks: &mut Remarks,
) -> Options {
    let mut layer = merged.clone();
    let primary = layer.take(&["primary network"]).map(|(name, _)| name);
    layer.fields.retain(|path, _| path.first().is_some_and(|key| key == DEVICES));
    let all: Vec<Device> = layer.keys(&[DEVICES]).iter().map(|name| Device::take(&mut layer, name)).collect();
    layer.report(&listed.name, remarks);
    let rank = |device: &&Device| {
        let is_inside = device.address.parse::<Ipv4Addr>().is_ok_and(|address| subnet.contains(&address));
        let is_primary = (primary.as_ref() == Some(&device.network), device.is_primary);
        let has = (!device.address.is_empty(), device.master.is_empty(), !device.mac.is_empty());
        std::cmp::Reverse((is_inside, !device.is_infiniband(), is_primary, has))
    };
    let Some(boot) = all.iter().min_by_key(rank) else { return Options::default() };
    let nic = nic_below(&all, boot);
    listed.macs.extend(nic.nic());
    listed.address = boot.address.clone();
    report(&all, nic, &listed.name, remarks);
    if !boot.is_outside(subnet) && boot.prefix.is_some_and(|prefix| prefix != subnet.prefix_len()) {
        let why = format!("the machines get that of the fabric's subnet, {subnet}");
        remarks.note(boot.line, &format!("{DEVICES}.{}.netmask", boot.network), &listed.name, &why);
    }
    let devices = Devices { all: &all, boot, nic, subnet };
    for device in &all {
        let Device { network, line, address, ipv6, gateway, mtu, routes, .. } = device;
        let Some(bond) = all.iter().find(|bond| ports(&all, bond).any(|port| port.network == *network))
        else {
            listed.entries.extend(devices.entry(device, is_old.then_some(24), &listed.name, remarks));
            continue;
        };
        let has_addresses = [address, ipv6, gateway].iter().any(|text| !text.is_empty());
        if has_addresses || !routes.is_empty() || !mtu.is_empty() && *mtu != bond.mtu {
            let why = "a port has the addresses, routes and MTU of its bond, and loses its own";
            remarks.note(*line, &format!("{DEVICES}.{network}"), &listed.name, why);
        }
    }
    // Warewulf's resolv.conf has the tags of all devices.
    let of_all = |of: fn(&Device) -> &Vec<String>| {
        let mut seen = HashSet::new();
        [boot]
            .into_iter()
            .chain(&all)
            .flat_map(of)
            .filter(|value| seen.insert(*value))
            .cloned()
            .collect::<Vec<_>>()
    };
    let mut domains = of_all(|device| &device.domains);
    for domain in domains.split_off(domains.len().min(1)) {
        let why = format!("a subnet has one search domain, so `{domain}` is not searched");
        remarks.note(boot.line, "tags.DNSSEARCH", &listed.name, &why);
    }
    let routers = Some(boot.gateway.clone()).into_iter().filter(|gateway| !gateway.is_empty()).collect();
    [routers, of_all(|device| &device.dns), domains]
}

/// Reports the netmasks and MAC addresses of `all` devices that cannot be carried over. The machine boots over `nic`.
fn report(all: &[Device], nic: &Device, owner: &str, remarks: &mut Remarks) {
    for device in all {
        let line = device.line;
        let field = |name: &str| format!("{DEVICES}.{}.{name}", device.network);
        if device.has_bad_netmask {
            remarks.error(line, &field("netmask"), owner, "it is not a netmask, like 255.255.252.0");
        }
        let is_nic = device.network == nic.network;
        if is_nic && !device.mac.is_empty() && device.nic().is_none() {
            remarks.note(line, &field("hwaddr"), owner, "it is only a part of an InfiniBand address");
        }
        let is_virtual = device.kind == "bond" || device.vlan().is_some();
        if is_virtual && !is_nic && device.nic().is_some() && device.nic() != nic_below(all, device).nic() {
            remarks.note(line, &field("hwaddr"), owner, "a bond or VLAN has the address of its NIC");
        }
    }
}

/// Writes each option into the subnet if all machines agree on it, and else into the machines that have it.
pub(super) fn share_options(machines: &mut [(Listed, Options)], draft: &mut Draft) {
    for (index, (shared, own)) in OPTIONS.into_iter().enumerate() {
        let Some((line, first)) =
            machines.first().map(|(listed, options)| (listed.line, options[index].clone()))
        else {
            return;
        };
        if !first.is_empty() && machines.iter().all(|(_, options)| options[index] == first) {
            draft.subnet.push(Entry::new(shared, one_or_many(&first), line));
            continue;
        }
        for (listed, options) in machines.iter_mut().filter(|(_, options)| !options[index].is_empty()) {
            listed.entries.push(Entry::new(own, one_or_many(&options[index]), listed.line));
            if shared != "routers" {
                let why = format!(
                    "the machines differ, so only DHCP sends it: set `{shared}` in [subnet] for resolv.conf"
                );
                draft.remarks.note(listed.line, shared, &listed.name, &why);
            }
        }
    }
}
