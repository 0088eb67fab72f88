//! The network ports of this machine, without bonds, VLANs and other virtual interfaces.

use std::path::Path;

use linux::mac::Mac;
use nix::libc::ARPHRD_ETHER;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::LinkAddr;

use super::{Port, entries, file_name, text};
use crate::disk::device::addresses;

/// Lists the ports of Ethernet NICs. If there is no NIC, as in a container, lists the boot interface `boot` instead.
pub(super) fn ethernet(boot: &str) -> Vec<(LinkAddr, Port)> {
    let mut cards = Vec::new();
    let mut stand_in = Vec::new();
    for interface in linux::interface::addresses().into_iter().flatten() {
        let link = interface.address.and_then(|address| address.as_link_addr().copied());
        let Some(link) = link.filter(|link| link.hatype() == ARPHRD_ETHER) else { continue };
        let state = if interface.flags.contains(InterfaceFlags::IFF_RUNNING) {
            "up"
        } else if interface.flags.contains(InterfaceFlags::IFF_UP) {
            "no link"
        } else {
            "off"
        };
        let sys = Path::new("/sys/class/net").join(&interface.interface_name);
        let mac = link.addr().map_or_default(|mac| Mac(mac).to_string());
        let mut port = Port { name: interface.interface_name, mac, state: state.into(), ..Port::default() };
        // Compare the MAC address, because `/sys` shows the network namespace in which it was mounted, which may be another.
        if text(&sys, "address") == port.mac && sys.join("device").exists() {
            if sys.join("device/physfn").exists() {
                continue;
            }
            let own = text(&sys, "bonding_slave/perm_hwaddr");
            if !own.is_empty() {
                port.mac = own;
            }
            port.card = addresses(&sys).pop().unwrap_or_default();
            port.speed = text(&sys, "speed").parse().ok().filter(|speed| *speed > 0 && state == "up");
            cards.push((link, port));
        } else if port.name == boot {
            stand_in.push((link, port));
        }
    }
    cards.sort_by(|(_, a), (_, b)| (&a.card, &a.name).cmp(&(&b.card, &b.name)));
    if cards.is_empty() { stand_in } else { cards }
}

/// Lists the InfiniBand ports of the adapters in `directory`.
pub(super) fn infiniband(directory: &Path) -> Vec<Port> {
    let mut ports = Vec::new();
    for adapter in entries(directory).iter().filter(|adapter| !adapter.join("device/physfn").exists()) {
        for port in entries(&adapter.join("ports")) {
            if text(&port, "link_layer") != "InfiniBand" {
                continue;
            }
            let is_up = text(&port, "phys_state").ends_with("LinkUp");
            // `100 Gb/sec (4X EDR)`
            let gbit = text(&port, "rate").split([' ', '.']).next().and_then(|rate| rate.parse::<u32>().ok());
            ports.push(Port {
                name: format!("{}/{}", file_name(adapter), file_name(&port)),
                card: addresses(adapter).pop().unwrap_or_default(),
                state: if is_up { "up" } else { "no link" }.to_owned(),
                speed: gbit.filter(|_| is_up).map(|gbit| gbit.saturating_mul(1000)),
                ..Port::default()
            });
        }
    }
    ports
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hardware::tests::tree;

    #[test]
    fn an_infiniband_port_has_a_speed_only_with_a_link() {
        let sys = tree(&[
            ("0000:5e:00.0/mlx5_0/ports/1/link_layer", "InfiniBand"),
            ("0000:5e:00.0/mlx5_0/ports/1/phys_state", "5: LinkUp"),
            ("0000:5e:00.0/mlx5_0/ports/1/rate", "200 Gb/sec (4X HDR)"),
            ("0000:5e:00.0/mlx5_0/ports/2/link_layer", "InfiniBand"),
            ("0000:5e:00.0/mlx5_0/ports/2/phys_state", "2: Polling"),
            ("0000:5e:00.0/mlx5_0/ports/2/rate", "10 Gb/sec (4X SDR)"),
            ("0000:5e:00.0/mlx5_1/ports/1/link_layer", "Ethernet"),
        ]);
        let ports = infiniband(&sys.path().join("0000:5e:00.0"));
        let shown: Vec<_> = ports.iter().map(|port| (&*port.name, &*port.card, port.speed)).collect();
        assert_eq!(shown, [("mlx5_0/1", "0000:5e:00.0", Some(200_000)), ("mlx5_0/2", "0000:5e:00.0", None)]);
    }
}
