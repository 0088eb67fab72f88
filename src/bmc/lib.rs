//! Talks to the BMCs of machines, from an operator's computer.
//!
//! | module | owns |
//! |---|---|
//! | [`power`] | core: switching on, off and cycling, for any protocol |
//! | `redfish`, `ipmi` | cores: the requests of each protocol, with the vendors' quirks |
//! | [`identify`] | core: which of a machine's addresses goes into the configuration |
//! | [`last_resort`] | core: which machines of a rollout hang |
//! | [`failure`] | what can go wrong, with its remedy |
//! | `http`, `https`, `tls` | drivers: requests to a Redfish BMC, the connection, and its pinned key |
//! | `curl`, [`ipmitool`], `child` | drivers: the programs that carry all other requests |
//! | [`vault`] | the operator's files: passwords, pinned keys, past resets |
//! | [`fleet`] | many BMCs at once |
//!
//! A *core* has the logic and does no I/O of its own. A *driver* does the I/O.
//!
//! Outdated kinds of TLS are left to `curl`, and RMCP+ to `ipmitool`.
//! They get the password on standard input or in the environment, never as an argument.

mod child;
mod curl;
pub mod failure;
pub mod fleet;
#[doc(hidden)]
pub mod fuzz;
mod http;
mod https;
pub mod identify;
mod ipmi;
pub mod ipmitool;
pub mod last_resort;
pub mod power;
mod redfish;
mod tls;
pub mod vault;
