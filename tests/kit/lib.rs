//! What the end-to-end tests and the benchmarks share. A test takes the cheapest row that shows its behaviour:
//!
//! | module | gives a test | needs |
//! |---|---|---|
//! | [`operator`] | a working directory, and the commands that a person types there | |
//! | [`link`] | a switch with nodes, and DHCP clients | root |
//! | [`rollouts`] | machines on that switch that take part in rollouts, without an image | root |
//! | [`built_root`] | machines on that switch that run in the root of a built image | root |
//! | [`racks`] | a router and a relay, and machines whose ports and NICs the test sets up | root |
//! | [`site`] | routed racks of light machines, which boot from each other | root |
//! | [`cluster`] | emulated machines | root, QEMU |
//!
//! A test waits with [`eventually`]. It asserts behaviour on JSON, and a message with a snapshot of its [`transcript`].

#![allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a step that fails is a test that fails"
)]

pub mod built_root;
pub mod cluster;
pub mod first_stage;
pub mod large_site;
pub mod link;
pub mod network;
pub mod operator;
pub mod parts;
pub mod processes;
pub mod racks;
pub mod random;
pub mod rollouts;
pub mod site;
pub mod site_servers;
pub mod small_disk;
pub mod transcript;
mod wait;

use std::sync::LazyLock;

pub use self::wait::{Check, TIMEOUT, eventually};

/// Returns the path of the program under test: `BOOTFABRIC_PROGRAM`, or else the one that cargo has built for the tests.
pub fn this_program() -> &'static str {
    static PROGRAM: LazyLock<String> = LazyLock::new(|| {
        let named = std::env::var("BOOTFABRIC_PROGRAM");
        named.or_else(|_| std::env::var("CARGO_BIN_EXE_bootfabric")).expect("run the tests with cargo")
    });
    &PROGRAM
}
