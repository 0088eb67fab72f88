//! Shortens an imported configuration: moves the common fields of a run of machines into one section like `[node."n[1-4]"]`.
//!
//! A run is a series of machines with equal settings and consecutive addresses, whose names differ only in the final number.

use std::net::Ipv4Addr;

use super::{Entry, Section};
use crate::configuration::file::field;
use crate::configuration::names::{expand, fold};

/// Fewest machines for which a range is shorter.
const MIN_RUN: usize = 4;
/// The fields that mean the same in the section of a range.
const SHARED: [&str; 6] = ["group", "rack", "image", "kernel-args", "bmc.user", "bmc.protocol"];

impl Entry {
    fn is_shared(&self) -> bool {
        !self.is_comment && SHARED.contains(&self.key.as_str())
    }

    fn is_address(&self) -> bool {
        !self.is_comment && self.key == "address"
    }
}

impl Section {
    fn address(&self) -> Option<Ipv4Addr> {
        self.entries.iter().find(|entry| entry.is_address())?.address()
    }

    fn shared(&self) -> impl Iterator<Item = (&String, &String)> {
        self.entries.iter().filter(|entry| entry.is_shared()).map(|entry| (&entry.key, &entry.value))
    }

    /// Returns the name of its machine without the number at its end, if the machine has a MAC address.
    fn stem(&self) -> Option<&str> {
        let has_mac = self.entries.iter().any(|entry| entry.key == "mac" && !entry.is_comment);
        has_mac.then(|| self.owner.trim_end_matches(|c: char| c.is_ascii_digit()))
    }

    /// Whether the machine of `next` has the same settings, a similar name, and the next address.
    fn is_followed_by(&self, next: &Self) -> bool {
        let next_address =
            self.address().map(|address| Ipv4Addr::from_bits(address.to_bits().wrapping_add(1)));
        self.stem().is_some()
            && self.stem() == next.stem()
            && self.shared().eq(next.shared())
            && next_address == next.address()
    }
}

/// Returns the `sections` with a range for each run; `None` if there is no run.
pub(super) fn fold_runs(sections: &[Section]) -> Option<Vec<Section>> {
    let mut folded = Vec::new();
    for run in sections.chunk_by(Section::is_followed_by) {
        let Some(range) = range_of(run) else {
            folded.extend_from_slice(run);
            continue;
        };
        folded.push(range);
        for mut machine in run.iter().cloned() {
            machine.entries.retain(|entry| !entry.is_shared() && !entry.is_address());
            folded.push(machine);
        }
    }
    (folded.len() > sections.len()).then_some(folded)
}

/// Returns the range section for `run`. `None` if the run is too short, shares nothing, or a range would reorder its names.
fn range_of(run: &[Section]) -> Option<Section> {
    let (first, last) = run.first().zip(run.last()).filter(|_| run.len() >= MIN_RUN)?;
    let mut entries: Vec<Entry> = first.entries.iter().filter(|entry| entry.is_shared()).cloned().collect();
    if let Some((from, to)) = first.address().zip(last.address()) {
        entries.push(Entry::text("address", &format!("{from}-{to}"), 0));
    }
    let owner = fold(run.iter().map(|machine| machine.owner.as_str()));
    // The addresses go to the names in the order in which the range lists them.
    let is_in_order = expand(&owner).ok()?.iter().eq(run.iter().map(|machine| &machine.owner));
    (is_in_order && !entries.is_empty()).then(|| Section { header: field("node", &owner), owner, entries })
}
