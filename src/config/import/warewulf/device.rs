//! Reads one network device of a Warewulf node, as Warewulf's overlays for NetworkManager and udev do.

use std::net::Ipv4Addr;

use ipnet::{Ipv4Net, ipv4_mask_to_prefix};
use linux::mac::Mac;

use super::{DEVICES, Layer, words};

/// The types that can be carried over. Most devices have none.
const KINDS: [&str; 6] = ["", "ethernet", "infiniband", "vlan", "bond", BOND_PORT];
/// The type of a bond's ports in Warewulf 4.5.
pub(super) const BOND_PORT: &str = "bond-slave";
/// The modes of a bond, by their numbers (the kernel's Documentation/networking/bonding.rst).
const MODES: [&str; 7] =
    ["balance-rr", "active-backup", "balance-xor", "broadcast", "802.3ad", "balance-tlb", "balance-alb"];

/// A network device. Texts that it lacks are empty.
#[derive(Debug, Default)]
pub(super) struct Device {
    /// The device's key in the file.
    pub(super) network: String,
    /// The device's name on the machine.
    pub(super) name: String,
    pub(super) line: usize,
    pub(super) kind: String,
    pub(super) mac: String,
    pub(super) address: String,
    pub(super) prefix: Option<u8>,
    pub(super) has_bad_netmask: bool,
    /// The IPv6 address with its prefix length.
    pub(super) ipv6: String,
    pub(super) gateway: String,
    pub(super) mtu: String,
    pub(super) is_primary: bool,
    pub(super) is_off: bool,
    /// The bond that it is a port of.
    pub(super) master: String,
    pub(super) mode: String,
    pub(super) hash_policy: String,
    pub(super) parent: String,
    pub(super) vlan: String,
    pub(super) dns: Vec<String>,
    /// The device's search domains.
    pub(super) domains: Vec<String>,
    /// Destinations and their routers.
    pub(super) routes: Vec<(String, String)>,
}

impl Device {
    /// Whether the device has an IPv4 address outside `subnet`.
    pub(super) fn is_outside(&self, subnet: Ipv4Net) -> bool {
        self.address.parse::<Ipv4Addr>().is_ok_and(|address| !subnet.contains(&address))
    }

    /// Takes the fields that can be carried over from `layer`.
    pub(super) fn take(layer: &mut Layer, network: &str) -> Self {
        let tags = layer.keys(&[DEVICES, network, "tags"]);
        let mut line = layer.line;
        let has_prefix6 = layer.get(&[DEVICES, network, "prefixlen6"]).is_some();
        let kind = layer.get(&[DEVICES, network, "type"]).map(|field| field.texts.join(" ").to_lowercase());
        let kind = kind.unwrap_or_default();
        let mut take = |path: &[&str]| {
            let (text, at) = layer.take(&[&[DEVICES, network][..], path].concat()).unwrap_or_default();
            line = if path == ["ipaddr"] { at.max(line) } else { line };
            text
        };
        let is = |text: String, words: [&str; 3]| words.contains(&text.to_lowercase().as_str());
        let plain = take(&["ipaddr"]);
        let cidr = take(&["ipcidr"]);
        let mask = take(&["netmask"]);
        let written = if plain.is_empty() { &cidr } else { &plain };
        let address = written.split('/').next().unwrap_or_default().to_owned();
        let prefix = [&plain, &cidr].into_iter().find_map(|text| text.split_once('/')?.1.parse::<u8>().ok());
        let of_mask = mask.parse::<Ipv4Addr>().ok().and_then(|mask| ipv4_mask_to_prefix(mask).ok());
        if KINDS.contains(&kind.as_str()) {
            take(&["type"]);
        }
        let [mode, hash_policy] = ["mode", "xmit_hash_policy"]
            .map(|tag| if kind == "bond" { take(&["tags", tag]) } else { String::new() });
        let master = match take(&["tags", "master"]) {
            // Warewulf 4.5 calls the ports of `bond0` like `bond0_member_1`.
            tag if tag.is_empty() && kind == BOND_PORT => {
                network.split('_').next().unwrap_or(network).to_owned()
            }
            tag => tag,
        };
        let ipv6 =
            if has_prefix6 { [take(&["ip6addr"]), take(&["ipaddr6"])].concat() } else { String::new() };
        let numbered = |prefix: &'static str| {
            let is_numbered = move |tag: &&String| {
                tag.strip_prefix(prefix).is_some_and(|rest| rest.bytes().all(|byte| byte.is_ascii_digit()))
            };
            tags.iter().filter(is_numbered)
        };
        let route = |text: String| {
            let (to, via) = text.split_once(',').unwrap_or((&text, ""));
            (to.trim().to_owned(), via.trim().to_owned())
        };
        let device = Self {
            network: network.to_owned(),
            name: Some(take(&["device"]))
                .filter(|name| !name.is_empty())
                .unwrap_or_else(|| network.to_owned()),
            line: 0,
            kind,
            mac: take(&["hwaddr"]),
            address,
            prefix: of_mask.or(prefix),
            has_bad_netmask: of_mask.is_none() && !mask.is_empty(),
            ipv6: if ipv6.is_empty() { ipv6 } else { format!("{ipv6}/{}", take(&["prefixlen6"])) },
            gateway: take(&["gateway"]),
            mtu: take(&["mtu"]),
            is_primary: [take(&["primary"]), take(&["default"])]
                .into_iter()
                .any(|value| is(value, ["true", "yes", "1"])),
            is_off: is(take(&["onboot"]), ["false", "no", "0"]),
            master,
            mode: mode
                .parse::<usize>()
                .ok()
                .and_then(|at| MODES.get(at))
                .map_or(mode, |name| (*name).to_owned()),
            hash_policy,
            parent: take(&["tags", "parent_device"]),
            vlan: take(&["tags", "vlan_id"]),
            dns: numbered("DNS").map(|tag| take(&["tags", tag])).collect(),
            domains: words(&take(&["tags", "DNSSEARCH"])),
            routes: numbered("route").map(|tag| route(take(&["tags", tag]))).collect(),
        };
        Self { line, ..device }
    }

    /// Whether the device is an InfiniBand port or partition. OpenHPC's recipes give these a name like `ib0`, and no type.
    pub(super) fn is_infiniband(&self) -> bool {
        let rest = self.name.strip_prefix("ib").map(|rest| rest.trim_start_matches(['o', 'p', 'P', 's']));
        let has_name = rest.is_some_and(|rest| rest.starts_with(char::is_numeric));
        self.kind == "infiniband" || has_name && matches!(self.kind.as_str(), "" | BOND_PORT)
    }

    /// Returns its MAC address in the spelling of the configuration, if that names a NIC.
    ///
    /// For InfiniBand, Warewulf also takes the last 6 bytes of an address. They lack a part of the port's GUID.
    pub(super) fn nic(&self) -> Option<String> {
        match self.mac.parse::<Mac>() {
            Ok(mac) => (!self.is_infiniband()).then(|| mac.to_string()),
            Err(_) => Some(self.mac.to_lowercase()).filter(|mac| !mac.is_empty()),
        }
    }

    /// Returns the name of its parent and its id if it is a VLAN or a partition. Both may be in its own name: `eno1.100`.
    pub(super) fn vlan(&self) -> Option<(&str, &str)> {
        let (parent, id) = self.name.rsplit_once('.').unwrap_or_default();
        let parent = if self.parent.is_empty() { parent } else { self.parent.as_str() };
        let id = if self.vlan.is_empty() { id } else { self.vlan.as_str() };
        (self.kind == "vlan" || !id.is_empty()).then_some((parent, id))
    }
}
