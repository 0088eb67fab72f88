//! The messages about machines. The logic depends only on enums, never on these texts, so any sentence here can change.

pub(crate) mod causes;
pub mod config;
pub(crate) mod explained;
pub(crate) mod faults;
pub(crate) mod network_faults;
mod notes;
pub mod refusals;
pub mod rollout;
pub mod rollout_summary;
pub mod sentence;
pub(crate) mod unknown_hosts;
pub(crate) mod withheld;
