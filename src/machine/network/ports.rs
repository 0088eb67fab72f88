//! Finds NICs by PCI address or MAC address.

use std::fs;
use std::path::Path;

use config::configuration::progress::retrying;
use config::network::observed::Observed;

/// A NIC.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Port {
    /// The NIC's name: `eth1`.
    pub(crate) name: String,
    /// The NIC's parent devices, by kernel name: `0000:3b:00.1`.
    places: Vec<String>,
    /// The NIC's permanent MAC address, even while it is in a bond.
    mac: String,
}

/// The type of an InfiniBand interface (linux/if_arp.h).
const INFINIBAND: &str = "32\n";
/// Length of the text of a GUID: 8 bytes with colons between them.
const GUID: usize = 23;

/// Returns the part of a MAC address that identifies a NIC. Of an InfiniBand address that is the GUID, its last 8
/// bytes: the others change with the mode and the subnet.
fn identity(address: &str) -> &str {
    address.get(address.len().saturating_sub(GUID)..).unwrap_or(address)
}

/// Whether an interface is one of IP over InfiniBand.
pub(super) fn is_infiniband(name: &str) -> bool {
    fs::read_to_string(format!("/sys/class/net/{name}/type")).is_ok_and(|kind| kind == INFINIBAND)
}

/// Lists the NICs among the `observed` interfaces.
pub(super) fn among(observed: &Observed) -> Vec<Port> {
    let paths = observed.interfaces.iter().map(|seen| Path::new("/sys/class/net").join(&seen.name));
    let mut ports: Vec<Port> = paths.filter_map(|path| read(&path)).collect();
    ports.sort_by(|a, b| a.name.cmp(&b.name));
    ports
}

/// Whether this `phys_port_name` is that of a representor, like `pf0vf1` or `c1pf0sf2`.
///
/// A representor stands for a function of its NIC, and has the NIC's PCI address (the kernel's `networking/representors.rst`).
fn is_representor(name: &str) -> bool {
    name.trim_start_matches(|c: char| c == 'c' || c.is_ascii_digit()).starts_with("pf")
}

fn read(path: &Path) -> Option<Port> {
    let device = path.join("device").canonicalize().ok()?;
    let places = device.iter().map(|part| part.to_string_lossy().into_owned()).collect();
    let text = |name: &str| fs::read_to_string(path.join(name)).ok();
    // The partitions of an InfiniBand port have its device and its GUID.
    if text("type").as_deref() == Some(INFINIBAND) && text("iflink") != text("ifindex") {
        return None;
    }
    if text("phys_port_name").is_some_and(|name| is_representor(&name)) {
        return None;
    }
    // A bond gives its ports its own address.
    let mac = text("bonding_slave/perm_hwaddr").or_else(|| text("address"))?;
    Some(Port { name: path.file_name()?.to_str()?.to_owned(), places, mac: mac.trim().to_lowercase() })
}

/// Returns the name of the NIC that `wanted` describes: `pci:0000:3b:00.1` or a MAC address.
pub fn find(ports: &[Port], wanted: &str) -> Result<String, String> {
    let wanted = wanted.to_lowercase();
    let mac = wanted.replace('-', ":");
    let found: Vec<&Port> = match wanted.strip_prefix("pci:") {
        Some(place) => ports.iter().filter(|port| port.places.iter().any(|part| part == place)).collect(),
        None => ports.iter().filter(|port| identity(&port.mac) == identity(&mac)).collect(),
    };
    match found.as_slice() {
        [port] => Ok(port.name.clone()),
        [] => {
            let known = ports.iter().map(|port| {
                let place = port.places.iter().rfind(|part| part.matches(':').count() == 2);
                format!(
                    "{} ({})",
                    port.mac,
                    place.map_or("no PCI NIC".into(), |place| format!("pci:{place}"))
                )
            });
            let known = known.collect::<Vec<_>>().join(", ");
            // The NIC's driver may still be loading.
            Err(retrying(format!("this machine has no NIC {wanted}; it has {known}")))
        }
        several => {
            let names = several.iter().map(|port| port.mac.as_str()).collect::<Vec<_>>().join(", ");
            Err(format!("{wanted} has several ports: select one by its MAC address ({names})"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_representor_is_no_card() {
        let names = ["pf0vf0\n", "c1pf0sf2\n", "pf1\n", "p0\n", "p1s2\n", ""];
        assert_eq!(names.map(is_representor), [true, true, true, false, false, false]);
    }

    #[test]
    fn a_card_is_found_by_place_and_by_address() {
        let port = |name: &str, place: &str, mac: &str| Port {
            name: name.into(),
            places: vec!["devices".into(), place.into(), "virtio1".into()],
            mac: mac.into(),
        };
        let ports = [
            port("eth0", "0000:00:02.0", "52:54:00:00:00:01"),
            port("eth1", "0000:00:03.0", "52:54:00:00:00:02"),
            port("eth2", "0000:00:03.0", "52:54:00:00:00:03"),
        ];
        assert_eq!(find(&ports, "pci:0000:00:02.0").unwrap(), "eth0");
        assert_eq!(
            find(&ports, "pci:0000:00:02.0".to_uppercase().replace("PCI", "pci").as_str()).unwrap(),
            "eth0"
        );
        assert_eq!(find(&ports, "52-54-00-00-00-03").unwrap(), "eth2");
        assert!(find(&ports, "pci:0000:00:03.0").unwrap_err().contains("several ports"));
        let unknown = find(&ports, "pci:0000:00:04.0").unwrap_err();
        assert!(unknown.starts_with("retrying: "), "{unknown}");
        assert!(unknown.contains("52:54:00:00:00:01 (pci:0000:00:02.0)"), "{unknown}");

        let guid = "0c:42:a1:03:00:11:22:33";
        let ports = [port("ib0", "0000:00:05.0", &format!("80:00:02:08:fe:80:00:00:00:00:00:00:{guid}"))];
        assert_eq!(find(&ports, guid).unwrap(), "ib0");
        assert_eq!(find(&ports, &format!("00:00:10:49:fe:80:00:00:00:00:00:00:{guid}")).unwrap(), "ib0");
        assert!(find(&ports, "a1:03:00:11:22:33").is_err());
    }
}
