//! The table of all that must be true when the faults pause. A new promise is one more row.

mod boots;
mod copies;
mod leases;
mod rest;
mod status;
pub(super) mod versions;

use super::world::World;

pub(super) struct Check {
    pub(super) name: &'static str,
    /// Waits until its promise is true, or fails after the deadline.
    pub(super) run: fn(&mut World) -> anyhow::Result<()>,
}

/// In the order in which they run. Once `status` is true, the news have spread, so no boot may go wrong any more.
pub(super) const CHECKS: &[Check] = &[
    Check { name: "begun-boots", run: boots::begun },
    Check { name: "copies", run: copies::check },
    Check { name: "status", run: status::check },
    Check { name: "versions", run: versions::check },
    Check { name: "boots", run: boots::bare },
    Check { name: "leases", run: leases::check },
    Check { name: "rest", run: rest::check },
];
