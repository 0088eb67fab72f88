//! Tests that boot virtual machines. At most two of them run at once (`.config/nextest.toml`).

mod boot_files;
mod cargo_install;
mod configured;
mod crowd;
mod debian;
mod disk;
mod disk_fails;
mod drivers;
mod examples;
mod hardware;
mod identity;
mod images;
mod interop;
mod large;
mod network;
mod packages;
mod power;
mod relay;
mod released;
mod rollout;
mod roots;
mod scratch;
mod secure_boot;
mod selinux;
mod shares;
mod trial;
