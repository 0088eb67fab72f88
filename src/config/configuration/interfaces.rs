//! The interfaces of the configuration, and the addresses that machines derive for them.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use super::layer::Interface;

/// The interfaces of the configuration by name.
pub type Interfaces = BTreeMap<String, Interface>;

/// Whether an entry is complete. Partial entries only apply to machines where another layer completes them.
pub(crate) fn is_complete(interface: &Interface) -> bool {
    interface.ports.is_some()
        || interface.on.is_some()
        || interface.vlan.is_some()
        || interface.pkey.is_some()
}

/// Whether `address` stands for a network. Both addresses of a /31 belong to hosts (RFC 3021).
pub(crate) fn is_network(address: IpNet) -> bool {
    address.addr() == address.network() && address.prefix_len() + 1 < address.max_prefix_len()
}

/// Returns a machine's address on an interface that is configured with `address`.
///
/// `fabric` is the machine's address on the boot network. A network address is combined with the host part of `fabric`:
/// 10.80.0.0/22 and 10.77.1.5/22 give 10.80.1.5/22. Any other `address` is returned unchanged.
pub(crate) fn own(address: IpNet, fabric: Ipv4Net) -> Result<IpNet, String> {
    if !is_network(address) {
        return Ok(address);
    }
    let host = u32::from(fabric.addr()) & u32::from(fabric.hostmask());
    let bits = u32::from(address.max_prefix_len() - address.prefix_len());
    if bits < 32 && host >> bits != 0 {
        return Err(format!("{address} has no room for the host part of {fabric}: specify a full address"));
    }
    let own = match address.network() {
        IpAddr::V4(network) => {
            let own = Ipv4Addr::from(u32::from(network) | host);
            Ipv4Net::new(own, address.prefix_len()).map(IpNet::V4)
        }
        IpAddr::V6(network) => {
            let own = Ipv6Addr::from(u128::from(network) | u128::from(host));
            Ipv6Net::new(own, address.prefix_len()).map(IpNet::V6)
        }
    };
    own.map_err(|error| error.to_string())
}
