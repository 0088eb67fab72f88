//! Makes changes to the local machine: disks, network, identity and system. The node and the first stage decide when.
//!
//! | module | owns |
//! |---|---|
//! | [`carry`] | passing blobs and the node's key to the next first stage |
//! | [`clock`] | setting the clock at boot |
//! | [`container_stores`] | the directories in memory for the layers of containers |
//! | [`disk`] | images installed on disks; scratch, swap and the directories that live there |
//! | [`firmware_files`] | the packages of firmware files, and the files that the kernel has missed |
//! | [`identity`] | the node's key and the SSH host key: from the TPM, a UEFI variable or the list |
//! | [`hardware`] | the inventory of the machine; it only reads |
//! | [`http`] | small requests to nodes and local programs |
//! | [`lazy_root`] | the files of a root that is mounted before it is complete |
//! | [`loop_device`], [`nbd`] | the block devices below a mounted root |
//! | [`microcode`] | the archive with which a first stage may begin |
//! | [`network`] | bonds, VLANs, addresses and routes |
//! | [`node_program`] | the files of the node's program, while the node changes to another one |
//! | [`soft_reboot`] | starting the next first stage under the running kernel |
//! | [`system`] | files, users, units and packages of the configuration |

pub mod carry;
pub mod clock;
pub mod container_stores;
pub mod disk;
pub mod firmware_files;
pub mod first_stage;
pub mod hardware;
pub mod http;
pub mod identity;
pub mod lazy_root;
pub mod loop_device;
pub mod microcode;
pub mod nbd;
pub mod network;
pub mod node_program;
mod programs;
pub mod soft_reboot;
pub mod system;

/// Where systemd's units for this boot are.
const RUN_UNITS: &str = "/run/systemd/system";
