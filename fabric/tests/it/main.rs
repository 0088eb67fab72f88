//! Integration tests of the crate. They are one program, because linking one takes seconds.
//!
//! `MODULE_support` contains the helpers for the tests of that module.

#![allow(
    dead_code,
    unreachable_pub,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a step that fails is a test that fails; modules share helpers"
)]

mod exchange_damage;
mod exchange_fallback;
mod exchange_http;
mod exchange_https;
mod exchange_liars;
mod exchange_loopback;
mod exchange_reuse;
mod exchange_share;
mod exchange_support;
mod peering;
mod simulation_soak;
mod store_blobs;
mod store_crash;
mod store_crash_ops;
mod store_damage;
mod store_full;
mod store_gc;
mod store_gc_model;
mod store_heads_lock;
mod store_lend;
mod store_limit;
mod store_long_index;
mod store_model;
mod store_reader;
mod store_support;
mod store_withdraw;
mod swarm_bulk;
mod swarm_death;
mod swarm_mdns;
mod swarm_objects;
mod swarm_peers;
mod swarm_private;
mod swarm_records;
mod swarm_rest;
mod swarm_simulation;
mod swarm_support;
mod swarm_twins;
mod trust_keys;
mod trust_statements;

/// Uses the allocator of the real program: musl's is slow for the millions of small allocations in a simulation.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
