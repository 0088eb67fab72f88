//! Checks that a fabric does not disturb the existing network that the lab simulates (`[site]`).
//!
//! | module | owns |
//! |---|---|
//! | [`leases`] | the server's lease file, and whether a machine has kept its lease |
//! | `computers` | the DHCP client of other people's computers |

pub(crate) mod computers;
pub mod leases;

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

/// Most wrong offers that a report describes. It counts the others.
const MAX_DESCRIBED: usize = 3;

/// What the site has seen since the lab started.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// The machines whose node runs.
    pub machines: Vec<Guest>,
    /// The leases that the site's server has given to other computers.
    pub other_leases: u64,
    /// The answers that these computers got from another server.
    pub wrong_offers: u64,
    /// What went wrong, in order. Empty if the fabric did not disturb the site.
    pub faults: Vec<String>,
}

/// A machine in the site.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Guest {
    /// The machine's name.
    pub name: String,
    /// The address with which its node first started after power-on.
    pub address: Ipv4Addr,
    /// The time since that start, as a multiple of the lease duration.
    pub lease_times: f64,
    /// How often the server has extended its lease since then.
    pub renewals: u64,
    /// Whether it has had that address, and a lease for it, all the time.
    pub kept: bool,
}

impl Report {
    /// Counts an answer that another computer should not have got.
    pub(crate) fn add_wrong_offer(&mut self, description: String) {
        self.wrong_offers += 1;
        if self.wrong_offers <= MAX_DESCRIBED as u64 {
            self.faults.push(description);
        }
    }

    /// Whether waiting can change nothing: there is a fault, or each machine has run for `lease_times`.
    #[must_use]
    pub fn is_final(&self, lease_times: f64) -> bool {
        !self.faults.is_empty() || self.machines.iter().all(|machine| machine.lease_times >= lease_times)
    }

    /// Returns one line for each observation.
    #[must_use]
    pub fn text(&self) -> String {
        let mut lines = Vec::new();
        for Guest { name, address, lease_times, renewals, .. } in
            self.machines.iter().filter(|guest| guest.kept)
        {
            lines.push(format!(
                "  ✔ {name} has kept {address} for {lease_times:.1} lease times; renewals: {renewals}"
            ));
        }
        let mark = if self.wrong_offers == 0 { "✔" } else { "✘" };
        lines.push(format!(
            "  {mark} other computers got {} leases from the site, and {} wrong offers",
            self.other_leases, self.wrong_offers
        ));
        lines.extend(self.faults.iter().map(|fault| format!("  ✘ {fault}")));
        lines.join("\n")
    }
}
