//! The machine that the node runs on: its release, its system, its network, its next boot and its upgrade.

mod booting_machines;
pub(crate) mod crash;
mod disk;
pub(crate) mod download;
pub(crate) mod early_chunks;
pub(crate) mod firmware;
pub(crate) mod health_checks;
pub(crate) mod hosts;
mod init;
pub(crate) mod job_limit;
mod journal;
pub(crate) mod lazy_root;
pub(crate) mod lease;
pub(crate) mod neighbour_table;
pub(crate) mod network;
pub mod next_boot;
pub(crate) mod router;
mod sealed;
pub(crate) mod settings;
pub(crate) mod soft_reboot;
pub(crate) mod sources;
pub mod system;
pub(crate) mod trial;
pub(crate) mod upgrade;
pub(crate) mod watchdog;

pub use self::hosts::ssh_client::SshFiles;
