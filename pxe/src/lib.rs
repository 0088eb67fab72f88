//! DHCP, TFTP and HTTP boot services.
//!
//! The crate implements the protocols of firmware. The caller provides the files ([`files::BootFiles`]) and tells the
//! DHCP service which other nodes are on the link.

pub mod bind;
#[cfg(test)]
mod damage;
pub mod dhcp;
pub mod files;
pub mod firewall;
pub mod http;
pub mod ipv6;
pub mod link_changes;
pub mod netlink;
pub mod other_nics;
pub mod pages;
pub mod ping;
pub mod ra;
pub mod service_event;
mod shutdown;
mod slots;
pub mod tftp;
