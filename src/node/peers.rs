//! What nodes tell each other: members, signed settings and rollouts, the states and the hardware of machines.

pub(crate) mod announce;
pub(crate) mod applicants;
mod ask;
pub(crate) mod boot_logs;
pub(crate) mod boot_sets;
pub(crate) mod busy;
pub(crate) mod candidates;
pub(crate) mod claims;
pub(crate) mod clock;
pub(crate) mod clones;
pub(crate) mod conflicts;
pub mod diagnostics;
pub(crate) mod differences;
pub(crate) mod downloaders;
pub(crate) mod faults;
pub(crate) mod fitness;
pub mod hardware;
pub(crate) mod heads;
pub(crate) mod identities;
pub(crate) mod last_steps;
pub(crate) mod machine_states;
pub(crate) mod marks;
pub mod members;
pub(crate) mod needed;
pub(crate) mod neighbours;
pub mod publish;
pub(crate) mod reach;
pub(crate) mod rollouts;
pub(crate) mod search;
pub(crate) mod settings;
pub(crate) mod speed;
pub(crate) mod vouchers;

#[doc(hidden)]
pub use machine_states::fuzz;
