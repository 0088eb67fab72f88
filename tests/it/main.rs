//! End-to-end tests of the program, in network namespaces and virtual machines.
//!
//! | module | its tests need |
//! |---|---|
//! | `repository` | this checkout and the program |
//! | `commands` | files and mocks, but no root |
//! | `programs` | real programs that judge our output; root and the set-up of `make test` |
//! | `builds` | Debian's tools for building images |
//! | `network` | real nodes in network namespaces |
//! | `vm` | QEMU |
//!
//! The crate `testkit` has what they share. They are one test program, because each would link for many seconds.
//! `.config/nextest.toml` chooses by the names of these modules how many tests may run at once.

#![allow(
    dead_code,
    unreachable_pub,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a step that fails is a test that fails; modules share helpers"
)]

mod builds;
mod commands;
mod network;
mod programs;
mod repository;
mod vm;
