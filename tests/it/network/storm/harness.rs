//! Routed racks, with the lab's light machines.
//!
//! A [`Site`] has the racks, the operator's [`Home`] and the [`Machine`]s. Tests learn the truth from the machines'
//! processes and stores, never from what the program says about them.

mod agent;
mod built;
mod colleague;
mod guest_rack;
mod home;
mod kernel;
mod machine;
mod neighbour;
mod sickness;
mod site;
mod status;
mod traffic;

use std::time::{Duration, Instant};

use anyhow::Context;
pub(crate) use lab::light::Goal;

pub(crate) use self::colleague::Colleague;
pub(crate) use self::guest_rack::{FIRST_GUEST, LEASE_SECONDS};
pub(crate) use self::home::{COMMON, Home, Listing, Sizes};
pub(crate) use self::kernel::Version;
pub(crate) use self::machine::{Machine, PLENTY_MIB};
pub(crate) use self::sickness::Sickness;
pub(crate) use self::site::{Options, Site};
pub(crate) use self::status::Status;
pub(crate) use self::traffic::check_traffic;

/// Timeout of everything that the fabric must do. The nodes share this computer with each other and with other tests.
pub(crate) const DEADLINE: Duration = Duration::from_secs(240);
/// First and longest pause between two looks. It doubles, because a look costs the nodes processor time.
const PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));

/// Repeats `check` until it succeeds. After the [`DEADLINE`] it returns the last error.
pub(crate) fn eventually<T>(what: &str, mut check: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let end = Instant::now() + DEADLINE;
    let mut pause = PAUSES.0;
    loop {
        let result = check();
        if result.is_ok() || Instant::now() >= end {
            return result.with_context(|| format!("waited {DEADLINE:?} until {what}"));
        }
        std::thread::sleep(pause);
        pause = (2 * pause).min(PAUSES.1);
    }
}
