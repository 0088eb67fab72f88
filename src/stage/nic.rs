//! Finds the network interfaces and chooses the one to boot over.

use std::fs;
use std::path::Path;

use ipnet::Ipv4Net;
use linux::mac::Mac;
use machine::network::netlink::LinkIndex;

/// ARPHRD_ETHER (linux/if_arp.h).
const ETHERNET: &str = "1";

/// The search for the right card, on a machine with several whose firmware names none.
#[derive(Default)]
pub(crate) struct CardSearch {
    /// The kernel line without the card and its lease; `None` if there is nothing to search.
    pub(crate) line: Option<String>,
    /// A network once for each time that the agent has found no node there.
    pub(crate) failed: Vec<Ipv4Net>,
}

/// A physical Ethernet interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Nic {
    /// Its name: `eth0`.
    pub(crate) name: String,
    /// Its index: the kernel counts interfaces in the order in which it finds them.
    pub(crate) index: LinkIndex,
    /// Its hardware address.
    pub(crate) mac: Mac,
    /// Whether it has a link. Always false while the interface is down.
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
        // Reading it fails (EINVAL) while the interface is down.
        carrier: field("carrier").is_some_and(|carrier| carrier == "1"),
    })
}

/// Chooses the interface to boot over: the first one that has a link and, if given, the hardware address `wanted`.
pub(crate) fn choose(nics: &[Nic], wanted: Option<Mac>) -> Option<&Nic> {
    candidates(nics, wanted).find(|nic| nic.carrier)
}

/// Returns the interfaces that [`choose`] picks from.
pub(crate) fn candidates(nics: &[Nic], wanted: Option<Mac>) -> impl Iterator<Item = &Nic> {
    nics.iter().filter(move |nic| wanted.is_none_or(|mac| mac == nic.mac))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nic(index: u32, carrier: bool) -> Nic {
        Nic {
            name: format!("eth{index}"),
            index: LinkIndex(index),
            mac: format!("52:54:00:00:00:{index:02x}").parse().unwrap(),
            carrier,
        }
    }

    #[test]
    fn the_wanted_interface_is_chosen_else_the_first_with_a_link() {
        let nics = [nic(2, false), nic(3, true), nic(4, true)];
        assert_eq!(choose(&nics, None), Some(&nics[1]));
        assert_eq!(choose(&nics, Some(nics[2].mac)), Some(&nics[2]));
        // The firmware loaded us over the wanted one: another interface's link does not count.
        assert_eq!(choose(&nics, Some(nics[0].mac)), None);
        assert_eq!(choose(&[], None), None);
        assert_eq!(candidates(&nics, None).count(), 3);
    }
}
