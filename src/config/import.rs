//! Converts the lists of machines that other tools keep.
//!
//! | module | owns |
//! |---|---|
//! | `format` | which reader a file needs |
//! | `list` | reading CSV lists |
//! | `warewulf`, `ansible` | reading Warewulf's nodes.conf, and Ansible's inventories |
//! | `dhcpd`, `dnsmasq`, `kea` | reading the host lists of DHCP servers, and `/etc/ethers` |
//! | `hosts` | which hosts of those lists are one machine, or its BMC |
//! | `site` | the settings that let the imported DHCP server keep assigning addresses |
//! | `files` | the files that another one includes, and the numbers of their lines |
//! | `subnets` | where addresses may lie |
//! | `values`, `mended` | the values and names that all have |
//! | `draft` | the configuration that they make, its check and its text |
//!
//! No I/O.

mod ansible;
mod dhcpd;
mod dnsmasq;
pub mod draft;
pub mod files;
pub mod format;
#[doc(hidden)]
pub mod fuzz;
mod hosts;
mod kea;
pub mod list;
mod mended;
mod site;
pub mod subnets;
mod values;
mod warewulf;
