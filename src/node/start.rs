//! How a node starts, runs and ends: its address and key, its tasks, and the handover to another process.
//!
//! | step | does |
//! |---|---|
//! | [`begin`] | collects configuration, key and sockets, for each way of starting |
//! | [`prepare`] | opens the store, binds the ports, and chooses the [address](own_address) |
//! | [`remote`] | finds out whether an operator's computer is on another network than the machines |
//! | [`wiring`] | starts swarm, services and tasks, and gives each its channels |
//! | [`running`] | the main loop, the shutdown, and the [`handover`] |
//! | [`site_address`] | tells the main loop when the node must start again from another address |
//! | [`signals`], [`added_address`] | what ends a node, and what it then takes off an operator's computer |

mod added_address;
pub(crate) mod begin;
mod families;
pub(crate) mod handover;
mod installed;
mod own_address;
mod prepare;
mod remote;
pub(crate) mod running;
mod signals;
mod site_address;
mod wiring;
