//! Routed racks, with the lab's light machines.
//!
//! A [`Site`] has the racks, the operator's [`Home`] and the [`Machine`]s. Tests learn the truth from the machines'
//! processes and stores, never from what the program says about them.

mod agent;
mod built;
mod colleague;
mod guest_rack;
mod home;
mod installed;
mod kernel;
mod machine;
mod neighbour;
mod racks;
mod sickness;
mod status;
mod traffic;
mod upgrade;

use std::time::Duration;

pub use lab::light::Goal;

pub use self::colleague::Colleague;
pub use self::guest_rack::{FIRST_GUEST, LEASE_SECONDS};
pub use self::home::{COMMON, Home, Listing, Sizes};
pub use self::kernel::Version;
pub use self::machine::{Machine, PLENTY_MIB};
pub use self::racks::{Options, Site};
pub use self::sickness::Sickness;
pub use self::status::Status;
pub use self::traffic::check_traffic;
pub use self::upgrade::other_build;

/// Timeout of everything that the fabric must do. The nodes share this computer with each other and with other tests.
pub const DEADLINE: Duration = Duration::from_secs(240);
