//! Finds the network interfaces and chooses the one to boot over.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ipnet::Ipv4Net;
use linux::mac::Mac;
use machine::network::netlink::LinkIndex;

/// ARPHRD_ETHER (linux/if_arp.h).
const ETHERNET: &str = "1";

/// The search for the right NIC, on a machine with several whose firmware names none.
#[derive(Default)]
pub(crate) struct NicSearch {
    /// The kernel command line without the NIC and its lease; `None` if there is nothing to search.
    pub(crate) line: Option<String>,
    /// The networks in which the agent has found no node, once per failed attempt.
    pub(crate) failed: Vec<Ipv4Net>,
}

/// The NICs that temporarily get the MAC address with which the firmware booted, because no NIC has it as its own.
#[derive(Default)]
pub(crate) struct StandIns {
    /// Since when no NIC has that address.
    pub(crate) missing_since: Option<Duration>,
    /// The NICs, with their original MAC addresses.
    pub(crate) nics: Vec<Nic>,
}

impl StandIns {
    /// Returns `nics` with their original MAC addresses.
    pub(crate) fn with_own_addresses(&self, mut nics: Vec<Nic>) -> Vec<Nic> {
        for nic in &mut nics {
            if let Some(own) = self.nics.iter().find(|own| own.index == nic.index) {
                nic.mac = own.mac;
            }
        }
        nics
    }
}

/// A physical Ethernet interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Nic {
    /// The interface's name: `eth0`.
    pub(crate) name: String,
    /// The interface's index: the kernel counts interfaces in the order in which it finds them.
    pub(crate) index: LinkIndex,
    /// The interface's MAC address.
    pub(crate) mac: Mac,
    /// Whether the interface has a link. Always false while it is down.
    pub(crate) carrier: bool,
}

/// Lists all physical wired Ethernet interfaces in the kernel's order.
/// No machine boots over `lo`, tunnels, bridges or Wi-Fi.
pub(crate) fn nics() -> Vec<Nic> {
    let entries = fs::read_dir("/sys/class/net").into_iter().flatten().flatten();
    let mut nics: Vec<Nic> = entries.filter_map(|entry| read(&entry.path())).collect();
    nics.sort_by_key(|nic| nic.index);
    nics
}

fn read(path: &Path) -> Option<Nic> {
    let field = |name: &str| fs::read_to_string(path.join(name)).map(|text| text.trim().to_owned()).ok();
    let wired =
        path.join("device").exists() && !path.join("wireless").exists() && !path.join("phy80211").exists();
    if !wired || field("type")? != ETHERNET {
        return None;
    }
    Some(Nic {
        name: path.file_name()?.to_str()?.to_owned(),
        index: LinkIndex(field("ifindex")?.parse().ok()?),
        mac: field("address")?.parse().ok().filter(|mac: &Mac| mac.is_unicast())?,
        // Reading `carrier` fails (EINVAL) while the interface is down.
        carrier: field("carrier").is_some_and(|carrier| carrier == "1"),
    })
}

fn directory(nic: &Nic) -> PathBuf {
    Path::new("/sys/class/net").join(&nic.name)
}

/// Returns the kernel's name for the NIC of `nic`: `0000:3b:00.0`.
pub(crate) fn device(nic: &Nic) -> Option<String> {
    Some(fs::read_link(directory(nic).join("device")).ok()?.file_name()?.to_str()?.to_owned())
}

/// Returns the driver of `nic`, and the ids of a NIC on PCI or USB: `igb 8086:1521`.
pub(crate) fn hardware(nic: &Nic) -> String {
    let uevent = fs::read_to_string(directory(nic).join("device/uevent")).unwrap_or_default();
    let value = |key: &str| uevent.lines().find_map(|line| line.strip_prefix(key));
    let id = value("PCI_ID=").or_else(|| value("PRODUCT=")).map(|id| format!(" {}", id.to_lowercase()));
    format!("{}{}", value("DRIVER=").unwrap_or("no driver"), id.unwrap_or_default())
}

/// Returns the state of the link in a word or two.
pub(crate) fn link_state(nic: &Nic) -> &'static str {
    match fs::read_to_string(directory(nic).join("carrier")) {
        Ok(_) if nic.carrier => "link",
        Ok(_) => "no link",
        Err(_) => "off",
    }
}

/// Returns the interfaces that the machine may boot over: all, or those with the MAC address `wanted`.
pub(crate) fn candidates(nics: &[Nic], wanted: Option<Mac>) -> impl Iterator<Item = &Nic> {
    nics.iter().filter(move |nic| wanted.is_none_or(|mac| mac == nic.mac))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn nic(index: u32, carrier: bool) -> Nic {
        Nic {
            name: format!("eth{index}"),
            index: LinkIndex(index),
            mac: format!("52:54:00:00:00:{index:02x}").parse().unwrap(),
            carrier,
        }
    }

    #[test]
    fn the_wanted_interface_is_the_only_candidate() {
        let nics = [nic(2, false), nic(3, true), nic(4, true)];
        assert!(candidates(&nics, None).eq(&nics));
        // The firmware loaded us over the wanted one: another interface's link does not count.
        assert!(candidates(&nics, Some(nics[0].mac)).eq(&nics[..1]));
    }

    #[test]
    fn a_stand_in_is_told_from_the_card_that_owns_the_address() {
        let late = nic(3, false);
        let stand_ins = StandIns { missing_since: None, nics: vec![nic(2, false)] };
        let present = vec![Nic { mac: late.mac, ..nic(2, true) }, late.clone()];
        assert_eq!(stand_ins.with_own_addresses(present), [nic(2, true), late]);
    }
}
