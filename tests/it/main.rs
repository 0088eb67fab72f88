//! End-to-end tests of the program, in network namespaces and virtual machines.
//!
//! They are one test program, because each would link for many seconds. `.config/nextest.toml` chooses by the names of
//! these modules which tests boot virtual machines and may not all run at once.

#![allow(
    dead_code,
    unreachable_pub,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a step that fails is a test that fails; modules share helpers"
)]

mod accounts;
mod arm64;
mod boot_files;
mod bootable;
mod cargo_install;
mod cli;
#[path = "../cluster/mod.rs"]
mod cluster;
mod cold_start;
mod configuration;
mod crash;
mod dhcp;
mod dhcp_lab;
mod dice;
mod distribute;
mod drains;
mod drivers;
mod early_chunks;
mod export;
mod factory;
mod first_stage;
mod foreign;
mod hardware;
mod health;
mod hostile;
mod images;
mod import;
mod interop;
mod ipv6;
mod judges;
mod lab;
mod layers;
mod leases;
mod long;
mod machine_states;
mod manual;
mod membership;
mod mistakes;
mod neighbour_table;
mod networkd;
mod nodes;
mod observed;
mod packages;
mod page;
mod parts;
mod planes;
mod power;
mod private;
mod prometheus;
mod racks;
mod rails;
mod recipe;
mod recovery;
mod reference;
mod released;
mod reuse;
mod rollout;
mod root_cache;
mod rooted;
mod secure_boot;
mod sick;
mod site_servers;
mod slurm;
mod small_disk;
mod sources;
mod storm;
mod strangers;
mod team;
mod templates;
mod time;
mod trials;
mod upgrade;
mod versions;
mod vm;
mod waves;
mod wrong_files;
mod years;
