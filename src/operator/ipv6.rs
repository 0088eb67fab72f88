//! Knows which versions have a first stage that can boot without IPv4.
//!
//! The head of such a version has a note. Every store has the heads, even without releases and blobs, and programs that
//! do not know the note ignore it. A version without the note counts as too old.

use std::collections::BTreeSet;

use config::configuration::Configuration;
use fabric::heads::Heads;
use fabric::id::ObjectId;
use model::{arch, builds};

use crate::choice::Chooser;
use crate::versions::IPV6_NOTE;

/// Returns the versions without IPv6 that machines may boot, as `NAME@VERSION`. Foreign images have no first stage.
#[must_use]
pub fn lacking(heads: &Heads, configuration: &Configuration, chooser: &Chooser<'_>) -> BTreeSet<String> {
    let capable: BTreeSet<ObjectId> = capable(heads).collect();
    let unlisted = configuration.allows_strangers().then_some(None);
    let mut lacking = BTreeSet::new();
    for machine in configuration.names().map(Some).chain(unlisted) {
        for boot in arch::ALL.into_iter().flat_map(|arch| chooser.possible_boots(machine, arch)) {
            if chooser.is_built(&boot) && boot.release.is_some_and(|id| !capable.contains(&id)) {
                lacking.insert(boot.image);
            }
        }
    }
    lacking
}

/// Returns the releases whose first stage has IPv6.
pub fn capable(heads: &Heads) -> impl Iterator<Item = ObjectId> {
    builds::below(heads, "version/")
        .filter(|(known, ..)| known.note == IPV6_NOTE)
        .map(|(_, release, _)| release)
}
